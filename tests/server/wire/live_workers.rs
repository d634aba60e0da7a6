//! A worker that is alive keeps its work, and the first result of any delivery counts (R3.49 to R3.51).

use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use harness::actions::{complete, schedule_task};
use harness::wait::until;
use harness::worker::Activity;
use harness::{TestServer, Worker, WorkerOptions};

/// Many times the grace period of these tests.
const LONG: Duration = Duration::from_millis(1000);

async fn server(args: &[&str]) -> TestServer {
    TestServer::start_with_args(&[&["--redelivery-grace=200ms"], args].concat()).await
}

fn direct() -> WorkerOptions {
    WorkerOptions { is_direct: true, ..Default::default() }
}

fn named(id: &str) -> WorkerOptions {
    WorkerOptions { worker_id: Some(id.into()), ..Default::default() }
}

/// Returns a worker on its own connection, which runs an activity of the instance `id`.
async fn busy_worker(server: &TestServer, id: &str, options: WorkerOptions) -> (Worker, Activity) {
    let mut worker = Worker::connect(&server.client(), options).await;
    server.client().start(id, "Order", "").await;
    let turn = worker.next_turn().await;
    worker.complete_turn(&turn, vec![schedule_task(1, "Charge", "")]).await;
    let activity = worker.next_activity().await;
    (worker, activity)
}

async fn expect_result(worker: &mut Worker, result: &str) {
    let turn = worker.next_turn().await;
    assert_eq!(turn.history.result(1), Some(Ok(result.into())));
    worker.complete_turn(&turn, vec![complete(2, "")]).await;
}

#[tokio::test]
async fn stopping_worker_keeps_its_activity_until_its_connection_closes() {
    let server = server(&[]).await;
    let (mut stopping, _) = busy_worker(&server, "a", direct()).await;
    server.client().start("b", "Order", "").await;
    stopping.next_turn().await;
    let mut other = Worker::connect(&server.client(), direct()).await;
    stopping.drop_stream();
    // A turn is never kept.
    other.next_turn_of("b").await;
    other.expect_nothing(LONG).await;

    drop(stopping);
    assert_eq!(other.next_activity().await.instance(), "a");
    server.wait_for_log("the worker has left").await;
}

#[tokio::test]
async fn go_worker_that_cancels_its_stream_loses_its_activity_although_its_connection_is_open() {
    let server = server(&[]).await;
    let client = server.client().with_user_agent(harness::habits::go::USER_AGENT);
    let mut go = Worker::connect(&client, direct()).await;
    client.start("a", "Order", "").await;
    let turn = go.next_turn().await;
    go.complete_turn(&turn, vec![schedule_task(1, "Charge", "")]).await;
    go.next_activity().await;
    go.drop_stream();
    let mut other = Worker::connect(&server.client(), direct()).await;
    assert_eq!(other.next_activity().await.instance(), "a");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn live_worker_keeps_its_activity_for_a_limited_time_and_its_late_result_wins() {
    let server = server(&["--live-worker-grace=1s"]).await;
    let (mut stopping, first) = busy_worker(&server, "a", direct()).await;
    let options = WorkerOptions { activities: 1, ..direct() };
    let mut other = Worker::connect(&server.client(), options).await;
    stopping.drop_stream();
    let second = other.next_activity().await;
    stopping.complete_activity(&first, "first").await;
    let turn = other.next_turn().await;
    assert_eq!(turn.history.result(1), Some(Ok("first".into())));

    // The second delivery still uses the capacity of its worker.
    other.complete_turn(&turn, vec![schedule_task(2, "Ship", "")]).await;
    other.expect_nothing(LONG).await;
    other.complete_activity(&second, "second").await;
    assert_eq!(other.next_activity().await.request.name, "Ship");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn worker_that_comes_back_keeps_its_activity_beyond_the_grace_period() {
    let server = server(&["--ephemeral", "--proxy-grace=2m"]).await;
    let (mut worker, activity) = busy_worker(&server, "a", named("w")).await;
    worker.drop_stream();
    let streams = r#"durahub_worker_streams{hub="default"}"#;
    until("the stream has ended", async || server.metric(streams).await == 0.0).await;
    worker.reconnect().await.unwrap();
    server.advance_time("3m");
    worker.expect_nothing(LONG).await;
    worker.complete_activity(&activity, "once").await;
    expect_result(&mut worker, "once").await;
}

#[tokio::test]
async fn worker_that_comes_back_gets_its_activity_again_if_its_sdk_drops_results() {
    let server = server(&["--proxy-grace=500ms"]).await;
    let (worker, _) = busy_worker(&server, "b", named("w")).await;
    drop(worker);
    let javascript = server.client().with_user_agent("grpc-node-js/1.14.0");
    let mut worker = Worker::connect(&javascript, named("w")).await;
    assert_eq!(worker.next_activity().await.instance(), "b");
}

#[tokio::test]
async fn worker_behind_a_proxy_keeps_its_activity_for_the_configured_time() {
    let server = server(&["--proxy-grace=1h"]).await;
    let (worker, activity) = busy_worker(&server, "a", WorkerOptions::default()).await;
    let mut other = Worker::connect(&server.client(), WorkerOptions::default()).await;
    drop(worker);
    other.expect_nothing(LONG).await;
    other.complete_activity(&activity, "once").await;
    expect_result(&mut other, "once").await;
}

/// The node stalls, and meanwhile many calls of one connection reach their deadline.
#[tokio::test]
async fn calls_that_time_out_together_do_not_close_their_connection() {
    let frame = |kind: u8, flags: u8, stream: u32, payload: &[u8]| {
        [&[0, 0, payload.len() as u8, kind, flags][..], &stream.to_be_bytes(), payload].concat()
    };
    let (headers, reset, settings, ping, go_away) = (1, 3, 4, 6, 7);
    let mut bytes =
        [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(settings, 0, 0, &[])].concat();
    for stream in (1..200).step_by(2) {
        // POST http://d/
        bytes.extend(frame(headers, 4, stream, &[0x83, 0x86, 0x84, 1, 1, b'd']));
        bytes.extend(frame(reset, 0, stream, &[0, 0, 0, 8]));
    }
    bytes.extend(frame(ping, 0, 0, &[0; 8]));
    let server = server(&[]).await;
    let mut tcp = TcpStream::connect(server.addresses.grpc).await.unwrap();
    tcp.write_all(&bytes).await.unwrap();
    let answer = async {
        use tokio::io::AsyncReadExt as _;
        loop {
            let mut head = [0; 9];
            tcp.read_exact(&mut head).await.unwrap();
            tcp.read_exact(&mut vec![0; head[2].into()]).await.unwrap();
            if [ping, go_away].contains(&head[3]) {
                return head[3];
            }
        }
    };
    assert_eq!(harness::wait::within("an answer", answer).await, ping);
}
