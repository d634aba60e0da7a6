//! Reads the held orchestrations, and the events that wait for one of them.

use bytes::Bytes;

use super::{TurnBudget, TurnEvents, excerpt, hash_event, head, inbox, turn};
use crate::repair::{History, Step, StepKind, StepRef};
use crate::state::tables::HELD_INSTANCES;
use crate::state::{HubId, InstanceKey, InstanceRecord, Phase, Position};
use crate::view::{View, continue_if};

/// A query counts this many held orchestrations of a task hub, in this many groups.
const INSTANCES_MAX: u64 = 100_000;
const GROUPS_MAX: usize = 100;

/// The SDKs accept messages of 4 MiB.
const TURN_BYTES: u64 = 4 << 20;

/// Requests the held orchestrations of a task hub.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct GetHolds {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: HubId,
}

/// Response to [`GetHolds`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct HoldsAnswer {
    /// An orchestration that version 0.1.2 has held is missing until its next turn.
    #[prost(message, repeated, tag = "1")]
    pub groups: Vec<HoldGroup>,
}

/// The held orchestrations with the same name and the same type of error.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct HoldGroup {
    /// Beginning of the name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The type, without its module.
    #[prost(string, tag = "2")]
    pub error_type: String,
    /// Number of the orchestrations.
    #[prost(uint64, tag = "3")]
    pub count: u64,
    /// Id of one of them.
    #[prost(string, tag = "4")]
    pub instance: String,
    /// Beginning of the message of its error.
    #[prost(string, tag = "5")]
    pub error_message: String,
    /// Whether it is held for a bug, and not for non-determinism.
    #[prost(bool, tag = "6")]
    pub is_bug: bool,
}

impl GetHolds {
    pub(super) fn answer(&self, view: &dyn View) -> HoldsAnswer {
        let mut groups = Vec::<(String, String, u64)>::new();
        let mut total = 0;
        HELD_INSTANCES.with(self.hub).visit(view, |(_, hash, instance), ()| {
            match groups.last_mut().filter(|(last, ..)| *last == hash) {
                Some((.., count)) => *count += 1,
                None => groups.push((hash, instance, 1)),
            }
            total += 1;
            continue_if(total < INSTANCES_MAX && groups.len() <= GROUPS_MAX)
        });
        let describe = |(_, instance, count): (String, String, u64)| {
            let record = head(view, &InstanceKey::new(self.hub, &instance))?;
            let hold = record.hold()?;
            Some(HoldGroup {
                name: excerpt(record.name()).to_owned(),
                error_type: excerpt(hold.error_name()).to_owned(),
                count,
                instance,
                error_message: excerpt(&hold.failure.error_message).to_owned(),
                is_bug: hold.is_bug,
            })
        };
        HoldsAnswer { groups: groups.into_iter().take(GROUPS_MAX).filter_map(describe).collect() }
    }
}

/// Returns the held orchestrations of a task hub, up to `limit`.
pub fn held_instances(view: &dyn View, hub: HubId, limit: usize) -> Vec<InstanceKey> {
    let keys = HELD_INSTANCES.with(hub).limit(limit).keys(view).into_iter();
    keys.map(|(_, _, instance)| InstanceKey::new(hub, instance)).collect()
}

/// Requests the turn for which an orchestration is held.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct GetHeldTurn {
    /// The orchestration.
    #[prost(message, required, tag = "1")]
    pub at: InstanceKey,
    /// The current time, in nanoseconds since the Unix epoch.
    #[prost(int64, tag = "2")]
    pub now: i64,
}

/// Response to [`GetHeldTurn`]. It is empty unless the orchestration is held and can get a turn.
#[derive(Clone, PartialEq, prost::Message)]
pub struct HeldTurnAnswer {
    /// The encoded events that the next turn adds to the history.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub new_events: Vec<Bytes>,
    /// Number of the events in that history.
    #[prost(uint32, tag = "2")]
    pub history_events: u32,
    /// Its execution id.
    #[prost(string, tag = "3")]
    pub execution_id: String,
}

impl GetHeldTurn {
    pub(super) fn answer(&self, view: &dyn View) -> HeldTurnAnswer {
        let budget = TurnBudget { bytes: TURN_BYTES, history_bytes: Some(0) };
        let held = || {
            head(view, &self.at)?.hold()?;
            let turn = turn(view, &self.at, self.now, budget, TurnEvents::Inbox)?.ok()?;
            Some(HeldTurnAnswer {
                new_events: turn.new_events,
                history_events: turn.id.history_events,
                execution_id: turn.execution_id,
            })
        };
        held().unwrap_or_default()
    }
}

/// Searches the external events that wait for a turn of an orchestration.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct FindQueuedEvents {
    /// The orchestration.
    #[prost(message, required, tag = "1")]
    pub at: InstanceKey,
    /// The number of the step, or the name of the event.
    #[prost(message, required, tag = "2")]
    pub wanted: StepRef,
    /// Whether the events in the history count too, because all nodes can drop them.
    #[prost(bool, tag = "3")]
    pub includes_stored: bool,
}

/// Response to [`FindQueuedEvents`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct QueuedEventsAnswer {
    /// The first two matches.
    #[prost(message, repeated, tag = "1")]
    pub events: Vec<QueuedEvent>,
}

/// An external event that an operator may want to drop.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct QueuedEvent {
    /// Number of its step.
    #[prost(uint32, tag = "1")]
    pub number: u32,
    /// The value of `ControlStep::event_hash`.
    #[prost(fixed64, tag = "2")]
    pub hash: u64,
    /// Whether it waits in the backlog, from which it cannot be dropped.
    #[prost(bool, tag = "3")]
    pub is_in_backlog: bool,
    /// Whether it is in the history of a held or failed orchestration.
    #[prost(bool, tag = "4")]
    pub is_stored: bool,
    /// Whether the code has answered this stored event with a step, so that it cannot be dropped.
    #[prost(bool, tag = "5")]
    pub is_answered: bool,
}

impl FindQueuedEvents {
    pub(super) fn answer(&self, view: &dyn View) -> QueuedEventsAnswer {
        let Some(record) = head(view, &self.at) else { return QueuedEventsAnswer::default() };
        let history = History::read(view, &self.at, &record);
        let is_wanted = |(number, step): &(u32, &Step)| {
            let is_meant = match self.wanted.number {
                Some(wanted) => wanted == *number,
                // The SDKs ignore the case of event names.
                None => history.name(step).to_lowercase() == self.wanted.name.to_lowercase(),
            };
            is_meant && step.kind == StepKind::EventReceived
        };
        let wanted = || (0..).zip(&history.steps).filter(is_wanted);
        let inbox = inbox(view, &self.at, None);
        let queued =
            wanted().filter(|(_, step)| step.first >= history.stored && !record.is_terminal());
        let queued = queued.map(|(number, step)| {
            let row = inbox.get(step.first - history.stored);
            let hash = row.map_or(0, |(position, event)| hash_queued_event(*position, event));
            QueuedEvent { number, hash, is_in_backlog: row.is_none(), ..Default::default() }
        });
        let stored = wanted().filter(|_| self.includes_stored).filter_map(|(number, step)| {
            let (hash, is_answered) =
                (stored_event_hash(&history, &record, step)?, history.has_answered(step));
            Some(QueuedEvent { number, hash, is_stored: true, is_answered, is_in_backlog: false })
        });
        let (mut answered, mut events): (Vec<_>, Vec<_>) =
            stored.chain(queued.take(2)).partition(|it| it.is_answered);
        // An answered event counts only without another match, so that the refusal can name it.
        if events.is_empty() {
            events.extend(answered.pop());
        }
        events.truncate(2);
        QueuedEventsAnswer { events }
    }
}

/// Identifies an external event in the history of a held or failed orchestration. `None` for any other step, and after a drop.
pub(crate) fn stored_event_hash(
    history: &History,
    record: &InstanceRecord,
    step: &Step,
) -> Option<u64> {
    let is_stored = step.kind == StepKind::EventReceived && step.first < history.stored;
    let is_stuck = record.is_held() || record.phase() == Phase::Failed;
    let position = Position { sequence: step.first as u64, sub: u32::MAX };
    (is_stored && is_stuck && !history.is_dropped(step))
        .then(|| hash_queued_event(position, &history.encoded[step.first]))
}

/// Identifies an event in an inbox. One turn of a sender can send several equal events, so their positions count too.
pub(crate) fn hash_queued_event(position: Position, event: &[u8]) -> u64 {
    hash_event(&[&position.sequence.to_le_bytes()[..], &position.sub.to_le_bytes(), event].concat())
}
