//! The command `durahub worker`, and what `durahub instance get` says about workers.

use serde_json::json;

use crate::commands::run;
use harness::actions::{create_timer, fail, failure, schedule_task, start_child};
use harness::{TestServer, Worker, WorkerOptions, wait};

/// Repeats `durahub instance get` until the first reason why the instance waits contains a text.
pub(super) async fn until_waiting(server: &TestServer, id: &str, text: &str) {
    let line = ["instance", "get", id, "--output", "json"];
    let reason = async || {
        let shown = run(server, &line).await.code(0).json()["waitingFor"][0]["text"].clone();
        if shown.as_str().is_some_and(|shown| shown.contains(text)) { Ok(()) } else { Err(shown) }
    };
    wait::until(format!("{id} waits for {text:?}"), reason).await;
}

#[tokio::test]
async fn workers_and_work_without_a_worker_are_listed() {
    let server = TestServer::start().await;
    let client = server.client();
    let none = run(&server, &["worker", "list"]).await.code(0).out;
    assert_eq!(none, "no worker is connected to task hub default\n");

    client.start("a", "Order", "").await;
    until_waiting(&server, "a", "No worker is connected to task hub default.").await;
    let options = WorkerOptions {
        worker_id: Some("worker-a".into()),
        activities: 7,
        ..WorkerOptions::default().serving(&["Order"], &["Charge"])
    };
    let mut worker = Worker::connect(&client, options).await;
    let turn = worker.next_turn().await;
    until_waiting(&server, "a", "worker-a (node 1) has been executing the next turn").await;
    let actions = vec![schedule_task(1, "Charge", ""), schedule_task(2, "Ship", "")];
    worker.complete_turn(&turn, actions).await;
    let activity = worker.next_activity().await;
    until_waiting(&server, "a", "worker-a (node 1) has been executing activity Charge").await;

    let list = run(&server, &["worker", "list", "--output", "json"]).await.code(0).json();
    let [worker_a] = &list["workers"].as_array().unwrap()[..] else { panic!("{list}") };
    assert_eq!((&worker_a["name"], &worker_a["node"]), (&json!("worker-a"), &json!(1)));
    assert_eq!(worker_a["activities"], json!({ "used": 1, "total": 7, "names": ["Charge"] }));
    assert_eq!(worker_a["entities"]["names"], json!([]));
    assert!(worker_a["address"].as_str().unwrap().starts_with("127.0.0.1:"), "{list}");
    let [ship] = &list["unclaimedWork"].as_array().unwrap()[..] else { panic!("{list}") };
    assert_eq!(
        (&ship["kind"], &ship["name"], &ship["waiting"]),
        (&json!("activity"), &json!("ship"), &json!(1))
    );
    let table = run(&server, &["worker", "list"]).await.code(0).out;
    assert!(table.contains("worker-a") && table.contains("1/7"), "{table}");
    assert!(table.contains("no connected worker accepts"), "{table}");

    worker.complete_activity(&activity, "paid").await;
    let turn = worker.next_turn().await;
    worker.complete_turn(&turn, Vec::new()).await;
    until_waiting(&server, "a", "Activity Ship has waited for a worker").await;
    let shown = run(&server, &["instance", "get", "a"]).await.code(0).out;
    assert!(shown.contains("No connected worker handles this name."), "{shown}");
}

#[tokio::test]
async fn an_instance_names_the_timer_event_or_child_that_it_waits_for() {
    let server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    let mut turn_of = async |id: &str, actions| {
        client.start(id, "Order", "").await;
        let turn = worker.next_turn_of(id).await;
        worker.complete_turn(&turn, actions).await;
    };
    turn_of("event", Vec::new()).await;
    turn_of("timer", vec![create_timer(1, std::time::Duration::from_secs(7000))]).await;
    turn_of("parent", vec![start_child(1, "event-2", "Child", "")]).await;
    until_waiting(&server, "event", "Waiting for an external event.").await;
    until_waiting(&server, "timer", ", in 1").await;
    until_waiting(&server, "parent", "Waiting for child Child event-2.").await;
    run(&server, &["instance", "suspend", "event", "--reason", "lunch"]).await.code(0);
    until_waiting(&server, "event", "Reason: lunch.").await;
    let later = ["instance", "start", "Order", "--id", "later", "--at", "5h"];
    run(&server, &later).await.code(0);
    until_waiting(&server, "later", "Starts at ").await;
}

#[tokio::test]
async fn an_instance_says_that_workers_have_refused_it() {
    let server = TestServer::start().await;
    let mut worker = Worker::connect(&server.client(), WorkerOptions::default()).await;
    server.client().start("a", "Order", "").await;
    // The delay after a refusal doubles, so the command soon runs within one delay.
    let refuse = async {
        loop {
            let turn = worker.next_turn().await;
            worker.abandon_turn(&turn).await;
        }
    };
    let explain = async {
        until_waiting(&server, "a", "Workers have returned it without a result").await;
        until_waiting(&server, "a", "Your code may have run").await;
    };
    tokio::select! {
        () = refuse => {}
        () = explain => {}
    }
}

#[tokio::test]
async fn the_log_says_once_that_a_worker_does_not_know_a_name() {
    let server = TestServer::start().await;
    let mut worker = Worker::connect(&server.client(), WorkerOptions::default()).await;
    let unknown = "OrchestratorNotRegisteredError";
    for (id, error_type) in [("a", "KeyError"), ("b", unknown), ("c", unknown)] {
        server.client().start(id, "Order", "").await;
        let turn = worker.next_turn().await;
        worker.complete_turn(&turn, vec![fail(1, failure(error_type, ""))]).await;
    }
    worker.drop_stream();
    server.wait_for_log("worker disconnected").await;
    let log = server.log();
    let warnings: Vec<_> =
        log.lines().filter(|it| it.contains("no connected worker knows its name")).collect();
    assert!(matches!(warnings[..], [line] if line.contains(r#""instance":"b""#)), "{log}");
    assert!(!log.contains(r#""entities":0"#), "a worker without a limit serves entities: {log}");
}

#[tokio::test]
async fn an_instance_names_its_newest_timer_and_an_event_that_no_step_has_followed() {
    let server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    let timer =
        |id, hours: u64| vec![create_timer(id, std::time::Duration::from_secs(hours * 3600))];
    client.start("a", "Order", "").await;
    let turn = worker.next_turn().await;
    worker.complete_turn(&turn, timer(1, 1)).await;
    for (event, actions) in [("paid", timer(2, 49)), ("aproval", Vec::new())] {
        assert!(!run(&server, &["instance", "get", "a"]).await.code(0).out.contains("no step"));
        client.raise("a", event, "1").await;
        let turn = worker.next_turn().await;
        worker.complete_turn(&turn, actions).await;
    }
    until_waiting(&server, "a", "in 2 days; the code may no longer wait for older ones.").await;
    until_waiting(&server, "a", "The last event was aproval, and no step has followed it.").await;
    let (_, page) = server.http_get("/hubs/default/orchestrations/a").await.unwrap();
    assert!(page.contains("no step has followed it") && page.contains("Raise paid"), "{page}");
    assert!(!page.contains("Raise aproval"), "{page}");
}

/// R10.16.
#[tokio::test]
async fn a_header_gives_a_go_worker_only_the_kinds_that_it_names() {
    let server = TestServer::start().await;
    let client = server.client().with_user_agent("grpc-go/1.56.3");
    let open = async |names: &str| {
        let mut request = tonic::Request::new(durahub_proto::wire::GetWorkItemsRequest::default());
        request.metadata_mut().insert("durahub-names", names.parse().unwrap());
        client.rpc().get_work_items(request).await
    };
    assert_eq!(open("activites=charge").await.unwrap_err().code(), tonic::Code::InvalidArgument);
    server.wait_for_log("did you mean activities?").await;
    let _stream = open("activities=charge").await.unwrap();
    let slots = super::rest(&server, "/workers").await["items"][0]["slots"].take();
    let names = serde_json::json!([slots["orchestrator"]["names"], slots["activity"]["names"]]);
    assert_eq!(names, serde_json::json!([[], ["charge"]]));
}

/// R10.17
#[tokio::test]
async fn a_header_can_accept_the_names_that_no_other_worker_has_stated() {
    let server = TestServer::start_with_args(&["--ephemeral"]).await;
    let client = server.client();
    let mut request = tonic::Request::new(durahub_proto::wire::GetWorkItemsRequest::default());
    request
        .metadata_mut()
        .insert("durahub-names", "activities=charge; unknown=accept".parse().unwrap());
    let mut old = client.rpc().get_work_items(request).await.unwrap().into_inner();
    let options = harness::WorkerOptions { activities: 1, ..Default::default() };
    let mut new = harness::Worker::connect(&client, options.serving(&["Order"], &["insure"])).await;
    server.advance_time("11s");

    client.start("a", "Order", "").await;
    let steps = (1..).zip(["insure", "insure", "insrue", "charge"]);
    let turn = new.next_turn().await;
    new.complete_turn(
        &turn,
        steps.map(|(id, name)| harness::actions::schedule_task(id, name, "")).collect(),
    )
    .await;
    let mut names = Vec::new();
    while names.len() < 2 {
        let item = harness::wait::within("an activity", old.message()).await.unwrap().unwrap();
        if let Some(durahub_proto::wire::work_item::Request::ActivityRequest(it)) = item.request {
            names.push(it.name);
        }
    }
    names.sort();
    assert_eq!(names, ["charge", "insrue"]);
}
