//! Clients that send much and finish little. The memory for their requests is limited, per connection and in total.
//! Other clients are served meanwhile, and every request that is finished gets its answer. The server ends requests
//! that hold memory and make no progress.

use std::time::Duration;

use bytes::Bytes;
use durahub_proto::wire;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use h2::SendStream;
use h2::client::{ResponseFuture, SendRequest};
use prost::Message;
use tonic::Code;
use tonic::codegen::http::{HeaderMap, Request, request};

use super::limits::{resident_mib, with_file};
use harness::TestServer;
use harness::wait::{until, within};

/// Bytes of an input.
const LARGE: usize = 700_000;
/// The end of each message, in bytes, that a client sends later.
const REST: usize = 1000;
/// How long the memory is watched, in tenths of a second: many times as long as it takes to send everything.
const WATCHED: u32 = 40;
const START: &str = "/TaskHubSidecarService/StartInstance";

async fn raw(server: &TestServer) -> SendRequest<Bytes> {
    let tcp = tokio::net::TcpStream::connect(server.addresses.grpc).await.unwrap();
    let (sender, connection) = h2::client::handshake(tcp).await.unwrap();
    tokio::spawn(connection);
    sender
}

fn call(path: &str) -> request::Builder {
    Request::post(format!("http://durahub{path}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
}

async fn open(
    sender: &SendRequest<Bytes>,
    call: request::Builder,
) -> (ResponseFuture, SendStream<Bytes>) {
    let mut sender = within("the connection is ready", sender.clone().ready()).await.unwrap();
    sender.send_request(call.body(()).unwrap(), false).unwrap()
}

/// An encoded message with its gRPC header.
fn framed(message: &impl Message) -> Bytes {
    let message = message.encode_to_vec();
    [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat().into()
}

fn large(id: &str) -> Bytes {
    start(id, LARGE)
}

/// A `StartInstance` message with an input of so many bytes.
fn start(id: &str, bytes: usize) -> Bytes {
    let input = Some(format!("\"{}\"", "x".repeat(bytes)).into());
    let (instance_id, name) = (id.to_owned(), "Nobody".to_owned());
    framed(&wire::CreateInstanceRequest { instance_id, name, input, ..Default::default() })
}

/// Waits for the end of a call. Returns its code and trailers.
async fn answer(answer: ResponseFuture) -> (Code, HeaderMap) {
    within("the call is answered", read(answer)).await
}

async fn read(answer: ResponseFuture) -> (Code, HeaderMap) {
    let (head, mut body) = answer.await.unwrap().into_parts();
    while let Some(data) = body.data().await {
        body.flow_control().release_capacity(data.unwrap().len()).unwrap();
    }
    let trailers = body.trailers().await.unwrap().unwrap_or(head.headers);
    (Code::from_bytes(trailers["grpc-status"].as_bytes()), trailers)
}

fn text(trailers: &HeaderMap) -> String {
    trailers["grpc-message"].to_str().unwrap().replace("%20", " ")
}

/// A `StartInstance` call whose message has been sent except for its last bytes.
struct UnfinishedCall {
    answer: ResponseFuture,
    stream: SendStream<Bytes>,
    rest: Bytes,
}

impl UnfinishedCall {
    async fn of(sender: &SendRequest<Bytes>, id: &str) -> UnfinishedCall {
        UnfinishedCall::with(sender, large(id)).await
    }

    async fn with(sender: &SendRequest<Bytes>, mut most: Bytes) -> UnfinishedCall {
        let rest = most.split_off(most.len() - REST);
        let (answer, mut stream) = open(sender, call(START)).await;
        stream.send_data(most, false).unwrap();
        UnfinishedCall { answer, stream, rest }
    }

    /// Sends the last bytes of the message.
    fn end(mut self) -> ResponseFuture {
        // A refused call no longer accepts data.
        let _ = self.stream.send_data(self.rest, true);
        self.answer
    }

    async fn finish(self) -> (Code, HeaderMap) {
        answer(self.end()).await
    }
}

/// Finishes all calls. The time limit applies to each next answer, because all messages together are some 200 MiB and
/// take as long as the disk needs.
async fn finish_all(begun: Vec<UnfinishedCall>) -> Vec<(Code, HeaderMap)> {
    let mut answers: FuturesUnordered<_> = begun.into_iter().map(|it| read(it.end())).collect();
    let mut all = Vec::new();
    while let Some(answer) = within("the next call is answered", answers.next()).await {
        all.push(answer);
    }
    all
}

async fn watch(server: &TestServer, most: u64) {
    for tenth in 0..WATCHED {
        let now = resident_mib(server.pid());
        assert!(now < most, "{now} MiB after {tenth} tenths, at most {most}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn metric(server: &TestServer, name: &str) -> f64 {
    let (_, text) = server.http_get("/metrics").await.unwrap();
    let line = text.lines().find(|line| line.starts_with(&format!("{name} "))).unwrap();
    line.rsplit_once(' ').unwrap().1.parse().unwrap()
}

/// Finishes all calls, and checks that each has started an instance.
async fn finish(server: &TestServer, begun: Vec<UnfinishedCall>) {
    let count = begun.len();
    let all = finish_all(begun).await;
    assert!(all.iter().all(|(code, _)| *code == Code::Ok), "{all:?}");
    let client = server.client();
    for instance in 0..count {
        assert!(client.get(&format!("large-{instance}")).await.is_some(), "{instance}");
    }
    until("all request memory is free again", async || {
        metric(server, "durahub_request_bytes").await == 0.0
    })
    .await;
    assert_eq!(metric(server, "durahub_requests_waiting").await, 0.0);
}

/// Request memory for large messages: 6 MiB per connection, 16 MiB in total. 409 requests may wait for it.
const MEMORY_LIMITS: [&str; 3] =
    ["--cache-mb=16", "--request-bytes=64MiB", "--connection-request-bytes=8MiB"];

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn unfinished_messages_of_one_connection_use_little_memory() {
    let server = TestServer::start_with_args(&MEMORY_LIMITS).await;
    let before = resident_mib(server.pid());
    let sender = raw(&server).await;
    let mut begun = Vec::new();
    for n in 0..300 {
        begun.push(UnfinishedCall::of(&sender, &format!("large-{n}")).await);
    }
    // The messages are 200 MiB in total. 8 of them get memory, twice their size while they are put together. The
    // other 292 have sent 80 KiB each.
    watch(&server, before + 80).await;
    assert!(metric(&server, "durahub_requests_waiting").await > 250.0);
    assert!(metric(&server, "durahub_request_bytes").await > 5e6);
    // The server serves large messages of other connections, and small messages of this connection.
    let others = async {
        let client = server.client();
        client.start("beside", "Nobody", &format!("\"{}\"", "x".repeat(LARGE))).await;
        assert!(client.get("beside").await.is_some());
        let get = wire::GetInstanceRequest { instance_id: "beside".into(), ..Default::default() };
        let path = "/TaskHubSidecarService/GetInstance";
        let (got, mut stream) = open(&sender, call(path)).await;
        stream.send_data(framed(&get), true).unwrap();
        assert_eq!(answer(got).await.0, Code::Ok);
    };
    within("other calls are served", others).await;
    finish(&server, begun).await;
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn unfinished_messages_of_many_connections_use_little_memory() {
    let server = TestServer::start_with_args(&MEMORY_LIMITS).await;
    let before = resident_mib(server.pid());
    let mut begun = Vec::new();
    for connection in 0..40 {
        let sender = raw(&server).await;
        for n in 0..10 {
            begun
                .push(UnfinishedCall::of(&sender, &format!("large-{}", connection * 10 + n)).await);
        }
    }
    // The messages are 267 MiB in total. The limits per connection would allow 240 MiB.
    watch(&server, before + 100).await;
    assert!(metric(&server, "durahub_requests_waiting").await > 300.0);
    let others = async {
        let client = server.client();
        client.start("beside", "Nobody", &format!("\"{}\"", "x".repeat(60_000))).await;
        assert!(client.get("beside").await.is_some());
    };
    within("small messages of others are served", others).await;
    finish(&server, begun).await;
}

/// The request memory is enough for one message. The client stops sending it while another client waits for the
/// memory.
#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "depends on speed")]
async fn request_that_holds_memory_without_progress_is_ended() {
    let limits = "cache_mb = 16\n[limits]\nrequest_bytes = '4MiB'\n";
    let (server, directory) = with_file(&format!("{limits}request_time = '1h'\n")).await;
    let connection = raw(&server).await;
    let silent = UnfinishedCall::of(&connection, "silent").await;
    until("the message has memory", async || metric(&server, "durahub_request_bytes").await >= 5e5)
        .await;
    let other = raw(&server).await;
    let mut waiting = UnfinishedCall::of(&other, "waiting").await;
    waiting.stream.send_data(std::mem::take(&mut waiting.rest), true).unwrap();
    assert!(metric(&server, "durahub_request_bytes").await > 5e5, "the request may take an hour");

    // The changed setting applies to new requests.
    let path = directory.path().join("durahub.toml");
    std::fs::write(&path, format!("{limits}request_time = '1s'\n")).unwrap();
    until("the server reads its settings again", async || {
        server.log().contains("configuration reloaded")
    })
    .await;
    drop(silent);
    assert_eq!(answer(waiting.answer).await.0, Code::Ok);
    let silent = UnfinishedCall::of(&connection, "silent").await;
    let (code, trailers) = answer(silent.answer).await;
    assert_eq!(code, Code::DeadlineExceeded);
    assert!(text(&trailers).contains("within 1s (limits.request_time)"), "{}", text(&trailers));

    // A slow request may continue as long as no other request waits for memory.
    let UnfinishedCall { answer: mut slow, mut stream, rest } =
        UnfinishedCall::of(&connection, "slow").await;
    let send_byte =
        |stream: &mut SendStream<Bytes>, byte| stream.send_data(rest.slice(byte..=byte), false);
    for byte in 0..15 {
        send_byte(&mut stream, byte).unwrap();
        tokio::time::sleep(Duration::from_millis(200)).await;
        assert!((&mut slow).now_or_never().is_none(), "the server ended the slow request");
    }
    let mut waiting = UnfinishedCall::of(&other, "waiting-too").await;
    waiting.stream.send_data(std::mem::take(&mut waiting.rest), true).unwrap();
    let send_slowly = async {
        for byte in 15..REST {
            let _ = send_byte(&mut stream, byte);
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    let (code, trailers) = tokio::select! {
        ended = answer(slow) => ended,
        () = send_slowly => panic!("the server does not end the slow request"),
    };
    assert_eq!(code, Code::DeadlineExceeded);
    assert!(text(&trailers).contains("other requests wait for its memory"), "{}", text(&trailers));
    assert_eq!(answer(waiting.answer).await.0, Code::Ok);
    assert!(server.client().get("slow").await.is_none());
}

/// The request memory for large messages is 1 MiB. 25 requests may wait for it.
#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn requests_above_the_waiting_limit_are_refused_with_a_retry_hint() {
    let server = TestServer::start_with_args(&["--request-bytes=4MiB"]).await;
    let sender = raw(&server).await;
    let mut begun = Vec::new();
    for n in 0..40 {
        begun.push(UnfinishedCall::of(&sender, &format!("large-{n}")).await);
    }
    until("25 requests wait", async || metric(&server, "durahub_requests_waiting").await >= 25.0)
        .await;
    let all = finish_all(begun).await;
    let (taken, refused): (Vec<_>, Vec<_>) =
        all.into_iter().partition(|(code, _)| *code == Code::Ok);
    assert_eq!((taken.len(), refused.len()), (26, 14));
    for (code, trailers) in refused {
        assert_eq!(code, Code::ResourceExhausted);
        assert!(text(&trailers).contains("limits.request_bytes"), "{}", text(&trailers));
        assert_eq!(trailers["grpc-retry-pushback-ms"], "1000");
    }
    let again = UnfinishedCall::of(&sender, "again").await.finish().await;
    assert_eq!(again.0, Code::Ok);
}

/// Headers count as request memory too. Calls with large headers wait for memory as others do. They hold none after
/// the server has read the headers, however long they wait for an instance.
#[tokio::test(flavor = "multi_thread")]
async fn large_headers_hold_memory_until_they_are_read() {
    let server = TestServer::start_with_args(&["--connection-request-bytes=1MiB"]).await;
    server.client().start("open", "Nobody", "").await;
    let sender = raw(&server).await;
    // The memory for small messages is a quarter of a MiB, enough for four of them.
    let mut small = Vec::new();
    for n in 0..4 {
        small.push(UnfinishedCall::with(&sender, start(&format!("small-{n}"), 60_000)).await);
    }
    until("four messages have memory", async || {
        metric(&server, "durahub_request_bytes").await >= 240_000.0
    })
    .await;
    let get = wire::GetInstanceRequest { instance_id: "open".into(), ..Default::default() };
    let mut waits = Vec::new();
    for bytes in [60_000; 8].into_iter().chain([3_000]) {
        let path = "/TaskHubSidecarService/WaitForInstanceCompletion";
        let call = call(path).header("x-much", "x".repeat(bytes));
        let (answer, mut stream) = open(&sender, call).await;
        stream.send_data(framed(&get), true).unwrap();
        waits.push(answer);
    }
    until("eight calls wait", async || metric(&server, "durahub_requests_waiting").await >= 8.0)
        .await;
    for begun in small {
        assert_eq!(begun.finish().await.0, Code::Ok);
    }
    until("the headers are read", async || metric(&server, "durahub_request_bytes").await == 0.0)
        .await;
    assert_eq!(metric(&server, "durahub_requests_waiting").await, 0.0);
    for wait in &mut waits {
        assert!(wait.now_or_never().is_none(), "the call waits for its instance");
    }
    server.client().terminate("open", "").await;
    for wait in waits {
        assert_eq!(answer(wait).await.0, Code::Ok);
    }
}

#[tokio::test]
async fn unary_call_accepts_one_message_and_health_check_a_short_one() {
    let server = TestServer::start().await;
    let sender = raw(&server).await;
    let send = async |path: &str, bytes: Bytes| {
        let (got, mut stream) = open(&sender, call(path)).await;
        stream.send_data(bytes, true).unwrap();
        answer(got).await
    };
    let twice = [large("one"), large("two")].concat();
    let (code, trailers) = send(START, twice.into()).await;
    assert_eq!(code, Code::InvalidArgument);
    assert!(text(&trailers).contains("one message"), "{}", text(&trailers));
    assert!(server.client().get("one").await.is_none());

    let check = |bytes: usize| [&[0][..], &(bytes as u32).to_be_bytes(), &vec![0; bytes]].concat();
    let health = "/grpc.health.v1.Health/Check";
    assert_eq!(send(health, check(0).into()).await.0, Code::Ok);
    let (code, trailers) = send(health, check(5_000).into()).await;
    assert_eq!(code, Code::ResourceExhausted);
    assert!(text(&trailers).contains("4096 bytes"), "{}", text(&trailers));
}

/// Server reflection is the only call with several request messages. A connection may have few such calls at the same
/// time, in both versions of the service together.
#[tokio::test]
async fn concurrent_reflection_calls_are_limited() {
    let server = TestServer::start().await;
    let sender = raw(&server).await;
    let path = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo";
    let older_path = "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo";
    let mut open_calls = Vec::new();
    let mut refused = Vec::new();
    for path in [path, older_path].into_iter().cycle().take(9) {
        let (answer, stream) = open(&sender, call(path)).await;
        let response = within("the answer begins", answer).await.unwrap();
        match response.headers().get("grpc-status") {
            None => open_calls.push((response.into_body(), stream)),
            Some(_) => refused.push(response),
        }
    }
    assert_eq!((open_calls.len(), refused.len()), (8, 1));
    let reason = text(refused[0].headers());
    assert!(reason.contains("too many calls of this kind"), "{reason}");
    // The open calls continue. A call that ends makes a permit free.
    let list = tonic_reflection::pb::v1::ServerReflectionRequest {
        message_request: Some(
            tonic_reflection::pb::v1::server_reflection_request::MessageRequest::ListServices(
                String::new(),
            ),
        ),
        ..Default::default()
    };
    for (mut body, mut stream) in open_calls {
        stream.send_data(framed(&list), false).unwrap();
        stream.send_data(framed(&list), true).unwrap();
        let mut bytes = Vec::new();
        while let Some(data) = within("the server sends the rest of the answer", body.data()).await
        {
            let data = data.unwrap();
            body.flow_control().release_capacity(data.len()).unwrap();
            bytes.extend_from_slice(&data);
        }
        let first = 5 + u32::from_be_bytes(bytes[1..5].try_into().unwrap()) as usize;
        assert_eq!(bytes.len(), 2 * first, "two answers");
    }
    let (got, mut stream) = open(&sender, call(path)).await;
    stream.send_data(framed(&list), true).unwrap();
    assert_eq!(answer(got).await.0, Code::Ok);
}
