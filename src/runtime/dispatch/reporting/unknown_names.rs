//! Records and logs that a work item has failed because no connected worker knows its name (R4.31).
//!
//! The usual causes are a misspelt name, and a worker that is not running.

use std::collections::HashMap;
use std::sync::Arc;

use durahub_base::clock::Clock;
use durahub_engine::HubId;
use durahub_proto::peer::{RefusedName, WorkerSdk};
use parking_lot::Mutex;

use super::hub_metrics::HubMetrics;
use crate::dispatch::queue::WorkKey;
use crate::dispatch::work_item::read_name;
use crate::dispatch::work_queues::WorkQueues;
use crate::partition::Partitions;

/// Minimum time between two warnings for one task hub, in nanoseconds.
const WARNING_INTERVAL: i64 = 60_000_000_000;

/// The node forgets the refusals of a task hub after a day without a refusal. In nanoseconds.
const KEPT_TIME: i64 = 24 * 60 * WARNING_INTERVAL;

/// Number of pairs of worker and name that the node keeps for each task hub.
const KEPT_NAMES: usize = 100;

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
    /// Returns the recent refusals in a task hub, newest first.
    pub(crate) fn list(&self, hub: HubId) -> Vec<RefusedName> {
        self.by_hub.lock().get(&hub).map_or_else(Vec::new, |refusals| refusals.names.clone())
    }

    pub(crate) fn record(&self, hub: HubId, key: &WorkKey) {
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
            "a work item has failed because no connected worker knows its name; check its spelling, and start its worker"
        );
    }
}
