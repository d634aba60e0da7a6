//! Real workers meet a backlog of events, and the longest ids.

use harness::TestServer;
use serde_json::json;

use super::faults::Worker;
use super::processes::Workers;

async fn connect(server: &TestServer, worker: Worker) -> Workers {
    let endpoint = server.addresses.grpc.to_string();
    let (mut workers, mut command) = (Workers::new(&endpoint, None), worker.command());
    command.arg(&endpoint);
    workers.spawn(command).await;
    workers
}

#[tokio::test(flavor = "multi_thread")]
async fn an_orchestration_that_continues_as_new_handles_100_waiting_events_of_50_kb() {
    for worker in [Worker::Python, Worker::JavaScript] {
        let server = TestServer::start().await;
        let client = server.client();
        client.start("a", "inbox", "[]").await;
        for number in 0..100 {
            let event =
                json!({ "number": number, "isLast": number == 99, "body": "x".repeat(50_000) });
            client.raise("a", "hook", &event.to_string()).await;
        }
        let _workers = connect(&server, worker).await;
        let handled: Vec<u32> =
            serde_json::from_str(&client.output_of_long_run("a").await).unwrap();
        assert_eq!(handled, Vec::from_iter(0..100));
    }
}

/// The row of a lock request has the longest key: it contains the id of the entity, and twice that of the orchestration.
#[tokio::test(flavor = "multi_thread")]
async fn the_id_of_an_entity_can_have_256_characters_of_four_bytes() {
    let server = TestServer::start().await;
    let client = server.client();
    let key = |length: usize| json!("😀".repeat(length - "@agent@".len())).to_string();
    let ids = ["😁", "😂", "😃"].map(|it| it.repeat(100));
    for id in &ids {
        client.start(id, "ask", &key(256)).await;
    }
    client.start("too-long", "ask", &key(257)).await;
    let _workers = connect(&server, Worker::Python).await;
    for id in &ids {
        assert_eq!(client.output(id).await, "7");
    }
    let error = client.wait("too-long").await.failure_details.unwrap().error_message;
    assert!(error.contains("257 characters, the limit is 256"), "{error}");
}
