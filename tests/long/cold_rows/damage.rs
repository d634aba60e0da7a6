//! A flipped bit in a cold file. A start does not see it, because it reads only the end of each file.

use std::time::Duration;

use durahub_proto::peer::StatusResponse;
use durahub_proto::wire::{self, OrchestrationStatus};
use harness::Worker;
use harness::actions::{fail, failure};
use harness::wait::{output, until};
use tonic::Code;

use super::*;

const DAMAGED: &str = "durahub_store_damaged_partitions";
const WORK_WAITS: &str = "the work of this instance waits";
const VICTIM: &str = "order-7";

/// Damages each block that has the input of [`VICTIM`]. Returns one of their files.
fn flip_bit(data: &Path) -> PathBuf {
    let found = files_with_input(data, VICTIM);
    for (path, position) in &found {
        let mut bytes = std::fs::read(path).unwrap();
        bytes[*position] ^= 1;
        std::fs::write(path, bytes).unwrap();
    }
    found[0].0.clone()
}

async fn read(client: &Client, id: &str) -> Result<bool, tonic::Status> {
    let request = wire::GetInstanceRequest { instance_id: id.into(), get_inputs_and_outputs: true };
    Ok(client.rpc().get_instance(request).await?.into_inner().exists)
}

/// A node sets the gauge once per second.
async fn wait_for_end_of_alert(server: &TestServer) {
    until("the node reports no damage", async || server.metric(DAMAGED).await == 0.0).await;
}

async fn wait_for_alert(server: &TestServer) {
    until("the node reports the damage", async || server.metric(DAMAGED).await == 1.0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn single_node_serves_until_a_command_needs_the_block_and_has_a_last_resort() {
    let mut server = TestServer::start_with(single_node(1)).await;
    let data = server.data_dir();
    run_orders(&server.client()).await;
    compact(&server, 1);
    server.terminate().await;
    let file = flip_bit(&data);
    server.restart().await;
    wait_for_alert(&server).await;
    server.wait_for_log("some cold rows are damaged").await;

    let client = server.client();
    let refused = read(&client, VICTIM).await.unwrap_err();
    assert_eq!(refused.code(), Code::Internal);
    assert!(refused.message().contains("docs/recovery.md#damaged-data"), "{refused:?}");
    assert!(read(&client, "order-100").await.unwrap());
    client.start("new", "Order", "").await;
    let backups = data.with_file_name("backups").display().to_string();
    let backup = durahub(&server, &["backup", "--to", &backups]);
    let error = String::from_utf8_lossy(&backup.stderr);
    assert!(!backup.status.success() && error.contains("is damaged"), "{error}");
    server.assert_runs("got a command for the damaged rows");

    durahub(&server, &["instance", "purge", VICTIM]);
    assert_eq!(server.ended().await.code(), Some(74));
    let refused = output(&mut server.command());
    let error = String::from_utf8_lossy(&refused.stderr);
    assert!(refused.status.code() == Some(78) && error.contains("is damaged"), "{error}");

    std::fs::remove_file(data.join("sled/log-ends")).unwrap();
    server.restart().await;
    assert!(server.log().contains("dropped the unreadable records of a cold file"));
    let kept = data.join("cold/lost/1-1").join(file.file_name().unwrap());
    assert!(kept.exists() && server.log().contains("kept a dropped file"));
    assert!(!server.log().contains(&input(VICTIM)[100..160]), "a payload was logged");
    let (client, mut left) = (server.client(), 0);
    for id in ids() {
        left += usize::from(read(&client, &id).await.unwrap());
    }
    assert!((ORDERS - 10..ORDERS).contains(&left), "{left} orders are left");
    assert!(read(&client, "new").await.unwrap());
    assert_succeeded(&durahub(&server, &["backup", "--to", &backups]));
    assert_succeeded(&durahub(&server, &["instance", "purge", "--all"]));
    server.restart().await;
    assert_eq!(server.metric(DAMAGED).await, 0.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn first_start_after_a_restore_drops_no_damaged_rows() {
    let original = TestServer::start_with(single_node(1)).await;
    run_orders(&original.client()).await;
    let backups = original.data_dir().with_file_name("backups").display().to_string();
    assert_succeeded(&durahub(&original, &["backup", "--to", &backups]));

    let mut server = restore(&backups, single_node(1), None);
    flip_bit(&server.data_dir());
    server.restart().await;
    assert!(!server.log().contains("dropped"), "{}", server.log());
    wait_for_alert(&server).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_waits_instead_of_ending_the_node() {
    let mut options = single_node(1);
    options
        .env
        .push(("DURAHUB_LOG_LEVEL".into(), "info,durahub_runtime::leader::retention=debug".into()));
    let mut server = TestServer::start_with(options).await;
    run_orders(&server.client()).await;
    compact(&server, 1);
    server.terminate().await;
    flip_bit(&server.data_dir());
    server.restart().await;
    wait_for_alert(&server).await;
    assert_succeeded(&durahub(&server, &["hub", "set", "default", "--keep-completed=1s"]));
    server.wait_for_log("the rows cannot be read").await;
    server.client().start("new", "Order", "").await;
}

/// Returns a server on which only the history of the running instance `sleeper` is damaged.
async fn server_with_damaged_history() -> TestServer {
    let mut options = single_node(1);
    options.args.push("--stream-history-above=1KiB".into());
    let mut server = TestServer::start_with(options).await;
    let client = server.client();
    let mut worker = Worker::connect(&client, WorkerOptions::default()).await;
    client.start("sleeper", "Order", "").await;
    let turn = worker.next_turn().await;
    worker.complete_turn(&turn, vec![]).await;
    // The events before and after it keep other rows out of the damaged block.
    for id in (2..12).map(|number| format!("order-{number}")) {
        client.raise("sleeper", "item", &input(&id)).await;
        let turn = worker.next_turn().await;
        worker.complete_turn(&turn, vec![]).await;
    }
    drop(worker);
    compact(&server, 1);
    server.terminate().await;
    flip_bit(&server.data_dir());
    server.restart().await;
    server
}

#[tokio::test(flavor = "multi_thread")]
async fn turn_with_a_damaged_history_waits_while_other_work_runs() {
    let server = server_with_damaged_history().await;
    let client = server.client();
    let mut worker = Worker::connect(&client, WorkerOptions::default()).await;
    client.raise("sleeper", "paid", "").await;
    client.start("new", "Order", "").await;
    let turn = worker.next_turn().await;
    assert_eq!(turn.request.instance_id, "new");
    worker.complete_turn(&turn, vec![complete(1, "shipped")]).await;
    assert_eq!(client.output("new").await, "shipped");
    server.wait_for_log(WORK_WAITS).await;
    assert!(server.log().lines().any(|it| it.contains(WORK_WAITS) && it.contains("sleeper")));

    client.terminate("sleeper", "").await;
    assert_eq!(
        client.wait("sleeper").await.orchestration_status(),
        OrchestrationStatus::Terminated
    );
    assert!(!server.log().contains("lsm_tree"), "the library would log each failed read");
}

/// The SDKs for .NET and JavaScript report an error of the stream as the failure of the orchestration.
#[tokio::test(flavor = "multi_thread")]
async fn worker_that_cannot_stream_a_damaged_history_fails_nothing() {
    let server = server_with_damaged_history().await;
    let client = server.client();
    let capabilities = vec![wire::WorkerCapability::HistoryStreaming];
    let mut worker =
        Worker::connect(&client, WorkerOptions { capabilities, ..Default::default() }).await;
    client.raise("sleeper", "paid", "").await;
    let item = worker.next().await;
    let request =
        wire::StreamInstanceHistoryRequest { instance_id: "sleeper".into(), ..Default::default() };
    let read_history = async {
        let mut chunks = client.rpc().stream_instance_history(request).await?.into_inner();
        while chunks.message().await?.is_some() {}
        Ok::<_, tonic::Status>(())
    };
    let error = read_history.await.unwrap_err();
    let text = format!(r#"Status(StatusCode="Internal", Detail="{}")"#, error.message());
    let response = wire::OrchestratorResponse {
        instance_id: "sleeper".into(),
        completion_token: item.completion_token,
        actions: vec![fail(0, failure("Grpc.Core.RpcException", &text))],
        ..Default::default()
    };
    client.rpc().complete_orchestrator_task(response).await.unwrap();
    server.wait_for_log(WORK_WAITS).await;
    client.start("new", "Order", "").await;
    assert_eq!(worker.next_turn().await.request.instance_id, "new");
}

async fn cluster_with_cold_orders() -> Cluster {
    let mut cluster = prepare_cluster().await;
    cluster.log_also("durahub_runtime::leader::retention=debug");
    cluster.start_members_balanced().await;
    run_orders(&cluster.client(1)).await;
    for id in 1..=3 {
        until("the folder has the new format", async || format_of(&cluster.data(id)) == 10).await;
        compact(cluster.node(id), id);
    }
    cluster
}

async fn damage(cluster: &mut Cluster, id: u64) -> PathBuf {
    cluster.terminate(id).await;
    let file = flip_bit(&cluster.data(id));
    cluster.restart(id).await;
    file
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_replaces_a_damaged_replica() {
    let mut cluster = cluster_with_cold_orders().await;
    let file = damage(&mut cluster, 3).await;
    let is_replaced = async || cluster.snapshots(3) > 0;
    until_time(CLUSTER_LIMIT, "node 3 has a new replica", is_replaced).await;
    assert!(!file.exists());
    assert_node_has_orders(&cluster, 3).await;
    wait_for_end_of_alert(cluster.node(3)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_replica_runs_as_long_as_the_quorum_needs_it() {
    let mut cluster = cluster_with_cold_orders().await;
    cluster.terminate(1).await;
    damage(&mut cluster, 3).await;
    wait_for_alert(cluster.node(3)).await;
    // The controller has several turns meanwhile.
    for number in 0..30 {
        cluster.client(2).start(&format!("new-{number}"), "Order", "").await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(!cluster.log_text(3).contains("removed the replica"));
    let replica = &cluster.printed_status(2)["partitions"][1]["replicas"][2];
    assert!(replica["node"] == 3 && replica["hasDamagedRows"] == true, "{replica}");

    cluster.restart(1).await;
    until_time(CLUSTER_LIMIT, "node 3 has a new replica", async || cluster.snapshots(3) > 0).await;
    assert_has_orders(&cluster.client(3)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_replaces_two_damaged_replicas_one_after_the_other() {
    let mut cluster = cluster_with_cold_orders().await;
    // Without node 1, the others have no quorum for a replacement.
    cluster.terminate(1).await;
    for id in [2, 3] {
        damage(&mut cluster, id).await;
        wait_for_alert(cluster.node(id)).await;
    }
    cluster.restart(1).await;
    for id in [2, 3] {
        let is_replaced = async || cluster.snapshots(id) > 0;
        until_time(CLUSTER_LIMIT, format!("node {id} has a new replica"), is_replaced).await;
    }
    for id in [2, 3] {
        assert_node_has_orders(&cluster, id).await;
        wait_for_end_of_alert(cluster.node(id)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_of_an_intact_leader_waits_for_a_damaged_follower() {
    let mut cluster = cluster_with_cold_orders().await;
    // Node 3 stays a voter, because the quorum needs it.
    cluster.terminate(1).await;
    damage(&mut cluster, 3).await;
    wait_for_alert(cluster.node(3)).await;
    let leads = |status: &StatusResponse| {
        let group = &status.groups[1];
        group.leader == Some(2) && group.replicas.iter().any(|replica| replica.has_damaged_rows)
    };
    cluster.wait_for_status(2, "node 2 leads, and has the report of the damage", leads).await;
    // A node passes the damage on to its partitions when it collects the next reports.
    cluster.status(2).await;
    assert_succeeded(&durahub(cluster.node(2), &["hub", "set", "default", "--keep-completed=1s"]));
    cluster.node(2).wait_for_log("the rows cannot be read").await;
    cluster.client(2).start("new", "Order", "").await;
    assert_has_orders(&cluster.client(2)).await;
}
