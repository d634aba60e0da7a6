//! Entity locks: a lock ends with its owner, however the owner ends, and no orchestration waits for a free lock.

use std::process::Stdio;
use std::time::Duration;

use durahub_proto::wire;
use durahub_proto::wire::send_entity_message_action::EntityMessageType as Message;

use super::queue::message;
use harness::actions::{complete, continue_as_new, fail, failure, terminated};
use harness::client::expect_ok;
use harness::wait::{LIMIT, until, within_time};
use harness::worker::Turn;
use harness::{Client, TestServer, Worker};

const SET: [&str; 2] = ["@account@a", "@account@b"];

fn lock() -> wire::OrchestratorAction {
    let request = wire::EntityLockRequestedEvent {
        critical_section_id: "always the same".into(),
        lock_set: SET.map(str::to_owned).to_vec(),
        ..Default::default()
    };
    message(1, Message::EntityLockRequested(request))
}

/// The lock owner of each of the two accounts.
async fn lock_owners(client: &Client) -> Vec<Option<String>> {
    let query = wire::EntityQuery { include_transient: true, ..Default::default() };
    let request = wire::QueryEntitiesRequest { query: Some(query) };
    let page = expect_ok("query", client.rpc().query_entities(request).await);
    let owner = |id: &str| {
        let entity = page.entities.iter().find(|entity| entity.instance_id == id)?;
        entity.locked_by.as_ref().map(|by| by.as_str().to_owned())
    };
    SET.map(owner).to_vec()
}

/// Waits until both accounts have this lock owner, or none.
async fn wait_for_owner(client: &Client, owner: Option<&str>) {
    let wanted = vec![owner.map(str::to_owned); 2];
    let have_owner = async || {
        let found = lock_owners(client).await;
        if found == wanted { Ok(()) } else { Err(found) }
    };
    until(format!("the lock owner of both accounts is {owner:?}"), have_owner).await;
}

/// Lets an orchestration lock both accounts. Returns the turn in which it gets the locks.
pub(crate) async fn lock_accounts(client: &Client, worker: &mut Worker, id: &str) -> Turn {
    client.start(id, "O", "").await;
    let turn = worker.next_turn_of(id).await;
    worker.complete_turn(&turn, vec![lock()]).await;
    let turn = worker.next_turn_of(id).await;
    wait_for_owner(client, Some(id)).await;
    turn
}

async fn restart_instance(client: &Client, id: &str) {
    let request = wire::RestartInstanceRequest { instance_id: id.into(), ..Default::default() };
    expect_ok("restart", client.rpc().restart_instance(request).await);
}

/// R5.31: a lock belongs to one generation of its owner. The lock ends in all these cases: the owner ends in any way,
/// is purged or restarted after its end, is replaced by another instance with its id, ends without a worker, or ends
/// after a restart of the server.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "depends on speed")]
async fn lock_ends_with_its_owner() {
    let mut server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;

    let turn = lock_accounts(&client, &mut worker, "completes").await;
    worker.complete_turn(&turn, vec![complete(2, "done")]).await;
    wait_for_owner(&client, None).await;

    let turn = lock_accounts(&client, &mut worker, "fails").await;
    worker.complete_turn(&turn, vec![fail(2, failure("Oops", "no"))]).await;
    wait_for_owner(&client, None).await;
    // A rewind is refused, because the orchestration would assume that it still has its locks (R2.65).
    let rewind = wire::RewindInstanceRequest {
        instance_id: "fails".into(),
        reason: None,
        ..Default::default()
    };
    let refused = client.rpc().rewind_instance(rewind).await.expect_err("is refused");
    assert_eq!(refused.code(), tonic::Code::FailedPrecondition, "{refused}");
    restart_instance(&client, "fails").await;
    let turn = worker.next_turn_of("fails").await;
    worker.complete_turn(&turn, vec![complete(2, "done")]).await;
    wait_for_owner(&client, None).await;

    let turn = lock_accounts(&client, &mut worker, "begins-anew").await;
    worker.complete_turn(&turn, vec![continue_as_new(2, "", Vec::new())]).await;
    wait_for_owner(&client, None).await;
    let turn = worker.next_turn_of("begins-anew").await;
    worker.complete_turn(&turn, vec![complete(2, "done")]).await;

    let turn = lock_accounts(&client, &mut worker, "is-terminated").await;
    client.terminate("is-terminated", "").await;
    worker.complete_turn(&turn, Vec::new()).await;
    let turn = worker.next_turn_of("is-terminated").await;
    worker.complete_turn(&turn, vec![terminated(2, "")]).await;
    wait_for_owner(&client, None).await;
    let one = wire::purge_instances_request::Request::InstanceId("is-terminated".into());
    let purge = wire::PurgeInstancesRequest { request: Some(one), ..Default::default() };
    expect_ok("purge", client.rpc().purge_instances(purge).await);
    wait_for_owner(&client, None).await;

    let old = lock_accounts(&client, &mut worker, "is-replaced").await;
    use wire::OrchestrationStatus::{Running, Terminated};
    let policy = wire::OrchestrationIdReusePolicy {
        replaceable_status: vec![Running.into(), Terminated.into()],
        ..Default::default()
    };
    let start = wire::CreateInstanceRequest {
        instance_id: "is-replaced".into(),
        name: "O".into(),
        orchestration_id_reuse_policy: Some(policy),
        ..Default::default()
    };
    client.start_with(start).await;
    wait_for_owner(&client, None).await;
    // A late completion of the replaced instance changes nothing (R3.54).
    worker.complete_turn(&old, vec![complete(2, "late")]).await;
    let turn = worker.next_turn_of("is-replaced").await;
    worker.complete_turn(&turn, vec![complete(2, "done")]).await;

    // The server is killed while the lock is held. After the restart the owner ends, and the waiting orchestration
    // gets the lock.
    let turn = lock_accounts(&client, &mut worker, "survives").await;
    client.start("waits", "O", "").await;
    let waits = worker.next_turn_of("waits").await;
    worker.complete_turn(&waits, vec![lock()]).await;
    server.restart_same_ports().await;
    wait_for_owner(&client, Some("survives")).await;
    worker.reconnect().await.expect("connects");
    worker.complete_turn(&turn, vec![fail(2, failure("Oops", "no"))]).await;
    wait_for_owner(&client, Some("waits")).await;
    let turn = worker.next_turn_of("waits").await;
    worker.complete_turn(&turn, vec![complete(2, "done")]).await;
    wait_for_owner(&client, None).await;
}

/// R5.42, R5.36: an orchestration waits for a lock only while another one holds it.
///
/// A hundred orchestrations wait for pairs of twenty entities. Each of them holds one entity and waits for the next.
/// In this test no timer fires, no item is abandoned, no lease ends and no leader changes, and the server repeats
/// nothing. Therefore each step depends on one notification. If the server lost a notification, an orchestration and
/// all others behind it would wait forever.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn every_waiting_lock_request_is_notified() {
    let server = TestServer::start().await;
    let url = format!("http://{}", server.addresses.grpc);
    let args = ["bench", "entities", "--instances", "1500", "--timeout", "600", "--endpoint", &url];
    // The metrics of a deleted task hub disappear, so the command must not use a task hub of its own.
    let args = args.into_iter().chain(["--task-hub", "default"]);
    let bench = tokio::process::Command::new(harness::binary())
        .args(args)
        .args(["--output", "json"])
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output();
    // The command itself ends at the time limit in `--timeout`.
    let limit = Duration::from_secs(600) + LIMIT;
    let output = within_time(limit, "the load generator ends", bench).await.expect("runs");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
    let parts: serde_json::Value = serde_json::from_slice(&output.stdout).expect("a report");
    let count = |part: &serde_json::Value| part["count"].as_u64().expect("a count");
    let pairs = parts.as_array().expect("parts").iter().filter(|part| part["unit"] == "pairs");
    assert!(pairs.map(count).sum::<u64>() >= 150, "{parts}");

    let (_, metrics) = server.http_get("/metrics").await.expect("answers");
    let returned =
        metrics.lines().filter(|line| line.starts_with("durahub_work_items_returned_total{"));
    let returned: Vec<_> = returned.filter(|line| !line.ends_with(" 0")).collect();
    assert!(returned.is_empty(), "{returned:?}");
    let log = server.logs();
    assert!(!log.contains("no longer leading") && !log.contains("messages wait"), "{log}");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn no_entity_shows_an_owner_whose_end_a_client_has_seen() {
    let server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    for round in 0..30 {
        let id = format!("transfer-{round}");
        let turn = lock_accounts(&client, &mut worker, &id).await;
        let read = async {
            client.wait(&id).await;
            lock_owners(&client).await
        };
        let (owners, ()) = tokio::join!(read, worker.complete_turn(&turn, vec![complete(2, "")]));
        assert_eq!(owners, [None, None]);
    }
}
