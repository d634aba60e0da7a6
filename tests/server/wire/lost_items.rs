//! Work does not wait for a worker that does not have it (R1.43, R3.8, R3.30, R3.49 to R3.51).

use std::process::Command;
use std::time::Duration;

use durahub_proto::wire;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;

use harness::actions::{complete, fail, failure, schedule_task};
use harness::wait::{LIMIT, output};
use harness::worker::Activity;
use harness::{Client, TestServer, Worker, WorkerOptions};

const DOTNET: &str = "grpc-dotnet/2.84.0 (.NET 8.0.22; linux; x64)";

fn direct() -> WorkerOptions {
    WorkerOptions { is_direct: true, ..Default::default() }
}

async fn begin_activity(client: &Client, worker: &mut Worker, id: &str) -> Activity {
    client.start(id, "Order", "").await;
    let turn = worker.next_turn_of(id).await;
    worker.complete_turn(&turn, vec![schedule_task(1, "Charge", "")]).await;
    worker.next_activity().await
}

/// Afterwards the server knows how long the activity takes.
async fn run_order(client: &Client, worker: &mut Worker) {
    let activity = begin_activity(client, worker, "earlier").await;
    worker.complete_activity(&activity, "").await;
    let turn = worker.next_turn().await;
    worker.complete_turn(&turn, vec![complete(2, "")]).await;
}

fn run_command(server: &TestServer, args: &[&str]) -> String {
    let mut command = Command::new(harness::binary());
    command.args(args).arg(format!("--endpoint=http://{}", server.addresses.grpc));
    String::from_utf8(output(&mut command).stdout).unwrap()
}

#[tokio::test]
async fn activity_that_is_lost_with_a_stream_is_sent_again_when_it_is_overdue() {
    let server =
        TestServer::start_with_args(&["--overdue-after=1s", "--redelivery-grace=1h"]).await;
    let (client, options) =
        (server.client(), WorkerOptions { worker_id: Some("w".into()), ..direct() });
    let mut worker = Worker::connect(&client, options).await;
    run_order(&client, &mut worker).await;
    begin_activity(&client, &mut worker, "lost").await;
    worker.reconnect().await.unwrap();
    assert_eq!(worker.next_activity().await.instance(), "lost");
}

#[tokio::test]
async fn instance_get_says_when_an_activity_in_doubt_is_sent_again() {
    let server =
        TestServer::start_with_args(&["--live-worker-grace=150m", "--redelivery-grace=1h"]).await;
    let (client, options) =
        (server.client(), WorkerOptions { worker_id: Some("w".into()), ..direct() });
    let mut worker = Worker::connect(&client, options).await;
    begin_activity(&client, &mut worker, "a").await;
    let describe = || run_command(&server, &["instance", "get", "a"]);
    let before = describe();
    assert!(before.contains("has been executing") && !before.contains("sent again"), "{before}");

    worker.reconnect().await.unwrap();
    harness::wait::until("the doubt shows", async || describe().contains("may have been lost"))
        .await;
    let after = describe();
    assert!(after.contains("it is sent again at 20") && after.contains(", in 2 h"), "{after}");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn dotnet_worker_loses_its_activity_with_its_stream_but_the_provider_does_not() {
    for stream_number in [0, 1] {
        let server = TestServer::start_with_args(&["--redelivery-grace=100ms"]).await;
        let client = server.client().with_user_agent(DOTNET);
        let extensions = wire::GetWorkItemsRequest { stream_number, ..Default::default() };
        let options =
            WorkerOptions { worker_id: Some("w".into()), activities: 9, extensions, ..direct() };
        let mut stopping = Worker::connect(&client, options).await;
        begin_activity(&client, &mut stopping, "a").await;
        let mut other = Worker::connect(&server.client(), direct()).await;
        stopping.drop_stream();
        match stream_number {
            0 => assert_eq!(other.next_activity().await.instance(), "a"),
            _ => other.expect_nothing(Duration::from_secs(1)).await,
        }
    }
}

#[tokio::test]
async fn java_stream_that_nobody_reads_loses_its_activity_and_ends() {
    let server = TestServer::start_with_args(&["--overdue-after=1s"]).await;
    let client = server.client().with_user_agent("grpc-java-netty/1.59.0");
    let mut unread = Worker::connect(&client, direct()).await;
    run_order(&client, &mut unread).await;
    begin_activity(&client, &mut unread, "lost").await;

    let mut second = Worker::connect(&client, direct()).await;
    // The first activity of a Java stream has its token in the place of the instance id.
    let copy = second.next_activity().await;
    let end = unread.next_within(LIMIT).await.expect_err("the stream ends");
    assert_eq!(end.code(), tonic::Code::Unavailable);
    server.wait_for_log("does not answer on the first one").await;
    second.complete_activity(&copy, "paid").await;
    assert_eq!(second.next_turn_of("lost").await.history.result(1), Some(Ok("paid".into())));
}

#[tokio::test]
async fn empty_filter_list_of_a_go_worker_accepts_all_names() {
    let server = TestServer::start().await;
    let client = server.client().with_user_agent("grpc-go/1.83.2");
    let options = WorkerOptions { orchestrations: 9, activities: 9, ..direct() };
    let mut worker = Worker::connect(&client, options.serving(&["Order"], &[])).await;
    client.start("other", "Other", "").await;
    assert_eq!(begin_activity(&client, &mut worker, "a").await.request.name, "Charge");

    let list = run_command(&server, &["worker", "list", "--output=json"]);
    let list: serde_json::Value = serde_json::from_str(&list).unwrap();
    let names = |kind: &str| list["workers"][0][kind].get("names");
    assert_eq!(names("orchestrators"), Some(&serde_json::json!(["Order"])), "{list}");
    assert_eq!(names("activities"), Some(&serde_json::Value::Null), "{list}");
}

fn grpc_failure(code: &str, detail: &str) -> Vec<wire::OrchestratorAction> {
    let failure = wire::TaskFailureDetails {
        error_type: "Grpc.Core.RpcException".into(),
        error_message: format!(r#"Status(StatusCode="{code}", Detail="{detail}")"#),
        ..Default::default()
    };
    let end = Action::CompleteOrchestration(wire::CompleteOrchestrationAction {
        orchestration_status: wire::OrchestrationStatus::Failed.into(),
        failure_details: Some(failure),
        ..Default::default()
    });
    vec![wire::OrchestratorAction { id: 0, orchestrator_action_type: Some(end) }]
}

fn streaming() -> WorkerOptions {
    WorkerOptions {
        capabilities: vec![wire::WorkerCapability::HistoryStreaming],
        ..Default::default()
    }
}

/// Lets the instance "a" wait for its second turn. The history has the size of the input.
async fn prepare_second_turn(server: &TestServer, input_bytes: usize) {
    let client = server.client();
    let mut worker = Worker::connect(&client, streaming()).await;
    client.start("a", "Order", &"x".repeat(input_bytes)).await;
    let turn = worker.next_turn().await;
    worker.complete_turn(&turn, Vec::new()).await;
    drop(worker);
    client.raise("a", "go", "").await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn turn_whose_history_stream_broke_is_sent_again_five_times() {
    let broken = "Error reading next message. IOException: The request was aborted.";
    for (input_bytes, code, detail, turns) in [
        (2000, "Unavailable", "Connection refused", 6),
        (2000, "Internal", broken, 6),
        (2000, "NotFound", "no such customer", 1),
        (1, "Unavailable", broken, 1),
    ] {
        let server =
            TestServer::start_with_args(&["--stream-history-above=1KiB", "--redelivery-grace=0s"])
                .await;
        prepare_second_turn(&server, input_bytes).await;
        for turn_number in 1..=turns {
            // A new worker gets the turn without a pause.
            let mut worker = Worker::connect(&server.client(), streaming()).await;
            let turn = worker.next_turn().await;
            worker.complete_turn(&turn, grpc_failure(code, detail)).await;
            let has_failed = server.client().status("a").await == wire::OrchestrationStatus::Failed;
            assert_eq!(has_failed, turn_number == turns, "{code}, turn {turn_number}");
        }
    }
}

#[tokio::test]
async fn javascript_requests_only_a_history_that_does_not_fit_and_survives_a_broken_request() {
    for (input_bytes, is_streamed) in [(2000, false), (5 << 20, true)] {
        let args = ["--stream-history-above=1KiB", "--redelivery-grace=0s"];
        let server = TestServer::start_with_args(&args).await;
        let client = server.client().with_user_agent("grpc-node-js/1.14.0");
        let mut worker = Worker::connect(&client, streaming().serving(&["Order"], &[])).await;
        client.start("a", "Order", "").await;
        for step in 1..=8 {
            let (turn, input) = (worker.next_turn().await, "x".repeat(input_bytes / 8));
            let action = harness::actions::send_event(step, "nobody", "note", &input);
            worker.complete_turn(&turn, vec![action]).await;
            client.raise("a", "go", "").await;
        }
        let turn = worker.next_turn().await;
        assert_eq!(turn.request.requires_history_streaming, is_streamed);
        let broken = failure("Error", "14 UNAVAILABLE: Connection dropped");
        worker.complete_turn(&turn, vec![fail(0, broken)]).await;
        assert_eq!(client.status("a").await == wire::OrchestrationStatus::Running, is_streamed);
    }
}

#[tokio::test]
async fn stop_of_newer_javascript_or_of_dotnet_framework_frees_the_activities() {
    for user_agent in ["grpc-node-js/1.14.0", "grpc-csharp/2.46.6 grpc-c/24.0.0"] {
        let server = TestServer::start_with_args(&["--redelivery-grace=0s"]).await;
        let client = server.client().with_user_agent(user_agent);
        let options = WorkerOptions { is_direct: true, ..streaming() };
        let mut worker = Worker::connect(&client, options).await;
        begin_activity(&client, &mut worker, "a").await;
        // The client keeps the connection open.
        worker.drop_stream();
        let mut next = Worker::connect(&server.client(), direct()).await;
        assert_eq!(next.next_activity().await.instance(), "a");
    }
}

/// Go 1.0 stops reading its stream while an activity waits for a slot.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn timed_out_run_keeps_its_slot_in_a_go_worker() {
    let server = TestServer::start().await;
    run_command(&server, &["hub", "rule", "default", "--activity=Charge", "--timeout=1s"]);
    let client = server.client().with_user_agent("grpc-go/1.83.2");
    let options = WorkerOptions { orchestrations: 9, activities: 1, ..direct() };
    let mut worker = Worker::connect(&client, options).await;
    let slow = begin_activity(&client, &mut worker, "a").await;
    let turn = worker.next_turn_of("a").await;
    worker.complete_turn(&turn, vec![schedule_task(2, "Refund", "")]).await;
    worker.expect_nothing(Duration::from_millis(500)).await;
    worker.complete_activity(&slow, "late").await;
    assert_eq!(worker.next_activity().await.request.name, "Refund");
}

#[tokio::test]
async fn history_stream_that_breaks_with_the_server_fails_no_orchestration() {
    let args = ["--stream-history-above=1KiB", "--redelivery-grace=0s"];
    let mut server = TestServer::start_with_args(&args).await;
    prepare_second_turn(&server, 2000).await;
    let turn = Worker::connect(&server.client(), streaming()).await.next_turn().await;
    server.kill9();
    server.restart().await;

    let mut worker = Worker::connect(&server.client(), streaming()).await;
    worker.complete_turn(&turn, grpc_failure("Unavailable", "Error starting gRPC call.")).await;
    let again = worker.next_turn().await;
    worker.complete_turn(&again, vec![complete(1, "done")]).await;
    assert_eq!(server.client().output("a").await, "done");
}
