//! The files in `deploy/`: they match the program, and the tools of operators accept them.
//!
//! Some files are generated: the configuration reference, the settings in the schema of the chart, and the chart's
//! copies of rules and dashboard. `UPDATE_GOLDENFILES=1 cargo test --test deploy` writes them again. Review the
//! difference.
//!
//! The tests render the chart with the template engine of helm, and check the result with the schemas of Kubernetes.
//! A parser checks the PromQL expressions. `deploy/tools.rs` installs the Python packages for this into
//! `target/deploy`. The script `deploy/check-image` checks the image. Run it by hand, because it builds a release.

#![allow(clippy::unwrap_used, reason = "a panic names the line that failed")]

#[cfg(target_os = "linux")]
#[path = "deploy/debug_file.rs"]
mod debug_file;
#[path = "deploy/generated.rs"]
mod generated;
mod support;
#[path = "deploy/tools.rs"]
mod tools;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use support::TestServer;
use support::wait::{output, until};

const BINARY: &str = env!("CARGO_BIN_EXE_durahub");

/// A file or folder of the project.
fn project(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

fn durahub(args: &[&str]) -> Output {
    let mut command = Command::new(BINARY);
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("DURAHUB_")) {
        command.env_remove(name);
    }
    output(command.args(args))
}

/// The labels of each metric of the program.
fn metrics() -> BTreeMap<String, Vec<String>> {
    let texts = |labels: &[&str]| labels.iter().map(|label| (*label).to_owned()).collect();
    let mut all: BTreeMap<String, Vec<String>> = durahub::telemetry::metrics::METRICS
        .iter()
        .map(|metric| (metric.name.to_owned(), texts(metric.labels)))
        .collect();
    // The metrics of the cluster package are in one table. Those in its last section have the label `partition`.
    let source = std::fs::read_to_string(project("cluster/src/metrics.rs")).unwrap();
    let (_, table) = source.split_once("\ntable! {").unwrap();
    let (node, partition) = table.split_once("partition_gauges {").unwrap();
    for (section, labels) in [(node, texts(&[])), (partition, texts(&["partition"]))] {
        for (_, rest) in section.lines().filter_map(|line| line.split_once("= \"durahub_")) {
            let (name, _) = rest.split_once('"').unwrap();
            all.insert(format!("durahub_{name}"), labels.clone());
        }
    }
    assert!(
        all.contains_key("durahub_store_size_bytes"),
        "cluster/src/metrics.rs has the expected form"
    );
    all
}

#[test]
fn image_is_built_with_the_toolchain_of_the_project() {
    let read = |path: &str| std::fs::read_to_string(project(path)).unwrap();
    let toolchain: toml::Table = read("rust-toolchain.toml").parse().unwrap();
    let channel = toolchain["toolchain"]["channel"].as_str().unwrap();
    assert!(read("deploy/Dockerfile").contains(&format!("FROM rust:{channel}-")), "not {channel}");
}

#[test]
fn rendered_charts_are_valid_for_kubernetes() {
    tools::run("chart.py", &[project("deploy/helm/durahub").to_str().unwrap(), BINARY]);
}

#[test]
fn dashboard_and_rules_use_existing_metrics() {
    let names = Path::new(env!("CARGO_TARGET_TMPDIR")).join("metrics.json");
    std::fs::write(&names, serde_json::to_string(&metrics()).unwrap()).unwrap();
    tools::run("promql.py", &[project("deploy").to_str().unwrap(), names.to_str().unwrap()]);
}

#[test]
fn compose_file_has_valid_node_settings() {
    tools::run("compose.py", &[project("deploy/compose.yaml").to_str().unwrap(), BINARY]);
}

#[test]
fn backups_work_with_an_s3_bucket() {
    tools::run("bucket.py", &[BINARY]);
}

#[tokio::test]
async fn health_command_reports_the_state_of_a_node() {
    let server = TestServer::start().await;
    let endpoint = format!("http://{}", server.addresses.http);
    let ready = durahub(&["health", "--endpoint", &endpoint]);
    let text = String::from_utf8(ready.stdout).unwrap();
    assert!(ready.status.success() && text.starts_with("ready\n"), "{text}");
    assert!(durahub(&["health", "--live", "--endpoint", &endpoint]).status.success());

    // A node that waits for the other members of its cluster is alive, but not ready.
    let folder = tempfile::tempdir().unwrap();
    let log = std::fs::File::create(folder.path().join("log")).unwrap();
    let http = support::ports::free();
    let mut alone = tokio::process::Command::new(BINARY)
        .kill_on_drop(true)
        .current_dir(folder.path())
        .args(["--node-id=1", "--initial-cluster=1=127.0.0.1:1,2=127.0.0.1:2,3=127.0.0.1:3"])
        .args(["--grpc-addr=127.0.0.1:0", "--peer-addr=127.0.0.1:0"])
        .arg(format!("--http-addr={http}"))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(log)
        .spawn()
        .unwrap();
    let endpoint = format!("http://{http}");
    let lives = async || durahub(&["health", "--live", "--endpoint", &endpoint]).status.success();
    until("the node without a cluster is alive", lives).await;
    let ready = durahub(&["health", "--endpoint", &endpoint]);
    alone.kill().await.unwrap();
    let response = String::from_utf8(ready.stderr).unwrap();
    assert_eq!(ready.status.code(), Some(1));
    assert!(response.contains("503") && response.contains("starting"), "{response}");

    let gone = durahub(&["health", "--live", "--endpoint", &endpoint]);
    assert_eq!(gone.status.code(), Some(1));
}
