//! The gRPC protocol of clients and workers, tested with the real binary: invalid input, leases, repeated delivery
//! and limits.

mod bad_results;
mod continue_as_new;
mod limit_order;
mod live_workers;
mod long_histories;
mod lost_items;
mod overdue;
mod past_inputs;
mod stated_names;

use std::time::{Duration, Instant};

use durahub_proto::wire;
use harness::actions::{complete, create_timer, schedule_task};
use harness::rest::{forward, message};
use harness::server::http_get;
use harness::wait::{LIMIT, until};
use harness::{TestServer, Worker, WorkerOptions, history};
use serde_json::json;
use tonic::Code;

/// A request that starts an instance.
pub(crate) fn start(id: &str, name: &str) -> wire::CreateInstanceRequest {
    wire::CreateInstanceRequest { instance_id: id.into(), name: name.into(), ..Default::default() }
}

#[tokio::test]
async fn bad_input_is_refused_by_name() {
    let server = TestServer::start_with_args(&["--task-hubs", "default,orders"]).await;
    let client = server.client();

    // R2.3, R2.23: invalid ids. An SDK searches the message for the word "length".
    let refused =
        client.rpc().start_instance(start(&"x".repeat(101), "A")).await.expect_err("too long");
    assert_eq!(refused.code(), Code::InvalidArgument);
    assert!(refused.message().contains("instanceId") && refused.message().contains("length"));
    client.rpc().start_instance(start(&"x".repeat(100), "A")).await.expect("just short enough");
    let refused =
        client.rpc().start_instance(start("@counter@1", "A")).await.expect_err("an entity");
    assert_eq!(refused.code(), Code::InvalidArgument);
    let long = wire::CreateInstanceRequest {
        execution_id: Some("e".repeat(101).into()),
        ..start("executed", "A")
    };
    let refused = client.rpc().start_instance(long).await.expect_err("too long an execution id");
    assert!(refused.message().starts_with("executionId:"), "{refused}");
    let refused = client.rpc().start_instance(start("nameless", "")).await.expect_err("no name");
    assert!(refused.message().starts_with("name:"), "{refused}");

    // R1.8, R1.9, R1.12: task hubs are separate, and every call for an unknown hub fails with `NOT_FOUND`.
    let unknown = server.client_in("nowhere");
    let refused = unknown.rpc().start_instance(start("a", "A")).await.expect_err("unknown hub");
    assert_eq!(refused.code(), Code::NotFound);
    assert!(refused.message().starts_with("Task hub not found: nowhere"), "{refused}");
    let refused = unknown.rpc().get_work_items(wire::GetWorkItemsRequest::default()).await;
    assert_eq!(refused.map(drop).expect_err("unknown hub").code(), Code::NotFound);
    client.start("only-here", "A", "").await;
    assert!(server.client_in("orders").get("only-here").await.is_none());

    // R2.14, R2.22, R2.24, R2.44, R2.49, R2.58, R2.93: calls for existing and for unknown instances.
    let refused = client.rpc().start_instance(start("only-here", "A")).await.expect_err("exists");
    assert_eq!(refused.code(), Code::AlreadyExists);
    assert!(refused.message().contains("orchestration instance already exists"));
    assert!(client.get("nobody").await.is_none());
    let event =
        wire::RaiseEventRequest { instance_id: "nobody".into(), name: "E".into(), input: None };
    assert_eq!(client.rpc().raise_event(event).await.expect_err("unknown").code(), Code::NotFound);
    client.terminate("nobody", "").await;
    assert!(client.history("nobody").await.is_empty());

    // R1.3, R1.4: a call to an unsupported service fails with `UNIMPLEMENTED`.
    let mut sandbox =
        durahub_proto::sandbox::sandbox_activities_client::SandboxActivitiesClient::new(
            client.channel(),
        );
    let refused = sandbox
        .declare_sandbox_worker_profile(durahub_proto::sandbox::SandboxWorkerProfile::default())
        .await;
    assert_eq!(refused.map(drop).expect_err("another service").code(), Code::Unimplemented);
}

/// R1.24, R1.25, R1.26: a message above the size limit is refused with `RESOURCE_EXHAUSTED`, and the text names the
/// limit.
#[tokio::test]
async fn message_above_the_size_limit_is_refused() {
    let server = TestServer::start_with_args(&["--max-payload-bytes", "64MiB"]).await;
    let client = server.client();
    let sized = |id: &str, bytes: usize| wire::CreateInstanceRequest {
        input: Some("x".repeat(bytes).into()),
        ..start(id, "A")
    };
    client
        .rpc()
        .start_instance(sized("large", 5 << 20))
        .await
        .expect("more than any client receives");
    let change = message("PUT /limits/activity/a", json!({ "retryExcept": ["x".repeat(6 << 20)] }));
    let refused = forward(client.channel(), change).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument, "all services decode such a change");
    let read =
        wire::GetInstanceRequest { instance_id: "x".repeat(300 << 10), ..Default::default() };
    let refused = client.rpc().get_instance(read).await.unwrap_err();
    assert!(refused.message().contains("262144 bytes"), "{refused:?}");
    let refused = client
        .rpc()
        .max_encoding_message_size(usize::MAX)
        .start_instance(sized("larger", 65 << 20))
        .await
        .expect_err("too large");
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
    assert!(refused.message().contains("67108864"), "{refused}");
    assert!(client.get("larger").await.is_none());
}

/// R1.25, S1: a message just below the size limit becomes one log entry, which survives a crash.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn message_near_the_size_limit_survives_kill_9() {
    let mut server = TestServer::start_with_args(&["--max-payload-bytes", "64MiB"]).await;
    let client = server.client();
    let request = wire::CreateInstanceRequest {
        input: Some("x".repeat(63 << 20).into()),
        ..start("large", "A")
    };
    client.rpc().start_instance(request).await.expect("below the limit");
    server.kill9();
    server.restart().await;
    let client = server.client();
    let request = wire::GetInstanceRequest { instance_id: "large".into(), ..Default::default() };
    let state = client.rpc().get_instance(request).await.expect("is there").into_inner();
    let state = state.orchestration_state.expect("exists");
    assert_eq!(state.orchestration_status(), wire::OrchestrationStatus::Pending);
    // The whole input is stored. The server refuses to send it, because it exceeds the message size of all clients
    // (R1.23).
    let request =
        wire::GetInstanceRequest { instance_id: "large".into(), get_inputs_and_outputs: true };
    let refused = client.rpc().get_instance(request).await.expect_err("too large to send");
    assert_eq!(refused.code(), Code::ResourceExhausted);
    let size: usize = refused
        .message()
        .split_whitespace()
        .find_map(|word| word.parse().ok())
        .expect("the refusal names the size");
    assert!(size > 63 << 20, "{refused}");
}

/// R3.54, R3.55, R3.61: completions with invalid, unknown or used tokens are answered with OK and change nothing.
#[tokio::test]
async fn completions_with_invalid_tokens_change_nothing() {
    let server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("a1", "Greet", "").await;
    let turn = worker.next_turn().await;
    for token in ["garbage", "AAAA", "id:id:00000000-0000-0000-0000-000000000000"] {
        let response = wire::OrchestratorResponse {
            instance_id: "a1".into(),
            completion_token: token.into(),
            actions: vec![complete(1, "wrong")],
            ..Default::default()
        };
        client.rpc().complete_orchestrator_task(response).await.expect("is OK");
        let result =
            wire::ActivityResponse { completion_token: token.into(), ..Default::default() };
        client.rpc().complete_activity_task(result).await.expect("is OK");
        let back = wire::AbandonOrchestrationTaskRequest { completion_token: token.into() };
        client.rpc().abandon_task_orchestrator_work_item(back).await.expect("is OK");
    }
    worker.complete_turn(&turn, vec![schedule_task(1, "Hello", "")]).await;
    worker.complete_turn(&turn, vec![complete(1, "again")]).await;

    let activity = worker.next_activity().await;
    worker.complete_activity(&activity, "first").await;
    worker.complete_activity(&activity, "second").await;
    let turn = worker.next_turn().await;
    assert_eq!(turn.history.result(1), Some(Ok("first".into())));
    worker.complete_turn(&turn, vec![complete(2, "right")]).await;
    assert_eq!(client.output("a1").await, "right");
    let history = harness::history::compact(&client.history("a1").await);
    assert_eq!(
        history,
        "OrchestratorStarted#-1, ExecutionStarted#0, TaskScheduled#1, OrchestratorStarted#-1, \
         TaskCompleted#-1(1), ExecutionCompleted#2"
    );
}

/// R1.27, R3.31: a work item that exceeds the message size fails only its instance or activity, with a reason. The
/// worker stream stays open.
#[tokio::test]
async fn item_above_the_message_size_fails_only_its_instance() {
    let server = TestServer::start_with_args(&["--max-payload-bytes", "64MiB"]).await;
    let (client, mut worker) = server.client_and_worker().await;
    let large = "x".repeat(5 << 20);
    let request =
        wire::CreateInstanceRequest { input: Some(large.clone().into()), ..start("large", "A") };
    client.rpc().start_instance(request).await.expect("accepted");
    let failed = async || {
        let request =
            wire::GetInstanceRequest { instance_id: "large".into(), ..Default::default() };
        let answer = client.rpc().wait_for_instance_completion(request).await.expect("waits");
        answer.into_inner().orchestration_state
    };
    let failed = until("the instance with the large input ends", failed).await;
    assert_eq!(failed.orchestration_status(), wire::OrchestrationStatus::Failed);

    client.start("a2", "A", "").await;
    let turn = worker.next_turn_of("a2").await;
    worker.complete_turn(&turn, vec![schedule_task(1, "Large", &large)]).await;
    let turn = worker.next_turn_of("a2").await;
    assert_eq!(history::compact(&turn.history.new), "OrchestratorStarted#-1, TaskFailed#-1(1)");
    worker.complete_turn(&turn, vec![complete(2, "")]).await;

    client.start("a3", "A", "").await;
    let turn = worker.next_turn_of("a3").await;
    worker.complete_turn(&turn, vec![complete(1, "the stream is open")]).await;
    assert_eq!(client.output("a3").await, "the stream is open");
}

/// R3.49, R3.61, R3.62, S5: items of a lost stream and abandoned items are sent again with a new token.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn items_are_sent_again_after_disconnect_and_abandon() {
    let server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("a1", "Greet", "").await;
    let abandoned = worker.next_turn().await;
    assert_eq!(worker.pings(), 1, "the first ping comes before the first item (R1.28)");
    let before = Instant::now();
    worker.abandon_turn(&abandoned).await;
    let turn = worker.next_turn().await;
    assert!(before.elapsed() >= Duration::from_secs(1), "an abandoned item waits");
    assert_ne!(abandoned.token, turn.token);
    worker.complete_turn(&turn, vec![schedule_task(1, "Hello", "")]).await;
    worker.complete_turn(&abandoned, vec![complete(1, "too late")]).await;

    let lost = worker.next_activity().await;
    worker.drop_stream();
    worker.reconnect().await.expect("connects again");
    let again = worker.next_activity().await;
    assert_ne!(lost.token, again.token);
    worker.complete_activity(&again, "done").await;
    let turn = worker.next_turn().await;
    worker.complete_turn(&turn, vec![complete(2, "ok")]).await;
    assert_eq!(client.output("a1").await, "ok");
}

/// An activity that ends each of its workers fails after `limits.max_deliveries`. The server still knows the lost
/// deliveries after a restart.
#[tokio::test]
async fn activity_that_ends_its_workers_fails_after_the_maximum_number_of_deliveries() {
    let args = ["--max-deliveries=3", "--redelivery-grace=100ms"];
    let mut server = TestServer::start_with_args(&args).await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("a1", "Greet", "").await;
    let turn = worker.next_turn().await;
    worker.complete_turn(&turn, vec![schedule_task(1, "Crash", "")]).await;
    for _ in 0..2 {
        worker.next_activity().await;
        worker.reconnect().await.expect("connects again");
    }
    worker.next_activity().await;
    // The server does not know whether this delivery is lost, so it does not count.
    server.kill9();
    server.restart_same_ports().await;
    let mut worker = Worker::connect(&client, WorkerOptions::default()).await;
    worker.next_activity().await;
    worker.reconnect().await.expect("connects again");

    let turn = worker.next_turn().await;
    let failed = turn.history.new.iter().find_map(|event| match &event.event_type {
        Some(wire::history_event::EventType::TaskFailed(it)) => it.failure_details.clone(),
        _ => None,
    });
    let failure = failed.expect("the activity failed");
    assert!(failure.is_non_retriable, "another attempt would end more workers");
    for part in ["activity Crash", "3 times", "limits.max_deliveries"] {
        assert!(failure.error_message.contains(part), "{}", failure.error_message);
    }
}

/// R3.48, R3.56, S1: after a crash, tokens are still valid, and no acknowledged data is lost.
#[tokio::test]
async fn tokens_and_timers_survive_kill_9() {
    let mut server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("a1", "Greet", "").await;
    let turn = worker.next_turn().await;
    let actions = vec![schedule_task(1, "Hello", ""), create_timer(2, Duration::from_millis(200))];
    worker.complete_turn(&turn, actions).await;
    let activity = worker.next_activity().await;

    server.kill9();
    server.restart_same_ports().await;
    worker.complete_activity(&activity, "from before").await;
    let _ = worker.reconnect().await;
    let mut history = String::new();
    while !(history.contains("TaskCompleted") && history.contains("TimerFired")) {
        let turn = worker.next_turn_of("a1").await;
        history = turn.history.compact();
        let ends = history.contains("TaskCompleted") && history.contains("TimerFired");
        let actions = if ends { vec![complete(3, "ok")] } else { Vec::new() };
        worker.complete_turn(&turn, actions).await;
    }
    assert_eq!(client.output("a1").await, "ok");
}

/// R3.8, R3.11: an item that matches no worker's filter waits for a worker that accepts it.
#[tokio::test]
async fn items_wait_for_a_worker_with_a_matching_filter() {
    let server = TestServer::start().await;
    let client = server.client();
    let mut other =
        Worker::connect(&client, WorkerOptions::default().serving(&["Other"], &[])).await;
    client.start("a1", "Wanted", "").await;
    other.expect_nothing(Duration::from_millis(500)).await;
    assert_eq!(client.status("a1").await, wire::OrchestrationStatus::Pending);
    let mut fits =
        Worker::connect(&client, WorkerOptions::default().serving(&["wanted"], &[])).await;
    let turn = fits.next_turn().await;
    fits.complete_turn(&turn, vec![complete(1, "ok")]).await;
    assert_eq!(client.output("a1").await, "ok");
}

/// R1.40, R1.41: a stopping node waits for the completions of running items. Then it ends the worker streams with
/// `UNAVAILABLE`.
#[tokio::test]
async fn stopping_node_waits_for_work_and_ends_streams_with_unavailable() {
    let mut server = TestServer::start_with_args(&["--drain-timeout=5m"]).await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("a1", "Greet", "").await;
    let turn = worker.next_turn().await;
    server.signal("TERM");
    server.wait_for_log("draining").await;
    worker.expect_nothing(Duration::from_millis(300)).await;
    worker.complete_turn(&turn, vec![complete(1, "in time")]).await;
    let ended = worker.next_within(LIMIT).await.expect_err("the worker's stream ends");
    let status = server.ended().await;
    assert!(status.success(), "{status}");
    assert_eq!(ended.code(), Code::Unavailable);
    server.restart().await;
    assert_eq!(server.client().output("a1").await, "in time");
}

/// R1.41: a worker that connects to a draining node gets no items. They wait in the database.
#[tokio::test]
async fn draining_node_sends_no_items_to_new_streams() {
    let mut server = TestServer::start().await;
    let client = server.client();
    let mut busy = Worker::connect(&client, WorkerOptions::default()).await;
    client.start("held", "Greet", "").await;
    let held = busy.next_turn().await;
    let http = server.addresses.http;
    let (status, ()) = tokio::join!(server.terminate(), async {
        // The node reports that it drains when it no longer sends items.
        let drains =
            async || http_get(http, "/readyz").await.expect("answers while it drains").0 != 200;
        until("the server reports that it drains", drains).await;
        client.start("probe", "Greet", "").await;
        let mut late = Worker::connect(&client, WorkerOptions::default()).await;
        late.expect_nothing(Duration::from_millis(700)).await;
        busy.complete_turn(&held, vec![complete(1, "in time")]).await;
    });
    assert!(status.success(), "{status}");
    server.restart().await;
    let client = server.client();
    assert_eq!(client.output("held").await, "in time");
    let mut worker = Worker::connect(&client, WorkerOptions::default()).await;
    let turn = worker.next_turn_of("probe").await;
    worker.complete_turn(&turn, vec![complete(1, "later")]).await;
    assert_eq!(client.output("probe").await, "later");
}
