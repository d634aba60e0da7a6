//! Clients can create and delete task hubs (R2.97).

use durahub_proto::wire;
use tonic::Code;

use crate::reading::lists::ids;
use harness::actions::complete;
use harness::client::expect_ok;
use harness::wait::{LIMIT, until, within};
use harness::{Client, TestServer, Worker, WorkerOptions};

async fn create(client: &Client, recreate_if_exists: bool) {
    let request = wire::CreateTaskHubRequest { recreate_if_exists };
    expect_ok("create a hub", client.rpc().create_task_hub(request).await);
}

async fn delete(client: &Client) {
    expect_ok("delete a hub", client.rpc().delete_task_hub(wire::DeleteTaskHubRequest {}).await);
}

async fn check_unknown(client: &Client) {
    let request = wire::GetInstanceRequest { instance_id: "a".into(), ..Default::default() };
    let refused = client.rpc().get_instance(request).await.expect_err("no such hub");
    assert_eq!(refused.code(), Code::NotFound, "{refused}");
    assert!(refused.message().starts_with("Task hub not found: orders"), "{refused}");
}

#[tokio::test]
async fn hubs_can_be_created_and_deleted() {
    let server =
        TestServer::start_with_args(&["--log-level=info,durahub_api::instances::waits=debug"])
            .await;
    let client = server.client_in("orders");
    check_unknown(&client).await;
    create(&client, false).await;
    client.start("a", "A", "").await;
    create(&client, false).await;
    assert!(client.get("a").await.is_some(), "creating an existing hub keeps its instances");

    // When a hub is deleted, the streams of its workers end. They can connect to a new hub with the same name.
    let mut worker = Worker::connect(&client, WorkerOptions::default()).await;
    let old = worker.next_turn().await;
    let waiting = tokio::spawn({
        let client = client.clone();
        let request = wire::GetInstanceRequest { instance_id: "a".into(), ..Default::default() };
        async move { client.rpc().wait_for_instance_completion(request).await }
    });
    // The call must wait for an existing instance before the hub is deleted.
    server.wait_for_log("a call waits").await;
    create(&client, true).await;
    let answer = within("the waiting call returns", waiting).await;
    let answer = expect_ok("wait", answer.expect("no panic"));
    assert!(!answer.exists, "{answer:?} (R2.37)");
    assert!(client.get("a").await.is_none());
    let ended = worker.next_within(LIMIT).await;
    let ended = ended.expect_err("the stream of a deleted hub ends");
    assert_eq!(ended.code(), Code::Unavailable, "{ended} (R1.40)");
    worker.complete_turn(&old, vec![complete(1, "too late")]).await;
    client.start("a", "A", "").await;
    worker.reconnect().await.expect("connects again");
    let turn = worker.next_turn().await;
    worker.complete_turn(&turn, vec![complete(1, "new")]).await;
    assert_eq!(client.output("a").await, "new");

    delete(&client).await;
    check_unknown(&client).await;
    delete(&client).await;
    create(&client, false).await;
    assert!(ids(&client, wire::InstanceQuery::default()).await.is_empty());

    let bad = server.client_in("no such name!");
    let request = wire::CreateTaskHubRequest::default();
    let refused = bad.rpc().create_task_hub(request).await.expect_err("a bad name");
    assert_eq!(refused.code(), Code::InvalidArgument);
    assert!(refused.message().starts_with("taskhub:"), "{refused}");
}

/// The server continues to remove a deleted hub after a restart. Meanwhile a new hub can use the name.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn deletion_of_a_hub_survives_kill_9() {
    let mut server = TestServer::start().await;
    let client = server.client_in("orders");
    create(&client, false).await;
    for n in 0..400 {
        client.start(&format!("i-{n}"), "A", "").await;
    }
    delete(&client).await;
    server.kill9();
    server.restart_same_ports().await;
    check_unknown(&client).await;
    create(&client, false).await;
    client.start("i-7", "A", "new").await;
    // The message is in the log of the current process, or in the log of the last one.
    let is_clear = async || server.logs().contains("all rows of the deleted task hub are deleted");
    until("the deleted task hub is clear", is_clear).await;
    assert_eq!(ids(&client, wire::InstanceQuery::default()).await, ["i-7"]);
    let state = client.get("i-7").await.expect("exists");
    assert_eq!(state.input, Some("new".into()));
}

#[tokio::test]
async fn calls_that_change_hubs_can_be_disabled() {
    let server = TestServer::start_with_args(&["--task-hub-calls=false"]).await;
    let client = server.client();
    client.start("a", "A", "").await;
    let request = wire::CreateTaskHubRequest { recreate_if_exists: true };
    let refused = client.rpc().create_task_hub(request).await.expect_err("off");
    assert_eq!(refused.code(), Code::PermissionDenied);
    let refused =
        client.rpc().delete_task_hub(wire::DeleteTaskHubRequest {}).await.expect_err("off");
    assert_eq!(refused.code(), Code::PermissionDenied);
    assert!(refused.message().contains("--task-hub-calls"), "{refused}");
    assert!(client.get("a").await.is_some());
}
