//! Retention: ended instances are removed after the retention time of their task hub.

use durahub_proto::wire;

use crate::reading::lists::{ids, program};
use harness::actions::{complete, start_child};
use harness::server::ServerOptions;
use harness::wait::{output, until};
use harness::{Client, Program, TestServer, WorkerOptions};

/// Sets the retention of a task hub with the command line, as operators do.
async fn set(server: &TestServer, hub: &str, times: &[&str]) {
    let endpoint = format!("http://{}", server.addresses.grpc);
    let mut command = std::process::Command::new(harness::binary());
    command.args(["hub", "--endpoint", &endpoint, "retention", hub]).args(times);
    let output = output(&mut command);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

async fn all(client: &Client) -> Vec<String> {
    let mut ids = ids(client, wire::InstanceQuery::default()).await;
    ids.sort();
    ids
}

/// Waits until exactly these instances remain.
async fn wait_for_remaining(client: &Client, expected: &[&str]) {
    let found = async || {
        let found = all(client).await;
        for kept in expected {
            assert!(found.iter().any(|id| id == kept), "{kept} was removed: {found:?}");
        }
        if found == expected { Ok(()) } else { Err(found) }
    };
    until(format!("only {expected:?} remain"), found).await;
}

async fn removed(server: &TestServer, hub: &str) -> u64 {
    let (_, text) = server.http_get("/metrics").await.expect("answers");
    let series = format!("durahub_instances_removed_total{{hub=\"{hub}\"}} ");
    let value = text.lines().find_map(|line| line.strip_prefix(&series));
    value.map_or(0, |value| value.parse().expect("a number"))
}

/// The orchestration `Leave` ends while its child waits for an event. The others are those of `program`.
fn trees() -> Program {
    program().orchestrator("Leave", |history| {
        let child = format!("{}-child", history.input());
        vec![start_child(1, &child, "End", "wait"), complete(2, "left")]
    })
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "depends on speed")]
async fn retention_removes_instances_by_status_and_age() {
    // The configured retention applies to hubs without their own one. It removes terminated instances.
    let args = ["--retention-terminated", "1s"].map(String::from).into();
    let task_hubs = vec!["default".into(), "orders".into()];
    let mut server =
        TestServer::start_with(ServerOptions { args, task_hubs, ..Default::default() }).await;
    let (orders, other) = (server.client_in("orders"), server.client_in("default"));
    let _workers = [&orders, &other].map(|hub| trees().run(hub, WorkerOptions::default()));
    for client in [&orders, &other] {
        for (id, input) in [("done", "ok"), ("failed", "fail"), ("runs", "wait"), ("ended", "wait")]
        {
            client.start(id, "End", input).await;
        }
        client.start("parent", "Leave", "parent").await;
        client.terminate("ended", "enough").await;
        for id in ["done", "failed", "ended", "parent"] {
            client.wait(id).await;
        }
        client.wait_started("runs").await;
        client.wait_started("parent-child").await;
    }
    // Only terminated instances are removed so far.
    wait_for_remaining(&orders, &["done", "failed", "parent", "parent-child", "runs"]).await;
    wait_for_remaining(&other, &["done", "failed", "parent", "parent-child", "runs"]).await;

    // The retention of this hub now removes completed instances. A parent stays while its child still runs.
    set(&server, "orders", &["--completed", "1s", "--failed", "off"]).await;
    wait_for_remaining(&orders, &["failed", "parent", "parent-child", "runs"]).await;
    assert_eq!(removed(&server, "orders").await, 2);
    assert_eq!(removed(&server, "default").await, 1);
    server.wait_for_log("removed by retention").await;

    // After a restart, retention continues with the same settings.
    server.kill9();
    server.restart_same_ports().await;
    orders.start("done", "End", "again").await;
    orders.wait("done").await;
    wait_for_remaining(&orders, &["failed", "parent", "parent-child", "runs"]).await;
    // When the child has ended, the parent is removed as well.
    orders.raise("parent-child", "go", "").await;
    wait_for_remaining(&orders, &["failed", "runs"]).await;
    wait_for_remaining(&other, &["done", "failed", "parent", "parent-child", "runs"]).await;
    set(&server, "orders", &["--failed", "1s"]).await;
    wait_for_remaining(&orders, &["runs"]).await;
    assert!(orders.history("failed").await.is_empty(), "its history is removed");
}
