//! Raft groups. This is the only directory that uses openraft.
//!
//! - [`group`]: one running Raft group. The rest of the crate uses openraft only through this module;
//! - [`leadership`]: whether this node leads a group, and in which term;
//! - [`voting`]: when a replica may take part in elections;
//! - [`batch`]: the content of a log entry: commands and the ids of their proposals;
//! - [`deduplication`]: stores replies by proposal id, so that a repeated proposal is not applied again;
//! - [`state_machine`]: applies committed log entries to the rows of a group;
//! - [`applier`]: applies the commands of one entry;
//! - [`replay`]: applies archived entries during a restore;
//! - [`state_hash`]: a running hash over all changes of a replica, to find replicas with a different state;
//! - [`lost_entries`]: detects a replica that has lost acknowledged log entries;
//! - [`log_storage`]: gives openraft access to the log of a group;
//! - [`log_purge`]: limits the bytes in the log of a group;
//! - [`snapshots`]: lets openraft purge the log, and sends and installs snapshots;
//! - [`backup`]: dumps the rows of a replica, and creates the Raft state of a restored group;
//! - [`membership`]: changes the members of a group, one step at a time;
//! - [`network`]: sends the calls of openraft to other nodes, and executes the calls of other nodes;
//! - [`commit_coalescing`]: sends commit positions together with the next log entries;
//! - [`codec`]: encodes openraft's own state for the disk and for other nodes;
//! - [`runtime`]: the async runtime of openraft. Its timers expire together for all groups;
//! - [`task_placement`]: chooses the threads for the tasks of openraft;
//! - [`types`]: the types with which openraft is configured.
//!
//! openraft is pinned to one alpha version. docs/internals/replication.md lists the known problems of this version
//! and how this package avoids them.

mod applier;
mod backup;
pub(crate) mod batch;
pub(crate) mod codec;
pub(crate) mod commit_coalescing;
#[cfg(test)]
mod conformance;
pub(crate) mod deduplication;
pub(crate) mod entry_admission;
pub(crate) mod group;
pub(crate) mod leadership;
pub(crate) mod log_purge;
pub(crate) mod log_storage;
mod lost_entries;
pub(crate) mod membership;
pub(crate) mod network;
pub(crate) mod replay;
pub(crate) mod runtime;
pub(crate) mod snapshots;
pub(crate) mod state_hash;
pub(crate) mod state_machine;
mod task_placement;
pub(crate) mod types;
mod voting;

pub(crate) use backup::restored_state;
