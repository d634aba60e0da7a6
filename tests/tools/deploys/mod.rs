//! Bad deploys and repairs with the real SDKs: `durahub replay`, `hold`, rewind and reset.
//!
//! Each worker has the orchestrator `order` in several versions. `good` calls the activity `validate`, and waits for the event
//! `go`. `bad` calls the activity `check` before `validate`, `longer` calls it afterwards, `renamed` calls it instead, and
//! `empty` returns at once. Java and Go do not compare the names of activities, so their `bad` is `empty`. With Python and
//! JavaScript, `order` first signals an entity, and `swapped` signals another operation.
//!
//! The orchestrator `eternal` has the same steps as a good `order`. Its version `throws` fails after it has begun `validate`.
//! With the input `continues`, it continues as new instead, as an error handler would. The next generation calls `check`.

use std::path::Path;
use std::process::Stdio;

use durahub_proto::wire::OrchestrationStatus::{Completed, Failed, Running};
use harness::nodes::CLUSTER_LIMIT;
use harness::wait::{until_time, within_time};
use harness::{Client, TestServer};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;

use crate::sdks::Sdk;
use crate::workers::processes::Workers;

async fn deploy(workers: &mut Workers, sdk: &Sdk, version: &str, endpoint: &str) -> usize {
    let script = |name| sdk.command(Path::new("../../deploys").join(name));
    let mut command = match sdk.name {
        "python" => script("worker.py"),
        "javascript" => script("worker.mjs"),
        _ => sdk.programs(),
    };
    command
        .args(["java", "go", "dotnet"].contains(&sdk.name).then_some("--deploy"))
        .args([version, endpoint]);
    workers.spawn(command).await
}

fn durahub(server: &TestServer, line: &str) -> Command {
    let mut command = Command::new(harness::binary());
    command
        .args(line.split(' '))
        .args(["--output=json", &format!("--endpoint=http://{}", server.addresses.grpc)]);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    command
}

/// Returns the exit code and the JSON of a command.
async fn finish(child: tokio::process::Child) -> (i32, Value) {
    let output =
        within_time(CLUSTER_LIMIT, "the command ends", child.wait_with_output()).await.unwrap();
    (
        output.status.code().unwrap(),
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}")),
    )
}

async fn run(server: &TestServer, line: &str) -> (i32, Value) {
    finish(durahub(server, line).spawn().unwrap()).await
}

async fn replay(
    server: &TestServer,
    workers: &mut Workers,
    sdk: &Sdk,
    version: &str,
    filter: &str,
) -> (i32, Value) {
    let mut command = durahub(server, &format!("replay --port=0 {filter}")).spawn().unwrap();
    let mut lines = BufReader::new(command.stderr.take().unwrap()).lines();
    lines.next_line().await.unwrap();
    let connection = lines.next_line().await.unwrap().unwrap();
    let endpoint = connection.trim_start_matches("Endpoint=http://").split(';').next().unwrap();
    let worker = deploy(workers, sdk, version, endpoint).await;
    let result = finish(command).await;
    workers.kill(worker);
    result
}

async fn wait_until_validated(client: &Client, id: &str) {
    let has_validated =
        async || harness::history::compact(&client.history(id).await).contains("TaskCompleted");
    until_time(CLUSTER_LIMIT, format!("{id} is validated"), has_validated).await;
}

async fn bad_deploy(sdk: Sdk) {
    sdk.install();
    let server = TestServer::start_with_args(&["--on-nondeterminism=fail"]).await;
    let (client, endpoint) = (server.client(), server.addresses.grpc.to_string());
    let mut workers = Workers::new(&endpoint, None);
    let good = deploy(&mut workers, &sdk, "good", &endpoint).await;
    for (id, name) in [("parent", "parent"), ("held", "order"), ("done", "order")] {
        client.start(id, name, "null").await;
    }
    for id in ["child", "held", "done"] {
        wait_until_validated(&client, id).await;
    }
    client.raise("done", "go", "null").await;
    client.wait_status("done", Completed).await;
    workers.kill(good);

    let (code, report) =
        replay(&server, &mut workers, &sdk, "good", "status:running,completed").await;
    assert_eq!((code, report["fitting"].as_u64()), (0, Some(4)), "{report}");
    let mut versions = vec![
        ("bad", "validate"),
        ("empty", ""),
        ("longer", "the new code calls activity check"),
        ("renamed", "validate"),
    ];
    if ["python", "javascript"].contains(&sdk.name) {
        versions.push((
            "swapped",
            "the new code signals deposit of @account@a where the history signals withdraw",
        ));
    }
    for (version, reason) in versions {
        let (code, report) = replay(&server, &mut workers, &sdk, version, "root:yes").await;
        assert_eq!((code, report["fitting"].as_u64()), (1, Some(1)), "{report}");
        assert_eq!(report["broken"][0]["instanceId"], "held");
        assert!(report["broken"][0]["reason"].as_str().unwrap().contains(reason), "{report}");
    }

    // With the setting `fail`, the child fails. Its error does not hold the parent.
    let bad = deploy(&mut workers, &sdk, "bad", &endpoint).await;
    client.suspend("parent").await;
    client.raise("child", "go", "null").await;
    client.wait_status("child", Failed).await;
    assert_eq!(run(&server, "hub set default --on-nondeterminism hold").await.0, 0);
    client.resume("parent").await;
    client.wait_status("parent", Failed).await;

    client.raise("held", "go", "null").await;
    let is_held =
        async || server.metric(r#"durahub_held_orchestrations{hub="default"}"#).await == 1.0;
    until_time(CLUSTER_LIMIT, "the order is held", is_held).await;
    assert_eq!(client.status("held").await, Running);
    workers.kill(bad);

    deploy(&mut workers, &sdk, "good", &endpoint).await;
    assert_eq!(run(&server, "instance rewind parent").await.0, 0);
    for id in ["held", "parent"] {
        client.wait_status(id, Completed).await;
    }
    assert_eq!(workers.runs(), ["validate"; 3]);
}

/// R4.26, R4.27.
async fn throwing_deploy(sdk: Sdk) {
    sdk.install();
    let server = TestServer::start_with_args(&["--on-nondeterminism=fail"]).await;
    let (client, endpoint) = (server.client(), server.addresses.grpc.to_string());
    let mut workers = Workers::new(&endpoint, None);
    let good = deploy(&mut workers, &sdk, "good", &endpoint).await;
    let ends = [("fails", Failed), ("continues", Completed)];
    for (id, _) in ends {
        client.start(id, "eternal", &format!("\"{id}\"")).await;
        wait_until_validated(&client, id).await;
    }
    workers.kill(good);

    deploy(&mut workers, &sdk, "throws", &endpoint).await;
    for (id, status) in ends {
        client.raise(id, "go", "null").await;
        let state = client.wait(id).await;
        assert_eq!(state.orchestration_status(), status, "{state:?}");
    }
    // The server would have sent a repeated `validate` before `check`.
    let sent = r#"durahub_work_items_sent_total{hub="default",kind="activity"}"#;
    assert_eq!(server.metric(sent).await, 3.0);
    assert_eq!(workers.runs(), ["check", "validate", "validate"]);
}

/// R4.27.
#[tokio::test(flavor = "multi_thread")]
async fn a_step_whose_retry_timeout_has_passed_is_not_held() {
    let server = TestServer::start().await;
    let (client, endpoint) = (server.client(), server.addresses.grpc.to_string());
    assert_eq!(run(&server, "hub set default --on-nondeterminism hold").await.0, 0);
    let mut workers = Workers::new(&endpoint, None);
    deploy(&mut workers, &Sdk::python(), "good", &endpoint).await;
    for id in ["passes", "rewords"] {
        client.start(id, "impatient", "null").await;
    }
    for id in ["passes", "rewords"] {
        client.wait_status(id, Failed).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_deploy_with_python() {
    bad_deploy(Sdk::python()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_deploy_with_javascript() {
    bad_deploy(Sdk::javascript()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_deploy_with_java() {
    bad_deploy(Sdk::java()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_deploy_with_go() {
    bad_deploy(Sdk::go()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn throwing_deploy_repeats_no_step_with_python() {
    throwing_deploy(Sdk::python()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn throwing_deploy_repeats_no_step_with_javascript() {
    throwing_deploy(Sdk::javascript()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn throwing_deploy_repeats_no_step_with_java() {
    throwing_deploy(Sdk::java()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn throwing_deploy_repeats_no_step_with_go() {
    throwing_deploy(Sdk::go()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn throwing_deploy_repeats_no_step_with_dotnet() {
    throwing_deploy(Sdk::dotnet()).await;
}
