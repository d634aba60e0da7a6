//! Tests with a single node: proposals, reads, restarts, batches and large rows.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::support::{config, directory, number, propose, rows, stamps, start, wait_until_purged};
use crate::wait::until;
use bytes::Bytes;
use durahub_cluster::{Error, GroupId, Leadership, Node, NodeConfig, StartError, Storage};
use futures::future::join_all;

const P1: GroupId = GroupId(1);

#[tokio::test(flavor = "multi_thread")]
async fn proposals_are_applied_and_read_back() {
    let (node, machine) = start(Storage::Memory, 2).await;
    let group = node.group(P1);
    assert_eq!(propose(group, "add a 2").await, "2");
    assert_eq!(propose(group, "add a 3").await, "5");
    assert_eq!(number(group, "a").await, 5);
    assert_eq!(number(node.group(GroupId(2)), "a").await, 0);
    assert_eq!(machine.effects.lock().unwrap()[&1], ["add => 2", "add => 5"]);
    assert!(matches!(*group.leadership().borrow(), Leadership::Leader { term } if term > 0));
    assert_eq!((node.partitions(), group.id()), (2, P1));
    node.stop().await;
    assert_eq!(group.propose(Bytes::from_static(b"add a 1")).await, Err(Error::Stopping));
    assert!(group.read(|_| ()).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_keeps_state_and_identity() {
    let dir = tempfile::tempdir().unwrap();
    let mut identity = None;
    for round in 1..=4 {
        let (node, _) = start(directory(dir.path()), 3).await;
        assert_eq!(identity.get_or_insert_with(|| node.identity().clone()), node.identity());
        for id in 0..=3 {
            let group = node.group(GroupId(id));
            // A restarted node must immediately have all rows that were committed before the restart.
            assert_eq!(rows(group).len(), usize::from(round > 1), "group {id} in round {round}");
            assert_eq!(propose(group, "add n 1").await, round.to_string());
        }
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn all_groups_continue_after_each_restart() {
    let dir = tempfile::tempdir().unwrap();
    for round in 1..=6 {
        let (node, _) = start(directory(dir.path()), 8).await;
        let sums = join_all((0..=8).map(|id| propose(node.group(GroupId(id)), "add n 1"))).await;
        assert_eq!(sums, vec![round.to_string(); 9]);
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_proposals_share_entries() {
    let dir = tempfile::tempdir().unwrap();
    let (node, _) = start(directory(dir.path()), 1).await;
    let group = node.group(P1);
    let before = group.progress().last_index.unwrap();
    let replies = join_all((0..2000).map(|_| propose(group, "add n 1"))).await;
    let entries = group.progress().last_index.unwrap() - before;
    assert!(entries < 400, "{entries} entries for 2000 commands");
    // Each command must see the changes of all earlier commands, even if the commands are in the same log entry.
    let distinct: BTreeSet<u64> = replies.iter().map(|reply| reply.parse().unwrap()).collect();
    assert_eq!((distinct.len(), distinct.last()), (2000, Some(&2000)));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scans_see_earlier_commands_of_their_batch() {
    let (node, _) = start(Storage::Memory, 1).await;
    let group = node.group(P1).clone();
    let commands = (0..100).flat_map(|n| {
        [format!("add k{n} 1"), "count".to_owned(), format!("del k{n}"), "count".to_owned()]
    });
    let commands: Vec<String> = commands.collect();
    let mut replies = Vec::new();
    // The test must know the order of the commands. `join_all` polls its futures in order only if there are at most 30,
    // so the test proposes 20 commands at a time.
    for together in commands.chunks(20) {
        replies.extend(join_all(together.iter().map(|command| propose(&group, command))).await);
    }
    for (command, reply) in commands.iter().zip(&replies).skip(1).step_by(4) {
        assert_eq!((command.as_str(), reply.as_str()), ("count", "1"));
    }
    assert!(replies.iter().skip(3).step_by(4).all(|reply| reply == "0"));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_rows_and_commands_survive() {
    let dir = tempfile::tempdir().unwrap();
    let (node, _) = start(directory(dir.path()), 1).await;
    propose(node.group(P1), "put big 3000000").await;
    propose(node.group(P1), "put gone 500000").await;
    propose(node.group(P1), "del gone").await;
    let long = format!("add {} 1 {}", "k".repeat(200), "p".repeat(2_000_000));
    assert_eq!(propose(node.group(P1), &long).await, "1");
    let error = node.group(P1).propose(Bytes::from(vec![b'x'; 9 << 20])).await.unwrap_err();
    assert!(
        matches!(error, Error::TooLarge { bytes, limit } if bytes == 9 << 20 && limit == 8 << 20)
    );
    node.stop().await;
    let shards = std::fs::read_dir(dir.path().join("data/sled")).unwrap();
    let blobs = shards.filter_map(|shard| shard.unwrap().path().join("blobs").read_dir().ok());
    assert_eq!(blobs.map(Iterator::count).collect::<Vec<_>>(), [0, 0], "sled wrote blob files");

    let (node, _) = start(directory(dir.path()), 1).await;
    let found = rows(node.group(P1));
    assert_eq!(found["big"].len(), 3_000_000);
    assert_eq!(found.len(), 2);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn time_never_runs_backwards_and_stamps_differ() {
    let dir = tempfile::tempdir().unwrap();
    let (stamp, clock) = stamps();
    let mut last = (0, 0);
    let mut seeds = BTreeSet::new();
    for now in [5_000, 3_000, 9_000, 1_000] {
        clock.store(now, Ordering::Relaxed);
        let config = NodeConfig {
            cache_bytes: 16 << 20,
            ..NodeConfig::new(1, directory(dir.path()), 1, Arc::clone(&stamp))
        };
        let node =
            Node::start(config, Arc::new(crate::support::Counters::default())).await.unwrap();
        let stamps = join_all((0..50).map(|_| propose(node.group(P1), "stamp"))).await;
        for text in stamps {
            let numbers: Vec<u64> = text.split(' ').map(|word| word.parse().unwrap()).collect();
            assert!(numbers[0] >= last.0 && numbers[2] > last.1, "{numbers:?} after {last:?}");
            assert!(numbers[0] >= now as u64);
            assert!(seeds.insert(numbers[1]), "two commands have the same seed");
            last = (numbers[0], numbers[2]);
        }
        node.stop().await;
    }
    assert_eq!(last.0, 9_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_purges_the_log_and_restart_still_works() {
    let dir = tempfile::tempdir().unwrap();
    let configure = || {
        let mut config = config(directory(dir.path()), 1);
        config.options.snapshot_every = 300;
        config.options.keep_entries = 50;
        config
    };
    let node =
        Node::start(configure(), Arc::new(crate::support::Counters::default())).await.unwrap();
    let group = node.group(P1);
    for _ in 0..2000 {
        propose(group, "add n 1").await;
    }
    wait_until_purged(group, 1000).await;
    node.stop().await;
    let node =
        Node::start(configure(), Arc::new(crate::support::Counters::default())).await.unwrap();
    assert_eq!(number(node.group(P1), "n").await, 2000);
    assert_eq!(propose(node.group(P1), "add n 1").await, "2001");
    node.stop().await;
}

/// Clients repeat a proposal if the answer was `Stopping`. So a proposal with this answer must never be committed
/// (R1.32).
#[tokio::test(flavor = "multi_thread")]
async fn proposal_that_is_refused_at_stop_is_never_committed() {
    let dir = tempfile::tempdir().unwrap();
    let mut denied = BTreeSet::new();
    for round in 0..20 {
        let (node, _) = start(directory(dir.path()), 1).await;
        let group = node.group(P1).clone();
        // Each client proposes until the stop, however long the stop takes to begin.
        let clients = join_all((0..50).map(|client| {
            let group = group.clone();
            async move {
                for number in 0_u32.. {
                    let key = format!("{round}-{client}-{number}");
                    if group.propose(format!("add {key} 1").into()).await == Err(Error::Stopping) {
                        return key;
                    }
                    tokio::task::yield_now().await;
                }
                unreachable!("the node never stopped")
            }
        }));
        let stop = async {
            tokio::time::sleep(Duration::from_micros(300 * round)).await;
            node.stop().await;
        };
        denied.extend(tokio::join!(clients, stop).0);
    }
    let (node, _) = start(directory(dir.path()), 1).await;
    let stored: BTreeSet<String> = rows(node.group(P1)).into_keys().collect();
    let both: Vec<_> = stored.intersection(&denied).collect();
    assert!(both.is_empty(), "refused but committed: {both:?}");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_in_use_or_with_another_partition_count_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (node, _) = start(directory(dir.path()), 2).await;
    let path = dir.path();
    let attempt = |partitions| async move {
        let machine = Arc::new(crate::support::Counters::default());
        Node::start(config(directory(path), partitions), machine).await.err().unwrap()
    };
    assert!(matches!(attempt(2).await, StartError::InUse { .. }));
    node.stop().await;
    assert!(matches!(attempt(3).await, StartError::OtherPartitions { found: 2, wanted: 3, .. }));
    assert!(matches!(attempt(0).await, StartError::Setting { name: "partitions", .. }));
}

/// The metadata group and the second partition are idle, and their entries are in the oldest segment.
#[tokio::test(flavor = "multi_thread")]
async fn log_files_stay_small_with_few_large_entries() {
    let dir = tempfile::tempdir().unwrap();
    let (node, _) = start(directory(dir.path()), 2).await;
    propose(node.group(GroupId(2)), "add idle 7").await;
    let large = format!("add n 1 {}", "p".repeat(1 << 20));
    for _ in 0..80 {
        propose(node.group(P1), &large).await;
    }
    let is_small = async || {
        // Each sync deletes at most one segment.
        propose(node.group(P1), "add other 1").await;
        std::fs::read_dir(dir.path().join("data/log")).unwrap().count() <= 4
    };
    until("the log has at most three segments", is_small).await;
    node.stop().await;
    let (node, _) = start(directory(dir.path()), 2).await;
    assert_eq!(
        (number(node.group(P1), "n").await, number(node.group(GroupId(2)), "idle").await),
        (80, 7)
    );
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lingering_command_waits_for_the_next_command_or_its_time() {
    let (node, _) = start(Storage::Memory, 1).await;
    let linger = |time| Box::pin(node.group(P1).propose_lingering("add n 1".into(), time));
    assert_eq!(linger(Duration::from_millis(1)).await.unwrap(), "1");
    let mut first = linger(Duration::from_secs(3600));
    tokio::time::timeout(Duration::from_millis(50), &mut first).await.unwrap_err();
    assert_eq!(propose(node.group(P1), "add n 1").await, "3");
    assert_eq!(first.await.unwrap(), "2");
    node.stop().await;
}
