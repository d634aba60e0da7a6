//! A history with its steps, their children and their retries. The numbers of the steps are those that users see.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use durahub_proto::Text;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::{self, HistoryEvent};
use prost::Message as _;

use super::{Pairing, Retry, StepChange, StepKind, StepOutline, find_retries, waiting_retries};
use crate::event::{EarlyEnd, EventExtension, NO_ID, SenderExtension, history};
use crate::read;
use crate::state::{ActionKey, ChildRecord, InstanceKey, InstanceRecord};
use crate::time::nanos;
use crate::view::View;

/// The error types with which the engine refuses the start of a child, because its id is in use.
const REFUSED_STARTS: [&str; 3] =
    ["SubOrchestrationAlreadyExists", "SubOrchestrationRunsOnlyOnce", "SubOrchestrationStopped"];

/// A step. `first` and `last` are indices in [`History::events`].
#[derive(Default)]
pub(crate) struct Step {
    pub(crate) kind: StepKind,
    pub(crate) first: usize,
    /// The turn that has begun the step. If a repair has let the code request it again, that is still the first such turn.
    pub(crate) turn: u32,
    /// The result. For a lock, the grant.
    pub(crate) last: Option<usize>,
    /// For a lock: the event that has released its last entity.
    pub(crate) unlock: Option<usize>,
    /// The failed step that this step retries.
    pub(crate) retries: Option<usize>,
    pub(crate) is_retried: bool,
    /// Whether the step is the timer between two attempts.
    pub(crate) is_retry_timer: bool,
    /// Unset if the start of the child was refused.
    pub(crate) child: Option<(ActionKey, ChildRecord)>,
}

impl Step {
    /// The event with which the step has reached the code: an external event itself, or the result of a request.
    pub(crate) fn arrival(&self) -> Option<usize> {
        match self.kind {
            StepKind::EventReceived => Some(self.first),
            kind => self.last.filter(|_| kind.is_request()),
        }
    }

    /// Whether this is an activity or an entity call without a result, or a lock that is not released.
    pub(crate) fn is_open_work(&self) -> bool {
        match self.kind {
            StepKind::Activity | StepKind::EntityCall => self.last.is_none(),
            StepKind::Lock => self.unlock.is_none(),
            _ => false,
        }
    }
}

/// The history of a generation, followed by its inbox or its kept events.
pub(crate) struct History {
    pub(crate) instance: String,
    pub(crate) encoded: Vec<Bytes>,
    pub(crate) events: Vec<HistoryEvent>,
    /// Number of the turn of each event.
    pub(crate) turns: Vec<u32>,
    /// Number of the events that are in the history.
    pub(crate) stored: usize,
    pub(crate) steps: Vec<Step>,
    pub(super) retries: Vec<Retry>,
    /// The external events that an operator has dropped. Their steps keep their numbers.
    pub(super) dropped: Vec<usize>,
}

impl History {
    pub(crate) fn read(view: &dyn View, at: &InstanceKey, record: &InstanceRecord) -> History {
        let mut encoded = read::events(view, at, record.generation(), record.history().events());
        let stored = encoded.len();
        encoded.extend(read::unprocessed_events(view, at, record));
        let children = read::children(view, at, record.generation());
        let dropped = record.history().dropped().iter().map(|it| *it as usize).collect();
        History { dropped, ..History::of(at, encoded, stored, children) }
    }

    /// The first `stored` events are those of the history.
    pub(crate) fn of(
        at: &InstanceKey,
        encoded: Vec<Bytes>,
        stored: usize,
        children: Vec<(ActionKey, ChildRecord)>,
    ) -> History {
        let events: Vec<_> =
            encoded.iter().map(|it| HistoryEvent::decode(it.clone()).unwrap_or_default()).collect();
        let turns = events.iter().enumerate().scan(0, |turn, (index, event)| {
            let begins = matches!(event.event_type, Some(EventType::OrchestratorStarted(_)));
            *turn += u32::from(begins || index == stored);
            Some(*turn)
        });
        let (turns, mut steps): (Vec<_>, _) = (turns.collect(), pair_events(&events, children));
        for step in &mut steps {
            let repeated = Some(extension(&encoded[step.first]).turn).filter(|it| *it > 0);
            step.turn = repeated.unwrap_or(turns[step.first]);
        }
        let (instance, retries, dropped) = (at.instance.clone(), Vec::new(), Vec::new());
        let mut history =
            History { instance, encoded, events, turns, stored, steps, retries, dropped };
        history.link_retries();
        history
    }

    pub(crate) fn event(&self, index: usize) -> Option<&EventType> {
        self.events.get(index)?.event_type.as_ref()
    }

    pub(crate) fn name(&self, step: &Step) -> &str {
        self.event(step.first).and_then(StepKind::of).map_or("", |(_, name)| name)
    }

    /// Returns the error of a step that has failed. The inner `None` is a failure without details.
    pub(crate) fn failure(&self, step: &Step) -> Option<Option<&wire::TaskFailureDetails>> {
        failure_in(self.event(step.last?)?)
    }

    pub(crate) fn has_failed(&self, step: &Step) -> bool {
        self.failure(step).is_some()
    }

    pub(crate) fn has_succeeded(&self, step: &Step) -> bool {
        step.last.is_some() && !self.has_failed(step)
    }

    /// Returns the numbers of the wanted steps.
    pub(crate) fn select(&self, is_wanted: impl Fn(usize, &Step) -> bool) -> Vec<usize> {
        (0..self.steps.len()).filter(|number| is_wanted(*number, &self.steps[*number])).collect()
    }

    /// Whether a step has had an effect for certain.
    pub(crate) fn has_completed_side_effect(&self) -> bool {
        self.steps.iter().any(|step| match step.kind {
            StepKind::EventSent | StepKind::Signal => true,
            kind => kind.has_side_effects() && self.has_succeeded(step),
        })
    }

    pub(crate) fn is_dropped(&self, step: &Step) -> bool {
        self.dropped.contains(&step.first)
    }

    /// Whether an external event was all that its turn got, and the code has begun a step in that turn.
    pub(crate) fn has_answered(&self, event: &Step) -> bool {
        let turn = self.turns[event.first];
        let first = self.turns.partition_point(|it| *it < turn);
        // The turn begins with `orchestratorStarted`.
        let begins_step = |step: &Step| step.kind.is_request() && step.first == event.first + 1;
        event.first == first + 1 && self.steps.iter().any(begins_step)
    }

    /// See [`EventExtension::has_changed_status`].
    pub(crate) fn has_changed_status(&self, event: &Step) -> bool {
        event.kind == StepKind::EventReceived
            && extension(&self.encoded[event.first]).has_changed_status
    }

    /// Returns the input in an event, if no turn carries it (R3.24).
    pub(crate) fn omitted_input(&self, index: usize) -> Option<&Text> {
        match self.event(index)? {
            EventType::TaskScheduled(it) => it.input.as_ref(),
            EventType::SubOrchestrationInstanceCreated(it) => it.input.as_ref(),
            _ => None,
        }
    }

    /// Whether a child has not started, because its id was in use.
    pub(crate) fn is_refused_start(&self, step: &Step) -> bool {
        self.failure(step).flatten().is_some_and(|it| REFUSED_STARTS.contains(&&*it.error_type))
    }

    /// The field [`EventExtension::attempts`] of a step's result.
    pub(crate) fn attempts(&self, step: &Step) -> u32 {
        step.last.map_or(0, |last| extension(&self.encoded[last]).attempts)
    }

    /// Whether a step has failed only because a termination has ended the server's retries.
    pub(crate) fn is_cut_short(&self, step: &Step) -> bool {
        let early_end = step.last.map(|last| extension(&self.encoded[last]).early_end);
        early_end == Some(EarlyEnd::Termination.into())
    }

    /// Whether a failed step may have had its effect.
    pub(crate) fn has_unknown_outcome(&self, step: &Step) -> bool {
        // After a failure from the server, such as a timeout, the code of the step may still have run.
        let is_from_server =
            |it: &str| it.starts_with("Durahub") || it == "SubOrchestrationTerminated";
        // The last failure says nothing about the earlier attempts.
        let failure = self.failure(step).flatten();
        failure.is_some_and(|it| is_from_server(&it.error_type) || self.attempts(step) > 0)
    }

    /// Returns the error with which the orchestration has failed.
    pub(crate) fn error(&self) -> Option<&wire::TaskFailureDetails> {
        match self.event(self.stored.checked_sub(1)?)? {
            EventType::ExecutionCompleted(end) => end.failure_details.as_ref(),
            _ => None,
        }
    }

    /// Adds `timerFired` for an open timer after the last event, and returns its index.
    pub(crate) fn fire_timer(&mut self, step: usize, now: i64) -> usize {
        let (created, index) = (self.steps[step].first, self.events.len());
        let fire_at = match self.event(created) {
            Some(EventType::TimerCreated(it)) => it.fire_at,
            _ => None,
        };
        let fired = wire::TimerFiredEvent { fire_at, timer_id: self.events[created].event_id };
        let encoded = history(NO_ID, now, EventType::TimerFired(fired));
        self.events.push(HistoryEvent::decode(encoded.clone()).unwrap_or_default());
        self.encoded.push(encoded);
        self.turns.push(self.turns.last().map_or(0, |it| it + u32::from(index == self.stored)));
        self.steps[step].last = Some(index);
        index
    }

    /// Whether the history itself has no answer to a step.
    pub(crate) fn is_unanswered(&self, step: &Step) -> bool {
        step.last.is_none_or(|last| last >= self.stored)
    }

    /// Returns the time at which a timer is due, in nanoseconds since the Unix epoch. `None` for other steps.
    pub(crate) fn due(&self, step: &Step) -> Option<i64> {
        match self.event(step.first)? {
            EventType::TimerCreated(it) => Some(it.fire_at.as_ref().map_or(0, nanos)),
            _ => None,
        }
    }

    /// Returns the time of a turn's first event, in nanoseconds since the Unix epoch.
    pub(crate) fn time_of_turn(&self, turn: u32) -> i64 {
        let first = self.turns.partition_point(|it| *it < turn);
        self.events[first].timestamp.as_ref().map_or(0, nanos)
    }

    /// Returns the orchestration that has sent an external event. Empty if it is unknown, or if a client has sent it.
    pub(crate) fn sender(&self, step: &Step) -> String {
        SenderExtension::decode(&self.encoded[step.first][..]).unwrap_or_default().sender
    }

    /// Returns the failed steps that wait for their next attempt, each with its timer.
    pub(crate) fn waiting_retries(&self) -> BTreeMap<usize, usize> {
        waiting_retries(&self.outlines(), &self.retries)
    }

    /// Returns what all attempts of a step have in common. The ids of children can differ between attempts.
    pub(crate) fn call(&self, step: &Step) -> Option<(StepKind, &str, &str, &str)> {
        fn text(text: &Option<Text>) -> &str {
            text.as_ref().map_or("", Text::as_str)
        }
        let (input, target) = match self.event(step.first)? {
            EventType::TaskScheduled(it) => (&it.input, ""),
            EventType::SubOrchestrationInstanceCreated(it) => (&it.input, ""),
            EventType::EntityOperationCalled(it) => (&it.input, text(&it.target_instance_id)),
            _ => return None,
        };
        Some((step.kind, self.name(step), text(input), target))
    }

    fn outlines(&self) -> Vec<StepOutline<impl Copy + Ord>> {
        let outline = |step: &Step| StepOutline {
            kind: step.kind,
            event_id: self.events[step.first].event_id,
            turn: step.turn,
            result: step.last.map(|last| (self.turns[last], last)),
            has_failed: self.has_failed(step),
            call: self.call(step),
        };
        self.steps.iter().map(outline).collect()
    }

    fn link_retries(&mut self) {
        let retries = find_retries(&self.outlines());
        for &Retry { step, failed, timer } in &retries {
            self.steps[step].retries = Some(failed);
            self.steps[failed].is_retried = true;
            timer.into_iter().for_each(|timer| self.steps[timer].is_retry_timer = true);
        }
        self.retries = retries;
    }
}

/// See [`History::failure`].
pub(super) fn failure_in(event: &EventType) -> Option<Option<&wire::TaskFailureDetails>> {
    match event {
        EventType::TaskFailed(it) => Some(it.failure_details.as_ref()),
        EventType::SubOrchestrationInstanceFailed(it) => Some(it.failure_details.as_ref()),
        EventType::EntityOperationFailed(it) => Some(it.failure_details.as_ref()),
        _ => None,
    }
}

fn extension(event: &[u8]) -> EventExtension {
    EventExtension::decode(event).unwrap_or_default()
}

/// Creates the steps. `children` are the child records, in the order of the history.
fn pair_events(events: &[HistoryEvent], children: Vec<(ActionKey, ChildRecord)>) -> Vec<Step> {
    let mut records: BTreeMap<_, VecDeque<_>> = BTreeMap::new();
    for (item, child) in children {
        let key = (child.task_id, child.instance.clone());
        records.entry(key).or_default().push_back((item, child));
    }
    let (mut steps, mut pairing) = (Vec::<Step>::new(), Pairing::default());
    for (index, HistoryEvent { event_id, event_type, .. }) in events.iter().enumerate() {
        let Some(event) = event_type else { continue };
        match pairing.add(*event_id, event) {
            Some(StepChange::Begins { kind, .. }) => {
                let of_child = match event {
                    EventType::SubOrchestrationInstanceCreated(it) => {
                        records.get_mut(&(*event_id, it.instance_id.clone()))
                    }
                    _ => None,
                };
                let child = of_child.and_then(VecDeque::pop_front);
                steps.push(Step { kind, first: index, child, ..Default::default() });
            }
            Some(StepChange::Answers(number)) => steps[number].last = Some(index),
            Some(StepChange::Unlocks(number)) => steps[number].unlock = Some(index),
            None => {}
        }
    }
    steps
}
