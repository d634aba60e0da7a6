//! A reset to the end takes a termination back.
//!
//! A job with a wrong filter has terminated a paid order that waited for its approval. The turn of a termination starts nothing. So
//! the new history lacks only this turn, whose events arrive again. The payment stays, and the order waits as before.
//!
//! A child that the orchestration still awaited continues in the same way, if it was terminated too.

use std::collections::BTreeSet;

use durahub_proto::wire::history_event::EventType;

use super::reset::forget_from;
use super::{ChildNeed, History, Mode, Refusal, Rewrite, StepEffect, Subject};
use crate::command::Feature;
use crate::state::{InstanceRecord, Phase, SkipReason};

pub(super) fn rewrite(subject: Subject<'_>) -> Result<Rewrite, Refusal> {
    let Subject { gate, history, .. } = subject;
    let begins_turn =
        |index: &usize| matches!(history.event(*index), Some(EventType::OrchestratorStarted(_)));
    let end = (0..history.stored).rfind(begins_turn).unwrap_or(0);
    let target = history.steps.partition_point(|step| step.first < end);
    let start = Rewrite { end, mode: Mode::ResetToEnd { step: target }, ..Default::default() };
    let mut rewrite = forget_from(subject, target, start)?;

    // A failure that only the termination has caused is no result.
    for (number, step) in history.steps[..target].iter().enumerate() {
        let failure = history.failure(step).flatten();
        let is_terminated =
            step.child.is_some() && failure.is_some_and(|it| it.error_type == TERMINATED);
        if let Some(last) = step.last.filter(|last| *last >= end)
            && (is_terminated || history.is_cut_short(step))
        {
            rewrite.inbox.retain(|event| *event != last);
            rewrite.continue_open(number, step, ChildNeed::AnyResult);
        }
    }
    for (_, need) in rewrite.children.iter_mut().filter(|(_, it)| *it == ChildNeed::AnyResult) {
        *need = ChildNeed::Continuation;
    }
    if gate.has(Feature::FinalStops) {
        let awaited: BTreeSet<_> = rewrite.children.iter().map(|(number, _)| *number).collect();
        rewrite.failed_children = needs_of_failed_parent(history);
        rewrite.failed_children.retain(|(number, _)| !awaited.contains(number));
    }
    // No code has acted on these events yet.
    for (_, effect) in rewrite.effects.iter_mut().filter(|(_, it)| *it == StepEffect::ArrivesAgain)
    {
        *effect = StepEffect::Arrives;
    }
    Ok(rewrite)
}

/// The type of the failure that a parent gets for a terminated child.
pub(crate) const TERMINATED: &str = "SubOrchestrationTerminated";

/// Says why an orchestration has no termination to take back.
pub(super) fn check_phase(record: &InstanceRecord) -> Result<(), SkipReason> {
    match record.phase() {
        Phase::Terminated => Ok(()),
        Phase::Cancelled => Err(SkipReason::Cancelled),
        Phase::Terminating => Err(SkipReason::Terminating),
        _ => Err(SkipReason::NotTerminated),
    }
}

/// Returns the children that a recursive termination can have stopped, if their parent waits for no result.
pub(crate) fn needs_of_failed_parent(history: &History) -> Vec<(usize, ChildNeed)> {
    let children = history.steps.iter().enumerate().filter(|(_, step)| step.child.is_some());
    let needs = children.filter_map(|(number, step)| match step.last {
        None => Some((number, ChildNeed::ContinuationIfSafe)),
        Some(_) => history.failure(step).map(|_| (number, ChildNeed::NoStop)),
    });
    needs.collect()
}
