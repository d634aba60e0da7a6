//! Compares the names and the targets of the steps, which the SDKs compare only in part.
//!
//! A worker never reports a request that it finds in the history. So each turn that has begun steps is replayed once more, as
//! the last turn and without its requests. The worker then answers with the steps of the new code.

use bytes::Bytes;
use durahub_proto::Text;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use durahub_proto::wire::send_entity_message_action::EntityMessageType as Message;
use durahub_proto::wire::{self, HistoryEvent};
use prost::Message as _;

use super::verdict::{Replay, Verdict};

/// Each replay is as long as the history before it. So in a long history, only this many turns are replayed again.
const TURNS_MAX: usize = 64;

/// A turn of a history, and the steps that it has begun.
pub(super) struct TurnCheck {
    /// Index of the turn's first event.
    start: usize,
    /// Index of the turn's first request.
    end: usize,
    /// The id and the description of each request.
    steps: Vec<(i32, String)>,
}

/// Returns the turns to check. Of the turns with equal steps, the first ones have priority.
pub(super) fn turn_checks(events: &[Bytes]) -> Vec<TurnCheck> {
    let (mut turns, mut start) = (Vec::<TurnCheck>::new(), 0);
    for (index, event) in events.iter().enumerate() {
        let Ok(HistoryEvent { event_id, event_type: Some(event), .. }) =
            HistoryEvent::decode(event.clone())
        else {
            continue;
        };
        if let EventType::OrchestratorStarted(_) = event {
            start = index;
        }
        let Some(step) = describe(&event) else { continue };
        match turns.last_mut().filter(|turn| turn.start == start) {
            Some(turn) => turn.steps.push((event_id, step)),
            None => turns.push(TurnCheck { start, end: index, steps: vec![(event_id, step)] }),
        }
    }
    let mut seen = std::collections::BTreeSet::new();
    let is_new = |turn: &TurnCheck| {
        seen.insert(turn.steps.iter().map(|(_, step)| step.clone()).collect::<Vec<_>>())
    };
    let (new, repeated): (Vec<_>, Vec<_>) = turns.into_iter().partition(is_new);
    new.into_iter().chain(repeated.into_iter().rev()).take(TURNS_MAX).collect()
}

impl TurnCheck {
    pub(super) fn replay(&self, events: &[Bytes]) -> Replay {
        Replay::of_turn(events[..self.start].to_vec(), events[self.start..self.end].to_vec())
    }

    /// Compares only requests with the same id. A history can lack a request, because a repair has removed it.
    pub(super) fn judge(&self, actions: &[wire::OrchestratorAction]) -> Verdict {
        for action in actions {
            let new = action
                .orchestrator_action_type
                .clone()
                .and_then(event_of)
                .as_ref()
                .and_then(describe);
            let old = self.steps.iter().find(|(id, _)| *id == action.id);
            if let (Some(new), Some((_, old))) = (new, old)
                && !new.eq_ignore_ascii_case(old)
            {
                return Verdict::Differs(format!("the new code {new} where the history {old}"));
            }
        }
        Verdict::Fits
    }
}

/// Returns the event that the history would get for an action, with the fields that [`describe`] reads.
fn event_of(action: Action) -> Option<EventType> {
    Some(match action {
        Action::ScheduleTask(it) => EventType::TaskScheduled(wire::TaskScheduledEvent {
            name: it.name,
            ..Default::default()
        }),
        Action::CreateSubOrchestration(it) => {
            EventType::SubOrchestrationInstanceCreated(wire::SubOrchestrationInstanceCreatedEvent {
                name: it.name,
                ..Default::default()
            })
        }
        Action::CreateTimer(_) => EventType::TimerCreated(Default::default()),
        Action::SendEvent(it) => {
            let instance_id = it.instance.unwrap_or_default().instance_id;
            EventType::EventSent(wire::EventSentEvent { instance_id, name: it.name, input: None })
        }
        Action::SendEntityMessage(it) => match it.entity_message_type? {
            Message::EntityOperationSignaled(it) => EventType::EntityOperationSignaled(it),
            Message::EntityOperationCalled(it) => EventType::EntityOperationCalled(it),
            Message::EntityLockRequested(it) => EventType::EntityLockRequested(it),
            Message::EntityUnlockSent(it) => EventType::EntityUnlockSent(it),
        },
        _ => return None,
    })
}

/// Completes the sentence "the code …". Returns `None` for an event that is no request.
///
/// The id of a child is not part of it, because some SDKs derive it from the execution id, which a repair changes.
fn describe(event: &EventType) -> Option<String> {
    let target = |id: &Option<Text>| id.as_ref().map_or("", Text::as_str).to_owned();
    Some(match event {
        EventType::TaskScheduled(it) => format!("calls activity {}", it.name),
        EventType::SubOrchestrationInstanceCreated(it) => format!("starts child {}", it.name),
        EventType::TimerCreated(_) => "creates a timer".to_owned(),
        EventType::EventSent(it) => format!("sends event {} to {}", it.name, it.instance_id),
        EventType::EntityOperationSignaled(it) => {
            format!("signals {} of {}", it.operation, target(&it.target_instance_id))
        }
        EventType::EntityOperationCalled(it) => {
            format!("calls {} of {}", it.operation, target(&it.target_instance_id))
        }
        EventType::EntityLockRequested(it) => {
            let mut entities = it.lock_set.clone();
            entities.sort();
            format!("locks {}", entities.join(", "))
        }
        EventType::EntityUnlockSent(_) => "unlocks an entity".to_owned(),
        _ => return None,
    })
}
