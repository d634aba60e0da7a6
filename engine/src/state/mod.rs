//! The stored records of a partition and their keys.
//!
//! Records are protobuf messages. Later versions only add fields. The field `format` is the format version of a
//! record.
//!
//! The history stores the payloads of an orchestration. A payload has a second copy only while it waits in the inbox,
//! in the task row of an activity, or in a message to another instance.

mod backlog;
mod cancel;
mod child;
mod compensation;
mod counts;
mod end_rules;
mod entity;
pub(crate) mod history;
pub(crate) mod history_chunk;
mod hold;
mod hub;
mod instance;
mod job;
pub(crate) mod keys;
mod late_stop;
pub(crate) mod long_keys;
pub mod message;
mod name_pattern;
mod permit;
mod phase;
mod repair_turn;
mod request_key;
mod restored;
mod retry;
mod schedule;
pub(crate) mod tables;
mod task;
pub(crate) mod terms;
mod timer;
pub(crate) mod tombstone;
mod unawaited;

pub(crate) use backlog::Backlog;
pub(crate) use cancel::Receipt;
pub use cancel::{CancelRecord, CancelRequest, DEFAULT_GRACE, Deadline, HANDLER_TAG, HandlerRef};
pub use child::ChildRecord;
pub(crate) use child::{ChildIndex, EarlierChildren};
pub use compensation::{Ancestors, PostponedEnd};
pub use counts::{CountCursor, CountsRecord};
pub(crate) use counts::{SHORTENED, counted_name};
pub use end_rules::{EndRules, HandlerRule};
pub use entity::{
    CriticalSection, EntityRecord, FailedSignals, Lock, LockOwner, LockRequest, Operation,
    QueueLane, QueuePosition, QueuedRequest, entity_id, entity_id_length, entity_name,
};
pub(crate) use entity::{GenerationRef, QueueRecord};
pub(crate) use history::HistoryRows;
pub(crate) use history_chunk::{ChunkEvents, encode_chunk};
pub use hold::{Hold, type_name};
pub use hub::{DeletedHubRecord, HubId, HubRecord, RetentionRecord};
#[cfg(test)]
pub(crate) use instance::EARLIER_EXECUTIONS_MAX;
pub use instance::{
    EarlierExecution, EarlierExecutions, ExternalEvents, HandlerRole, HistorySize, InstanceRecord,
    Intervention, Interventions, KEPT_GENERATIONS_MAX, PendingSteps, Phase, RepairState, Retries,
    Suspension,
};
pub(crate) use instance::{
    Identity, NewGeneration, NextAttempt, Origin, StoredInstance, Successor, TerminationCascade,
};
pub(crate) use job::{EarlierProgress, JOBS_KEPT};
pub use job::{
    JobAction, JobProgress, JobRecord, JobSpec, JobState, SKIPPED_KEPT, SkipReason, SkippedInstance,
};
pub use keys::{ActionKey, InstanceKey, ListCursor, is_entity};
pub use late_stop::LateStop;
pub use long_keys::excess_id_bytes;
pub(crate) use message::DeliveredRecord;
pub use message::MessageRecord;
pub use name_pattern::NamePattern;
pub use permit::{
    CounterKey, LIMITS_MAX, PermitKey, PermitRank, PermitRecord, WorkLimit, WorkLimits,
};
pub(crate) use permit::{LimitCounter, PermitWaiter};
pub(crate) use phase::Verdict;
pub use phase::{Request, is_terminal};
pub(crate) use repair_turn::{RepairTurn, RepeatedStep};
pub(crate) use request_key::KeyUsage;
pub use request_key::{CLIENT_CALLER, KeyKind, KeyRecord};
pub(crate) use restored::RestoreMark;
pub(crate) use retry::IndexedRetry;
pub use retry::Retry;
pub(crate) use schedule::RunRef;
pub use schedule::{PlannedRun, ScheduleRecord, WAITING_RUNS_MAX};
pub use tables::COLD_TABLES;
pub use task::TaskRecord;
pub(crate) use terms::TermIndex;
pub(crate) use timer::TimerKind;
pub use timer::TimerRecord;
pub use tombstone::Tombstone;
pub use unawaited::Unawaited;

/// Format version that this build writes.
pub(crate) const FORMAT: u32 = 1;

/// Position of an event in an inbox, of a message in the outbox, or of a request in an entity queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// Sequence number of the command that created the entry.
    pub(crate) sequence: u64,
    /// Number of the entry among the entries of the same command.
    pub(crate) sub: u32,
}
