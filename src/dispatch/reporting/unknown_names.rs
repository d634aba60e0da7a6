//! Records and logs that a worker has refused a work item because the worker does not know the item's name.
//!
//! The usual cause is that two applications share a task hub. The server must treat the failure like any other (R4.31),
//! so the log and the dashboard are the only hints for the operator.

use std::collections::HashMap;
use std::sync::Arc;

use durahub_proto::peer::{RefusedName, WorkerSdk};
use durahub_proto::wire;
use durahub_proto::wire::operation_result::ResultType;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use parking_lot::Mutex;

use super::hub_metrics::HubMetrics;
use crate::clock::Clock;
use crate::dispatch::queue::WorkKey;
use crate::dispatch::sdk_habits::filter_advice;
use crate::dispatch::work_item::read_name;
use crate::dispatch::work_queues::WorkQueues;
use crate::engine::{Command, HubId};
use crate::partition::Partitions;

/// Minimum time between two warnings for one task hub, in nanoseconds.
const WARNING_INTERVAL: i64 = 60_000_000_000;

/// The node forgets the refusals of a task hub after a day without a refusal. In nanoseconds.
const KEPT_TIME: i64 = 24 * 60 * WARNING_INTERVAL;

/// Number of pairs of worker and name that the node keeps for each task hub.
const KEPT_NAMES: usize = 100;

/// Beginnings of the messages that have no error type of their own.
const MESSAGES: [&str; 4] = [
    // Go
    "orchestrator named '",
    // Java
    "No activity task named '",
    "No orchestration factory registered",
    // Java 1.5 throws a NullPointerException.
    "Cannot invoke \"com.microsoft.durabletask.TaskOrchestrationFactory.create()\"",
];

/// Whether an SDK reports an unknown name with this error.
pub(crate) fn is_refusal(error_type: &str, message: &str) -> bool {
    ["NotRegistered", "TaskNotFound"].iter().any(|part| error_type.contains(part))
        || MESSAGES.iter().any(|start| message.starts_with(start))
}

/// The recent refusals, by task hub.
pub(crate) struct UnknownNames {
    pub(crate) by_hub: Mutex<HashMap<HubId, HubRefusals>>,
    pub(crate) clock: Clock,
    pub(crate) partitions: Partitions,
    pub(crate) queues: Arc<WorkQueues>,
    pub(crate) metrics: Arc<HubMetrics>,
}

#[derive(Default)]
pub(crate) struct HubRefusals {
    /// Time of the last warning, in nanoseconds since the Unix epoch.
    warned: i64,
    /// The newest refusal comes first.
    names: Vec<RefusedName>,
}

impl UnknownNames {
    /// Records a refusal if a work item failed because the worker has not registered its name.
    pub(crate) fn check(&self, hub: HubId, key: &WorkKey, completion: &Command) {
        let Some(failure) =
            failure_of(completion).filter(|it| is_refusal(&it.error_type, &it.error_message))
        else {
            return;
        };
        // An orchestration can fail with the error of its activity or entity. The worker knows that orchestration.
        let is_of_step =
            ["Activity", "Entity"].iter().any(|kind| failure.error_type.contains(kind));
        if !(is_of_step && matches!(key, WorkKey::Turn { .. })) {
            self.record(hub, key);
        }
    }

    /// Returns the recent refusals in a task hub, newest first.
    pub(crate) fn list(&self, hub: HubId) -> Vec<RefusedName> {
        self.by_hub.lock().get(&hub).map_or_else(Vec::new, |refusals| refusals.names.clone())
    }

    fn record(&self, hub: HubId, key: &WorkKey) {
        let Some(name) = read_name(&self.partitions, hub, key) else { return };
        let worker = self.queues.with_hub(hub, |queue| {
            let stream = queue.item_status(key)?.leased_to?;
            let sdk = queue.streams.get(stream).map(|it| it.sdk).unwrap_or_default();
            Some((self.queues.stream_registry.lock().label(stream)?, sdk))
        });
        let (now, instance) = (self.clock.now(), &**key.instance());
        let (worker, sdk) =
            worker.unwrap_or_else(|| ("(disconnected)".to_owned(), WorkerSdk::Unspecified));
        let kind = key.kind() as u32;

        let mut hubs = self.by_hub.lock();
        hubs.retain(|_, refusals| now - refusals.warned < KEPT_TIME);
        let HubRefusals { warned, names } = hubs.entry(hub).or_default();
        let earlier =
            names.extract_if(.., |it| (it.kind, &it.worker, &it.name) == (kind, &worker, &name));
        let count = earlier.map(|it| it.count).sum::<u64>() + 1;
        names.insert(
            0,
            RefusedName {
                worker: worker.clone(),
                kind,
                name: name.clone(),
                count,
                time: now,
                instance: instance.to_owned(),
                sdk: sdk.into(),
            },
        );
        names.truncate(KEPT_NAMES);
        if now - *warned < WARNING_INTERVAL {
            return;
        }
        *warned = now;
        drop(hubs);
        tracing::warn!(
            hub = %self.metrics.hub_name(hub),
            partition = %self.partitions.of(hub, instance).id(),
            instance,
            worker,
            name,
            "a worker failed a work item because it does not know the name; give each application its own task hub, or \
             {}", filter_advice(sdk)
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
