//! `durahub health`, which the image uses as its health check.

use std::process::{Command, Output, Stdio};

use harness::TestServer;
use harness::wait::{output, until};

fn durahub(args: &[&str]) -> Output {
    let mut command = Command::new(harness::binary());
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("DURAHUB_")) {
        command.env_remove(name);
    }
    output(command.args(args))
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
    let directory = tempfile::tempdir().unwrap();
    let log = std::fs::File::create(directory.path().join("log")).unwrap();
    let http = harness::ports::free();
    let mut alone = tokio::process::Command::new(harness::binary())
        .kill_on_drop(true)
        .current_dir(directory.path())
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
