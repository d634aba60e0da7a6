//! Data of each released format opens whole, and its open orchestrations run to their end.
//!
//! `formats/NAME.tar.gz` contains the directory `data` or `backups` that the commit in its name has written, and the file
//! `expected` with that version's answers. After a release, add its files:
//!
//! ```text
//! DURAHUB_TEST_BINARY=PROGRAM DURAHUB_FORMAT=format-6-COMMIT cargo test --test server data_directory::formats::write_files -- --ignored
//! ```
//!
//! A name that begins with `backup` stores a backup instead of the data directory. One that begins with `continuous` stores the
//! location of a continuous backup, whose restore applies all commands again and compares the state hashes. A name
//! that ends with `cold` has cold rows. Let `use_operator_commands` use the new commands of the release first. Never replace a file.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use durahub_proto::wire;
use durahub_proto::wire::OrchestrationStatus::{Completed, Failed, Suspended, Terminated};
use durahub_proto::wire::operation_result::ResultType;
use prost::Message;
use serde_json::{Value, json};

use harness::actions::{
    complete, continue_as_new, create_timer, fail, failure, schedule_task, start_child,
};
use harness::rest::Request;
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

/// Sends a request that must succeed to the task hub `operated`, and returns the body of the answer.
async fn operate(server: &TestServer, method: &str, path: &str, body: Value) -> Value {
    let request = Request::new(&format!("{method} /api/v1/hubs/operated{path}"), body);
    let answer = request.send(server.addresses.http).await;
    assert!(answer.status < 300, "{method} {path}: {answer:?}");
    answer.body
}

/// Runs a schedule, a cancel with a handler that undoes, a termination without it, and a rewind.
async fn use_operator_commands(server: &TestServer) {
    operate(server, "PUT", "", Value::Null).await;
    let client = server.client_in("operated");
    let is_mended = Arc::new(AtomicBool::new(false));
    let mended = Arc::clone(&is_mended);
    let worker = program()
        .orchestrator("Undo", |_| vec![complete(1, "undone")])
        .orchestrator("Pay", |history| match history.result(1) {
            None => vec![schedule_task(1, "Charge", "")],
            Some(Ok(result)) => vec![complete(2, &result)],
            Some(Err(error)) => vec![fail(2, error)],
        })
        .activity("Charge", move |_| match mended.load(Ordering::Relaxed) {
            true => Ok("charged".to_owned()),
            false => Err(failure("Refused", "on purpose")),
        })
        .run(&client, WorkerOptions::default().serving(&["Step", "Undo", "Pay"], &["Charge"]));

    let schedule = json!({ "orchestration": "Pay", "everySeconds": [1] });
    operate(server, "PUT", "/limits/orchestration/Pay", json!({ "deadlineMilliseconds": 0 })).await;
    client.start("rewound", "Pay", "").await;
    client.wait_status("rewound", Failed).await;
    is_mended.store(true, Ordering::Relaxed);
    operate(server, "POST", "/orchestrations/rewound/rewind", json!({})).await;
    client.wait_status("rewound", Completed).await;

    operate(server, "PUT", "/server-schedules/often", schedule).await;
    until("the schedule has run twice", async || {
        count(server, "id:often*+status:completed").await >= 2
    })
    .await;
    operate(server, "POST", "/server-schedules/often/pause", Value::Null).await;

    let rules = json!({ "on-cancel:Step": "Undo", "undoes:on-cancel:Step": "yes" });
    operate(server, "PATCH", "/settings", rules).await;
    for (id, action, options) in
        [("cancelled", "cancel", json!({})), ("stopped", "terminate", json!({ "noHandler": true }))]
    {
        client.start(id, "Step", &format!("child {id}-child")).await;
        until("the child exists", async || client.get(&format!("{id}-child")).await).await;
        operate(server, "POST", &format!("/orchestrations/{id}/{action}"), options).await;
        client.wait_status(id, Terminated).await;
    }
    worker.stop().await;
    assert_has_operator_results(server).await;
    use_repair_commands(server).await;
    use_hold_commands(server).await;
}

/// A loop keeps a generation, and is then held by a bug. A failed instance keeps an event, and a termination is taken back.
async fn use_hold_commands(server: &TestServer) {
    let client = server.client_in("operated");
    let worker = program()
        .orchestrator("Loop", |history| match history.input() {
            "first" => vec![continue_as_new(1, "second", Vec::new())],
            _ => vec![fail(1, failure("KeyError", "on purpose"))],
        })
        .run(&client, WorkerOptions::default().serving(&["Loop", "Step"], &[]));
    let settings = json!({ "hold-on": "bugs", "keep-generations": "2" });
    operate(server, "PATCH", "/settings", settings).await;
    client.start("held", "Loop", "first").await;
    until("the loop is held", async || count(server, "held:yes").await == 1).await;

    client.start("late", "Step", "fail now").await;
    client.wait_status("late", Failed).await;
    client.raise("late", "go", "").await;

    client.start("continued", "Step", "event raised").await;
    client.wait_started("continued").await;
    let without_handler = json!({ "noHandler": true });
    operate(server, "POST", "/orchestrations/continued/terminate", without_handler).await;
    client.wait_status("continued", Terminated).await;
    operate(server, "POST", "/orchestrations/continued/reset", json!({ "toEnd": true })).await;
    client.raise("continued", "go", "").await;
    client.wait_status("continued", Completed).await;
    worker.stop().await;
    assert_has_hold_results(server).await;
}

async fn assert_has_hold_results(server: &TestServer) {
    assert_eq!(count(server, "id:held+held:yes").await, 1);
    assert_eq!(server.client_in("operated").output("continued").await, "raised");
}

/// A run pays in a child. The payment fails after its retries, and so does the refund. One run is repaired, and one is waived.
async fn use_repair_commands(server: &TestServer) {
    let (client, is_up) = (server.client_in("operated"), Arc::new(AtomicBool::new(false)));
    let bank_is_up = Arc::clone(&is_up);
    let end = |result| match result {
        Ok(_) => vec![complete(3, "paid")],
        Err(error) => vec![fail(3, error)],
    };
    let worker = Program::new()
        .orchestrator("Run", move |history| {
            let start = || vec![start_child(1, history.input(), "Payout", "")];
            history.result(1).map_or_else(start, end)
        })
        .orchestrator("Payout", move |history| {
            let time_limit = create_timer(2, Duration::from_secs(2));
            history.result(1).map_or_else(|| vec![schedule_task(1, "Pay", ""), time_limit], end)
        })
        .orchestrator("Reverse", move |history| {
            history.result(1).map_or_else(|| vec![schedule_task(1, "Refund", "")], end)
        });
    let bank = move |_: &str| match bank_is_up.load(Ordering::Relaxed) {
        true => Ok(String::new()),
        false => Err(failure("ConnectionError", "the bank is down")),
    };
    let worker = worker.activity("Pay", bank.clone()).activity("Refund", bank);
    let worker = worker.run(&client, WorkerOptions::default());

    let rules = json!({ "on-failure:Payout": "Reverse", "undoes:on-failure:Payout": "yes" });
    operate(server, "PATCH", "/settings", rules).await;
    operate(server, "PUT", "/limits/activity/Pay", json!({ "retryForMilliseconds": 3000 })).await;
    operate(server, "PUT", "/limits/orchestration/Payout", json!({ "once": true })).await;
    for id in ["repaired", "waived"] {
        // The run itself waits for the refund.
        let payout = format!("{id}-payout");
        client.start(id, "Run", &payout).await;
        client.wait_status(&payout, Failed).await;
    }
    is_up.store(true, Ordering::Relaxed);
    operate(server, "POST", "/orchestrations/waived-payout/waive", Value::Null).await;
    until("the run is repaired", async || {
        let options = json!({ "startOver": true });
        let pass = operate(server, "POST", "/orchestrations/repaired/repair", options).await;
        pass["isWaiting"] == false
    })
    .await;
    client.wait_status("repaired", Completed).await;
    worker.stop().await;
    assert_has_repair_results(server).await;
}

async fn assert_has_repair_results(server: &TestServer) {
    assert_eq!(server.client_in("operated").output("repaired").await, "paid");
    assert_eq!(count(server, "name:Reverse+status:failed").await, 1);
    assert_eq!(count(server, "due:yes").await, 0);
}

async fn count(server: &TestServer, filter: &str) -> u64 {
    let answer = operate(server, "GET", &format!("/count?q={filter}"), Value::Null).await;
    answer["count"].as_u64().unwrap()
}

async fn assert_has_operator_results(server: &TestServer) {
    assert_eq!(server.client_in("operated").output("rewound").await, "charged");
    assert!(count(server, "id:often*+status:completed").await >= 2);
    assert_eq!(count(server, "id:cancelled+cause:cancelled").await, 1);
    assert_eq!(count(server, "id:stopped+cause:terminated").await, 1);
    assert_eq!(count(server, "id:cancelled*+name:Undo+status:completed").await, 2);
    assert_eq!(count(server, "id:stopped*+name:Undo").await, 0);
}

/// Waits until the continuous backup in the directory `backups` has all changes so far.
async fn wait_for_restore_point(server: &TestServer, directory: &Path) {
    let now = SystemTime::now();
    until("a later restore point is stored", async || {
        // An idle node stores no restore point.
        signal(&server.client_in("operated"), "@noise@key").await;
        let mut list = Command::new(server.command().get_program());
        list.args(["backup", "list", "--from=backups", "--output=json"]).current_dir(directory);
        let backups: Vec<Value> = serde_json::from_slice(&output(&mut list).stdout).unwrap();
        let mut ends = backups.iter().filter_map(|it| it["restorable"]["until"].as_str());
        ends.any(|end| humantime::parse_rfc3339(end).unwrap() > now)
    })
    .await;
}

/// Moves all rows to cold files. Then leaves a tombstone in the log for a cold instance, which must stay purged.
async fn make_dead_cold_rows(server: &TestServer) {
    let durahub = |words: &[&str]| {
        let endpoint = format!("--endpoint={}", server.addresses.grpc);
        run(Command::new(server.command().get_program()).args(words).arg(endpoint));
    };
    server.client().start("purged", "Later", "").await;
    server.client().terminate("purged", "").await;
    durahub(&["cluster", "compact"]);
    durahub(&["instance", "purge", "purged"]);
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
    format!("tests/server/data_directory/formats/{name}.tar.gz")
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
    let directory = server.data_dir().parent().unwrap().to_owned();
    let is_continuous = name.starts_with("continuous");
    if is_continuous {
        let location = format!("--backup-to={}", directory.join("backups").display());
        server.options_mut().args.extend([location, "--backup-continuous=1s".into()]);
    }
    let has_cold_rows = name.ends_with("cold");
    if has_cold_rows {
        // Releases before 0.1.4 need the setting.
        server.options_mut().env.push(("DURAHUB_STORAGE_COLD_ROWS".into(), "true".into()));
        server.options_mut().move_rows_after(4 << 10);
    }
    server.restart().await;
    if is_continuous {
        server.wait_for_log("stored a scheduled backup").await;
        use_operator_commands(&server).await;
    }
    for set in SETS {
        if has_cold_rows && set == "logged" {
            make_dead_cold_rows(&server).await;
        }
        server.terminate().await;
        server.restart().await;
        for hub in HUBS {
            create_instances(&server.client_in(hub), set).await;
        }
    }
    if is_continuous {
        wait_for_restore_point(&server, &directory).await;
    }
    let lines = read_everything(&server).await.into_iter();
    let lines = lines.map(|(name, bytes)| format!("{name} {}\n", BASE64_STANDARD.encode(bytes)));
    std::fs::write(directory.join("expected"), lines.collect::<String>()).unwrap();
    let is_backup = name.starts_with("backup");
    if is_backup {
        let endpoint = server.addresses.grpc.to_string();
        let mut backup = Command::new(server.command().get_program());
        run(backup
            .args(["backup", "--to", "backups", "--endpoint", &endpoint])
            .current_dir(&directory));
    }
    server.kill9();
    let mut tar = Command::new("tar");
    tar.arg("-czSf").arg(harness::project(&archive(&name))).args(["--exclude=reserve", "expected"]);
    run(tar
        .arg(if is_backup || is_continuous { "backups" } else { "data" })
        .current_dir(directory));
}

async fn assert_opens_whole(name: &str) -> TestServer {
    let mut server = prepare();
    let (data, directory) = (server.data_dir(), server.data_dir().parent().unwrap().to_owned());
    server.unpack(&archive(name));
    if directory.join("backups").exists() {
        let mut restore = Command::new(harness::binary());
        run(restore
            .args(["restore", "--from", "backups", "--data-dir", "data"])
            .current_dir(&directory));
    }
    let expected = std::fs::read_to_string(directory.join("expected")).unwrap();
    let expected = expected.lines().map(|line| line.split_once(' ').unwrap());
    let expected: Vec<_> = expected
        .map(|(name, text)| (name.to_owned(), BASE64_STANDARD.decode(text).unwrap()))
        .collect();
    // The second start opens the directory in the newest format.
    for _ in 0..2 {
        server.restart().await;
        let found = read_everything(&server).await;
        found.iter().zip(&expected).for_each(|(found, expected)| assert_eq!(found, expected));
        assert_eq!(found.len(), expected.len());
        assert!(!data.join("sled/current").exists(), "the database is split");
    }
    for hub in HUBS {
        finish_instances(&server.client_in(hub)).await;
    }
    server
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
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn directory_of_format_1_opens_whole() {
    assert_opens_whole("format-1-602975e").await;
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn directory_of_format_2_opens_whole() {
    assert_opens_whole("format-2-a5bfab0").await;
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn directory_of_format_3_opens_whole() {
    assert_opens_whole("format-3-4f2e7ca").await;
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn directory_of_format_4_opens_whole() {
    assert_opens_whole("format-4-ca02052").await;
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn directory_of_5aba2fea_opens_whole() {
    assert_opens_whole("format-4-5aba2fea").await;
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn directory_of_format_5_opens_whole() {
    assert_opens_whole("format-5-242eb065").await;
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn directory_of_format_6_opens_whole() {
    assert_opens_whole("format-6-288e626b").await;
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn directory_of_format_7_opens_whole() {
    assert_opens_whole("format-7-b829a50e").await;
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn directory_with_cold_rows_opens_whole() {
    for name in ["format-8-cold", "format-8-b829a50e-cold", "format-9-12098bce-cold"] {
        let server = assert_opens_whole(name).await;
        assert!(server.metric("durahub_store_cold_bytes").await > 0.0);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn backup_of_4f2e7ca_is_restored_whole() {
    assert_opens_whole("backup-4f2e7ca").await;
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn backup_of_ca02052_is_restored_whole() {
    assert_opens_whole("backup-ca02052").await;
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn backup_of_5aba2fea_is_restored_whole() {
    assert_opens_whole("backup-5aba2fea").await;
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn backup_of_242eb065_is_restored_whole() {
    assert_opens_whole("backup-242eb065").await;
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn backup_of_288e626b_is_restored_whole() {
    assert_opens_whole("backup-288e626b").await;
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn continuous_backup_of_288e626b_is_restored_whole() {
    let server = assert_opens_whole("continuous-288e626b").await;
    assert_has_operator_results(&server).await;
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn backup_of_b829a50e_is_restored_whole() {
    assert_opens_whole("backup-b829a50e").await;
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn continuous_backup_of_b829a50e_is_restored_whole() {
    let server = assert_opens_whole("continuous-b829a50e").await;
    assert_has_operator_results(&server).await;
    assert_has_repair_results(&server).await;
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn directory_of_format_9_opens_whole() {
    assert_opens_whole("format-9-12098bce").await;
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn backup_of_12098bce_is_restored_whole() {
    assert_opens_whole("backup-12098bce").await;
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn continuous_backup_of_12098bce_is_restored_whole() {
    let server = assert_opens_whole("continuous-12098bce").await;
    assert_has_operator_results(&server).await;
    assert_has_repair_results(&server).await;
    assert_has_hold_results(&server).await;
}
