//! Tests with three nodes in one process: replication, failover and catching up. The nodes call each other's functions
//! directly, without a network.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::support::call_filter::{CallFilter, FilteredTransport, long_command};
use crate::support::local_network::LocalNetwork;
use crate::support::{Counters, config, number, propose, rows, same_rows, wait_until_purged};
use crate::wait::{until, within};
use bytes::Bytes;
use durahub_cluster::{GroupId, Leadership, Node, NodeConfig, Storage};
use futures::TryStreamExt as _;
use parking_lot::Mutex;

const P1: GroupId = GroupId(1);

fn leads(node: &Node<Counters>, group: GroupId) -> bool {
    matches!(*node.group(group).leadership().borrow(), Leadership::Leader { .. })
}

struct Cluster {
    network: Arc<LocalNetwork>,
    filter: Arc<CallFilter>,
    dir: Option<tempfile::TempDir>,
    nodes: BTreeMap<u64, Node<Counters>>,
    adjust: fn(&mut NodeConfig),
    /// The reasons for which nodes were expelled from the cluster.
    expelled: Arc<Mutex<Vec<String>>>,
}

impl Cluster {
    async fn start(on_disk: bool) -> Self {
        let mut cluster = Self::new(on_disk, |_| {});
        for id in 1..=3 {
            cluster.start_node(id).await;
        }
        cluster
    }

    /// Creates a cluster in which no node runs yet. `adjust` changes the configuration of each node.
    fn new(on_disk: bool, adjust: fn(&mut NodeConfig)) -> Self {
        let dir = on_disk.then(|| tempfile::tempdir().unwrap());
        let (network, filter) = (LocalNetwork::new(), Arc::default());
        let (nodes, expelled) = (BTreeMap::new(), Arc::default());
        Self { network, filter, dir, nodes, adjust, expelled }
    }

    async fn start_node(&mut self, id: u64) {
        let storage = self
            .dir
            .as_ref()
            .map_or(Storage::Memory, |dir| Storage::Directory(dir.path().join(id.to_string())));
        let mut config = config(storage, 2);
        config.node_id = id;
        config.options.initial_members = (1..=3).map(|id| (id, format!("node-{id}"))).collect();
        let (inner, filter) = (self.network.transport(id), Arc::clone(&self.filter));
        config.options.transport = Arc::new(FilteredTransport { inner, filter });
        config.options.snapshot_every = 200;
        config.options.keep_entries = 10;
        let expelled = Arc::clone(&self.expelled);
        config.options.expelled = Arc::new(move |reason| expelled.lock().push(reason.to_owned()));
        (self.adjust)(&mut config);
        let node = Node::start(config, Arc::new(Counters::default()));
        let node = within(format!("node {id} starts"), node).await.unwrap();
        self.network.join(id, &node.service());
        self.nodes.insert(id, node);
    }

    /// Waits until a Raft group has a leader other than the node `except`, and returns the id of this leader.
    async fn leader(&self, group: GroupId, except: Option<u64>) -> u64 {
        let leads =
            |(id, node): &(&u64, &Node<Counters>)| leads(node, group) && Some(**id) != except;
        let leader = async || self.nodes.iter().find(leads).map(|(id, _)| *id);
        until(format!("group {group} has a leader other than {except:?}"), leader).await
    }

    /// Waits until each node leads one Raft group. In this state, the leaders no longer move. Returns the ids of the
    /// leader and of a follower of partition 1.
    async fn wait_until_balanced(&self) -> (u64, u64) {
        let leads_one = |node: &Node<Counters>| {
            [GroupId(0), P1, GroupId(2)].iter().filter(|group| leads(node, **group)).count() == 1
        };
        let is_balanced = async || self.nodes.values().all(leads_one);
        until("each node leads one group", is_balanced).await;
        let leader = self.leader(P1, None).await;
        (leader, leader % 3 + 1)
    }

    /// Waits until all nodes except `except` have the same rows of a Raft group, and returns the number of rows.
    async fn wait_until_converged(&self, group: GroupId, except: Option<u64>) -> usize {
        let groups = || {
            let nodes = self.nodes.iter().filter(|(id, _)| Some(**id) != except);
            nodes.map(|(_, node)| node.group(group))
        };
        until("the nodes hold the same rows", async || same_rows(groups())).await
    }

    async fn stop(self) {
        let stop = futures::future::join_all(self.nodes.values().map(Node::stop));
        within("all nodes stop", stop).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn commands_reach_every_node() {
    let cluster = Cluster::start(false).await;
    for group in [GroupId(0), P1, GroupId(2)] {
        let leader = cluster.leader(group, None).await;
        for n in 0..50 {
            propose(cluster.nodes[&leader].group(group), &format!("add k{n} 1")).await;
        }
        assert_eq!(cluster.wait_until_converged(group, None).await, 50);
        let follower = cluster.nodes.keys().copied().find(|id| *id != leader).unwrap();
        // A follower forwards the command to the leader. A read on the follower then contains the change.
        assert_eq!(propose(cluster.nodes[&follower].group(group), "add k0 1").await, "2");
        assert_eq!(number(cluster.nodes[&follower].group(group), "k0").await, 2);
    }
    let ids: Vec<_> = cluster.nodes.values().map(|node| node.identity().cluster.clone()).collect();
    assert_eq!(ids[0], ids[1]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn another_node_takes_over_and_the_old_leader_steps_down() {
    let cluster = Cluster::start(false).await;
    let old = cluster.leader(P1, None).await;
    propose(cluster.nodes[&old].group(P1), "add n 7").await;
    cluster.network.set_isolated(old, true);
    let new = cluster.leader(P1, Some(old)).await;
    // A new leader reports its leadership only after it has applied all committed entries of the old leader.
    assert_eq!(rows(cluster.nodes[&new].group(P1)).len(), 1);
    assert_eq!(propose(cluster.nodes[&new].group(P1), "add n 1").await, "8");
    // The isolated leader may accept a command, but must never acknowledge it.
    let late = cluster.nodes[&old].group(P1).propose(Bytes::from_static(b"add n 100"));
    let late = tokio::time::timeout(Duration::from_secs(5), late).await;
    assert!(!matches!(late, Ok(Ok(_))), "{late:?}");
    cluster.network.set_isolated(old, false);
    cluster.wait_until_converged(P1, None).await;
    let leader = cluster.leader(P1, None).await;
    assert_eq!(number(cluster.nodes[&leader].group(P1), "n").await, 8);
    cluster.stop().await;
}

async fn stopped_follower_catches_up(on_disk: bool) {
    let mut cluster = Cluster::start(on_disk).await;
    let leader = cluster.leader(P1, None).await;
    let follower = cluster.nodes.keys().copied().find(|id| *id != leader).unwrap();
    propose(cluster.nodes[&leader].group(P1), "put large 20000").await;
    propose(cluster.nodes[&leader].group(P1), "put gone 20000").await;
    cluster.wait_until_converged(P1, None).await;
    if on_disk {
        cluster.nodes.remove(&follower).unwrap().stop().await;
    } else {
        cluster.network.set_isolated(follower, true);
    }
    let group = cluster.nodes[&leader].group(P1).clone();
    propose(&group, "del gone").await;
    for n in 0..1500 {
        propose(&group, &format!("add k{n} 1")).await;
    }
    wait_until_purged(&group, 500).await;
    if on_disk {
        cluster.start_node(follower).await;
    } else {
        cluster.network.set_isolated(follower, false);
    }
    // The leader has purged the log entries that the follower needs. So the follower can only catch up with a snapshot.
    assert_eq!(cluster.wait_until_converged(P1, None).await, 1501);
    propose(&group, "add after 1").await;
    assert_eq!(cluster.wait_until_converged(P1, None).await, 1502);
    if let Some(dir) = &cluster.dir {
        // No node keeps a snapshot file. The sender creates none, and the receiver deletes its file after the
        // install.
        for id in 1..=3 {
            let directory = dir.path().join(id.to_string()).join("snap/1");
            let files = std::fs::read_dir(directory).map_or(0, Iterator::count);
            assert_eq!(files, 0, "node {id} keeps snapshot files");
        }
        // The rows of the snapshot must survive a restart.
        cluster.nodes.remove(&follower).unwrap().stop().await;
        cluster.start_node(follower).await;
        assert!(rows(cluster.nodes[&follower].group(P1)).len() >= 1500);
        assert_eq!(cluster.wait_until_converged(P1, None).await, 1502);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn cut_off_follower_catches_up_by_snapshot_in_memory() {
    stopped_follower_catches_up(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn stopped_follower_catches_up_by_snapshot_on_disk() {
    stopped_follower_catches_up(true).await;
}

/// The data directory of a node is replaced by an older copy while the other nodes run.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn node_that_has_lost_acknowledged_entries_is_expelled() {
    let mut cluster = Cluster::start(true).await;
    let (leader, follower) = cluster.wait_until_balanced().await;
    cluster.nodes.remove(&follower).unwrap().stop().await;
    let directory = cluster.dir.as_ref().unwrap().path().join(follower.to_string());
    let older = directory.with_extension("older");
    let copied = std::process::Command::new("cp").arg("-r").args([&directory, &older]).status();
    assert!(copied.unwrap().success());

    cluster.start_node(follower).await;
    // At least one of the groups keeps its leader during this test. This leader knows what the node has acknowledged.
    let groups = [GroupId(0), P1, GroupId(2)];
    for group in groups {
        propose(cluster.nodes[&leader].group(group), "add n 1").await;
        cluster.wait_until_converged(group, None).await;
    }
    cluster.nodes.remove(&follower).unwrap().stop().await;
    for group in groups {
        propose(cluster.nodes[&leader].group(group), "add n 1").await;
    }
    assert_eq!(*cluster.expelled.lock(), [""; 0], "a restarted node was expelled");
    std::fs::remove_dir_all(&directory).unwrap();
    std::fs::rename(&older, &directory).unwrap();
    cluster.start_node(follower).await;
    let reason = async || cluster.expelled.lock().first().cloned();
    let reason = until("the node is expelled", reason).await;
    assert!(reason.contains("its data directory is an older copy"), "{reason}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn leader_transfer_moves_the_leadership() {
    let cluster = Cluster::start(false).await;
    let old = cluster.leader(P1, None).await;
    propose(cluster.nodes[&old].group(P1), "add n 1").await;
    let target = cluster.nodes.keys().copied().find(|id| *id != old).unwrap();
    cluster.wait_until_converged(P1, None).await;
    cluster.nodes[&old].group(P1).transfer_leader(target).await.unwrap();
    let mut leadership = cluster.nodes[&target].group(P1).leadership();
    let leads = leadership.wait_for(|now| matches!(now, Leadership::Leader { .. }));
    tokio::time::timeout(Duration::from_secs(2), leads).await.unwrap().unwrap();
    assert_eq!(propose(cluster.nodes[&target].group(P1), "add n 1").await, "2");
    cluster.stop().await;
}

/// During a leader transfer, the old leader asks another node to take over the leadership. The other node ignores the
/// request while its log is incomplete. The old leader repeats the request, so the transfer succeeds when the log is
/// complete.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn leader_transfer_is_repeated_until_the_log_of_the_target_is_complete() {
    let cluster = Cluster::start(false).await;
    let (leader, next) = cluster.wait_until_balanced().await;
    let (old, new) = (cluster.nodes[&leader].group(P1), cluster.nodes[&next].group(P1));
    cluster.filter.delayed_node.send_replace(Some(next));
    cluster.filter.block_elections.store(true, Ordering::SeqCst);
    assert_eq!(propose(old, &long_command()).await, "1");
    assert_eq!(rows(new).len(), 0);
    old.transfer_leader(next).await.unwrap();
    let mut ignored = cluster.filter.delayed_node.subscribe();
    let ignored = ignored.wait_for(Option::is_none);
    within("the other node has received a request to take over", ignored).await.unwrap();
    let mut leadership = new.leadership();
    let leads = leadership.wait_for(|now| matches!(now, Leadership::Leader { .. }));
    within("the other node leads", leads).await.unwrap();
    cluster.filter.block_elections.store(false, Ordering::SeqCst);
    assert_eq!(propose(new, "add n 1").await, "2");
    cluster.stop().await;
}

/// With one copy of each partition, a partition moves in two steps: first its vote, and then its leader. Between these
/// steps, the leader depends on the only voter.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn leader_without_a_vote_has_no_quorum_after_the_only_voter_is_lost() {
    let mut cluster = Cluster::new(false, |config| {
        config.partitions = 3;
        config.options.replication_factor = 1;
    });
    // Node 3 starts after the first elections, so that the controller must move a vote to this node.
    for id in 1..=2 {
        cluster.start_node(id).await;
        let replicas = (1..=3).map(|group| (id, cluster.nodes[&id].group(GroupId(group)).clone()));
        cluster.filter.watched.lock().extend(replicas);
    }
    for group in 0..=3 {
        cluster.leader(GroupId(group), None).await;
    }
    cluster.start_node(3).await;
    let has_moved = async || cluster.filter.leaders_without_vote().pop();
    let (group, leader, voters) = until("a vote moves to another node", has_moved).await;
    assert_eq!(voters.len(), 1);
    cluster.network.set_isolated(voters[0], true);

    let check = cluster.nodes[&leader].reachability();
    let is_lost = async || check().await.without_leader.contains(&group);
    until("the partition counts as lost", is_lost).await;
    cluster.stop().await;
}

/// A read on a follower waits until the follower's replica has caught up, but only for a limited time. After such a
/// timeout, the next reads wait only briefly before they go to the leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn only_the_first_read_waits_for_a_replica_that_is_behind() {
    let cluster = Cluster::start(false).await;
    let (leader, other) = cluster.wait_until_balanced().await;
    let (group, behind) = (cluster.nodes[&leader].group(P1), cluster.nodes[&other].group(P1));
    cluster.filter.delayed_node.send_replace(Some(other));
    assert_eq!(propose(group, &long_command()).await, "1");
    let read_waits = async || {
        let begun = Instant::now();
        assert!(!behind.prepare_read().await.unwrap());
        let has_waited = begun.elapsed() >= Duration::from_secs(1);
        assert_eq!(behind.query(Bytes::from_static(b"n")).await.unwrap(), b"1"[..]);
        has_waited
    };
    assert!(read_waits().await);
    // A busy machine can delay any read, but a read that waits can never be faster.
    let are_short = async || !read_waits().await && !read_waits().await;
    until("two reads in a row do not wait", are_short).await;
    // When the replica of the follower has caught up, reads use this replica again.
    cluster.filter.delayed_node.send_replace(None);
    until("the replica has caught up", async || behind.prepare_read().await.unwrap()).await;
    assert_eq!(rows(behind).len(), 1);
    cluster.stop().await;
}

/// The log has far fewer entries than `snapshot_every`, so only its size can cause the purge.
#[tokio::test(flavor = "multi_thread")]
async fn large_log_is_purged_without_new_commands_after_a_follower_has_caught_up() {
    let cluster = Cluster::start(false).await;
    let (leader, follower) = cluster.wait_until_balanced().await;
    let group = cluster.nodes[&leader].group(P1);
    cluster.filter.delayed_node.send_replace(Some(follower));
    let first = group.progress().last_index.unwrap();
    let large = format!("add n 1 {}", "p".repeat(2 << 20));
    for _ in 0..135 {
        propose(group, &large).await;
    }
    assert!(group.progress().purged_index <= Some(first), "the follower needs the entries");
    cluster.filter.delayed_node.send_replace(None);
    wait_until_purged(group, first + 5).await;
    assert!(group.progress().purged_index < Some(first + 40), "the log keeps about 256 MiB");
    for node in cluster.nodes.values() {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn backup_waits_for_a_slow_read_of_another_node() {
    let cluster = Cluster::start(false).await;
    let (_, follower) = cluster.wait_until_balanced().await;
    let backup = cluster.nodes[&follower].admin().backup(false).await.unwrap();
    let blocked = cluster.network.exports.write().await;
    let reading = tokio::spawn(backup.data.try_collect::<Vec<_>>());
    // Other requests have five seconds. The end of an export may use them up before the next read begins.
    tokio::time::sleep(Duration::from_secs(11)).await;
    assert!(!reading.is_finished());
    drop(blocked);
    let pieces = within("the backup ends", reading).await.unwrap().unwrap();
    assert!(pieces.iter().any(|it| it.group == P1.0));
}

/// Otherwise a follower of a large and busy partition would need one snapshot after the other.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn leader_keeps_any_number_of_entries_during_a_slow_snapshot() {
    let cluster = Cluster::start(false).await;
    let (leader, follower) = cluster.wait_until_balanced().await;
    let group = cluster.nodes[&leader].group(P1);
    let write = async || {
        for _ in 0..700 {
            propose(group, "add n 1").await;
        }
    };
    let snapshots = || cluster.network.snapshots.load(Ordering::SeqCst);
    let is_behind =
        async || cluster.nodes[&follower].reachability()().await.far_behind.contains(&P1);
    cluster.network.set_isolated(follower, true);
    // With a lag of at most 1,000 entries, the controller may move the leader when the follower returns.
    write().await;
    write().await;
    wait_until_purged(group, 300).await;

    let pause = cluster.network.installations.write().await;
    let before = snapshots();
    let position = group.progress().last_index;
    cluster.network.set_isolated(follower, false);
    until("the follower has received a snapshot", async || snapshots() > before).await;
    write().await;
    assert!(group.progress().purged_index < position.map(|it| it + 100), "{:?}", group.progress());
    until("the follower knows that it is behind", is_behind).await;

    drop(pause);
    cluster.wait_until_converged(P1, None).await;
    until("the follower knows that it has caught up", async || !is_behind().await).await;
    cluster.stop().await;
}
