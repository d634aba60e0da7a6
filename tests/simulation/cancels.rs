//! Orders that fail, or are cancelled or terminated, during the faults. Their handlers undo (S21, S22).
//!
//! Each order has a child, and both run one activity. The id of an order says what it does after this activity.

use std::sync::Arc;
use std::time::Duration;

use durahub_proto::wire;
use futures::future::join_all;
use harness::actions::{complete, continue_as_new, fail, failure, schedule_task, start_child};
use harness::history_checker::calls::{Client, within};
use harness::history_checker::checker::is_terminal;
use harness::rest::{forward, message};
use prost::Message as _;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::{Code, Request, Status};
use wire::history_event::EventType;
use wire::work_item::Request as Item;

use crate::checks::LIMIT;
use crate::load::Load;
use crate::subscription;
use crate::world::{between, one_in, random, violation, world};

pub(crate) const HUB: &str = "orders";
/// After a restore into other partitions, a cancel can wait a minute longer than its grace.
pub(crate) const TIME: Duration = LIMIT.saturating_add(Duration::from_secs(60));
const ORDERS: usize = 4;
/// The input of an order that has continued as new.
const CONTINUED: &str = "1";

fn in_hub<T>(mut request: Request<T>) -> Request<T> {
    request.metadata_mut().insert("taskhub", HUB.parse().unwrap());
    request
}

pub(crate) fn call<T: Clone>(message: &T) -> Request<T> {
    in_hub(within(2, message.clone()))
}

/// Sends a request of the REST API for this task hub.
pub(crate) async fn rest(load: &Load, route: &str, body: &Value) -> Result<Value, Status> {
    let route = route.replace(" /", &format!(" /api/v1/hubs/{HUB}/"));
    forward(load.any_channel(), call(&message(&route, body.clone()))).await
}

/// Repeats a call until it succeeds. With an async closure, the compiler could not prove that the future is `Send`.
pub(crate) async fn repeat<T, F: Future<Output = Result<T, Status>>>(call: impl Fn() -> F) -> T {
    loop {
        match call().await {
            Ok(answer) => return answer,
            Err(_) => sleep(Duration::from_millis(200)).await,
        }
    }
}

/// Returns when all orders have ended, and the subscription in their task hub.
pub(crate) async fn run(load: Arc<Load>) {
    let rules = json!({
        "on-cancel:*": "Undo",
        "on-failure:*": "Undo",
        "undoes:on-cancel:*": "yes",
        "undoes:on-failure:*": "yes",
    });
    repeat(|| rest(&load, "PATCH /settings", &rules)).await;
    let mut worker = JoinSet::new();
    worker.spawn(run_worker(Arc::clone(&load)));
    let orders = join_all((0..ORDERS).map(|number| run_order(&load, number)));
    tokio::join!(biased; orders, subscription::run(&load, || drop(worker.spawn(run_worker(Arc::clone(&load))))));
}

async fn run_order(load: &Load, number: usize) {
    let id = format!("{}-{number}", random().choice(["waits", "fails", "continues"]).unwrap());
    sleep(Duration::from_millis(between(0..world().layout.faults_end))).await;
    let start = wire::CreateInstanceRequest {
        instance_id: id.clone(),
        name: "Order".into(),
        orchestration_id_reuse_policy: Some(Default::default()),
        ..Default::default()
    };
    repeat(|| async {
        match Client::new(load.any_channel()).start_instance(call(&start)).await {
            Err(status) if status.code() != Code::AlreadyExists => Err(status),
            _ => Ok(()),
        }
    })
    .await;
    sleep(Duration::from_millis(between(0..1000))).await;
    if one_in(3) {
        let terminate = wire::TerminateRequest { instance_id: id.clone(), ..Default::default() };
        let _ = Client::new(load.any_channel()).terminate_instance(call(&terminate)).await;
    }
    // After a failure or a termination, the cancel only shortens the wait for a lost activity.
    let cancel = format!("POST /orchestrations/{id}/cancel");
    while has_ended(load, &id).await != Some(true) {
        let _ = rest(load, &cancel, &json!({ "graceMilliseconds": 1000 })).await;
        sleep(Duration::from_millis(300)).await;
    }
    let query = wire::InstanceQuery {
        instance_id_prefix: Some(id.as_str().into()),
        max_instance_count: 10,
        ..Default::default()
    };
    let query = wire::QueryInstancesRequest { query: Some(query) };
    let family =
        repeat(|| async { Client::new(load.any_channel()).query_instances(call(&query)).await })
            .await;
    let family = family.into_inner().orchestration_state;
    let handlers = family.iter().filter(|it| it.name == "Undo").count();
    if 2 * handlers != family.len() || !family.iter().all(|it| is_terminal(it.orchestration_status))
    {
        violation(format!(
            "{id} has ended, but not after one handler for each instance (S21): {family:?}"
        ));
    }
}

/// Returns `None` if the instance does not exist.
async fn has_ended(load: &Load, id: &str) -> Option<bool> {
    let request = wire::GetInstanceRequest { instance_id: id.into(), ..Default::default() };
    let answer =
        repeat(|| async { Client::new(load.any_channel()).get_instance(call(&request)).await })
            .await;
    answer.into_inner().orchestration_state.map(|it| is_terminal(it.orchestration_status))
}

async fn run_worker(load: Arc<Load>) {
    let mut items = JoinSet::new();
    loop {
        let request = in_hub(Request::new(wire::GetWorkItemsRequest::default()));
        if let Ok(mut stream) = Client::new(load.any_channel()).get_work_items(request).await {
            while let Ok(Some(item)) = stream.get_mut().message().await {
                items.spawn(answer(Arc::clone(&load), item));
            }
        }
        sleep(Duration::from_millis(100)).await;
    }
}

async fn answer(load: Arc<Load>, item: wire::WorkItem) {
    let (completion_token, client) = (item.completion_token, || Client::new(load.any_channel()));
    match item.request {
        Some(Item::OrchestratorRequest(turn)) => {
            let actions = actions_of(&load, &turn).await;
            let response = wire::OrchestratorResponse {
                instance_id: turn.instance_id,
                actions,
                completion_token,
                ..Default::default()
            };
            repeat(|| async { client().complete_orchestrator_task(call(&response)).await }).await;
        }
        Some(Item::ActivityRequest(activity)) => {
            sleep(Duration::from_millis(between(0..600))).await;
            let instance_id = activity.orchestration_instance.unwrap().instance_id;
            let response = wire::ActivityResponse {
                instance_id,
                task_id: activity.task_id,
                completion_token,
                ..Default::default()
            };
            repeat(|| async { client().complete_activity_task(call(&response)).await }).await;
        }
        _ => {}
    }
}

async fn actions_of(
    load: &Load,
    turn: &wire::OrchestratorRequest,
) -> Vec<wire::OrchestratorAction> {
    let id = &turn.instance_id;
    if id == subscription::ID {
        return subscription::actions_of(turn);
    }
    let (handled, is_child) = (id.split_once(":handler:"), id.ends_with("-child"));
    let mut actions = Vec::new();
    for event in &turn.new_events {
        match wire::HistoryEvent::decode(&event[..]).unwrap().event_type.unwrap() {
            EventType::ExecutionStarted(started) => {
                let input = String::from(started.input.unwrap_or_default());
                if input == CONTINUED {
                    continue;
                }
                actions.push(schedule_task(1, "work", ""));
                match handled {
                    Some((instance, _)) => check_child(load, instance, &input).await,
                    None if is_child => {}
                    None => actions.push(start_child(2, &format!("{id}-child"), "Order", "")),
                }
            }
            EventType::TaskCompleted(_) if handled.is_some() => actions.push(complete(3, "")),
            EventType::TaskCompleted(_) if !is_child => {
                actions.extend(id.starts_with("fails").then(|| fail(3, failure("Declined", ""))));
                actions.extend(
                    id.starts_with("continues").then(|| continue_as_new(3, CONTINUED, Vec::new())),
                );
            }
            _ => {}
        }
    }
    actions
}

/// The handler of `instance` has started with `input`.
async fn check_child(load: &Load, instance: &str, input: &str) {
    let Some(has_ended) = has_ended(load, &format!("{instance}-child")).await else { return };
    let knows_child =
        input.contains(r#""handlerStatus":"completed""#) || input.contains(r#""omittedSteps":1"#);
    if !has_ended || !knows_child {
        violation(format!(
            "the handler of {instance} has not waited for the child, or does not know it (S22): {input}"
        ));
    }
}
