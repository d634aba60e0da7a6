//! Warns when a worker fails an item because it does not know the item's name.
//!
//! The usual cause is that two applications share a task hub. The server must treat the failure like any other (R4.31),
//! so the warning is the only hint for the operator.

use std::collections::HashMap;

use durahub_proto::wire;
use durahub_proto::wire::operation_result::ResultType;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use parking_lot::Mutex;

use super::dispatcher::Dispatcher;
use crate::engine::Command;

/// Minimum time between two warnings for one task hub, in nanoseconds.
const WARNING_INTERVAL: i64 = 60_000_000_000;
/// The error types that the SDKs use for an unknown name contain one of these texts.
const ERROR_TYPES: [&str; 2] = ["NotRegistered", "TaskNotFound"];

/// Times of the recent warnings, by task hub.
#[derive(Default)]
pub(super) struct UnknownNameWarnings(Mutex<HashMap<u32, i64>>);

impl UnknownNameWarnings {
    /// Logs a warning if a work item failed because the worker has not registered its orchestrator, activity or entity.
    pub(super) fn check(
        &self,
        dispatcher: &Dispatcher,
        hub: u32,
        instance: &str,
        completion: &Command,
    ) {
        let Some(failure) = failure_of(completion) else { return };
        if !ERROR_TYPES.iter().any(|part| failure.error_type.contains(part)) {
            return;
        }
        let (now, mut recent) = (dispatcher.clock.now(), self.0.lock());
        recent.retain(|_, warned| now - *warned < WARNING_INTERVAL);
        if recent.contains_key(&hub) {
            return;
        }
        recent.insert(hub, now);
        drop(recent);
        tracing::warn!(
            hub = %dispatcher.metrics.hub_name(hub),
            partition = %dispatcher.partitions.of(hub, instance).id(),
            instance,
            "a worker failed a work item because it does not know the name; give each application its own task hub, or \
             use work item filters"
        );
    }
}

/// Returns the failure of a turn, of an activity, or of the first operation of an entity batch.
fn failure_of(completion: &Command) -> Option<&wire::TaskFailureDetails> {
    match completion {
        Command::CompleteActivity(activity) => activity.failure.as_ref(),
        Command::CompleteTurn(turn) => match &turn.actions.last()?.orchestrator_action_type {
            Some(Action::CompleteOrchestration(end)) => end.failure_details.as_ref(),
            _ => None,
        },
        Command::CompleteBatch(batch) => match &batch.results.first()?.result_type {
            Some(ResultType::Failure(failed)) => failed.failure_details.as_ref(),
            _ => None,
        },
        _ => None,
    }
}
