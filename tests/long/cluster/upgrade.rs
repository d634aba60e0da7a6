//! A rolling upgrade and a rollback under load, between the previous version and the current one.
//!
//! The script `build-previous` builds the previous version once. `DURAHUB_PREVIOUS_BINARY` names another program.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use durahub_proto::wire;

use crate::cluster::load::Load;
use crate::cluster::runbook::{printed, runbook_in};
use harness::actions::{complete, start_child};
use harness::nodes::{CLUSTER_LIMIT, Cluster, ClusterOptions};
use harness::server::previous_binary;
use harness::wait::until_time;
use harness::{Worker, WorkerOptions, binary};

/// Replaces systemd: asks the test for a restart, and waits until the test has started the new process.
const SYSTEMCTL: &str = "#!/bin/sh
[ \"$*\" = 'restart durahub' ] || exit 1
touch \"$0.request\"
while [ -e \"$0.request\" ]; do sleep 0.05; done
";

/// The directory that replaces `/usr/local/bin` on the machine of a node.
fn programs(cluster: &Cluster, id: u64) -> PathBuf {
    cluster.data(id).with_extension("bin")
}

/// Runs a section of `docs/upgrades.md` on the machine of a node. Afterwards the node must run `expected`.
async fn run_steps(
    cluster: &mut Cluster,
    load: &Load,
    id: u64,
    heading: &'static str,
    expected: &Path,
) {
    // The operator checks the status first.
    cluster.wait_until_balanced(3).await;
    let (programs, endpoint) = (programs(cluster, id), format!("http://{}", cluster.grpc(id)));
    let (request, program) = (programs.join("systemctl.request"), programs.join("durahub"));
    let steps = tokio::task::spawn_blocking(move || {
        let new = binary().into_string().unwrap();
        runbook_in(&programs, heading, &[("new", &new), ("DURAHUB_ENDPOINT", &endpoint)])
    });
    until_time(CLUSTER_LIMIT, "the steps restart the node", async || request.exists()).await;
    assert_eq!(fs::metadata(program).unwrap().len(), fs::metadata(expected).unwrap().len());
    load.burst(10).await;
    cluster.terminate(id).await;
    cluster.launch(id);
    fs::remove_file(request).unwrap();
    printed(&steps.await.unwrap(), 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run it with: tests/run-with-tools previous_version"]
async fn upgrade_from_the_previous_version_and_rollback_fail_no_call() {
    let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
    let (previous, current) = (previous_binary(), PathBuf::from(binary()));
    for id in 1..=3 {
        let programs = programs(&cluster, id);
        fs::create_dir(&programs).unwrap();
        fs::copy(&previous, programs.join("durahub")).unwrap();
        fs::write(programs.join("systemctl"), SYSTEMCTL).unwrap();
        fs::set_permissions(programs.join("systemctl"), fs::Permissions::from_mode(0o755)).unwrap();
        cluster.options_mut(id).program = Some(programs.join("durahub"));
    }
    cluster.start_nodes(1..=3).await;
    let load = Load::begin(&cluster).await;

    // The last node keeps the previous version, so the others may return to it.
    let sections =
        [("Upgrade without containers", &current), ("Rollback without containers", &previous)];
    for (heading, expected) in sections {
        for id in [1, 2] {
            run_steps(&mut cluster, &load, id, heading, expected).await;
            load.burst(30).await;
        }
    }

    // Kubernetes replaces the pods in descending order, and waits only for the readiness probe.
    for id in [3, 2, 1] {
        cluster.options_mut(id).program = None;
        load.burst(1).await;
        cluster.terminate(id).await;
        cluster.restart(id).await;
    }
    load.burst(30).await;
    let figures = load.end(&cluster, "upgrade").await;
    assert!(figures.failed.is_empty(), "calls failed: {:#?}", figures.failed);
}

/// R10.1
#[tokio::test(flavor = "multi_thread")]
#[ignore = "run it with: tests/run-with-tools previous_version"]
async fn extensions_work_beside_the_previous_version() {
    let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
    cluster.options_mut(3).program = Some(previous_binary());
    cluster.start_members_balanced().await;
    let client = cluster.client(1);
    let is_announced = async || {
        client.rpc().hello(()).await.unwrap().metadata().contains_key("durahub-extensions")
    };
    let start = |id: &str| wire::CreateInstanceRequest {
        instance_id: id.into(),
        name: "O".into(),
        execution_id: Some("first".into()),
        ..Default::default()
    };
    let (instance_id, name, note) = ("@a@1".into(), "Add".into(), "note".into());
    let signal = wire::SignalEntityRequest { instance_id, name, note, ..Default::default() };

    until_time(CLUSTER_LIMIT, "the extensions are announced", is_announced).await;
    client.rpc().signal_entity(signal).await.unwrap();
    let mut worker = Worker::connect(&client, WorkerOptions::default()).await;
    for id in (0..16).map(|number| format!("order-{number}")) {
        client.start_with(start(&id)).await;
        client.start_with(start(&id)).await;

        let turn = worker.next_turn_of(&id).await;
        worker.complete_turn(&turn, vec![start_child(1, &"i".repeat(101), "C", "")]).await;
        let turn = worker.next_turn_of(&id).await;
        worker.complete_turn(&turn, vec![complete(2, "")]).await;
        let history = format!("{:?}", cluster.client(3).history(&id).await);
        assert!(history.contains("limits.max_instance_id_length"), "{history}");
        assert_eq!(history, format!("{:?}", client.history(&id).await));
    }
    assert_eq!(cluster.log_errors(), [""; 0]);
}

/// The previous version stores ids of about 2,000 bytes, so all nodes must accept them.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "run it with: tests/run-with-tools previous_version"]
async fn long_ids_work_beside_the_previous_version() {
    let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
    for id in 1..=3 {
        cluster.options_mut(id).args.push("--max-instance-id-length=1000".into());
    }
    cluster.options_mut(3).program = Some(previous_binary());
    cluster.start_members_balanced().await;
    let client = cluster.client(1);
    let mut worker = Worker::connect(&client, WorkerOptions::default()).await;
    for parent in (10..26).map(|number| number.to_string()) {
        let child = format!("{parent}{}", "ü".repeat(998));
        client.start(&parent, "O", "").await;
        let turn = worker.next_turn_of(&parent).await;
        worker.complete_turn(&turn, vec![start_child(1, &child, "C", "")]).await;
        let turn = worker.next_turn_of(&child).await;
        worker.complete_turn(&turn, Vec::new()).await;
    }
    client.start(&"ü".repeat(1000), "O", "").await;
    assert_eq!(cluster.log_errors(), [""; 0]);
}
