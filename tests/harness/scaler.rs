//! Calls to the scaler service as KEDA makes them: the metadata of a trigger, and no headers.

use durahub_proto::scaler::external_scaler_client::ExternalScalerClient;
use durahub_proto::scaler::{GetMetricsRequest, ScaledObjectRef};
use tonic::transport::Channel;
use tonic::{Request, Status};

use super::client::expect_ok;
use super::wait;

/// The generated client.
pub type Rpc = ExternalScalerClient<Channel>;

/// A trigger with these metadata. Empty values are left out.
pub fn object(task_hub: &str, kind: &str, items_each: &str) -> ScaledObjectRef {
    let all = [
        ("taskhubName", task_hub),
        ("workItemType", kind),
        ("maxConcurrentWorkItemsCount", items_each),
        // KEDA also sends the metadata that it needs only itself.
        ("scalerAddress", "durahub:8080"),
    ];
    let given = all.into_iter().filter(|(_, value)| !value.is_empty());
    ScaledObjectRef {
        name: "workers".into(),
        namespace: "apps".into(),
        scaler_metadata: given.map(|(name, value)| (name.into(), value.into())).collect(),
    }
}

/// The number of items of a kind.
///
/// # Errors
/// The server refuses the call.
pub async fn metric(rpc: &mut Rpc, object: ScaledObjectRef) -> Result<i64, Status> {
    let request = GetMetricsRequest { scaled_object_ref: Some(object), metric_name: String::new() };
    let answer = rpc.get_metrics(Request::new(request)).await?.into_inner();
    assert_eq!(answer.metric_values.len(), 1, "{answer:?}");
    let value = &answer.metric_values[0];
    assert!((value.metric_value as f64 - value.metric_value_float).abs() < 0.5, "{value:?}");
    Ok(value.metric_value)
}

/// Waits until the hub has this number of turns, activities and entities.
pub async fn until(rpc: &mut Rpc, task_hub: &str, wanted: [i64; 3]) {
    let rpc = &*rpc;
    let counts = async || {
        let (mut rpc, mut found) = (rpc.clone(), [0; 3]);
        for (count, kind) in found.iter_mut().zip(["Orchestration", "Activity", "Entity"]) {
            let object = object(task_hub, kind, "10");
            *count =
                expect_ok(kind, metric(&mut rpc, object.clone()).await.map(tonic::Response::new));
            let active = expect_ok(kind, rpc.is_active(object).await).result;
            // The server answers the two calls one after the other, so the number may change in between.
            if active != (*count > 0) {
                *count = -1;
            }
        }
        if found == wanted { Ok(()) } else { Err(found) }
    };
    wait::until(format!("{task_hub} has {wanted:?} items"), counts).await;
}
