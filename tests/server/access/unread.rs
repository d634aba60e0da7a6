//! Clients that do not read their answers. The server produces answers only as fast as the client reads them, and
//! serves other clients meanwhile. The client gets all answers when it reads them.

use std::time::Duration;

use bytes::Bytes;
use durahub_proto::wire;
use futures::FutureExt as _;
use h2::client::{ResponseFuture, SendRequest};
use prost::Message;
use tonic::codegen::http::Request;

use super::limits::resident_mib;
use harness::actions::complete;
use harness::wait::within;
use harness::{Program, TestServer, WorkerOptions};

/// Number of calls with unread answers.
const CALLS: usize = 60;
/// Size of the input and of the output in each answer, in bytes.
const LARGE: usize = 1_000_000;
/// How long the memory is watched, in tenths of a second: many times as long as the answers take.
const WATCHED: u32 = 40;
/// Memory that such a client may cost, in MiB: less than a third of its answers, but several times the limit for
/// unread bytes.
const MEMORY_LIMIT: u64 = 40;

/// An HTTP/2 connection whose flow-control window grows only when the test reads data.
async fn raw(server: &TestServer) -> SendRequest<Bytes> {
    let tcp = tokio::net::TcpStream::connect(server.addresses.grpc).await.unwrap();
    // With a small window, h2 takes some hundred small answers in one read for an attack. A test here expects 300.
    let (sender, connection) =
        h2::client::Builder::new().data_frame_budget(1 << 20).handshake(tcp).await.unwrap();
    tokio::spawn(connection);
    sender
}

async fn ask(
    sender: &mut SendRequest<Bytes>,
    method: &str,
    message: &impl Message,
) -> ResponseFuture {
    let request = Request::post(format!("http://durahub/TaskHubSidecarService/{method}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(())
        .unwrap();
    let mut sender = within("the connection is ready", sender.clone().ready()).await.unwrap();
    let (answer, mut body) = sender.send_request(request, false).unwrap();
    let message = message.encode_to_vec();
    let head = [&[0][..], &(message.len() as u32).to_be_bytes()].concat();
    body.send_data([head, message].concat().into(), true).unwrap();
    answer
}

/// Reads an answer to its end. Returns its size in bytes.
async fn read(answer: ResponseFuture) -> usize {
    let mut body = answer.await.unwrap().into_body();
    let mut bytes = 0;
    while let Some(data) = body.data().await {
        let data = data.unwrap();
        bytes += data.len();
        body.flow_control().release_capacity(data.len()).unwrap();
    }
    let trailers = body.trailers().await.unwrap().unwrap();
    assert_eq!(trailers["grpc-status"], "0", "{trailers:?}");
    bytes
}

fn large(id: &str) -> wire::GetInstanceRequest {
    wire::GetInstanceRequest { instance_id: id.into(), get_inputs_and_outputs: true }
}

async fn server_with_a_large_instance() -> TestServer {
    let args = ["--cache-mb=16", "--connection-unread-bytes=8MiB"];
    let server = TestServer::start_with_args(&args).await;
    let client = server.client();
    let output = format!("\"{}\"", "o".repeat(LARGE));
    let program = Program::new().orchestrator("Large", move |_| vec![complete(1, &output)]);
    let _worker = program.run(&client, WorkerOptions::default());
    client.start("large", "Large", &format!("\"{}\"", "i".repeat(LARGE))).await;
    client.wait("large").await;
    server
}

/// Repeats a call without reading the answers, and then reads all of them.
async fn leave_unread(server: &TestServer, method: &str, message: &impl Message) {
    let before = resident_mib(server.pid());
    let mut sender = raw(server).await;
    let mut answers = Vec::new();
    for _ in 0..CALLS {
        answers.push(ask(&mut sender, method, message).await);
    }
    for tenth in 0..WATCHED {
        let now = resident_mib(server.pid());
        assert!(
            now < before + MEMORY_LIMIT,
            "{method}: {before} MiB, {now} MiB after {tenth} tenths"
        );
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let other = async {
        let client = server.client();
        client.start(&format!("beside-{method}"), "Nobody", "").await;
        client.rpc().get_instance(large("large")).await.unwrap();
    };
    within("another connection is served", other).await;
    let all = futures::future::join_all(answers.into_iter().map(read));
    let all = within("all answers arrive", all).await;
    assert!(all.iter().all(|bytes| *bytes > 2 * LARGE), "{method}: {all:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn unread_states_use_little_memory() {
    let server = server_with_a_large_instance().await;
    leave_unread(&server, "GetInstance", &large("large")).await;
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn unread_answers_of_waiting_calls_use_little_memory() {
    let server = server_with_a_large_instance().await;
    leave_unread(&server, "WaitForInstanceCompletion", &large("large")).await;
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn unread_pages_use_little_memory() {
    let server = server_with_a_large_instance().await;
    let query = wire::InstanceQuery { fetch_inputs_and_outputs: true, ..Default::default() };
    let query = wire::QueryInstancesRequest { query: Some(query) };
    leave_unread(&server, "QueryInstances", &query).await;
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn unread_histories_use_little_memory() {
    let server = server_with_a_large_instance().await;
    let history =
        wire::StreamInstanceHistoryRequest { instance_id: "large".into(), ..Default::default() };
    leave_unread(&server, "StreamInstanceHistory", &history).await;
}

/// A node can stop while a client does not read its answers.
#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn node_stops_while_a_client_does_not_read() {
    let mut server = server_with_a_large_instance().await;
    let mut sender = raw(&server).await;
    let mut answers = Vec::new();
    for _ in 0..CALLS {
        answers.push(ask(&mut sender, "GetInstance", &large("large")).await);
    }
    // Some answers are on their way. The others wait until the client reads.
    let begun = futures::future::select_all(&mut answers);
    within("an answer begins", begun).await.0.unwrap();
    assert!(server.terminate().await.success());
}

/// Calls that wait for instances hold no permits for unread answers. A connection may have many such calls.
#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn waiting_calls_hold_no_permits() {
    let server = server_with_a_large_instance().await;
    let client = server.client();
    client.start("open", "Open", "").await;
    let mut sender = raw(&server).await;
    let mut waits = Vec::new();
    for _ in 0..300 {
        waits.push(ask(&mut sender, "WaitForInstanceCompletion", &large("open")).await);
    }
    for _ in 0..20 {
        let answer = ask(&mut sender, "GetInstance", &large("large")).await;
        let bytes = within("the call is answered", read(answer)).await;
        assert!(bytes > 2 * LARGE);
    }
    assert!(waits.iter_mut().all(|wait| wait.now_or_never().is_none()), "all calls still wait");
    let program = Program::new().orchestrator("Open", |_| vec![complete(1, "done")]);
    let _worker = program.run(&client, WorkerOptions::default());
    let all = futures::future::join_all(waits.into_iter().map(read));
    within("all waits end", all).await;
}
