//! Real servers with `storage.cold_rows`, and with files of some kilobytes.
//!
//! - [`setting`]: turning it on and off, and the ways on which rows reach a new data directory;
//! - [`members`]: members that are dead or have not started yet;
//! - [`compaction`]: what `cluster compact` promises;
//! - [`model`]: random changes and kills;
//! - [`damage`]: a flipped bit that a start does not see.
//!
//! `.ci/run cold-rows` also runs other tests with the setting.

mod compaction;
mod damage;
mod members;
mod model;
mod setting;

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use futures::future::join_all;
use harness::actions::complete;
use harness::nodes::{CLUSTER_LIMIT, Cluster, ClusterOptions};
use harness::server::ServerOptions;
use harness::wait::output_time;
use harness::{Client, Program, TestServer, WorkerOptions};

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
    options.use_cold_rows(MOVE_BYTES);
    options
}

fn without_setting(mut options: ServerOptions) -> ServerOptions {
    options.env.retain(|(name, _)| name != "DURAHUB_STORAGE_COLD_ROWS");
    options
}

async fn prepare_cluster() -> Cluster {
    let mut cluster =
        Cluster::prepare(ClusterOptions { partitions: 1, ..Default::default() }).await;
    (1..=3).for_each(|id| cluster.options_mut(id).use_cold_rows(MOVE_BYTES));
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

fn format_of(data: &Path) -> u64 {
    let identity = std::fs::read(data.join("node")).unwrap();
    serde_json::from_slice::<serde_json::Value>(&identity).unwrap()["format"].as_u64().unwrap()
}
