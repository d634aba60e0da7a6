//! Ends a worker stream at its gateway, without taking running work from a worker that is alive.

use std::collections::BTreeMap;
use std::sync::Arc;

use durahub_engine::HubId;
use durahub_proto::peer::WorkerExit;
use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::time::timeout;

use super::WorkerStreams;
use crate::dispatch::queue::{Cause, LeaseId, StreamEnd, StreamId, WorkKey};
use crate::dispatch::registry::credit_pool::LeaderNode;
use crate::dispatch::sdk_habits::SdkHabits;

/// Maximum number of ended streams whose connections a gateway watches.
pub(crate) const WATCHED_STREAMS: usize = 10_000;

/// A worker stream of this gateway.
#[derive(Clone)]
pub(super) struct LocalStreamHandle {
    pub(super) gateway: Arc<WorkerStreams>,
    pub(super) hub: HubId,
    pub(super) id: StreamId,
    /// Whether the worker keeps its running items when it opens a new stream.
    pub(super) can_resume: bool,
    pub(super) habits: SdkHabits,
}

/// Items that have not reached the worker.
#[derive(Default)]
pub(super) struct UnsentItems {
    pub(super) local: Vec<(WorkKey, LeaseId)>,
    /// Completion tokens, by the node of the leader.
    pub(super) remote: BTreeMap<LeaderNode, Vec<String>>,
}

impl LocalStreamHandle {
    /// Reports the end of the stream to all leaders. `lost` ends with the reason when the worker counts as lost.
    pub(super) fn end(
        &self,
        unsent: UnsentItems,
        is_complete: bool,
        exit: Option<WorkerExit>,
        lost: Option<BoxFuture<'static, String>>,
    ) {
        let permit = self.gateway.watched_streams.clone().try_acquire_owned().ok();
        let watched = lost.zip(permit).zip(Handle::try_current().ok());
        let worker = self.gateway.queues.stream_registry.lock().label(self.id);
        self.report(StreamEnd { is_connected: watched.is_some(), is_complete, exit }, unsent);
        let Some(((lost, permit), runtime)) = watched else { return };
        let stream = self.clone();
        runtime.spawn(async move {
            let _permit = permit;
            if let Ok(reason) = timeout(stream.gateway.live_worker, lost).await {
                let hub = stream.gateway.dispatcher.metrics.hub_name(stream.hub);
                tracing::info!(%hub, worker, reason, "the worker has left; other workers get its unfinished items");
            }
            stream.report(StreamEnd::default(), UnsentItems::default());
        });
    }

    fn report(&self, end: StreamEnd, unsent: UnsentItems) {
        let (dispatcher, UnsentItems { local, remote }) = (&self.gateway.dispatcher, unsent);
        dispatcher.queues.with_hub(self.hub, |hub| {
            dispatcher.queues.stream_registry.lock().close(self.id, end, remote);
            // The stream is closed before the items are returned to the queue. Otherwise it could receive them again.
            hub.end_stream(self.id, end);
            local.iter().for_each(|(key, id)| hub.end_delivery(key, *id, Cause::Resend));
        });
        dispatcher.dispatch_ready(self.hub);
    }
}
