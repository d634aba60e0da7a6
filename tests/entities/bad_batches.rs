//! One slow or oversized operation does not harm the other operations of its entity.

use std::time::Duration;

use super::support::{Client, TestServer, Worker, WorkerOptions};
use super::{get, names, ok, signal};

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
async fn slow_batch_commits_and_the_next_batches_are_small() {
    let server = TestServer::start_with_args(&["--entity-lease=1s"]).await;
    let client = server.client();
    let mut worker = worker_after_signals(&client, &["a", "b"]).await;
    let slow = worker.next_entity().await;
    server.wait_for_log("takes longer than limits.entity_lease").await;
    worker.expect_nothing(Duration::from_millis(500)).await;
    signal(&client, "@a@1", "c").await;
    signal(&client, "@a@1", "d").await;
    worker.complete_entity(&slow, ok(&["", ""], "2")).await;
    assert_eq!(state(&client).await, "2");
    assert_eq!(names(&worker.next_entity().await), ["c"]);
    // This result is lost.
    assert_eq!(names(&worker.next_entity().await), ["c"]);
}
