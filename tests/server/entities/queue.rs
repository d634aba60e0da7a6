//! Long queues of entities, batches that fail or are lost, and task hubs that are deleted while entities are busy.

use std::time::Duration;

use durahub_proto::wire;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use durahub_proto::wire::send_entity_message_action::EntityMessageType as Message;
use tokio::task::JoinSet;

use crate::entities::{get, names, ok, signal};
use harness::actions::{action, failure};
use harness::client::expect_ok;
use harness::server::ServerOptions;
use harness::wait::until;
use harness::{Client, TestServer, Worker, WorkerOptions};

/// Number of operations that wait when the worker connects. The server accepts at most 100,000; set
/// `DURAHUB_LONG_QUEUE=100000` to test that.
fn length() -> usize {
    std::env::var("DURAHUB_LONG_QUEUE").map_or(4_000, |n| n.parse().expect("a number"))
}

/// R5.12, R3.42: an entity carries out all waiting operations once and in order, in batches of a limited size. Many
/// clients send signals at the same time. The order of each client is kept.
#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn long_queue_is_processed_in_order() {
    const SENDERS: usize = 40;
    let length = length() / SENDERS * SENDERS;
    // The limit includes one more signal, which the test recognizes by its name.
    let limit = (length + 1).to_string();
    let server = TestServer::start_with_args(&["--max-waiting-events", &limit]).await;
    let client = server.client();
    let request = |id: &str| wire::SignalEntityRequest {
        instance_id: "@a@1".into(),
        name: "single".into(),
        request_id: id.into(),
        ..Default::default()
    };
    expect_ok("the first", client.rpc().signal_entity(request("r1")).await);
    let began = std::time::Instant::now();
    let mut senders = JoinSet::new();
    for sender in 0..SENDERS {
        let client = client.clone();
        senders.spawn(async move {
            for number in 0..length / SENDERS {
                signal(&client, "@a@1", &format!("{sender} {number}")).await;
            }
        });
    }
    while senders.join_next().await.transpose().expect("a sender panicked").is_some() {}
    let sent = began.elapsed();
    let refused = client.rpc().signal_entity(request("r2")).await.expect_err("is full");
    assert_eq!(refused.code(), tonic::Code::ResourceExhausted, "{refused}");
    // The server accepts a repeated signal, because the signal is already in the queue (R5.14).
    expect_ok("a repeat", client.rpc().signal_entity(request("r1")).await);

    let mut worker = Worker::connect(&client, WorkerOptions::default()).await;
    let mut seen = [0; SENDERS];
    let mut done = 0;
    while done <= length {
        let batch = worker.next_entity().await;
        let names = names(&batch);
        assert!(names.len() <= 100, "R3.42");
        for name in names.iter().filter(|name| *name != "single") {
            let (sender, number) = name.split_once(' ').expect("a sender");
            let seen = &mut seen[sender.parse::<usize>().expect("a number")];
            assert_eq!(number, seen.to_string(), "of sender {sender}: twice, lost or out of order");
            *seen += 1;
        }
        done += names.len();
        let state = done.to_string();
        worker.complete_entity(&batch, ok(&vec!["x"; names.len()], &state)).await;
    }
    println!(
        "{length} signals: accepted after {sent:?}, processed after {:?}",
        began.elapsed() - sent
    );
    let entity = get(&client, "@a@1").await.expect("exists");
    assert_eq!(entity.serialized_state, Some((length + 1).to_string().into()));
    assert_eq!(entity.backlog_queue_size, 0);
    worker.expect_nothing(Duration::from_millis(200)).await;
}

/// R3.51: if a worker keeps a batch for five times `limits.entity_lease`, the server sends the batch again. Until
/// then no other worker gets the entity (R3.16).
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn batch_is_sent_again_when_its_lease_ends() {
    let server = TestServer::start_with_args(&["--entity-lease", "1s"]).await;
    let client = server.client();
    signal(&client, "@a@1", "first").await;
    let mut slow = Worker::connect(&client, WorkerOptions::default()).await;
    let batch = slow.next_entity().await;
    let mut other = Worker::connect(&client, WorkerOptions::default()).await;
    slow.expect_nothing(Duration::from_millis(300)).await;
    other.expect_nothing(Duration::from_millis(300)).await;
    let again = tokio::select! {
        batch = slow.next_entity() => batch,
        batch = other.next_entity() => batch,
    };
    assert_eq!(names(&again), ["first"]);
    slow.complete_entity(&batch, ok(&["late"], "late")).await;
    slow.complete_entity(&again, ok(&["1"], "1")).await;
    let state = get(&client, "@a@1").await.expect("exists").serialized_state;
    assert_eq!(state, Some("late".into()), "the first result wins (R3.50)");
}

/// R3.73: after ten failures of the whole batch, the server fails its operations, and the caller gets the reason. The
/// tests in `src/runtime/dispatch/tests/` check that the delay between the attempts grows.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn caller_gets_the_failure_of_a_batch_that_always_fails() {
    let server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("o1", "O", "").await;
    let turn = worker.next_turn().await;
    worker.complete_turn(&turn, vec![call("@a@1", "q1")]).await;
    let broken = || wire::EntityBatchResult {
        failure_details: Some(failure("Oops", "never")),
        ..Default::default()
    };
    let batch = worker.next_entity().await;
    worker.complete_entity(&batch, broken()).await;
    // The first delay ends after a second, but the ninth would last minutes. A restart of the server skips the delay.
    // The engine stores the number of failed attempts. It also counts an attempt that a worker completes with a token
    // from before a restart (R3.48).
    let mut server = server;
    for _ in 0..9 {
        server.restart_same_ports().await;
        worker.reconnect().await.expect("connects");
        let batch = worker.next_entity().await;
        assert_eq!(batch.request.operation_requests.len(), 1, "the batch is sent again");
        worker.complete_entity(&batch, broken()).await;
    }
    let turn = worker.next_turn().await;
    let failed = turn.history.new.iter().find_map(|event| match &event.event_type {
        Some(wire::history_event::EventType::EntityOperationFailed(it)) => Some(it.clone()),
        _ => None,
    });
    let failed = failed.expect("the caller gets the failure");
    assert_eq!(failed.request_id, "q1");
    assert_eq!(failed.failure_details.expect("details").error_message, "never");
    assert!(
        get(&client, "@a@1").await.is_none(),
        "an entity without a state does not exist (R5.7)"
    );
}

fn call(entity: &str, request: &str) -> wire::OrchestratorAction {
    let call = wire::EntityOperationCalledEvent {
        request_id: request.into(),
        operation: "get".into(),
        target_instance_id: Some(entity.into()),
        ..Default::default()
    };
    message(1, Message::EntityOperationCalled(call))
}

pub(crate) fn message(id: i32, message: Message) -> wire::OrchestratorAction {
    let message = wire::SendEntityMessageAction { entity_message_type: Some(message) };
    action(id, Action::SendEntityMessage(message))
}

async fn all(client: &Client) -> Vec<wire::EntityMetadata> {
    let query = wire::EntityQuery { include_transient: true, ..Default::default() };
    let request = wire::QueryEntitiesRequest { query: Some(query) };
    expect_ok("query", client.rpc().query_entities(request).await).entities
}

/// Deleting a task hub also deletes its entities, whatever they are doing: states, waiting and delayed operations, a
/// batch that a worker holds, locks, and waiting lock requests. A new hub with the same name has none of them.
/// `engine/src/tests/lock_simulation` checks that no database row remains.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn deleted_hub_loses_all_data_of_its_entities() {
    let options =
        ServerOptions { task_hubs: vec!["default".into(), "doomed".into()], ..Default::default() };
    let mut server = TestServer::start_with(options).await;
    let client = server.client_in("doomed");
    let later =
        |seconds| Some((std::time::SystemTime::now() + Duration::from_secs(seconds)).into());
    for number in 0..300 {
        let request = wire::SignalEntityRequest {
            instance_id: format!("@a@{}", number % 50),
            name: "add".into(),
            request_id: format!("request-{number}"),
            scheduled_time: if number % 3 == 0 { later(2 + number % 2 * 3600) } else { None },
            ..Default::default()
        };
        expect_ok("signal", client.rpc().signal_entity(request).await);
    }
    let mut worker = Worker::connect(&client, WorkerOptions::default()).await;
    for id in ["holder", "waiter"] {
        client.start(id, "O", "").await;
    }
    let (mut turns, mut batches) = (0, Vec::new());
    while turns < 2 {
        match worker.next().await {
            wire::WorkItem {
                request: Some(wire::work_item::Request::OrchestratorRequest(turn)),
                completion_token,
            } => {
                let lock = wire::EntityLockRequestedEvent {
                    critical_section_id: "s1".into(),
                    lock_set: vec!["@locked@1".into(), "@locked@2".into()],
                    ..Default::default()
                };
                let response = wire::OrchestratorResponse {
                    instance_id: turn.instance_id,
                    completion_token,
                    actions: vec![message(1, Message::EntityLockRequested(lock))],
                    ..Default::default()
                };
                expect_ok("turn", client.rpc().complete_orchestrator_task(response).await);
                turns += 1;
            }
            item => batches.push(item),
        }
    }
    // Some batches are completed, so that their entities have a state. The worker keeps the others.
    for item in batches.split_off(batches.len() / 2) {
        let Some(wire::work_item::Request::EntityRequestV2(batch)) = item.request else { continue };
        let mut result = ok(&vec!["x"; batch.operation_requests.len()], "state");
        result.completion_token = item.completion_token;
        expect_ok("batch", client.rpc().complete_entity_task(result).await);
    }
    let is_locked = async || all(&client).await.iter().any(|entity| entity.locked_by.is_some());
    until("an entity is locked", is_locked).await;

    expect_ok("delete", client.rpc().delete_task_hub(wire::DeleteTaskHubRequest {}).await);
    server.restart_same_ports().await;
    let is_clear = async || server.logs().contains("all rows of the deleted task hub are deleted");
    until("the deleted task hub is clear", is_clear).await;
    let created = wire::CreateTaskHubRequest { recreate_if_exists: false };
    expect_ok("create", client.rpc().create_task_hub(created).await);
    assert_eq!(all(&client).await, []);
    // The test waits until the first delayed signals would have arrived.
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(all(&client).await, [], "no delayed signal of the old hub arrives");
    // The new hub does not know the request ids of the old hub, and no entity is locked.
    let request = wire::SignalEntityRequest {
        instance_id: "@locked@1".into(),
        name: "add".into(),
        request_id: "request-1".into(),
        ..Default::default()
    };
    expect_ok("signal", client.rpc().signal_entity(request).await);
    worker.reconnect().await.expect("connects");
    let batch = worker.next_entity().await;
    assert_eq!((names(&batch), batch.request.entity_state.clone()), (vec!["add".into()], None));
}
