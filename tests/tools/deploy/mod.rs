//! The files in `deploy/`: they match the program, and the tools of operators accept them.
//!
//! The tests render the chart with the template engine of helm, and check the result with the schemas of Kubernetes.
//! A parser checks the PromQL expressions. `tests/install-tools` installs the Python packages for this into
//! `target/sdk/deploy`. The script `deploy/check-image` checks the image. Run it by hand, because it builds a release.
//! `packages/check.py` builds the packages around the program of the tests, and installs them.

mod tools;

use std::collections::BTreeMap;
use std::path::Path;

use harness::project;

fn program() -> String {
    harness::binary().into_string().unwrap()
}

/// The labels of each metric of the program.
fn metrics() -> BTreeMap<String, Vec<String>> {
    let texts = |labels: &[&str]| labels.iter().map(|label| (*label).to_owned()).collect();
    let mut all: BTreeMap<String, Vec<String>> = durahub_base::telemetry::metrics::METRICS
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
fn rendered_charts_are_valid_for_kubernetes() {
    tools::run("chart.py", &[project("deploy/helm/durahub").to_str().unwrap(), &program()]);
}

#[test]
fn dashboard_and_rules_use_existing_metrics() {
    let names = Path::new(env!("CARGO_TARGET_TMPDIR")).join("metrics.json");
    std::fs::write(&names, serde_json::to_string(&metrics()).unwrap()).unwrap();
    tools::run("promql.py", &[project("deploy").to_str().unwrap(), names.to_str().unwrap()]);
}

#[test]
fn compose_file_has_valid_node_settings() {
    tools::run("compose.py", &[project("deploy/compose.yaml").to_str().unwrap(), &program()]);
}

#[test]
fn installed_packages_run_the_examples_of_the_manual() {
    tools::run("packages/check.py", &["--program", &program()]);
}

#[test]
fn backups_work_with_an_s3_bucket() {
    tools::run("bucket.py", &[&program()]);
}

#[test]
fn backups_work_with_azure_and_google() {
    tools::run("cloud_buckets.py", &[&program()]);
}

#[test]
fn backups_work_with_object_lock_and_without_bulk_deletion() {
    tools::run("strict_bucket.py", &[&program()]);
}

#[tokio::test]
async fn age_creates_the_key_and_reads_an_encrypted_backup() {
    let server = harness::TestServer::start_with_args(&["--partitions=1"]).await;
    server.client().start("a", "Greet", "\"a private payload\"").await;
    let script = r#"
        age-keygen -o key.txt
        "$0" backup --endpoint "$1" --to backups --encrypt-to "$(age-keygen -y key.txt)"
        "$0" backup verify --from backups --secret-key-file key.txt
        age --decrypt --identity key.txt backups/*/partition-1.snapshot.gz.age | gunzip | grep -c "a private payload"
    "#;
    let (directory, mut shell) = (tempfile::tempdir().unwrap(), std::process::Command::new("bash"));
    shell.args(["-euo", "pipefail", "-c", script, &program(), &server.addresses.grpc.to_string()]);
    let output = harness::wait::output(shell.current_dir(&directory));
    assert!(output.status.success(), "{output:?}");
}
