//! A data directory of format 3 has one database for all partitions. It can be purged and converted on an almost full disk.
//!
//! Commit 4f2e7ca has written the archives beside this file. With its program, this command writes them again:
//!
//! ```text
//! DURAHUB_TEST_BINARY=PROGRAM cargo test -p durahub-long-tests format_3::write_files -- --ignored
//! ```

use std::path::Path;
use std::process::Command;

use futures::future::join_all;

use super::nodes::{Deletion, Nodes, RECOVERY_LIMIT, run};
use harness::actions::complete;
use harness::wait::{output_time, until_time};
use harness::{Program, WorkerOptions, project};

const DISK_MIB: u64 = 600;
/// A directory that has filled its disk.
const FULL: &str = "tests/long/full_disk/full-4f2e7ca.tar.xz";
/// A directory with 3,000 instances, all in the task hub `rest`.
const SMALL: &str = "tests/long/full_disk/small-4f2e7ca.tar.xz";

/// Runs `tar` on the disk of the node.
fn tar(nodes: &Nodes, mode: &str, archive: &str) {
    let mut tar = Command::new("tar");
    tar.args([mode, "--xz", "--sparse", "--no-same-owner", "--file"]).arg(project(archive));
    tar.args(["--directory", &nodes.disks[0].outside_path(""), "data"]);
    let ended = output_time(5 * RECOVERY_LIMIT, &mut tar).unwrap();
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
}

/// A node with a stored data directory. It has not started yet.
async fn unpack(archive: &str) -> Nodes {
    let nodes = Nodes::prepare(1, DISK_MIB).await;
    tar(&nodes, "--extract", archive);
    assert!(has_shared_database(&nodes));
    nodes
}

fn has_shared_database(nodes: &Nodes) -> bool {
    Path::new(&nodes.disks[0].outside_path("data/sled/current")).exists()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs DURAHUB_TEST_BINARY"]
async fn write_files() {
    assert!(std::env::var_os("DURAHUB_TEST_BINARY").is_some(), "this would replace the old data");
    let mut nodes = Nodes::start(1, DISK_MIB).await;
    // That version does not log its attempts to free space.
    nodes.fill_until(&super::nodes::start(20_000), |_| true).await;
    nodes.cluster.kill9(1);
    tar(&nodes, "--create", FULL);

    let mut nodes = Nodes::start(1, DISK_MIB).await;
    let client = nodes.cluster.node(1).client_in("rest");
    let program = Program::new().orchestrator("End", |_| vec![complete(1, "")]);
    let worker = program.run(&client, WorkerOptions::default());
    for _ in 0..30 {
        join_all((0..100).map(|_| run(client.clone(), 3000))).await;
    }
    worker.stop().await;
    nodes.cluster.terminate(1).await;
    tar(&nodes, "--create", SMALL);
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_that_has_filled_its_disk_can_be_purged() {
    let mut nodes = unpack(FULL).await;
    assert!(nodes.percent_used() >= 85);
    nodes.cluster.restart(1).await;
    nodes.cluster.node(1).wait_for_log("prepared the database for a purge on a full disk").await;
    let rows = nodes.row_bytes().await;
    let before = nodes.disks[0].used_bytes("data/sled");
    nodes.delete("tenth", Deletion::Purge);
    nodes.delete("to-half", Deletion::Purge);
    nodes.wait_for_rows(rows * 0.6).await;
    let after = nodes.disks[0].used_bytes("data/sled");
    assert!(after <= before + before / 100, "{before} bytes before the purge, {after} after it");

    nodes.cluster.kill9(1);
    nodes.cluster.restart(1).await;
    nodes.wait_for_rows(rows * 0.6).await;
    nodes.delete("rest", Deletion::Purge);
    nodes.wait_until_empty().await;
    assert!(!has_shared_database(&nodes));
    nodes.wait_until_all_accept_work().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn purge_stops_before_it_fills_the_disk() {
    let mut nodes = unpack(SMALL).await;
    nodes.leave_free(8);
    nodes.cluster.restart(1).await;
    // During a slow start, the node may have deleted a part of its log.
    nodes.leave_free(8);
    let refusal = nodes.try_delete("rest", Deletion::Purge).unwrap_err();
    assert!(refusal.contains("make the disk larger, or restore a backup"), "{refusal}");

    // This space is too small for a copy of the rows, and smaller than the margin of a compaction.
    nodes.leave_free(18);
    nodes.delete("rest", Deletion::Purge);
    until_time(RECOVERY_LIMIT, "the database is split", async || !has_shared_database(&nodes))
        .await;
}
