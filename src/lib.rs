//! Durahub: a self-hosted scheduler for durable orchestrations, replicated with Raft.
//!
//! The binary only calls [`cli::main`]. The modules in reading order:
//!
//! - [`engine`]: the deterministic state machine of one partition
//! - [`partition`]: the interface of a Raft partition for the other modules
//! - [`policy`]: limits and retention of instances
//! - [`dispatch`]: sends work items to workers and receives their results
//! - [`leader`]: other duties of a partition's leader, such as timers and messages between instances
//! - [`api`]: the operations for clients and workers
//! - [`gateway`]: the gRPC port, which offers these operations
//! - [`http`]: the HTTP port with the dashboard, the REST API, health probes and metrics
//! - [`backup`]: stores and restores backups
//! - [`admission`]: refuses requests when disk space or memory is low, or when a client exceeds its limits
//! - [`auth`]: authentication, authorization and the audit log
//! - [`tls`]: certificates and encrypted connections
//! - [`telemetry`]: logs, metrics, health checks and traces
//! - [`config`]: the settings of a node
//! - [`input`]: reads durations, times, sizes and files as people write them
//! - [`clock`]: the source of time and randomness
//! - [`collections`]: the fast hash maps
//! - [`platform`]: what differs between Unix and Windows
//! - [`node`]: starts and stops all other modules
//! - [`cli`]: the command line
//!
//! The package `durahub_cluster` contains replication, storage and the connections between nodes.
//! `tests/server/architecture/mod.rs` checks which module may use which others.

// The futures of gRPC calls are deeply nested. The default limit of the compiler is 128 levels, which is not enough.
#![recursion_limit = "256"]

pub mod admission;
pub mod api;
pub mod auth;
pub(crate) mod backup;
pub mod cli;
pub mod clock;
mod collections;
pub mod config;
pub mod dispatch;
#[cfg(feature = "testing")]
pub mod fuzz;
pub(crate) mod gateway;
pub mod http;
mod input;
pub(crate) mod leader;
pub mod node;
pub mod partition;
mod platform;
pub(crate) mod policy;
pub mod telemetry;
pub mod tls;

pub use durahub_engine as engine;

#[path = "../tests/harness/wait.rs"]
#[cfg(test)]
mod wait;
