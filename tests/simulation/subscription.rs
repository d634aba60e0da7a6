//! A subscription with a bug, during the faults. It must keep all events until its fix, and its last generations.
//!
//! Its input lists the events that it has got. It continues as new after each turn with events, and completes when it has all.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use durahub_proto::wire;
use harness::actions::{complete, continue_as_new, fail, failure};
use harness::history_checker::calls::Client;
use harness::history_checker::checker::is_terminal;
use prost::Message as _;
use serde_json::json;
use tokio::time::sleep;
use tonic::{Code, Status};
use wire::OrchestrationStatus;
use wire::history_event::EventType;

use crate::cancels::{call, repeat, rest};
use crate::load::Load;
use crate::world::{between, violation};

pub(crate) const ID: &str = "subscription";
const EVENTS: &str = "abcdef";
const KEPT: usize = 2;

/// Each seed has its own process.
static HAS_BUG: AtomicBool = AtomicBool::new(false);

/// `deploy` starts a further worker.
pub(crate) async fn run(load: &Load, deploy: impl FnOnce()) {
    let client = || Client::new(load.any_channel());
    let settings = json!({ "hold-on": "bugs", "keep-generations": KEPT.to_string() });
    repeat(|| rest(load, "PATCH /settings", &settings)).await;
    let start = wire::CreateInstanceRequest {
        instance_id: ID.into(),
        name: "Subscription".into(),
        ..Default::default()
    };
    repeat(|| async {
        match client().start_instance(call(&start)).await {
            Err(status) if status.code() != Code::AlreadyExists => Err(status),
            _ => Ok(()),
        }
    })
    .await;

    let first_with_bug = between(0..EVENTS.len() as u64);
    for (number, name) in (0..).zip(EVENTS.chars()) {
        sleep(Duration::from_millis(between(0..800))).await;
        HAS_BUG.store(number >= first_with_bug, Ordering::Relaxed);
        let event =
            wire::RaiseEventRequest { instance_id: ID.into(), name: name.into(), input: None };
        repeat(|| async { client().raise_event(call(&event)).await }).await;
    }
    sleep(Duration::from_millis(between(0..3000))).await;
    HAS_BUG.store(false, Ordering::Relaxed);
    deploy();

    let request = wire::GetInstanceRequest { instance_id: ID.into(), ..Default::default() };
    let state = loop {
        let answer = repeat(|| async { client().get_instance(call(&request)).await }).await;
        match answer.into_inner().orchestration_state {
            Some(state) if is_terminal(state.orchestration_status) => break state,
            _ => sleep(Duration::from_millis(300)).await,
        }
    };
    if state.orchestration_status() != OrchestrationStatus::Completed {
        violation(format!("a bug has ended the subscription: {state:?}"));
    }
    check_generations(repeat(|| read_generations(load)).await);
}

/// The stored generations must follow each other, and only the limit may have removed one.
fn check_generations(generations: Vec<(String, String)>) {
    let follow = generations.windows(2).all(|pair| pair[0].1 == pair[1].0);
    let begins_with_first = generations[0].0.is_empty();
    let has_right_number =
        generations.len() == KEPT + 1 || (generations.len() <= KEPT && begins_with_first);
    if !follow || !has_right_number {
        violation(format!("the subscription has the wrong generations: {generations:?}"));
    }
}

/// Returns the input and the output of each stored generation.
async fn read_generations(load: &Load) -> Result<Vec<(String, String)>, Status> {
    let list = rest(load, &format!("GET /orchestrations/{ID}/executions"), &json!(null)).await?;
    let mut generations = Vec::new();
    for execution in list["items"].as_array().unwrap() {
        let request = wire::StreamInstanceHistoryRequest {
            instance_id: ID.into(),
            execution_id: execution["executionId"].as_str().map(Into::into),
            ..Default::default()
        };
        let mut chunks =
            Client::new(load.any_channel()).stream_instance_history(call(&request)).await?;
        let (mut input, mut output) = (None, None);
        while let Some(chunk) = chunks.get_mut().message().await? {
            for event in chunk.events {
                match decode(&event) {
                    EventType::ExecutionStarted(it) => {
                        input = Some(it.input.unwrap_or_default().into())
                    }
                    EventType::ExecutionCompleted(it) => output = it.result.map(String::from),
                    _ => {}
                }
            }
        }
        match input.zip(output) {
            Some(generation) => generations.push(generation),
            None => violation(format!("the history of {execution} is incomplete")),
        }
    }
    Ok(generations)
}

pub(crate) fn actions_of(turn: &wire::OrchestratorRequest) -> Vec<wire::OrchestratorAction> {
    let (mut names, mut has_news) = (BTreeSet::new(), false);
    for event in turn.past_events.iter().chain(&turn.new_events) {
        match decode(event) {
            EventType::ExecutionStarted(it) => {
                names.extend(it.input.unwrap_or_default().as_str().chars())
            }
            EventType::EventRaised(it) => {
                has_news = true;
                names.extend(it.name.chars());
            }
            _ => {}
        }
    }
    let names = String::from_iter(names);
    match () {
        () if !has_news => Vec::new(),
        () if HAS_BUG.load(Ordering::Relaxed) => vec![fail(1, failure("KeyError", "plan"))],
        () if names == EVENTS => vec![complete(1, &names)],
        () => vec![continue_as_new(1, &names, Vec::new())],
    }
}

fn decode(event: &[u8]) -> EventType {
    wire::HistoryEvent::decode(event).unwrap().event_type.unwrap()
}
