//! Gives an item to another worker if its worker does not know the name (R4.31).
//!
//! For example, a deploy adds the activity `insure`, and an old worker answers that it has no such activity. The answer is not
//! stored, and a new worker gets the activity. Only the refusal of the last worker fails it.

use durahub_base::telemetry::spans::ItemOutcome;
use durahub_proto::own;
use durahub_proto::wire::operation_result::ResultType;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use durahub_proto::wire::{
    ActivityResponse, EntityBatchResult, OrchestratorResponse, TaskFailureDetails,
};

use super::{CompletionError, CompletionHandler, CompletionTarget, LeaseGuard};
use crate::policy::refusals::refused_kind;

pub(super) fn is_refused_turn(response: &OrchestratorResponse) -> bool {
    match response.actions.last().and_then(|it| it.orchestrator_action_type.as_ref()) {
        Some(Action::CompleteOrchestration(end)) => {
            refuses(own::WorkKind::Orchestrator, end.failure_details.as_ref())
        }
        _ => false,
    }
}

pub(super) fn is_refused_activity(response: &ActivityResponse) -> bool {
    refuses(own::WorkKind::Activity, response.failure_details.as_ref())
}

pub(super) fn is_refused_batch(batch: &EntityBatchResult) -> bool {
    let mut results = batch.results.iter().map(|it| &it.result_type);
    !batch.results.is_empty()
        && results.all(|result| match result {
            Some(ResultType::Failure(it)) => {
                refuses(own::WorkKind::Entity, it.failure_details.as_ref())
            }
            _ => false,
        })
}

/// The kind matters, because an orchestration can fail with the error of its activity. The worker knows that orchestration.
fn refuses(kind: own::WorkKind, failure: Option<&TaskFailureDetails>) -> bool {
    failure.is_some_and(|it| refused_kind(&it.error_type, &it.error_message) == Some(kind))
}

impl CompletionHandler {
    /// Handles a refusal. Returns whether the item is sent again when the guard is dropped. Otherwise, it must fail.
    pub(super) fn passes_on(&self, guard: &LeaseGuard<'_>) -> Result<bool, CompletionError> {
        let CompletionTarget { hub, key, lease, .. } = guard.target;
        guard.target.check_queue_complete()?;
        // The worker of an earlier delivery is unknown, and the item has a new delivery anyway.
        if !guard.is_current {
            return Ok(true);
        }
        if self.dispatcher.queues.with_hub(*hub, |queue| queue.record_refusal(key, *lease)) {
            self.unknown_names.record(*hub, key);
            return Ok(false);
        }
        self.dispatcher.metrics.for_hub(*hub).kinds[key.kind() as usize].abandoned.increment(1);
        self.dispatcher.spans.end(*hub, key, *lease, None, ItemOutcome::Abandoned);
        Ok(true)
    }
}
