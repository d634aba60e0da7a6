//! Stored records of an entity: the entity record, the state, and the queue of waiting requests.
//!
//! The queue has two lanes. The priority lane contains the operations of the orchestration that owns the lock. They are
//! executed first. The main lane contains all other operations and the lock requests, in the order of arrival.
//!
//! An operation behind a lock request waits until the lock was granted and released. An entity batch contains the first
//! operations of the priority lane, and then the first operations of the main lane.

use bytes::Bytes;

use super::Position;

/// Record of an entity. It contains everything except the state and the queue.
#[derive(Clone, PartialEq, prost::Message)]
pub struct EntityRecord {
    /// Format version of this record.
    #[prost(uint32, tag = "1")]
    pub format: u32,
    /// Version of the entity. It changes when a batch is committed, when its operations fail, and when the state is
    /// deleted. The engine rejects batches with an old version.
    #[prost(uint64, tag = "2")]
    pub version: u64,
    /// Whether the entity has a state. Clients see only entities with a state (R5.7).
    #[prost(bool, tag = "3")]
    pub has_state: bool,
    /// Time of the last committed batch, in nanoseconds since the Unix epoch (R5.8).
    #[prost(int64, tag = "4")]
    pub modified: i64,
    /// The lock, if an orchestration owns it.
    #[prost(message, optional, tag = "5")]
    pub lock: Option<Lock>,
    /// Number of operations in the priority lane.
    #[prost(uint32, tag = "6")]
    pub priority_operations: u32,
    /// Number of operations in the main lane.
    #[prost(uint32, tag = "7")]
    pub main_operations: u32,
    /// Number of lock requests. All of them are in the main lane.
    #[prost(uint32, tag = "8")]
    pub lock_requests: u32,
    /// Number of consecutive batches without any result (R3.73).
    #[prost(uint32, tag = "9")]
    pub failures: u32,
    /// Timestamp in this entity's key in `ENTITIES_BY_CHANGE`, in seconds. Only `evolve` writes this field.
    #[prost(int64, optional, tag = "10")]
    pub indexed_second: Option<i64>,
    /// Whether the index `CONTENDED_ENTITIES` lists this entity. Only `evolve` writes this field.
    #[prost(bool, tag = "11")]
    pub indexed_as_contended: bool,
    /// Unset if no signal has failed.
    #[prost(message, optional, boxed, tag = "12")]
    pub failed_signals: Option<Box<FailedSignals>>,
}

/// The failed signals of an entity. A signal has no caller that could receive its error.
#[derive(Clone, PartialEq, prost::Message)]
pub struct FailedSignals {
    /// Number of failed signals.
    #[prost(uint64, tag = "1")]
    pub count: u64,
    /// Time of the last failure, in nanoseconds since the Unix epoch.
    #[prost(int64, tag = "2")]
    pub time: i64,
    /// Beginning of the name of the last failed operation.
    #[prost(string, tag = "3")]
    pub operation: String,
    /// Beginning of the type of its error.
    #[prost(string, tag = "4")]
    pub error_type: String,
    /// Beginning of the message of its error.
    #[prost(string, tag = "5")]
    pub error_message: String,
}

impl EntityRecord {
    /// Whether a worker can execute an operation now. While the entity is locked, only operations in the priority lane
    /// can run. If it is not locked, the first request in the main lane is never a lock request (R5.42).
    pub(crate) fn is_runnable(&self) -> bool {
        self.priority_operations > 0 || (self.lock.is_none() && self.main_operations > 0)
    }

    /// Whether the entity has no state, no lock and no waiting requests, so that its record can be deleted (R5.7).
    pub(crate) fn is_empty(&self) -> bool {
        !self.has_state
            && self.lock.is_none()
            && self.priority_operations == 0
            && self.main_operations == 0
            && self.lock_requests == 0
    }

    /// Whether an orchestration owns the lock or waits for it.
    pub(crate) fn is_contended(&self) -> bool {
        self.lock.is_some() || self.lock_requests > 0
    }

    /// Number of waiting operations. It includes the operations of a batch that a worker is executing (R5.9).
    pub(crate) fn backlog(&self) -> u32 {
        self.priority_operations.saturating_add(self.main_operations)
    }
}

/// The lock of an entity.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Lock {
    /// Critical section that owns the lock.
    #[prost(message, required, tag = "1")]
    pub(crate) owner: LockOwner,
    /// Time at which the lock was granted, in nanoseconds since the Unix epoch.
    #[prost(int64, tag = "2")]
    pub(crate) since: i64,
}

/// One generation of an orchestration. It identifies the sender of an operation and the receiver of the result.
#[derive(Clone, Eq, PartialEq, prost::Message)]
pub(crate) struct GenerationRef {
    /// Instance id of the orchestration.
    #[prost(string, tag = "1")]
    pub(crate) instance: String,
    /// Generation of the orchestration.
    #[prost(uint64, tag = "2")]
    pub(crate) generation: u64,
}

/// Owner of a lock: one critical section of one generation of an orchestration.
#[derive(Clone, Eq, PartialEq, prost::Message)]
pub struct LockOwner {
    /// The orchestration.
    #[prost(message, required, tag = "1")]
    pub(crate) orchestration: GenerationRef,
    /// Id that the worker gave to the critical section.
    #[prost(string, tag = "2")]
    pub(crate) section: String,
    /// Index of the lock request in the history of the orchestration. It distinguishes two critical sections with the
    /// same id, so that late messages of the first one do not affect the second one. Rows from older versions contain
    /// 0.
    #[prost(uint32, tag = "3")]
    pub(crate) request: u32,
}

/// An operation that waits for an entity.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Operation {
    /// The encoded history event that the worker receives (R3.38).
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) event: Bytes,
    /// Id of the request. The result contains the same id (R5.18).
    #[prost(string, tag = "2")]
    pub(crate) request_id: String,
    /// The orchestration that sent the operation. Unset if a client or an entity sent it.
    #[prost(message, optional, tag = "3")]
    pub(crate) sender: Option<GenerationRef>,
    /// Whether the sender waits for the result.
    #[prost(bool, tag = "4")]
    pub(crate) is_call: bool,
    /// Set if a client has called the operation: the id of the key that gets the answer.
    #[prost(string, optional, tag = "5")]
    pub(crate) key_id: Option<String>,
}

/// A request to lock a set of entities. It visits the entities one after the other.
#[derive(Clone, Eq, PartialEq, prost::Message)]
pub struct LockRequest {
    /// The critical section that will own the locks.
    #[prost(message, required, tag = "1")]
    pub(crate) owner: LockOwner,
    /// Ids of the entities, without duplicates. All requests use the same order, so two requests cannot deadlock
    /// (R5.36).
    #[prost(string, repeated, tag = "2")]
    pub(crate) set: Vec<String>,
    /// Index in `set` of the entity that the request visits now.
    #[prost(uint32, tag = "3")]
    pub(crate) index: u32,
    /// Time at which the request began to wait at this entity, in nanoseconds since the Unix epoch.
    #[prost(int64, tag = "4")]
    pub(crate) since: i64,
}

impl LockRequest {
    /// Moves the request to the next entity of the set and returns the id of this entity. Returns `None` after the
    /// last entity.
    pub(crate) fn next(mut self) -> Option<(String, LockRequest)> {
        self.index += 1;
        let entity = self.set.get(self.index as usize)?.clone();
        Some((entity, self))
    }
}

/// One row in the queue of an entity.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct QueueRecord {
    /// Format version of this record.
    #[prost(uint32, tag = "1")]
    pub(crate) format: u32,
    /// The waiting request.
    #[prost(oneof = "QueuedRequest", tags = "2, 3")]
    pub(crate) request: Option<QueuedRequest>,
}

/// A request that waits in the queue of an entity.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum QueuedRequest {
    /// An operation.
    #[prost(message, tag = "2")]
    Operation(Operation),
    /// A lock request.
    #[prost(message, tag = "3")]
    Lock(LockRequest),
}

/// Lane in the queue of an entity. Operations in the priority lane are executed first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum QueueLane {
    /// Operations of the orchestration that owns the lock.
    Priority,
    /// All other operations, and all lock requests.
    Main,
}

/// Position in the queue of an entity.
pub type QueuePosition = (QueueLane, Position);

/// The entities that an orchestration has locked or has requested to lock. An orchestration has at most one critical
/// section. The instance record contains it, so that the engine can release the locks when the generation ends for any
/// reason (R5.31, R5.32).
#[derive(Clone, Eq, PartialEq, prost::Message)]
pub struct CriticalSection {
    /// Id that the worker gave to the critical section.
    #[prost(string, tag = "1")]
    pub id: String,
    /// Ids of the entities that are not released yet, in the order of locking.
    #[prost(string, repeated, tag = "2")]
    pub set: Vec<String>,
    /// Whether all entities are locked.
    #[prost(bool, tag = "3")]
    pub granted: bool,
    /// Index of the lock request in the history. See [`LockOwner`].
    #[prost(uint32, tag = "4")]
    pub request: u32,
}

impl CriticalSection {
    /// Returns the owner of the locks of this critical section. `owner` is the generation that has requested the locks.
    pub(crate) fn lock_owner(&self, owner: GenerationRef) -> LockOwner {
        LockOwner { orchestration: owner, section: self.id.clone(), request: self.request }
    }
}

/// Returns the name part of an entity id. Workers can filter by it. Returns `None` if `id` is not an entity id.
pub fn entity_name(id: &str) -> Option<&str> {
    let (name, _) = id.strip_prefix('@')?.split_once('@')?;
    (!name.is_empty()).then_some(name)
}

/// Returns an entity id with its name in lower case, as all SDKs write it (R5.3). Returns `None` if `id` is not an
/// entity id (R5.1).
pub fn entity_id(id: &str) -> Option<String> {
    let name = entity_name(id)?;
    Some(format!("@{}{}", name.to_lowercase(), &id[1 + name.len()..]))
}

/// Returns the maximum length of an entity's id, from that of an orchestration's id. The key of an entity is often the id of
/// an orchestration, so it gets more. A limit below the default applies to both.
pub fn entity_id_length(id_length: u32) -> u32 {
    if id_length < 100 { id_length } else { id_length.max(256) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entity_ids_get_a_lower_case_name() {
        for (id, normal) in [
            ("@Counter@Key", Some("@counter@Key")),
            ("@a@", Some("@a@")),
            ("@a@b@C", Some("@a@b@C")),
            ("@@b", None),
            ("@a", None),
            ("a@b", None),
            ("", None),
        ] {
            assert_eq!(entity_id(id).as_deref(), normal, "{id}");
        }
    }
}
