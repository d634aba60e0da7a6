//! Nodes restart one by one, join, leave and are replaced while the cluster is under load.

use std::time::Duration;

use durahub_proto::wire;
use tonic::Code;

use crate::cluster::load::Load;
use crate::cluster::setting;
use harness::actions::{complete, schedule_task};
use harness::nodes::{Cluster, ClusterOptions};
use harness::wait::{until, within};
use harness::{Worker, WorkerOptions};

#[tokio::test(flavor = "multi_thread")]
async fn rolling_restart_fails_no_call() {
    let mut cluster = Cluster::start().await;
    let load = Load::begin(&cluster).await;
    for _ in 0..setting("DURAHUB_CLUSTER_ROUNDS", 1) {
        for id in 1..=3 {
            cluster.terminate(id).await;
            load.burst(1).await;
            cluster.restart(id).await;
            cluster.wait_until_balanced(3).await;
            load.burst(20).await;
        }
    }
    let figures = load.end(&cluster, "rolling restart").await;
    assert!(figures.failed.is_empty(), "calls failed: {:#?}", figures.failed);
}

/// R2.35: the clients of Python and Java do not repeat a failed wait.
#[tokio::test(flavor = "multi_thread")]
async fn waits_at_a_stopping_node_get_their_results_within_a_grace_period() {
    let mut cluster = Cluster::start().await;
    let client = cluster.client(1);
    client.start("short", "Short", "").await;
    client.start("long", "Long", "").await;
    let [mut short, mut long] = ["short", "long"].map(|id| {
        let request = wire::GetInstanceRequest { instance_id: id.into(), ..Default::default() };
        let mut rpc = client.rpc();
        Box::pin(async move { rpc.wait_for_instance_completion(request).await })
    });
    // All calls use one connection. So the waits have reached the node when the later call has its answer.
    assert!(futures::poll!(&mut short).is_pending() && futures::poll!(&mut long).is_pending());
    client.get("short").await;

    cluster.signal(1, "TERM");
    let port = cluster.grpc(1);
    let is_closed = async || tokio::net::TcpStream::connect(&port).await.is_err();
    until("node 1 accepts no connections", is_closed).await;
    let options = WorkerOptions::default().serving(&["Short"], &[]);
    let mut worker = Worker::connect(&cluster.client(2), options).await;
    let turn = worker.next_turn().await;
    worker.complete_turn(&turn, vec![complete(1, "done")]).await;

    let state =
        within("the short wait ends", short).await.unwrap().into_inner().orchestration_state;
    assert_eq!(state.unwrap().orchestration_status(), wire::OrchestrationStatus::Completed);
    assert_eq!(within("the long wait ends", long).await.unwrap_err().code(), Code::Unavailable);
    assert!(cluster.wait_for_end(1).await.success());
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_grows_to_five_nodes_and_shrinks_to_three() {
    // The log is short, so a new node no longer finds the beginning of the log and needs a snapshot.
    let options = ClusterOptions { snapshot_every: 100, ..ClusterOptions::default() };
    let mut cluster = Cluster::start_with_options(options).await;
    let mut load = Load::begin(&cluster).await;
    for id in 4..=5 {
        cluster.join(id).await;
        load.add_node(&cluster, id);
        cluster.wait_until_balanced(id as usize).await;
        load.burst(20).await;
    }
    for id in 1..=2 {
        // `check-scale-in` keeps Kubernetes from stopping a node that has not been removed from the cluster.
        let keep: Vec<_> = (id + 1..=5).map(|kept| cluster.peer(kept)).collect();
        let check = ["check-scale-in", "--keep", &keep.join(",")];
        let guarded = cluster.run_command(5, &check);
        let reason = String::from_utf8_lossy(&guarded.stderr).into_owned();
        assert!(!guarded.status.success(), "{reason}");
        assert!(reason.contains(&format!("still in the cluster: node {id} ")), "{reason}");
        let output = cluster.run_command(5, &["remove-node", &id.to_string()]);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        cluster.wait_for_removal(5, id).await;
        let output = cluster.run_command(5, &check);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        load.remove_node(id);
        cluster.terminate(id).await;
        cluster.wait_until_balanced(5 - id as usize).await;
        load.burst(20).await;
    }
    let entries = async || cluster.status(4).await.groups[1].replicas[0].applied_index;
    while entries().await < Some(4 * options.snapshot_every) {
        load.burst(10).await;
    }
    // The disk of a node is lost. The node is removed, and a new node replaces it.
    cluster.kill9(3);
    load.remove_node(3);
    std::fs::remove_dir_all(cluster.data(3)).unwrap();
    let output = cluster.run_command(4, &["remove-node", "3"]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    cluster.join(6).await;
    load.add_node(&cluster, 6);
    cluster.wait_for_removal(4, 3).await;
    cluster.wait_until_balanced(3).await;
    load.burst(20).await;
    let snapshots = cluster.snapshots(6);
    let status = cluster.printed_status(6);
    assert!(snapshots > 0, "the new node has the log from its beginning: {status:#}");
    let table = String::from_utf8(cluster.run_command(6, &["status"]).stdout).unwrap();
    assert!(table.contains("NODE") && table.contains("0 (metadata)"), "{table}");
    load.end(&cluster, "3 to 5 to 3").await;
}

/// The first node has created the cluster alone, and loses its special role when other nodes join.
#[tokio::test(flavor = "multi_thread")]
async fn first_node_of_a_cluster_becomes_an_ordinary_member() {
    let mut cluster =
        Cluster::start_with_options(ClusterOptions { members: 1, ..ClusterOptions::default() })
            .await;
    cluster.client(1).start("Register-before", "Register", "").await;
    for id in 2..=4 {
        cluster.join(id).await;
    }
    // Four nodes and three copies of each partition: node 1 holds only some of the partitions.
    cluster.wait_until_balanced(4).await;
    cluster.kill9(1);
    cluster.restart(1).await;
    assert!(
        cluster.client(1).get("Register-before").await.is_some(),
        "an acknowledged instance is lost"
    );
    cluster.wait_until_balanced(4).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn next_leader_knows_the_lost_deliveries_of_an_activity() {
    let mut cluster =
        Cluster::prepare(ClusterOptions { partitions: 1, ..ClusterOptions::default() }).await;
    cluster.add_args(&["--max-deliveries=2", "--redelivery-grace=100ms"]);
    cluster.start_members_balanced().await;
    let leader = cluster.leader(1, 1).unwrap();
    let mut worker = Worker::connect(&cluster.client(leader), WorkerOptions::default()).await;
    cluster.client(leader).start("a", "Order", "").await;
    let turn = worker.next_turn().await;
    worker.complete_turn(&turn, vec![schedule_task(1, "Crash", "")]).await;
    worker.next_activity().await;
    worker.reconnect().await.unwrap();
    // The leader sends the activity again only after it has committed the lost delivery.
    worker.next_activity().await;
    // The other nodes get a copy of the lease. So the next leader counts the second lost delivery.
    worker.expect_nothing(Duration::from_secs(2)).await;
    cluster.kill9(leader);

    let client = cluster.client(leader % 3 + 1);
    let mut worker = Worker::connect(&client, WorkerOptions::default()).await;
    let turn = worker.next_turn().await;
    assert!(
        turn.history.result(1).is_some_and(|result| result.is_err()),
        "the activity has failed"
    );
}

/// A load balancer sends new connections to a node for some seconds after its readiness probe has failed.
#[tokio::test(flavor = "multi_thread")]
async fn removed_node_serves_clients_until_a_load_balancer_has_noticed() {
    let cluster =
        Cluster::start_with_options(ClusterOptions { members: 4, ..Default::default() }).await;
    assert!(cluster.run_command(1, &["remove-node", "4"]).status.success());
    let is_ready = async || cluster.node(4).http_get("/readyz").await.unwrap().0 == 200;
    let (mut unready_since, mut number) = (None, 0);
    while unready_since.is_none_or(|it: std::time::Instant| it.elapsed().as_secs() < 4) {
        if unready_since.is_none() && !is_ready().await {
            unready_since = Some(std::time::Instant::now());
        }
        number += 1;
        cluster.client(4).on_own_connection().start(&format!("order-{number}"), "Order", "").await;
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
    cluster.wait_for_removal(1, 4).await;
    assert!(
        std::net::TcpStream::connect(cluster.grpc(4)).is_err(),
        "the port closes before the removal"
    );
}

/// A leaving node keeps its replicas, but they get no more entries.
#[tokio::test(flavor = "multi_thread")]
async fn wait_at_a_leaving_node_learns_that_its_instance_has_ended() {
    let mut cluster =
        Cluster::prepare(ClusterOptions { partitions: 1, ..Default::default() }).await;
    cluster.start_members_balanced().await;
    let (staying, leaving) = (cluster.client(1), cluster.client(3));
    staying.start("order", "Order", "").await;
    let mut rpc = leaving.rpc();
    let request = durahub_proto::wire::GetInstanceRequest {
        instance_id: "order".into(),
        ..Default::default()
    };
    let wait = tokio::spawn(async move { rpc.wait_for_instance_completion(request).await });
    cluster.join(4).await;
    assert!(cluster.run_command(1, &["remove-node", "3"]).status.success());
    cluster.node(3).wait_for_log("this node leaves the cluster").await;
    staying.terminate("order", "").await;
    let answer =
        harness::wait::within_time(harness::nodes::CLUSTER_LIMIT, "the wait ends", wait).await;
    assert!(answer.unwrap().unwrap().into_inner().exists);
}

#[tokio::test(flavor = "multi_thread")]
async fn stopping_node_shares_its_leaders_and_its_lag_is_unknown() {
    let mut cluster =
        Cluster::start_with_options(ClusterOptions { partitions: 11, ..Default::default() }).await;
    cluster.wait_until_balanced(3).await;
    // The status shows a new leader before its log does. So a line about another partition can still arrive.
    let groups = cluster.status(1).await.groups;
    let led_by_3 = groups.iter().filter(|group| group.leader == Some(3));
    let lines: Vec<String> =
        led_by_3.map(|it| format!(r#""message":"leading","partition":{},"#, it.group)).collect();
    let taken = |cluster: &Cluster, id| -> usize {
        let log = cluster.node(id).log();
        lines.iter().map(|line| log.matches(line.as_str()).count()).sum()
    };
    let before = [1, 2].map(|id| taken(&cluster, id));
    cluster.terminate(3).await;
    assert_eq!([taken(&cluster, 1) - before[0], taken(&cluster, 2) - before[1]], [2, 2]);

    let table = String::from_utf8(cluster.run_command(1, &["status"]).stdout).unwrap();
    let metadata = table.lines().find(|line| line.starts_with("0 (metadata)")).unwrap();
    assert!(metadata.trim_end().ends_with('?'), "{table}");
}
