//! Moments go on while the cluster acknowledges work, also with one bad link or one slow disk.

use std::time::Duration;

use harness::nodes::{CLUSTER_LIMIT, Cluster, ClusterOptions};
use harness::wait::until_time;
use tokio::task::JoinSet;

use super::location::Drive;
use crate::cluster::machine::Machine;

/// Keeps all partitions busy through one node, so that a cut needs its pause.
fn load(cluster: &Cluster, node: u64) -> JoinSet<()> {
    let starts = |_| {
        let client = cluster.client(node);
        async move {
            loop {
                let instance_id = fastrand::u64(..).to_string();
                let name = "Greet".into();
                let request = durahub_proto::wire::CreateInstanceRequest {
                    instance_id,
                    name,
                    ..Default::default()
                };
                let _ = client.rpc().start_instance(request).await;
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    };
    (0..12).map(starts).collect()
}

/// Returns the cluster, the leader of its metadata, and the other two nodes.
async fn start(drive: &Drive) -> (Cluster, [u64; 3]) {
    let options = ClusterOptions { links: true, ..Default::default() };
    let mut cluster = drive.location.prepare(options).await;
    cluster.start_members_balanced().await;
    drive.location.next_restore_point(&cluster).await;
    let leader = cluster.leader(1, 0).unwrap();
    (cluster, [leader, leader % 3 + 1, (leader + 1) % 3 + 1])
}

async fn check_restore_points_go_on(drive: &Drive, cluster: &Cluster, through: u64) {
    let _load = load(cluster, through);
    cluster.client(through).start("a", "Greet", "").await;
    for _ in 0..3 {
        drive.location.next_restore_point_by(cluster, through, 0).await;
    }
    assert_eq!(drive.location.periods().len(), 1);
    assert_eq!(drive.location.restored(&[]).await, "a");
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_points_go_on_with_a_broken_link() {
    let drive = Drive::new();
    let (cluster, [leader, other, third]) = start(&drive).await;
    cluster.links.cut([(leader, other), (other, leader)]);
    check_restore_points_go_on(&drive, &cluster, third).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_points_go_on_with_a_slow_link() {
    let drive = Drive::new();
    let (cluster, [leader, other, third]) = start(&drive).await;
    cluster.links.delay([(leader, other), (other, leader)], Duration::from_millis(300));
    check_restore_points_go_on(&drive, &cluster, third).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_points_go_on_with_a_slow_disk() {
    let drive = Drive::new();
    let mut cluster = drive.location.prepare_node(&[]).await;
    let machine = Machine::of(cluster.options_mut(1));
    cluster.restart(1).await;
    drive.location.next_restore_point(&cluster).await;
    machine.set_sync_time(700);
    check_restore_points_go_on(&drive, &cluster, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn log_names_the_link_that_stops_the_restore_points() {
    let drive = Drive::new();
    let (cluster, [leader, other, third]) = start(&drive).await;
    // The only node that reaches both others must not lead.
    assert!(cluster.run_command(leader, &["drain", &third.to_string()]).status.success());
    let has_left = |it: &durahub_proto::peer::StatusResponse| {
        it.groups.iter().all(|group| [Some(leader), Some(other)].contains(&group.leader))
    };
    cluster.wait_for_status(leader, "the third node leads nothing", has_left).await;
    cluster.links.cut([(leader, other), (other, leader)]);

    let remedy = format!("check the link between nodes {leader} and {other}");
    until_time(CLUSTER_LIMIT * 2, "the log names the link", async || {
        cluster.log_text(leader).contains(&remedy)
    })
    .await;
    let log = cluster.log_text(leader);
    let mut of_backups = log.lines().filter(|line| line.contains("durahub_backup"));
    assert_eq!(of_backups.find(|line| line.contains("cluster recover")), None);
}
