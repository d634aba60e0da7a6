//! A worker that stays alive, but is slow, breaks its stream, loses items and results, and returns results that are too
//! large.
//!
//! The nodes have no faults meanwhile, except for leader transfers. So an activity must not come again before its lease
//! ends, and a lost one must come again when it is overdue (R3.49 to R3.51). Each acknowledged signal must count exactly
//! once, or fail.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use durahub_proto::wire;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::{Request, Status};
use wire::history_event::EventType;
use wire::operation_result::ResultType;
use wire::orchestrator_action::OrchestratorActionType as Action;
use wire::work_item::Request as Item;

use crate::checks::{LIMIT, exchange_versions, wait_until_stable};
use crate::faults::Fault;
use crate::load::Load;
use crate::world::{Millis, between, now, one_in, random, violation};
use harness::history_checker::calls::{Client, within};
use harness::rest::{forward, message};
use serde_json::json;

/// The task hub of this worker, and of the schedule.
pub(crate) const HUB: &str = "own";
pub(crate) const PAYLOAD_BYTES: usize = 16 << 10;
/// The lease of the activity `loses`, whose first result is lost.
const LEASE: Millis = 2000;
const ENTITY: &str = "@list@1";
const STEPS: usize = 8;
/// This instance ends before the others begin, so the run time of `quick` is known.
const FIRST: &str = "quick-first";

/// The setting `limits.overdue_after`. It is shorter than `limits.live_worker_grace`.
pub(crate) const OVERDUE: Millis = 6000;
/// The time for a leader transfer and the network.
const SLACK: Millis = 1500;

/// What the worker has received and lost.
#[derive(Default)]
struct Record {
    /// The first delivery of the activity of each instance.
    deliveries: BTreeMap<String, Millis>,
    /// While the stream loses everything: the time at which it ends.
    stream_end: Option<Millis>,
    /// For each instance that has lost an item or a result: the end of that stream.
    losses: BTreeMap<String, Millis>,
}

type SharedRecord = Arc<Mutex<Record>>;

impl Record {
    /// Whether an item or a result is lost now. An instance has at most one loss, so that the run ends in time.
    fn loses(&mut self, instance: &str) -> bool {
        let may_lose = !self.losses.contains_key(instance) && !instance.starts_with("loses");
        let end = self.stream_end.filter(|_| may_lose && instance != FIRST);
        self.losses.extend(end.map(|end| (instance.to_owned(), end)));
        end.is_some()
    }
}

pub(crate) fn in_own_hub<T>(message: T) -> Request<T> {
    let mut request = within(10, message);
    request.metadata_mut().insert("taskhub", HUB.parse().unwrap());
    request
}

pub(crate) async fn check(load: &Arc<Load>) -> Result<(), String> {
    wait_until_stable().await?;
    exchange_versions().await;
    let mut worker = JoinSet::new();
    worker.spawn(run_worker(Arc::clone(load)));
    let result = timeout(LIMIT, run_client(load)).await;
    result.map_err(|_| "the work of a live worker does not end (L3)")?.map_err(|it| it.to_string())
}

async fn start(client: &mut Client, id: &str) -> Result<(), Status> {
    let start = wire::CreateInstanceRequest {
        instance_id: id.into(),
        name: "Live".into(),
        ..Default::default()
    };
    client.start_instance(in_own_hub(start)).await.map(drop)
}

async fn run_client(load: &Arc<Load>) -> Result<(), Status> {
    let mut client = Client::new(load.any_channel());
    let route = format!("PUT /api/v1/hubs/{HUB}/limits/activity/loses");
    let limit = message(&route, json!({ "leaseMilliseconds": LEASE }));
    forward(load.any_channel(), in_own_hub(limit)).await?;
    start(&mut client, FIRST).await?;
    let request = wire::GetInstanceRequest { instance_id: FIRST.into(), ..Default::default() };
    client.wait_for_instance_completion(in_own_hub(request)).await?;
    let (mut ids, mut expected) = (Vec::new(), String::new());
    for step in 0..STEPS {
        let instance_id = format!(
            "{}-{step}",
            random().choice(["slow", "quick", "quick", "loses", "large"]).unwrap()
        );
        start(&mut client, &instance_id).await?;
        ids.push(instance_id);
        let name = if step > 0 && one_in(4) { "large".to_owned() } else { step.to_string() };
        expected += name.trim_start_matches("large");
        let signal =
            wire::SignalEntityRequest { instance_id: ENTITY.into(), name, ..Default::default() };
        client.signal_entity(in_own_hub(signal)).await?;
        if one_in(4) {
            Fault::TransferLeader.begin(load);
        }
        sleep(Duration::from_millis(between(0..200))).await;
    }
    for instance_id in ids {
        let is_large = instance_id.starts_with("large");
        let request = wire::GetInstanceRequest { instance_id, get_inputs_and_outputs: true };
        let mut request = in_own_hub(request);
        request.set_timeout(LIMIT);
        let state = client
            .wait_for_instance_completion(request)
            .await?
            .into_inner()
            .orchestration_state
            .unwrap();
        if state.output.as_ref().unwrap().as_str().contains("limits.max_payload_bytes") != is_large
        {
            violation(format!("wrong result: {state:?}"));
        }
    }
    loop {
        let request = wire::QueryEntitiesRequest {
            query: Some(wire::EntityQuery {
                include_state: true,
                include_transient: true,
                ..Default::default()
            }),
        };
        let entity =
            client.query_entities(in_own_hub(request)).await?.into_inner().entities.remove(0);
        if entity.backlog_queue_size == 0 {
            let state = entity.serialized_state.map(String::from).unwrap_or_default();
            if state != expected {
                violation(format!("the signals {expected} have given the state {state} (S7)"));
            }
            return Ok(());
        }
        sleep(Duration::from_millis(200)).await;
    }
}

/// Breaks its stream several times, and opens the next one at any node. Shortly before, the stream loses everything.
async fn run_worker(load: Arc<Load>) {
    let (record, mut items) = (SharedRecord::default(), JoinSet::new());
    for resets_left in (0..4).rev() {
        let mut client = Client::new(load.any_channel());
        let orchestrations =
            vec![wire::OrchestrationFilter { name: "Live".into(), ..Default::default() }];
        let activities = ["slow", "quick", "loses", "large"]
            .map(|name| wire::ActivityFilter { name: name.into(), ..Default::default() })
            .into();
        let entities = vec![wire::EntityFilter { name: "list".into() }];
        let work_item_filters =
            Some(wire::WorkItemFilters { orchestrations, activities, entities });
        let mut request =
            Request::new(wire::GetWorkItemsRequest { work_item_filters, ..Default::default() });
        request.metadata_mut().insert("taskhub", HUB.parse().unwrap());
        request.metadata_mut().insert("workerid", "live".parse().unwrap());
        let mut stream = client.get_work_items(request).await.unwrap().into_inner();
        let time =
            if resets_left == 0 { 2 * LIMIT } else { Duration::from_millis(between(200..1500)) };
        let mut receive = async |time: Duration| {
            let items = async {
                while let Ok(Some(item)) = stream.message().await {
                    items.spawn(work(client.clone(), item, Arc::clone(&record)));
                }
            };
            let _ = timeout(time, items).await;
        };
        receive(time).await;
        let loss_time = between(0..400);
        record.lock().stream_end = Some(now() + loss_time);
        receive(Duration::from_millis(loss_time)).await;
        record.lock().stream_end = None;
    }
}

async fn work(mut client: Client, item: wire::WorkItem, record: SharedRecord) {
    let completion_token = item.completion_token;
    let answer = match item.request {
        Some(Item::OrchestratorRequest(turn)) => {
            let response = wire::OrchestratorResponse { completion_token, ..run_turn(turn) };
            client.complete_orchestrator_task(in_own_hub(response)).await.map(drop)
        }
        Some(Item::ActivityRequest(activity)) => {
            let instance_id = activity.orchestration_instance.unwrap().instance_id;
            let Some(result) = run_activity(&activity.name, &instance_id, &record).await else {
                return;
            };
            let response = wire::ActivityResponse {
                instance_id,
                result: Some(result.into()),
                completion_token,
                ..Default::default()
            };
            client.complete_activity_task(in_own_hub(response)).await.map(drop)
        }
        Some(Item::EntityRequestV2(batch)) => {
            sleep(Duration::from_millis(between(0..600))).await;
            if record.lock().loses(ENTITY) {
                return;
            }
            let result = wire::EntityBatchResult { completion_token, ..run_batch(&batch) };
            client.complete_entity_task(in_own_hub(result)).await.map(drop)
        }
        _ => Ok(()),
    };
    answer.unwrap_or_else(|status| violation(format!("a result is refused: {status}")));
}

/// Checks the time of a delivery, and returns the result. `None` if the item or the result is lost.
async fn run_activity(name: &str, id: &str, record: &SharedRecord) -> Option<String> {
    let earlier = record.lock().deliveries.insert(id.to_owned(), now());
    let loss = record.lock().losses.get(id).copied();
    match (name, earlier, loss) {
        ("loses", None, _) => return None,
        // The first delivery may have needed longer to arrive than the second one.
        ("loses", Some(earlier), _) if now() - earlier > LEASE - 100 => {}
        ("quick", _, Some(loss)) if now() > loss + OVERDUE + SLACK => {
            violation(format!("{id} comes again only {} ms after its loss (R3.51)", now() - loss));
        }
        (_, Some(earlier), None) => {
            violation(format!("{id} is sent again after {} ms (R3.49)", now() - earlier));
        }
        _ => {}
    }
    let time = match name {
        _ if record.lock().loses(id) => return None,
        "slow" => between(0..5000),
        _ => between(0..100),
    };
    sleep(Duration::from_millis(time)).await;
    let result = "x".repeat(if name == "large" { 2 * PAYLOAD_BYTES } else { 1 });
    (!record.lock().loses(id)).then_some(result)
}

fn event_type(event: &bytes::Bytes) -> EventType {
    wire::HistoryEvent::decode(event.clone()).unwrap().event_type.unwrap()
}

/// Calls the activity that the instance id names, and returns its result or its error.
fn run_turn(turn: wire::OrchestratorRequest) -> wire::OrchestratorResponse {
    let result = turn.new_events.iter().find_map(|event| match event_type(event) {
        EventType::TaskCompleted(it) => it.result,
        EventType::TaskFailed(it) => Some(it.failure_details?.error_message.into()),
        _ => None,
    });
    let name = turn.instance_id.split('-').next().unwrap().to_owned();
    let action = match result {
        None => Action::ScheduleTask(wire::ScheduleTaskAction { name, ..Default::default() }),
        result => Action::CompleteOrchestration(wire::CompleteOrchestrationAction {
            orchestration_status: wire::OrchestrationStatus::Completed.into(),
            result,
            ..Default::default()
        }),
    };
    let id = 1 + i32::from(!turn.past_events.is_empty());
    let actions = vec![wire::OrchestratorAction { id, orchestrator_action_type: Some(action) }];
    wire::OrchestratorResponse { instance_id: turn.instance_id, actions, ..Default::default() }
}

/// Appends the name of each operation to the state. The operation `large` makes the state too large.
pub(crate) fn run_batch(batch: &wire::EntityRequest) -> wire::EntityBatchResult {
    let mut state = batch.entity_state.clone().map(String::from).unwrap_or_default();
    for event in &batch.operation_requests {
        let EventType::EntityOperationSignaled(signal) = event_type(event) else { unreachable!() };
        state +=
            &signal.operation.repeat(if signal.operation == "large" { PAYLOAD_BYTES } else { 1 });
    }
    let success =
        wire::OperationResult { result_type: Some(ResultType::Success(Default::default())) };
    let results = vec![success; batch.operation_requests.len()];
    wire::EntityBatchResult { results, entity_state: Some(state.into()), ..Default::default() }
}
