//! A node is lost while a worker runs an activity. The activity is sent again only when it is overdue.

use std::time::{Duration, Instant};

use durahub_proto::wire;
use wire::operation_result::ResultType;

use crate::cluster::feeds::{partition_of, spread};
use crate::cluster::moves::move_all;
use harness::actions::{complete, failure, schedule_task};
use harness::nodes::{CLUSTER_LIMIT, Cluster, ClusterOptions};
use harness::rest::Request;
use harness::server::previous_binary;
use harness::{Activity, Worker, WorkerOptions};
use serde_json::json;

/// Longer than the grace period of a lost worker, and than the interval of the search for overdue items.
const QUIET: Duration = Duration::from_secs(5);

async fn start(change: impl FnOnce(&mut Cluster)) -> Cluster {
    let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
    change(&mut cluster);
    cluster.start_members_balanced().await;
    cluster
}

async fn start_with_short_times() -> Cluster {
    start(|it| it.add_args(&["--overdue-after=1s"])).await
}

/// Returns the leader of an instance, and the two other nodes.
fn nodes_of(cluster: &Cluster, id: &str) -> [u64; 3] {
    let leader = cluster.leader(1, partition_of(id)).unwrap();
    [leader, leader % 3 + 1, (leader + 1) % 3 + 1]
}

async fn named_worker(cluster: &Cluster, node: u64) -> Worker {
    let options = WorkerOptions { worker_id: Some("w".into()), ..Default::default() };
    Worker::connect(&cluster.client(node), options).await
}

async fn begin_activity(cluster: &Cluster, worker: &mut Worker, id: &str) -> Activity {
    cluster.client(1).start(id, "Order", "").await;
    let turn = worker.next_turn_of(id).await;
    worker.complete_turn(&turn, vec![schedule_task(1, "Charge", "")]).await;
    worker.next_activity().await
}

async fn finish(worker: &mut Worker, activity: &Activity) {
    worker.complete_activity(activity, "once").await;
    let turn = worker.next_turn_of(activity.instance()).await;
    assert_eq!(turn.history.result(1), Some(Ok("once".into())));
    worker.complete_turn(&turn, vec![complete(2, "")]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_leader_sends_an_activity_again_after_three_times_its_usual_run() {
    let mut cluster = start_with_short_times().await;
    let [leader, gateway, _] = nodes_of(&cluster, "a");
    let mut worker = named_worker(&cluster, gateway).await;
    let usual = begin_activity(&cluster, &mut worker, "usual").await;
    worker.expect_nothing(Duration::from_secs(3)).await;
    finish(&mut worker, &usual).await;

    let before = Instant::now();
    let first = begin_activity(&cluster, &mut worker, "a").await;
    worker.expect_nothing(Duration::from_secs(2)).await;
    cluster.kill9(leader);
    let again = worker.next_within(CLUSTER_LIMIT).await.unwrap();
    assert!(again.is_some() && before.elapsed() > Duration::from_secs(9), "{:?}", before.elapsed());
    finish(&mut worker, &first).await;
}

/// R4.31: the only worker with a new activity loses its stream together with the leader that has seen its results.
#[tokio::test(flavor = "multi_thread")]
async fn new_leader_lets_a_name_wait_for_the_worker_of_the_lost_node() {
    let mut cluster = start(|_| ()).await;
    let [leader, gateway, _] = nodes_of(&cluster, "a");
    let mut new = named_worker(&cluster, leader).await;
    let usual = begin_activity(&cluster, &mut new, "usual").await;
    finish(&mut new, &usual).await;
    let mut old = Worker::connect(&cluster.client(gateway), WorkerOptions::default()).await;
    cluster.kill9(leader);

    cluster.client(gateway).start("a", "Order", "").await;
    let turn = old.next_turn_of("a").await;
    old.complete_turn(&turn, vec![schedule_task(1, "Charge", "")]).await;
    let refused = old.next_activity().await;
    old.fail_activity(&refused, failure("ActivityTaskNotFound", "")).await;
    old.expect_nothing(Duration::from_secs(1)).await;
    old.drop_stream();
    let mut new = named_worker(&cluster, gateway).await;
    let activity = new.next_activity().await;
    finish(&mut new, &activity).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn loss_of_any_node_may_have_cost_a_result_but_a_drain_has_not() {
    let mut cluster = start_with_short_times().await;
    let [leader, other, _] = nodes_of(&cluster, "a");
    let mut worker = named_worker(&cluster, leader).await;
    let usual = begin_activity(&cluster, &mut worker, "usual").await;
    finish(&mut worker, &usual).await;
    begin_activity(&cluster, &mut worker, "a").await;
    cluster.terminate(other).await;
    worker.expect_nothing(QUIET).await;

    cluster.restart(other).await;
    cluster.wait_until_balanced(3).await;
    let bystander = nodes_of(&cluster, "a")[1..].iter().copied().find(|node| *node != leader);
    cluster.kill9(bystander.unwrap());
    assert_eq!(worker.next_activity().await.instance(), "a");
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_keeps_its_activities_when_it_moves_from_a_lost_node_to_another() {
    let mut cluster = start(|_| ()).await;
    let mut worker = named_worker(&cluster, 1).await;
    // Node 1 leads some of their partitions.
    let mut activities = Vec::new();
    for id in spread("a", 1) {
        activities.push(begin_activity(&cluster, &mut worker, &id).await);
    }
    let mut moved = named_worker(&cluster, 2).await;
    moved.expect_nothing(Duration::from_secs(2)).await;
    cluster.kill9(1);
    moved.expect_nothing(2 * QUIET).await;
    for activity in &activities {
        finish(&mut moved, activity).await;
    }
}

/// Fails a new signal of an entity. Returns the number of failed signals that the entity has recorded.
async fn fail_signal(cluster: &Cluster, worker: &mut Worker, entity: &str) -> Option<u64> {
    let request = wire::SignalEntityRequest {
        instance_id: entity.into(),
        name: "bad".into(),
        ..Default::default()
    };
    cluster.client(1).rpc().signal_entity(request).await.unwrap();
    let failed = wire::OperationResultFailure {
        failure_details: Some(failure("Oops", "no")),
        ..Default::default()
    };
    let results = vec![wire::OperationResult { result_type: Some(ResultType::Failure(failed)) }];
    let result =
        wire::EntityBatchResult { results, entity_state: Some("1".into()), ..Default::default() };
    let batch = worker.next_entity().await;
    worker.complete_entity(&batch, result).await;
    let path = format!("/api/v1/hubs/default/entities/{entity}");
    let (status, body) = cluster.node(1).http_get(&path).await.unwrap();
    assert_eq!(status, 200, "{body}");
    serde_json::from_str::<serde_json::Value>(&body).unwrap()["failedSignals"]["count"].as_u64()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run it with: tests/run-with-tools previous_version"]
async fn nodes_share_leases_and_failed_signals_with_the_previous_version() {
    let cluster = start(|it| it.options_mut(3).program = Some(previous_binary())).await;
    let mut worker = named_worker(&cluster, 1).await;
    let activity = begin_activity(&cluster, &mut worker, "a").await;
    (0..3).for_each(|_| move_all(&cluster));
    worker.expect_nothing(QUIET).await;
    finish(&mut worker, &activity).await;

    let limit = Request::new("PUT /limits/activity/a", json!({ "leaseMilliseconds": 5000 }));
    assert_eq!(limit.send(cluster.node(1).addresses.http).await.status, 204);
    for entity in spread("@a@", 1) {
        assert_eq!(fail_signal(&cluster, &mut worker, &entity).await, Some(1));
    }
    assert_eq!(cluster.log_errors(), [""; 0]);
}
