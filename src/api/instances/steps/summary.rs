//! Turns history events into steps. A step joins the event that begins some work with the event that ends it.

use std::collections::HashMap;
use std::hash::BuildHasher as _;

use bytes::Bytes;
use durahub_engine::command::TaskId;
use durahub_engine::read::{RetriedActivity, UnawaitedActivity};
use durahub_engine::repair::{self, Pairing, StepChange, StepOutline};
use durahub_engine::{EarlyEnd, EventExtension};
use durahub_proto::Text;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::{self};
use durahub_runtime::policy::refusals::refused_kind;
use prost::Message as _;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::model::{ServerRetries, StepAction, Time, excerpt};

/// The event id of a step that is not in the history.
const NO_EVENT: i32 = -1;

/// Kind of a step.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema, Copy, PartialEq, Eq, Hash)]
#[serde(rename_all = "camelCase")]
pub enum StepKind {
    Activity,
    Child,
    Timer,
    EntityCall,
    Lock,
    Suspension,
    EventReceived,
    EventSent,
    Signal,
    Rewind,
    Termination,
}

impl StepKind {
    /// Whether the orchestrator begins such a step. The other steps come from outside.
    fn is_request(self) -> bool {
        use StepKind::{EventReceived, Rewind, Suspension, Termination};
        !matches!(self, EventReceived | Rewind | Suspension | Termination)
    }
}

impl From<repair::StepKind> for StepKind {
    fn from(kind: repair::StepKind) -> StepKind {
        match kind {
            repair::StepKind::Activity => StepKind::Activity,
            repair::StepKind::Child => StepKind::Child,
            repair::StepKind::Timer => StepKind::Timer,
            repair::StepKind::EntityCall => StepKind::EntityCall,
            repair::StepKind::Lock => StepKind::Lock,
            repair::StepKind::Suspension => StepKind::Suspension,
            repair::StepKind::EventReceived => StepKind::EventReceived,
            repair::StepKind::EventSent => StepKind::EventSent,
            repair::StepKind::Signal => StepKind::Signal,
            repair::StepKind::Rewind => StepKind::Rewind,
            repair::StepKind::Termination => StepKind::Termination,
        }
    }
}

/// A change that an operator has made to a step.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct Intervention {
    pub action: StepAction,
    pub at: Time,
}

/// State of a step. `queued`: the event waits for the next turn. `unneeded`: the orchestration has ended first. Such a
/// step may have run. `tooLate`: the orchestration had completed before a turn got the event. `dropped`: an operator has dropped
/// the event from the history.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema, Copy, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub enum StepState {
    Open,
    Queued,
    Completed,
    Failed,
    Unneeded,
    TooLate,
    Dropped,
}

/// Something that an orchestration has done or received.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Step {
    /// Position among the steps of the execution, from 0.
    pub number: usize,
    pub kind: StepKind,
    /// Name of the activity, orchestrator, operation or event.
    pub name: String,
    /// Id of the child, of the entity, or of the receiver of an event.
    pub instance_id: Option<String>,
    pub state: StepState,
    /// Number of the orchestrator turn that has begun the step, from 1. 0 for an activity of an earlier execution.
    pub turn: u32,
    pub scheduled_at: Time,
    /// Time at which a worker received the activity, or at which the lock was granted. Null if the time is unknown.
    pub started_at: Option<Time>,
    pub ended_at: Option<Time>,
    /// Time at which a timer or a delayed signal is due.
    pub due_at: Option<Time>,
    /// The worker that is executing the activity. Known for the 50 oldest open activities.
    pub worker: Option<String>,
    /// Whether the activity is known to wait for a worker.
    pub waits_for_worker: bool,
    /// Whether a limit of the task hub is the reason for this wait.
    pub waits_for_limit: bool,
    /// Whether the activity was not awaited, and the server has dropped it. It has run only if a worker had it before.
    #[serde(default)]
    pub is_dropped: bool,
    /// Whether the activity still waits or runs, although its execution has ended. Those of earlier executions come last.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unawaited: bool,
    /// The key of such an activity.
    #[serde(skip)]
    pub unawaited_key: Option<Box<TaskId>>,
    pub error_type: Option<String>,
    /// For an ended activity that the server has retried: the number of its attempts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempts: Option<u32>,
    /// For a failed step: why it has got no further attempt, although a rule or a repair would have given it one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retries_ended: Option<String>,
    /// For an open activity that the server retries.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server_retries: Option<Box<ServerRetries>>,
    /// Whether the step has failed because its worker did not know the name.
    #[serde(skip)]
    pub is_refused: bool,
    /// Whether this is a received event after which the orchestrator has begun no step, and with which it has not ended.
    #[serde(skip)]
    pub is_unfollowed_event: bool,
    pub input_bytes: Option<usize>,
    pub output_bytes: Option<usize>,
    pub interventions: Vec<Intervention>,
    #[serde(skip)]
    pub(super) first_event: u32,
    #[serde(skip)]
    pub(super) event_id: i32,
    #[serde(skip)]
    pub(super) last_event: Option<u32>,
}

impl Step {
    /// The number by which the error messages of the SDKs name an activity or a child, as in "task #5 failed".
    pub fn task_id(&self) -> Option<i32> {
        let is_task = matches!(self.kind, StepKind::Activity | StepKind::Child);
        (is_task && self.event_id != NO_EVENT).then_some(self.event_id)
    }

    /// Returns an open step.
    fn new(number: usize, kind: StepKind, name: &str, scheduled_at: Time) -> Step {
        Step {
            number,
            kind,
            name: excerpt(name).to_owned(),
            instance_id: None,
            state: StepState::Open,
            turn: 0,
            scheduled_at,
            started_at: None,
            ended_at: None,
            due_at: None,
            worker: None,
            waits_for_worker: false,
            waits_for_limit: false,
            is_dropped: false,
            is_unawaited: false,
            unawaited_key: None,
            error_type: None,
            attempts: None,
            retries_ended: None,
            server_retries: None,
            is_refused: false,
            is_unfollowed_event: kind == StepKind::EventReceived,
            input_bytes: None,
            output_bytes: None,
            interventions: Vec::new(),
            event_id: NO_EVENT,
            first_event: 0,
            last_event: None,
        }
    }
}

/// The steps of the first `event_count` events of a history.
#[derive(Clone, Default)]
pub(super) struct HistorySummary {
    pub(super) steps: Vec<Step>,
    /// One for each step. A hash stands for the call, because its input can be large.
    pub(super) outlines: Vec<StepOutline<u64>>,
    pub(super) event_count: u32,
    pub(super) began_at: Time,
    /// Index of the first event of each part. A read of the history can begin only at such an index.
    part_starts: Vec<u32>,
    pairing: Pairing,
    turn: u32,
}

impl HistorySummary {
    pub(super) fn add_part(&mut self, events: &[Bytes]) {
        self.part_starts.push(self.event_count);
        events.iter().for_each(|event| self.add(event, StepState::Completed));
    }

    /// Adds events that wait for the next turn. Without them, a finished activity would look open until that turn.
    pub(super) fn add_inbox(&mut self, events: &[Bytes], has_completed: bool) {
        self.turn += 1;
        let state = if has_completed { StepState::TooLate } else { StepState::Queued };
        events.iter().for_each(|event| self.add(event, state));
    }

    /// Returns the index at which the part with the event `index` begins.
    pub(super) fn part_start(&self, index: u32) -> u32 {
        self.part_starts.iter().copied().rfind(|start| *start <= index).unwrap_or(0)
    }

    /// Adds one event. A step that consists of only this event gets the state `state`.
    fn add(&mut self, encoded: &Bytes, state: StepState) {
        let index = self.event_count;
        self.event_count += 1;
        let Ok(wire::HistoryEvent { event_id, timestamp, event_type: Some(event) }) =
            prost::Message::decode(encoded.clone())
        else {
            return;
        };
        let time = Time::from(timestamp.unwrap_or_default());
        let (payload, failure) = contents(&event);
        let bytes = payload.as_ref().map(Text::len);
        match self.pairing.add(event_id, &event) {
            Some(StepChange::Begins { kind, is_open }) => {
                let name = repair::StepKind::of(&event).map_or("", |(_, name)| name);
                let (target, due) = target_and_due_time(&event);
                let call = hash_of_call(kind.into(), name, payload.as_ref(), target);
                if StepKind::from(kind).is_request() {
                    self.mark_events_as_followed(0);
                }
                self.outlines.push(StepOutline {
                    kind,
                    event_id,
                    turn: self.turn,
                    result: None,
                    has_failed: false,
                    call,
                });
                self.steps.push(Step {
                    instance_id: target.map(str::to_owned),
                    state: if is_open { StepState::Open } else { state },
                    turn: self.turn,
                    ended_at: (!is_open).then_some(time),
                    due_at: due.map(Time::from),
                    input_bytes: bytes,
                    event_id,
                    first_event: index,
                    ..Step::new(self.steps.len(), kind.into(), name, time)
                });
            }
            // A lock stays open from its grant to its release.
            Some(StepChange::Answers(number)) if self.steps[number].kind == StepKind::Lock => {
                self.steps[number].started_at = Some(time);
            }
            Some(StepChange::Answers(number) | StepChange::Unlocks(number)) => {
                let extension = EventExtension::decode(&encoded[..]).unwrap_or_default();
                let early_end = EarlyEnd::try_from(extension.early_end).ok();
                self.steps[number].retries_ended = early_end.map(|it| self.early_end_text(it));
                let (step, outline) = (&mut self.steps[number], &mut self.outlines[number]);
                outline.result = Some((self.turn, index as usize));
                outline.has_failed = failure.is_some();
                step.state =
                    if failure.is_some() { StepState::Failed } else { StepState::Completed };
                step.is_refused = failure
                    .as_ref()
                    .is_some_and(|it| refused_kind(&it.error_type, &it.error_message).is_some());
                step.error_type = failure.map(|failure| excerpt(&failure.error_type).to_owned());
                (step.ended_at, step.output_bytes) = (Some(time), bytes);
                step.last_event = Some(index);
                step.attempts = Some(extension.attempts).filter(|count| *count > 0);
                if let Some(micros) = extension.run_micros {
                    let started = Time(time.0.saturating_sub_unsigned(micros.saturating_mul(1000)));
                    step.started_at = Some(started.max(step.scheduled_at));
                }
            }
            None => {}
        }
        match event {
            EventType::ExecutionStarted(_) => self.began_at = time,
            EventType::OrchestratorStarted(_) => self.turn += 1,
            EventType::ExecutionCompleted(end) => {
                if end.orchestration_status() != wire::OrchestrationStatus::Terminated {
                    self.mark_events_as_followed(self.turn);
                }
                self.end(time);
            }
            _ => {}
        }
    }

    fn early_end_text(&self, cause: EarlyEnd) -> String {
        let fired =
            self.steps.iter().zip(&self.outlines).filter(|(it, _)| it.kind == StepKind::Timer);
        let timer = fired.filter(|(_, it)| it.result.is_some()).max_by_key(|(_, it)| it.result);
        match (cause, timer) {
            (EarlyEnd::Timer, Some((timer, _))) => {
                format!("no further attempt, because the timer of step {} has fired", timer.number)
            }
            (EarlyEnd::Timer, None) => "no further attempt, because a timer has fired".to_owned(),
            (EarlyEnd::Event, _) => {
                "no further attempt, because the code has reacted to an event".to_owned()
            }
            (EarlyEnd::Termination, _) => {
                "no further attempt, because of the termination".to_owned()
            }
            (EarlyEnd::Repair, _) => {
                "no further attempt, because the code has not waited for it after the repair"
                    .to_owned()
            }
        }
    }

    /// Notes that the orchestrator has reacted to the events since its last step, as far as they have arrived in
    /// `first_turn` or later.
    fn mark_events_as_followed(&mut self, first_turn: u32) {
        for step in self.steps.iter_mut().rev() {
            if step.kind.is_request() || step.turn < first_turn {
                break;
            }
            step.is_unfollowed_event = false;
        }
    }

    /// Ends the steps that are open at the end of the execution.
    pub(super) fn end(&mut self, time: Time) {
        for step in self.steps.iter_mut().filter(|step| step.state == StepState::Open) {
            // The end of an orchestration releases the lock that it holds.
            step.state =
                if step.started_at.is_some() { StepState::Completed } else { StepState::Unneeded };
            step.ended_at = Some(time);
        }
    }

    /// Gives the open activities their failed attempts.
    pub(super) fn add_retries(&mut self, retries: Vec<RetriedActivity>) {
        let mut retries =
            HashMap::<_, _>::from_iter(retries.into_iter().map(|it| (it.task_id, it)));
        let is_open = |it: &&mut Step| it.kind == StepKind::Activity && it.state == StepState::Open;
        for step in self.steps.iter_mut().filter(is_open) {
            step.server_retries = retries
                .remove(&step.event_id)
                .map(|it| Box::new(ServerRetries::of(it.progress, &it.failure.error_type)));
        }
    }

    /// Opens the steps that have outlived the end of `generation` again, and adds those of earlier generations.
    pub(super) fn add_unawaited(&mut self, activities: Vec<UnawaitedActivity>, generation: u64) {
        let unneeded = (self.steps.iter())
            .filter(|it| it.kind == StepKind::Activity && it.state == StepState::Unneeded);
        let mut numbers: HashMap<_, _> = unneeded.map(|it| (it.event_id, it.number)).collect();
        for UnawaitedActivity { key, task_id, name, scheduled } in activities {
            let own = if key.generation == generation { numbers.remove(&task_id) } else { None };
            let number = own.unwrap_or(self.steps.len());
            if own.is_none() {
                self.steps.push(Step::new(number, StepKind::Activity, &name, Time(scheduled)));
                self.outlines.push(StepOutline {
                    kind: repair::StepKind::Activity,
                    event_id: NO_EVENT,
                    turn: 0,
                    result: None,
                    has_failed: false,
                    call: None,
                });
            }
            let step = &mut self.steps[number];
            (step.state, step.ended_at) = (StepState::Open, None);
            (step.is_unawaited, step.unawaited_key) = (true, Some(Box::new(key)));
        }
    }

    /// Marks the external events with these indices in the history.
    pub(super) fn mark_dropped_events(&mut self, events: &[u32]) {
        let is_dropped =
            |it: &&mut Step| it.kind == StepKind::EventReceived && events.contains(&it.first_event);
        self.steps.iter_mut().filter(is_dropped).for_each(|step| step.state = StepState::Dropped);
    }

    /// Marks the activities without a result that have these task ids.
    pub(super) fn mark_dropped(&mut self, mut ids: Vec<i32>) {
        ids.sort_unstable();
        for step in self
            .steps
            .iter_mut()
            .filter(|it| it.kind == StepKind::Activity && it.last_event.is_none())
        {
            step.is_dropped = ids.binary_search(&step.event_id).is_ok();
        }
    }
}

/// The ids of children can differ between attempts, but not the entity of a call.
fn hash_of_call(
    kind: StepKind,
    name: &str,
    input: Option<&Text>,
    target: Option<&str>,
) -> Option<u64> {
    let entity = match kind {
        StepKind::Activity | StepKind::Child => None,
        StepKind::EntityCall => target,
        _ => return None,
    };
    Some(foldhash::quality::FixedState::default().hash_one((
        kind,
        name,
        input.map(Text::as_str),
        entity,
    )))
}

/// Returns the instance to which the first event of a step goes, and the time at which the step is due.
fn target_and_due_time(event: &EventType) -> (Option<&str>, Option<prost_types::Timestamp>) {
    let text = Text::as_str;
    match event {
        EventType::SubOrchestrationInstanceCreated(it) => (Some(&it.instance_id), None),
        EventType::TimerCreated(it) => (None, it.fire_at),
        EventType::EntityOperationCalled(it) => (it.target_instance_id.as_ref().map(text), None),
        EventType::EntityLockRequested(it) => (it.lock_set.first().map(String::as_str), None),
        EventType::EventSent(it) => (Some(&it.instance_id), None),
        EventType::EntityOperationSignaled(it) => {
            (it.target_instance_id.as_ref().map(text), it.scheduled_time)
        }
        _ => (None, None),
    }
}

/// Returns the payload and the error of an event that begins or ends a step.
pub(super) fn contents(event: &EventType) -> (Option<Text>, Option<wire::TaskFailureDetails>) {
    let failed = |details: &Option<wire::TaskFailureDetails>| {
        (None, Some(details.clone().unwrap_or_default()))
    };
    let payload = match event {
        EventType::TaskFailed(it) => return failed(&it.failure_details),
        EventType::SubOrchestrationInstanceFailed(it) => return failed(&it.failure_details),
        EventType::EntityOperationFailed(it) => return failed(&it.failure_details),
        EventType::TaskScheduled(it) => &it.input,
        EventType::TaskCompleted(it) => &it.result,
        EventType::SubOrchestrationInstanceCreated(it) => &it.input,
        EventType::SubOrchestrationInstanceCompleted(it) => &it.result,
        EventType::EntityOperationCalled(it) => &it.input,
        EventType::EntityOperationCompleted(it) => &it.output,
        EventType::EntityOperationSignaled(it) => &it.input,
        EventType::EntityLockRequested(it) => {
            &Some(serde_json::json!(it.lock_set).to_string().into())
        }
        EventType::EventRaised(it) => &it.input,
        EventType::EventSent(it) => &it.input,
        EventType::ExecutionSuspended(it) => &it.input,
        EventType::ExecutionResumed(it) => &it.input,
        EventType::ExecutionTerminated(it) => &it.input,
        EventType::ExecutionRewound(it) => &it.reason,
        _ => &None,
    };
    (payload.clone(), None)
}
