//! Backups of a cluster, restored into a single node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use durahub_cluster::admin::AdminError;
use durahub_cluster::backup::restore::{Restore, RestorePoint};
use durahub_cluster::backup::{BackupStream, SnapshotBody};
use durahub_cluster::{GroupId, Node, StartError, Storage};
use futures::TryStreamExt as _;
use tempfile::TempDir;

use crate::support::tcp_cluster::TcpCluster;
use crate::support::{Counters, config, directory, number, propose, start};
use crate::wait::{until, within};

const P1: GroupId = GroupId(1);
const P2: GroupId = GroupId(2);

/// Starts a single node from a backup.
async fn restore(mut backup: BackupStream) -> (Node<Counters>, TempDir) {
    let mut snapshots = BTreeMap::<u32, Vec<u8>>::new();
    while let Some(piece) = within("the next piece", backup.data.try_next()).await.unwrap() {
        snapshots.entry(piece.group).or_default().extend(piece.data);
    }
    let (dir, header) = (tempfile::tempdir().unwrap(), backup.header);
    let (partitions, log_index, time) = (header.partitions, header.log_index, header.time);
    let point = RestorePoint { backup_id: 1, partitions, log_index, time };
    let settings = config(directory(dir.path()), partitions);
    let restore = Restore::begin(&dir.path().join("data"), &settings, point).unwrap();
    for group in 0..=partitions {
        let snapshot = snapshots.remove(&group).map(|bytes| SnapshotBody::Memory(bytes.into()));
        restore.load_group(group, snapshot.as_ref()).unwrap();
    }
    restore.finish().unwrap();
    (start(directory(dir.path()), partitions).await.0, dir)
}

async fn sequence(node: &Node<Counters>, group: GroupId) -> u64 {
    propose(node.group(group), "stamp").await.rsplit(' ').next().unwrap().parse().unwrap()
}

/// Each writer adds to partition 1 and then to partition 2. So at every moment, partition 1 is ahead by 0 or 1.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn backup_shows_all_partitions_at_one_moment() {
    let mut cluster = TcpCluster::start(false, |_| {}).await;
    // Some nodes have no replica of a partition.
    cluster.join_node(4).await;
    cluster.wait_until_balanced().await;
    propose(cluster.group(1, P2), "put large 3000000").await;
    let is_over = Arc::new(AtomicBool::new(false));
    let writers: Vec<_> = (1..=4)
        .map(|id| {
            let groups = [P1, P2].map(|group| cluster.group(id, group).clone());
            let is_over = Arc::clone(&is_over);
            tokio::spawn(async move {
                while !is_over.load(Ordering::SeqCst) {
                    for group in &groups {
                        propose(group, &format!("add {id} 1")).await;
                    }
                }
            })
        })
        .collect();
    for round in 0..20 {
        let node = &cluster.nodes[&(round % 4 + 1)].node;
        let (acknowledged, before) = (number(node.group(P2), "1").await, sequence(node, P1).await);
        let (restored, _dir) = restore(node.admin().backup(false).await.unwrap()).await;
        for id in ["1", "2", "3", "4"] {
            let (first, second) =
                (number(restored.group(P1), id).await, number(restored.group(P2), id).await);
            assert!((second..=second + 1).contains(&first), "writer {id}: {first} and {second}");
        }
        assert!(number(restored.group(P2), "1").await >= acknowledged);
        assert_eq!(restored.group(P2).query("large".into()).await.unwrap().len(), 3_000_000);
        assert!(sequence(&restored, P1).await > before, "a sequence number is used again");
        restored.stop().await;
    }
    is_over.store(true, Ordering::SeqCst);
    futures::future::try_join_all(writers).await.unwrap();
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn remaining_replica_supplies_the_commands_that_it_has_not_applied() {
    let mut cluster = TcpCluster::start(true, |_| {}).await;
    let refused = cluster.nodes[&1].node.admin().backup(true).await.err();
    assert!(matches!(refused, Some(AdminError::Refused(_))), "{refused:?}");
    let leader = cluster.leader(P1, None).await;
    let followers = [leader % 3 + 1, (leader + 1) % 3 + 1];
    propose(cluster.group(leader, P1), "add n 1").await;
    cluster.wait_until_converged(P1).await;
    let before = sequence(&cluster.nodes[&leader].node, P1).await;

    // The leader stores a command, but never learns whether its followers have committed it.
    cluster.isolate(leader, true);
    let group = cluster.group(leader, P1).clone();
    let (last_index, isolated) = (group.progress().last_index, group.clone());
    let proposal = tokio::spawn(async move { isolated.propose_as_leader("add n 10".into()).await });
    until("the log has the command", async || group.progress().last_index > last_index).await;
    proposal.abort();
    for follower in followers {
        cluster.stop_node(follower).await;
    }
    let has_no_quorum = async || !group.progress().has_quorum;
    until("the leader has no quorum", has_no_quorum).await;

    let backup = cluster.nodes[&leader].node.admin().backup(true).await.unwrap();
    assert!(backup.header.sources.iter().all(|source| source.node == leader));
    let (restored, _dir) = restore(backup).await;
    assert_eq!(number(restored.group(P1), "n").await, 11);
    assert!(sequence(&restored, P1).await > before + (1 << 40), "lost replicas may be far ahead");
    assert_eq!(group.read_stale(|rows| rows.get(b"n")).unwrap(), "1", "the replica has changed");
    restored.stop().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_restore_prevents_the_start_and_can_be_repeated() {
    let dir = tempfile::tempdir().unwrap();
    let [path, killed] = ["data", "killed"].map(|name| dir.path().join(name));
    let settings = || config(Storage::Directory(killed.clone()), 1);
    let point = RestorePoint { backup_id: 1, partitions: 1, log_index: 9, time: 5 };
    let restore = Restore::begin(&path, &settings(), point).unwrap();
    restore.load_group(0, None).unwrap();
    // A killed process leaves these files.
    let copied = std::process::Command::new("cp").arg("-r").args([&path, &killed]).status();
    assert!(copied.unwrap().success());
    drop(restore);
    assert_eq!(std::fs::read_dir(&path).unwrap().count(), 1, "only the lock remains");

    let refused = Node::start(settings(), Arc::new(Counters::default())).await.err();
    assert!(matches!(refused, Some(StartError::UnfinishedRestore { .. })), "{refused:?}");
    let restore = Restore::begin(&killed, &settings(), point).unwrap();
    (0..=1).for_each(|group| restore.load_group(group, None).unwrap());
    restore.finish().unwrap();
    let refused = Restore::begin(&killed, &settings(), point).err();
    assert!(matches!(refused, Some(StartError::NotEmpty { .. })), "{refused:?}");
    let (node, _) = start(Storage::Directory(killed), 1).await;
    assert_eq!(propose(node.group(P1), "add n 1").await, "1");
    node.stop().await;
}
