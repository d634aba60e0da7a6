//! `durahub entity` shows locks and waiting operations, and deletes entities.

use durahub_proto::wire;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use durahub_proto::wire::send_entity_message_action::EntityMessageType as Message;
use prost::Message as _;

use crate::commands::{CommandOutput, at_terminal, line, run};
use harness::actions::{action, complete, terminated};
use harness::client::expect_ok;
use harness::rest::Request;
use harness::{Client, TestServer, Worker, WorkerOptions, wait};

fn lock(set: &[&str]) -> wire::OrchestratorAction {
    let request = wire::EntityLockRequestedEvent {
        critical_section_id: "section-1".into(),
        lock_set: set.iter().map(|id| (*id).to_owned()).collect(),
        ..Default::default()
    };
    let message = Some(Message::EntityLockRequested(request));
    action(
        1,
        Action::SendEntityMessage(wire::SendEntityMessageAction { entity_message_type: message }),
    )
}

async fn signal(client: &Client, entity: &str) {
    let request = wire::SignalEntityRequest {
        instance_id: entity.into(),
        name: "add".into(),
        request_id: format!("{:032x}", fastrand::u128(..)),
        ..Default::default()
    };
    expect_ok("signal", client.rpc().signal_entity(request).await);
}

#[tokio::test]
async fn a_signal_reaches_the_entity() {
    let server = TestServer::start().await;
    let mut worker = Worker::connect(&server.client(), WorkerOptions::default()).await;
    let signal = ["entity", "signal", "@counter@a", "add"];
    run(&server, &[&signal[..], &["--input", "one"]].concat()).await.code(2);
    run(&server, &[&signal[..], &["--input", "5"]].concat()).await.code(0);
    let batch = worker.next_entity().await;
    let event = wire::HistoryEvent::decode(batch.request.operation_requests[0].clone()).unwrap();
    let Some(wire::history_event::EventType::EntityOperationSignaled(signal)) = event.event_type
    else {
        panic!("{event:?}")
    };
    assert_eq!((signal.operation.as_str(), signal.input), ("add", Some("5".into())));
    run(&server, &["entity", "signal", "counter", "add"]).await.code(4);
}

/// Repeats a command until its output fits.
async fn until(
    server: &TestServer,
    line: &[&str],
    fits: impl Fn(&CommandOutput) -> bool,
) -> CommandOutput {
    let output = async || {
        let ran = run(server, line).await.code(0);
        if fits(&ran) { Ok(ran) } else { Err(ran) }
    };
    wait::until(format!("the output of {line:?} fits"), output).await
}

#[tokio::test]
async fn lock_owners_and_waiting_orchestrations_are_shown() {
    let server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    signal(&client, "@account@a").await;
    let batch = worker.next_entity().await;
    let result = wire::EntityBatchResult {
        results: vec![wire::OperationResult::default()],
        entity_state: Some("7".into()),
        ..Default::default()
    };
    worker.complete_entity(&batch, result).await;
    let none = run(&server, &["entity", "locks", "--output", "json"]).await.code(0).json();
    assert_eq!(none["locks"].as_array().unwrap().len(), 0);

    let mut turns = Vec::new();
    for id in ["holder", "waiter"] {
        client.start(id, "O", "").await;
        let turn = worker.next_turn().await;
        worker.complete_turn(&turn, vec![lock(&["@account@b", "@Account@a"])]).await;
        turns.push(turn);
        if id == "holder" {
            turns.push(worker.next_turn().await);
        }
    }
    let line = ["entity", "locks", "--output", "json"];
    let seen = until(&server, &line, |ran| ran.json()["locks"][0]["waiting"] == 1).await.json();
    let locks = seen["locks"].as_array().unwrap();
    assert_eq!(locks.len(), 2, "{seen}");
    let [a, b] = [&locks[0], &locks[1]];
    assert_eq!((&a["entityId"], &b["entityId"]), (&"@account@a".into(), &"@account@b".into()));
    for lock in [a, b] {
        assert_eq!(lock["holder"]["instanceId"], "holder");
        assert_eq!(lock["holder"]["criticalSectionId"], "section-1");
        assert!(lock["holder"]["since"].as_str().unwrap().starts_with("20"), "{seen}");
    }
    assert_eq!(a["firstWaiting"][0]["instanceId"], "waiter");
    assert!(
        a["firstWaiting"][0]["since"].as_str().unwrap() >= a["holder"]["since"].as_str().unwrap()
    );
    assert_eq!((&b["waiting"], &b["firstWaiting"]), (&0.into(), &serde_json::json!([])));

    let table = run(&server, &["entity", "locks", "--prefix", "@account@a"]).await.code(0).out;
    let lines: Vec<_> = table.lines().collect();
    assert!(lines.len() == 2 && lines[0].starts_with("ENTITY"), "{table}");
    assert!(lines[1].contains("holder") && lines[1].contains("waiter"), "{table}");
    let got =
        run(&server, &["entity", "get", "@Account@a", "--output", "json"]).await.code(0).json();
    assert_eq!((&got["lockedBy"], &got["state"]), (&"holder".into(), &"7".into()), "R5.37");
    let missing = run(&server, &["entity", "get", "@account@b"]).await.code(3);
    assert!(missing.err.contains("there is no entity @account@b"), "{missing:?}");
    let listed = run(&server, &["entity", "list", "--transient"]).await.code(0).out;
    assert_eq!(
        listed.lines().count(),
        3,
        "one without a state is shown on request (R5.38): {listed}"
    );
    let listed = run(&server, &["entity", "list", "--changed-from", "2020-01-01T00:00:00Z"])
        .await
        .code(0)
        .out;
    assert_eq!(listed.lines().count(), 2, "{listed}");

    let terminate = wire::TerminateRequest { instance_id: "waiter".into(), ..Default::default() };
    expect_ok("terminate", client.rpc().terminate_instance(terminate).await);
    let turn = worker.next_turn().await;
    worker.complete_turn(&turn, vec![terminated(2, "")]).await;
    until(&server, &line, |ran| ran.json()["locks"][0]["waiting"] == 0).await;
    worker.complete_turn(&turns[1], vec![complete(2, "done")]).await;
    until(&server, &line, |ran| ran.json()["locks"] == serde_json::json!([])).await;
}

fn with_state(state: &str) -> wire::EntityBatchResult {
    wire::EntityBatchResult {
        results: vec![wire::OperationResult::default()],
        entity_state: Some(state.into()),
        ..Default::default()
    }
}

#[tokio::test]
#[cfg_attr(windows, ignore = "needs a Unix terminal")]
async fn call_that_nobody_answers_is_shown_and_a_deletion_ends_it() {
    let server = TestServer::start().await;
    let call = Request::new("POST /entities/@chat@ann/calls/ask", serde_json::json!({}));
    let answer = Request::get(&call.wait(0).send(server.addresses.http).await.location);
    let get = ["entity", "get", "@Chat@ann"];
    until(&server, &get, |it| it.out.contains("Operation ask has waited for a worker")).await;
    let mut worker =
        Worker::connect(&server.client().as_worker("w"), WorkerOptions::default()).await;
    let hanging = worker.next_entity().await;
    let running = "w has been executing operation ask for";
    until(&server, &get, |it| it.out.contains(running)).await;
    assert!(server.http_get("/hubs/default/entities/@chat@ann").await.unwrap().1.contains(running));

    line(&server, "entity delete @chat@ann").await.code(0).says("--waiting ends them");
    at_terminal(&server, "entity delete @chat@ann --waiting", "n").await.code(2);
    assert_eq!(answer.send(server.addresses.http).await.status, 202);
    let deleted = line(&server, "entity delete @Chat@ann --waiting").await.code(0).out;
    assert_eq!(deleted, "@Chat@ann: it had no state; 1 operation was ended\n");
    assert_eq!(
        answer.send(server.addresses.http).await.body["failure"]["errorType"],
        "DurahubEntityDeleted"
    );
    run(&server, &get).await.code(3);
    line(&server, "entity delete @chat@ann").await.code(3);
    line(&server, "entity delete @chat@ann --idempotent").await.code(0);

    signal(&server.client(), "@chat@ann").await;
    let next = worker.next_entity().await;
    worker.complete_entity(&hanging, with_state("late")).await;
    worker.complete_entity(&next, with_state("new")).await;
    assert_eq!(line(&server, "entity get @chat@ann --output json").await.json()["state"], "new");
}

#[tokio::test]
async fn deletion_refuses_a_locked_entity_and_lets_a_waiting_lock_through() {
    let server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    signal(&client, "@account@a").await;
    let batch = worker.next_entity().await;
    worker.complete_entity(&batch, with_state("7")).await;
    signal(&client, "@account@a").await;
    client.start("transfer-1", "O", "").await;
    let turn = worker.next_turn().await;
    worker.complete_turn(&turn, vec![lock(&["@account@a"])]).await;
    until(&server, &["entity", "locks"], |it| it.out.contains("transfer-1")).await;

    let delete = Request::new("DELETE /entities/@account@a?waiting=true", serde_json::Value::Null);
    assert_eq!(delete.send(server.addresses.http).await.status, 204);
    worker.next_turn_of("transfer-1").await;
    line(&server, "entity get @account@a").await.code(3);
    let refusal = "is locked by orchestration transfer-1";
    line(&server, "entity delete @account@a").await.code(4).says(refusal);
    delete.send(server.addresses.http).await.is_problem(409, refusal);
}

#[tokio::test]
async fn limit_sets_the_size_of_the_batches_of_one_name() {
    let server = TestServer::start().await;
    line(&server, "hub rule default --entity Chat --batch 1").await.code(0);
    for entity in ["@chat@a", "@chat@a", "@counter@a", "@counter@a"] {
        signal(&server.client(), entity).await;
    }
    let (_, mut worker) = server.client_and_worker().await;
    for _ in 0..2 {
        let batch = worker.next_entity().await.request;
        assert_eq!(
            batch.operation_requests.len(),
            if batch.instance_id == "@chat@a" { 1 } else { 2 }
        );
    }
}
