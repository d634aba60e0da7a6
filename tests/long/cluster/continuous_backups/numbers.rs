//! A cluster keeps one number for life, and stores as many full backups as its settings ask for.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use harness::nodes::{CLUSTER_LIMIT, Cluster, ClusterOptions};
use harness::server::previous_binary;
use harness::wait::until_time;

use super::bucket::{Bucket, empty_listing};
use super::location::Drive;
use super::{STORED, lead_metadata, wait_for_backups};
use crate::cluster::runbook::printed;

/// The numbers of clusters in the names of a location.
fn numbers(drive: &Drive) -> BTreeSet<String> {
    drive.names("_").iter().map(|name| name.split('_').nth(1).unwrap().to_owned()).collect()
}

/// Returns three empty nodes with the settings of the guide.
async fn prepare_as_in_the_guide(drive: &Drive) -> Cluster {
    let guide = include_str!("../../../../docs/continuous-backups.md");
    let (settings, _) = guide.split_once("```toml\n").unwrap().1.split_once("```").unwrap();
    let file = drive.path().with_file_name("durahub.toml");
    fs::write(&file, settings.replace("az://backups/durahub", &drive.location.text)).unwrap();
    let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
    cluster.add_args(&["--config", file.to_str().unwrap()]);
    cluster
}

/// Waits until a node leads the metadata, and has compared the location with its schedule.
async fn let_schedule_run(cluster: &Cluster, id: u64) {
    until_time(CLUSTER_LIMIT, "the node has found the newest backup", async || {
        lead_metadata(cluster, id).await;
        cluster.node(id).metric("durahub_backup_timestamp_seconds").await > 0.0
    })
    .await;
}

async fn check_start_in_order(order: [u64; 3]) {
    let drive = Drive::new();
    let mut cluster = prepare_as_in_the_guide(&drive).await;
    order[..2].iter().for_each(|id| cluster.launch(*id));
    let backups = || {
        let is_complete = |name: &&String| drive.path().join(name).join("SHA256SUMS").exists();
        drive.names("scheduled").iter().filter(is_complete).count()
    };
    until_time(CLUSTER_LIMIT, "a backup is stored", async || backups() > 0).await;
    cluster.restart(order[2]).await;
    for id in order {
        let_schedule_run(&cluster, id).await;
    }
    let endpoint = format!("--endpoint=http://{}", cluster.grpc(order[2]));
    printed(&drive.location.run(&["backup", "--to", &drive.location.text, &endpoint]), 0);

    assert_eq!(numbers(&drive).len(), 1, "{order:?}: {:?}", drive.names(""));
    assert_eq!(backups(), 1, "{order:?}");
    let has_restore_point = |it: &durahub_proto::peer::StatusResponse| {
        it.continuous_backup.is_some_and(|backup| backup.moment_age.is_some())
    };
    cluster.wait_for_status(1, "a restore point can be restored", has_restore_point).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_cluster_stores_one_backup_if_its_first_node_starts_last() {
    check_start_in_order([3, 2, 1]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_cluster_stores_one_backup_in_each_other_order() {
    for order in [[1, 2, 3], [1, 3, 2], [2, 1, 3], [2, 3, 1], [3, 1, 2]] {
        check_start_in_order(order).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_cluster_gets_its_own_number() {
    let drive = Drive::new();
    let mut cluster = drive.location.prepare_node(&[]).await;
    cluster.restart(1).await;
    drive.location.add_restore_point(&cluster, "a").await;
    cluster.kill9(1);
    let of_lost_cluster = drive.names("_");

    let (mut restored, output) = drive.location.try_restore(&[]).await;
    printed(&output, 0);
    drive.location.set_up(restored.options_mut(1));
    restored.add_args(&["--backup-every=1s", "--backup-keep=1"]);
    restored.restart(1).await;
    wait_for_backups(&restored, 3).await;
    assert_eq!(numbers(&drive).len(), 2);
    assert!(of_lost_cluster.iter().all(|name| drive.path().join(name).exists()));
}

#[tokio::test(flavor = "multi_thread")]
async fn node_delays_its_backups_if_the_location_forgets_them() {
    let bucket = Bucket::start();
    bucket.fail(|method, prefix| (method == "LIST" && prefix == "backups/").then(empty_listing));
    let mut cluster = bucket.location.prepare_node(&["--backup-continuous=off"]).await;
    cluster.restart(1).await;
    cluster.node(1).wait_for_log("more full backups than backup.every asks for").await;
    assert_eq!(bucket.keys("SHA256SUMS").len(), 2);
}

/// `program` runs the original.
async fn check_copy_with_new_id(program: Option<PathBuf>) {
    let drive = Drive::new();
    let mut cluster = drive.location.prepare_node(&["--backup-keep=1"]).await;
    cluster.options_mut(1).program = program;
    cluster.restart(1).await;
    drive.location.add_restore_point(&cluster, "a").await;
    cluster.terminate(1).await;
    let of_original = drive.names("");

    cluster.options_mut(1).program = None;
    cluster.add_args(&["--backup-every=1s"]);
    let data = cluster.data(1);
    let new_id = drive.location.run(&["cluster", "new-id", "--data-dir", data.to_str().unwrap()]);
    let advice = printed(&new_id, 0);
    for _ in 0..2 {
        cluster.restart(1).await;
        cluster.client(1).raise("a", "test", "").await;
        cluster
            .node(1)
            .wait_for_log("has backups of the original, so it stores nothing there")
            .await;
        assert!(cluster.node(1).metric("durahub_backup_failures_total").await > 0.0);
        cluster.terminate(1).await;
    }
    assert_eq!(drive.names(""), of_original);
    assert!(advice.contains("another backup.to"), "{advice}");

    let own = Drive::new();
    own.location.set_up(cluster.options_mut(1));
    cluster.restart(1).await;
    own.location.add_restore_point(&cluster, "b").await;
    cluster.kill9(1);
    assert!(numbers(&own).is_disjoint(&numbers(&drive)));
    assert_eq!(own.location.restored(&[]).await, "ab");
    assert_eq!(drive.location.restored(&[]).await, "a");
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_with_a_new_id_stores_nothing_in_the_location_of_the_original() {
    check_copy_with_new_id(None).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run it with: tests/run-with-tools previous_version"]
async fn copy_of_a_directory_of_the_previous_version_stores_nothing_there_either() {
    check_copy_with_new_id(Some(previous_binary())).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run it with: tests/run-with-tools previous_version"]
async fn cluster_keeps_its_number_and_its_chain_while_a_node_has_the_previous_version() {
    let drive = Drive::new();
    let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
    (1..=3).for_each(|id| cluster.options_mut(id).program = Some(previous_binary()));
    cluster.start_nodes(1..=3).await;
    cluster.wait_for_recorded_start(1, 1, 1).await;
    (1..=3).for_each(|id| cluster.kill9(id));
    (1..=3).for_each(|id| drive.location.set_up(cluster.options_mut(id)));
    cluster.add_args(&["--backup-every=2s", "--backup-keep=1000"]);
    cluster.start_nodes(1..=3).await;
    drive.location.add_restore_point(&cluster, "a").await;

    for (id, program) in [("b", None), ("c", Some(previous_binary()))] {
        cluster.restart_with(2, program).await;
        until_time(CLUSTER_LIMIT, "node 2 has stored a backup", async || {
            lead_metadata(&cluster, 2).await;
            cluster.node(2).log().contains(STORED)
        })
        .await;
        drive.location.add_restore_point(&cluster, id).await;
    }
    assert_eq!(cluster.log_errors(), [""; 0]);
    (1..=3).for_each(|id| cluster.kill9(id));
    assert_eq!(numbers(&drive).len(), 1);
    assert_eq!(drive.location.periods().len(), 1);
    assert_eq!(drive.location.restored(&[]).await, "abc");
}
