//! Nodes with default settings fill their disks until they refuse new work. Deletions then end no process, and the nodes
//! accept new work again without a restart.

use std::time::Duration;

use tonic::Code;

use super::nodes::{Deletion, Nodes, RECOVERY_LIMIT, start};
use harness::wait::until_time;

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
    nodes.cluster.options_mut(1).use_cold_rows(32 << 20);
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
