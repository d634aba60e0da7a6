//! The loss of one node fills no disk: neither those of the others while it is away, nor its own when it returns.

use std::os::unix::process::ExitStatusExt as _;
use std::time::Duration;

use durahub_proto::peer::StatusResponse;
use futures::future::join_all;

use super::nodes::{Deletion, Nodes, RECOVERY_LIMIT, SHORTENED, run, start};
use harness::actions::complete;
use harness::wait::{until_time, within_time};
use harness::{Program, WorkerOptions};

const DISK_MIB: u64 = 160;
const PAYLOAD_BYTES: usize = 100_000;
const SIGKILL: i32 = 9;

impl Nodes {
    /// Lets the running nodes purge their logs, so that node 3 needs snapshots.
    pub(super) fn shorten_logs(&self) {
        for id in ["1", "2"] {
            // A full node reports that it cannot compact its rows, but it has shortened its log by then.
            self.cluster.run_command(1, &["compact", id]);
        }
    }

    /// Starts instances that never end. Returns their ids.
    pub(super) async fn start_instances(&self, count: usize) -> Vec<String> {
        let (client, mut ids) = (self.cluster.node(1).client_in("rest"), Vec::new());
        for _ in 0..count {
            let started = client.rpc().start_instance(start(PAYLOAD_BYTES)).await.unwrap();
            ids.push(started.into_inner().instance_id);
        }
        ids
    }

    pub(super) async fn expect_instances(&self, through: u64, ids: &[String]) {
        let client = self.cluster.node(through).client_in("rest");
        for id in ids {
            assert_eq!(
                client.get(id).await.and_then(|it| it.input),
                start(PAYLOAD_BYTES).input,
                "{id}"
            );
        }
    }

    /// Starts node 3, and kills it when it has installed this part of a snapshot.
    async fn interrupt_installation(&mut self, percent: u32) {
        let library = crate::preload::compile("full_disk/interrupt.c");
        let node = self.cluster.node_mut(3);
        let usual = node.options().clone();
        node.options_mut().env.extend([
            ("LD_PRELOAD".into(), library.display().to_string()),
            ("KILL_AT_PERCENT".into(), percent.to_string()),
        ]);
        node.launch();
        assert_eq!(node.ended().await.signal(), Some(SIGKILL));
        node.set_options(usual);
    }

    pub(super) async fn wait_until_caught_up(&mut self, through: u64) {
        let is_current = |status: &StatusResponse| {
            let mut replicas =
                status.groups.iter().map(|group| group.replicas.iter().find(|it| it.node == 3));
            replicas.all(|it| it.is_some_and(|it| it.voter && it.lag == Some(0)))
        };
        self.cluster.wait_for_status(through, "node 3 has caught up", is_current).await;
        self.cluster.node_mut(3).assert_runs("has caught up");
    }
}

/// Node 3 has all rows but a few, and its disk is as full as the nodes allow.
async fn return_to_full_cluster(input: String) {
    let mut nodes = Nodes::start(3, DISK_MIB).await;
    let request =
        durahub_proto::wire::CreateInstanceRequest { input: Some(input.into()), ..start(0) };
    nodes.fill_with(&request).await;
    nodes.cluster.terminate(3).await;
    nodes.delete("tenth", Deletion::TaskHub);
    nodes.shorten_logs();

    for percent in [0, 50, 90] {
        nodes.interrupt_installation(percent).await;
    }
    nodes.cluster.launch(3);
    nodes.wait_until_caught_up(1).await;
    let rows = nodes.row_bytes().await;
    let has_all_rows = async || {
        let own = nodes.cluster.node(3).metric("durahub_store_row_bytes").await;
        if (own / rows - 1.0).abs() < 0.01 { Ok(()) } else { Err((own, rows)) }
    };
    until_time(RECOVERY_LIMIT, "node 3 has the rows of node 1", has_all_rows).await;
    let logs = nodes.cluster.node(3).logs();
    assert_eq!(logs.matches("repeating an interrupted snapshot install").count(), 3);
    assert!(!logs.contains("damaged"));
}

#[tokio::test(flavor = "multi_thread")]
async fn node_returns_to_a_full_cluster_with_rows_that_compress() {
    return_to_full_cluster(harness::noise("input", 20_000).repeat(5)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_returns_to_a_full_cluster_with_rows_that_do_not_compress() {
    return_to_full_cluster(harness::noise("input", PAYLOAD_BYTES).to_owned()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_whose_disk_is_too_small_stays_up_and_says_how_much_it_needs() {
    let mut nodes = Nodes::start(3, 2 * DISK_MIB).await;
    nodes.cluster.terminate(3).await;
    nodes.start_instances(400).await;
    nodes.shorten_logs();
    nodes.leave_free_on(3, 30);
    nodes.cluster.launch(3);
    nodes.cluster.node(3).wait_for_log("MiB more disk space to catch up").await;

    // The partitions that it has caught up with grow further, and another program takes the space that the reserve frees.
    let mut ids = Vec::new();
    let grow = async {
        while !nodes.cluster.node(3).log().contains("accepts no log entries") {
            nodes.leave_free_on(3, 4);
            ids.extend(nodes.start_instances(50).await);
        }
    };
    within_time(RECOVERY_LIMIT, "node 3 refuses log entries", grow).await;
    ids.extend(nodes.start_instances(200).await);
    nodes.cluster.node_mut(3).assert_runs("got more space");
    assert!(nodes.disks[2].inside(&["rm", &nodes.disks[2].path("ballast")]));
    nodes.wait_until_caught_up(1).await;
    nodes.cluster.kill9(1);
    nodes.expect_instances(3, &ids).await;
}

/// The leaders have space, so only the follower's own rules protect its disk.
#[tokio::test(flavor = "multi_thread")]
async fn full_follower_has_space_for_the_rows_of_the_entries_that_it_accepts() {
    let mut nodes = Nodes::start(3, 2 * DISK_MIB).await;
    assert!(nodes.cluster.run_command(1, &["drain", "3"]).status.success());
    nodes.start_instances(200).await;
    assert!(nodes.cluster.run_command(1, &["compact", "3"]).status.success());
    nodes.leave_free_on(3, 12);

    let mut ids = Vec::new();
    for _ in 0..4 {
        ids.extend(join_all((0..10).map(|_| nodes.start_instances(8))).await.concat());
        // A node that is short of space writes its rows before it shortens its logs.
        let log_start = nodes.cluster.node(3).log().len();
        let has_written = async || {
            let log = nodes.cluster.node(3).log().split_off(log_start);
            assert!(!nodes.cluster.node(3).log().contains("storage fault"));
            log.contains(SHORTENED)
        };
        until_time(RECOVERY_LIMIT, "node 3 has written its rows", has_written).await;
    }
    assert!(nodes.cluster.node(3).log().contains("accepts no log entries"));
    assert!(nodes.disks[2].inside(&["rm", &nodes.disks[2].path("ballast")]));
    nodes.wait_until_caught_up(1).await;
    nodes.cluster.kill9(1);
    nodes.expect_instances(3, &ids).await;
}

/// Only node 1 has the last calls for certain. It is lost while node 3 has discarded a replica.
#[tokio::test(flavor = "multi_thread")]
async fn node_that_cannot_repeat_an_installation_discards_it_and_elects_no_leader() {
    let mut nodes = Nodes::start(3, 4 * DISK_MIB).await;
    nodes.cluster.terminate(3).await;
    let ids = nodes.start_instances(1200).await;
    nodes.shorten_logs();
    nodes.interrupt_installation(0).await;
    assert!(nodes.disks[2].used_bytes("data/snap") > 8 << 20);
    assert!(nodes.disks[2].inside(&["rm", "-f", &nodes.disks[2].path("data/reserve")]));
    nodes.leave_free_on(3, 40);
    nodes.cluster.kill9(1);
    nodes.cluster.launch(3);
    nodes.cluster.node(3).wait_for_log("an interrupted installation of a snapshot needs").await;

    let log = nodes.cluster.node(3).log();
    let line = log.lines().find(|line| line.contains("an interrupted installation")).unwrap();
    let line: serde_json::Value = serde_json::from_str(line).unwrap();
    let partition: usize = line["partition"].as_str().unwrap().parse().unwrap();
    // An election takes at most two seconds.
    tokio::time::sleep(Duration::from_secs(4)).await;
    assert_eq!(nodes.cluster.status(2).await.groups[partition].leader, None);

    assert!(nodes.disks[2].inside(&["rm", &nodes.disks[2].path("ballast")]));
    nodes.cluster.restart(1).await;
    nodes.wait_until_caught_up(1).await;
    nodes.cluster.kill9(2);
    nodes.expect_instances(3, &ids).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn others_keep_a_short_log_and_accept_work_while_a_node_is_dead() {
    let mut nodes = Nodes::start(3, 2 * DISK_MIB).await;
    nodes.delete("rest", Deletion::Retention);
    let client = nodes.cluster.node(1).client_in("rest");
    let _worker = Program::new()
        .orchestrator("End", |_| vec![complete(1, "")])
        .run(&client, WorkerOptions::default());
    nodes.cluster.wait_until_balanced(3).await;
    nodes.cluster.kill9(3);

    // The log has the inputs in full, and the rows compress them.
    let input = harness::noise("input", 2000).repeat(250);
    // For a few seconds, the others cannot know that the node is dead, and keep their logs. So the load begins slowly.
    for group in &nodes.cluster.status(1).await.groups[1..] {
        let last = group.replicas.iter().filter_map(|it| it.applied_index).max();
        let is_purged = async || {
            client.start("", "End", &input).await;
            tokio::time::sleep(Duration::from_millis(50)).await;
            nodes.cluster.purged_index(1, group.group) > last
        };
        until_time(RECOVERY_LIMIT, "node 1 purges entries that node 3 lacks", is_purged).await;
    }
    let mut largest_log = 0;
    for _ in 0..200 {
        let start = async |_| {
            let id = client.start("", "End", &input).await;
            client.wait_started(&id).await
        };
        join_all((0..4).map(start)).await;
        largest_log = largest_log.max(nodes.disks[0].used_bytes("data/log"));
    }
    assert!(run(client, 100).await);
    // 400 MB have passed. The bound is a sixteenth of the disk, plus the files that are not deleted yet.
    assert!(largest_log < 100 << 20, "{largest_log}");
}
