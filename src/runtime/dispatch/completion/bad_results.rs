//! Fails a work item whose result cannot be used. Another delivery would give the same result.

use durahub_engine::Command;
use durahub_engine::command::{CompleteActivity, FailBatch, FailTurn};

use super::{CompletionError, CompletionHandler, LeaseGuard};
use crate::dispatch::queue::Cause;
use crate::dispatch::queue::token::LeasedWork;
use crate::partition::state_machine::VersionGate as _;
use crate::policy::message_sizes::too_large;

impl CompletionHandler {
    /// Fails a turn, an activity or an entity operation. The result of a larger batch does not show which operation
    /// has caused the problem. So its operations run again, one at a time.
    pub(super) async fn fail_item(
        &self,
        mut guard: LeaseGuard<'_>,
        reason: String,
    ) -> Result<(), CompletionError> {
        let (dispatcher, target) = (&self.dispatcher, guard.target);
        let (instance, arrived) = (target.key.instance(), dispatcher.clock.now());
        let partition = self.of(target.hub, instance);
        let warn = |outcome: &str| {
            let (hub, partition) = (dispatcher.metrics.hub_name(target.hub), partition.id());
            tracing::warn!(%hub, %partition, %instance, reason, "{outcome}");
        };
        let command = match target.work.clone() {
            LeasedWork::Entity(batch) if batch.count > 1 => {
                warn(
                    "the result of an entity batch cannot be used; its operations run again, one at a time",
                );
                dispatcher.queues.with_hub(target.hub, |hub| {
                    hub.single_operations.begin(instance, batch.count as usize);
                });
                guard.end = Some(Cause::Resend);
                return Ok(());
            }
            LeasedWork::Entity(batch) => {
                warn("an entity operation fails, because its result cannot be used");
                Command::FailBatch(FailBatch { batch, reason, records_failed_signals: true })
            }
            LeasedWork::Turn(turn) => {
                warn("an orchestration fails, because the result of its turn cannot be used");
                Command::FailTurn(FailTurn { turn, reason })
            }
            LeasedWork::Activity(activity) => {
                warn("an activity fails, because its result cannot be used");
                let (task, failure) = (activity.task, Some(too_large(reason)));
                let result = CompleteActivity { task, failure, ..Default::default() };
                Command::CompleteActivity(result)
            }
        };
        let command = partition.encode(command, &self.policy.get().limits.engine);
        let reply = partition.propose_as_leader(command).await;
        self.end_commit(guard, partition, arrived, reply.map(super::answer_in))
    }
}
