//! Broken network links: no split brain, no stale read, and recovery without an operator.

use std::time::{Duration, Instant};

use crate::cluster::load::Load;
use crate::cluster::moves::{AFTER_GRACE, transfer_leader};
use crate::cluster::setting;
use harness::Worker;
use harness::actions::schedule_task;
use harness::nodes::{Cluster, ClusterOptions};

/// The links to cut, given the leader of partition 1 and the other two nodes.
type Cut = fn(u64, u64, u64) -> Vec<(u64, u64)>;

/// In each case two nodes can still reach each other, so every partition has a majority.
const CUTS: [(&str, Cut); 6] = [
    ("the followers cannot reach each other, but the leader reaches both", |_, a, b| both(a, b)),
    ("only one follower can reach the leader", |l, a, _| both(l, a)),
    ("a follower receives nothing from the leader", |l, a, _| vec![(l, a)]),
    ("no follower receives anything from the leader", |l, a, b| vec![(l, a), (l, b)]),
    ("the leader receives nothing from the followers", |l, a, b| vec![(a, l), (b, l)]),
    ("the leader is isolated", |l, a, b| [both(l, a), both(l, b)].concat()),
];

fn both(a: u64, b: u64) -> Vec<(u64, u64)> {
    vec![(a, b), (b, a)]
}

#[tokio::test(flavor = "multi_thread")]
#[allow(clippy::print_stderr)]
async fn cut_links_cause_no_split_brain() {
    let mut cluster = Cluster::prepare(ClusterOptions { links: true, ..Default::default() }).await;
    cluster.start_members_balanced().await;
    let load = Load::begin(&cluster).await;
    for round in 0..setting("DURAHUB_CLUSTER_ROUNDS", 1) {
        for (name, cut) in CUTS {
            load.burst(10).await;
            let leader = cluster.leader(1, 1).unwrap();
            let (a, b) = (leader % 3 + 1, (leader + 1) % 3 + 1);
            let begun = Instant::now();
            cluster.links.cut(cut(leader, a, b));
            // Long enough for an election.
            tokio::time::sleep(Duration::from_secs(3)).await;
            load.wait_for_write_in_every_partition(Instant::now()).await;
            let partitions = 1..=cluster.options.partitions as usize;
            let gaps: Vec<_> = partitions.map(|it| load.longest_gap(it, begun)).collect();
            load.begin_burst();
            cluster.links.heal();
            let healed = Instant::now();
            load.wait_for_write_in_every_partition(healed).await;
            cluster.wait_until_balanced(3).await;
            eprintln!(
                "round {round}, {name}: longest time without a write: {gaps:?}; balanced {:?} after the repair",
                healed.elapsed()
            );
        }
    }
    load.burst(20).await;
    load.end(&cluster, "cut links").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn isolated_nodes_acknowledge_nothing_and_recover() {
    let cluster =
        Cluster::start_with_options(ClusterOptions { links: true, ..ClusterOptions::default() })
            .await;
    let load = Load::begin(&cluster).await;
    load.wait_for_write_in_every_partition(Instant::now()).await;
    load.begin_burst();
    cluster.links.cut([both(1, 2), both(2, 3), both(1, 3)].concat());
    // The leaders answer reads until their leases end, after less than a second. Afterwards they answer nothing.
    tokio::time::sleep(Duration::from_secs(3)).await;
    let late = Instant::now();
    tokio::time::sleep(Duration::from_secs(2)).await;
    for register in &load.registers.all {
        let last = register.last_acknowledged().unwrap();
        assert!(last < late, "{} was written without a majority", register.id);
    }
    load.begin_burst();
    cluster.links.heal();
    load.wait_for_write_in_every_partition(Instant::now()).await;
    cluster.wait_until_balanced(3).await;
    load.end(&cluster, "all nodes isolated").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_without_a_name_keeps_its_activity_when_the_nodes_connect_again() {
    let options = ClusterOptions { partitions: 1, links: true, ..Default::default() };
    let mut cluster = Cluster::prepare(options).await;
    cluster.start_members_balanced().await;
    transfer_leader(&cluster, 0, 2);
    transfer_leader(&cluster, 1, 1);
    let mut worker = Worker::connect(&cluster.client(3), Default::default()).await;
    cluster.client(1).start("order", "Order", "").await;
    let turn = worker.next_turn().await;
    worker.complete_turn(&turn, vec![schedule_task(1, "Pay", "")]).await;
    let running = worker.next_activity().await;
    // Meanwhile the gateway reports that the item has arrived.
    worker.expect_nothing(Duration::from_secs(1)).await;

    cluster.links.reset();
    worker.expect_nothing(AFTER_GRACE).await;
    worker.complete_activity(&running, "once").await;
    assert_eq!(worker.next_turn().await.history.result(1), Some(Ok("once".into())));
}
