//! A turn that has failed only because the stream of its history broke (R3.30).
//!
//! The .NET SDK before 1.28 and the JavaScript SDK after 0.4.0 report an error of `StreamInstanceHistory` as the failure of the
//! orchestration. An orchestrator that makes gRPC calls itself can fail in the same way, so the turn is repeated only a few times.
//! If the history lies in a damaged file, the turn waits without a limit.

use durahub_cluster::Error;
use durahub_proto::wire;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;

use super::{CompletionHandler, CompletionTarget, LeaseGuard};
use crate::dispatch::queue::Cause;

/// The gRPC library of .NET uses other codes than `Unavailable` for some errors of a connection.
const TRANSPORT_DETAILS: [&str; 2] =
    [r#"Detail="Error reading next message."#, r#"Detail="Error starting gRPC call."#];
/// The beginnings of the errors of grpc-js for a broken connection, a reset stream, a deadline, and a busy node.
const JAVASCRIPT_CODES: [&str; 6] = [
    "1 CANCELLED:",
    "2 UNKNOWN:",
    "4 DEADLINE_EXCEEDED:",
    "8 RESOURCE_EXHAUSTED:",
    "13 INTERNAL:",
    "14 UNAVAILABLE:",
];

impl CompletionHandler {
    /// Returns true if the response is dropped, and the turn is sent again.
    pub(super) fn repeats_after_broken_history(
        &self,
        guard: &mut LeaseGuard<'_>,
        response: &wire::OrchestratorResponse,
    ) -> Result<bool, Error> {
        let CompletionTarget { hub, key, lease, streams_history, .. } = guard.target;
        let failure = only_failure(&response.actions).filter(|_| *streams_history);
        let Some(failure) = failure else { return Ok(false) };
        let partition = self.dispatcher.partitions.of(*hub, key.instance());
        if failure.error_message.contains(Error::DAMAGED_READ) && partition.has_damaged_replica() {
            guard.end = Some(self.dispatcher.postpone_unreadable(*hub, key));
            return Ok(true);
        }
        if !is_transport_failure(failure) {
            return Ok(false);
        }
        guard.target.check_queue_complete()?;
        let queues = &self.dispatcher.queues;
        if guard.is_current && !queues.with_hub(*hub, |hub| hub.count_broken_history(key, *lease)) {
            return Ok(false);
        }
        tracing::warn!(
            hub = %self.dispatcher.metrics.hub_name(*hub),
            instance = %key.instance(),
            "a worker could not read the history of an orchestration; the turn will be sent again"
        );
        guard.end = Some(Cause::Failed);
        Ok(true)
    }
}

/// Returns the failure of the orchestration, if the turn has no other action.
fn only_failure(actions: &[wire::OrchestratorAction]) -> Option<&wire::TaskFailureDetails> {
    let [only] = actions else { return None };
    let Some(Action::CompleteOrchestration(end)) = &only.orchestrator_action_type else {
        return None;
    };
    let has_failed = end.orchestration_status() == wire::OrchestrationStatus::Failed;
    end.failure_details.as_ref().filter(|_| has_failed)
}

fn is_transport_failure(failure: &wire::TaskFailureDetails) -> bool {
    let message = &failure.error_message;
    match failure.error_type.as_str() {
        "Grpc.Core.RpcException" => message.split_once(", ").is_some_and(|(code, detail)| {
            code == r#"Status(StatusCode="Unavailable""#
                || TRANSPORT_DETAILS.iter().any(|it| detail.starts_with(it))
        }),
        "Error" => JAVASCRIPT_CODES.iter().any(|code| message.starts_with(code)),
        _ => false,
    }
}
