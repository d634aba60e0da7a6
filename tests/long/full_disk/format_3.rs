//! A data directory of format 3 has one database for all partitions, which a start splits.
//!
//! Commit 4f2e7ca has stored 3,000 completed instances in the task hub `rest`. Commit 12098bce has then run on this directory with 15 MiB
//! free, has frozen the database, and has purged each thirtieth id.

use std::path::Path;
use std::process::Command;

use serde_json::Value;

use super::nodes::{Nodes, RECOVERY_LIMIT};
use harness::project;
use harness::wait::{output_time, until};

const FROZEN: &str = "tests/long/full_disk/frozen-12098bce.tar.xz";

#[tokio::test(flavor = "multi_thread")]
async fn frozen_database_says_how_much_space_it_needs_and_is_split_whole_despite_kills() {
    let mut nodes = Nodes::prepare(1, 600).await;
    let mut tar = Command::new("tar");
    tar.args(["--extract", "--xz", "--sparse", "--no-same-owner", "--file"]).arg(project(FROZEN));
    tar.args(["--directory", &nodes.disks[0].outside_path(""), "data"]);
    assert!(output_time(RECOVERY_LIMIT, &mut tar).unwrap().status.success());
    let sled = nodes.disks[0].outside_path("data/sled");
    let exists = |name: &str| Path::new(&sled).join(name).exists();

    nodes.leave_free(15);
    nodes.cluster.launch(1);
    assert!(!nodes.cluster.node_mut(1).ended().await.success());
    let log = nodes.cluster.node(1).log();
    let (before, _) = log.split_once(" MiB more disk space: make the disk larger").expect(&log);
    let missing: u64 = before.rsplit(' ').next().unwrap().parse().unwrap();
    assert!(exists("current") && !exists("shard-0.1"));

    nodes.leave_free(15 + missing + 1);
    for shard in ["shard-1.1", "shard-5.1"] {
        nodes.cluster.launch(1);
        until("the split reaches the shard", async || exists(shard)).await;
        nodes.cluster.kill9(1);
    }
    nodes.cluster.restart(1).await;
    until("the shared database is deleted", async || !exists("current") && !exists("1")).await;

    let (status, list) = nodes.cluster.node(1).http_get("/api/v1/hubs/rest/count").await.unwrap();
    assert_eq!(status, 200, "{list}");
    assert_eq!(serde_json::from_str::<Value>(&list).unwrap()["count"], 2900, "{list}");
    let client = nodes.cluster.node(1).client_in("rest");
    assert!(client.get("0008cc75dce1127244d11d83b219f199").await.is_none(), "it was purged");
    assert!(client.get("00253123003d7d518f3b41bc4c345e95").await.is_some());
}
