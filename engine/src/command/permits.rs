//! The commands for the limits of task hubs and for their permits. Only the metadata group receives them.

use durahub_proto::own;

use crate::state::{CounterKey, PermitKey, PermitRank};

/// Adds, replaces or removes a limit.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SetLimit {
    /// Name of the task hub.
    #[prost(string, tag = "1")]
    pub hub_name: String,
    /// The limit. The command removes a limit without numbers.
    #[prost(message, required, tag = "2")]
    pub limit: own::Limit,
    /// If an old limit is paused, the new numbers apply after its resume.
    #[prost(bool, tag = "3")]
    pub keeps_pause: bool,
    /// These limits change at the same moment. Otherwise a name could lose its own timeout, and fail by the old one of `*`.
    #[prost(message, repeated, tag = "4")]
    pub further_limits: Vec<own::Limit>,
}

/// Releases and acquires permits for the work of one partition.
#[derive(Clone, PartialEq, prost::Message)]
pub struct UpdatePermits {
    /// Number of the partition.
    #[prost(uint32, tag = "1")]
    pub partition: u32,
    /// Fencing token of the partition's leader. The engine rejects the command if it has stored another token.
    #[prost(fixed64, tag = "2")]
    pub owner: u64,
    /// Stores `owner` first, so that late commands of earlier leaders change nothing.
    #[prost(bool, tag = "3")]
    pub takes_over: bool,
    /// Permits to release.
    #[prost(message, repeated, tag = "4")]
    pub releases: Vec<PermitKey>,
    /// Permits to acquire. The reply says for each request how many of its first items have got a permit.
    #[prost(message, repeated, tag = "5")]
    pub requests: Vec<PermitRequest>,
}

/// Requests permits for work items that need the same counters.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PermitRequest {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
    /// Revision of the limits from which the leader has derived `counters`. With an old revision, no item gets a permit.
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    /// An item gets a permit only if all these counters allow it.
    #[prost(message, repeated, tag = "3")]
    pub counters: Vec<CounterKey>,
    /// The items.
    #[prost(message, repeated, tag = "4")]
    pub items: Vec<PermitKey>,
    /// Whether further items wait. The partition then queues for the next free permit.
    #[prost(bool, tag = "5")]
    pub has_more: bool,
    /// Decides about the partition's place in the queue of a counter. Without a rank, it queues at the end.
    #[prost(message, optional, tag = "6")]
    pub rank: Option<PermitRank>,
}
