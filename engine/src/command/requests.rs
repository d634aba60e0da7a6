//! Commands of clients that count once: events with a key or a start, calls of entities, and changes with a key. Two more
//! commands free the answers and the runs that these leave behind.

use bytes::Bytes;
use durahub_proto::wire;

use super::Command;
use crate::state::InstanceKey;

/// The idempotency key of a request, and the rules with which the engine stores it.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct RequestKey {
    /// Identifies the request among those for the same instance.
    #[prost(string, tag = "1")]
    pub id: String,
    /// Hash of the request's content. A repetition must have the same hash.
    #[prost(bytes = "bytes", tag = "2")]
    pub fingerprint: Bytes,
    /// Time for which the key stays after the request has its answer, in nanoseconds.
    #[prost(int64, tag = "3")]
    pub lifetime: i64,
    /// The partition refuses a new key if it has this many keys of the task hub. 0 means no limit.
    #[prost(uint64, tag = "4")]
    pub max_keys: u64,
    /// The same for the size of these keys and their answers, in bytes.
    #[prost(uint64, tag = "5")]
    pub max_bytes: u64,
    /// Like `fingerprint`, but equal for equal JSON values. One of the two hashes must match. Can be empty.
    #[prost(bytes = "bytes", tag = "6")]
    pub value_hash: Bytes,
    /// The id for another spelling of the same key. Can be empty.
    #[prost(string, tag = "7")]
    pub other_id: String,
    /// The number of a `KeyKind`.
    #[prost(int32, tag = "8")]
    pub kind: i32,
}

/// Raises an external event. Unlike [`RaiseEvent`](super::RaiseEvent), it refuses an orchestration that has ended.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SendEvent {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
    /// The event.
    #[prost(message, required, tag = "2")]
    pub request: wire::RaiseEventRequest,
    /// With a key, a repetition changes nothing.
    #[prost(message, optional, tag = "3")]
    pub key: Option<RequestKey>,
    /// Starts the orchestration if it does not exist, has completed, or has ended with a status of the reuse policy.
    #[prost(message, optional, boxed, tag = "4")]
    pub start: Option<Box<wire::CreateInstanceRequest>>,
    /// `start` applies only if the orchestration does not exist.
    #[prost(bool, tag = "5")]
    pub only_if_missing: bool,
    /// The field `Start::value_hash` for `start`.
    #[prost(bytes = "bytes", tag = "6")]
    pub start_hash: Bytes,
    /// As in `RaiseEvent`, the end of the orchestration refuses no event, and a repair can deliver it (R2.43).
    #[prost(bool, tag = "7")]
    pub is_kept_after_end: bool,
    /// The field `Start::checks_family` for `start`.
    #[prost(bool, tag = "8")]
    pub checks_family: bool,
}

/// Sends an operation to an entity. The record of the key gets the answer.
#[derive(Clone, PartialEq, prost::Message)]
pub struct CallEntity {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
    /// Id of the entity, as [`entity_id`](crate::state::entity_id) returns it.
    #[prost(string, tag = "2")]
    pub instance: String,
    /// Name of the operation.
    #[prost(string, tag = "3")]
    pub operation: String,
    /// Input of the operation.
    #[prost(message, optional, tag = "4")]
    pub input: Option<durahub_proto::Text>,
    /// Identifies the call.
    #[prost(message, required, tag = "5")]
    pub key: RequestKey,
}

/// Applies a change of one instance once, and gives each repetition the first reply (R10.10).
#[derive(Clone, PartialEq, prost::Message)]
pub struct Keyed {
    /// The instance that owns the key.
    #[prost(message, required, tag = "1")]
    pub at: InstanceKey,
    /// Without room for this key, the change is applied as if it had none.
    #[prost(message, required, tag = "30")]
    pub key: RequestKey,
    /// A start, a termination, a suspension, a resumption, a purge or a signal.
    #[prost(oneof = "Command", tags = "2, 8, 9, 10, 20, 40, 43")]
    pub change: Option<Command>,
}

/// Allows the eviction of answers that their callers have received. Their calls had no key of a client.
#[derive(Clone, PartialEq, prost::Message)]
pub struct MarkDelivered {
    /// The answers. Some may have expired.
    #[prost(message, repeated, tag = "1")]
    pub answers: Vec<DeliveredAnswer>,
}

/// Identifies a stored answer.
#[derive(Clone, PartialEq, prost::Message)]
pub struct DeliveredAnswer {
    /// The entity.
    #[prost(message, required, tag = "1")]
    pub at: InstanceKey,
    /// Id of the call.
    #[prost(string, tag = "2")]
    pub id: String,
    /// Time of the answer's expiry, in nanoseconds since the Unix epoch.
    #[prost(int64, tag = "3")]
    pub expires: i64,
}

/// Deletes a limited number of runs that a next run has replaced.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct ExpireRuns {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
    /// Status of the runs.
    #[prost(enumeration = "wire::OrchestrationStatus", tag = "2")]
    pub status: i32,
    /// In nanoseconds since the Unix epoch.
    #[prost(int64, tag = "3")]
    pub ended_before: i64,
}
