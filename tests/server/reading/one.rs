//! Calls about a single instance: its history in chunks, its state, and the reuse of its id.

use std::collections::BTreeSet;

use durahub_proto::wire::{self, OrchestrationStatus as Status};
use prost::Message as _;
use tokio::task::JoinSet;
use tonic::transport::Endpoint;
use tonic::{Code, Streaming};

use crate::reading::lists::program;
use harness::actions::{complete, continue_as_new, schedule_task};
use harness::client::expect_ok;
use harness::wait::{LIMIT, within, within_time};
use harness::{Client, History, Program, TestServer, WorkerOptions, history};

async fn next_chunk(
    history: &mut Streaming<wire::HistoryChunk>,
) -> Result<Option<wire::HistoryChunk>, tonic::Status> {
    within("the next chunk of the history arrives, or the history ends", history.message()).await
}

/// R2.92, R2.93, R2.95, R1.23: a history comes in chunks of a limited size, in order, and contains only the current
/// generation.
#[tokio::test]
async fn long_history_is_sent_in_chunks() {
    let server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("long", "A", "").await;
    let turn = worker.next_turn().await;
    let payload = "x".repeat(20_000);
    let tasks = (1..=40).map(|id| schedule_task(id, "T", &payload)).collect();
    worker.complete_turn(&turn, tasks).await;
    for _ in 1..=40 {
        let activity = worker.next_activity().await;
        worker.complete_activity(&activity, &payload).await;
    }
    let mut turn = worker.next_turn().await;
    while turn
        .history
        .events()
        .filter(|event| matches!(event, wire::history_event::EventType::TaskCompleted(_)))
        .count()
        < 40
    {
        worker.complete_turn(&turn, Vec::new()).await;
        turn = worker.next_turn().await;
    }
    // The results are past events only in the next turn.
    worker.complete_turn(&turn, Vec::new()).await;
    client.raise("long", "go", "").await;
    let turn = worker.next_turn().await;
    let request = |execution: Option<&str>, working| wire::StreamInstanceHistoryRequest {
        instance_id: "long".into(),
        execution_id: execution.map(Into::into),
        for_work_item_processing: working,
        ..Default::default()
    };
    let chunks = async |request| {
        let mut stream = expect_ok("history", client.rpc().stream_instance_history(request).await);
        let mut chunks = Vec::new();
        while let Some(chunk) = next_chunk(&mut stream).await.expect("a chunk") {
            assert!(chunk.encoded_len() <= 300 * 1024, "{} bytes", chunk.encoded_len());
            chunks.push(history::decode(&chunk.events));
        }
        chunks
    };
    // R2.94: the history for a turn contains exactly the past events that the turn left out.
    let past = chunks(request(Some(&turn.history.execution), true)).await;
    assert!(past.len() >= 3, "{} chunks", past.len());
    assert_eq!(past.concat(), turn.history.past);
    assert!(chunks(request(Some("another"), false)).await.is_empty());
    worker.complete_turn(&turn, vec![complete(41, "done")]).await;
    let all = chunks(request(Some(""), false)).await.concat();
    assert!(history::compact(&all).ends_with("ExecutionCompleted#41"));
    assert_eq!(history::as_past_events(&all[..turn.history.past.len()]), turn.history.past);
}

/// R2.92: a client can read an instance that continues as new again and again. The server refuses only a reader that
/// already has part of a generation which no longer exists.
#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn instance_that_always_continues_as_new_can_be_read() {
    let server = TestServer::start().await;
    let client = server.client();
    let restart = |history: &History| match history.result(1) {
        None => vec![schedule_task(1, "T", "")],
        Some(_) => vec![continue_as_new(2, history.input(), Vec::new())],
    };
    let program = Program::new().orchestrator("Anew", restart).activity("T", |_| Ok("done".into()));
    let running = program.run(&client, WorkerOptions::default());
    client.start("anew", "Anew", "again").await;
    let mut readers = JoinSet::new();
    for _ in 0..8 {
        let client = client.clone();
        readers.spawn(async move {
            let mut generations = BTreeSet::new();
            while generations.len() < 40 {
                let request = wire::StreamInstanceHistoryRequest {
                    instance_id: "anew".into(),
                    ..Default::default()
                };
                let mut stream =
                    expect_ok("history", client.rpc().stream_instance_history(request).await);
                let mut events = Vec::new();
                while let Some(chunk) =
                    next_chunk(&mut stream).await.expect("the complete history of one generation")
                {
                    events.extend(history::decode(&chunk.events));
                }
                let execution = events.iter().find_map(|event| match &event.event_type {
                    Some(wire::history_event::EventType::ExecutionStarted(started)) => {
                        started.orchestration_instance.as_ref()?.execution_id.clone()
                    }
                    _ => None,
                });
                // The history of a generation is empty until its first turn has completed.
                generations.extend(execution.map(String::from));
            }
        });
    }
    // Each generation needs two turns, and the readers also use the processor.
    let limit = 4 * LIMIT;
    within_time(limit, "every reader sees forty generations", readers.join_all()).await;
    drop(running);
}

/// R2.94: a worker that reads the history for its turn gets the events before this turn, even if more events have
/// followed.
#[tokio::test]
async fn worker_reads_the_history_before_its_turn() {
    let server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("a", "A", "").await;
    let turn = worker.next_turn().await;
    worker.complete_turn(&turn, vec![schedule_task(1, "T", "")]).await;
    let activity = worker.next_activity().await;
    worker.complete_activity(&activity, "").await;
    let turn = worker.next_turn().await;
    let request = wire::SkipGracefulOrchestrationTerminationsRequest {
        instance_batch: Some(wire::InstanceBatch { instance_ids: vec!["a".into()] }),
        reason: None,
    };
    expect_ok("end it", client.rpc().skip_graceful_orchestration_terminations(request).await);

    let request = wire::StreamInstanceHistoryRequest {
        instance_id: "a".into(),
        execution_id: None,
        for_work_item_processing: true,
        ..Default::default()
    };
    let mut stream = expect_ok("history", client.rpc().stream_instance_history(request).await);
    let mut past = Vec::new();
    while let Some(chunk) = next_chunk(&mut stream).await.expect("a chunk") {
        past.extend(history::decode(&chunk.events));
    }
    assert_eq!(past, turn.history.past);
    let all = history::compact(&client.history("a").await);
    assert!(all.ends_with("ExecutionCompleted#-1"), "{all}");
}

/// R2.21: the reuse policy in an older version of the protocol, which one SDK uses.
#[tokio::test]
async fn legacy_action_of_a_reuse_policy_is_supported() {
    const IGNORE: i32 = 1;
    const TERMINATE: i32 = 2;
    let server = TestServer::start().await;
    let client = server.client();
    let worker = program().run(&client, WorkerOptions::default());
    client.start("a", "End", "wait").await;
    client.wait_started("a").await;
    let first = client.get("a").await.expect("exists").execution_id;
    let start = async |status: Status, legacy_action| {
        let request = wire::CreateInstanceRequest {
            instance_id: "a".into(),
            name: "End".into(),
            input: Some("second".into()),
            orchestration_id_reuse_policy: Some(wire::OrchestrationIdReusePolicy {
                replaceable_status: vec![status as i32],
                legacy_action,
            }),
            ..Default::default()
        };
        client.rpc().start_instance(request).await
    };
    let refused = start(Status::Completed, IGNORE).await.expect_err("not that status");
    assert_eq!(refused.code(), Code::AlreadyExists);
    let kept = expect_ok("ignore", start(Status::Running, IGNORE).await);
    assert_eq!(kept.instance_id, "a");
    let state = client.get("a").await.expect("exists");
    assert_eq!((state.execution_id, state.input), (first.clone(), Some("wait".into())));
    expect_ok("terminate", start(Status::Running, TERMINATE).await);
    assert_eq!(client.output("a").await, "second");
    assert_ne!(client.get("a").await.expect("exists").execution_id, first);
    drop(worker);
}

/// R2.104: calls about orchestrations do not return entities, and do not wait for them.
#[tokio::test]
async fn calls_about_orchestrations_ignore_entities() {
    let server = TestServer::start().await;
    let client = server.client();
    let request =
        wire::GetInstanceRequest { instance_id: "@counter@1".into(), get_inputs_and_outputs: true };
    let get = expect_ok("get", client.rpc().get_instance(request.clone()).await);
    let wait = client.rpc().wait_for_instance_completion(request.clone()).await;
    let start = client.rpc().wait_for_instance_start(request).await;
    for answer in [get, expect_ok("wait", wait), expect_ok("wait", start)] {
        assert!(!answer.exists && answer.orchestration_state.is_none(), "{answer:?}");
    }
}

/// R2.36: a client of the .NET SDK cannot handle a response without a state. So it receives an error that names the
/// instance. The test waits for an entity, because such a wait ends at once.
#[tokio::test]
async fn dotnet_clients_get_an_error_for_a_missing_instance() {
    let server = TestServer::start().await;
    let endpoint = Endpoint::from_shared(format!("http://{}", server.addresses.grpc)).unwrap();
    let dotnet = endpoint.user_agent("grpc-dotnet/2.67.0 (.NET 8.0.11)").unwrap();
    let client = Client::over(dotnet.connect_lazy());
    let request =
        wire::GetInstanceRequest { instance_id: "@counter@1".into(), get_inputs_and_outputs: true };
    let started = client.rpc().wait_for_instance_start(request.clone()).await;
    let completed = client.rpc().wait_for_instance_completion(request).await;
    for answer in [started, completed] {
        let missing = answer.expect_err("there is no such orchestration");
        assert_eq!(missing.code(), Code::NotFound);
        assert!(missing.message().ends_with("not found: @counter@1"), "{missing}");
    }
}
