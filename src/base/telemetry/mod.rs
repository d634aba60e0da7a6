//! Telemetry of a running node: [`logs`], [`metrics`], [`health`], [`rejections`], and [`spans`] for a trace collector.
//!
//! All modules use the same names for the fields of log lines:
//!
//! | Field | Meaning |
//! | --- | --- |
//! | `hub` | name of the task hub |
//! | `partition` | number of the Raft group; 0 is the metadata group |
//! | `instance` | id of the orchestration or entity |
//! | `term`, `index` | term, and position in the Raft log |
//! | `rpc` | name of the gRPC method |
//!
//! Each event is logged once, where it is handled. ERROR: an operator must act. WARN: the node refused or lost
//! something, and continues. INFO: events in the life of a node. DEBUG: events in the life of a partition or a stream.
//! TRACE: everything else. Payloads are never logged.

pub mod health;
mod log_writer;
pub mod logs;
pub mod metrics;
pub mod rejections;
pub mod spans;

/// Whether this binary was built without optimization, as by `cargo run`.
pub const IS_SLOW_BUILD: bool = cfg!(debug_assertions);

/// The command that builds the optimized binary.
pub const FAST_BUILD_COMMAND: &str = "cargo install --path . --locked";

/// Returns a version as people read it, for example `0.1.0 (4f2e7ca)`. `commit` may be empty.
#[must_use]
pub fn version_text(version: &str, commit: &str) -> String {
    if commit.is_empty() { version.to_owned() } else { format!("{version} ({commit})") }
}
