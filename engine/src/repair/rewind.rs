//! A rewind repeats each failed step that was not retried, and that no new step has followed (R4.75).
//!
//! The orchestrator has not reacted to such a failure, so the rest of the history replays without it.

use std::collections::{BTreeMap, BTreeSet};

use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::{OrchestrationStatus, TaskFailureDetails};

use super::{ChildNeed, History, Refusal, Rewrite, Step, StepEffect, StepKind, is_nondeterminism};
use crate::read::wraps_step_error;
use crate::state::{InstanceRecord, SkipReason};

pub(super) fn rewind(history: &History, record: &InstanceRecord) -> Result<Rewrite, Refusal> {
    let end = history.stored.saturating_sub(1);
    let (OrchestrationStatus::Failed, Some(EventType::ExecutionCompleted(completed))) =
        (record.status(), history.event(end))
    else {
        return Err((SkipReason::WrongStatus, Vec::new()));
    };
    let error = completed.failure_details.clone().unwrap_or_default();
    let is_in_last_turn = |event: usize| history.turns[event] == history.turns[end];
    let steps = || history.steps.iter().enumerate();
    // Python releases its locks in the turn in which the orchestrator fails.
    let is_held = |step: &Step| step.unlock.map_or_else(|| step.last.is_some(), is_in_last_turn);
    if let Some((lock, _)) = steps().find(|(_, step)| step.kind == StepKind::Lock && is_held(step))
    {
        return Err((SkipReason::LocksLost, vec![lock]));
    }

    let mut rewrite = Rewrite { end, ..Default::default() };
    if is_nondeterminism(&error) {
        // Older versions have stored the actions of the code that did not fit.
        for (number, step) in
            steps().filter(|(_, it)| it.kind.is_request() && is_in_last_turn(it.first))
        {
            rewrite.removed.insert(step.first);
            rewrite.effects.push((number, StepEffect::Forgotten));
            rewrite.children.extend(step.child.as_ref().map(|_| (number, ChildNeed::Ended)));
        }
    } else if is_step_error(&error) {
        repeat_failures(history, Some(&error), &mut rewrite)?;
    } else if steps()
        .any(|(_, step)| history.failure(step).flatten().is_some_and(|it| quotes(&error, it)))
    {
        // The orchestrator has wrapped the error of a step in its own.
        repeat_failures(history, None, &mut rewrite)?;
    }
    let repeats_child = rewrite.children.iter().any(|(_, need)| *need == ChildNeed::NewResult);
    for (number, step) in steps().filter(|(_, step)| step.last.is_none()) {
        // An unlock has withdrawn a lock request without a grant.
        if rewrite.keeps(step.first) && step.unlock.is_none() {
            rewrite.continue_open(number, step, ChildNeed::NewResult);
        }
    }
    rewrite.only_waits = repeats_child && !steps().any(|(_, step)| !rewrite.keeps(step.first));
    Ok(rewrite)
}

/// Whether the orchestrator has passed on the error of a step.
fn is_step_error(error: &TaskFailureDetails) -> bool {
    wraps_step_error(&error.error_type)
        || ["Aggregate", "EntityOperationFailed"].iter().any(|it| error.error_type.contains(it))
        || error.error_message.starts_with("task failed with an error")
}

/// Whether an error, or one of its causes, contains the message of `failure`.
fn quotes(error: &TaskFailureDetails, failure: &TaskFailureDetails) -> bool {
    let mut causes = std::iter::successors(Some(error), |it| it.inner_failure.as_deref());
    !failure.error_message.is_empty()
        && causes.any(|it| it.error_message.contains(&failure.error_message))
}

/// Removes the failures that no new step has followed. `error` is set if one of the failures has ended the orchestration.
fn repeat_failures(
    history: &History,
    error: Option<&TaskFailureDetails>,
    rewrite: &mut Rewrite,
) -> Result<(), Refusal> {
    let steps = || history.steps.iter().enumerate();
    // The steps whose last attempt has failed, by the event of the failure.
    let mut failed: BTreeMap<usize, usize> = steps()
        .filter(|(_, step)| !step.is_retried && history.failure(step).is_some())
        .filter_map(|(number, step)| Some((step.last?, number)))
        .collect();
    let retry_timers = pending_retries(history, &mut failed, rewrite);
    let is_new = |number: usize, step: &Step| {
        step.kind.is_request()
            && step.retries.is_none()
            && !step.is_retry_timer
            && !retry_timers.contains(&number)
    };
    let new_steps: BTreeMap<usize, usize> = steps()
        .filter(|(number, step)| is_new(*number, step))
        .flat_map(|(number, step)| [Some(step.first), step.unlock].map(|it| Some((it?, number))))
        .flatten()
        .collect();

    if let Some(error) = error {
        let is_named = |number: &usize| {
            let failure = history.failure(&history.steps[*number]).flatten();
            failure.is_some_and(|it| quotes(error, it))
        };
        let cause =
            failed.iter().rfind(|(_, number)| is_named(number)).or_else(|| failed.last_key_value());
        let later = cause.into_iter().flat_map(|(failure, _)| new_steps.range(failure..));
        let later: BTreeSet<usize> = later.map(|(_, number)| *number).collect();
        if let Some((_, cause)) = cause.filter(|_| !later.is_empty()) {
            return Err((SkipReason::NewSteps, [*cause].into_iter().chain(later).collect()));
        }
    }
    let last_new = new_steps.last_key_value().map_or(0, |(event, _)| *event);
    for (failure, number) in failed.range(last_new..) {
        let step = &history.steps[*number];
        rewrite.removed.insert(*failure);
        rewrite.effects.push((*number, StepEffect::Repeats));
        match step.child {
            Some(_) => rewrite.children.push((*number, ChildNeed::NewResult)),
            None => drop(rewrite.removed.insert(step.first)),
        }
    }
    Ok(())
}

/// Handles failed steps whose retry had not begun. Returns their timers.
///
/// The history does not say for which failure of its turn a timer waits. The last requests of a history are simply
/// removed, because the orchestrator makes them again if it needs them. An earlier timer must keep its id, so it stays
/// together with its failure, which leaves `failed`.
fn pending_retries(
    history: &History,
    failed: &mut BTreeMap<usize, usize>,
    rewrite: &mut Rewrite,
) -> BTreeSet<usize> {
    let mut by_turn: BTreeMap<u32, (Vec<usize>, Vec<usize>)> = BTreeMap::new();
    for failure in failed.keys() {
        by_turn.entry(history.turns[*failure]).or_default().0.push(*failure);
    }
    let (mut timers, mut is_at_end) = (BTreeSet::new(), true);
    for (number, step) in
        history.steps.iter().enumerate().rev().filter(|(_, it)| it.kind.is_request())
    {
        let is_open_timer = step.kind == StepKind::Timer && step.last.is_none();
        match by_turn.get_mut(&history.turns[step.first]).filter(|_| is_open_timer) {
            Some(_) if is_at_end => {
                rewrite.removed.insert(step.first);
                timers.insert(number);
            }
            Some((_, of_turn)) => of_turn.push(number),
            None => is_at_end = false,
        }
    }
    for (failures, of_turn) in by_turn.into_values().filter(|(it, timers)| it.len() == timers.len())
    {
        failed.retain(|failure, _| failures.binary_search(failure).is_err());
        timers.extend(of_turn);
    }
    timers
}
