//! Kills a node at different moments and checks that no command is lost or applied twice.
//!
//! The test starts its own binary again as a node process with a data directory. In this process, clients increment
//! counters, one command at a time, and print each reply. After the kill, the test compares each counter with the last
//! reply to its client:
//! - The counter is equal to the reply, or higher by one if a command was in progress. This is correct.
//! - A lower counter means that a command was lost.
//! - A counter that is higher by two or more means that a command was applied twice.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use crate::support::{Counters, config, number, propose};
use crate::wait::{received, within};
use durahub_cluster::{GroupId, Node, Storage};

const PARTITIONS: u32 = 3;
const CLIENTS: u32 = 12;
const ROUNDS: u32 = 8;
const COMMANDS: u64 = 1300;
const PURGED: u64 = 1100;
const DIRECTORY: &str = "DURAHUB_CRASH_TEST_FOLDER";

async fn start(directory: &Path) -> Node<Counters> {
    let mut config = config(Storage::Directory(directory.to_owned()), PARTITIONS);
    // With these small limits, snapshots and purges of the log run often. So some of the kills interrupt them.
    config.options.snapshot_every = 200;
    config.options.keep_entries = 20;
    let node = Node::start(config, Arc::new(Counters::default()));
    within("the node starts", node).await.unwrap()
}

fn group_of(client: u32) -> GroupId {
    GroupId(client % PARTITIONS + 1)
}

#[test]
#[ignore = "a process that other tests start and kill"]
fn node_process() {
    let Some(directory) = std::env::var_os(DIRECTORY) else { return };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let node = Arc::new(start(Path::new(&directory)).await);
        let clients = (0..CLIENTS).map(|client| {
            let node = Arc::clone(&node);
            tokio::spawn(async move {
                let group = node.group(group_of(client));
                loop {
                    // The store splits a large command into several database records. Thus the test also kills the
                    // process between two records of a command.
                    let padding = "x".repeat(if client % 4 == 0 { 9_000 } else { 10 });
                    let value = propose(group, &format!("add c{client} 1 {padding}")).await;
                    println!("\nack {client} {value}");
                }
            })
        });
        futures::future::join_all(clients.collect::<Vec<_>>()).await;
    });
}

/// Starts this test binary again as a new process. The process runs only the ignored test `test`, with the data directory
/// `directory`.
fn spawn(test: &str, directory: &Path) -> Child {
    Command::new(std::env::current_exe().unwrap())
        .args(["--exact", &format!("crash::{test}"), "--ignored", "--nocapture"])
        .env(DIRECTORY, directory)
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap()
}

#[test]
#[ignore = "a process that other tests start and kill"]
fn node_process_with_purge() {
    let Some(directory) = std::env::var_os(DIRECTORY) else { return };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let node = start(Path::new(&directory)).await;
        let group = node.group(GroupId(1));
        // All commands change the same row. The node keeps the changed row in memory and writes it to its database
        // after 1,024 commands. Then more commands change the row again, and the log of these commands is purged too.
        // Before this purge, the node must write the row a second time.
        for _ in 0..COMMANDS {
            propose(group, "add n 1").await;
        }
        for _ in 0..2000 {
            if group.progress().purged_index.is_some_and(|purged| purged >= PURGED) {
                println!("\npurged");
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });
}

/// A purge deletes old entries of the Raft log. Before a purge, the rows that these entries have changed must be in the
/// database of the node. Otherwise, a kill after the purge would lose the changes.
#[test]
fn rows_are_stored_before_their_log_is_purged() {
    let dir = tempfile::tempdir().unwrap();
    let mut process = spawn("node_process_with_purge", dir.path());
    let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap() == "purged"), "the process ended before the purge");
    process.kill().unwrap();
    process.wait().unwrap();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let node = start(dir.path()).await;
        assert_eq!(number(node.group(GroupId(1)), "n").await, COMMANDS);
        node.stop().await;
    });
}

/// Returns the client and the value from a line of [`node_process`].
fn parse_reply(line: String) -> Option<(u32, u64)> {
    let (client, value) = line.strip_prefix("ack ")?.split_once(' ')?;
    Some((client.parse().ok()?, value.parse().ok()?))
}

#[test]
fn killed_node_applies_each_command_once() {
    let dir = tempfile::tempdir().unwrap();
    let directory = dir.path().join("data");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut answered: BTreeMap<u32, u64> = BTreeMap::new();
    for round in 0..ROUNDS {
        let mut process = spawn("node_process", &directory);
        let lines = BufReader::new(process.stdout.take().unwrap()).lines();
        let (sender, replies) = mpsc::channel();
        std::thread::spawn(move || {
            lines.map_while(Result::ok).filter_map(parse_reply).try_for_each(|it| sender.send(it))
        });
        // The test kills the process during normal work in each second round, and often during its start in the others.
        let awaited = if round % 2 == 1 { 60 } else { 0 };
        let first: Vec<_> = (0..awaited).map(|_| received("a reply", &replies)).collect();
        std::thread::sleep(Duration::from_millis(40 + u64::from(round) * 97 % 500));
        process.kill().unwrap();
        process.wait().unwrap();
        for (client, value) in first.into_iter().chain(replies) {
            let last = answered.entry(client).or_default();
            assert!(value > *last, "client {client} received {value} after {last}");
            *last = value;
        }
        runtime.block_on(async {
            let node = start(&directory).await;
            for client in 0..CLIENTS {
                let found = number(node.group(group_of(client)), &format!("c{client}")).await;
                let last = answered.get(&client).copied().unwrap_or(0);
                assert!(
                    found == last || found == last + 1,
                    "client {client}: answered {last}, found {found}"
                );
                answered.insert(client, found);
            }
            // The node stops normally at the end of each round, and the next round starts it again. So the test covers
            // starts after a kill and starts after a normal stop.
            node.stop().await;
        });
    }
}
