//! Events that count once, and events that start their orchestration.

use durahub_proto::wire;
use durahub_proto::wire::OrchestrationStatus::Running;
use harness::actions::{complete, continue_as_new};
use harness::rest::Request;
use harness::wait::{until, within};
use harness::{Client, Program, TestServer, WorkerOptions};
use serde_json::json;
use tonic::{Code, Status};

use super::backups::{back_up, text};
use super::{greeter, line, run};

/// An event that starts the orchestrator `Cart`.
fn add(cart: &str, item: usize) -> Request {
    let body = json!({ "input": item, "start": { "name": "Cart", "input": "\"ann\"" } });
    Request::new(&format!("POST /orchestrations/{cart}/events/add"), body)
}

async fn raise(client: &Client, id: &str, headers: &[(&'static str, &str)]) -> Result<(), Status> {
    let event = wire::RaiseEventRequest {
        instance_id: id.into(),
        name: "paid".into(),
        input: Some("1".into()),
    };
    let mut request = tonic::Request::new(event);
    for (name, value) in headers {
        request.metadata_mut().insert(*name, value.parse().unwrap());
    }
    client.rpc().raise_event(request).await.map(drop)
}

/// R10.9
#[tokio::test]
async fn an_event_with_a_key_counts_once_at_both_ports_and_after_a_restore_into_other_partitions() {
    let (server, directory) = (TestServer::start().await, tempfile::tempdir().unwrap());
    let paid = |input: u32| {
        Request::new("POST /orchestrations/a/events/paid", json!({ "input": input })).key("k")
    };
    let repeat = async |server: &TestServer| {
        assert_eq!(paid(1).send(server.addresses.http).await.status, 204);
        raise(&server.client(), "a", &[("idempotency-key", "k")]).await.unwrap();
        line(server, "instance raise a paid --input 1 --idempotency-key k").await.code(0);
        paid(2).send(server.addresses.http).await.is_problem(409, "another name or body");
    };
    paid(1).send(server.addresses.http).await.is_problem(404, "not found");
    server.client().start("a", "Order", "").await;
    repeat(&server).await;
    let call = Request::new("POST /entities/@e@1/calls/add", json!({})).key("k").wait(0);
    let queued = call.send(server.addresses.http).await;
    back_up(&server, directory.path()).await;

    let args = vec!["--partitions=3".to_owned()];
    let mut restored =
        TestServer::prepare(harness::server::ServerOptions { args, ..Default::default() });
    let data = restored.data_dir();
    run(
        &server,
        &[
            "restore",
            "--from",
            text(directory.path()),
            "--data-dir",
            text(&data),
            "--repartition",
            "3",
        ],
    )
    .await
    .code(0);
    restored.launch();
    restored.wait_until_ready().await;
    repeat(&restored).await;
    assert_eq!(call.send(restored.addresses.http).await, queued);
    let entity = Request::get("/entities/@e@1").send(restored.addresses.http).await.body;
    assert_eq!(entity["entity"]["waitingOperations"], 1);
    let (client, mut worker) = restored.client_and_worker().await;
    let turn = loop {
        if let Some(wire::work_item::Request::OrchestratorRequest(turn)) =
            worker.next().await.request
        {
            break harness::History::of(&turn);
        }
    };
    assert_eq!(turn.raised("paid"), ["1"]);

    client.terminate("a", "").await;
    let ids = wire::InstanceBatch { instance_ids: vec!["a".into()] };
    let at_once = wire::SkipGracefulOrchestrationTerminationsRequest {
        instance_batch: Some(ids),
        reason: None,
    };
    client.rpc().skip_graceful_orchestration_terminations(at_once).await.unwrap();
    repeat(&restored).await;
    raise(&client, "a", &[("idempotency-key", "new")]).await.expect("R2.43");
    line(&restored, "instance raise a paid --idempotency-key newer")
        .await
        .code(9)
        .says("already ended");
}

/// R10.9
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn at_the_limit_a_new_key_is_refused_until_an_old_one_has_expired() {
    let server =
        TestServer::start_with_args(&["--partitions", "1", "--max-idempotency-keys", "2"]).await;
    let client = server.client();
    client.start("a", "Order", "").await;
    let key = |key| [("idempotency-key", key)];
    raise(&client, "a", &key("long")).await.unwrap();
    raise(&client, "a", &[("idempotency-key", "short"), ("durahub-key-seconds", "1")])
        .await
        .unwrap();
    until("the short key has expired", async || raise(&client, "a", &key("third")).await.is_ok())
        .await;

    let refusal = raise(&client, "a", &key("fourth")).await.unwrap_err();
    assert!(
        refusal.code() == Code::ResourceExhausted
            && refusal.message().contains("limits.max_idempotency_keys")
    );
    assert!(refusal.metadata().contains_key("durahub-key-refused"), "{refusal:?}");
    raise(&client, "a", &key("long")).await.unwrap();
    raise(&client, "a", &[]).await.unwrap();
    let (_, mut worker) = server.client_and_worker().await;
    assert_eq!(worker.next_turn().await.history.raised("paid").len(), 4);
    line(&server, "hub create other").await.code(0);
    line(&server, "instance raise a paid --idempotency-key k --start Order --task-hub other")
        .await
        .code(0);
}

#[tokio::test(flavor = "multi_thread")]
async fn simultaneous_events_start_one_run_which_receives_all_of_them() {
    let server = TestServer::start().await;
    let _worker = Program::new()
        .orchestrator("Cart", |history| {
            let mut items: Vec<usize> =
                history.raised("add").iter().map(|it| it.parse().unwrap()).collect();
            items.sort_unstable();
            Vec::from_iter((items.len() == 100).then(|| complete(1, &json!(items).to_string())))
        })
        .run(&server.client(), WorkerOptions::default());
    let events = (0..100).map(async |item| add("cart", item).send(server.addresses.http).await);
    let answers = futures::future::join_all(events).await;
    assert!(answers.iter().all(|it| it.status == 200), "{answers:?}");
    assert_eq!(answers.iter().filter(|it| it.body["hasStarted"] == true).count(), 1);
    assert_eq!(server.client().output("cart").await, json!(Vec::from_iter(0..100)).to_string());
}

#[tokio::test]
async fn an_unseen_event_starts_the_next_run_and_a_waiting_client_gets_the_result_of_the_first() {
    let server = TestServer::start().await;
    let (http, (client, mut worker)) = (server.addresses.http, server.client_and_worker().await);
    // The next run needs the permit of the first.
    line(&server, "hub rule default --orchestration Cart --concurrent 1").await.code(0);
    // This wait begins before the instance exists.
    let over_grpc = tokio::spawn(async move { client.output("cart").await });
    line(&server, "instance get cart").await.code(3);
    add("cart", 1).send(http).await;
    let first = worker.next_turn().await;
    let over_http = Request::get("/orchestrations/cart").wait(30).begin(http).await.unwrap();
    assert_eq!(add("cart", 2).key("k").send(http).await.body["hasStarted"], false);
    // Nothing shows that a wait has begun. This one begins later than the other two, and lasts a second.
    Request::get("/orchestrations/cart").wait(1).send(http).await;
    worker.complete_turn(&first, vec![complete(1, "one")]).await;
    assert_eq!(over_http.answer().await.unwrap().body["output"], "one");
    assert_eq!(within("the wait ends", over_grpc).await.unwrap(), "one");

    assert_eq!(add("cart", 2).key("k").send(http).await.body["hasStarted"], false);
    let second = worker.next_turn().await;
    assert_eq!(
        (second.history.input(), second.history.raised("add")),
        ("\"ann\"", vec!["2".to_owned()])
    );
    worker.complete_turn(&second, vec![complete(1, "two")]).await;
    assert_eq!(server.client().output("cart").await, "two");
    let executions = Request::get("/orchestrations/cart/executions").send(http).await.body;
    assert_eq!(executions["items"].as_array().unwrap().len(), 2);
    add("other", 3).send(http).await;
    worker.next_turn_of("other").await;
}

#[tokio::test]
async fn a_cancelled_instance_returns_only_with_the_option() {
    let server = TestServer::start().await;
    let (client, _worker) = (server.client(), greeter(&server));
    let renew = "instance raise plan Renew --start Await --start-input 1 --tag a=b";
    assert_eq!(
        line(&server, renew).await.code(0).out,
        "plan: the event has started the instance\n"
    );
    client.wait_status("plan", Running).await;
    client.terminate("plan", "").await;
    client.wait("plan").await;
    for refused in [renew.to_owned(), format!("{renew} --replace failed")] {
        line(&server, &refused)
            .await
            .code(9)
            .says("status Terminated; to begin a new instance anyway");
    }
    line(&server, &format!("{renew} --replace running")).await.code(4).says("start.replace: ");
    let nameless =
        Request::new("POST /orchestrations/plan/events/a", json!({ "start": { "name": "" } }));
    nameless.send(server.addresses.http).await.is_problem(400, "start.name: is empty");
    let sent =
        line(&server, &format!("{renew} --replace terminated --output json")).await.code(0).json();
    assert_eq!(sent, json!({ "instanceId": "plan", "hasStarted": true }));
    assert_eq!(client.wait_status("plan", Running).await.tags["a"], "b");
}

#[tokio::test]
async fn a_late_event_starts_no_ended_instance_with_only_if_missing() {
    let server = TestServer::start().await;
    let (http, _worker) = (server.addresses.http, greeter(&server));
    let send = async |start| {
        Request::new("POST /orchestrations/a/events/Go", json!({ "input": 7, "start": start }))
            .send(http)
            .await
    };
    let start = json!({ "name": "Await", "onlyIfMissing": true });
    assert_eq!(send(start.clone()).await.body["hasStarted"], true);
    assert_eq!(server.client().output("a").await, "7");
    assert_eq!(send(start).await.body["reason"], "INSTANCE_ENDED");
    line(&server, "instance raise a Go --start Await --only-if-missing").await.code(9);
    let contradiction = json!({ "name": "Await", "onlyIfMissing": true, "replace": ["failed"] });
    send(contradiction).await.is_problem(400, "start.onlyIfMissing: ");

    assert!(line(&server, "instance steps a").await.out.contains("delivered"));
    assert!(!line(&server, "instance steps a --output json").await.out.contains("delivered"));
}

#[tokio::test]
async fn a_new_run_says_how_many_undelivered_events_it_drops() {
    let server = TestServer::start().await;
    for item in 0..3 {
        add("a", item).send(server.addresses.http).await;
    }
    server.client().terminate("a", "").await;
    let body = json!({ "start": { "name": "Cart", "replace": ["terminated"] } });
    let request = Request::new("POST /orchestrations/a/events/add", body).key("k");
    request.send(server.addresses.http).await.warns(200, "dropped 3 events");
    let repetition = "instance raise a add --start Cart --replace terminated --idempotency-key k";
    line(&server, repetition).await.code(0).says("dropped 3 events");
}

#[tokio::test]
async fn retention_deletes_an_earlier_run_while_the_next_one_runs() {
    let server = TestServer::start().await;
    let _worker = greeter(&server);
    line(&server, "instance raise a Go --start Await --input 7").await.code(0);
    let first = server.client().wait("a").await.execution_id.unwrap();
    line(&server, "instance raise a Other --start Await").await.code(0);
    let history = Request::get(&format!("/orchestrations/a/history?execution={}", first.as_str()));
    assert_eq!(history.send(server.addresses.http).await.status, 200);
    line(&server, "hub set default --keep-completed 1s").await.code(0);
    until("the first run expires", async || {
        history.send(server.addresses.http).await.status == 404
    })
    .await;
    server.client().wait_status("a", Running).await;
}

#[tokio::test]
async fn a_frozen_task_hub_asks_for_a_repetition() {
    let server = TestServer::start().await;
    line(&server, "hub freeze default").await.code(0);
    let refusal = add("a", 1).send(server.addresses.http).await;
    assert_eq!((refusal.status, refusal.retry_after.as_str()), (503, "1"));
    assert_eq!(refusal.body["reason"], "TASK_HUB_FROZEN");
}

/// R4.52a
#[tokio::test]
async fn a_backlog_is_explained_and_survives_a_crash() {
    let mut server = TestServer::start().await;
    server.client().start("a", "Inbox", "").await;
    for _ in 0..6 {
        server.client().raise("a", "hook", &"7".repeat(900_000)).await;
    }
    assert!(line(&server, "instance get a").await.out.contains("4 events wait in the backlog"));
    server.kill9();
    server.restart().await;
    let (_, mut worker) = server.client_and_worker().await;
    for count in [2, 1, 1, 1, 1, 0] {
        let turn = worker.next_turn().await;
        assert_eq!(turn.history.raised("hook").len(), count);
        worker.complete_turn(&turn, vec![continue_as_new(1, "", Vec::new())]).await;
    }
}
