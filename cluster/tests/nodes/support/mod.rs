//! A small state machine and helper functions for tests with whole nodes.
//!
//! The commands are text: `add KEY N`, `put KEY SIZE`, `del KEY`, `count` and `stamp`. `add` is not idempotent, so
//! that the tests notice a command that is applied twice. Replies and rows are text, too, so that failures are easy
//! to read.

pub(crate) mod call_filter;
pub(crate) mod local_network;
pub(crate) mod tcp_cluster;

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use durahub_cluster::{
    ApplyOutcome, Changes, GroupId, Node, NodeConfig, Partition, Rows, Stamp, StampSource,
    StateMachine, Storage,
};

use crate::wait::{until, within};

/// The state machine of the tests. Each row contains a number or a text. The state machine records all effects that it
/// receives.
#[derive(Default)]
pub(crate) struct Counters {
    pub effects: Mutex<BTreeMap<u32, Vec<String>>>,
    /// If true, the command `add` computes wrong results, like a state machine that is not deterministic.
    pub broken: AtomicBool,
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

impl StateMachine for Counters {
    type Effect = String;

    fn apply(
        &self,
        rows: &dyn Rows,
        stamp: Stamp,
        _: i64,
        command: &Bytes,
    ) -> std::io::Result<ApplyOutcome<String>> {
        let command = text(command);
        let words: Vec<&str> = command.split(' ').collect();
        let mut changes = Changes::new();
        let reply = match words.as_slice() {
            ["add", key, n, ..] => {
                let old: u64 =
                    rows.get(key.as_bytes()).map_or(0, |value| text(&value).parse().unwrap());
                let wrong = u64::from(self.broken.load(Ordering::SeqCst));
                let new = (old + n.parse::<u64>().unwrap() + wrong).to_string();
                changes.insert(key.as_bytes().to_vec(), Some(Bytes::from(new.clone())));
                new
            }
            ["put", key, size] => {
                let value = vec![b'x'; size.parse().unwrap()];
                changes.insert(key.as_bytes().to_vec(), Some(Bytes::from(value)));
                "ok".into()
            }
            ["later"] => return Err(std::io::Error::other("a later version has written it")),
            ["del", key] => {
                changes.insert(key.as_bytes().to_vec(), None);
                "ok".into()
            }
            ["count"] => {
                let mut count = 0;
                rows.scan(b"", b"\xff", &mut |_, _| {
                    count += 1;
                    ControlFlow::Continue(())
                });
                count.to_string()
            }
            ["stamp"] => format!("{} {} {}", stamp.now, stamp.seed, stamp.sequence),
            _ => format!("unknown command {command}"),
        };
        Ok(ApplyOutcome {
            changes,
            reply: Bytes::from(reply.clone()),
            effects: vec![format!("{} => {reply}", words[0])],
        })
    }

    /// A query is the key of a row, and the answer is the value of this row. An empty query is invalid.
    fn read(&self, rows: &dyn Rows, query: &Bytes) -> Option<Bytes> {
        (!query.is_empty()).then(|| rows.get(query).unwrap_or_default())
    }

    fn committed(&self, group: GroupId, effects: Vec<String>) {
        self.effects.lock().unwrap().entry(group.0).or_default().extend(effects);
    }
}

/// Returns a source of stamps, which give each command a time and a random seed. Also returns the clock of this source,
/// which the test can set. The seeds are ascending numbers that differ between nodes.
pub(crate) fn stamps() -> (StampSource, Arc<AtomicI64>) {
    static NODES: AtomicU64 = AtomicU64::new(0);
    let clock = Arc::new(AtomicI64::new(1_000));
    let first = u64::from(std::process::id()) << 40 | NODES.fetch_add(1, Ordering::Relaxed) << 32;
    let (read, seeds) = (Arc::clone(&clock), AtomicU64::new(first));
    (Arc::new(move || (read.load(Ordering::Relaxed), seeds.fetch_add(1, Ordering::Relaxed))), clock)
}

pub(crate) fn config(storage: Storage, partitions: u32) -> NodeConfig {
    NodeConfig { cache_bytes: 32 << 20, ..NodeConfig::new(1, storage, partitions, stamps().0) }
}

pub(crate) async fn start(storage: Storage, partitions: u32) -> (Node<Counters>, Arc<Counters>) {
    let machine = Arc::new(Counters::default());
    let node = Node::start(config(storage, partitions), Arc::clone(&machine));
    (within("the node starts", node).await.unwrap(), machine)
}

pub(crate) fn directory(path: &Path) -> Storage {
    Storage::Directory(path.join("data"))
}

pub(crate) async fn propose(partition: &Partition<Counters>, command: &str) -> String {
    let reply = partition.propose(Bytes::copy_from_slice(command.as_bytes()));
    text(&within("the command is answered", reply).await.unwrap())
}

/// Waits until the partition has purged its log beyond the entry `index`.
pub(crate) async fn wait_until_purged(partition: &Partition<Counters>, index: u64) {
    let is_purged = async || {
        let purged = partition.progress().purged_index;
        if purged > Some(index) { Ok(()) } else { Err(purged) }
    };
    until(format!("the log is purged beyond entry {index}"), is_purged).await;
}

/// Returns all rows of the local replica, without asking the leader.
pub(crate) fn rows(partition: &Partition<Counters>) -> BTreeMap<String, Vec<u8>> {
    let mut seen = BTreeMap::new();
    partition.read_stale(|rows| {
        rows.scan(b"", b"\xff", &mut |key, value| {
            seen.insert(text(key), value.to_vec());
            ControlFlow::Continue(())
        });
    });
    seen
}

/// Compares the rows of several replicas. Returns the number of rows if all replicas have the same rows and are not
/// empty. Otherwise, the error contains the number of rows of each replica.
pub(crate) fn same_rows<'a>(
    replicas: impl Iterator<Item = &'a Partition<Counters>>,
) -> Result<usize, Vec<usize>> {
    let found: Vec<_> = replicas.map(rows).collect();
    let is_same = found.windows(2).all(|pair| pair[0] == pair[1]) && !found[0].is_empty();
    if is_same { Ok(found[0].len()) } else { Err(found.iter().map(BTreeMap::len).collect()) }
}

/// Returns the number in the row `key`, with a linearizable read. If the local replica is behind, the leader answers
/// the read.
pub(crate) async fn number(partition: &Partition<Counters>, key: &str) -> u64 {
    let key = Bytes::copy_from_slice(key.as_bytes());
    let is_here = within("the replica catches up", partition.prepare_read()).await.unwrap();
    let here =
        partition.try_read_stale(|rows| rows.get(&key).unwrap_or_default()).filter(|_| is_here);
    let value = match here {
        Some(value) => value,
        None => within("the leader answers", partition.query(key)).await.unwrap(),
    };
    if value.is_empty() { 0 } else { text(&value).parse().unwrap() }
}
