//! Fuzz targets that send calls to a new node in memory. The node must work afterwards.

use std::sync::LazyLock;
use std::time::Duration;

use bytes::{BufMut as _, Bytes};
use durahub_base::auth::rpc;
use durahub_base::clock::Clock;
use durahub_cluster::FaultHook;
use durahub_cluster::testing::fuzz;
use durahub_proto::wire::task_hub_sidecar_service_client::TaskHubSidecarServiceClient;
use durahub_proto::wire::{CreateInstanceRequest, GetWorkItemsRequest, WorkItem, work_item};
use http_body_util::{BodyExt as _, Full};
use prost::Message as _;
use prost_reflect::{DescriptorPool, MethodDescriptor, Value};
use tokio::time::timeout;
use tonic::codegen::Service as _;
use tonic::service::Routes;

use super::NOW;
use super::messages::Input;
use crate::config::Config;
use crate::node::in_process::InProcessNode;

/// Time limit of a call that waits. The clock of the runtime is simulated, so the time costs nothing.
const WAIT: Duration = Duration::from_millis(20);
/// One input contains at most this number of calls.
const MAX_CALLS: usize = 24;

/// All methods of the gRPC port, sorted by their paths.
static METHODS: LazyLock<Vec<(String, MethodDescriptor)>> = LazyLock::new(|| {
    let mut methods = Vec::new();
    for descriptors in [durahub_proto::DESCRIPTORS, durahub_proto::OWN_DESCRIPTORS] {
        for service in DescriptorPool::decode(descriptors).expect("valid descriptors").services() {
            let path =
                |method: &MethodDescriptor| format!("/{}/{}", service.full_name(), method.name());
            methods.extend(service.methods().map(|method| (path(&method), method)));
        }
    }
    methods.retain(|(path, _)| rpc(path).is_some());
    methods.sort_by(|a, b| a.0.cmp(&b.0));
    methods
});

fn with_node(send: impl AsyncFnOnce(&InProcessNode, &Routes)) {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_time().start_paused(true).build().expect("a runtime").block_on(async {
        let config = Config { ephemeral: true, partitions: 1, cache_mb: 1, ..Config::default() };
        let node = InProcessNode::start(config, Clock::running_from(NOW), |options| {
            options.fault = FaultHook::new(|message| panic!("{message}"));
        });
        let node = node.await.expect("the node starts");
        let services = node.services().await.expect("the node creates its task hub");
        send(&node, &services).await;
        node.cluster.stop().await;
    });
}

async fn start(services: &Routes, instance: &str) -> Result<(), tonic::Status> {
    let request = CreateInstanceRequest {
        instance_id: instance.into(),
        name: "a".into(),
        ..Default::default()
    };
    TaskHubSidecarServiceClient::new(services.clone()).start_instance(request).await.map(drop)
}

/// The calls of clients and workers, from their bytes to the engine. The instance `a` exists at the beginning.
pub fn grpc(input: &[u8]) {
    with_node(async |_, services| {
        start(services, "a").await.expect("the instance starts");
        let mut worker = TaskHubSidecarServiceClient::new(services.clone());
        let items = worker.get_work_items(GetWorkItemsRequest::default()).await;
        let mut items = items.expect("the stream opens").into_inner();
        let mut input = Input(input);
        for _ in 0..MAX_CALLS {
            if input.0.is_empty() {
                break;
            }
            // Half of all calls complete the next work item, because only completions reach most of the engine.
            let call = match input.byte() {
                choice @ ..128 => Some(any_call(choice, &mut input)),
                _ => match timeout(WAIT, items.message()).await {
                    Ok(Ok(Some(item))) => completion(item, &mut input),
                    _ => None,
                },
            };
            if let Some((path, message)) = call {
                let _ = timeout(WAIT, send(services, path, &message)).await;
            }
        }
        tokio::time::sleep(WAIT).await;
        if let Err(status) = start(services, "after the input").await {
            assert_eq!(status.code(), tonic::Code::NotFound, "the node has failed: {status}");
        }
    });
}

fn any_call(choice: u8, input: &mut Input<'_>) -> (&'static str, Vec<u8>) {
    let (path, method) = &METHODS[usize::from(choice) % METHODS.len()];
    let mut message = input.message(method.input(), 0).encode_to_vec();
    // Arbitrary bytes reach the decoder too.
    if choice >= 112 {
        message.extend(input.bytes());
    }
    (path, message)
}

fn completion(item: WorkItem, input: &mut Input<'_>) -> Option<(&'static str, Vec<u8>)> {
    let name = match item.request? {
        work_item::Request::OrchestratorRequest(_) => "CompleteOrchestratorTask",
        work_item::Request::ActivityRequest(_) => "CompleteActivityTask",
        _ => "CompleteEntityTask",
    };
    let (path, method) = METHODS.iter().find(|(_, method)| method.name() == name)?;
    let mut message = input.message(method.input(), 0);
    let token = method.input().get_field_by_json_name("completionToken").expect("a token field");
    message.set_field(&token, Value::String(item.completion_token));
    Some((path, message.encode_to_vec()))
}

async fn send(services: &Routes, path: &str, message: &[u8]) {
    let mut body = vec![0];
    body.put_u32(message.len() as u32);
    body.extend(message);
    let request = hyper::Request::post(path).body(Full::new(Bytes::from(body)));
    let Ok(response) = services.clone().call(request.expect("a valid request")).await;
    let _ = response.into_body().collect().await;
}

/// The frames of another node, and the calls that they contain.
pub fn peer_frames(input: &[u8]) {
    let calls = fuzz::peer_frames(input);
    if calls.is_empty() {
        return;
    }
    with_node(async |node, services| {
        start(services, "a").await.expect("the instance starts");
        for call in calls.into_iter().take(MAX_CALLS) {
            let _ = timeout(WAIT, node.cluster.service().call(call)).await;
        }
        tokio::time::sleep(WAIT).await;
    });
}
