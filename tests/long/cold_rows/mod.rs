//! Real servers whose cold files have some kilobytes.
//!
//! - [`moves`]: when rows move, and the ways on which they reach a new data directory;
//! - [`members`]: members that are dead or have not started yet;
//! - [`upgrade`]: data directories of the previous version;
//! - [`compaction`]: what `cluster compact` promises;
//! - [`model`]: random changes and kills;
//! - [`damage`]: a flipped bit that a start does not see.

mod compaction;
mod damage;
mod members;
mod model;
mod moves;
mod upgrade;

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use futures::future::join_all;
use harness::actions::complete;
use harness::nodes::{CLUSTER_LIMIT, Cluster, ClusterOptions};
use harness::server::ServerOptions;
use harness::wait::{output_time, until_time};
use harness::{Client, Program, TestServer, WorkerOptions};

const WAITING: &str = "durahub_store_moves_waiting";
const MOVE_BYTES: u64 = 64 << 10;
const ORDERS: usize = 120;
const INPUT_BYTES: usize = 3000;

fn ids() -> impl Iterator<Item = String> {
    (0..ORDERS).map(|number| format!("order-{number}"))
}

/// No two inputs have a common part, so a file contains each one as it is.
fn input(id: &str) -> String {
    let mut random = fastrand::Rng::with_seed(id["order-".len()..].parse().unwrap());
    std::iter::repeat_with(|| random.alphanumeric()).take(INPUT_BYTES).collect()
}

fn single_node(partitions: u32) -> ServerOptions {
    let args = vec![format!("--partitions={partitions}")];
    let mut options = ServerOptions { args, ..Default::default() };
    options.move_rows_after(MOVE_BYTES);
    options
}

async fn prepare_cluster() -> Cluster {
    let mut cluster =
        Cluster::prepare(ClusterOptions { partitions: 1, ..Default::default() }).await;
    (1..=3).for_each(|id| cluster.options_mut(id).move_rows_after(MOVE_BYTES));
    cluster.log_also("durahub_cluster::raft::log_storage=debug");
    cluster
}

async fn run_orders(client: &Client) {
    let program = Program::new().orchestrator("Order", |_| vec![complete(1, "shipped")]);
    let _worker = program.run(client, WorkerOptions::default());
    let run = async |id: String| {
        client.start(&id, "Order", &input(&id)).await;
        client.output(&id).await
    };
    join_all(ids().map(run)).await;
}

async fn assert_has_orders(client: &Client) {
    for id in ids() {
        let state = client.get(&id).await.unwrap_or_else(|| panic!("{id} is missing"));
        assert!(state.input.map(String::from) == Some(input(&id)), "{id} has another input");
        assert_eq!(state.output.map(String::from).as_deref(), Some("shipped"), "{id}");
    }
}

/// Only the leader reads its own rows for a client.
async fn assert_node_has_orders(cluster: &Cluster, id: u64) {
    cluster.wait_until_balanced(3).await;
    assert_succeeded(&cluster.run_command(id, &["transfer-leader", "1", &id.to_string()]));
    assert_has_orders(&cluster.client(id)).await;
}

/// Runs a command against a server.
fn durahub(server: &TestServer, words: &[&str]) -> Output {
    let mut command = Command::new(harness::binary());
    command.args(words).arg(format!("--endpoint={}", server.addresses.grpc));
    output_time(CLUSTER_LIMIT, &mut command).unwrap()
}

#[track_caller]
fn assert_succeeded(output: &Output) {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Returns a stopped server with the restored data.
fn restore(backups: &str, options: ServerOptions, partitions: Option<u32>) -> TestServer {
    let server = TestServer::prepare(options.clone());
    let mut restore = Command::new(harness::binary());
    restore.args(["restore", "--from", backups, "--data-dir"]).arg(server.data_dir());
    restore.args(partitions.map(|count| format!("--repartition={count}"))).envs(options.env);
    assert_succeeded(&output_time(CLUSTER_LIMIT, &mut restore).unwrap());
    server
}

/// Moves all rows of a node, and shortens its log.
fn compact(server: &TestServer, node: u64) {
    assert_succeeded(&durahub(server, &["cluster", "compact", &node.to_string()]));
}

/// Runs the orders while a node is down, and until the others have purged the entries that it lacks.
async fn get_orders_by_snapshot(cluster: &mut Cluster, id: u64) {
    cluster.terminate(id).await;
    let others = cluster.running();
    run_orders(&cluster.client(others[0])).await;
    let status = cluster.status(others[0]).await;
    let applied = status.groups[1].replicas.iter().filter_map(|it| it.applied_index).min();
    for other in others {
        let has_purged = async || {
            compact(cluster.node(other), other);
            cluster.purged_index(other, 1) >= applied
        };
        until_time(CLUSTER_LIMIT, "the log is purged", has_purged).await;
    }
    cluster.restart(id).await;
    until_time(CLUSTER_LIMIT, "the node has a snapshot", async || cluster.snapshots(id) > 0).await;
}

fn cold_files(data: &Path) -> Vec<PathBuf> {
    let children = |directory: PathBuf| directory.read_dir().into_iter().flatten();
    let groups = children(data.join("cold")).map(|group| group.unwrap().path());
    groups.flat_map(children).map(|file| file.unwrap().path()).collect()
}

/// The cold files that contain the input of an instance.
fn files_with_input(data: &Path, id: &str) -> Vec<(PathBuf, usize)> {
    let part = &input(id).into_bytes()[100..160];
    let find = |path: PathBuf| {
        let position = std::fs::read(&path).ok()?.windows(part.len()).position(|it| it == part)?;
        Some((path, position))
    };
    cold_files(data).into_iter().filter_map(find).collect()
}

fn has_cold_orders(cluster: &Cluster, id: u64) -> bool {
    !files_with_input(&cluster.data(id), "order-0").is_empty()
}

fn wait_reasons(cluster: &Cluster) -> Vec<String> {
    let output = cluster.run_command(1, &["status"]);
    let text = String::from_utf8(output.stdout).unwrap();
    text.lines().filter_map(|line| line.strip_prefix("WAITING: ")).map(str::to_owned).collect()
}

fn format_of(data: &Path) -> u64 {
    let identity = std::fs::read(data.join("node")).unwrap();
    serde_json::from_slice::<serde_json::Value>(&identity).unwrap()["format"].as_u64().unwrap()
}
