//! A reset to the end takes a termination back.
//!
//! A job with a wrong filter has terminated a paid order that waited for its approval. The turn of a termination starts nothing. So
//! the new history lacks only this turn, whose events arrive again. The payment stays, and the order waits as before.
//!
//! A child that the orchestration still awaited continues in the same way, if it was terminated too.

use durahub_proto::wire::history_event::EventType;

use super::reset::forget_from;
use super::{ChildNeed, History, Mode, Refusal, Rewrite, StepEffect};
use crate::command::RepairOptions;
use crate::state::{InstanceRecord, Phase, SkipReason};

pub(super) fn rewrite(
    history: &History,
    record: &InstanceRecord,
    options: Option<&RepairOptions>,
) -> Result<Rewrite, Refusal> {
    if let Some(reason) = refusal(record) {
        return Err((reason, Vec::new()));
    }
    let begins_turn =
        |index: &usize| matches!(history.event(*index), Some(EventType::OrchestratorStarted(_)));
    let end = (0..history.stored).rfind(begins_turn).unwrap_or(0);
    let target = history.steps.partition_point(|step| step.first < end);
    let start = Rewrite { end, mode: Mode::ResetToEnd { step: target }, ..Default::default() };
    let mut rewrite = forget_from(history, record, target, start, options)?;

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
    // No code has acted on these events yet.
    for (_, effect) in rewrite.effects.iter_mut().filter(|(_, it)| *it == StepEffect::ArrivesAgain)
    {
        *effect = StepEffect::Arrives;
    }
    Ok(rewrite)
}

/// The type of the failure that a parent gets for a terminated child.
pub(crate) const TERMINATED: &str = "SubOrchestrationTerminated";

fn refusal(record: &InstanceRecord) -> Option<SkipReason> {
    match record.phase() {
        Phase::Cancelled => Some(SkipReason::Cancelled),
        Phase::Terminating => Some(SkipReason::Terminating),
        phase if phase != Phase::Terminated => Some(SkipReason::NotTerminated),
        _ if !record.undone_with().is_empty() => Some(SkipReason::UndoneAncestor),
        // Even a handler that does not compensate may have told the customer that the order is void.
        _ if record.handler().is_some_and(|it| it.has_begun_step) => {
            Some(SkipReason::HandlerHasBegun)
        }
        _ => None,
    }
}
