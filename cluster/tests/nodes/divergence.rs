//! Tests of the quarantine: the cluster finds a replica whose rows differ from the other replicas, and stops this
//! replica. If the node of this replica stops, it does not start again with the same data directory.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::support::tcp_cluster::TcpCluster;
use crate::support::{number, propose, rows};
use crate::wait::until;
use durahub_cluster::GroupId;

const P1: GroupId = GroupId(1);

async fn quarantine_diverged_replica(broken_leads: bool) {
    let mut cluster = TcpCluster::start(true, |config| {
        config.options.compare_every = Duration::from_millis(300);
    })
    .await;
    let leader = cluster.leader(P1, None).await;
    let broken = if broken_leads { leader } else { leader % 3 + 1 };
    let healthy = (1..=3).find(|id| *id != broken).unwrap();
    // The nodes compare a hash of all changes since the first comparison of their replicas. So the test waits for the
    // first comparison before it breaks a replica.
    for _ in 0..20 {
        propose(cluster.group(healthy, P1), "add n 1").await;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    cluster.nodes[&broken].machine.broken.store(true, Ordering::SeqCst);
    let count = AtomicU64::new(20);
    let is_found = async || {
        propose(cluster.group(healthy, P1), "add n 1").await;
        count.fetch_add(1, Ordering::SeqCst);
        let status = cluster.nodes[&healthy].node.admin().status().await.unwrap();
        let replicas = &status.groups[1].replicas;
        assert!(replicas.iter().all(|replica| !replica.quarantined || replica.node == broken));
        replicas.iter().any(|replica| replica.quarantined)
    };
    until("the broken replica is found", is_found).await;
    // The healthy replicas continue to work with correct results. The broken replica no longer answers requests.
    if broken_leads {
        cluster.leader(P1, Some(broken)).await;
    }
    propose(cluster.group(healthy, P1), "add m 1").await;
    if !broken_leads {
        assert_eq!(number(cluster.group(healthy, P1), "n").await, count.into_inner());
    }
    assert!(cluster.group(broken, P1).read(|_| ()).await.is_err());
    let other = (1..=3).find(|id| *id != broken && *id != healthy).unwrap();
    let is_same = async || rows(cluster.group(healthy, P1)) == rows(cluster.group(other, P1));
    until("the healthy replicas hold the same rows", is_same).await;
    // The node with the broken replica continues to serve its other partitions.
    propose(cluster.group(broken, GroupId(2)), "add k 1").await;
    cluster.stop_node(broken).await;
    let error = cluster.try_start_node(broken, |_| {}).await.unwrap_err().to_string();
    assert!(error.contains("differs from that of most others"), "{error}");
    assert!(error.contains("join again with an empty data directory"), "{error}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn diverged_follower_is_quarantined() {
    quarantine_diverged_replica(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn diverged_leader_is_quarantined_and_replaced() {
    quarantine_diverged_replica(true).await;
}
