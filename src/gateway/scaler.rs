//! The external scaler for KEDA, which adjusts the number of workers of a task hub.
//!
//! KEDA sends the metadata of a trigger, but no `taskhub` header and no token. Therefore the trigger must contain the
//! name of the task hub. The authorization of the gRPC port only identifies the caller, for example by its client
//! certificate. This module then checks that the caller may read the task hub.
//!
//! The metadata have the same keys as for the scaler of Microsoft's managed service. The metric is the number of work
//! items in the whole cluster: those that wait, and those that a worker is executing. If the metric counted only
//! waiting work items, KEDA would remove workers that are still busy.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use durahub_api::{Api, HubBacklog, stopping_status};
use durahub_base::auth::{AuditSubject, Identity};
use durahub_engine::HubId;
use durahub_proto::ErrorReason;
use durahub_proto::scaler::external_scaler_server::ExternalScaler;
use durahub_proto::scaler::{
    GetMetricSpecResponse, GetMetricsRequest, GetMetricsResponse, IsActiveResponse, MetricSpec,
    MetricValue, ScaledObjectRef,
};
use futures::Stream;
use tonic::{Extensions, Request, Response, Status};

use super::RpcResult;

/// Keys in the metadata of a KEDA trigger.
const TASK_HUB: &str = "taskhubName";
const KIND: &str = "workItemType";
const ITEMS_PER_WORKER: &str = "maxConcurrentWorkItemsCount";
/// Maximum value of `maxConcurrentWorkItemsCount` in a KEDA trigger. This key states how many work items one worker
/// executes at the same time.
const ITEMS_PER_WORKER_MAX: i64 = 1_000_000;
/// Interval at which an open stream checks whether the task hub has work.
const ACTIVITY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The kinds of work items that a trigger can count. For each kind: its name, and a function that reads the number of
/// these items from a backlog.
const COUNTS: [(&str, fn(&HubBacklog) -> u64); 3] = [
    ("orchestration", |backlog| backlog.turns),
    ("activity", |backlog| backlog.activities),
    ("entity", |backlog| backlog.entities),
];

/// The metadata of a trigger.
#[derive(Clone)]
struct Trigger {
    task_hub: String,
    /// Kind of the counted work items, in lower case.
    kind: &'static str,
    count: fn(&HubBacklog) -> u64,
    items_per_worker: i64,
}

impl Trigger {
    fn read(metadata: &ScaledObjectRef) -> Result<Trigger, Status> {
        let required = |name: &str, expected: &str| {
            let value = metadata.scaler_metadata.get(name).map_or("", |value| value.trim());
            match value {
                "" => Err(Status::invalid_argument(format!(
                    "{name}: is missing in the metadata of the trigger; set it to {expected}"
                ))),
                value => Ok(value),
            }
        };
        let task_hub = required(TASK_HUB, "the name of a task hub")?.to_owned();
        const KINDS: &str = "Orchestration, Activity or Entity";
        let value = required(KIND, KINDS)?;
        let kind = COUNTS.iter().find(|(name, _)| name.eq_ignore_ascii_case(value));
        let (kind, count) = *kind
            .ok_or_else(|| Status::invalid_argument(format!("{KIND}: {value:?} is not {KINDS}")))?;
        let range = format!("a whole number from 1 to {ITEMS_PER_WORKER_MAX}");
        let value = required(ITEMS_PER_WORKER, &range)?;
        let items_per_worker = value
            .parse()
            .ok()
            .filter(|count| (1..=ITEMS_PER_WORKER_MAX).contains(count))
            .ok_or_else(|| {
                Status::invalid_argument(format!("{ITEMS_PER_WORKER}: {value:?} is not {range}"))
            })?;
        Ok(Trigger { task_hub, kind, count, items_per_worker })
    }

    /// Returns the name of the metric. It is in lower case, because Kubernetes restricts the names of metrics. It does
    /// not contain the task hub, because each metric belongs to one trigger.
    fn metric_name(&self) -> String {
        format!("durahub-{}-work-items", self.kind)
    }
}

/// Implements `ExternalScaler`, the gRPC service that KEDA calls.
pub(super) struct ScalerService(pub(super) Api);

impl ScalerService {
    /// Reads the KEDA trigger of a call, and finds the number of the task hub that the trigger names. Fails if the
    /// caller may not read the task hub.
    async fn read_trigger(
        &self,
        extensions: &Extensions,
        metadata: &ScaledObjectRef,
    ) -> Result<(HubId, Trigger), Status> {
        let trigger = Trigger::read(metadata)?;
        let name = &trigger.task_hub;
        AuditSubject::of(extensions).set_hub(name);
        let may_read = extensions.get::<Arc<Identity>>().is_some_and(|it| it.may_read(name));
        if !may_read {
            return Err(Status::permission_denied(format!(
                "{TASK_HUB}: this client may not read the task hub {name:?}; ask an operator to grant it the role \
                 reader (auth.grants)"
            )));
        }
        // `find_hub` never creates a task hub. A call from KEDA must not create one.
        let hub = self.0.find_hub(name).await;
        // The lookup changes nothing, so KEDA may repeat the call after any error. Therefore the error gets the code
        // `UNAVAILABLE`.
        let hub = hub.map_err(|error| Status::unavailable(error.message()))?.ok_or_else(|| {
            ErrorReason::HubNotFound
                .error(format!("{TASK_HUB}: the task hub {name:?} does not exist"))
        })?;
        Ok((hub, trigger))
    }
}

/// Returns the number of work items that a KEDA trigger counts.
async fn count_items(api: &Api, hub: HubId, trigger: &Trigger) -> Result<u64, Status> {
    Ok((trigger.count)(&api.count_work_items(hub).await?))
}

#[tonic::async_trait]
impl ExternalScaler for ScalerService {
    async fn is_active(&self, request: Request<ScaledObjectRef>) -> RpcResult<IsActiveResponse> {
        let (hub, trigger) = self.read_trigger(request.extensions(), request.get_ref()).await?;
        let result = count_items(&self.0, hub, &trigger).await? > 0;
        Ok(Response::new(IsActiveResponse { result }))
    }

    type StreamIsActiveStream =
        Pin<Box<dyn Stream<Item = Result<IsActiveResponse, Status>> + Send>>;

    async fn stream_is_active(
        &self,
        request: Request<ScaledObjectRef>,
    ) -> RpcResult<Self::StreamIsActiveStream> {
        let (hub, trigger) = self.read_trigger(request.extensions(), request.get_ref()).await?;
        let state = (self.0.clone(), trigger, None);
        let changes = futures::stream::try_unfold(
            state,
            move |(api, trigger, previous)| async move {
                loop {
                    tokio::select! {
                        () = api.wait_until_closing() => return Err(stopping_status()),
                        () = api.hub_deleted(hub) => {
                            return Err(ErrorReason::HubNotFound.error(format!("{TASK_HUB}: the task hub was deleted")));
                        }
                        // The stream reports its first value without a delay.
                        () = tokio::time::sleep(previous.map_or(Duration::ZERO, |_| ACTIVITY_CHECK_INTERVAL)) => {}
                    }
                    let result = count_items(&api, hub, &trigger).await? > 0;
                    if previous != Some(result) {
                        let state = (api, trigger, Some(result));
                        return Ok(Some((IsActiveResponse { result }, state)));
                    }
                }
            },
        );
        Ok(Response::new(Box::pin(changes)))
    }

    async fn get_metric_spec(
        &self,
        request: Request<ScaledObjectRef>,
    ) -> RpcResult<GetMetricSpecResponse> {
        let (_, trigger) = self.read_trigger(request.extensions(), request.get_ref()).await?;
        let spec = MetricSpec {
            metric_name: trigger.metric_name(),
            target_size: trigger.items_per_worker,
            target_size_float: trigger.items_per_worker as f64,
        };
        Ok(Response::new(GetMetricSpecResponse { metric_specs: vec![spec] }))
    }

    async fn get_metrics(
        &self,
        request: Request<GetMetricsRequest>,
    ) -> RpcResult<GetMetricsResponse> {
        let GetMetricsRequest { scaled_object_ref, metric_name } = request.get_ref();
        let metadata = scaled_object_ref.clone().unwrap_or_default();
        let (hub, trigger) = self.read_trigger(request.extensions(), &metadata).await?;
        let expected = trigger.metric_name();
        if !metric_name.is_empty() && *metric_name != expected {
            return Err(Status::invalid_argument(format!(
                "metricName: {metric_name:?} is not the metric of this trigger; use {expected}"
            )));
        }
        let count = count_items(&self.0, hub, &trigger).await?;
        let value = MetricValue {
            metric_name: expected,
            metric_value: i64::try_from(count).unwrap_or(i64::MAX),
            metric_value_float: count as f64,
        };
        Ok(Response::new(GetMetricsResponse { metric_values: vec![value] }))
    }
}
