//! Damaged database files. sled opens most of them without an error, but then some rows or log entries are missing or
//! have older values. A node must find this at its start. A node of a cluster gets the data again from the other nodes.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::support::tcp_cluster::TcpCluster;
use crate::support::{Counters, config, number, propose, rows};
use crate::wait::{until, within};
use durahub_cluster::{FaultHook, GroupId, Node, StartError, Storage};
use futures::future::join_all;

const PARTITIONS: u32 = 3;

async fn start(directory: &Path) -> Result<Node<Counters>, StartError> {
    let mut config = config(Storage::Directory(directory.to_owned()), PARTITIONS);
    // With these small limits, the node also purges its logs. Then the next start needs all stored rows.
    config.options.snapshot_every = 10;
    config.options.keep_entries = 2;
    config.options.fault = FaultHook::new(|message| panic!("{message}"));
    let start = Node::start(config, Arc::new(Counters::default()));
    within("the node starts or refuses to start", start).await
}

/// The rows of all partitions.
fn all_rows(node: &Node<Counters>) -> Vec<BTreeMap<String, Vec<u8>>> {
    (1..=PARTITIONS).map(|id| rows(node.group(GroupId(id)))).collect()
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let (path, to) = (entry.as_ref().unwrap().path(), to.join(entry.unwrap().file_name()));
        if path.is_dir() {
            copy(&path, &to);
        } else if !path.ends_with("reserve") {
            fs::copy(path, to).unwrap();
        }
    }
}

fn database(directory: &Path) -> PathBuf {
    directory.join("sled/shard-1.1/db")
}

/// Creates, changes and deletes small and large rows.
async fn change_rows(node: &Node<Counters>) {
    for round in 0..40 {
        let commands = (0..150).map(|n| {
            let key = (round * 37 + n) % 900;
            let command = match n % 10 {
                0 => format!("del k{key}"),
                1 if round % 10 == 0 => format!("put large{key} 9000"),
                2..6 => format!("put k{key} {}", 40 + key % 400),
                _ => format!("add n{key} 1"),
            };
            async move { propose(node.group(GroupId(n % PARTITIONS + 1)), &command).await }
        });
        join_all(commands).await;
    }
}

/// Flips one bit of the database file at many places. Each start must refuse the data or show exactly the old rows.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn flipped_bit_is_found_or_does_no_harm() {
    let dir = tempfile::tempdir().unwrap();
    let directory = |name: &str| dir.path().join(name);
    let node = start(&directory("data")).await.unwrap();
    change_rows(&node).await;
    let expected = all_rows(&node);
    // After a kill, the newest rows are only in the log. After a normal stop, they are also in the database.
    let is_copied = async || {
        copy(&directory("data"), &directory("killed"));
        let content = |name: &str| {
            ["sled/shard-1.1/db", "log/0000000001.segment"]
                .map(|file| fs::read(directory(name).join(file)).unwrap())
        };
        content("data") == content("killed")
    };
    until("the node writes nothing while its folder is copied", is_copied).await;
    node.stop().await;
    copy(&directory("data"), &directory("stopped"));
    for name in ["killed", "stopped"] {
        let undamaged = fs::read(database(&directory(name))).unwrap();
        let mut found = 0;
        for part in 0..40 {
            let damaged = directory("damaged");
            let _ = fs::remove_dir_all(&damaged);
            copy(&directory(name), &damaged);
            let mut bytes = undamaged.clone();
            // The first start is the control: its file is not damaged.
            if part > 0 {
                bytes[undamaged.len() / 40 * part + 100] ^= 4;
            }
            fs::write(database(&damaged), bytes).unwrap();
            match start(&damaged).await {
                Ok(node) => {
                    assert!(all_rows(&node) == expected, "{name}, part {part}: rows have changed");
                    node.stop().await;
                }
                Err(error) => {
                    let is_clear =
                        matches!(error, StartError::Damaged { .. } | StartError::Broken { .. });
                    assert!(is_clear && part > 0, "{name}, part {part}: {error}");
                    found += 1;
                }
            }
        }
        assert!(found > 5, "{name}: only {found} starts found the damage");
    }
}

/// A node of a cluster loses a part of its data. It starts, and gets the data again from the other nodes.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn damaged_replicas_are_fetched_again() {
    let mut cluster = TcpCluster::start(true, |config| {
        // The nodes must purge their logs. Otherwise a log would restore the lost rows.
        config.options.snapshot_every = 100;
        config.options.keep_entries = 100;
    })
    .await;
    let groups = [1, 2].map(GroupId);
    let Storage::Directory(directory) = cluster.storage(3) else {
        panic!("the nodes have no folders")
    };
    let mut lengths = Vec::new();
    for count in [100, 400] {
        for group in groups.into_iter().cycle().take(2 * count) {
            propose(cluster.group(1, group), "add n 1").await;
        }
        lengths.push(fs::metadata(database(&directory)).unwrap().len());
    }
    // The file keeps at most the first 100 commands, and the log has lost the following ones.
    let is_purged = async || cluster.group(3, groups[0]).progress().purged_index > Some(200);
    until("node 3 has purged its log", is_purged).await;
    cluster.stop_node(3).await;
    let file = OpenOptions::new().write(true).open(database(&directory)).unwrap();
    file.set_len(lengths[0]).unwrap();
    cluster.start_node(3).await;
    let is_damaged = |group: &GroupId| !cluster.group(3, *group).has_replica();
    assert!(groups.iter().any(is_damaged), "the node has not found the damage");
    propose(cluster.group(3, groups[0]), "add n 1").await;
    cluster.wait_until_balanced().await;
    assert_eq!(number(cluster.group(3, groups[0]), "n").await, 501);
    for group in groups {
        cluster.wait_until_converged(group).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_stops_at_a_command_of_a_later_version() {
    let (report, mut faults) = tokio::sync::mpsc::unbounded_channel();
    let mut config = config(Storage::Memory, 1);
    config.options.fault = FaultHook::new(move |message| drop(report.send(message.to_owned())));
    let node = Node::start(config, Arc::new(Counters::default())).await.unwrap();
    let partition = node.group(GroupId(1)).clone();
    propose(&partition, "add a 1").await;

    let later = tokio::spawn(async move { partition.propose("later".into()).await });
    let fault = within("the node reports a fault", faults.recv()).await.unwrap();
    assert!(fault.contains("in partition 1: a later version has written it"), "{fault}");
    later.abort();
}
