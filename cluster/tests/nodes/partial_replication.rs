//! Tests with five nodes and three replicas of each partition. A node without a replica can also propose and read, and
//! replicas move between nodes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::support::tcp_cluster::TcpCluster;
use crate::support::{number, propose, rows};
use bytes::Bytes;
use durahub_cluster::{Error, GroupId, Leadership};

const P1: GroupId = GroupId(1);

async fn start_five_nodes() -> TcpCluster {
    let mut cluster = TcpCluster::start(true, |config| {
        config.options.snapshot_every = 300;
        config.options.keep_entries = 10;
    })
    .await;
    propose(cluster.group(1, P1), "put large 200000").await;
    cluster.join_node(4).await;
    cluster.join_node(5).await;
    cluster.wait_until_balanced().await;
    cluster
}

/// Starts a stopped node again. The list of initial members contains only nodes 1 to 3, so the other nodes must join
/// the cluster.
async fn restart(cluster: &mut TcpCluster, id: u64) {
    if id > 3 { cluster.join_node(id).await } else { cluster.start_node(id).await }
}

fn nodes_with_replica(cluster: &TcpCluster, group: GroupId) -> BTreeSet<u64> {
    cluster.nodes.keys().copied().filter(|id| cluster.group(*id, group).has_replica()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn nodes_without_a_replica_can_propose_and_read() {
    let mut cluster = start_five_nodes().await;
    for group in [P1, GroupId(2)] {
        assert_eq!(nodes_with_replica(&cluster, group).len(), 3);
        let mut expected = 0;
        for round in 0..40_u64 {
            let (writer, reader) = (round % 5 + 1, round / 5 % 5 + 1);
            expected += 1;
            let reply = propose(cluster.group(writer, group), "add n 1").await;
            assert_eq!(reply, expected.to_string());
            assert_eq!(number(cluster.group(reader, group), "n").await, expected);
        }
    }
    let other = (1..=5).find(|id| !cluster.group(*id, P1).has_replica()).unwrap();
    let group = cluster.group(other, P1);
    assert_eq!(rows(group).len(), 0);
    assert_eq!(group.try_read_stale(|_| ()), None);
    assert!(matches!(group.read(|_| ()).await, Err(Error::NotLeader { .. })));
    let leader = cluster.leader(P1, None).await;
    assert_eq!(*group.leadership().borrow(), Leadership::Follower { leader: Some(leader) });
    let long = Bytes::from(vec![b'x'; 9 << 20]);
    let refused = group.propose(long).await;
    assert_eq!(refused, Err(Error::TooLarge { bytes: 9 << 20, limit: 8 << 20 }));
    // When the leader stops, a node without a replica of the partition must find the next leader.
    cluster.stop_node(leader).await;
    let before = number(cluster.group(other, P1), "n").await;
    assert_eq!(propose(cluster.group(other, P1), "add n 1").await, (before + 1).to_string());
    restart(&mut cluster, leader).await;
    cluster.wait_until_balanced().await;
    // The data directory of a node contains the list of its replicas. So a restarted node has the same replicas as before.
    for id in 1..=5 {
        let held = [P1, GroupId(2)].map(|group| cluster.group(id, group).has_replica());
        cluster.stop_node(id).await;
        restart(&mut cluster, id).await;
        for (group, held) in [P1, GroupId(2)].into_iter().zip(held) {
            assert_eq!(
                cluster.group(id, group).has_replica(),
                held,
                "node {id}, partition {group}"
            );
        }
    }
    assert_eq!(number(cluster.group(other, P1), "n").await, before + 1);
    cluster.stop().await;
}

/// Replicas move to other nodes while clients write and read. No call may fail, and no command may be applied twice.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn calls_succeed_while_replicas_move() {
    let mut cluster = start_five_nodes().await;
    let stop = Arc::new(AtomicBool::new(false));
    let mut tasks = Vec::new();
    for id in 2..=5 {
        let (group, stop) = (cluster.group(id, P1).clone(), Arc::clone(&stop));
        tasks.push(tokio::spawn(async move {
            let (mut done, mut seen) = (0_u64, 0);
            while !stop.load(Ordering::SeqCst) {
                group.propose(Bytes::from_static(b"add n 1")).await.unwrap();
                done += 1;
                let now = number(&group, "n").await;
                assert!(now > seen, "{now} after {seen}");
                seen = now;
            }
            done
        }));
    }
    // Node 1 leaves the cluster, so its replicas move to other nodes. Then a new node joins.
    let first_nodes = nodes_with_replica(&cluster, P1);
    cluster.nodes[&3].node.admin().remove_node(1).await.unwrap();
    cluster.wait_until_removed(3, 1).await;
    cluster.stop_node(1).await;
    cluster.wait_until_balanced().await;
    cluster.join_node(6).await;
    cluster.wait_until_balanced().await;
    stop.store(true, Ordering::SeqCst);
    let mut acknowledged = 0;
    for task in tasks {
        acknowledged += task.await.unwrap();
    }
    assert!(acknowledged > 100, "{acknowledged} calls; first replicas on {first_nodes:?}");
    for id in 2..=6 {
        assert_eq!(number(cluster.group(id, P1), "n").await, acknowledged);
    }
    cluster.stop().await;
}
