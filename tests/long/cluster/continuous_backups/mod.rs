//! Continuous backups beside faults of the nodes, the links, the clocks and the location. The commands come from
//! `docs/continuous-backups.md`.
//!
//! - [`numbers`], [`retention`], [`clocks`], [`chains`] and [`links`] each test one rule of the backups;
//! - [`random`] mixes their faults;
//! - [`location`] and [`bucket`] are what the tests need besides a cluster.

mod bucket;
mod chains;
mod clocks;
mod links;
mod location;
mod numbers;
mod random;
mod retention;

use std::fs;
use std::process::Command;
use std::time::SystemTime;

use harness::nodes::{CLUSTER_LIMIT, Cluster, ClusterOptions};
use harness::server::previous_binary;
use harness::wait::{output_time, until, until_time};

use super::machine::{HOUR, Machine};
use super::runbook::{printed, runbook};
use location::{Drive, Location, reached, text_of};

const STORED: &str = "stored a scheduled backup";

/// Counts in the logs of the running nodes, since their first start.
fn count_in_logs(cluster: &Cluster, text: &str) -> usize {
    cluster.running().into_iter().map(|id| cluster.node(id).logs().matches(text).count()).sum()
}

async fn wait_for_backups(cluster: &Cluster, count: usize) {
    let what = format!("{count} scheduled backups are stored");
    until_time(CLUSTER_LIMIT, what, async || count_in_logs(cluster, STORED) >= count).await;
}

async fn lead_metadata(cluster: &Cluster, id: u64) {
    until_time(CLUSTER_LIMIT, format!("node {id} leads the metadata"), async || {
        cluster.run_command(id, &["transfer-leader", "0", &id.to_string()]).status.success()
    })
    .await;
}

/// Starts a single node with the last restore point up to a time, or with the newest one. Returns it, and the time of this restore point.
async fn restore(location: &Location, at: Option<SystemTime>) -> (Cluster, SystemTime) {
    let mut cluster = Cluster::prepare(ClusterOptions { members: 1, ..Default::default() }).await;
    let data = cluster.data(1);
    let time = at.map(text_of).unwrap_or_default();
    let variables =
        [("LOCATION", &*location.text), ("DATA", data.to_str().unwrap()), ("TIME", &time)];
    let heading = if at.is_some() { "After a wrong purge" } else { "After a lost disk" };
    let text = printed(&runbook(heading, &variables), 0);
    cluster.restart(1).await;
    (cluster, reached(&text))
}

#[tokio::test(flavor = "multi_thread")]
async fn frozen_restore_keeps_an_instance_whose_retention_has_passed() {
    let drive = Drive::new();
    let location = &drive.location;
    let mut cluster = location.prepare_node(&[]).await;
    let machine = Machine::of(cluster.options_mut(1));
    machine.set_clock(-2 * HOUR);
    cluster.restart(1).await;
    let hub = |cluster: &Cluster, args: &[&str]| {
        let endpoint = format!("--endpoint=http://{}", cluster.grpc(1));
        printed(&location.run(&[&["hub"], args, &[&endpoint]].concat()), 0)
    };
    hub(&cluster, &["create", "other"]);
    hub(&cluster, &["retention", "default", "--terminated=1h"]);
    let client = cluster.client(1);
    client.start("a", "Greet", "").await;
    client.terminate("a", "").await;
    client.wait("a").await;
    let at = location.next_restore_point_by(&cluster, 1, -2 * HOUR).await;
    cluster.kill9(1);

    let (frozen, _) = restore(location, Some(at)).await;
    // A node that is not frozen shows when the retention acts.
    let (running, _) = restore(location, None).await;
    until("the order is deleted", async || running.client(1).get("a").await.is_none()).await;
    assert!(frozen.client(1).get("a").await.is_some());
    for name in ["default", "other"] {
        assert!(hub(&frozen, &["list"]).contains(&format!("task hub {name} is frozen")));
    }
    for number in 0..20 {
        let request = durahub_proto::wire::CreateInstanceRequest {
            instance_id: format!("order-{number}"),
            name: "Greet".into(),
            ..Default::default()
        };
        let refusal = frozen.client(1).rpc().start_instance(request).await.unwrap_err();
        assert!(refusal.message().contains("frozen"), "{refusal}");
    }
    hub(&frozen, &["unfreeze", "default"]);
    frozen.client(1).start("b", "Greet", "").await;

    // The other kinds of restores freeze too.
    let base = drive.path().join(drive.names("scheduled").remove(0));
    for args in [&["--from", base.to_str().unwrap()][..], &["--repartition=4"]] {
        let (mut restored, output) = location.try_restore(&[args, &["--frozen"]].concat()).await;
        assert!(printed(&output, 0).contains("All task hubs are frozen"));
        restored.restart(1).await;
        assert!(hub(&restored, &["list"]).contains("task hub default is frozen"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_disagree_about_the_freeze_refuse_each_other() {
    let drive = Drive::new();
    let mut cluster = drive.location.prepare_node(&[]).await;
    cluster.restart(1).await;
    let at = text_of(drive.location.add_restore_point(&cluster, "a").await);

    let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
    cluster.add_args(&["--backup-restore-from", &drive.location.text, "--backup-restore-at", &at]);
    (1..=2).for_each(|id| cluster.options_mut(id).args.push("--backup-restore-frozen".into()));
    cluster.start_nodes(1..=2).await;
    let (_, log) = cluster.start_refused(3).await;
    assert!(log.contains("belongs to cluster"), "{log}");

    fs::remove_dir_all(cluster.data(3)).unwrap();
    cluster.options_mut(3).args.push("--backup-restore-frozen".into());
    cluster.restart(3).await;
    assert!(cluster.client(3).get("a").await.is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_another_restore_point_is_refused() {
    let drive = Drive::new();
    let location = &drive.location;
    let mut cluster = location.prepare_node(&[]).await;
    cluster.restart(1).await;
    location.next_restore_point(&cluster).await;
    cluster.client(1).start("a", "Greet", "").await;
    let first = location.next_restore_point(&cluster).await;
    cluster.client(1).start("b", "Greet", "").await;
    let second = location.next_restore_point(&cluster).await;

    let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
    cluster.add_args(&["--backup-restore-from", &location.text]);
    assert!(cluster.start_refused(1).await.1.contains("must use the same restore point"));
    for (id, at) in [(1, first), (2, first), (3, second)] {
        let at = humantime::format_rfc3339_millis(at);
        cluster.options_mut(id).args.push(format!("--backup-restore-at={at}"));
    }
    cluster.start_nodes(1..=2).await;
    let (_, log) = cluster.start_refused(3).await;
    assert!(log.contains("belongs to cluster"), "{log}");
    cluster
        .wait_for_status(1, "each partition has a leader", |it| {
            it.groups.iter().all(|it| it.leader.is_some())
        })
        .await;
    assert!(cluster.client(2).get("a").await.is_some());
    assert!(cluster.client(2).get("b").await.is_none());
}

/// Adds to the log of one partition, and hardly to its rows.
async fn write_megabytes(cluster: &Cluster, count: usize) {
    let client = cluster.client(1);
    if client.get("ended").await.is_none() {
        client.start("ended", "Greet", "").await;
        client.terminate("ended", "").await;
        client.wait("ended").await;
    }
    let input: String = std::iter::repeat_with(fastrand::alphanumeric).take(1_000_000).collect();
    for _ in 0..count {
        client.raise("ended", "large", &input).await;
    }
}

/// Without an archive, a single node purges its log after 2 MiB.
#[tokio::test(flavor = "multi_thread")]
async fn log_waits_for_a_lost_location_across_a_restart() {
    let drive = Drive::new();
    let location = &drive.location;
    let mut cluster = location.prepare_node(&[]).await;
    cluster.restart(1).await;
    location.next_restore_point(&cluster).await;
    drive.switch();
    write_megabytes(&cluster, 6).await;
    cluster.kill9(1);
    cluster.restart(1).await;
    write_megabytes(&cluster, 6).await;
    let age = async || cluster.node(1).metric("durahub_backup_moment_age_seconds").await;
    until_time(CLUSTER_LIMIT, "the metric shows the outage", async || age().await >= 3.0).await;
    drive.switch();
    location.next_restore_point(&cluster).await;
    assert_eq!(location.periods().len(), 1);
    assert!(restore(location, None).await.0.client(1).get("ended").await.is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn long_outage_ends_in_a_gap_and_not_in_a_full_disk() {
    let drive = Drive::new();
    let location = &drive.location;
    let mut cluster = location.prepare_node(&[]).await;
    cluster.add_args(&["--backup-keep=1"]);
    cluster.restart(1).await;
    let before = location.next_restore_point(&cluster).await;
    drive.switch();
    write_megabytes(&cluster, 750).await;
    let files = fs::read_dir(cluster.data(1).join("log")).unwrap();
    let bytes: u64 = files.filter_map(|it| Some(it.ok()?.metadata().ok()?.len())).sum();
    assert!(bytes < 640 << 20, "the log has {bytes} bytes");
    drive.switch();
    location.next_restore_point(&cluster).await;
    assert_eq!(cluster.node(1).metric("durahub_backup_gaps_total").await, 1.0);
    assert_eq!(location.periods().len(), 2);
    assert!(restore(location, None).await.0.client(1).get("ended").await.is_some());
    assert!(restore(location, Some(before)).await.0.client(1).get("ended").await.is_none());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run it with: tests/run-with-tools previous_version"]
async fn archive_goes_on_beside_the_previous_version() {
    let drive = Drive::new();
    let location = &drive.location;
    let mut cluster = location.prepare(ClusterOptions::default()).await;
    cluster.options_mut(3).program = Some(previous_binary());
    cluster.start_members_balanced().await;
    cluster.client(1).start("mixed", "Order", "").await;
    let mixed = location.next_restore_point(&cluster).await;
    // After a rollback, the previous version must read these files.
    let mut command = Command::new(previous_binary());
    command.args(["backup", "verify", "--from"]).arg(drive.path());
    printed(&output_time(CLUSTER_LIMIT, &mut command).unwrap(), 0);

    cluster.terminate(3).await;
    cluster.options_mut(3).program = None;
    cluster.restart(3).await;
    cluster.client(1).start("upgraded", "Order", "").await;
    location.next_restore_point(&cluster).await;
    assert_eq!(cluster.log_errors(), [""; 0]);

    let (earlier, _) = restore(location, Some(mixed)).await;
    assert!(earlier.client(1).get("mixed").await.is_some());
    assert!(earlier.client(1).get("upgraded").await.is_none());
    assert!(restore(location, None).await.0.client(1).get("upgraded").await.is_some());
}
