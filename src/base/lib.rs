//! What every part of a node needs, whatever it schedules.
//!
//! - [`admission`]: refuses requests when disk space or memory is low, or when a client exceeds its limits
//! - [`auth`]: authentication, authorization and the audit log
//! - [`tls`]: certificates and encrypted connections
//! - [`telemetry`]: logs, metrics, health checks and traces
//! - [`input`]: reads durations, times, sizes and files as people write them
//! - [`clock`]: the source of time and randomness
//! - [`collections`]: the fast hash maps
//! - [`threads`]: threads for heartbeats and probes, which never wait for the disk
//! - [`platform`]: what differs between Unix and Windows

// Only the other packages of this binary use these items. A comment is needed where a name does not say enough.
#![allow(missing_docs)]

pub mod admission;
pub mod auth;
pub mod clock;
pub mod collections;
pub mod input;
pub mod platform;
pub mod telemetry;
pub mod tls;

pub use durahub_cluster::threads;

#[path = "../../tests/harness/wait.rs"]
#[cfg(test)]
mod wait;
