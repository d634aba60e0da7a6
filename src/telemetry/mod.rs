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
