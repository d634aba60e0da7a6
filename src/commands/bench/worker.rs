//! The built-in worker of the benchmark and the demo. It receives work items on one worker stream and completes them.
//!
//! The worker behaves like a worker of an SDK:
//!
//! - It calls `Hello` and then opens `GetWorkItems`. Filters select the orchestrators, the activities and the entity of
//!   its program, so the worker receives no work items of other applications in the same task hub.
//! - It returns the completion token of each work item unchanged.
//! - It repeats a completion after a transient error.
//! - It opens a new stream when the stream ends, or when no message arrives for two minutes.
//!
//! Each work item has its own async task.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use durahub_cli::connect::Rpc;
use durahub_proto::{Text, wire};
use prost::Message as _;
use tonic::Status;
use wire::history_event::EventType;
use wire::work_item::Request as Work;

use super::client::{Client, backoff};
use super::{entities, workload};

/// Time without messages after which the worker opens a new stream. The SDKs use the same time (R1.28).
const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// The code that a worker runs. Its functions return `None` for work that they do not understand.
pub(in crate::commands) trait Program: Copy + Send + Sync + 'static {
    fn names(self) -> Names;

    /// Returns the actions and the custom status of a turn.
    fn run_turn(
        self,
        id: &str,
        started: &wire::ExecutionStartedEvent,
        events: &[EventType],
    ) -> Option<(Vec<wire::OrchestratorAction>, Option<Text>)>;

    fn run_activity(
        self,
        id: &str,
        request: &wire::ActivityRequest,
    ) -> impl Future<Output = Option<ActivityResult>> + Send;
}

pub(in crate::commands) type ActivityResult = Result<Text, wire::TaskFailureDetails>;

pub(in crate::commands) struct Names {
    pub(in crate::commands) orchestrations: Vec<&'static str>,
    pub(in crate::commands) activities: Vec<&'static str>,
    /// The entities with this name count their operations.
    pub(in crate::commands) entity: &'static str,
}

/// Runs the worker until its task is aborted or dropped.
///
/// `concurrency` is the number of instances in flight. The more instances are in flight, the more work items the worker
/// accepts at the same time.
pub(in crate::commands) async fn run(client: Client, program: impl Program, concurrency: u32) {
    let request = request(program.names(), concurrency);
    let mut failures = 0;
    loop {
        // The reason why a stream ended does not matter, because the worker opens a new stream in any case.
        let _ = serve(&client, program, &request, &mut failures).await;
        failures += 1;
        client.counters.reconnects.fetch_add(1, Relaxed);
        // Half of the pause is random, so that many workers do not connect again at the same moment.
        tokio::time::sleep(backoff(failures).mul_f64(0.5 + fastrand::f64() / 2.0)).await;
    }
}

/// Serves one worker stream until it ends. `failures` counts the consecutive streams that ended without a work item.
/// The function sets `failures` to 0 when a work item arrives.
async fn serve(
    client: &Client,
    program: impl Program,
    request: &wire::GetWorkItemsRequest,
    failures: &mut u32,
) -> Result<(), Status> {
    let mut rpc = client.rpc.clone();
    rpc.hello(()).await?;
    let mut stream = rpc.get_work_items(request.clone()).await?.into_inner();
    while let Ok(item) = tokio::time::timeout(STREAM_IDLE_TIMEOUT, stream.message()).await {
        let Some(item) = item? else { break };
        *failures = 0;
        tokio::spawn(run_item(client.clone(), program, item));
    }
    Ok(())
}

fn request(names: Names, concurrency: u32) -> wire::GetWorkItemsRequest {
    let orchestrations = names
        .orchestrations
        .into_iter()
        .map(|name| wire::OrchestrationFilter { name: name.into(), ..Default::default() });
    let activity = |name: &str| wire::ActivityFilter { name: name.into(), ..Default::default() };
    let limit = concurrency.saturating_mul(2).clamp(100, 20_000) as i32;
    wire::GetWorkItemsRequest {
        max_concurrent_orchestration_work_items: limit,
        max_concurrent_activity_work_items: limit,
        // This is also the limit for workers that set none (R3.2). While 100 batches run, new operations queue up at
        // the server, so later batches are larger.
        max_concurrent_entity_work_items: 100,
        capabilities: vec![wire::WorkerCapability::HistoryStreaming.into()],
        work_item_filters: Some(wire::WorkItemFilters {
            orchestrations: orchestrations.collect(),
            activities: names.activities.into_iter().map(activity).collect(),
            entities: vec![wire::EntityFilter { name: names.entity.into() }],
        }),
        ..Default::default()
    }
}

/// Executes a work item and sends its result. If this is not possible, the worker abandons the work item, and the
/// server sends it again.
async fn run_item(client: Client, program: impl Program, item: wire::WorkItem) {
    let token = item.completion_token;
    let completed = match &item.request {
        Some(Work::OrchestratorRequest(request)) => {
            complete_turn(&client, program, request, &token).await
        }
        Some(Work::ActivityRequest(request)) => {
            complete_activity(&client, program, request, &token).await
        }
        Some(Work::EntityRequestV2(request)) => {
            let response = entities::run_batch(request, &token);
            let complete = |mut rpc: Rpc, _| {
                let response = response.clone();
                async move { rpc.complete_entity_task(response).await }
            };
            client.call(complete).await.ok()
        }
        // Health pings need no response.
        _ => return,
    };
    if completed.is_some() {
        return;
    }
    client.counters.refused.fetch_add(1, Relaxed);
    let mut rpc = client.rpc;
    // If the worker cannot abandon the work item, the server sends it again after the lease has expired.
    let _ = match item.request {
        Some(Work::OrchestratorRequest(_)) => {
            let request = wire::AbandonOrchestrationTaskRequest { completion_token: token };
            rpc.abandon_task_orchestrator_work_item(request).await.map(drop)
        }
        Some(Work::ActivityRequest(_)) => {
            let request = wire::AbandonActivityTaskRequest { completion_token: token };
            rpc.abandon_task_activity_work_item(request).await.map(drop)
        }
        _ => {
            let request = wire::AbandonEntityTaskRequest { completion_token: token };
            rpc.abandon_task_entity_work_item(request).await.map(drop)
        }
    };
}

/// Runs an orchestrator and completes the turn. Returns `None` if the program does not have the
/// orchestrator, or if the server refuses a call.
async fn complete_turn(
    client: &Client,
    program: impl Program,
    request: &wire::OrchestratorRequest,
    token: &str,
) -> Option<wire::CompleteTaskResponse> {
    let mut history = request.past_events.clone();
    if request.requires_history_streaming {
        history = long_history(client, request).await.ok()?;
    }
    history.extend(request.new_events.iter().cloned());
    let (actions, custom_status) = run_turn(program, &request.instance_id, history)?;
    let response = wire::OrchestratorResponse {
        instance_id: request.instance_id.clone(),
        actions,
        custom_status,
        completion_token: token.to_owned(),
        ..Default::default()
    };
    client.counters.turns.fetch_add(1, Relaxed);
    let complete = |mut rpc: Rpc, _| {
        let response = response.clone();
        async move { rpc.complete_orchestrator_task(response).await }
    };
    client.call(complete).await.ok()
}

/// Runs one orchestrator turn and returns its actions and its custom status. If the history is invalid, the only action
/// fails the instance.
fn run_turn(
    program: impl Program,
    id: &str,
    history: Vec<Bytes>,
) -> Option<(Vec<wire::OrchestratorAction>, Option<Text>)> {
    let events = history.into_iter().map(wire::HistoryEvent::decode);
    let events: Result<Vec<_>, _> = events.map(|event| Ok(event?.event_type)).collect();
    let Ok::<_, prost::DecodeError>(events) = events else {
        return Some((vec![workload::fail("an event of the history cannot be decoded")], None));
    };
    let events: Vec<_> = events.into_iter().flatten().collect();
    let started = events.iter().find_map(|event| match event {
        EventType::ExecutionStarted(started) => Some(started),
        _ => None,
    })?;
    program.run_turn(id, started, &events)
}

/// Requests the history of a turn with a separate call. This is necessary if the history is too long for the work item
/// (R3.30).
async fn long_history(
    client: &Client,
    request: &wire::OrchestratorRequest,
) -> Result<Vec<Bytes>, Status> {
    let request = wire::StreamInstanceHistoryRequest {
        instance_id: request.instance_id.clone(),
        execution_id: request.execution_id.clone(),
        for_work_item_processing: true,
        ..Default::default()
    };
    let mut chunks = client.rpc.clone().stream_instance_history(request).await?.into_inner();
    let mut events = Vec::new();
    while let Some(chunk) = chunks.message().await? {
        events.extend(chunk.events);
    }
    Ok(events)
}

/// Runs an activity and completes it. Returns `None` if the program does not have the activity, or
/// if the server refuses the call.
async fn complete_activity(
    client: &Client,
    program: impl Program,
    request: &wire::ActivityRequest,
    token: &str,
) -> Option<wire::CompleteTaskResponse> {
    let instance_id = request.orchestration_instance.clone()?.instance_id;
    let (result, failure_details) = match program.run_activity(&instance_id, request).await? {
        Ok(result) => (Some(result), None),
        Err(failure) => (None, Some(failure)),
    };
    let response = wire::ActivityResponse {
        instance_id,
        task_id: request.task_id,
        result,
        failure_details,
        completion_token: token.to_owned(),
    };
    client.counters.activities.fetch_add(1, Relaxed);
    let complete = |mut rpc: Rpc, _| {
        let response = response.clone();
        async move { rpc.complete_activity_task(response).await }
    };
    client.call(complete).await.ok()
}
