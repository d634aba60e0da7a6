//! Operations of workers (contract section 3): open a worker stream, and complete or abandon work items.

use std::time::Duration;

use durahub_base::admission::throttle::RequestReservation;
use durahub_engine::{HubId, read};
use durahub_proto::wire;
use durahub_runtime::dispatch::{SdkHabits, StreamRequest, WorkKind, WorkerStream};
use durahub_runtime::partition::state_machine::EngineView;
use futures::TryFutureExt as _;
use tonic::Status;

use crate::{Api, status};

/// Interval at which an open worker stream checks that its task hub still exists.
const HUB_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Logs the end of a worker stream when it is dropped.
struct LogOnDrop {
    hub: String,
    worker: String,
    address: String,
}

impl Drop for LogOnDrop {
    fn drop(&mut self) {
        tracing::info!(
            hub = self.hub,
            worker = self.worker,
            address = self.address,
            "worker disconnected"
        );
    }
}

impl Api {
    pub fn work_items(&self, stream: StreamRequest) -> WorkerStream {
        let StreamRequest { hub, ref request, ref worker, .. } = stream;
        let name = self.0.dispatch.hub_name(hub).to_string();
        // A limit of 0 means that the worker has set none. The log line omits such limits.
        let limit = |stated: i32| (stated > 0).then_some(stated);
        tracing::info!(
            hub = name,
            worker = worker.name,
            address = worker.address,
            turns = limit(request.max_concurrent_orchestration_work_items),
            activities = limit(request.max_concurrent_activity_work_items),
            entities = limit(request.max_concurrent_entity_work_items),
            filtered =
                request.work_item_filters.as_ref().is_some_and(|it| *it != Default::default()),
            "worker connected"
        );
        let disconnected =
            LogOnDrop { hub: name, worker: worker.name.clone(), address: worker.address.clone() };
        let api = self.clone();
        let closing = async move {
            // Logs the disconnect when the worker stream ends and drops this future.
            let _disconnected = disconnected;
            tokio::select! {
                () = api.wait_until_closing() => {}
                // End the stream when its task hub is deleted, so that the worker reconnects. The stream is bound to
                // the number of the task hub, and a recreated task hub gets a new number.
                () = api.0.dispatch.wait_until_hub_deleted(hub) => {}
                () = api.wait_until_hub_deleted(hub) => {}
            }
        };
        self.0.dispatch.open_stream(stream, closing)
    }

    /// Waits until a task hub no longer exists. The function polls the stored task hubs, because a replica that catches
    /// up from a snapshot does not report deleted task hubs.
    async fn wait_until_hub_deleted(&self, hub: HubId) {
        loop {
            tokio::time::sleep(HUB_CHECK_INTERVAL).await;
            let hubs = self.0.metadata.read_stale(|rows| read::hubs(&EngineView(rows)));
            if hubs.values().all(|it| it.id != hub) {
                return;
            }
        }
    }

    pub fn complete_turn(
        &self,
        hub: HubId,
        mut response: wire::OrchestratorResponse,
        habits: SdkHabits,
        reservation: RequestReservation,
    ) -> impl Future<Output = Result<(), Status>> {
        habits.mark_possible_repetitions(&mut response);
        response.resends_events = habits.resends_events;
        response.reports_ends = habits.reports_ends;
        let done = self.0.dispatch.leaders().complete_turn(hub, response, reservation);
        done.map_err(status::from_completion_error)
    }

    pub fn complete_activity(
        &self,
        hub: HubId,
        response: wire::ActivityResponse,
        reservation: RequestReservation,
    ) -> impl Future<Output = Result<(), Status>> {
        let done = self.0.dispatch.leaders().complete_activity(hub, response, reservation);
        done.map_err(status::from_completion_error)
    }

    pub async fn abandon(&self, hub: HubId, kind: WorkKind, token: &str) -> Result<(), Status> {
        let done = self.0.dispatch.leaders().abandon(hub, kind, token).await;
        done.map_err(status::from_completion_error)
    }

    pub fn complete_batch(
        &self,
        hub: HubId,
        result: wire::EntityBatchResult,
        reservation: RequestReservation,
    ) -> impl Future<Output = Result<(), Status>> {
        let done = self.0.dispatch.leaders().complete_batch(hub, result, reservation);
        done.map_err(status::from_completion_error)
    }
}
