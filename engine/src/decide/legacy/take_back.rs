//! The repair of a family without [`RepairOptions::has_repair_turn`]. A parent takes back the failures of the children that a plan
//! names, and keeps all others.

use crate::command::RepairOptions;
use crate::repair::{
    ChildNeed, History, Mode, Refusal, Rewrite, Step, StepEffect, StepKind, Subject, rewind,
};
use crate::state::message::ChildRef;
use crate::state::{InstanceRecord, Phase, SkipReason};

/// Like a rewind, but the failures of children are taken back even if the parent has ended with an error of its own, such as
/// "71 of 200 failed". A child that is in no plan gives its failure again.
pub(crate) fn after_failure(subject: Subject<'_>) -> Result<Rewrite, Refusal> {
    let history = subject.history;
    let plain = rewind(subject)?;
    if let Some((forgotten, _)) = plain.children.iter().find(|(_, it)| *it == ChildNeed::Ended) {
        return Err((SkipReason::RunningChild, vec![*forgotten]));
    }
    let is_own = |number: &usize| history.steps[*number].child.is_none();
    let mut kept = plain.steps_with(StepEffect::StaysFailed);
    if kept.iter().all(is_own) {
        return Ok(plain);
    }
    kept.retain(is_own);
    let repeats_all =
        RepairOptions { repeats_failed: true, ..subject.options.cloned().unwrap_or_default() };
    let mut rewrite = rewind(Subject { options: Some(&repeats_all), ..subject })?;
    // These failures arrive again, because the rewind has removed the timers with which a retry policy has answered them.
    for step in kept.iter().map(|number| &history.steps[*number]) {
        rewrite.removed.remove(&step.first);
        rewrite.inbox.extend(step.last);
    }
    rewrite.inbox.sort_unstable();
    for (_, effect) in rewrite.effects.iter_mut().filter(|(number, _)| kept.contains(number)) {
        *effect = StepEffect::StaysFailed;
    }
    Ok(rewrite)
}

/// A run waits for four approvals, and has meanwhile received 70 failures. It has begun nothing since, so its history replays
/// without them.
///
/// The repair begins a new generation, which the result of an open activity or entity call would not reach.
pub(crate) fn while_running(
    history: &History,
    record: &InstanceRecord,
    is_planned: &dyn Fn(u64) -> bool,
) -> Result<Rewrite, Refusal> {
    // The turn after an earlier repair has yet to request the steps that this repair has removed.
    if record.phase() != Phase::Active || record.repair().is_rewinding() {
        return Err((SkipReason::WrongStatus, Vec::new()));
    }
    if let Some(open) = history.steps.iter().position(Step::is_open_work) {
        return Err((SkipReason::OpenStep, vec![open]));
    }
    let mut rewrite =
        Rewrite { end: history.stored, mode: Mode::RewindOfChildren, ..Default::default() };
    let last_reaction = last_reaction(history);
    for (number, step) in history.steps.iter().enumerate() {
        let is_taken_back = step.child.as_ref().is_some_and(|(item, _)| is_planned(item.number))
            && history.failure(step).is_some();
        if is_taken_back && (step.is_retried || step.last < Some(last_reaction)) {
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

/// Returns the last event after which a running orchestrator may have gone another way without an earlier failure.
///
/// That is each new step, but not the retry of a sibling. A timer or an event counts too: it has lost a race against the failure,
/// and would now win it.
fn last_reaction(history: &History) -> usize {
    let reaction = |step: &Step| match step.kind {
        _ if step.retries.is_some() || step.is_retry_timer => None,
        StepKind::EventReceived => Some(step.first).filter(|event| *event < history.stored),
        StepKind::Timer => step.last.or(Some(step.first)),
        kind => kind.is_request().then(|| step.unlock.unwrap_or(step.first)),
    };
    history.steps.iter().filter_map(reaction).max().unwrap_or(0)
}

/// While the compensation of a child is unfinished, the retries of its parent are refused, and the child keeps the reference of its
/// own attempt. Returns that attempt and its reference, for a step that was refused, or whose refusal may not have arrived.
pub(crate) fn earlier_attempt(history: &History, step: &Step) -> Option<(usize, ChildRef)> {
    let (_, child) = step.child.as_ref()?;
    if step.last.is_some() && !history.is_refused_start(step) {
        return None;
    }
    let mut attempts = std::iter::successors(step.retries, |it| history.steps[*it].retries);
    let started = attempts.find(|it| !history.is_refused_start(&history.steps[*it]))?;
    let (item, earlier) = history.steps[started].child.as_ref()?;
    (earlier.instance == child.instance).then(|| (started, earlier.link(item)))
}
