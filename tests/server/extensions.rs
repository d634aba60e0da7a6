//! Durahub's extensions of the protocol (contract section 10).

use std::time::Duration;

use durahub_proto::wire;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::operation_action::OperationActionType;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use durahub_proto::wire::send_entity_message_action::EntityMessageType as Message;
use harness::actions::{action, complete, continue_as_new, schedule_task, start_child};
use harness::client::expect_ok;
use harness::rest::Request;
use harness::worker::Entity;
use harness::{Client, TestServer, Worker, WorkerOptions};
use prost::Message as _;
use serde_json::json;
use tonic::Code;

async fn connect(client: &Client, extensions: wire::GetWorkItemsRequest) -> Worker {
    let options = WorkerOptions { worker_id: Some("w".into()), extensions, ..Default::default() };
    Worker::connect(client, options).await
}

/// R10.1
#[tokio::test]
async fn hello_announces_the_extensions_and_the_limits() {
    let server = TestServer::start_with_args(&["--max-instance-id-length", "256"]).await;
    let response = server.client().rpc().hello(()).await.unwrap();
    let header = |name| response.metadata().get(name).unwrap().to_str().unwrap();
    assert_eq!(header("durahub-extensions"), "1");
    assert_eq!(header("durahub-max-payload-bytes"), "1048576");
    assert_eq!(header("durahub-max-instance-id-length"), "256");
}

fn note_of(batch: &Entity) -> String {
    let event = wire::HistoryEvent::decode(batch.request.operation_requests[0].clone()).unwrap();
    match event.event_type {
        Some(EventType::EntityOperationSignaled(it)) => it.note,
        Some(EventType::EntityOperationCalled(it)) => it.note,
        other => panic!("not an operation: {other:?}"),
    }
}

/// R10.2
#[tokio::test]
async fn note_of_an_operation_reaches_the_entity_and_the_history() {
    let server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    let signal = |note: String| wire::SignalEntityRequest {
        instance_id: "@a@1".into(),
        name: "Add".into(),
        note,
        ..Default::default()
    };
    let refusal = client.rpc().signal_entity(signal("n".repeat(5000))).await.unwrap_err();
    assert_eq!(refusal.code(), Code::InvalidArgument, "{refusal}");
    expect_ok("signal", client.rpc().signal_entity(signal("of a client".into())).await);
    let batch = worker.next_entity().await;
    assert_eq!(note_of(&batch), "of a client");

    let (instance_id, note) = ("@a@2".into(), "of an entity".into());
    let forward = wire::SendSignalAction { instance_id, note, ..Default::default() };
    let operation_action_type = Some(OperationActionType::SendSignal(forward));
    let result = wire::EntityBatchResult {
        results: vec![Default::default()],
        actions: vec![wire::OperationAction { id: 0, operation_action_type }],
        ..Default::default()
    };
    worker.complete_entity(&batch, result).await;
    assert_eq!(note_of(&worker.next_entity().await), "of an entity");

    client.start("o1", "O", "").await;
    let call = wire::EntityOperationCalledEvent {
        target_instance_id: Some("@a@3".into()),
        note: "of an orchestration".into(),
        ..Default::default()
    };
    let entity_message_type = Some(Message::EntityOperationCalled(call.clone()));
    let send = Action::SendEntityMessage(wire::SendEntityMessageAction { entity_message_type });
    let turn = worker.next_turn().await;
    worker.complete_turn(&turn, vec![action(1, send)]).await;
    assert_eq!(note_of(&worker.next_entity().await), "of an orchestration");
    let stored = client.history("o1").await.pop().unwrap().event_type;
    assert_eq!(stored, Some(EventType::EntityOperationCalled(call)));
}

/// R10.3
#[tokio::test]
async fn large_item_goes_to_the_worker_that_accepts_it() {
    let server = TestServer::start_with_args(&["--max-payload-bytes", "8MiB"]).await;
    let client = server.client();
    let options = WorkerOptions::default().serving(&["O"], &["A"]);
    let mut small = Worker::connect(&client, options).await;
    let request = wire::GetWorkItemsRequest {
        max_receive_bytes: 16 << 20,
        work_item_filters: WorkerOptions::default().serving(&[], &["A"]).filters,
        ..Default::default()
    };
    let mut rpc = client.rpc().max_decoding_message_size(16 << 20);
    let mut large = rpc.get_work_items(request).await.unwrap().into_inner();

    client.start("o1", "O", "").await;
    let (turn, input) = (small.next_turn().await, "x".repeat(5 << 20));
    let activities = (1..=2).map(|id| schedule_task(id, "A", &input)).collect();
    small.complete_turn(&turn, activities).await;
    let mut inputs = Vec::new();
    while inputs.len() < 2 {
        let item = harness::wait::within("a large item", large.message()).await.unwrap().unwrap();
        if let Some(wire::work_item::Request::ActivityRequest(activity)) = item.request {
            inputs.push(activity.input.unwrap().len());
        }
    }
    assert_eq!(inputs, [5 << 20; 2]);
}

/// R10.4
#[tokio::test]
async fn activity_has_the_tags_of_its_orchestration_on_request() {
    let server = TestServer::start().await;
    let client = server.client();
    for (id, wants_orchestration_tags) in [("o1", false), ("o2", true)] {
        let client = client.on_own_connection();
        let request = wire::GetWorkItemsRequest { wants_orchestration_tags, ..Default::default() };
        let mut worker = connect(&client, request).await;
        let tags = [("tenant".to_owned(), "a".to_owned())].into();
        let (instance_id, name) = (id.into(), "O".into());
        client
            .start_with(wire::CreateInstanceRequest {
                instance_id,
                name,
                tags,
                ..Default::default()
            })
            .await;
        let turn = worker.next_turn().await;
        worker.complete_turn(&turn, vec![schedule_task(1, "A", ""), complete(2, "")]).await;
        let activity = worker.next_activity().await;
        let tenant = activity.request.orchestration_tags.get("tenant").map(String::as_str);
        assert_eq!(tenant, wants_orchestration_tags.then_some("a"));
        worker.complete_activity(&activity, "").await;
    }
}

/// R10.5. The first stream stays open, as after a connection that breaks without a sign.
#[tokio::test]
async fn new_stream_gets_only_the_items_that_its_worker_does_not_hold() {
    let server = TestServer::start().await;
    let client = server.client();
    let stream = |stream_number, held_tokens| wire::GetWorkItemsRequest {
        stream_number,
        held_tokens,
        ..Default::default()
    };
    let mut first = connect(&client, stream(1, Vec::new())).await;
    client.start("o1", "O", "").await;
    let turn = first.next_turn().await;
    first.complete_turn(&turn, vec![schedule_task(1, "A", ""), schedule_task(2, "B", "")]).await;
    let (held, lost) = (first.next_activity().await, first.next_activity().await);

    let mut second = connect(&client, stream(2, vec![held.token.clone()])).await;
    assert_eq!(second.next_activity().await.request, lost.request);
    second.expect_nothing(Duration::from_millis(300)).await;
    second.complete_activity(&held, "done").await;
    assert_eq!(second.next_turn().await.request.instance_id, "o1");
}

/// R10.5
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "depends on speed")]
async fn listed_activity_gets_its_lease_and_its_permit_back_after_a_restart() {
    expect_lease_and_permit_after(async |server, _| {
        server.kill9();
        server.restart().await;
    })
    .await;
}

/// R10.5
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "depends on speed")]
async fn listed_activity_gets_its_lease_and_its_permit_back_after_they_have_expired() {
    expect_lease_and_permit_after(async |server, worker| {
        worker.drop_stream();
        server.wait_for_log("lease expired").await;
    })
    .await;
}

/// Limits the name `A`. A permit without a lease ends after three seconds.
async fn allow_one_at_a_time(server: &TestServer, kind: &str) {
    let limit = json!({ "concurrent": 1, "graceMilliseconds": 3000 });
    let request = Request::new(&format!("PUT /limits/{kind}/A"), limit);
    assert_eq!(request.send(server.addresses.http).await.status, 204);
}

async fn expect_lease_and_permit_after(outage: impl AsyncFnOnce(&mut TestServer, &mut Worker)) {
    let mut server =
        TestServer::start_with_args(&["--redelivery-grace=1s", "--live-worker-grace=0s"]).await;
    allow_one_at_a_time(&server, "activity").await;
    let (client, mut first) = server.client_and_worker().await;
    client.start("o1", "O", "").await;
    let turn = first.next_turn().await;
    first.complete_turn(&turn, vec![schedule_task(1, "A", ""), schedule_task(2, "A", "")]).await;
    let held = first.next_activity().await;
    outage(&mut server, &mut first).await;

    let held_tokens = vec![held.token.clone()];
    let stream = wire::GetWorkItemsRequest { stream_number: 2, held_tokens, ..Default::default() };
    let mut second = connect(&server.client(), stream).await;
    second.expect_nothing(Duration::from_secs(4)).await;
    second.complete_activity(&held, "done").await;
    let next = [second.next().await, second.next().await].map(|it| it.request);
    assert!(next.iter().any(|it| matches!(it, Some(wire::work_item::Request::ActivityRequest(_)))));
}

/// R10.5
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "depends on speed")]
async fn listed_batch_gets_its_permit_back_after_a_restart() {
    let mut server = TestServer::start().await;
    allow_one_at_a_time(&server, "entity").await;
    let (client, mut first) = server.client_and_worker().await;
    for id in ["@a@1", "@a@2"] {
        let (instance_id, name) = (id.into(), "Add".into());
        let signal = wire::SignalEntityRequest { instance_id, name, ..Default::default() };
        expect_ok("signal", client.rpc().signal_entity(signal).await);
    }
    let held = first.next_entity().await;
    server.kill9();
    server.restart().await;

    let held_tokens = vec![held.token.clone()];
    let stream = wire::GetWorkItemsRequest { stream_number: 2, held_tokens, ..Default::default() };
    let mut second = connect(&server.client(), stream).await;
    second.expect_nothing(Duration::from_secs(4)).await;
    let result =
        wire::EntityBatchResult { results: vec![Default::default()], ..Default::default() };
    second.complete_entity(&held, result).await;
    assert_ne!(second.next_entity().await.request.instance_id, held.request.instance_id);
}

/// R10.5. The worker has made its list before it sent the result.
#[tokio::test]
async fn listed_batch_that_is_committed_does_not_block_its_entity() {
    let mut server = TestServer::start().await;
    let (client, mut first) = server.client_and_worker().await;
    let signal = |note: &str| wire::SignalEntityRequest {
        instance_id: "@a@1".into(),
        note: note.into(),
        ..Default::default()
    };
    let without_name = client.rpc().signal_entity(signal("")).await.unwrap_err();
    assert_eq!(without_name.code(), Code::InvalidArgument);
    expect_ok("signal", client.rpc().signal_entity(signal("first")).await);
    let batch = first.next_entity().await;
    let result =
        wire::EntityBatchResult { results: vec![Default::default()], ..Default::default() };
    first.complete_entity(&batch, result).await;
    server.kill9();
    server.restart().await;

    let client = server.client();
    expect_ok("signal", client.rpc().signal_entity(signal("second")).await);
    let stream = wire::GetWorkItemsRequest {
        stream_number: 2,
        held_tokens: vec![batch.token],
        renews_held_tokens: true,
        ..Default::default()
    };
    assert_eq!(note_of(&connect(&client, stream).await.next_entity().await), "second");
}

/// R10.12, R10.13
#[tokio::test]
async fn purge_waits_for_a_termination_only_on_request() {
    let server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    let purge = async |waits_for_termination| {
        let request = Some(wire::purge_instances_request::Request::InstanceId("o1".into()));
        let request =
            wire::PurgeInstancesRequest { request, waits_for_termination, ..Default::default() };
        expect_ok("purge", client.rpc().purge_instances(request).await).deleted_instance_count
    };
    client.start("o1", "O", "").await;
    let turn = worker.next_turn().await;
    worker.complete_turn(&turn, Vec::new()).await;
    let suspend = wire::SuspendRequest { instance_id: "o1".into(), reason: Some("audit".into()) };
    expect_ok("suspend", client.rpc().suspend_instance(suspend).await);
    assert_eq!(purge(true).await, 0);
    let state = client.get("o1").await.unwrap();
    assert_eq!((state.output, state.suspension_reason), (None, Some("audit".into())));

    client.terminate("o1", "").await;
    let turn = worker.next_turn().await;
    assert_eq!(purge(false).await, 0);
    let end_later = async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        worker.complete_turn(&turn, Vec::new()).await;
    };
    assert_eq!(tokio::join!(purge(true), end_later).0, 1);
}

/// R10.6
#[tokio::test]
async fn repeated_start_changes_nothing() {
    let server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    let start = |execution: &str| wire::CreateInstanceRequest {
        instance_id: "o1".into(),
        name: "O".into(),
        execution_id: Some(execution.into()),
        ..Default::default()
    };
    client.start_with(start("first")).await;
    client.start_with(start("first")).await;
    let turn = worker.next_turn().await;
    worker.complete_turn(&turn, vec![continue_as_new(1, "", Vec::new())]).await;
    client.start_with(start("first")).await;
    let refusal = client.rpc().start_instance(start("second")).await.unwrap_err();
    assert_eq!(refusal.code(), Code::AlreadyExists);

    let turn = worker.next_turn().await;
    worker.complete_turn(&turn, vec![complete(1, "done")]).await;
    client.start_with(start("first")).await;
    assert_eq!(client.status("o1").await, wire::OrchestrationStatus::Completed);
    client.start_with(start("second")).await;
    assert_eq!(client.status("o1").await, wire::OrchestrationStatus::Pending);
}

#[tokio::test]
async fn error_for_a_long_id_names_the_setting() {
    let server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    let (id, setting) = ("i".repeat(101), "the limit is 100 (limits.max_instance_id_length)");
    let start = wire::CreateInstanceRequest { instance_id: id.clone(), ..Default::default() };
    let refusal = client.rpc().start_instance(start).await.unwrap_err();
    assert!(refusal.message().contains(setting), "{refusal}");

    client.start("o1", "O", "").await;
    let turn = worker.next_turn().await;
    worker.complete_turn(&turn, vec![start_child(1, &id, "C", "")]).await;
    let turn = worker.next_turn().await;
    let event = wire::HistoryEvent::decode(turn.request.new_events[1].clone()).unwrap();
    assert!(format!("{event:?}").contains(setting), "{event:?}");
}
