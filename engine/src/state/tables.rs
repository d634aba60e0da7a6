//! All tables of a partition. A table contains the rows of one kind.
//!
//! Each declaration shows the fields of the keys, the type of the values and the prefix of the keys. The prefix of a
//! removed table is never used again. The table with the prefix `1e 01` was removed before the first release.
//!
//! A new table needs a rule in `repartition/rules.rs`. If its keys contain more text of users than one id, it also needs one in
//! `long_keys.rs`.

use super::keys::{Raw, Table};
use super::tombstone::TombstoneRecord;
use super::{
    ActionKey, ChildIndex, ChildRecord, CountCursor, CountsRecord, DeletedHubRecord,
    DeliveredRecord, EndRules, EntityRecord, HubRecord, IndexedRetry, InstanceKey, InstanceRecord,
    JobProgress, JobRecord, KeyRecord, KeyUsage, LimitCounter, ListCursor, LockOwner,
    MessageRecord, PermitKey, PermitRecord, Position, QueuePosition, QueueRecord, RestoreMark,
    ScheduleRecord, TaskRecord, TermIndex, TimerRecord, WorkLimits,
};

/// Task hubs by name.
pub(crate) static HUBS: Table<String, HubRecord> = Table::new(&[0x01]);
/// One row: the highest number that a task hub has ever had, as four bytes.
pub(crate) static LAST_HUB: Table<(), Raw> = Table::new(&[0x02]);
/// Deleted task hubs by number.
pub(crate) static DELETED_HUBS: Table<u32, DeletedHubRecord> = Table::new(&[0x03]);
/// Jobs by task hub and number.
pub(crate) static JOBS: Table<(u32, u32), JobRecord> = Table::new(&[0x04]);
/// Index of the running jobs.
pub(crate) static RUNNING_JOBS: Table<(u32, u32), ()> = Table::new(&[0x05]);
/// Limits by task hub.
pub(crate) static WORK_LIMITS: Table<u32, WorkLimits> = Table::new(&[0x06]);
/// Counters by task hub, limit and tag value.
pub(crate) static LIMIT_COUNTERS: Table<(u32, u64, String), LimitCounter> = Table::new(&[0x07]);
/// One row: the key of [`LIMIT_COUNTERS`] at which the search for unused counters continues.
pub(crate) static COUNTER_CURSOR: Table<(), Raw> = Table::new(&[0x08]);
/// Permits by partition.
pub(crate) static PERMITS: Table<(u32, PermitKey), PermitRecord> = Table::new(&[0x09]);
/// Fencing token of the leader that may change the permits of a partition.
pub(crate) static PERMIT_OWNERS: Table<u32, u64> = Table::new(&[0x0a]);

/// Orchestrations.
pub(crate) static INSTANCES: Table<InstanceKey, InstanceRecord> = Table::new(&[0x10]);
/// Inboxes: the encoded history events that wait for an orchestration.
pub(crate) static INBOX: Table<(InstanceKey, Position), Raw> = Table::new(&[0x11]);
/// Histories of the generations that began before the partition had a [`TERM_INDEX`]. Each row contains several events (see
/// `history_chunk`). The last field of its key is the index of the first event.
pub(crate) static HISTORY_BY_INSTANCE: Table<(InstanceKey, u64, u32), Raw> = Table::new(&[0x12]);
/// Activities without a result.
pub(crate) static TASKS: Table<ActionKey, TaskRecord> = Table::new(&[0x13]);
/// Timers that have not fired.
pub(crate) static TIMERS: Table<ActionKey, TimerRecord> = Table::new(&[0x14]);
/// Index of the timers by due time.
pub(crate) static DUE_TIMERS: Table<(i64, ActionKey), ()> = Table::new(&[0x15]);
/// Messages that wait for delivery to other instances.
pub(crate) static OUTBOX: Table<Position, MessageRecord> = Table::new(&[0x16]);
/// Position of the last applied message from each sending partition. The key is the sender's partition number.
pub(crate) static DELIVERED: Table<u32, DeliveredRecord> = Table::new(&[0x17]);
/// Index of all orchestrations by task hub, status, time of creation and id (contract section 2.9).
pub(crate) static INSTANCES_BY_CREATION: ListIndex = Table::new(&[0x18]);
/// Index of the ended orchestrations by task hub, status, time of completion and id (contract section 2.10).
pub(crate) static INSTANCES_BY_END: ListIndex = Table::new(&[0x19]);
/// Numbers of deleted task hubs. The partition rejects new instances of these task hubs.
pub(crate) static CLOSED_HUBS: Table<u32, ()> = Table::new(&[0x1a]);
/// Tombstones by instance and generation.
pub(crate) static TOMBSTONES: Table<(InstanceKey, u64), TombstoneRecord> = Table::new(&[0x1b]);
/// Children, by parent.
pub(crate) static CHILDREN: Table<ActionKey, ChildRecord> = Table::new(&[0x1c]);

/// Entities.
pub(crate) static ENTITIES: Table<InstanceKey, EntityRecord> = Table::new(&[0x1d]);
/// States of entities, as text.
pub(crate) static ENTITY_STATES: Table<InstanceKey, Raw> = Table::new(&[0x1e, 0]);
/// Index of the entities by task hub, time of the last change and id. The time is in seconds, so a busy entity moves in
/// this index at most once per second.
pub(crate) static ENTITIES_BY_CHANGE: Table<(u32, ListCursor), ()> = Table::new(&[0x1e, 2]);
/// Ids of recent entity requests, by task hub, time period and entity.
pub(crate) static REQUEST_IDS: Table<(u32, u32, String, String), ()> = Table::new(&[0x1e, 3]);
/// Index of the contended entities. An entity is contended while it is locked or a lock request waits for it.
pub(crate) static CONTENDED_ENTITIES: Table<InstanceKey, ()> = Table::new(&[0x1e, 4]);
/// Operations and lock requests that wait for an entity, by lane and position.
pub(crate) static ENTITY_QUEUES: Table<(InstanceKey, QueuePosition), QueueRecord> =
    Table::new(&[0x1f]);
/// The same rows as [`ENTITY_QUEUES`]. Code that needs only the ids of the entities reads them through this table.
pub(crate) static QUEUED_ENTITIES: Table<InstanceKey, ()> = Table::new(&[0x1f]);
/// Positions of the lock requests in the main lane, by entity and owner. This table has the same prefix as
/// [`ENTITY_QUEUES`]. To distinguish the keys, the second field is always [`LOCK_REQUEST`].
pub(crate) static LOCK_REQUESTS: Table<(InstanceKey, u8, LockOwner), Position> =
    Table::new(&[0x1f]);
/// Second field in the keys of [`LOCK_REQUESTS`]. In the keys of [`ENTITY_QUEUES`], the second field is the lane, 0 or
/// 1.
pub(crate) const LOCK_REQUEST: u8 = 2;

/// One row: the progress of `CountInstances`. Without this row, the partition stores no counts.
pub(crate) static COUNT_CURSOR: Table<(), CountCursor> = Table::new(&[0x20]);
/// Numbers of orchestrations by task hub.
pub(crate) static HUB_COUNTS: Table<u32, CountsRecord> = Table::new(&[0x21]);
/// Numbers of orchestrations by task hub and name.
pub(crate) static NAME_COUNTS: Table<(u32, String), CountsRecord> = Table::new(&[0x22]);
/// Progress of jobs in this partition, by task hub and job number.
pub(crate) static JOB_PROGRESS: Table<(u32, u32), JobProgress> = Table::new(&[0x23]);
/// Schedules by task hub and name.
pub(crate) static SCHEDULES: Table<InstanceKey, ScheduleRecord> = Table::new(&[0x24]);
/// Index of the schedules by due time.
pub(crate) static DUE_SCHEDULES: Table<(i64, InstanceKey), ()> = Table::new(&[0x25]);
/// One row: the progress of `IndexChildren`. Without this row, the partition has no [`CHILDREN_BY_PARENT`].
pub(crate) static CHILD_INDEX: Table<(), ChildIndex> = Table::new(&[0x26]);
/// Index of this partition's child orchestrations by task hub, id of the parent and own id.
pub(crate) static CHILDREN_BY_PARENT: Table<(u32, String, String), ()> = Table::new(&[0x27]);
/// Numbers of held orchestrations by task hub.
pub(crate) static HELD_COUNTS: Table<u32, u64> = Table::new(&[0x28]);
/// The encoded events that ended orchestrations keep for a repair, numbered from 0. They are not in [`INBOX`], because a new
/// leader reads all inboxes.
pub(crate) static KEPT_EVENTS: Table<(InstanceKey, u32), Raw> = Table::new(&[0x29]);
/// Numbers of frozen task hubs. The metadata group has this table too.
pub(crate) static FROZEN_HUBS: Table<u32, ()> = Table::new(&[0x2a]);
/// Messages from the outboxes of a backup, by old sending partition and position. They exist only during a repartition.
pub(crate) static MOVED_MESSAGES: Table<(u32, Position), MessageRecord> = Table::new(&[0x2b]);
/// Idempotency keys by instance and id.
pub(crate) static REQUEST_KEYS: Table<(InstanceKey, String), KeyRecord> = Table::new(&[0x2c]);
/// Index of the answered keys by task hub, time of expiry, instance and id. The value is the size of the key.
pub(crate) static EXPIRING_KEYS: Table<(u32, i64, String, String), u64> = Table::new(&[0x2d]);
/// Number and size of the keys, by task hub.
pub(crate) static KEY_USAGE: Table<u32, KeyUsage> = Table::new(&[0x2e]);
/// One row: the progress of `IndexTerms`. Without this row, the partition has none of the next two tables.
pub(crate) static TERM_INDEX: Table<(), TermIndex> = Table::new(&[0x2f]);
/// The search index: orchestrations by task hub, [term](super::terms), kind of time, this time and id.
pub(crate) static INSTANCES_BY_TERM: Table<(u32, String, u8, ListCursor), ()> = Table::new(&[0x30]);
/// Like [`HISTORY_BY_INSTANCE`], for all later generations. Several instances can have the same generation. Read both tables
/// with [`HistoryRows`](super::HistoryRows).
pub(crate) static HISTORY_BY_GENERATION: Table<(u64, InstanceKey, u32), Raw> = Table::new(&[0x31]);
/// Index of the runs that a new start or a next run has replaced, by task hub, status, time of the end and id.
pub(crate) static RUNS_BY_END: ListIndex = Table::new(&[0x32]);
/// Like [`EXPIRING_KEYS`], for the keys that can be evicted. Their [kind](super::KeyKind) follows the task hub. A key is in only
/// one of the two indexes.
pub(crate) static EVICTABLE_KEYS: Table<((u32, u8), i64, String, String), u64> =
    Table::new(&[0x33]);
/// Handlers and deadlines by task hub. The metadata group has the original rows.
pub(crate) static END_RULES: Table<u32, EndRules> = Table::new(&[0x34]);
/// Index of the active orchestrations by task hub, end of the grace or deadline, and id.
pub(crate) static DUE_ENDS: Table<(u32, ListCursor), ()> = Table::new(&[0x35]);
/// Index of the orchestrations that wait for their compensation, by task hub, time of the last turn, and id.
pub(crate) static COMPENSATIONS: Table<(u32, ListCursor), ()> = Table::new(&[0x36]);
/// Index of the activities that the server retries, by task hub, time of the first failure, and key of the first attempt.
pub(crate) static RETRIES: Table<(u32, i64, ActionKey), IndexedRetry> = Table::new(&[0x37]);
/// Index of the held orchestrations by task hub, hash of their name and the type of their error, and id.
pub(crate) static HELD_INSTANCES: Table<(u32, String, String), ()> = Table::new(&[0x38]);
/// The restored task hubs, by their numbers.
pub(crate) static RESTORE_MARKS: Table<u32, RestoreMark> = Table::new(&[0x39]);

/// The first bytes of the tables that grow with the stored instances. A node may keep their rows in cold files, which are slower to
/// read. Timers, queues and everything else that a new leader reads completely must not be here.
pub static COLD_TABLES: &[u8] = &[
    INSTANCES.prefix()[0],
    HISTORY_BY_INSTANCE.prefix()[0],
    INSTANCES_BY_CREATION.prefix()[0],
    INSTANCES_BY_END.prefix()[0],
    CHILDREN.prefix()[0],
    ENTITIES.prefix()[0],
    ENTITY_STATES.prefix()[0],
    CHILDREN_BY_PARENT.prefix()[0],
    KEPT_EVENTS.prefix()[0],
    REQUEST_KEYS.prefix()[0],
    EXPIRING_KEYS.prefix()[0],
    INSTANCES_BY_TERM.prefix()[0],
    HISTORY_BY_GENERATION.prefix()[0],
    RUNS_BY_END.prefix()[0],
    EVICTABLE_KEYS.prefix()[0],
];

/// Index for lists of orchestrations: task hub, number of the status, and position in the list. A list of several
/// statuses merges the rows of these statuses. Entities are in other indexes.
pub(crate) type ListIndex = Table<(u32, u32, ListCursor), ()>;
