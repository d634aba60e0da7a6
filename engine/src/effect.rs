//! Effects: hints for the leader about work that can be done now.
//!
//! A lost or repeated effect does no harm, because a new leader scans the rows for waiting work (`read::open_work`).
//! Followers use only the effects that report answered calls, changed or deleted instances and deleted task hubs.

use durahub_proto::wire::OrchestrationStatus;

use super::WorkClass;
use super::state::{ActionKey, EntityRecord, InstanceKey, InstanceRecord, entity_name};

/// A hint for the leader of the partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// An orchestration has inbox events and can run a turn.
    TurnReady {
        /// The orchestration.
        at: InstanceKey,
        /// Decides which workers accept the turn, and its position in the queue.
        class: WorkClass,
        /// Whether the termination of the orchestration was requested.
        terminating: bool,
    },
    /// A new generation has replaced a held one, or an operator has dropped an event. The next turn must not wait for its backoff.
    HoldEnded {
        /// The orchestration.
        at: InstanceKey,
    },
    /// An orchestration has continued as new.
    ContinuedAsNew {
        /// The orchestration.
        at: InstanceKey,
        /// Its name.
        name: String,
    },
    /// An activity waits for a worker.
    ActivityReady {
        /// The activity.
        item: ActionKey,
        /// Decides which workers accept the activity, and its position in the queue.
        class: WorkClass,
    },
    /// An activity no longer needs a result, because it has one, its generation has ended, or its instance was deleted.
    ActivityGone {
        /// The activity.
        item: ActionKey,
    },
    /// An operator has sent an activity again, or has given it a result. Its worker may never answer.
    ActivityGivenUp {
        /// The activity.
        item: ActionKey,
    },
    /// An entity has operations that a worker can execute.
    EntityReady {
        /// The entity.
        at: InstanceKey,
        /// Name part of the entity id. Workers can filter by it.
        class: WorkClass,
    },
    /// A timer was stored.
    TimerSet {
        /// Time at which the timer is due, in nanoseconds since the Unix epoch.
        due: i64,
    },
    /// A schedule may have a new due time.
    ScheduleChanged,
    /// The outbox contains a new message.
    MessageSent,
    /// The status, history or existence of an instance has changed.
    InstanceChanged {
        /// The instance.
        at: InstanceKey,
        /// Status of the instance after the command.
        status: OrchestrationStatus,
    },
    /// An orchestration was created. Only metrics use this effect. A new leader does not emit it again, so no instance
    /// is counted twice.
    InstanceStarted {
        /// Number of the task hub.
        hub: u32,
    },
    /// An orchestration has ended. Only metrics use this effect. A new leader does not emit it again.
    InstanceEnded {
        /// Number of the task hub.
        hub: u32,
        /// Terminal status of the orchestration.
        status: OrchestrationStatus,
        /// Time from the creation to the end of the orchestration, in nanoseconds.
        nanos: i64,
    },
    /// A signal to an entity has failed. Only metrics use this effect.
    SignalFailed {
        /// Number of the task hub.
        hub: u32,
    },
    /// An operation that a client has called has its answer.
    CallAnswered {
        /// The entity.
        at: InstanceKey,
        /// Id of the call's key.
        id: String,
    },
    /// An instance was deleted, or a new start or run has taken its id.
    InstanceGone {
        /// The instance.
        at: InstanceKey,
    },
    /// A setting of a task hub has changed. Only the metadata group emits this effect.
    RetentionSet,
    /// A job was created, or its state has changed. Only the metadata group emits this effect.
    JobChanged,
    /// The limits of a task hub have changed. Only the metadata group emits this effect.
    LimitsChanged,
    /// Permits were released or acquired. Only the metadata group emits this effect.
    PermitsChanged,
    /// A counter of a limit may allow other work than before. Only the metadata group emits this effect.
    CounterChanged {
        /// Number of the task hub.
        hub: u32,
        /// The counter.
        key: super::state::CounterKey,
    },
    /// The partition has tombstoned rows for the sweeper to delete.
    SweepDue,
    /// A task hub was deleted. This partition rejects new instances of the hub.
    HubGone {
        /// Number of the task hub.
        hub: u32,
    },
    /// An operator has ended the operations of an entity. A worker that has some of them may never answer.
    BatchGivenUp {
        /// The entity.
        at: InstanceKey,
    },
    /// The state of an entity was written or deleted.
    EntityChanged {
        /// The entity.
        at: InstanceKey,
    },
    /// An idempotency key was deleted early, or not stored, for lack of room. Only metrics use this effect.
    KeyEvicted {
        /// Number of the task hub.
        hub: u32,
        /// Kind of the key.
        kind: super::state::KeyKind,
    },
    /// A cancel waits for activities. The leader should withdraw those that it has never sent.
    CancelBegan {
        /// The orchestration.
        at: InstanceKey,
        /// Its current generation.
        generation: u64,
        /// Numbers of its open activities.
        activities: Vec<u64>,
    },
    /// A handler has failed. Only metrics and the log use this effect.
    HandlerFailed {
        /// The handler.
        at: InstanceKey,
    },
    /// An entity has sent a signal or a start to an invalid id. Only the log uses this effect.
    EntityActionDropped {
        /// The entity.
        at: InstanceKey,
        /// The problem and its remedy.
        reason: String,
    },
    /// Activities that their orchestration has not awaited will not be sent. Only metrics and the log use this effect.
    ActivitiesDropped {
        /// The orchestration.
        at: InstanceKey,
        /// Number of the activities.
        count: u64,
        /// Whether they should have run, but the orchestration has too many.
        exceeds_limit: bool,
    },
    /// Work has ended. Only the figures of each name use this effect.
    RunsEnded(Box<super::EndedRuns>),
    /// Planned times of a schedule got no run. Only metrics use this effect.
    RunsOmitted {
        /// Number of the task hub.
        hub: u32,
        /// Number of the times at which the previous run had not ended.
        skipped: u64,
        /// Number of the times for which the server was too late.
        missed: u64,
    },
    /// A run of a schedule is the first that waits for the previous run. Only metrics and the log use this effect.
    RunsWait {
        /// The schedule.
        at: InstanceKey,
    },
    /// A gap of a schedule has become long. Only metrics and the log use this effect.
    LongGapBegan {
        /// The schedule.
        at: InstanceKey,
    },
}

impl Effect {
    /// Returns [`Effect::TurnReady`] if a worker can execute a turn of the orchestration. Returns `None` if the
    /// orchestration is suspended, has ended or waits for its start time.
    pub(crate) fn turn_ready(at: &InstanceKey, record: &InstanceRecord) -> Option<Effect> {
        record.is_dispatchable().then(|| {
            let class = WorkClass::of_turn(record);
            Effect::TurnReady { at: at.clone(), class, terminating: record.is_terminating() }
        })
    }

    /// Returns [`Effect::EntityReady`] if a worker can execute operations of the entity, otherwise `None`.
    pub(crate) fn entity_ready(at: &InstanceKey, record: &EntityRecord) -> Option<Effect> {
        record.is_runnable().then(|| {
            let class = WorkClass::new(entity_name(&at.instance).unwrap_or_default(), "");
            Effect::EntityReady { at: at.clone(), class }
        })
    }
}
