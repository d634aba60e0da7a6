//! Events of the engine, and events in the history of an orchestration.
//!
//! An [`Event`] states what a command changed in the partition. `evolve` turns it into row changes. A history event
//! records one step of an orchestration, in the format of the protocol. The functions of this module create and read
//! history events.

use bytes::Bytes;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::{Text, wire};
use prost::Message as _;
use prost::encoding::{DecodeContext, decode_key, skip_field};

use super::state::{
    ActionKey, ChildRecord, CountCursor, DeletedHubRecord, EntityRecord, HubRecord, InstanceKey,
    InstanceRecord, JobRecord, KeyRecord, LockOwner, MessageRecord, Position, QueuePosition,
    QueuedRequest, ScheduleRecord, TaskRecord, TimerRecord, Tombstone,
};
use super::time::{nanos, timestamp};

/// A change of the partition that a command caused.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// A task hub was created.
    HubCreated {
        /// Name of the task hub.
        name: String,
        /// Record of the task hub.
        hub: HubRecord,
    },
    /// The retention or another setting of a task hub has changed.
    RetentionSet {
        /// Name of the task hub.
        name: String,
        /// Record of the task hub after the change.
        hub: HubRecord,
    },
    /// A generation of an orchestration has ended, and its history was deleted. Its tasks, timers and children were
    /// deleted too, except those that the same command has created.
    GenerationDiscarded {
        /// The orchestration.
        at: InstanceKey,
        /// The deleted generation.
        generation: u64,
        /// Whether the history is too large to delete in one command. If so, the sweeper deletes it later.
        later: bool,
    },
    /// An orchestration was deleted.
    InstanceRemoved {
        /// The orchestration.
        at: InstanceKey,
        /// Last generation of the orchestration.
        generation: u64,
        /// Whether the orchestration has too many rows for one command. In this case the sweeper deletes the remaining
        /// rows later.
        later: bool,
    },
    /// The sweeper has deleted rows that a tombstone marks.
    LeftoverSwept {
        /// The tombstone.
        tombstone: Tombstone,
        /// Keys of the deleted rows.
        keys: Vec<Vec<u8>>,
        /// Whether all marked rows are deleted. In this case the tombstone is deleted too.
        done: bool,
    },
    /// A task hub was deleted. A new task hub can use its name, but the partitions still store the rows of the deleted
    /// one.
    HubDeleted {
        /// Record of the deleted task hub.
        hub: DeletedHubRecord,
    },
    /// This partition rejects new instances of a deleted task hub from now on.
    HubClosed {
        /// Number of the task hub.
        hub: u32,
    },
    /// All partitions have deleted the rows of a deleted task hub.
    HubForgotten {
        /// Number of the task hub.
        id: u32,
    },
    /// The record of an orchestration was written.
    InstanceWritten {
        /// The orchestration.
        at: InstanceKey,
        /// The record after the change.
        record: Box<InstanceRecord>,
    },
    /// An event was put into the inbox of an orchestration.
    EventReceived {
        /// The orchestration.
        at: InstanceKey,
        /// Position of the event in the inbox.
        position: Position,
        /// The encoded history event.
        event: Bytes,
    },
    /// An event was removed from an inbox. It became part of the history, or it was dropped.
    EventTaken {
        /// The orchestration.
        at: InstanceKey,
        /// Position of the event in the inbox.
        position: Position,
    },
    /// An ended orchestration keeps an event for a repair.
    EventKept {
        /// The orchestration.
        at: InstanceKey,
        /// Number of the event among the kept ones.
        number: u32,
        /// The encoded history event.
        event: Bytes,
    },
    /// Events were appended to the history of an orchestration.
    HistoryAppended {
        /// The orchestration.
        at: InstanceKey,
        /// Generation of the orchestration. Each restart and each continue-as-new begins a new generation.
        generation: u64,
        /// Index of the first appended event in the history.
        first: u32,
        /// The encoded history events.
        events: Vec<Bytes>,
    },
    /// All rows of a history became one row.
    HistoryMerged {
        /// The orchestration.
        at: InstanceKey,
        /// The generation that has completed.
        generation: u64,
    },
    /// An activity was scheduled.
    TaskOpened {
        /// Key of the activity.
        item: ActionKey,
        /// Name, input and other data of the activity that a worker receives.
        task: Box<TaskRecord>,
    },
    /// An activity was sent to a worker that returned no result.
    DeliveryLost {
        /// Key of the activity.
        item: ActionKey,
        /// Record of the activity with the new number of lost deliveries.
        task: Box<TaskRecord>,
    },
    /// An activity received its result, or its orchestration no longer needs the result.
    TaskClosed {
        /// Key of the activity.
        item: ActionKey,
    },
    /// A timer was stored.
    TimerArmed {
        /// Key of the timer.
        item: ActionKey,
        /// Record of the timer.
        timer: TimerRecord,
    },
    /// A timer has fired or was deleted.
    TimerCleared {
        /// Key of the timer.
        item: ActionKey,
        /// Time at which the timer was due, in nanoseconds since the Unix epoch.
        due: i64,
    },
    /// An orchestration started a child, or the child returned its result.
    ChildWritten {
        /// Key of the child record. The parent's partition stores this record.
        item: ActionKey,
        /// The child record. The parent's partition stores it.
        child: ChildRecord,
    },
    /// A message was put into the outbox.
    MessageSent {
        /// Position of the message in the outbox.
        position: Position,
        /// The message.
        message: Box<MessageRecord>,
    },
    /// The record of an entity was written.
    EntityWritten {
        /// The entity.
        at: InstanceKey,
        /// The record after the change.
        record: Box<EntityRecord>,
    },
    /// An entity was deleted because it has no state, lock or waiting request.
    EntityRemoved {
        /// The entity.
        at: InstanceKey,
    },
    /// The state of an entity was written or deleted.
    EntityStateWritten {
        /// The entity.
        at: InstanceKey,
        /// The new state. `None` deletes the state.
        state: Option<Text>,
    },
    /// An operation or a lock request was put into the queue of an entity.
    WaitBegan {
        /// The entity.
        at: InstanceKey,
        /// Position in the queue of the entity.
        queue_position: QueuePosition,
        /// The operation or lock request.
        waiting: Box<QueuedRequest>,
    },
    /// An operation or a lock request was removed from the queue of an entity.
    WaitEnded {
        /// The entity.
        at: InstanceKey,
        /// Position in the queue of the entity.
        queue_position: QueuePosition,
        /// Owner of the lock request. `None` for an operation.
        owner: Option<Box<LockOwner>>,
    },
    /// An idempotency key was stored, or has got its answer.
    KeyWritten {
        /// The instance of the key.
        at: InstanceKey,
        /// Id of the key.
        id: String,
        /// The record after the change.
        record: Box<KeyRecord>,
    },
    /// An idempotency key was deleted.
    KeyExpired {
        /// The instance of the key.
        at: InstanceKey,
        /// Id of the key.
        id: String,
        /// Time of its expiry, in nanoseconds since the Unix epoch.
        expires: i64,
    },
    /// Existing orchestrations were added to the stored counts.
    InstancesCounted {
        /// Task hub, status and name of each orchestration.
        instances: Vec<(u32, wire::OrchestrationStatus, String)>,
        /// Progress of the scan after these orchestrations.
        cursor: CountCursor,
    },
    /// A job was created, or its state has changed.
    JobWritten {
        /// The record after the change.
        job: Box<JobRecord>,
    },
    /// A job has changed an orchestration. The event follows those of the change.
    ChangedByJob {
        /// The orchestration.
        at: InstanceKey,
        /// Number of the job.
        number: u32,
    },
    /// A schedule was written or deleted.
    ScheduleWritten {
        /// Task hub and name of the schedule.
        at: InstanceKey,
        /// The record after the change. `None` deletes the schedule.
        record: Option<Box<ScheduleRecord>>,
    },
    /// A row was written or deleted that has no index, and that no later step of the command looks for.
    RowWritten {
        /// Key of the row.
        key: Vec<u8>,
        /// Its new value. `None` deletes it.
        row: Option<Bytes>,
    },
    /// Rows were deleted: rows of a deleted task hub, expired request ids, old jobs, or released permits.
    RowsDeleted {
        /// Keys of the deleted rows.
        keys: Vec<Vec<u8>>,
    },
    /// A caller has received the answer of a call without a key.
    AnswerDelivered {
        /// The entity.
        at: InstanceKey,
        /// Id of the call.
        id: String,
        /// Time of the answer's expiry, in nanoseconds since the Unix epoch.
        expires: i64,
    },
}

/// Event id of a history event that does not belong to an action of a worker (R4.3).
pub(crate) const NO_ID: i32 = -1;
/// Event id of `executionStarted` (R4.3).
pub(crate) const START_ID: i32 = 0;

/// Encodes a history event. `now` is in nanoseconds since the Unix epoch.
pub(crate) fn history(id: i32, now: i64, event: EventType) -> Bytes {
    wire::HistoryEvent { event_id: id, timestamp: Some(timestamp(now)), event_type: Some(event) }
        .encode_to_vec()
        .into()
}

/// Fields that Durahub appends to an encoded history event. The SDKs skip fields that they do not know.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct EventExtension {
    /// For the result of an activity: the time for which the worker had the activity, in microseconds.
    #[prost(uint64, optional, tag = "50000")]
    pub run_micros: Option<u64>,
    /// For the result of an activity whose failures the server has held back: the number of its attempts. Otherwise 0.
    #[prost(uint32, tag = "50003")]
    pub attempts: u32,
    /// For the failure of a step: an [`EarlyEnd`], or 0.
    #[prost(int32, tag = "50004")]
    pub early_end: i32,
    /// For a request that a repair has removed, and that the code has made again: the turn that made it first. Otherwise 0.
    #[prost(uint32, tag = "50005")]
    pub turn: u32,
    /// For an external event beside open steps: whether its turn has changed the custom status.
    #[prost(bool, tag = "50006")]
    pub has_changed_status: bool,
    /// See [`TimerRecord::may_be_part`].
    #[prost(bool, tag = "50007")]
    pub may_be_timer_part: bool,
}

/// Why a step has got no further attempt, although a rule or a repair would have given it one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum EarlyEnd {
    /// The last timer before the failure may have won a race against the step.
    Timer = 1,
    /// The orchestration is being terminated.
    Termination = 2,
    /// In the turn after a repair, the code has done something else than to wait for the step.
    Repair = 3,
    /// The code has reacted to an external event, which may have won a race against the step.
    Event = 4,
}

/// Appends the fields that only the server reads to an encoded event.
pub(crate) fn extended(event: &[u8], extension: EventExtension) -> Bytes {
    [event, &extension.encode_to_vec()].concat().into()
}

/// A field of `eventRaised` that only the server reads. Workers ignore it.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct SenderExtension {
    /// Id of the orchestration that has sent the event. Empty for the event of a client.
    #[prost(string, tag = "50001")]
    pub(crate) sender: String,
}

/// The last field of an `eventRaised` that starts its orchestration. Neither a turn nor a history contains it.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct StartExtension {
    #[prost(message, optional, tag = "50002")]
    pub(crate) start: Option<wire::CreateInstanceRequest>,
}

/// Tag of [`StartExtension::start`].
const START_FIELD: u32 = 50002;

/// Turns an external event into a starting event.
pub(crate) fn with_start(event: &[u8], start: wire::CreateInstanceRequest) -> Bytes {
    [event, &StartExtension { start: Some(start) }.encode_to_vec()].concat().into()
}

/// Returns the request that a starting event carries.
pub(crate) fn start_of(event: &Bytes) -> Option<wire::CreateInstanceRequest> {
    StartExtension::decode(event.clone()).ok()?.start
}

/// Returns a starting event without its request. `None` for all other events.
pub(crate) fn without_start(event: &Bytes) -> Option<Bytes> {
    let mut rest = &event[..];
    while !rest.is_empty() {
        let offset = event.len() - rest.len();
        match decode_key(&mut rest).ok()? {
            (START_FIELD, _) => return Some(event.slice(..offset)),
            (field, form) => skip_field(form, field, &mut rest, DecodeContext::default()).ok()?,
        }
    }
    None
}

/// Encodes the result of an activity as a history event.
pub(crate) fn activity_result(now: i64, event: EventType, extension: EventExtension) -> Bytes {
    let event = wire::HistoryEvent {
        event_id: NO_ID,
        timestamp: Some(timestamp(now)),
        event_type: Some(event),
    };
    let mut bytes = Vec::with_capacity(event.encoded_len() + extension.encoded_len());
    event.encode_raw(&mut bytes);
    extension.encode_raw(&mut bytes);
    bytes.into()
}

/// Encodes `orchestratorStarted`. This event begins a turn and sets the current time of the orchestration.
pub(crate) fn orchestrator_started(clock: i64) -> Bytes {
    history(NO_ID, clock, EventType::OrchestratorStarted(wire::OrchestratorStartedEvent {}))
}

/// Category of a history event. It determines which counter in the instance record the event changes. The engine finds
/// the category without decoding the whole event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EventCategory {
    /// The result of an activity, a timer or a child.
    Answer,
    /// An external event.
    Raised,
    /// Any other event.
    Other,
}

impl EventCategory {
    pub(crate) fn of(event: &[u8]) -> EventCategory {
        match type_field(event) {
            Some(7 | 8 | 10 | 11 | 13) => EventCategory::Answer,
            Some(17) => EventCategory::Raised,
            _ => EventCategory::Other,
        }
    }
}

pub(crate) fn is_external(event: &[u8]) -> bool {
    EventCategory::of(event) == EventCategory::Raised
}

pub(crate) fn is_fired_timer(event: &[u8]) -> bool {
    type_field(event) == Some(13)
}

/// Whether an event is the failure of an activity or a child.
pub(crate) fn is_failed_step(event: &[u8]) -> bool {
    matches!(type_field(event), Some(8 | 11))
}

/// Whether an event is the result or the failure of an entity call.
pub(crate) fn is_call_result(event: &Bytes) -> bool {
    matches!(
        event_type(event),
        Some(EventType::EntityOperationCompleted(_) | EventType::EntityOperationFailed(_))
    )
}

/// Returns the tag of the field `eventType`.
fn type_field(mut event: &[u8]) -> Option<u32> {
    loop {
        match decode_key(&mut event).ok()? {
            (field @ 3.., _) => return Some(field),
            (field, form) => skip_field(form, field, &mut event, DecodeContext::default()).ok()?,
        }
    }
}

/// Time of an encoded history event in nanoseconds since the Unix epoch. 0 if the event has no time.
pub(crate) fn time_of(event: &Bytes) -> i64 {
    #[derive(Clone, PartialEq, prost::Message)]
    struct EventHeader {
        #[prost(message, optional, tag = "2")]
        timestamp: Option<prost_types::Timestamp>,
    }
    let head = EventHeader::decode(event.clone()).ok();
    head.and_then(|head| head.timestamp).as_ref().map_or(0, nanos)
}

/// Decodes a history event and returns its content. Returns `None` if the bytes are invalid or the kind is unknown.
pub(crate) fn event_type(event: &Bytes) -> Option<EventType> {
    wire::HistoryEvent::decode(event.clone()).ok()?.event_type
}

/// Creates failure details for an error that the server itself reports.
///
/// The history stores the text. Replicas with different versions must store the same text, so existing texts must not
/// change.
pub(crate) fn failure(kind: &str, message: impl Into<String>) -> wire::TaskFailureDetails {
    wire::TaskFailureDetails {
        error_type: kind.to_owned(),
        error_message: message.into(),
        is_non_retriable: true,
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn categories_and_times_are_read_from_encoded_events() {
        let completed = EventType::TaskCompleted(wire::TaskCompletedEvent::default());
        let failed = EventType::TaskFailed(wire::TaskFailedEvent::default());
        let fired = EventType::TimerFired(wire::TimerFiredEvent::default());
        let child = EventType::SubOrchestrationInstanceCompleted(Default::default());
        let lost = EventType::SubOrchestrationInstanceFailed(Default::default());
        for answer in [completed, failed, fired, child, lost] {
            assert_eq!(
                EventCategory::of(&history(NO_ID, 5, answer.clone())),
                EventCategory::Answer,
                "{answer:?}"
            );
        }
        let raised = EventType::EventRaised(wire::EventRaisedEvent::default());
        assert_eq!(EventCategory::of(&history(NO_ID, 5, raised.clone())), EventCategory::Raised);
        assert_eq!(EventCategory::of(&orchestrator_started(7)), EventCategory::Other);
        assert_eq!(EventCategory::of(&Bytes::from_static(b"\xff\xff")), EventCategory::Other);
        assert_eq!(time_of(&history(NO_ID, 5, raised)), 5);
        assert_eq!(time_of(&Bytes::new()), 0);
    }
}
