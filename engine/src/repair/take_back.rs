//! A parent takes back the failures of the children that a plan names, and keeps all others.

use std::collections::BTreeSet;

use super::rewind::rewind;
use super::{ChildNeed, History, Refusal, Rewrite, Step, StepEffect, StepKind};
use crate::command::RepairOptions;
use crate::state::{InstanceRecord, Phase, SkipReason};

/// Like a rewind, but a child's failure is taken back even if the parent has ended with an error of its own, such as
/// "71 of 200 failed".
///
/// The failures that stay leave the history too, and arrive again. So the history is that of a rewind, without the timers with
/// which a retry policy has answered any of them.
pub(super) fn after_failure(
    history: &History,
    record: &InstanceRecord,
    options: &RepairOptions,
    is_planned: &dyn Fn(u64) -> bool,
) -> Result<Rewrite, Refusal> {
    let plain = rewind(history, record, Some(options))?;
    if let Some((forgotten, _)) = plain.children.iter().find(|(_, it)| *it == ChildNeed::Ended) {
        return Err((SkipReason::RunningChild, vec![*forgotten]));
    }
    let repeats_all = RepairOptions { repeats_failed: true, ..options.clone() };
    let mut rewrite = rewind(history, record, Some(&repeats_all))?;
    let failed = rewrite.steps_with(StepEffect::Repeats);
    if failed.iter().all(|number| history.steps[*number].child.is_none()) {
        return Ok(plain);
    }
    let own_kept = plain.steps_with(StepEffect::StaysFailed);
    let stays = |number: &usize| match &history.steps[*number].child {
        Some((item, _)) => !is_planned(item.number),
        None => own_kept.contains(number),
    };
    let kept: BTreeSet<_> = failed.into_iter().filter(stays).collect();
    for step in kept.iter().map(|number| &history.steps[*number]) {
        rewrite.removed.remove(&step.first);
        rewrite.inbox.extend(step.last);
    }
    rewrite.inbox.sort_unstable();
    rewrite.children.retain(|(number, _)| !kept.contains(number));
    for (_, effect) in rewrite.effects.iter_mut().filter(|(number, _)| kept.contains(number)) {
        *effect = StepEffect::StaysFailed;
    }
    Ok(rewrite)
}

/// A run waits for four approvals, and has meanwhile received 70 failures. It has begun nothing since, so its history replays
/// without them.
///
/// The repair begins a new generation, which the result of an open activity or entity call would not reach.
pub(super) fn while_running(
    history: &History,
    record: &InstanceRecord,
    is_planned: &dyn Fn(u64) -> bool,
) -> Result<Rewrite, Refusal> {
    // The turn after an earlier repair has yet to request the steps that this repair has removed.
    if record.phase() != Phase::Active || record.rewinding {
        return Err((SkipReason::WrongStatus, Vec::new()));
    }
    if let Some(open) = history.steps.iter().position(is_open_work) {
        return Err((SkipReason::OpenStep, vec![open]));
    }
    let mut rewrite = Rewrite { end: history.stored, only_waits: true, ..Default::default() };
    let last_request = last_request(history);
    for (number, step) in history.steps.iter().enumerate() {
        let is_taken_back = step.child.as_ref().is_some_and(|(item, _)| is_planned(item.number))
            && history.failure(step).is_some();
        if is_taken_back && step.last < Some(last_request) {
            return Err((SkipReason::NewSteps, vec![number]));
        }
        if is_taken_back {
            rewrite.removed.extend(step.last);
            rewrite.effects.push((number, StepEffect::Repeats));
            rewrite.children.push((number, ChildNeed::NewResult));
        } else if step.kind == StepKind::EventReceived {
            rewrite.inbox.extend(Some(step.first).filter(|event| *event >= history.stored));
        } else if step.child.is_some() && step.last.is_none() {
            rewrite.children.push((number, ChildNeed::AnyResult));
        } else if step.kind.is_request() {
            rewrite.inbox.extend(step.last.filter(|event| *event >= history.stored));
        }
    }
    rewrite.inbox.sort_unstable();
    Ok(rewrite)
}

/// Returns the last event with which the orchestrator has begun a step, or has released a lock.
pub(super) fn last_request(history: &History) -> usize {
    let requests = history.steps.iter().filter(|step| step.kind.is_request());
    requests.map(|step| step.unlock.unwrap_or(step.first)).max().unwrap_or(0)
}

fn is_open_work(step: &Step) -> bool {
    match step.kind {
        StepKind::Activity | StepKind::EntityCall => step.last.is_none(),
        StepKind::Lock => step.unlock.is_none(),
        _ => false,
    }
}
