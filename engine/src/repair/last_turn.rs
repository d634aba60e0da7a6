//! Checks the answer with which a worker ends a generation (R4.26, R4.27).
//!
//! If the orchestrator throws during a replay, the SDK stops there. It answers with the failure, and with each request that it
//! has not yet found in the history. Those requests have run long ago. For example, a history has `reserve` with the id 1, and
//! `charge` with the id 2:
//!
//! | Answer of the worker | Meaning | What remains |
//! | --- | --- | --- |
//! | 3 `mail`, 4 failure | The replay has passed the whole history. | all |
//! | 2 `charge`, 3 `mail`, 4 failure | New code has thrown during the replay. | the failure, as a replay error |
//! | 2 `charge`, 3 `mail`, 4 completion | New code has ended earlier. | `mail` and the completion |
//!
//! Code that has failed right after a request gives the same kind of answer after a repair, so it fails again. New code may have
//! thrown there too, so none of its requests runs.
//!
//! The leader calls this module before it proposes the turn. So unlike the repairs, its rules may change.

use std::collections::{BTreeMap, BTreeSet};

use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use durahub_proto::wire::send_entity_message_action::EntityMessageType as Message;
use durahub_proto::wire::{
    CompleteOrchestrationAction, OrchestrationStatus, OrchestratorAction, TaskFailureDetails,
};
use prost::Message as _;

use super::failures::{comes_from_step, is_step_error, nondeterminism_in, quotes_a_step};
use super::{History, Step, StepKind};
use crate::command::TurnId;
use crate::event::failure;
use crate::read;
use crate::state::{InstanceKey, InstanceRecord};
use crate::view::View;

/// What [`filter_last_turn`] has found.
#[derive(Debug)]
pub struct FilteredTurn {
    /// The error of an orchestrator that has failed in a part that the history has passed.
    pub replay_error: Option<TaskFailureDetails>,
    removed: Vec<OrchestratorAction>,
}

impl FilteredTurn {
    /// The id, the kind and the name of each request that will not run. A removed unlock does not count, because the end of
    /// a generation releases its locks.
    pub fn dropped(&self) -> impl Iterator<Item = (i32, StepKind, &str)> {
        self.removed.iter().filter_map(|action| {
            let (kind, name) = step_of(action)?;
            Some((action.id, kind, name))
        })
    }
}

/// Removes the actions that the history already has. If the orchestrator has failed in a part that the history has passed,
/// removes all actions but the failure. Returns `None` if the turn needs no such check.
pub fn filter_last_turn(
    view: &dyn View,
    turn: &TurnId,
    actions: &mut Vec<OrchestratorAction>,
) -> Option<FilteredTurn> {
    if let Some(error) = actions.iter().find_map(nondeterminism_in).cloned() {
        let removed = actions.extract_if(.., |it| nondeterminism_in(it).is_none()).collect();
        return Some(FilteredTurn { replay_error: Some(error), removed });
    }
    let (end_id, end) = actions.iter().find_map(|action| Some((action.id, end_of(action)?)))?;
    let error = end.failure_details.clone().filter(may_come_from_replay);
    if error.is_none() && !actions.iter().any(|action| step_of(action).is_some()) {
        return None;
    }
    let at = turn.at();
    let record = read::active(view, &at, turn.generation)?;
    if has_only_new_ids(view, &at, &record, actions) {
        return None;
    }

    let history = History::read(view, &at, &record);
    let known = known_requests(&history);
    let is_repeated = |it: &OrchestratorAction| {
        step_of(it).is_some_and(|(kind, name)| known.contains(&(it.id, kind, name)))
    };
    if let Some(error) = error
        && !quotes_a_step(&error, &history)
        && stops_early(&history, end_id, actions)
    {
        if record.repair().is_rewinding() {
            let ids = requests_before_repair(&history);
            let mut others = actions.clone();
            others.retain(|it| !(ids.contains(&it.id) && is_repeated(it)));
            if !stops_early(&history, end_id, &others) {
                // The requests that the repair expects get their old failures, so that another repair is possible.
                let expected = record.repair_turn();
                others.retain(|it| {
                    end_of(it).is_some() || expected.is_some_and(|turn| turn.repeats(it))
                });
                *actions = others;
                return Some(FilteredTurn { replay_error: None, removed: Vec::new() });
            }
        }
        let removed = actions.extract_if(.., |it| end_of(it).is_none()).collect();
        return Some(FilteredTurn { replay_error: Some(error), removed });
    }
    let removed = actions.extract_if(.., |it| is_repeated(it)).collect();
    Some(FilteredTurn { replay_error: None, removed })
}

/// Whether the answer of a worker ends the generation.
pub fn ends_generation(actions: &[OrchestratorAction]) -> bool {
    actions.iter().any(|it| end_of(it).is_some())
}

/// Returns the error with which a turn fails the orchestration, if it is the orchestrator's own and `is_listed` accepts it.
///
/// A requested termination decides such a turn anyway, so it must not wait for a fix.
pub fn listed_error(
    view: &dyn View,
    turn: &TurnId,
    actions: &[OrchestratorAction],
    is_listed: impl Fn(&TaskFailureDetails) -> bool,
) -> Option<TaskFailureDetails> {
    let error = actions.iter().find_map(end_of)?.failure_details.as_ref();
    let error = error.filter(|it| is_listed(it))?;
    let at = turn.at();
    let record = read::active(view, &at, turn.generation).filter(|it| !it.is_terminating())?;
    let mut events = read::events(view, &at, record.generation(), record.history().events());
    events.extend(read::inbox(view, &at, None).into_iter().map(|(_, event)| event));
    (!comes_from_step(error, &events)).then(|| error.clone())
}

/// Returns an error if an action of a last turn has the id of another step. The code then has lost a step that the history has.
///
/// Python reports no such error once its code has ended. The requests that have moved would run a second time, and the events
/// in the rest of the history would be lost.
pub fn misplaced_action(
    view: &dyn View,
    turn: &TurnId,
    actions: &[OrchestratorAction],
) -> Option<TaskFailureDetails> {
    let at = turn.at();
    let record = read::active(view, &at, turn.generation).filter(|it| !it.is_terminating())?;
    if has_only_new_ids(view, &at, &record, actions) {
        return None;
    }
    let history = History::read(view, &at, &record);
    if may_have_given_up(&history, actions.iter().map(|it| it.id).min()?) {
        return None;
    }
    let steps: BTreeMap<_, _> = requests(&history).filter(|(id, _)| *id >= 0).collect();
    actions.iter().find_map(|action| {
        let step = steps.get(&action.id)?;
        let known = (step.kind, history.name(step));
        let now = match end_of(action).map(CompleteOrchestrationAction::orchestration_status) {
            Some(OrchestrationStatus::Completed) => "completes".to_owned(),
            Some(OrchestrationStatus::ContinuedAsNew) => "continues as new".to_owned(),
            // A failure can have any id (R4.28), so `stops_early` judges it.
            Some(_) => return None,
            None => format!("begins {}", step_of(action).filter(|it| *it != known)?.1),
        };
        let text =
            format!("the code {now} where the history has the step {} (id {})", known.1, action.id);
        Some(failure("DurahubNonDeterminism", text))
    })
}

/// The ids grow, so the last events usually show that all actions are new. The whole history then need not be read.
fn has_only_new_ids(
    view: &dyn View,
    at: &InstanceKey,
    record: &InstanceRecord,
    actions: &[OrchestratorAction],
) -> bool {
    let last_events = read::last_events(view, at, record);
    let ids = last_events.iter().filter_map(|it| EventId::decode(&it[..]).ok()).map(|it| it.id);
    let highest_id = ids.max().unwrap_or(i32::MIN);
    let has_request = highest_id > 0;
    let is_whole_history = last_events.len() == record.history().events() as usize;
    (has_request || is_whole_history) && actions.iter().all(|action| action.id > highest_id)
}

pub(super) fn end_of(action: &OrchestratorAction) -> Option<&CompleteOrchestrationAction> {
    match &action.orchestrator_action_type {
        Some(Action::CompleteOrchestration(end)) => Some(end),
        _ => None,
    }
}

/// The id, the kind and the name of each request that must not run again.
fn known_requests(history: &History) -> BTreeSet<(i32, StepKind, &str)> {
    // Python gives a retry the id of the failed attempt.
    let fired =
        timers_after_failures(history).filter(|(_, timer)| timer.last >= Some(history.stored));
    let retry_turns: BTreeSet<_> = fired.map(|(_, timer)| history.turns[timer.first]).collect();
    let mut known = BTreeSet::new();
    for (id, step) in requests(history) {
        let key = (id, step.kind, history.name(step));
        match history.failure(step).and(step.last) {
            Some(failure) if retry_turns.contains(&history.turns[failure]) => known.remove(&key),
            _ => known.insert(key),
        };
    }
    known
}

/// The ids of the requests in the last turn before a repair. The turns of earlier repairs may have followed it, and count too.
fn requests_before_repair(history: &History) -> BTreeSet<i32> {
    let is_repair =
        |index: &usize| matches!(history.event(*index), Some(EventType::ExecutionRewound(_)));
    let repairs: BTreeSet<_> =
        (0..history.stored).filter(is_repair).map(|it| history.turns[it]).collect();
    let last_turn = history.turns[..history.stored].iter().rfind(|it| !repairs.contains(it));
    let is_since = |step: &Step| last_turn.is_none_or(|turn| history.turns[step.first] >= *turn);
    requests(history).filter(|(_, step)| is_since(step)).map(|(id, _)| id).collect()
}

/// The id of a history event.
#[derive(Clone, PartialEq, prost::Message)]
struct EventId {
    #[prost(int32, tag = "1")]
    id: i32,
}

/// False for the error of a step, and for a worker that is configured to fail other versions.
fn may_come_from_replay(error: &TaskFailureDetails) -> bool {
    !is_step_error(error) && error.error_type != "VersionMismatch"
}

/// Whether the orchestrator has stopped before it has reached all requests of the history.
///
/// The SDKs number their actions in order, and the end gets the next number.
fn stops_early(history: &History, end_id: i32, actions: &[OrchestratorAction]) -> bool {
    if may_have_given_up(history, end_id) {
        return false;
    }
    let ids: BTreeSet<_> = requests(history).map(|(id, _)| id).collect();
    // Python gives a retry the id of the failed attempt.
    let failed = requests(history).filter(|(_, step)| history.has_failed(step));
    let failed: BTreeSet<_> = failed.map(|(id, _)| id).collect();
    // A lower id than all others marks a failure of the SDK itself (R4.28).
    let ends_inside =
        ids.first().zip(ids.last()).is_some_and(|(first, last)| (*first..=*last).contains(&end_id));
    ends_inside || actions.iter().any(|it| ids.contains(&it.id) && !failed.contains(&it.id))
}

/// Python compares `retry_timeout` with the real time, so a later replay can give up where an earlier one has retried.
fn may_have_given_up(history: &History, first_id: i32) -> bool {
    timers_after_failures(history).any(|(id, _)| id == first_id)
}

/// The timers that may be those of retries, with their ids.
fn timers_after_failures(history: &History) -> impl Iterator<Item = (i32, &Step)> {
    let failures = history.steps.iter().filter_map(|step| history.failure(step).and(step.last));
    let turns: BTreeSet<_> = failures.map(|failure| history.turns[failure]).collect();
    requests(history).filter(move |(_, it)| {
        it.kind == StepKind::Timer && turns.contains(&history.turns[it.first])
    })
}

/// The steps that the orchestrator has begun, with their ids.
fn requests(history: &History) -> impl Iterator<Item = (i32, &Step)> {
    let steps = history.steps.iter().filter(|step| step.kind.is_request());
    steps.map(|step| (history.events[step.first].event_id, step))
}

/// Returns the kind and the name of the step that an action begins, as [`StepKind::of`] does for an event.
fn step_of(action: &OrchestratorAction) -> Option<(StepKind, &str)> {
    request_of(action.orchestrator_action_type.as_ref()?)
}

pub(crate) fn request_of(action: &Action) -> Option<(StepKind, &str)> {
    Some(match action {
        Action::ScheduleTask(it) => (StepKind::Activity, &it.name),
        Action::CreateSubOrchestration(it) => (StepKind::Child, &it.name),
        Action::CreateTimer(_) => (StepKind::Timer, "Timer"),
        Action::SendEvent(it) => (StepKind::EventSent, &it.name),
        Action::TerminateOrchestration(_) => (StepKind::Termination, "Termination"),
        Action::SendEntityMessage(it) => match it.entity_message_type.as_ref()? {
            Message::EntityOperationSignaled(it) => (StepKind::Signal, &it.operation),
            Message::EntityOperationCalled(it) => (StepKind::EntityCall, &it.operation),
            Message::EntityLockRequested(_) => (StepKind::Lock, "Lock"),
            Message::EntityUnlockSent(_) => return None,
        },
        _ => return None,
    })
}
