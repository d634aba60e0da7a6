//! The behaviour of a cluster while a member is missing, or has the previous version (S20).

use std::process::Command;

use durahub_engine::command::{BASELINE_COMMAND_SET, COMMAND_SET};
use harness::actions::{complete, continue_as_new, fail, failure, schedule_task, start_child};
use harness::nodes::{CLUSTER_LIMIT, Cluster, ClusterOptions};
use harness::rest::{Answer, Request};
use harness::server::previous_binary;
use harness::wait::{output, until_time};
use harness::{TestServer, Worker, WorkerOptions};
use serde_json::{Value, json};

async fn send(node: &TestServer, route: &str, body: Value) -> Answer {
    Request::new(route, body).send(node.addresses.http).await
}

/// Cancels, and the keys of starts, need command set 11. A rule for unawaited activities needs set 12.
async fn assert_has_baseline(node: &TestServer) {
    let rule = send(node, "PUT /limits/orchestration/Payout", json!({ "once": true })).await;
    assert_eq!(rule.status, 204, "{rule:?}");
    let start = Request::new("PUT /orchestrations/order", json!({ "name": "Order" })).key("k");
    assert_eq!(start.send(node.addresses.http).await.status, 201);
    let cancel = send(node, "POST /orchestrations/order/cancel", json!({})).await;
    assert_eq!(cancel.status, 204, "{cancel:?}");
    node.client().wait("order").await;
    assert_eq!(send(node, "DELETE /orchestrations/order", json!({})).await.status, 204);
    start.send(node.addresses.http).await.warns(200, "an earlier request");
}

pub(super) async fn wait_for_confirmed_set(cluster: &Cluster, id: u64, set: u32) {
    let set = set.to_string();
    let stored = || std::fs::read_to_string(cluster.data(id).join("commands")).unwrap_or_default();
    until_time(CLUSTER_LIMIT, format!("node {id} has set {set}"), async || stored() == set).await;
}

/// Node 3 dies, and node 4 joins.
async fn replace_a_machine(cluster: &mut Cluster, confirmed_set: u32) {
    cluster.start_members_balanced().await;
    wait_for_confirmed_set(cluster, 1, confirmed_set).await;
    cluster.kill9(3);
    cluster.join(4).await;
    assert_has_baseline(cluster.node(4)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_joins_while_a_member_is_down_has_the_set_of_its_cluster() {
    let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
    replace_a_machine(&mut cluster, COMMAND_SET).await;
    wait_for_confirmed_set(&cluster, 4, COMMAND_SET).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run it with: tests/run-with-tools previous_version"]
async fn node_joins_nodes_of_the_previous_version_while_one_is_down() {
    let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
    (1..=3).for_each(|id| cluster.options_mut(id).program = Some(previous_binary()));
    replace_a_machine(&mut cluster, BASELINE_COMMAND_SET).await;
    cluster.restart(3).await;
    wait_for_confirmed_set(&cluster, 4, BASELINE_COMMAND_SET).await;
    assert_eq!(cluster.log_errors(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn new_cluster_has_the_baseline_without_its_third_node() {
    let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
    cluster.start_nodes(1..=2).await;
    assert_has_baseline(cluster.node(1)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_cluster_has_the_baseline_without_its_third_node() {
    let mut cluster =
        Cluster::prepare(ClusterOptions { partitions: 3, ..Default::default() }).await;
    for id in 1..=2 {
        let node = cluster.node(id);
        node.unpack("tests/server/data_directory/formats/backup-b829a50e.tar.gz");
        let backups = node.data_dir().with_file_name("backups");
        let backup = backups.read_dir().unwrap().next().unwrap().unwrap().path();
        let mut restore = Command::new(harness::binary());
        restore
            .args(["restore", "--data-dir=data", "--from"])
            .arg(backup)
            .args(&node.options().args);
        let restored = output(restore.current_dir(node.data_dir().parent().unwrap()));
        assert!(restored.status.success(), "{restored:?}");
    }
    cluster.start_nodes(1..=2).await;
    assert_has_baseline(cluster.node(1)).await;
}

/// Makes two changes of command set 12 through node 1: a next run after a waiting start, and a replacement after a termination.
async fn run_and_replace(cluster: &Cluster, id: &str) {
    let (node, client) = (cluster.node(1), cluster.client(1));
    let mut worker = Worker::connect(&client, WorkerOptions::default().serving(&[id], &[])).await;
    let route = format!("PUT /orchestrations/{id}");
    let start = Request::new(&route, json!({ "name": id })).wait(600);
    let waiting = start.begin(node.addresses.http).await.unwrap();
    let turn = worker.next_turn_of(id).await;
    worker.complete_turn(&turn, vec![continue_as_new(1, "", Vec::new())]).await;
    let turn = worker.next_turn_of(id).await;
    let event = json!({ "start": { "name": id } });
    send(node, &format!("POST /orchestrations/{id}/events/e"), event).await;
    worker.complete_turn(&turn, vec![complete(1, "first")]).await;
    assert_eq!(waiting.answer().await.unwrap().body["output"], "first");

    let turn = worker.next_turn_of(id).await;
    worker.complete_turn(&turn, Vec::new()).await;
    client.terminate(id, "").await;
    let replacement = json!({ "name": "Other", "replace": ["running", "terminated"] });
    assert_eq!(send(node, &route, replacement).await.status, 201);
}

/// Leaves an activity and a child behind, and fails. Returns whether the activity still runs, and whether the handler hears of the child.
async fn leave_work_and_fail(cluster: &Cluster, id: &str) -> (bool, bool) {
    let client = cluster.client(1);
    let mut worker = Worker::connect(&client, WorkerOptions::default().serving(&[id], &[])).await;
    client.start(id, id, "").await;
    let work =
        vec![schedule_task(1, "mail", ""), start_child(2, &format!("{id}-child"), "Pay", "")];
    let turn = worker.next_turn_of(id).await;
    worker.complete_turn(&turn, work).await;
    client.raise(id, "go", "").await;
    let mut error = failure("KeyError", "");
    error.inner_failure = Some(Box::new(failure("Refused", "")));
    for end in [continue_as_new(3, "", Vec::new()), fail(1, error)] {
        let turn = worker.next_turn_of(id).await;
        worker.complete_turn(&turn, vec![end]).await;
    }
    until_time(CLUSTER_LIMIT, "the handler starts", || has_handler(cluster.node(1), id)).await;
    let read = async |node, id: &str| {
        send(cluster.node(node), &format!("GET /orchestrations/{id}?values=true"), Value::Null)
            .await
            .body
    };
    let ending = read(1, id).await["ending"].take();
    let handler = ending["handlerInstanceId"].as_str().unwrap();
    let input = read(1, handler).await["inputValue"].take();
    assert_eq!(read(3, handler).await["inputValue"], input, "the replicas differ");
    (ending["hasUnawaitedActivities"] == true, input["omittedSteps"] == 1)
}

async fn has_handler(node: &TestServer, id: &str) -> bool {
    let list = send(node, &format!("GET /orchestrations?q=name:undo+id:{id}*"), Value::Null).await;
    !list.body["items"].as_array().unwrap().is_empty()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run it with: tests/run-with-tools previous_version"]
async fn set_12_works_beside_the_previous_version() {
    let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
    cluster.options_mut(3).program = Some(previous_binary());
    cluster.start_members_balanced().await;
    let (new, old) = (cluster.node(1), cluster.node(3));
    send(new, "PATCH /settings", json!({ "on-failure:*": "undo", "undoes:on-failure:*": "no" }))
        .await;
    // These instances have leaders of both versions.
    for id in ["a", "b", "c", "d"] {
        run_and_replace(&cluster, id).await;
        until_time(CLUSTER_LIMIT, "the handler starts", || has_handler(old, id)).await;
    }
    for id in ["f", "g", "h", "i"] {
        assert_eq!(leave_work_and_fail(&cluster, id).await, (true, true));
    }
    for (route, body) in [
        ("PATCH /settings", json!({ "undoes:on-failure:*": "yes" })),
        ("POST /orchestrations/a/terminate", json!({ "noHandler": true })),
        ("PUT /limits/orchestration/a", json!({ "deadlineMilliseconds": 0 })),
    ] {
        assert_eq!(send(new, route, body).await.status, 204, "{route}");
    }
    for node in [new, old] {
        assert_eq!(send(node, "GET /count?q=cause:deadline", Value::Null).await.body["count"], 0);
        assert_eq!(send(node, "GET /count?q=error:Refused", Value::Null).await.body["count"], 4);
    }
    assert_eq!(send(new, "GET /health", Value::Null).await.body["missingNodes"], json!([]));

    let mut apply = Command::new(harness::binary());
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "[entities.chat]\nbatch = 1\nconcurrent = 10\n").unwrap();
    apply.args(["hub", "apply", "--task-hub=chat"]).arg(file.path());
    let applied = output(apply.arg(format!("--endpoint={}", new.addresses.grpc)));
    assert!(applied.status.success(), "{applied:?}");
    let chat = send(old, "GET /api/v1/hubs/chat", Value::Null).await.body;
    assert_eq!(chat["hub"]["settings"]["unawaited-activities"]["value"], "run");
    wait_for_confirmed_set(&cluster, 1, BASELINE_COMMAND_SET).await;
    assert_eq!(cluster.log_errors(), [""; 0]);
}
