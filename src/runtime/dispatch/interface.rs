//! What the other modules of the node may ask of [`Dispatch`].
//!
//! For example, the API logs the name of a task hub. It calls [`Dispatch::hub_name`], and need not know that the metrics keep
//! these names. Only `leader` and `node`, which run the background tasks of dispatch, take its components.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use durahub_base::clock::Clock;
use durahub_engine::{HubId, InstanceKey};

use super::Dispatch;
use super::dispatcher::Dispatcher;
use super::history_cache::HistoryCache;
use super::idle::{self, IdleState};
use super::lease_transfer::LeaseTransfer;
use super::registry::GlobalStreamId;
use super::reporting::hub_metrics::HubMetrics;
use super::reporting::task_queue_tag::TaskQueueTag;
use super::requests::client::LeaderClient;
use super::streams::worker_stream::{StreamRequest, WorkerStream};
use crate::dispatch::queue::WorkKey;
use crate::partition::Partitions;
use crate::partition::state_machine::Partition;
use crate::partition::watch::InstanceWatchers;

/// For the API.
impl Dispatch {
    pub fn clock(&self) -> &Clock {
        &self.dispatcher.clock
    }

    pub fn partitions(&self) -> &Partitions {
        &self.dispatcher.partitions
    }

    /// Sends results and questions to the leaders of the partitions, on whichever nodes they are.
    pub fn leaders(&self) -> &Arc<LeaderClient> {
        &self.leader_client
    }

    /// Wakes the calls that wait for an instance.
    pub fn watchers(&self) -> &InstanceWatchers {
        &self.dispatcher.watchers
    }

    pub fn history_cache(&self) -> &HistoryCache {
        &self.dispatcher.histories
    }

    pub fn task_queue_tag(&self) -> &TaskQueueTag {
        &self.leader_service.completions.task_queue_tag
    }

    /// The name of a task hub for a log line. It may read rows.
    pub fn hub_name(&self, hub: HubId) -> Arc<str> {
        self.dispatcher.metrics.hub_name(hub)
    }

    /// Opens the stream of a worker. It ends with an error when `closing` completes.
    pub fn open_stream(
        &self,
        request: StreamRequest,
        closing: impl Future<Output = ()> + Send + 'static,
    ) -> WorkerStream {
        self.streams.open(request, closing)
    }

    /// The names of the workers that this node knows, by the ids of their streams.
    pub fn worker_labels(&self) -> Vec<(GlobalStreamId, String)> {
        self.queues.stream_registry.lock().labels()
    }

    /// The number of work items that this node has sent since its start.
    pub fn sent_items(&self) -> u64 {
        self.dispatcher.sent_items.load(Ordering::Relaxed)
    }

    pub async fn wait_until_hub_deleted(&self, hub: HubId) {
        self.queues.hub_deleted(hub).await;
    }

    /// Applies the limits in this node's rows of the metadata group at once.
    pub fn read_limits(&self, metadata: &Partition) {
        self.dispatcher.limiter.read_limits(metadata);
    }
}

/// For a server that skips time in tests.
impl Dispatch {
    /// See [`idle::idle_state`].
    pub fn idle_state(&self) -> Option<IdleState> {
        idle::idle_state(&self.dispatcher)
    }

    /// See [`idle::next_event`].
    pub fn next_event(&self) -> Option<i64> {
        idle::next_event(&self.dispatcher)
    }

    /// Moves the clock forward, with the leases and the pauses.
    pub fn skip_to(&self, time: i64) {
        self.queues.skip_to(time);
    }
}

/// For the start and the stop of a node, and for the tasks of its leaders.
impl Dispatch {
    pub fn dispatcher(&self) -> &Arc<Dispatcher> {
        &self.dispatcher
    }

    pub(crate) fn lease_transfer(&self) -> &Arc<LeaseTransfer> {
        &self.lease_transfer
    }

    pub fn metrics(&self) -> &Arc<HubMetrics> {
        &self.dispatcher.metrics
    }

    /// Gives the workers time to return after a restart, before a name counts as unknown (R4.31, R10.17).
    pub fn wait_after_restart(&self) {
        self.queues.wait_for_names();
    }

    /// Whether a stop must still wait for the work of a worker.
    pub fn is_busy(&self) -> bool {
        self.queues.is_busy()
    }
}

/// Only a single node knows all turns.
impl Dispatch {
    /// Sends a turn at once, although it has failed. Returns `false` if a worker has it, or if there is none.
    pub fn end_backoff_of_turn(&self, at: &InstanceKey) -> bool {
        let (dispatcher, key) =
            (self.dispatcher(), WorkKey::Turn { instance: at.instance.as_str().into() });
        let waits = dispatcher.queues.with_hub(at.hub, |hub| hub.waiting.end_pause(&key));
        dispatcher.dispatch_ready(at.hub);
        waits
    }

    pub fn is_turn_in_backoff(&self, at: &InstanceKey) -> bool {
        let key = WorkKey::Turn { instance: at.instance.as_str().into() };
        self.dispatcher()
            .queues
            .with_hub(at.hub, |hub| hub.waiting.get(&key).is_some_and(|it| it.is_in_backoff()))
    }
}
