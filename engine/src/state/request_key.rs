//! Stored records of idempotency keys.
//!
//! A key belongs to the id of an instance, and outlives the instance. Only its expiry, an eviction and the deletion of its
//! task hub delete it.

use bytes::Bytes;
use durahub_proto::{Text, wire};

/// A worker sees this id as the caller of an operation that a client has called.
pub const CLIENT_CALLER: &str = "(client)";

/// An accepted request, and its answer.
#[derive(Clone, PartialEq, prost::Message)]
pub struct KeyRecord {
    /// Format version of this record.
    #[prost(uint32, tag = "1")]
    pub format: u32,
    /// Hash of the request's content.
    #[prost(bytes = "bytes", tag = "2")]
    pub fingerprint: Bytes,
    /// Time from the answer to the expiry, in nanoseconds.
    #[prost(int64, tag = "3")]
    pub lifetime: i64,
    /// Time of the expiry, in nanoseconds since the Unix epoch. Unset while a call waits for its answer.
    #[prost(int64, optional, tag = "4")]
    pub expires: Option<i64>,
    /// Whether the event has started its orchestration.
    #[prost(bool, tag = "5")]
    pub has_started: bool,
    /// Output of the called operation.
    #[prost(message, optional, tag = "6")]
    pub output: Option<Text>,
    /// Set if the called operation has failed.
    #[prost(message, optional, tag = "7")]
    pub failure: Option<wire::TaskFailureDetails>,
    /// The encoded reply of a `Keyed` command.
    #[prost(bytes = "bytes", tag = "8")]
    pub reply: Bytes,
    /// The field `RequestKey::value_hash`.
    #[prost(bytes = "bytes", tag = "9")]
    pub value_hash: Bytes,
    /// The number of a `KeyKind`.
    #[prost(int32, tag = "10")]
    pub kind: i32,
    /// Number of the undelivered events that the event's new run has dropped.
    #[prost(uint32, tag = "11")]
    pub dropped_events: u32,
}

/// Says whether a key can be evicted: deleted before its expiry, because a new key has no room.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum KeyKind {
    /// Stays until its expiry.
    Fixed = 0,
    /// The server has created it for a call without a key. Can be evicted after the delivery of the answer.
    Generated = 1,
    /// The key of a start. Can be evicted at any time, because its instance recognizes a repetition too.
    Start = 2,
    /// Has [`KeyKind::EXTRA_TIME`] beyond its promised lifetime, and can be evicted in this time.
    Extended = 3,
}

impl KeyKind {
    /// In the order of their eviction.
    pub const EVICTABLE: [KeyKind; 3] = [KeyKind::Generated, KeyKind::Start, KeyKind::Extended];

    /// In nanoseconds. The results of stored commands depend on this number.
    pub const EXTRA_TIME: i64 = 3 * 24 * 3600 * 1_000_000_000;
}

impl KeyRecord {
    /// Whether the request has its answer.
    pub fn is_answered(&self) -> bool {
        self.expires.is_some()
    }

    /// Size of the key in [`KeyUsage`]. The ids count twice, because the index by expiry repeats them.
    pub(crate) fn size(&self, instance: &str, id: &str) -> u64 {
        // Without these fields, a limit has room for as many keys as in versions that lack them.
        let counted = KeyRecord { value_hash: Bytes::new(), kind: 0, ..self.clone() };
        (prost::Message::encoded_len(&counted) + 2 * (instance.len() + id.len())) as u64
    }
}

/// The keys that a partition stores for a task hub.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct KeyUsage {
    /// Number of the keys.
    #[prost(uint64, tag = "1")]
    pub(crate) keys: u64,
    /// Size of the keys and their answers, in bytes.
    #[prost(uint64, tag = "2")]
    pub(crate) bytes: u64,
}
