//! Tests of the membership: nodes join and leave a cluster without loss of data. The cluster refuses removed nodes, and
//! nodes that have lost their data directory.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::support::tcp_cluster::TcpCluster;
use crate::support::{number, propose, rows};
use crate::wait::until;
use bytes::Bytes;
use durahub_cluster::admin::AdminError;
use durahub_cluster::{GroupId, NodeConfig, StartError, Storage};
use durahub_proto::peer::NodeState;

const P1: GroupId = GroupId(1);

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn three_nodes_become_five_and_three_again_under_load() {
    let mut cluster = TcpCluster::start(true, |config| {
        config.options.snapshot_every = 300;
        config.options.keep_entries = 10;
    })
    .await;
    propose(cluster.group(1, P1), "put large 200000").await;
    let stop = Arc::new(AtomicBool::new(false));
    // The test sends its commands through a node that stays in the cluster.
    let (group, stopped) = (cluster.group(3, P1).clone(), Arc::clone(&stop));
    let counting = tokio::spawn(async move {
        let mut done = 0_u64;
        while !stopped.load(Ordering::SeqCst) {
            group.propose(Bytes::from_static(b"add n 1")).await.unwrap();
            done += 1;
        }
        done
    });
    cluster.join_node(4).await;
    cluster.join_node(5).await;
    let status = cluster.wait_until_balanced().await;
    assert_eq!(status.nodes.iter().map(|node| node.node).collect::<Vec<_>>(), [1, 2, 3, 4, 5]);
    // Node 5 may have no replica of this partition. A read through node 5 must still contain the acknowledged commands.
    let read = number(cluster.group(5, P1), "n").await;
    assert!(read > 0);
    for id in [1, 2] {
        cluster.nodes[&3].node.admin().remove_node(id).await.unwrap();
        cluster.wait_until_removed(3, id).await;
        cluster.stop_node(id).await;
        cluster.wait_until_balanced().await;
    }
    stop.store(true, Ordering::SeqCst);
    let acknowledged = counting.await.unwrap();
    for id in [3, 4, 5] {
        assert!(cluster.group(id, P1).has_replica());
        assert_eq!(number(cluster.group(id, P1), "n").await, acknowledged);
        assert_eq!(rows(cluster.group(id, P1))["large"].len(), 200_000);
    }
    // The cluster refuses a removed node, even if the node still has its old data directory.
    cluster.start_node(1).await;
    let first = cluster.wait_for_expelled().await;
    assert!(first.starts_with("1: node 1 was removed from the cluster"), "{first}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn interrupted_join_continues_at_the_next_start() {
    let mut cluster = TcpCluster::start(true, |_| {}).await;
    let Storage::Directory(path) = cluster.storage(4) else { panic!("on disk") };
    let member = cluster.addresses()[&1].clone();
    let join = |config: &mut NodeConfig| {
        config.options.initial_members.clear();
        config.options.join = vec![member.clone()];
    };
    // The cluster adds the node, but the node cannot store its identity.
    std::fs::create_dir_all(path.join("node.tmp")).unwrap();
    let error = cluster.try_start_node(4, join).await.unwrap_err();
    assert!(matches!(error, StartError::Directory { .. }), "{error}");
    std::fs::remove_dir(path.join("node.tmp")).unwrap();
    cluster.try_start_node(4, join).await.unwrap();
    assert!(!path.join("joining").exists());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn node_with_an_emptied_directory_is_refused() {
    let mut cluster = TcpCluster::start(true, |_| {}).await;
    propose(cluster.group(1, P1), "add n 1").await;
    let addresses = cluster.addresses();
    cluster.stop_node(2).await;
    let Storage::Directory(path) = cluster.storage(2) else { panic!("on disk") };
    std::fs::remove_dir_all(&path).unwrap();
    // A node with a new data directory asks the members in its settings whether its id was used before. So the settings
    // must contain the real addresses of the members.
    let error = cluster
        .try_start_node(2, |config| {
            config.options.initial_members = addresses.clone();
        })
        .await
        .unwrap_err()
        .to_string();
    assert!(error.contains("belongs to cluster"), "{error}");
    assert!(!path.exists(), "a refused node creates no data folder");
    // This time, the settings contain invalid addresses. The node cannot ask the other members whether its id was used
    // before, so it starts. Then the cluster refuses the node.
    cluster.start_node(2).await;
    let first = cluster.wait_for_expelled().await;
    assert!(first.contains("node 2 is known with another data folder"), "{first}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn invalid_admin_requests_are_refused_with_a_reason() {
    let cluster = TcpCluster::start(false, |_| {}).await;
    let admin = cluster.nodes[&2].node.admin();
    let refused = |result: Result<(), AdminError>| match result {
        Err(AdminError::Refused(reason)) => reason,
        other => panic!("{other:?}"),
    };
    assert!(refused(admin.remove_node(9).await).contains("node 9 is not a member"));
    assert!(refused(admin.drain(9, false).await).contains("node 9 is not a member"));
    assert!(refused(admin.transfer_leader(7, 1).await).contains("there is no partition 7"));
    assert!(refused(admin.transfer_leader(1, 9).await).contains("node 9 has no vote"));

    let leader = cluster.leader(P1, None).await;
    let to = leader % 3 + 1;
    admin.transfer_leader(1, to).await.unwrap();
    assert_eq!(cluster.leader(P1, None).await, to);

    admin.drain(to, false).await.unwrap();
    let drained = async || {
        let status = admin.status().await.unwrap();
        let node = status.nodes.iter().find(|node| node.node == to && node.leads == 0);
        node.cloned().ok_or_else(|| format!("{status:?}"))
    };
    let drained = until("the draining node leads no group", drained).await;
    assert_eq!(drained.votes_in, 3);
    admin.drain(to, true).await.unwrap();
    cluster.wait_until_balanced().await;
    cluster.stop().await;
}

/// The registration of a start ends a drain, so it must not follow an acknowledged drain.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn drain_is_refused_until_its_node_has_registered_its_start() {
    let mut cluster = TcpCluster::start(true, |_| {}).await;
    cluster.stop_node(3).await;
    // Node 3 will answer the others, but its own calls will fail.
    (1..=2).for_each(|to| cluster.cut(3, to, true));
    cluster.start_node(3).await;
    let admin = cluster.nodes[&1].node.admin();
    let third = async || admin.status().await.unwrap().nodes.into_iter().find(|it| it.node == 3);
    until("node 3 answers", async || third().await.unwrap().reachable).await;
    // The drain waits up to 5 s, and shows no sign of it. During this wait, node 1 stops receiving the reports of node 3.
    let lose_reports = async {
        tokio::time::sleep(Duration::from_secs(2)).await;
        cluster.cut(1, 3, true);
    };
    let (refused, ()) = tokio::join!(admin.drain(3, false), lose_reports);
    assert!(
        matches!(&refused, Err(AdminError::Unavailable(text)) if text.contains("is still starting")),
        "{refused:?}"
    );

    cluster.cut(1, 3, false);
    (1..=2).for_each(|to| cluster.cut(3, to, false));
    until("node 3 answers again", async || third().await.unwrap().reachable).await;
    until("the drain is accepted", async || admin.drain(3, false).await).await;
    // The status comes from the replica of node 1, which may apply the drain after the leader.
    let is_draining = async || third().await.unwrap().state() == NodeState::Draining;
    until("node 3 drains", is_draining).await;
    cluster.stop().await;
}

/// When an operator stops a whole cluster, all nodes drain at the same time. A leader must not move from one stopping
/// node to the next.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn each_leader_moves_at_most_once_when_all_nodes_drain() {
    let cluster = TcpCluster::start(false, |_| {}).await;
    let terms = || [0, 1, 2].map(|group| cluster.group(1, GroupId(group)).progress().term);
    let before = terms();
    let within = Duration::from_secs(2);
    let draining = cluster.nodes.values().map(|running| running.node.transfer_all_leaders(within));
    futures::future::join_all(draining).await;
    for (before, after) in before.into_iter().zip(terms()) {
        assert!(after <= before + 1, "{before} {after}");
    }
    cluster.stop().await;
}
