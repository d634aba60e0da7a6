//! A rewind repeats each failed step that was not retried, and that no new step has followed (R4.75).
//!
//! The orchestrator has not reacted to such a failure, so the rest of the history replays without it.

use std::collections::{BTreeMap, BTreeSet};

use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::{OrchestrationStatus, TaskFailureDetails};

use super::failures::{is_nondeterminism, is_step_error, quotes, quotes_a_step};
use super::{ChildNeed, History, Refusal, Rewrite, Step, StepEffect, StepKind, knows_open_calls};
use crate::command::RepairOptions;
use crate::state::{InstanceRecord, SkipReason};
use crate::time::nanos;

pub(super) fn rewind(
    history: &History,
    record: &InstanceRecord,
    options: Option<&RepairOptions>,
) -> Result<Rewrite, Refusal> {
    let end = history.stored.saturating_sub(1);
    let (OrchestrationStatus::Failed, Some(EventType::ExecutionCompleted(completed))) =
        (record.status(), history.event(end))
    else {
        return Err((SkipReason::WrongStatus, Vec::new()));
    };
    let error = completed.failure_details.clone().unwrap_or_default();
    let is_in_last_turn = |event: usize| history.turns[event] == history.turns[end];
    let steps = || history.steps.iter().enumerate();
    if let Some((termination, _)) = steps().find(|(_, step)| step.kind == StepKind::Termination)
        && options.is_some()
    {
        return Err((SkipReason::Terminated, vec![termination]));
    }
    // Python releases its locks in the turn in which the orchestrator fails.
    let is_held = |step: &Step| step.unlock.map_or_else(|| step.last.is_some(), is_in_last_turn);
    if let Some((lock, _)) = steps().find(|(_, step)| step.kind == StepKind::Lock && is_held(step))
    {
        return Err((SkipReason::LocksLost, vec![lock]));
    }

    let mut rewrite =
        Rewrite { end, keeps_calls: knows_open_calls(record, options), ..Default::default() };
    if is_nondeterminism(&error) {
        // Older versions have stored the actions of the code that did not fit.
        for (number, step) in
            steps().filter(|(_, it)| it.kind.is_request() && is_in_last_turn(it.first))
        {
            rewrite.keeps_calls &= step.kind != StepKind::EntityCall;
            rewrite.removed.insert(step.first);
            rewrite.effects.push((number, StepEffect::Forgotten));
            rewrite.children.extend(step.child.as_ref().map(|_| (number, ChildNeed::Ended)));
        }
    } else if is_step_error(&error) {
        repeat_failures(history, Some(&error), options, &mut rewrite)?;
    } else if quotes_a_step(&error, history) || options.is_some_and(|it| it.repeats_failed) {
        repeat_failures(history, None, options, &mut rewrite)?;
    } else {
        // The server cannot tell a reworded failure from an unrelated bug.
        let mut other = Rewrite::default();
        repeat_failures(history, None, options, &mut other)?;
        let failed = other.effects.into_iter().map(|(number, _)| (number, StepEffect::StaysFailed));
        rewrite.effects.extend(failed);
    }
    let repeats_child = rewrite.children.iter().any(|(_, need)| *need == ChildNeed::NewResult);
    for (number, step) in steps().filter(|(_, step)| step.last.is_none()) {
        // An unlock has withdrawn a lock request without a grant.
        if rewrite.keeps(step.first) && step.unlock.is_none() {
            rewrite.continue_open(number, step, ChildNeed::NewResult);
        }
    }
    rewrite.inbox = kept_events(history, &rewrite);
    rewrite.only_waits = repeats_child
        && steps().all(|(_, step)| rewrite.keeps(step.first))
        && !options.is_some_and(|it| it.defers_children);
    Ok(rewrite)
}

/// Returns the kept events that arrive after the rewind: all external events, and the results of the steps that stay.
fn kept_events(history: &History, rewrite: &Rewrite) -> Vec<usize> {
    let events = history.steps.iter().filter_map(|step| match step.kind {
        StepKind::EventReceived => Some(step.first),
        _ => step.last.filter(|last| rewrite.keeps(step.first) && !rewrite.removed.contains(last)),
    });
    let events: BTreeSet<_> = events.filter(|event| *event >= history.stored).collect();
    events.into_iter().collect()
}

/// Removes the failures that no new step has followed. `error` is set if one of the failures has ended the orchestration.
fn repeat_failures(
    history: &History,
    error: Option<&TaskFailureDetails>,
    options: Option<&RepairOptions>,
    rewrite: &mut Rewrite,
) -> Result<(), Refusal> {
    let steps = || history.steps.iter().enumerate();
    // The steps whose last attempt has failed, by the event of the failure.
    let mut failed: BTreeMap<usize, usize> = steps()
        .filter(|(_, step)| !step.is_retried && history.failure(step).is_some())
        .filter_map(|(number, step)| Some((step.last?, number)))
        .collect();
    let closing =
        if options.is_some() { closing_timers(history, &failed) } else { BTreeMap::new() };
    let mut retry_timers = pending_retries(history, &closing, &mut failed, rewrite);
    retry_timers.extend(closing.keys());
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
        let seen = || failed.range(..history.stored);
        let cause = seen().rfind(|(_, number)| is_named(number)).or_else(|| seen().next_back());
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
    let repeated_turns: BTreeSet<_> =
        failed.range(last_new..).map(|(it, _)| history.turns[*it]).collect();
    for (number, _) in closing.iter().filter(|(_, turn)| repeated_turns.contains(turn)) {
        let timer = &history.steps[*number];
        rewrite.removed.extend(timer.last.into_iter().chain([timer.first]));
        rewrite.unused_ids.push(history.events[timer.first].event_id);
    }
    rewrite.unused_ids.sort_unstable();
    Ok(())
}

/// Returns the timers with which .NET ends a retry policy, each with the turn in which the last attempt has failed.
///
/// Such a timer is due at the time of this turn. It also begins in this turn, unless a reset has forgotten it.
fn closing_timers(history: &History, failed: &BTreeMap<usize, usize>) -> BTreeMap<usize, u32> {
    // The unit of time in .NET, in nanoseconds.
    const TICK: i64 = 100;
    let mut failures: BTreeMap<(i64, u32), usize> = BTreeMap::new();
    for turn in failed.range(..history.stored).map(|(failure, _)| history.turns[*failure]) {
        let started = &history.events[history.turns.partition_point(|it| *it < turn)];
        *failures.entry((started.timestamp.as_ref().map_or(0, nanos), turn)).or_default() += 1;
    }
    let mut timers = BTreeMap::new();
    for (number, step) in history.steps.iter().enumerate().filter(|(_, it)| !it.is_retry_timer) {
        let Some(due) = history.due(step) else { continue };
        let mut turns = failures.range_mut((due, 0)..(due.saturating_add(TICK), 0));
        if let Some(((_, turn), left)) =
            turns.rfind(|((_, turn), left)| **left > 0 && *turn <= history.turns[step.first])
        {
            *left -= 1;
            timers.insert(number, *turn);
        }
    }
    timers
}

/// Handles failed steps whose retry had not begun. Returns their timers.
///
/// The history does not say for which failure of its turn a timer waits. The last requests of a history are simply
/// removed, because the orchestrator makes them again if it needs them. An earlier timer must keep its id, so it stays
/// together with its failure, which leaves `failed`.
fn pending_retries(
    history: &History,
    closing: &BTreeMap<usize, u32>,
    failed: &mut BTreeMap<usize, usize>,
    rewrite: &mut Rewrite,
) -> BTreeSet<usize> {
    let mut by_turn: BTreeMap<u32, (Vec<usize>, Vec<usize>)> = BTreeMap::new();
    for failure in failed.keys() {
        by_turn.entry(history.turns[*failure]).or_default().0.push(*failure);
    }
    let (mut timers, mut is_at_end) = (BTreeSet::new(), true);
    for (number, step) in history
        .steps
        .iter()
        .enumerate()
        .rev()
        .filter(|(number, it)| it.kind.is_request() && !closing.contains_key(number))
    {
        let is_open_timer = step.kind == StepKind::Timer && history.is_unanswered(step);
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
