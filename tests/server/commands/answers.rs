//! Requests that wait for a result: the header `Prefer`, and calls of entities.

use std::time::Duration;

use durahub_proto::wire;
use durahub_proto::wire::operation_result::ResultType;
use harness::TestServer;
use harness::actions::{complete, failure};
use harness::rest::Request;
use harness::wait::{until, within};
use serde_json::{Value, json};

use super::{command, greeter, line};
use crate::entities::locks::lock_accounts;
use crate::entities::{names, ok};

fn call(operation: &str) -> Request {
    Request::new(&format!("POST /entities/@Account@a/calls/{operation}"), json!({ "input": 5 }))
}

/// Waits until the entity of [`call`] has this many operations. Their requests have then reached the server.
async fn wait_for_queue(server: &TestServer, count: usize) {
    let queue =
        async || Request::get("/entities/@account@a").send(server.addresses.http).await.body;
    until("the calls are queued", async || queue().await["entity"]["waitingOperations"] == count)
        .await;
}

#[tokio::test]
async fn a_start_and_a_read_wait_for_the_output_or_the_failure() {
    let server = TestServer::start().await;
    let (http, _worker) = (server.addresses.http, greeter(&server));
    let start =
        Request::new("PUT /orchestrations/a", json!({ "name": "Greet", "input": "\"Ann\"" }));
    let result = json!({ "instanceId": "a", "status": "completed", "output": "\"Hello Ann\"" });
    for status in [201, 200] {
        let answer = start.clone().wait(30).send(http).await;
        assert_eq!((answer.status, &answer.body), (status, &result));
    }
    assert_eq!(start.send(http).await.body, json!({ "instanceId": "a" }));
    let read = Request::get("/orchestrations/a");
    assert_eq!(read.clone().wait(0).send(http).await, read.send(http).await);

    let failed =
        Request::new("POST /orchestrations", json!({ "name": "Break" })).wait(30).send(http).await;
    assert_eq!((failed.status, &failed.body["failure"]["errorType"]), (201, &json!("Oops")));
}

#[tokio::test]
async fn a_wait_that_ends_early_says_where_to_wait_again() {
    let server = TestServer::start().await;
    let (http, _worker) = (server.addresses.http, greeter(&server));
    let start = Request::new("PUT /orchestrations/a%2F%C3%A9", json!({ "name": "Await" }));
    Request::get("/orchestrations/a%2F%C3%A9")
        .wait(30)
        .send(http)
        .await
        .is_problem(404, "does not exist");

    let started = start.wait(1).send(http).await;
    assert_eq!((started.status, &started.body["instanceId"]), (202, &json!("a/é")));
    let again = Request::get(&started.location).wait(0).send(http).await;
    assert_eq!((again.status, &again.location), (202, &started.location));
    let waiting = Request::get(&started.location).wait(30).begin(http).await.unwrap();
    server.client().raise("a/é", "Go", "7").await;
    let ended = waiting.answer().await.unwrap();
    assert_eq!((ended.status, &ended.body["output"]), (200, &json!("7")));
}

/// R2.36. The simulation checks that such a wait can last longer than that for a missing instance.
#[tokio::test]
async fn a_wait_that_began_before_the_start_gets_the_result() {
    let server =
        TestServer::start_with_args(&["--log-level=info,durahub_api::instances::waits=debug"])
            .await;
    let (client, _worker) = (server.client(), greeter(&server));
    let mut rpc = client.rpc();
    let request = wire::GetInstanceRequest { instance_id: "a".into(), ..Default::default() };
    let waiting = tokio::spawn(async move { rpc.wait_for_instance_completion(request).await });
    server.wait_for_log("a call waits").await;
    line(&server, "instance get a").await.code(3);
    client.start("a", "Await", "").await;
    client.raise("a", "Go", "7").await;
    assert!(within("the wait ends", waiting).await.unwrap().unwrap().into_inner().exists);
}

#[tokio::test]
async fn the_deletion_of_the_task_hub_ends_a_waiting_call() {
    let server = TestServer::start().await;
    let waiting = call("add").wait(600).begin(server.addresses.http).await.unwrap();
    wait_for_queue(&server, 1).await;
    line(&server, "hub delete default --yes").await.code(0);
    let answer = within("the wait ends", waiting.answer()).await.unwrap();
    answer.is_problem(404, "its task hub was deleted");
}

#[tokio::test]
async fn a_stop_of_the_node_answers_all_waiting_requests() {
    let mut server = TestServer::start().await;
    let (http, client) = (server.addresses.http, server.client());
    let start = Request::new("PUT /orchestrations/a", json!({ "name": "Await" }));
    let mut waiting = Vec::new();
    for request in [start, call("add")].iter().cycle().take(40) {
        waiting.push(request.clone().wait(600).begin(http).await.unwrap());
    }
    wait_for_queue(&server, 20).await;
    until("the instance exists", async || client.get("a").await.is_some()).await;
    assert!(server.terminate().await.success());
    let mut locations = Vec::new();
    for request in waiting {
        let answer = request.answer().await.unwrap();
        assert_eq!(answer.status, 202, "{answer:?}");
        locations.push(answer.location);
    }
    server.restart().await;
    for location in locations {
        assert_eq!(Request::get(&location).wait(0).send(server.addresses.http).await.status, 202);
    }
}

#[tokio::test]
async fn a_call_waits_behind_a_lock_and_survives_its_caller_and_its_node() {
    let mut server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    lock_accounts(&client, &mut worker, "owner").await;
    let request = call("add").key("k1");
    let caller = request.begin(server.addresses.http).await.unwrap();
    wait_for_queue(&server, 1).await;
    drop(caller);
    worker.expect_nothing(Duration::from_millis(100)).await;
    server.kill9();
    server.restart().await;

    let (http, (_, mut worker)) = (server.addresses.http, server.client_and_worker().await);
    let unfinished = request.clone().wait(0).send(http).await;
    assert_eq!((unfinished.status, &unfinished.body["status"]), (202, &json!("waiting")));
    let queued = Request::get("/entities/@account@a").send(http).await.body["operations"].take();
    assert_eq!(
        (&queued[0]["callId"], &queued[0]["caller"]),
        (&unfinished.body["callId"], &Value::Null)
    );
    let waiting = Request::get(&unfinished.location).wait(30).begin(http).await.unwrap();
    let turn = worker.next_turn_of("owner").await;
    worker.complete_turn(&turn, vec![complete(2, "")]).await;
    let batch = worker.next_entity().await;
    assert_eq!(names(&batch), ["add"]);
    worker.complete_entity(&batch, ok(&["12"], "12")).await;

    let answer = waiting.answer().await.unwrap();
    assert_eq!((answer.status, &answer.body["output"]), (200, &json!("12")));
    assert_eq!(request.send(http).await, answer);
    for _ in 0..50 {
        assert_eq!(request.clone().wait(0).send(http).await, answer, "an answer needs no wait");
    }
    call("get").key("k1").send(http).await.is_problem(409, "another name or body");
    wait_for_queue(&server, 0).await;
}

#[tokio::test]
async fn a_bad_call_gets_an_error_that_names_the_field_and_queues_nothing() {
    let server = TestServer::start_with_args(&["--max-payload-bytes", "1KiB"]).await;
    let large =
        Request::new("POST /entities/@account@a/calls/add", json!({ "input": "1".repeat(2000) }));
    for (request, status, text) in [
        (large, 400, "limits.max_payload_bytes"),
        (call("add").key(""), 400, "Idempotency-Key: is empty"),
        (call(&"o".repeat(1001)), 400, "operation: its length"),
        (Request::new("POST /entities/account/calls/add", json!({})), 400, "@name@key"),
        (Request::get("/entities/@account@a/answers/1"), 404, "retention.idempotency_keys"),
        (Request::get("/entities/@account@a"), 404, "does not exist"),
    ] {
        request.send(server.addresses.http).await.is_problem(status, text);
    }
}

#[tokio::test]
async fn the_command_prints_the_result_or_the_error_and_continues_after_a_restart() {
    let mut server = TestServer::start().await;
    let add = "entity call @account@a add --input 5 --idempotency-key ké";
    line(&server, &format!("{add} --timeout 10ms")).await.code(8).says("--idempotency-key 'ké'");
    let failing = command(&server, &["entity", "call", "@account@a", "close"]).spawn().unwrap();
    wait_for_queue(&server, 2).await;
    server.kill9();
    server.restart_same_ports().await;

    let (_, mut worker) = server.client_and_worker().await;
    let (batch, mut result) = (worker.next_entity().await, ok(&["12"], "12"));
    assert_eq!(names(&batch), ["add", "close"]);
    let failure_details = Some(failure("Overdrawn", "pay first"));
    let failed =
        ResultType::Failure(wire::OperationResultFailure { failure_details, ..Default::default() });
    result.results.push(wire::OperationResult { result_type: Some(failed) });
    worker.complete_entity(&batch, result).await;

    assert_eq!(line(&server, add).await.code(0).out, "12\n");
    // The key means the same at both ports.
    let over_http = call("add").key("ké").send(server.addresses.http).await.body;
    assert_eq!(line(&server, &format!("{add} --output json")).await.code(0).json(), over_http);
    let failed = within("the command ends", failing.wait_with_output()).await.unwrap();
    let error = String::from_utf8(failed.stderr).unwrap();
    assert!(failed.status.code() == Some(7) && error.contains("Overdrawn: pay first"), "{error}");
    wait_for_queue(&server, 0).await;
}

#[tokio::test]
async fn a_call_with_a_large_result_changes_nothing_but_such_a_signal_counts() {
    let server = TestServer::start().await;
    let (http, large) = (server.addresses.http, "x".repeat(1_200_000));
    let signal = Request::new("POST /entities/@account@a/signals/put", json!({}));
    signal.send(http).await;
    let take = call("take").wait(0).send(http).await;
    let (client, mut worker) = server.client_and_worker().await;
    let start = wire::StartNewOrchestrationAction {
        instance_id: "effect".into(),
        name: "N".into(),
        ..Default::default()
    };
    let start = Some(wire::operation_action::OperationActionType::StartNewOrchestration(start));
    for (operations, state) in [(&["put", "take"][..], "0"), (&["put"], "1"), (&["take"], "0")] {
        let batch = worker.next_entity().await;
        assert_eq!(names(&batch), operations);
        let mut result = ok(&vec![large.as_str(); operations.len()], state);
        if operations.contains(&"take") {
            result
                .actions
                .push(wire::OperationAction { id: 1, operation_action_type: start.clone() });
        }
        worker.complete_entity(&batch, result).await;
    }
    let answer = Request::get(&take.location).send(http).await;
    assert_eq!(answer.body["failure"]["errorType"], "DurahubTooLarge");
    let entity = Request::get("/entities/@account@a").send(http).await.body;
    assert_eq!((&entity["state"], &entity["failedSignals"]), (&json!("1"), &Value::Null));
    worker.expect_nothing(Duration::from_millis(200)).await;
    assert_eq!(client.get("effect").await, None);
}

#[tokio::test]
async fn a_request_that_is_probably_not_meant_gets_a_warning() {
    let server = TestServer::start().await;
    let start = || Request::new("POST /orchestrations", json!({ "name": "Order" }));
    let of_a = |action| Request::new(&format!("POST /orchestrations/a/{action}"), json!({}));
    server.client().start("a", "Order", "").await;
    for (request, status, warning) in [
        (start().header("Prefer", "wait:1"), 201, "Prefer: the wait was ignored"),
        (start().header("Prefer", "wait=soon"), 201, "such as wait=30"),
        (start().header("Prefer", "return=representation; wait=1"), 201, "commas"),
        (call("add").wait(0).key("\"\""), 202, "only quotes"),
        (start().key(""), 201, "Idempotency-Key is empty"),
        (call("add").wait(0).header("X-Idempotency-Key", "k"), 202, "x-idempotency-key"),
        (of_a("events/e").wait(5), 204, "does not wait"),
        (of_a("terminate").key("k"), 204, "ignores Idempotency-Key"),
        (of_a("restart").key("k"), 200, "ignores Idempotency-Key"),
    ] {
        request.send(server.addresses.http).await.warns(status, warning);
    }
    assert_eq!(start().key("k").wait(0).send(server.addresses.http).await.warning, "");
}
