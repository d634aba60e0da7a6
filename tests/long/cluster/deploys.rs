//! A bad deploy and its rollback on three nodes, and the repairs of an operator beside a node of the previous version.

use std::sync::atomic::Ordering::Relaxed;

use durahub_proto::wire;
use durahub_proto::wire::OrchestrationStatus::Suspended;
use futures::future::join_all;
use futures::{StreamExt as _, stream};
use harness::actions::{complete, fail, failure, schedule_task};
use harness::nodes::{CLUSTER_LIMIT, Cluster, ClusterOptions};
use harness::rest::{Answer, Request};
use harness::server::previous_binary;
use harness::wait::until_time;
use harness::{Program, Worker, WorkerOptions};
use serde_json::{Value, json};

fn good() -> Program {
    let order =
        Program::new().orchestrator("Order", |history| match history.raised("go").is_empty() {
            false if history.result(1).is_some() => vec![complete(2, "done")],
            _ => vec![schedule_task(1, "validate", "")],
        });
    order.activity("validate", |_| Ok(String::new()))
}

fn bad() -> Program {
    let misfit = || {
        vec![schedule_task(7, "check", ""), fail(8, failure("NonDeterminismError", "not validate"))]
    };
    Program::new().orchestrator("Order", move |_| misfit()).activity("check", |_| Ok(String::new()))
}

/// Starts orders with the good version, and returns when all wait for their event.
async fn start_orders(cluster: &Cluster, ids: &[String]) {
    let client = cluster.client(1);
    let worker = good().run(&client, WorkerOptions::default());
    let begin = async |id: &String| {
        client.start(id, "Order", "").await;
        until_time(CLUSTER_LIMIT, format!("{id} is validated"), async || {
            client.history(id).await.len() >= 5
        })
        .await;
    };
    stream::iter(ids).for_each_concurrent(64, &begin).await;
    worker.stop().await;
}

async fn send(cluster: &Cluster, node: u64, route: &str, body: Value) -> Answer {
    Request::new(route, body).send(cluster.node(node).addresses.http).await
}

async fn set_hold(cluster: &Cluster) -> Result<(), Answer> {
    let answer = send(cluster, 1, "PATCH /settings", json!({ "on-nondeterminism": "hold" })).await;
    if answer.status == 204 { Ok(()) } else { Err(answer) }
}

async fn wait_until_held(cluster: &Cluster, count: usize) {
    let are_held = async || {
        let mut held = 0;
        for node in cluster.running() {
            let metrics = cluster.metrics(node).await;
            let series = metrics
                .lines()
                .find_map(|it| it.strip_prefix(r#"durahub_held_orchestrations{hub="default"} "#));
            held += series.map_or(0, |value| value.parse().unwrap());
        }
        held == count
    };
    until_time(CLUSTER_LIMIT, format!("{count} orchestrations are held"), are_held).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn thousand_held_orchestrations_complete_after_the_rollback_although_a_node_is_killed() {
    let mut cluster = Cluster::start().await;
    let (client, ids): (_, Vec<_>) =
        (cluster.client(1), (0..1000).map(|it| format!("order-{it}")).collect());
    until_time(CLUSTER_LIMIT, "the task hub holds", async || set_hold(&cluster).await).await;
    start_orders(&cluster, &ids).await;

    let bad = bad().run(&client, WorkerOptions::default());
    stream::iter(&ids).for_each_concurrent(64, |id| client.raise(id, "go", "")).await;
    wait_until_held(&cluster, ids.len()).await;
    cluster.kill9(3);
    wait_until_held(&cluster, ids.len()).await;
    let bad_counts = bad.counts.clone();
    bad.stop().await;

    let good = good().run(&cluster.client(2), WorkerOptions::default());
    wait_until_held(&cluster, 0).await;
    stream::iter(&ids)
        .for_each_concurrent(64, async |id| assert_eq!(client.output(id).await, "done"))
        .await;
    assert_eq!([&bad_counts, &good.counts].map(|it| it.activities.load(Relaxed)), [0, 0]);
}

/// Starts a cluster whose node 3 runs the previous version, and orders in all its partitions.
async fn start_mixed_cluster() -> (Cluster, Vec<String>) {
    let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
    cluster.options_mut(3).program = Some(previous_binary());
    cluster.start_members_balanced().await;
    let ids: Vec<_> = (0..16).map(|it| format!("order-{it}")).collect();
    start_orders(&cluster, &ids).await;
    (cluster, ids)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run it with: tests/run-with-tools previous_version"]
async fn nodes_hold_and_reset_beside_the_previous_version() {
    let (cluster, ids) = start_mixed_cluster().await;
    let client = cluster.client(1);
    set_hold(&cluster).await.unwrap();
    let bad = bad().run(&client, WorkerOptions::default());
    for id in &ids {
        client.raise(id, "go", "").await;
    }
    wait_until_held(&cluster, ids.len()).await;
    bad.stop().await;

    for id in &ids {
        let route = format!("POST /orchestrations/{id}/reset");
        assert_eq!(send(&cluster, 1, &route, json!({ "to": "validate" })).await.status, 204);
    }
    let good = good().run(&client, WorkerOptions::default());
    for id in &ids {
        assert_eq!(cluster.client(3).output(id).await, "done");
        assert_eq!(cluster.client(3).history(id).await, client.history(id).await);
    }
    assert_eq!(good.counts.activities.load(Relaxed), ids.len() as u64);
    assert_eq!(cluster.log_errors(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run it with: tests/run-with-tools previous_version"]
async fn jobs_and_filters_have_the_same_results_in_the_previous_version() {
    let (cluster, ids) = start_mixed_cluster().await;
    let count = async |node: u64, query: &str| {
        let route = format!("GET /count?q={}", query.replace(' ', "+"));
        send(&cluster, node, &route, Value::Null).await.body["count"].as_u64().unwrap()
    };
    let job = send(&cluster, 1, "POST /jobs", json!({ "action": "suspend", "q": "id:*-1*" })).await;
    assert_eq!(job.status, 201, "{job:?}");
    for id in ids.iter().filter(|id| id.contains("-1")) {
        cluster.client(3).wait_status(id, Suspended).await;
    }
    for node in [1, 3] {
        assert_eq!(count(node, "name:ord*").await, 16, "through node {node}");
        assert_eq!(count(node, "job:1 status:suspended").await, 7, "through node {node}");
    }
    assert_eq!(cluster.log_errors(), [""; 0]);
}

/// Lets each order fail in a turn during which an event arrives, and rewinds it. Returns how many still get their event.
async fn count_kept_events(cluster: &Cluster, ids: &[String]) -> usize {
    let (client, mut count) = (cluster.client(1), 0);
    let mut worker = Worker::connect(&client, WorkerOptions::default()).await;
    for id in ids {
        client.raise(id, "wake", "").await;
        let turn = worker.next_turn_of(id).await;
        let earlier = turn.history.raised("approved").len();
        client.raise(id, "approved", "").await;
        worker.complete_turn(&turn, vec![fail(9, failure("KeyError", "sku"))]).await;

        let rewind = wire::RewindInstanceRequest { instance_id: id.clone(), ..Default::default() };
        client.rpc().rewind_instance(rewind).await.unwrap();
        let turn = worker.next_turn_of(id).await;
        count += turn.history.raised("approved").len() - earlier;
        worker.complete_turn(&turn, Vec::new()).await;
    }
    count
}

/// R4.52
#[tokio::test(flavor = "multi_thread")]
#[ignore = "run it with: tests/run-with-tools previous_version"]
async fn rewinds_keep_the_same_events_in_the_previous_version() {
    let (mut cluster, ids) = start_mixed_cluster().await;
    let client = cluster.client(1);
    let histories = async || join_all(ids.iter().map(|id| client.history(id))).await;
    assert_eq!(count_kept_events(&cluster, &ids).await, ids.len());
    let before = histories().await;

    // Other replicas answer for the partitions that the previous version has led.
    cluster.options_mut(3).program = None;
    cluster.terminate(3).await;
    assert_eq!(histories().await, before);
    cluster.restart(3).await;
    cluster.wait_until_balanced(3).await;
    assert_eq!(histories().await, before);
    assert_eq!(cluster.log_errors(), [""; 0]);
}
