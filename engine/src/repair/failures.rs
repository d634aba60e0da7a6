//! Tells from the error of an orchestration where it comes from. Rewinds depend on these results, so they must never change.

use bytes::Bytes;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::{self, TaskFailureDetails};

use super::last_turn::end_of;
use super::steps::failure_in;
use super::{History, Step};
use crate::event::event_type;
use crate::read::wraps_step_error;
use crate::state::type_name;

/// Whether a worker reports with this failure that its code does not fit the history.
///
/// The error of a child is wrapped in another type, so it does not count.
pub fn is_nondeterminism(failure: &wire::TaskFailureDetails) -> bool {
    const TYPES: [&str; 3] = [
        // Python and JavaScript
        "NonDeterminismError",
        // Java
        "NonDeterministicOrchestratorException",
        // .NET
        "NonDeterministicOrchestrationException",
    ];
    // Go has no type for this error.
    TYPES.contains(&crate::read::short_error_type(&failure.error_type))
        || (failure.error_type.starts_with('*')
            && failure.error_message.starts_with("a previous execution called"))
}

/// Returns the failure with which a turn reports non-determinism.
pub(crate) fn nondeterminism_in(
    action: &wire::OrchestratorAction,
) -> Option<&wire::TaskFailureDetails> {
    end_of(action)?.failure_details.as_ref().filter(|it| is_nondeterminism(it))
}

/// Whether the orchestrator has passed on the error of a step.
pub(super) fn is_step_error(error: &TaskFailureDetails) -> bool {
    wraps_step_error(&error.error_type)
        || ["Aggregate", "EntityOperationFailed"].iter().any(|it| error.error_type.contains(it))
        || error.error_message.starts_with("task failed with an error")
}

/// Whether the error of an orchestrator comes from one of its steps. `events` are those of its history and of its turn.
///
/// Most SDKs wrap such an error. Three setups of .NET and Node pass it on as it is, so it has the type and the message of the step.
/// A cause proves nothing, because a bug in the code that handles a failure has that failure as its cause.
pub fn comes_from_step<'a>(
    error: &TaskFailureDetails,
    events: impl IntoIterator<Item = &'a Bytes>,
) -> bool {
    let is_same = |failure: &TaskFailureDetails| {
        type_name(&failure.error_type) == type_name(&error.error_type)
            && failure.error_message == error.error_message
    };
    let quotes_step =
        |event: EventType| failure_in(&event).flatten().is_some_and(|it| causes(it).any(is_same));
    // A type of the user, such as `AggregateNotFound`, wraps nothing.
    let is_own_type = error.error_type.contains("Aggregate")
        && !["AggregateError", "AggregateException"].contains(&type_name(&error.error_type));
    (is_step_error(error) && !is_own_type)
        || events.into_iter().filter_map(event_type).any(quotes_step)
}

fn causes(error: &TaskFailureDetails) -> impl Iterator<Item = &TaskFailureDetails> {
    std::iter::successors(Some(error), |it| it.inner_failure.as_deref())
}

/// Whether an error is certainly that of a step. Unlike [`is_step_error`], this knows Functions apps, and trusts no `AggregateException`,
/// with which .NET also reports a timeout.
pub(super) fn names_failed_step(error: &TaskFailureDetails) -> bool {
    const TYPES: [&str; 4] =
        ["TaskFailed", "FunctionFailed", "EntityOperationFailed", "SubOrchestrationFailed"];
    // Node's library sends no type of its own.
    let rest = error.error_message.split_once("Activity function '").map(|(_, rest)| rest);
    TYPES.iter().any(|it| error.error_type.contains(it))
        || rest.is_some_and(|it| it.contains("' failed"))
}

/// Whether an error, or one of its causes, contains the message of `failure`.
pub(super) fn quotes(error: &TaskFailureDetails, failure: &TaskFailureDetails) -> bool {
    !failure.error_message.is_empty()
        && causes(error).any(|it| it.error_message.contains(&failure.error_message))
}

/// Whether an orchestration has failed with the error of one of these steps, and not with one of its own.
///
/// A blank message does not count. The Functions extension turns an empty one into a space, which any sentence contains.
pub(super) fn has_error_of<'a>(history: &History, steps: impl Iterator<Item = &'a Step>) -> bool {
    let Some(error) = history.error() else { return false };
    let mut failures = steps.filter_map(|it| history.failure(it).flatten());
    names_failed_step(error)
        || failures.any(|it| !it.error_message.trim().is_empty() && quotes(error, it))
}

/// Whether the orchestrator has wrapped the error of a step in its own.
pub(super) fn quotes_a_step(error: &TaskFailureDetails, history: &History) -> bool {
    let mut failures = history.steps.iter().filter_map(|step| history.failure(step).flatten());
    failures.any(|failure| quotes(error, failure))
}
