//! Turns with long histories, which the server keeps in memory.

use std::time::Duration;

use durahub_proto::wire;
use futures::TryStreamExt as _;
use harness::actions::{continue_as_new, schedule_task};
use harness::{Client, TestServer, Worker, WorkerOptions, history};

async fn streamed_for_turn(client: &Client) -> Vec<wire::HistoryEvent> {
    let instance_id = "loop".into();
    let request = wire::StreamInstanceHistoryRequest {
        instance_id,
        execution_id: None,
        for_work_item_processing: true,
        ..Default::default()
    };
    let chunks = client.rpc().stream_instance_history(request).await.unwrap().into_inner();
    chunks.map_ok(|chunk| history::decode(&chunk.events)).try_concat().await.unwrap()
}

#[tokio::test]
async fn each_turn_has_the_stored_history_of_its_generation() {
    let server = TestServer::start().await;
    let client = server.client();
    let mut worker = Worker::connect(&client, WorkerOptions::default()).await;
    client.start("loop", "Loop", "").await;
    for generation in ["a", "b"] {
        for step in 1..=20 {
            let turn = worker.next_turn().await;
            let stored = history::as_past_events(&client.history("loop").await);
            assert!(turn.history.past == stored, "{generation}{step}");
            assert!(streamed_for_turn(&client).await == stored, "{generation}{step}");
            // One event is larger than a chunk.
            let repetitions = if step == 15 { 100_000 } else { 4000 };
            let text = format!("{generation}{step}").repeat(repetitions);
            worker.complete_turn(&turn, vec![schedule_task(step, "Step", &text)]).await;
            let activity = worker.next_activity().await;
            worker.complete_activity(&activity, &text).await;
        }
        let turn = worker.next_turn().await;
        worker.complete_turn(&turn, vec![continue_as_new(21, "", Vec::new())]).await;
    }
}

#[tokio::test]
async fn results_of_a_wide_fan_out_gather_before_the_next_turn() {
    let server = TestServer::start().await;
    let client = server.client();
    let mut worker = Worker::connect(&client, WorkerOptions::default()).await;
    client.start("wide", "Wide", &"x".repeat(1_000_000)).await;
    let turn = worker.next_turn().await;
    worker.complete_turn(&turn, (1..=20).map(|it| schedule_task(it, "Step", "")).collect()).await;

    // The history has 1 MB, so each turn waits for 64 ms while 16 results are missing.
    for _ in 0..4 {
        let activity = worker.next_activity().await;
        worker.complete_activity(&activity, "").await;
        let turn = worker.next_turn().await;
        let [sent, result] = [0, 1].map(|it| {
            std::time::SystemTime::try_from(turn.history.new[it].timestamp.unwrap()).unwrap()
        });
        assert!(sent >= result + Duration::from_millis(64), "{:?}", sent.duration_since(result));
        worker.complete_turn(&turn, Vec::new()).await;
    }
}

#[tokio::test]
async fn a_result_waits_longer_for_the_turn_of_a_long_history() {
    let server = TestServer::start().await;
    let client = server.client();
    let mut worker = Worker::connect(&client, WorkerOptions::default()).await;
    client.start("loop", "Loop", &"x".repeat(900_000)).await;
    for step in 1..=5 {
        let turn = worker.next_turn().await;
        worker.complete_turn(&turn, vec![schedule_task(step, "Step", "")]).await;
        let activity = worker.next_activity().await;
        let began = std::time::Instant::now();
        worker.complete_activity(&activity, "").await;
        assert!(began.elapsed() >= Duration::from_millis(16), "{:?}", began.elapsed());
    }
}
