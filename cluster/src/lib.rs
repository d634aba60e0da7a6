//! Replicates any deterministic state machine over many Raft groups.
//!
//! A cluster has one metadata group and a fixed number of partitions. Each of them is a Raft group. An application starts a
//! [`Node`] and proposes commands to a [`Partition`]. A quorum stores each command, and all replicas apply the commands
//! in the same order. The application can then read the changed rows. A single node is a cluster with one member and uses
//! the same code.
//!
//! Read the modules in this order:
//! - [`machine`]: interface of the replicated state machine;
//! - [`partition`]: handle of one Raft group: proposes commands, reads rows, finds the leader;
//! - [`node`]: one process of the cluster, with its data directory and its replicas;
//! - [`controller`]: plans and executes the placement of replicas;
//! - [`metadata`]: nodes and settings of the cluster;
//! - [`placement`]: assigns each instance to a partition;
//! - [`peer`]: interfaces between nodes;
//! - [`transport`]: sends calls between nodes with gRPC;
//! - [`net`]: accepts and limits the connections of all ports;
//! - [`hash`]: hash function for placement, ids and state hashes;
//! - [`host`]: blocking threads and disk syncs;
//! - [`threads`]: threads for heartbeats and probes, which never wait for the disk;
//! - `platform`: the file operations that differ between Unix and Windows;
//! - [`admission`]: refuses commands while a node is short of disk or memory;
//! - [`admin`]: requests of operators;
//! - [`backup`]: copies the rows of all groups out of a cluster, and into a new one;
//! - [`raft`]: runs the Raft groups. No other directory uses openraft;
//! - [`store`]: stores the data on disk. No other directory uses sled.
//!
//! This package does not interpret commands or rows. docs/internals/replication.md explains the design, and
//! docs/internals/storage.md lists when data is synced to disk.
//!
//! sled panics in some situations in which other databases return an error. Therefore a process that runs a node should
//! install a panic hook that ends the process.

pub mod admin;
pub mod admission;
pub mod backup;
pub mod config;
pub mod error;
pub mod host;
pub mod machine;
pub mod metrics;
pub mod node;
pub mod partition;
pub mod placement;
pub mod platform;
#[cfg(feature = "testing")]
pub mod testing;
pub mod threads;
pub mod transport;

mod controller;
mod hash;
mod metadata;
pub mod net;
pub mod peer;
mod raft;
mod store;
#[path = "../../tests/harness/wait.rs"]
#[cfg(test)]
mod wait;

pub use admission::{AdmissionCheck, AdmissionClass, Refusal};
pub use config::{NodeConfig, Options, StampSource, Storage};
pub use error::{Error, StartError};
pub use machine::{ApplyOutcome, Changes, GroupId, Rows, Stamp, StateMachine};
pub use node::Node;
pub use node::data_dir::NodeIdentity;
pub use node::reachability::Reachability;
pub use partition::Partition;
pub use peer::application::{ApplicationHandler, MessageChannel, PeerClient};
pub use raft::group::Progress;
pub use raft::leadership::Leadership;
pub use store::FaultHook;
pub use store::state::progress::CheckProgress;
