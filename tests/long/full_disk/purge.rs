//! Nodes with default settings fill their disks until they refuse new work. Deletions then end no process, and the nodes
//! accept new work again without a restart.

use std::time::Duration;

use tonic::Code;

use super::nodes::{Deletion, Nodes, RECOVERY_LIMIT, run, start};
use harness::actions::complete;
use harness::wait::until_time;
use harness::{Program, WorkerOptions};

async fn fill_and_delete(count: u64, disk_mib: u64, payload_bytes: usize, deletion: Deletion) {
    let mut nodes = Nodes::start(count, disk_mib).await;
    nodes.fill(payload_bytes).await;
    assert!(nodes.percent_used() >= 60, "the nodes refuse work too early");
    nodes.delete_in_three_steps(deletion).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn purge_of_large_instances_frees_a_full_disk() {
    fill_and_delete(1, 400, 1_000_000, Deletion::Purge).await;
}

/// The node has seen no growth before these starts, and they can fill its disk within a second.
#[tokio::test(flavor = "multi_thread")]
async fn idle_node_with_little_space_refuses_a_burst_of_starts_in_time() {
    let nodes = Nodes::start(1, 200).await;
    let (server, request) = (nodes.cluster.node(1), start(1_000_000));
    nodes.leave_free(26);
    let is_measured = async || server.metric("durahub_disk_free_bytes").await < 30e6;
    until_time(RECOVERY_LIMIT, "the node has measured its disk", is_measured).await;
    // The next measurement finds no growth.
    tokio::time::sleep(Duration::from_secs(10)).await;
    let start = async || server.client_in("rest").rpc().start_instance(request.clone()).await;
    start().await.expect("the node accepts work before the burst");
    let refused = loop {
        if let Err(refused) = start().await {
            break refused;
        }
    };
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused:?}");
    assert!(refused.message().contains("disk space"), "{refused:?}");
    nodes.delete("rest", Deletion::TaskHub);
    nodes.wait_for_rows(100_000.0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_frees_a_full_disk() {
    fill_and_delete(1, 160, 5000, Deletion::Retention).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deletion_of_task_hubs_with_small_instances_frees_a_full_disk() {
    fill_and_delete(1, 96, 100, Deletion::TaskHub).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn purge_frees_the_full_disks_of_three_nodes() {
    fill_and_delete(3, 256, 50_000, Deletion::Purge).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_starts_and_purges_on_a_disk_without_a_free_byte() {
    let mut nodes = Nodes::start(1, 256).await;
    nodes.fill(50_000).await;
    nodes.cluster.kill9(1);
    let ballast = format!("of={}", nodes.disks[0].path("ballast"));
    assert!(!nodes.disks[0].inside(&["dd", "if=/dev/zero", &ballast]), "the disk becomes full");
    nodes.cluster.restart(1).await;
    nodes.delete_in_three_steps(Deletion::Purge).await;
}

/// A replica with a purged log writes its rows while it starts. This write waits for a compaction, and no task runs one yet.
#[tokio::test(flavor = "multi_thread")]
async fn node_starts_although_its_first_write_needs_a_compaction() {
    let mut nodes = Nodes::prepare_partitions(1, 256, 8).await;
    // The rows of a shard are then enough for a move, but too few for the move of a busy node.
    nodes.cluster.options_mut(1).move_rows_after(8 << 20);
    nodes.cluster.start_nodes(1..=1).await;
    let mut ids = nodes.start_instances(40).await;
    assert!(nodes.cluster.run_command(1, &["compact", "1"]).status.success());
    ids.extend(nodes.start_instances(100).await);
    nodes.cluster.terminate(1).await;
    assert!(nodes.disks[0].inside(&["rm", &nodes.disks[0].path("data/reserve")]));
    // After the database has opened, this is too little for a write, but enough for a compaction.
    nodes.leave_free(17);
    nodes.cluster.restart(1).await;
    nodes.expect_instances(1, &ids).await;
}

/// A backlog stays in the database, and a copy of its large rows can be larger than the original.
#[tokio::test(flavor = "multi_thread")]
async fn purge_of_cold_rows_returns_their_space_on_a_disk_that_a_backlog_has_filled() {
    const COLD_BYTES: &str = "durahub_store_cold_bytes";
    let mut nodes = Nodes::prepare_partitions(1, 1024, 1).await;
    nodes.cluster.start_nodes(1..=1).await;
    let (server, client) = (nodes.cluster.node(1), nodes.cluster.node(1).client_in("tenth"));
    let program = Program::new().orchestrator("End", |_| vec![complete(1, "")]);
    let worker = program.run(&client, WorkerOptions::default());
    for _ in 0..1000 {
        assert!(run(client.clone(), 200_000).await);
    }
    drop(worker);
    assert!(nodes.cluster.run_command(1, &["compact", "1"]).status.success());
    let cold_bytes = server.metric(COLD_BYTES).await;

    let mut waiting = start(300_000);
    waiting.scheduled_start_timestamp.get_or_insert_default().seconds = 1 << 32;
    nodes.fill_with(&waiting).await;
    let percent = nodes.percent_used();
    nodes.delete("tenth", Deletion::Purge);
    // The purged instances have 19 % of the disk. The reserve for a copy of the backlog may take them.
    let is_freed = async || {
        server.metric(COLD_BYTES).await < cold_bytes / 10.0 && nodes.percent_used() + 15 <= percent
    };
    until_time(RECOVERY_LIMIT, "the cold files return their space", is_freed).await;
}
