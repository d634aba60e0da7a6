//! Durahub: a self-hosted scheduler for durable orchestrations, replicated with Raft.
//!
//! The binary only calls [`commands::main`]. The packages in reading order:
//!
//! - [`durahub_engine`]: the deterministic state machine of one partition
//! - [`durahub_cluster`]: replication, storage and the connections between nodes
//! - [`durahub_runtime`]: sends work items to workers, and does the other duties of a partition's leader
//! - [`durahub_api`]: the operations for clients, workers and operators
//! - [`durahub_http`]: the HTTP port with the dashboard, the REST API, health probes and metrics
//! - [`durahub_backup`]: stores and restores backups
//! - [`durahub_cli`]: the commands for a running server
//! - [`durahub_base`]: what all of them need, such as the clock, logs and authentication
//!
//! This package puts them together:
//!
//! - [`gateway`]: the gRPC port
//! - [`config`]: the settings of a node
//! - [`node`]: starts and stops all parts
//! - [`commands`]: the command line

// The futures of gRPC calls are deeply nested. The default limit of the compiler is 128 levels, which is not enough.
#![recursion_limit = "256"]

pub mod commands;
pub mod config;
#[cfg(feature = "testing")]
pub mod fuzz;
pub(crate) mod gateway;
pub mod node;

#[path = "../tests/harness/wait.rs"]
#[cfg(test)]
mod wait;
