//! A node keeps old data for a slow backup or snapshot. When its disk runs short, it ends them and serves on.

use std::process::{Command, Stdio};

use super::nodes::{DISK_PRESSURE, Deletion, Nodes, RECOVERY_LIMIT, SHORTENED};
use harness::wait::{output, until, until_time, within_time};

const DISK_MIB: u64 = 1024;

impl Nodes {
    /// Starts nodes that need half of their disks to be free.
    async fn start_with_high_watermark(members: u64, partitions: u32) -> Nodes {
        let mut nodes = Nodes::prepare_partitions(members, DISK_MIB, partitions).await;
        nodes.cluster.add_args(&[&format!("--storage-low-free={}MiB", DISK_MIB / 2)]);
        nodes.cluster.start_nodes(1..=members).await;
        nodes
    }

    fn fill_half(&self, id: u64) {
        let disk = &self.disks[id as usize - 1];
        let length = format!("{}M", DISK_MIB / 2);
        assert!(disk.inside(&["fallocate", "-l", &length, &disk.path("ballast")]));
    }

    fn remove_ballast(&self, id: u64) {
        let disk = &self.disks[id as usize - 1];
        assert!(disk.inside(&["rm", &disk.path("ballast")]));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_fails_when_its_old_values_find_no_room() {
    let mut nodes = Nodes::start_with_high_watermark(1, 8).await;
    let kept = nodes.cluster.node(1).client_in("tenth");
    kept.start("kept", "End", "").await;
    nodes.start_instances(600).await;

    let location = tempfile::tempdir().unwrap();
    let mut command = tokio::process::Command::new(harness::binary());
    let relay = crate::relay::start(nodes.cluster.node(1).addresses.grpc).await;
    command.args(["backup", "--endpoint", &relay, "--to"]).arg(location.path());
    command.stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true);
    let backup = command.spawn().unwrap();
    let signal = |name| {
        let script = format!("kill -{name} {}", backup.id().unwrap());
        assert!(output(Command::new("sh").args(["-c", &script])).status.success());
    };
    until("the backup has begun", async || location.path().read_dir().unwrap().count() > 0).await;
    signal("STOP");
    nodes.delete("rest", Deletion::TaskHub);
    nodes.wait_for_rows(100_000.0).await;

    let rounds = || nodes.cluster.node(1).log().matches(SHORTENED).count();
    let before = rounds();
    nodes.fill_half(1);
    until_time(RECOVERY_LIMIT, "the node has freed space", async || rounds() > before + 1).await;
    signal("CONT");
    let ended = within_time(RECOVERY_LIMIT, "the backup ends", backup.wait_with_output()).await;
    let errors = String::from_utf8(ended.unwrap().stderr).unwrap();
    assert!(errors.contains("too little disk space for the old values"), "{errors}");

    nodes.cluster.node_mut(1).assert_runs("has ended the backup");
    kept.raise("kept", "note", "").await;
    let next = within_time(RECOVERY_LIMIT, "the next backup ends", command.output()).await.unwrap();
    assert!(next.status.success(), "{}", String::from_utf8_lossy(&next.stderr));
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_ends_a_snapshot_whose_log_fills_its_disk() {
    let mut nodes = Nodes::start_with_high_watermark(3, 1).await;
    nodes.cluster.terminate(3).await;
    let ids = nodes.start_instances(30).await;
    nodes.shorten_logs();

    let directory = tempfile::tempdir().unwrap();
    let pause_file = directory.path().join("paused");
    let library = crate::preload::compile("full_disk/interrupt.c");
    nodes.cluster.options_mut(3).env.extend([
        ("LD_PRELOAD".into(), library.display().to_string()),
        ("PAUSE_FILE".into(), pause_file.display().to_string()),
    ]);
    nodes.cluster.launch(3);
    until_time(RECOVERY_LIMIT, "node 3 installs a snapshot", async || pause_file.exists()).await;

    // The log has the inputs in full, and the rows compress them. Without a snapshot, a node would keep 64 MiB.
    let client = nodes.cluster.node(1).client_in("rest");
    let input = harness::noise("input", 2000).repeat(250);
    for _ in 0..300 {
        client.start("", "End", &input).await;
    }
    let leader = nodes.cluster.leader(1, 1).unwrap();
    let log_mib = || nodes.disks[leader as usize - 1].used_bytes("data/log") >> 20;
    assert!(log_mib() > 140, "{}", log_mib());

    // The leader stays, because the other node is as full, and node 3 lacks the rows.
    nodes.fill_half(3 - leader);
    let is_short = async || nodes.cluster.node(3 - leader).metric(DISK_PRESSURE).await > 0.0;
    until("the other node is short of space", is_short).await;
    nodes.fill_half(leader);
    nodes.cluster.node(leader).wait_for_log("so the snapshot begins again").await;
    until_time(RECOVERY_LIMIT, "the leader has purged its log", async || log_mib() < 64).await;

    [1, 2].into_iter().for_each(|id| nodes.remove_ballast(id));
    std::fs::remove_file(pause_file).unwrap();
    nodes.wait_until_caught_up(1).await;
    nodes.cluster.kill9(leader);
    nodes.expect_instances(3, &ids).await;
}
