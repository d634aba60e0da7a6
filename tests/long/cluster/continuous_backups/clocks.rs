//! The order of backups and restore points does not come from the clock.

use harness::nodes::{Cluster, ClusterOptions};
use harness::wait::until;

use super::location::{Drive, choices, text_of};
use super::{STORED, count_in_logs, lead_metadata, wait_for_backups};
use crate::cluster::machine::{HOUR, Machine};
use crate::cluster::runbook::printed;

#[tokio::test(flavor = "multi_thread")]
async fn restore_lists_the_states_that_fit_after_a_clock_was_behind() {
    let drive = Drive::new();
    let location = &drive.location;
    let mut cluster = location.prepare_node(&[]).await;
    let machine = Machine::of(cluster.options_mut(1));
    cluster.restart(1).await;
    let before = text_of(location.add_restore_point(&cluster, "a").await);
    location.add_restore_point(&cluster, "b").await;
    machine.set_clock(-2 * HOUR);
    cluster.client(1).start("c", "Greet", "").await;
    location.next_restore_point_by(&cluster, 1, -2 * HOUR).await;
    machine.set_clock(0);
    let after = text_of(location.add_restore_point(&cluster, "d").await);
    cluster.kill9(1);

    let refusal = printed(&location.try_restore(&["--at", &before]).await.1, 1);
    assert!(refusal.contains("several states fit this time"), "{refusal}");
    let [right, with_wrong_clock] = &choices(&refusal)[..] else { panic!("{refusal}") };
    assert_eq!(location.restored(&["--from", right, "--at", &before]).await, "a");
    assert_eq!(location.restored(&["--from", with_wrong_clock, "--at", &before]).await, "abc");
    assert_eq!(location.restored(&["--at", &after]).await, "abcd");
    assert_eq!(location.restored(&[]).await, "abcd");
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_is_due_at_its_time_after_a_clock_was_ahead() {
    let drive = Drive::new();
    let mut cluster = drive.location.prepare_node(&["--backup-continuous=off"]).await;
    let machine = Machine::of(cluster.options_mut(1));
    machine.set_clock(24 * HOUR);
    cluster.restart(1).await;
    wait_for_backups(&cluster, 1).await;

    // The node restarts more often than `every`, which is an hour.
    for (minutes, backups) in [(0, 2), (40, 2), (80, 3), (120, 3), (160, 4)] {
        cluster.terminate(1).await;
        machine.set_clock(minutes * 60);
        cluster.restart(1).await;
        wait_for_backups(&cluster, backups).await;
        let newest = async || cluster.node(1).metric("durahub_backup_timestamp_seconds").await;
        until("the schedule runs", async || newest().await > 0.0).await;
        assert_eq!(count_in_logs(&cluster, STORED), backups, "after {minutes} minutes");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn clocks_that_differ_by_half_a_minute_cause_no_choice() {
    let drive = Drive::new();
    let location = &drive.location;
    let mut cluster = location.prepare(ClusterOptions::default()).await;
    cluster.add_args(&["--backup-every=3s", "--backup-keep=100"]);
    let machine = Machine::of(cluster.options_mut(2));
    machine.set_clock(30);
    cluster.start_members_balanced().await;
    let mut restore_points = Vec::new();
    for (leader, id) in [(2, "a"), (1, "b"), (2, "c"), (3, "d")] {
        lead_metadata(&cluster, leader).await;
        let earlier = location.periods();
        cluster.client(1).start(id, "Greet", "").await;
        wait_for_backups(&cluster, count_in_logs(&cluster, STORED) + 1).await;
        restore_points.extend(earlier.last().map(|period| period.1));
    }
    // The last backup may have begun before the last start.
    wait_for_backups(&cluster, count_in_logs(&cluster, STORED) + 1).await;
    (1..=3).for_each(|id| cluster.kill9(id));

    let [(first, last)] = location.periods()[..] else { panic!("{:?}", location.periods()) };
    // A restore point of node 3 can have an earlier time than the backup of node 2 before it.
    let mut times = [vec![first], restore_points, vec![last]].concat();
    times.sort();
    let mut states = Vec::new();
    for time in times {
        states.push(location.restored(&["--at", &text_of(time)]).await);
    }
    assert!(states.is_sorted(), "{states:?}");
    assert_eq!(location.restored(&[]).await, "abcd");
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_cluster_notices_that_its_clock_has_gone_back() {
    let drive = Drive::new();
    let location = &drive.location;
    let mut cluster = location.prepare_node(&["--backup-every=1d"]).await;
    let machine = Machine::of(cluster.options_mut(1));
    machine.set_clock(-3 * HOUR);
    cluster.restart(1).await;
    cluster.client(1).start("a", "Greet", "").await;
    location.next_restore_point_by(&cluster, 1, -3 * HOUR).await;
    wait_for_cuts(&cluster).await;
    machine.set_clock(0);
    wait_for_cuts(&cluster).await;

    machine.set_clock(-2 * HOUR);
    cluster.client(1).start("b", "Greet", "").await;
    location.next_restore_point_by(&cluster, 1, -2 * HOUR).await;
    cluster.kill9(1);
    let refusal = printed(&location.try_restore(&["--at", "1h ago"]).await.1, 1);
    let [right, _] = &choices(&refusal)[..] else { panic!("{refusal}") };
    assert_eq!(location.restored(&["--from", right, "--at", "1h ago"]).await, "a");
}

async fn wait_for_cuts(cluster: &Cluster) {
    let cuts = async || cluster.node(1).metric("durahub_backup_cut_seconds_count").await;
    let so_far = cuts().await;
    until("three more cuts are done", async || cuts().await >= so_far + 3.0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn manual_backup_hides_no_later_restore_point_after_a_clock_was_ahead() {
    let drive = Drive::new();
    let location = &drive.location;
    let mut cluster = location.prepare_node(&[]).await;
    let machine = Machine::of(cluster.options_mut(1));
    machine.set_clock(HOUR);
    cluster.restart(1).await;
    cluster.client(1).start("a", "Greet", "").await;
    location.next_restore_point_by(&cluster, 1, HOUR).await;
    machine.set_clock(0);
    location.add_restore_point(&cluster, "b").await;
    let endpoint = format!("--endpoint=http://{}", cluster.grpc(1));
    printed(&location.run(&["backup", "--to", &location.text, &endpoint]), 0);
    location.add_restore_point(&cluster, "c").await;
    cluster.kill9(1);
    assert_eq!(location.restored(&[]).await, "abc");
}
