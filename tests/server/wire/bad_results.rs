//! A result that the server cannot use fails its own work item, at once and with a reason (R1.25, R3.55).

use durahub_proto::wire;
use prost::Message as _;
use prost::bytes::Bytes;
use tonic::codegen::http::uri::PathAndQuery;

use harness::actions::{complete, failure, schedule_task};
use harness::worker::Turn;
use harness::{TestServer, Worker, WorkerOptions};

fn task_failure(turn: &Turn) -> wire::TaskFailureDetails {
    let failed = turn.history.new.iter().find_map(|event| match &event.event_type {
        Some(wire::history_event::EventType::TaskFailed(it)) => it.failure_details.clone(),
        _ => None,
    });
    failed.expect("the activity has failed")
}

async fn worker_with_turn(server: &TestServer) -> (Worker, Turn) {
    let mut worker = Worker::connect(&server.client(), WorkerOptions::default()).await;
    server.client().start("a", "Order", "").await;
    let turn = worker.next_turn().await;
    (worker, turn)
}

#[tokio::test]
async fn completion_above_the_message_limit_fails_its_item() {
    let server = TestServer::start_with_args(&["--max-message-bytes=2MiB"]).await;
    let (mut worker, turn) = worker_with_turn(&server).await;
    worker.complete_turn(&turn, vec![schedule_task(1, "Export", "")]).await;
    let activity = worker.next_activity().await;
    worker.complete_activity(&activity, &"x".repeat(3 << 20)).await;
    let turn = worker.next_turn().await;
    assert!(task_failure(&turn).error_message.contains("limits.max_message_bytes"));

    let input = "x".repeat(900_000);
    worker.complete_turn(&turn, (2..9).map(|id| schedule_task(id, "Part", &input)).collect()).await;
    let failure = server.client().wait("a").await.failure_details.expect("has failed");
    assert!(failure.error_message.contains("limits.max_message_bytes"), "{failure:?}");
    server.wait_for_log("a work item fails, because its result cannot be used").await;
}

#[tokio::test]
async fn completion_with_other_field_types_fails_its_item() {
    #[derive(prost::Message)]
    struct OtherResponse {
        #[prost(string, tag = "4")]
        token: String,
        #[prost(bytes = "bytes", tag = "7")]
        other: Bytes,
    }
    let server = TestServer::start().await;
    let (_worker, turn) = worker_with_turn(&server).await;
    let response = OtherResponse { token: turn.token, other: "text".into() };
    assert!(wire::OrchestratorResponse::decode(response.encode_to_vec().as_slice()).is_err());
    let mut grpc = tonic::client::Grpc::new(server.client().channel());
    grpc.ready().await.unwrap();
    let path = PathAndQuery::from_static("/TaskHubSidecarService/CompleteOrchestratorTask");
    let codec = tonic_prost::ProstCodec::<OtherResponse, ()>::default();
    grpc.unary(tonic::Request::new(response), path, codec).await.expect("the worker gets OK");
    let failure = server.client().wait("a").await.failure_details.expect("has failed");
    assert_eq!(failure.error_type, "DurahubUnreadable");
    server.wait_for_log("Dapr").await;
}

#[tokio::test]
async fn long_or_deep_failure_keeps_its_type_and_its_retries() {
    let server = TestServer::start().await;
    let (mut worker, mut turn) = worker_with_turn(&server).await;
    let nest = |inner, _| wire::TaskFailureDetails {
        inner_failure: Some(Box::new(inner)),
        ..failure("Timeout", "the bank is slow")
    };
    let long = failure("Timeout", &format!("the bank is slow{}", "!".repeat(2 << 20)));
    for (id, details) in (1..).zip([long, (0..98).fold(failure("Cause", ""), nest)]) {
        worker.complete_turn(&turn, vec![schedule_task(id, "Charge", "")]).await;
        let activity = worker.next_activity().await;
        worker.fail_activity(&activity, details).await;
        turn = worker.next_turn().await;
        let found = task_failure(&turn);
        assert_eq!((found.error_type.as_str(), found.is_non_retriable), ("Timeout", false));
        assert!(found.error_message.starts_with("the bank is slow"));
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn payloads_of_16_mib_work_with_larger_limits() {
    let args = ["--worker-message-bytes=40MiB", "--max-payload-bytes=16MiB"];
    let server = TestServer::start_with_args(&args).await;
    let (client, payload) = (server.client(), "x".repeat(16 << 20));
    let mut rpc = client.rpc().max_decoding_message_size(40 << 20);
    client.start("a", "Echo", &payload).await;
    let mut items =
        rpc.get_work_items(wire::GetWorkItemsRequest::default()).await.unwrap().into_inner();
    let mut item = wire::WorkItem::default();
    while item.completion_token.is_empty() {
        item = items.message().await.unwrap().unwrap();
    }
    assert!(item.encoded_len() > payload.len());
    let (completion_token, actions) = (item.completion_token, vec![complete(1, &payload)]);
    let response = wire::OrchestratorResponse { completion_token, actions, ..Default::default() };
    rpc.complete_orchestrator_task(response).await.unwrap();
    let request =
        wire::GetInstanceRequest { instance_id: "a".into(), get_inputs_and_outputs: true };
    let state = rpc.get_instance(request).await.unwrap().into_inner().orchestration_state.unwrap();
    assert!(state.output.is_some_and(|output| output.as_str() == payload));
}
