//! Prepares a history for its replay, and judges the worker's answer.

use bytes::Bytes;
use durahub_base::clock;
use durahub_engine::time::timestamp;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use durahub_proto::wire::send_entity_message_action::EntityMessageType;
use durahub_proto::wire::{self, OrchestrationStatus};
use durahub_runtime::policy::hold_on::HoldOn;
use prost::Message as _;

const ENDS_EARLY: &str = "the new code ends where the history goes on";

/// The result for one history. Each text says why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Fits,
    /// The worker fails the orchestration.
    Fails(String),
    /// The worker does something that the history does not contain. The SDKs raise no error for this.
    Differs(String),
    Unchecked(String),
}

impl Verdict {
    /// Adds to the reason where it applies.
    pub(super) fn in_place(mut self, place: &str) -> Verdict {
        if let Verdict::Fails(reason) | Verdict::Differs(reason) | Verdict::Unchecked(reason) =
            &mut self
        {
            *reason = format!("{place}: {reason}");
        }
        self
    }
}

/// A turn without news: the worker must answer it with no action, except for the end that the history already has.
#[derive(Clone)]
pub(super) struct Replay {
    pub(super) past_events: Vec<Bytes>,
    pub(super) new_events: Vec<Bytes>,
    has_completed: bool,
    /// If the history has continued as new: the id of its instance.
    ///
    /// .NET passes unread events on by sending them to this id. An in-process app does so only after its replay, and so cannot
    /// replay such a step. So these events are neither replayed nor compared.
    continued_id: Option<String>,
}

impl Replay {
    /// Returns `None` if there is nothing to replay.
    pub(super) fn of(events: Vec<Bytes>) -> Option<Replay> {
        let (mut past_events, mut last_turn, mut status) = (Vec::new(), 0, None);
        let mut own_id = None;
        for event in events {
            match event_type(&event) {
                // Workers never receive this event (R4.82).
                Some(EventType::ExecutionRewound(_)) => continue,
                Some(EventType::OrchestratorStarted(_)) => last_turn = past_events.len(),
                Some(EventType::ExecutionStarted(it)) => {
                    own_id = it.orchestration_instance.map(|it| it.instance_id)
                }
                Some(EventType::ExecutionCompleted(end)) => {
                    status = Some(end.orchestration_status());
                    break;
                }
                _ => {}
            }
            past_events.push(event);
        }
        let continued_id = own_id.filter(|_| status == Some(OrchestrationStatus::ContinuedAsNew));
        let has_completed =
            continued_id.is_some() || status == Some(OrchestrationStatus::Completed);
        // New code may well treat the turn of a failure or a termination in another way.
        if status.is_some() && !has_completed {
            past_events.truncate(last_turn);
        }
        let is_passed_on = |event: &mut Bytes| matches!(event_type(event), Some(EventType::EventSent(it)) if Some(&it.instance_id) == continued_id.as_ref());
        past_events.extract_if(last_turn.., is_passed_on).for_each(drop);
        let new_events = vec![event_now(EventType::OrchestratorStarted(Default::default()))];
        (!past_events.is_empty()).then_some(Replay {
            past_events,
            new_events,
            has_completed,
            continued_id,
        })
    }

    /// Returns a turn as a worker has once received it.
    pub(super) fn of_turn(past_events: Vec<Bytes>, new_events: Vec<Bytes>) -> Replay {
        Replay { past_events, new_events, has_completed: false, continued_id: None }
    }

    /// Returns a turn with a termination, unless the history has ended. The worker must answer it with an end.
    ///
    /// If new Python code returns before a step of the history, the SDK answers with nothing, as if the code were waiting.
    pub(super) fn with_termination(mut self) -> Option<Replay> {
        self.new_events.push(event_now(EventType::ExecutionResumed(Default::default())));
        self.new_events.push(event_now(EventType::ExecutionTerminated(Default::default())));
        (!self.has_completed).then_some(self)
    }

    /// Fails only if the server would hold this turn again. Fixed code may well go on to fail on purpose.
    pub(super) fn judge_held_turn(
        &self,
        actions: &[wire::OrchestratorAction],
        hold_on: HoldOn<'_>,
    ) -> Verdict {
        let error = actions.iter().find_map(|action| match &action.orchestrator_action_type {
            Some(Action::CompleteOrchestration(end)) => end.failure_details.as_ref(),
            _ => None,
        });
        let events = self.past_events.iter().chain(&self.new_events);
        error.filter(|error| hold_on.holds(error, events)).map_or(Verdict::Fits, |error| {
            Verdict::Fails(format!(
                "in the held turn: {}: {}",
                error.error_type, error.error_message
            ))
        })
    }

    pub(super) fn judge(&self, actions: &[wire::OrchestratorAction]) -> Verdict {
        let (mut ends, mut difference) = (false, None);
        for action in actions.iter().filter_map(|it| it.orchestrator_action_type.as_ref()) {
            let new = match action {
                Action::CompleteOrchestration(end) => {
                    if let Some(error) = &end.failure_details {
                        return Verdict::Fails(format!(
                            "{}: {}",
                            error.error_type, error.error_message
                        ));
                    }
                    ends = true;
                    continue;
                }
                // An SDK may release the locks of a completed orchestration again.
                Action::SendEntityMessage(it)
                    if self.has_completed
                        && matches!(
                            it.entity_message_type,
                            Some(EntityMessageType::EntityUnlockSent(_))
                        ) =>
                {
                    continue;
                }
                Action::SendEvent(it)
                    if self.continued_id.is_some()
                        && it.instance.as_ref().map(|it| &it.instance_id)
                            == self.continued_id.as_ref() =>
                {
                    continue;
                }
                Action::ScheduleTask(it) => format!("calls activity {}", it.name),
                Action::CreateSubOrchestration(it) => format!("starts child {}", it.name),
                Action::CreateTimer(_) => "creates a timer".to_owned(),
                Action::SendEvent(it) => format!("sends event {}", it.name),
                Action::SendEntityMessage(_) => {
                    "calls, signals, locks or unlocks an entity".to_owned()
                }
                _ => "controls another orchestration".to_owned(),
            };
            difference.get_or_insert_with(|| {
                format!("the new code {new}, which the history does not contain")
            });
        }
        match (difference, ends, self.has_completed) {
            (Some(difference), ..) => Verdict::Differs(difference),
            (None, true, false) => Verdict::Differs(ENDS_EARLY.to_owned()),
            (None, false, true) => {
                Verdict::Differs("the new code goes on where the history ends".to_owned())
            }
            _ => Verdict::Fits,
        }
    }
}

/// Judges the answer to [`Replay::with_termination`].
pub(super) fn judge_termination(actions: &[wire::OrchestratorAction]) -> Verdict {
    match actions
        .iter()
        .any(|it| matches!(it.orchestrator_action_type, Some(Action::CompleteOrchestration(_))))
    {
        true => Verdict::Fits,
        false => Verdict::Differs(ENDS_EARLY.to_owned()),
    }
}

fn event_now(event: EventType) -> Bytes {
    let timestamp = Some(timestamp(clock::now()));
    wire::HistoryEvent { event_id: -1, timestamp, event_type: Some(event) }.encode_to_vec().into()
}

fn event_type(event: &Bytes) -> Option<EventType> {
    wire::HistoryEvent::decode(event.clone()).ok()?.event_type
}
