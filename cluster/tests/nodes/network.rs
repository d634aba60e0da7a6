//! Tests with three nodes that communicate over TCP: replication, large log entries, broken connections, new addresses
//! and snapshots.

use std::sync::Arc;
use std::time::Duration;

use crate::support::tcp_cluster::TcpCluster;
use crate::support::{number, propose, rows, wait_until_purged};
use crate::wait::until;
use bytes::Bytes;
use durahub_cluster::{Error, GroupId};

const P1: GroupId = GroupId(1);

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn long_entry_is_replicated_without_an_election() {
    let cluster = TcpCluster::start(false, |config| {
        config.options.limits.command_bytes = 64 << 20;
        config.options.limits.entry_bytes = 64 << 20;
    })
    .await;
    let leader = cluster.leader(P1, None).await;
    propose(cluster.group(leader, P1), "put warm 10").await;
    let term = cluster.group(leader, P1).progress().term;
    // Only the command is large. The row that the command writes is small.
    let mut command = b"add long 1 ".to_vec();
    command.resize(60 << 20, b'x');
    let long = cluster.group(leader, P1).propose(Bytes::from(command));
    let others = async {
        for n in 0..50 {
            propose(
                cluster.group(cluster.leader(GroupId(2), None).await, GroupId(2)),
                &format!("add k{n} 1"),
            )
            .await;
        }
    };
    let (reply, ()) = tokio::join!(long, others);
    assert_eq!(reply.unwrap(), Bytes::from_static(b"1"));
    assert_eq!(cluster.wait_until_converged(P1).await, 2);
    assert_eq!(cluster.wait_until_converged(GroupId(2)).await, 50);
    assert_eq!(cluster.group(leader, P1).progress().term, term);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn node_with_a_wrong_clock_notices_the_difference() {
    const HOUR: i64 = 3_600_000_000_000;
    let cluster = TcpCluster::start(false, |config| {
        let stamp = Arc::clone(&config.stamp);
        let ahead = if config.node_id == 3 { HOUR } else { 0 };
        config.stamp = Arc::new(move || (stamp().0 + ahead, stamp().1));
    })
    .await;
    for (id, skew) in [(1, 0), (2, 0), (3, HOUR)] {
        let node = &cluster.nodes[&id].node;
        let compare = async || {
            node.reachability()().await;
            let measured = node.clock_skew_reader()();
            if measured == skew { Ok(()) } else { Err(measured) }
        };
        until(format!("node {id} knows the difference"), compare).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn isolated_leader_is_replaced_and_accepts_no_writes() {
    let cluster = TcpCluster::start(false, |config| {
        config.options.limits.timeout = Duration::from_secs(5);
    })
    .await;
    let old = cluster.leader(P1, None).await;
    assert_eq!(propose(cluster.group(old, P1), "add n 7").await, "7");
    cluster.isolate(old, true);
    let new = cluster.leader(P1, Some(old)).await;
    assert_eq!(propose(cluster.group(new, P1), "add n 1").await, "8");
    // A leader without a quorum acknowledges neither writes nor reads.
    let late = cluster.group(old, P1).propose(Bytes::from_static(b"add n 100")).await;
    assert!(matches!(late, Err(Error::Unavailable(_) | Error::NotLeader { .. })), "{late:?}");
    let stale = cluster.group(old, P1).read(|_| ()).await;
    assert!(matches!(stale, Err(Error::Unavailable(_) | Error::NotLeader { .. })), "{stale:?}");
    cluster.isolate(old, false);
    assert_eq!(cluster.wait_until_converged(P1).await, 1);
    let leader = cluster.leader(P1, None).await;
    assert_eq!(number(cluster.group(leader, P1), "n").await, 8);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn broken_connection_between_followers_causes_no_election() {
    let cluster = TcpCluster::start(false, |_| {}).await;
    let leader = cluster.leader(P1, None).await;
    let term = cluster.group(leader, P1).progress().term;
    let followers: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    cluster.cut(followers[0], followers[1], true);
    cluster.cut(followers[1], followers[0], true);
    for n in 0..40 {
        propose(cluster.group(leader, P1), &format!("add k{n} 1")).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(cluster.wait_until_converged(P1).await, 40);
    assert_eq!(cluster.group(leader, P1).progress().term, term);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn node_that_restarts_at_a_new_address_catches_up_by_snapshot() {
    let mut cluster = TcpCluster::start(true, |config| {
        config.options.snapshot_every = 200;
        config.options.keep_entries = 10;
    })
    .await;
    let leader = cluster.leader(P1, None).await;
    propose(cluster.group(leader, P1), "put large 300000").await;
    propose(cluster.group(leader, P1), "put gone 300000").await;
    cluster.wait_until_converged(P1).await;
    let follower = (1..=3).find(|id| *id != leader).unwrap();
    cluster.stop_node(follower).await;
    propose(cluster.group(leader, P1), "del gone").await;
    for n in 0..1500 {
        propose(cluster.group(leader, P1), &format!("add k{n} 1")).await;
    }
    wait_until_purged(cluster.group(leader, P1), 500).await;
    cluster.start_node(follower).await;
    assert_eq!(cluster.wait_until_converged(P1).await, 1501);
    propose(cluster.group(leader, P1), "add after 1").await;
    assert_eq!(cluster.wait_until_converged(P1).await, 1502);
    assert!(rows(cluster.group(follower, P1)).contains_key("after"));
    cluster.stop().await;
}
