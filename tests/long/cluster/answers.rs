//! Calls of entities and events with keys, while nodes are killed, cut off, or have the previous version.
//!
//! `DURAHUB_KEYED_REQUESTS` is the number of requests in the test with kills (default 2,000).

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use durahub_proto::wire;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::operation_result::ResultType;
use harness::actions::{complete, continue_as_new};
use harness::nodes::{CLUSTER_LIMIT, Cluster, ClusterOptions};
use harness::rest::{Answer, Request};
use harness::server::previous_binary;
use harness::wait::{until_time, within_time};
use harness::{Client, Program, Worker, WorkerOptions};
use serde_json::json;

use crate::cluster::setting;

const CLIENTS: usize = 20;
/// Number of entities, and of orchestrations.
const TARGETS: u64 = 8;

/// An entity whose state lists the inputs of its operations. Each operation returns its position in this list.
fn run_batch(request: &wire::EntityRequest) -> wire::EntityBatchResult {
    let state = request.entity_state.as_ref().map_or("[]", |it| it.as_str());
    let (mut inputs, mut results): (Vec<u64>, _) =
        (serde_json::from_str(state).unwrap(), Vec::new());
    for event in harness::history::decode(&request.operation_requests) {
        let Some(EventType::EntityOperationCalled(call)) = event.event_type else {
            panic!("{event:?}")
        };
        let result = Some(inputs.len().to_string().into());
        inputs.push(call.input.unwrap().as_str().parse().unwrap());
        let success = wire::OperationResultSuccess { result, ..Default::default() };
        results.push(wire::OperationResult { result_type: Some(ResultType::Success(success)) });
    }
    wire::EntityBatchResult {
        results,
        entity_state: Some(json!(inputs).to_string().into()),
        ..Default::default()
    }
}

/// Runs the entity batches that one node sends, also after its restarts.
async fn serve_entities(client: Client) {
    loop {
        let entities = vec![wire::EntityFilter { name: "list".into() }];
        let options = WorkerOptions {
            filters: Some(wire::WorkItemFilters { entities, ..Default::default() }),
            ..Default::default()
        };
        if let Ok(mut worker) = Worker::try_connect(&client, options).await {
            while let Ok(item) = worker.next_within(Duration::from_secs(1)).await {
                let Some(item) = item else { continue };
                let Some(wire::work_item::Request::EntityRequestV2(batch)) = item.request else {
                    continue;
                };
                let result = wire::EntityBatchResult {
                    completion_token: item.completion_token,
                    ..run_batch(&batch)
                };
                // After a lost result, the server sends the batch again.
                let _ = client.rpc().complete_entity_task(result).await;
            }
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// An orchestration that lists the inputs of its events, and continues as new after a few of them.
fn collector() -> Program {
    Program::new().orchestrator("Collect", |history| {
        let mut inputs: Vec<u64> = serde_json::from_str(history.input()).unwrap();
        let new = history.raised("add");
        inputs.extend(new.iter().map(|it| it.parse::<u64>().unwrap()));
        match json!(inputs).to_string() {
            all if !history.raised("end").is_empty() => vec![complete(1, &all)],
            all if new.len() >= 10 => vec![continue_as_new(1, &all, Vec::new())],
            _ => Vec::new(),
        }
    })
}

/// Even numbers are calls, and odd ones are events.
fn request(number: u64) -> Request {
    let target = number / 2 % TARGETS;
    let request = if number.is_multiple_of(2) {
        Request::new(
            &format!("POST /entities/@list@{target}/calls/add"),
            json!({ "input": number }),
        )
    } else {
        let body = json!({ "input": number, "start": { "name": "Collect", "input": [] } });
        Request::new(&format!("POST /orchestrations/list-{target}/events/add"), body)
    };
    request.key(&format!("request {number}")).wait(2)
}

/// Repeats a request at random nodes until one of them answers it. Counts the repetitions.
async fn until_answered(
    request: &Request,
    nodes: &[SocketAddr],
    repetitions: &AtomicU64,
) -> Answer {
    loop {
        match request.try_send(nodes[fastrand::usize(..nodes.len())]).await {
            Ok(answer) if answer.status == 200 => return answer,
            Ok(answer) => assert!([202, 503, 504].contains(&answer.status), "{answer:?}"),
            Err(_) => {}
        }
        repetitions.fetch_add(1, Ordering::Relaxed);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_calls_and_events_count_once_while_nodes_are_killed() {
    let count = setting("DURAHUB_KEYED_REQUESTS", 2000);
    let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
    cluster.add_args(&["--overdue-after", "2s", "--live-worker-grace", "5s"]);
    cluster.start_nodes(1..=3).await;
    let nodes = [1, 2, 3].map(|id| cluster.node(id).addresses.http);
    let _orchestrations = [1, 2, 3].map(|id| {
        collector()
            .run(&cluster.client(id), WorkerOptions::default().serving(&["Collect"], &["none"]))
    });
    let _entities =
        tokio::task::JoinSet::from_iter([1, 2, 3].map(|id| serve_entities(cluster.client(id))));

    let (next, repetitions) = (&AtomicU64::new(0), &AtomicU64::new(0));
    let client = async |_| {
        let mut answers = Vec::new();
        while let number = next.fetch_add(1, Ordering::Relaxed)
            && number < count
        {
            let request = request(number);
            // A webhook can also arrive twice at the same time.
            let send = || {
                within_time(
                    CLUSTER_LIMIT,
                    "a request is answered",
                    until_answered(&request, &nodes, repetitions),
                )
            };
            let (first, second) = tokio::join!(send(), send());
            assert_eq!(first, second);
            answers.push((number, first));
        }
        answers
    };
    let kills = async {
        for round in 1..=4 {
            let is_due = async || next.load(Ordering::Relaxed) >= count * round / 5;
            until_time(CLUSTER_LIMIT, "the clients make progress", is_due).await;
            cluster.kill9(round % 3 + 1);
            // The node stays away for longer than an election takes, so its partitions change their leader.
            tokio::time::sleep(Duration::from_millis(2500)).await;
            cluster.restart(round % 3 + 1).await;
        }
    };
    let (answers, ()) = tokio::join!(futures::future::join_all((0..CLIENTS).map(client)), kills);
    let answers = BTreeMap::from_iter(answers.into_iter().flatten());
    assert!(repetitions.load(Ordering::Relaxed) > 0, "no kill has interrupted a request");

    let mut counted = Vec::new();
    for target in 0..TARGETS {
        let read =
            async |request: Request| until_answered(&request, &nodes, repetitions).await.body;
        let state = read(Request::get(&format!("/entities/@list@{target}"))).await["state"].take();
        let calls: Vec<u64> = serde_json::from_str(state.as_str().unwrap()).unwrap();
        for (position, number) in calls.iter().enumerate() {
            assert_eq!(answers[number].body["output"], position.to_string());
        }
        let end = json!({ "start": { "name": "Collect" } });
        read(
            Request::new(&format!("POST /orchestrations/list-{target}/events/end"), end).key("end"),
        )
        .await;
        let output =
            read(Request::get(&format!("/orchestrations/list-{target}")).wait(30)).await["output"]
                .take();
        counted.extend([calls, serde_json::from_str(output.as_str().unwrap()).unwrap()].concat());
    }
    counted.sort_unstable();
    assert_eq!(counted, Vec::from_iter(0..count));
    assert_eq!(answers.values().filter(|it| it.body["hasStarted"] == true).count() as u64, TARGETS);
    for (number, answer) in answers.iter().step_by(7) {
        assert_eq!(until_answered(&request(*number), &nodes, repetitions).await, *answer);
    }
    assert_eq!(cluster.log_errors(), [""; 0]);
}

/// A snapshot has no effects, so no notification tells a waiting request about its result.
#[tokio::test(flavor = "multi_thread")]
async fn waits_at_a_follower_end_when_it_catches_up_by_a_snapshot() {
    let options =
        ClusterOptions { partitions: 1, links: true, snapshot_every: 100, ..Default::default() };
    let mut cluster = Cluster::prepare(options).await;
    cluster
        .log_also("durahub_api::instances::waits=debug,durahub_cluster::raft::log_storage=debug");
    cluster.start_members_balanced().await;
    let leader = cluster.leader(1, 1).unwrap();
    let (follower, client) = (leader % 3 + 1, cluster.client(leader));
    let http = cluster.node(follower).addresses.http;
    client.start("order", "Order", "").await;
    let mut waiting = Vec::new();
    for request in [Request::get("/orchestrations/order").wait(600), call().wait(600)] {
        waiting.push(request.begin(http).await.unwrap());
    }
    let both_wait = async || {
        let waits = cluster.node(follower).log_lines("a call waits");
        waits.iter().any(|line| line["instance"] != waits[0]["instance"])
    };
    until_time(CLUSTER_LIMIT, "both requests wait", both_wait).await;

    let others = || (1..=3).filter(|id| *id != follower);
    cluster.links.cut(others().flat_map(|id| [(id, follower), (follower, id)]));
    let _entities = tokio::task::JoinSet::from_iter([serve_entities(client.clone())]);
    client.terminate("order", "").await;
    assert_eq!(call().wait(30).send(cluster.node(leader).addresses.http).await.status, 200);
    let before = cluster.snapshots(follower);
    let replicas = cluster.status(leader).await.groups.remove(1).replicas;
    let missed = replicas.iter().filter_map(|it| it.applied_index).max();
    let is_purged = async || {
        for _ in 0..options.snapshot_every {
            client.start("", "Filler", "").await;
        }
        others().all(|id| cluster.purged_index(id, 1) > missed)
    };
    until_time(CLUSTER_LIMIT, "the others purge entries that the follower lacks", is_purged).await;
    cluster.links.heal();
    for request in waiting {
        assert_eq!(request.answer().await.unwrap().status, 200);
    }
    assert!(cluster.snapshots(follower) > before, "the follower has caught up by the log");
}

fn call() -> Request {
    Request::new("POST /entities/@list@0/calls/add", json!({ "input": 1 })).key("k")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_replica_gets_answers_and_changes_from_the_leader() {
    let options = ClusterOptions { members: 4, partitions: 1, ..Default::default() };
    let mut cluster = Cluster::prepare(options).await;
    cluster.start_members_balanced().await;
    let replicas = cluster.status(1).await.groups.swap_remove(1).replicas;
    let outsider = (1..=4).find(|id| replicas.iter().all(|it| it.node != *id)).unwrap();
    let http = cluster.node(outsider).addresses.http;
    // The leader ends each wait of another node after 30 s, so only its notification answers this request in time.
    let waiting = call().wait(20).begin(http).await.unwrap();
    cluster.client(outsider).start("order", "Order", "").await;
    let mut changes = Vec::new();
    for read in ["/entities/@list@0", "/orchestrations/order"].map(Request::get) {
        changes.push(read.after(&read.send(http).await, 20).begin(http).await.unwrap());
    }
    assert_eq!(call().wait(1).send(http).await.status, 202);
    cluster.client(outsider).suspend("order").await;
    let _entities = tokio::task::JoinSet::from_iter([serve_entities(cluster.client(outsider))]);
    assert_eq!(waiting.answer().await.unwrap().body["output"], "0");
    for change in changes {
        assert_eq!(change.answer().await.unwrap().status, 200);
    }
}

/// R10.9
#[tokio::test(flavor = "multi_thread")]
#[ignore = "run it with: tests/run-with-tools previous_version"]
async fn keys_and_waits_work_beside_the_previous_version() {
    let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
    cluster.options_mut(3).program = Some(previous_binary());
    cluster.start_members_balanced().await;
    let (client, http) = (cluster.client(1), cluster.node(1).addresses.http);
    let is_announced = async || {
        client.rpc().hello(()).await.unwrap().metadata().contains_key("durahub-idempotency-keys")
    };
    until_time(CLUSTER_LIMIT, "keys are announced", is_announced).await;
    // Without the key, only the first request would start the orchestration.
    for node in [1, 3] {
        let answer = request(1).send(cluster.node(node).addresses.http).await;
        assert_eq!(answer.body["hasStarted"], true, "through node {node}");
    }
    let _orchestrations =
        collector().run(&client, WorkerOptions::default().serving(&["Collect"], &["none"]));
    for id in (0..8).map(|number| format!("old-{number}")) {
        client.start(&id, "Collect", "[]").await;
        let waiting =
            Request::get(&format!("/orchestrations/{id}")).wait(30).begin(http).await.unwrap();
        client.raise(&id, "end", "").await;
        assert_eq!(waiting.answer().await.unwrap().body["output"], "[]");
    }
    assert_eq!(cluster.log_errors(), [""; 0]);
}

/// Returns whether the cluster uses each feature of command set 11. `id` names new instances.
async fn used_features(cluster: &Cluster, id: &str) -> [bool; 10] {
    let client = cluster.client(1);
    let send = async |route: String, body| {
        Request::new(&route, body).key("k").send(cluster.node(1).addresses.http).await
    };
    let start =
        async || send(format!("PUT /orchestrations/{id}"), json!({ "name": "Order" })).await;
    let event = async |input| {
        send(format!("POST /orchestrations/{id}/events/e"), json!({ "input": input })).await
    };
    start().await;
    event("[1]").await;
    let compares_values = event("[ 1 ]").await.status == 204;
    for _ in 0..3 {
        client.raise(id, "large", &"7".repeat(900_000)).await;
    }
    let reasons = send(format!("GET /orchestrations/{id}/waiting"), json!({})).await;
    let has_backlog = reasons.body.to_string().contains("backlog");

    // A wait for a change needs no new command.
    let read = Request::get(&format!("/orchestrations/{id}"));
    let http = cluster.node(2).addresses.http;
    let change = read.after(&read.send(http).await, 600).begin(http).await.unwrap();
    client.terminate(id, "").await;
    assert_eq!(change.answer().await.unwrap().body["status"], "terminated");

    send(format!("DELETE /orchestrations/{id}"), json!({})).await;
    let stores_starts = start().await.status == 200;
    let if_missing = json!({ "start": { "name": "Order", "onlyIfMissing": true } });
    let has_option =
        send(format!("POST /orchestrations/{id}-2/events/e"), if_missing).await.status == 200;
    let signal = format!("POST /entities/@e@{}/signals/add", id.repeat(200));
    let has_long_ids = send(signal, json!({})).await.status == 204;
    let rule = send("PATCH /settings".to_owned(), json!({ "keep-entity:chat": "1d" })).await;
    let handler = send(
        "PATCH /settings".to_owned(),
        json!({ "on-cancel:x": "undo", "undoes:on-cancel:x": "no" }),
    )
    .await;
    let deadline =
        send("PUT /limits/orchestration/x".to_owned(), json!({ "deadlineMilliseconds": 1000 }))
            .await;
    let job = send("POST /jobs".to_owned(), json!({ "action": "cancel", "q": "name:x" })).await;
    client.start(&format!("{id}-3"), "Order", "").await;
    let cancel = send(format!("POST /orchestrations/{id}-3/cancel"), json!({})).await;
    let [rule, handler, deadline, job, cancel] =
        [rule, handler, deadline, job, cancel].map(|it| it.status < 300);
    [
        compares_values,
        has_backlog,
        stores_starts,
        has_option,
        has_long_ids,
        rule,
        handler,
        deadline,
        job,
        cancel,
    ]
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run it with: tests/run-with-tools previous_version"]
async fn backlogs_and_keys_of_starts_work_beside_the_previous_version() {
    let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
    cluster.options_mut(3).program = Some(previous_binary());
    cluster.start_members_balanced().await;
    let body = json!({ "input": "[ 1 ]", "start": { "name": "Order", "input": "{ }" } });
    let old_event = Request::new("POST /orchestrations/old/events/e", body).key("\"quoted\"");
    let has_started = async |cluster: &Cluster, node| {
        old_event.send(cluster.node(node).addresses.http).await.body["hasStarted"] == true
    };
    for node in [3, 1] {
        until_time(CLUSTER_LIMIT, "the node knows keys", async || {
            has_started(&cluster, node).await
        })
        .await;
    }
    // These instances have leaders of both versions.
    for id in ["a", "b", "c", "d"] {
        assert_eq!(used_features(&cluster, id).await, [true; 10]);
    }
    assert_eq!(cluster.log_errors(), [""; 0]);
}
