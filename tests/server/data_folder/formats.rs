//! Data of each released format opens whole, and its open orchestrations run to their end.
//!
//! `formats/NAME.tar.gz` contains the folder `data` or `backups` that the commit in its name has written, and the file
//! `expected` with that version's answers. After a release, add its files:
//!
//! ```text
//! DURAHUB_TEST_BINARY=PROGRAM DURAHUB_FORMAT=format-5-COMMIT cargo test --test server data_folder::formats::write_files -- --ignored
//! ```
//!
//! A name that begins with `backup` stores a backup instead of the data folder.

use std::process::Command;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use durahub_proto::wire;
use durahub_proto::wire::OrchestrationStatus::{Failed, Suspended, Terminated};
use durahub_proto::wire::operation_result::ResultType;
use prost::Message;

use harness::actions::{complete, create_timer, fail, failure, schedule_task, start_child};
use harness::server::ServerOptions;
use harness::wait::{output, until};
use harness::{Client, Program, TestServer, Worker, WorkerOptions};

const HUBS: [&str; 2] = ["default", "orders"];
/// Each task hub has two sets of instances. The rows of the first are in the database, and those of the second only in
/// the log.
const SETS: [&str; 2] = ["stored", "logged"];
const INSTANCES: [&str; 10] = [
    "completed",
    "large",
    "failed",
    "terminated",
    "suspended",
    "event",
    "timer",
    "parent",
    "child",
    "pending",
];

/// `Step` does what its input says. The activity `Late` exists only after the upgrade.
fn program() -> Program {
    Program::new()
        .orchestrator("Step", |history| {
            let (step, text) = history.input().split_once(' ').unwrap();
            match (step, history.result(1)) {
                ("fail", _) => vec![fail(1, failure("Broken", "on purpose"))],
                ("event", _) if history.raised("go").is_empty() => Vec::new(),
                ("timer", _) if !history.fired(1) => vec![create_timer(1, Duration::from_secs(30))],
                ("event" | "timer", _) => vec![complete(2, text)],
                ("child", None) => vec![start_child(1, text, "Step", "Late from the child")],
                (activity, None) => vec![schedule_task(1, activity, text)],
                (_, Some(result)) => vec![complete(2, &result.unwrap())],
            }
        })
        .activity("Echo", |input| Ok(input.to_owned()))
        .activity("Late", |input| Ok(input.to_owned()))
}

async fn signal(client: &Client, entity: &str) {
    let signal = wire::SignalEntityRequest {
        instance_id: entity.into(),
        name: "add".into(),
        request_id: format!("00000000-0000-4000-8000-{:012x}", fastrand::u64(..1 << 48)),
        ..Default::default()
    };
    client.rpc().signal_entity(signal).await.unwrap();
}

/// Completes one batch of one operation, which appends a character to the state. Returns the old state.
async fn run_entity(worker: &mut Worker) -> String {
    let batch = worker.next_entity().await;
    let old = batch.request.entity_state.clone().map(String::from).unwrap_or_default();
    let success =
        wire::OperationResult { result_type: Some(ResultType::Success(Default::default())) };
    let (results, entity_state) = (vec![success], Some(format!("{old}+").into()));
    let result = wire::EntityBatchResult { results, entity_state, ..Default::default() };
    worker.complete_entity(&batch, result).await;
    old
}

async fn create_instances(client: &Client, set: &str) {
    let id = |name: &str| format!("{set}-{name}");
    let worker = program().run(client, WorkerOptions::default().serving(&["Step"], &["Echo"]));
    for (name, input) in [
        ("completed", "Echo Grüße".to_owned()),
        ("large", format!("Echo {}", "large ".repeat(5000))),
        ("failed", "fail now".to_owned()),
        ("terminated", "event never".to_owned()),
        ("suspended", "event resumed".to_owned()),
        ("event", "event raised".to_owned()),
        ("timer", "timer fired".to_owned()),
        ("parent", format!("child {}", id("child"))),
    ] {
        client.start(&id(name), "Step", &input).await;
        client.wait_started(&id(name)).await;
    }
    client.terminate(&id("terminated"), "enough").await;
    client.suspend(&id("suspended")).await;
    client.output(&id("completed")).await;
    client.output(&id("large")).await;
    for (name, status) in [("failed", Failed), ("terminated", Terminated), ("suspended", Suspended)]
    {
        client.wait_status(&id(name), status).await;
    }
    client.wait_status(&id("child"), wire::OrchestrationStatus::Running).await;
    worker.stop().await;
    let counter = wire::EntityFilter { name: set.into() };
    let filters = Some(wire::WorkItemFilters { entities: vec![counter], ..Default::default() });
    let mut worker = Worker::connect(client, WorkerOptions { filters, ..Default::default() }).await;
    signal(client, &format!("@{set}@key")).await;
    run_entity(&mut worker).await;
    drop(worker);
    signal(client, &format!("@{set}@key")).await;
    client.start(&id("pending"), "Later", "").await;
}

/// Everything that a client can read, as encoded messages, one per line.
async fn read_everything(server: &TestServer) -> Vec<(String, Vec<u8>)> {
    let mut lines = Vec::new();
    for hub in HUBS {
        let client = server.client_in(hub);
        let all = client.rpc().query_instances(wire::QueryInstancesRequest::default()).await;
        assert_eq!(
            all.unwrap().into_inner().orchestration_state.len(),
            SETS.len() * INSTANCES.len()
        );
        for id in SETS.iter().flat_map(|set| INSTANCES.map(|name| format!("{set}-{name}"))) {
            lines.push((format!("{hub}/{id}"), client.get(&id).await.unwrap().encode_to_vec()));
            let events = client.history(&id).await.into_iter().zip(0..);
            lines.extend(events.map(|(it, n)| (format!("{hub}/{id}/{n}"), it.encode_to_vec())));
        }
        for instance_id in SETS.map(|set| format!("@{set}@key")) {
            let name = format!("{hub}/{instance_id}");
            let request = wire::GetEntityRequest { instance_id, include_state: true };
            let entity = client.rpc().get_entity(request).await.unwrap().into_inner().entity;
            lines.push((name, entity.unwrap().encode_to_vec()));
        }
    }
    lines
}

fn archive(name: &str) -> String {
    format!("tests/server/data_folder/formats/{name}.tar.gz")
}

#[track_caller]
fn run(command: &mut Command) {
    let output = output(command);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

fn prepare() -> TestServer {
    let args = vec!["--partitions=3".into(), format!("--task-hubs={}", HUBS.join(","))];
    TestServer::prepare(ServerOptions { args, ..Default::default() })
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs DURAHUB_FORMAT and DURAHUB_TEST_BINARY"]
async fn write_files() {
    let (name, mut server) = (std::env::var("DURAHUB_FORMAT").unwrap(), prepare());
    server.restart().await;
    for set in SETS {
        server.terminate().await;
        server.restart().await;
        for hub in HUBS {
            create_instances(&server.client_in(hub), set).await;
        }
    }
    let folder = server.data_dir().parent().unwrap().to_owned();
    let lines = read_everything(&server).await.into_iter();
    let lines = lines.map(|(name, bytes)| format!("{name} {}\n", BASE64_STANDARD.encode(bytes)));
    std::fs::write(folder.join("expected"), lines.collect::<String>()).unwrap();
    let is_backup = name.starts_with("backup");
    if is_backup {
        let endpoint = server.addresses.grpc.to_string();
        let mut backup = Command::new(server.command().get_program());
        run(backup
            .args(["backup", "--to", "backups", "--endpoint", &endpoint])
            .current_dir(&folder));
    }
    server.kill9();
    let mut tar = Command::new("tar");
    tar.arg("-czSf").arg(harness::project(&archive(&name))).args(["--exclude=reserve", "expected"]);
    run(tar.arg(if is_backup { "backups" } else { "data" }).current_dir(folder));
}

async fn assert_opens_whole(name: &str) {
    let mut server = prepare();
    let (data, folder) = (server.data_dir(), server.data_dir().parent().unwrap().to_owned());
    server.unpack(&archive(name));
    if name.starts_with("backup") {
        let mut restore = Command::new(harness::binary());
        run(restore
            .args(["restore", "--from", "backups", "--data-dir", "data"])
            .current_dir(&folder));
    }
    let expected = std::fs::read_to_string(folder.join("expected")).unwrap();
    let expected = expected.lines().map(|line| line.split_once(' ').unwrap());
    let expected: Vec<_> = expected
        .map(|(name, text)| (name.to_owned(), BASE64_STANDARD.decode(text).unwrap()))
        .collect();
    // The second start opens the folder in the newest format.
    for _ in 0..2 {
        server.restart().await;
        let found = read_everything(&server).await;
        found.iter().zip(&expected).for_each(|(found, expected)| assert_eq!(found, expected));
        assert_eq!(found.len(), expected.len());
        until("the database is split", async || !data.join("sled/current").exists()).await;
    }
    for hub in HUBS {
        finish_instances(&server.client_in(hub)).await;
    }
}

async fn finish_instances(client: &Client) {
    let program = program().orchestrator("Later", |_| vec![complete(1, "started")]);
    let _worker = program
        .run(client, WorkerOptions::default().serving(&["Step", "Later"], &["Echo", "Late"]));
    for set in SETS {
        client.resume(&format!("{set}-suspended")).await;
        client.raise(&format!("{set}-suspended"), "go", "").await;
        client.raise(&format!("{set}-event"), "go", "").await;
        for (name, output) in [
            ("suspended", "resumed"),
            ("event", "raised"),
            ("timer", "fired"),
            ("parent", "from the child"),
            ("pending", "started"),
        ] {
            assert_eq!(client.output(&format!("{set}-{name}")).await, output);
        }
        let entities = vec![wire::EntityFilter { name: set.into() }];
        let filters = Some(wire::WorkItemFilters { entities, ..Default::default() });
        let mut worker =
            Worker::connect(client, WorkerOptions { filters, ..Default::default() }).await;
        assert_eq!(run_entity(&mut worker).await, "+");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn folder_of_format_1_opens_whole() {
    assert_opens_whole("format-1-602975e").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn folder_of_format_2_opens_whole() {
    assert_opens_whole("format-2-a5bfab0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn folder_of_format_3_opens_whole() {
    assert_opens_whole("format-3-4f2e7ca").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn folder_of_format_4_opens_whole() {
    assert_opens_whole("format-4-ca02052").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn folder_of_5aba2fea_opens_whole() {
    assert_opens_whole("format-4-5aba2fea").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn folder_of_format_5_opens_whole() {
    assert_opens_whole("format-5-242eb065").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_4f2e7ca_is_restored_whole() {
    assert_opens_whole("backup-4f2e7ca").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_ca02052_is_restored_whole() {
    assert_opens_whole("backup-ca02052").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_5aba2fea_is_restored_whole() {
    assert_opens_whole("backup-5aba2fea").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_242eb065_is_restored_whole() {
    assert_opens_whole("backup-242eb065").await;
}
