//! One slow or oversized operation does not harm the other operations of its entity.

use std::time::Duration;

use durahub_proto::wire;
use durahub_proto::wire::operation_result::ResultType;

use super::{get, names, ok, signal};
use harness::actions::failure;
use harness::wait::until;
use harness::{Client, TestServer, Worker, WorkerOptions};

async fn worker_after_signals(client: &Client, operations: &[&str]) -> Worker {
    for operation in operations {
        signal(client, "@a@1", operation).await;
    }
    Worker::connect(client, WorkerOptions::default()).await
}

async fn state(client: &Client) -> String {
    get(client, "@a@1")
        .await
        .and_then(|it| it.serialized_state)
        .expect("a state")
        .as_str()
        .to_owned()
}

#[tokio::test]
async fn operations_of_a_batch_that_exceeds_a_limit_run_again_one_at_a_time() {
    // The first state exceeds the limit of a work item, and the second one that of a completion.
    for bytes in [5 << 20, 9 << 20] {
        let server = TestServer::start_with_args(&["--max-message-bytes=8MiB"]).await;
        let (client, large) = (server.client(), "x".repeat(bytes));
        let mut worker = worker_after_signals(&client, &["before", "bad", "after"]).await;
        let batch = worker.next_entity().await;
        worker.complete_entity(&batch, ok(&["", "", ""], &large)).await;
        for (name, before, after) in
            [("before", "", "1"), ("bad", "1", &large), ("after", "1", "2")]
        {
            let batch = worker.next_entity().await;
            assert_eq!(names(&batch), [name]);
            assert_eq!(batch.request.entity_state.as_ref().map_or("", |it| it.as_str()), before);
            worker.complete_entity(&batch, ok(&[""], after)).await;
        }
        assert_eq!(state(&client).await, "2");
    }
}

#[tokio::test]
async fn large_result_does_not_fail_its_batch_and_a_state_may_exceed_a_payload() {
    let server = TestServer::start().await;
    let (client, large) = (server.client(), "x".repeat(2 << 20));
    let mut worker = worker_after_signals(&client, &["deposit", "statement"]).await;
    let batch = worker.next_entity().await;
    worker.complete_entity(&batch, ok(&["", &large], &large)).await;
    assert!(state(&client).await == large);
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn slow_batch_commits_and_the_next_batches_are_small() {
    let server = TestServer::start_with_args(&["--ephemeral"]).await;
    let client = server.client();
    let mut worker = worker_after_signals(&client, &["a", "b"]).await;
    let slow = worker.next_entity().await;
    server.advance_time("6m");
    server.wait_for_log("takes longer than limits.entity_lease").await;
    worker.expect_nothing(Duration::from_millis(500)).await;
    signal(&client, "@a@1", "c").await;
    signal(&client, "@a@1", "d").await;
    worker.complete_entity(&slow, ok(&["", ""], "2")).await;
    assert_eq!(state(&client).await, "2");
    assert_eq!(names(&worker.next_entity().await), ["c"]);
    // This result is lost.
    server.advance_time("26m");
    assert_eq!(names(&worker.next_entity().await), ["c"]);
}

#[tokio::test]
async fn failed_signals_are_counted_and_shown() {
    let server = TestServer::start().await;
    let client = server.client();
    let mut worker = worker_after_signals(&client, &["throws", "good"]).await;
    let failure_details = Some(failure("Oops", "no"));
    let failed = wire::OperationResultFailure { failure_details, ..Default::default() };
    let mut result = ok(&["", ""], "1");
    result.results[0].result_type = Some(ResultType::Failure(failed));
    let batch = worker.next_entity().await;
    worker.complete_entity(&batch, result).await;
    let (_, page) = server.http_get("/hubs/default/entities/@a@1").await.unwrap();
    assert!(page.contains("1 signal has failed. The last one was throws"), "{page}");

    signal(&client, "@a@1", "grows").await;
    let batch = worker.next_entity().await;
    worker.complete_entity(&batch, ok(&[""], &"x".repeat(5 << 20))).await;
    let (_, body) = server.http_get("/api/v1/hubs/default/entities/@a@1").await.unwrap();
    let failed = &serde_json::from_str::<serde_json::Value>(&body).unwrap()["failedSignals"];
    assert_eq!((&failed["count"], &failed["operation"]), (&2.into(), &"grows".into()));
    assert!(failed["errorMessage"].as_str().unwrap().contains("limits."), "{failed}");
    let series = r#"durahub_signals_failed_total{hub="default"}"#;
    until("the metric counts both", async || server.metric(series).await == 2.0).await;
}
