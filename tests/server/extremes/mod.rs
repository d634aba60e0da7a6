//! No number, time, duration or size in a request ends the process.
//!
//! Every panic after the start aborts the node (`src/node/panics.rs`). A replicated command that panics would abort
//! the node again at each start. The tests create their requests from the protobuf descriptors, so they include every
//! new call and field.

mod calls;
mod fields;
mod long_texts;
mod tokens;
mod work;

use harness::TestServer;
use harness::server::ServerOptions;
use harness::wait::within;
use prost_reflect::DynamicMessage;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

/// Largest address space of the server, in KiB. If the server reserved memory for as many items as a request names,
/// the system would grant it and the test would not notice. With this limit the process ends.
const ADDRESSES: u32 = 64 << 20;

/// Starts a server with these task hubs and arguments.
pub(crate) async fn start(task_hubs: &[&str], args: &[&str]) -> TestServer {
    let all = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
    let limited = format!("ulimit -v {ADDRESSES}; exec \"$@\"");
    let within =
        if cfg!(target_os = "linux") { all(&["sh", "-c", &limited, "sh"]) } else { Vec::new() };
    let options =
        ServerOptions { task_hubs: all(task_hubs), args: all(args), within, ..Default::default() };
    TestServer::start_with(options).await
}

/// Makes a call, and waits for the first message of the answer or for its end.
pub(crate) async fn call(
    channel: &Channel,
    path: &str,
    headers: &[(&'static str, &str)],
    message: DynamicMessage,
) -> Result<(), Status> {
    let mut request = Request::new(tokio_stream::once(message));
    let mut metadata = MetadataMap::new();
    for (name, value) in headers {
        metadata.insert(*name, value.parse().unwrap());
    }
    *request.metadata_mut() = metadata;
    let codec = tonic_prost::ProstCodec::<DynamicMessage, ()>::default();
    let at = PathAndQuery::try_from(path).unwrap();
    let answer = async {
        let mut grpc = Grpc::new(channel.clone());
        grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        grpc.streaming(request, at, codec).await?.into_inner().message().await.map(drop)
    };
    within(format!("{path} is answered"), answer).await
}

/// Fails unless the process answers and has logged no panic. `after` names the preceding request.
pub(crate) async fn check_alive(server: &TestServer, after: &str) {
    let answer = within(format!("/livez answers after {after}"), server.http_get("/livez")).await;
    assert!(matches!(answer, Ok((200, _))), "the process has ended after {after}: {answer:?}");
    assert!(!server.log().contains("panic"), "a panic is logged after {after}");
}

/// Fails if the answer reports a failure of the server or of the connection.
pub(crate) fn check_answer(answer: &Result<(), Status>, to: &str) {
    let is_failure = |status: &Status| {
        matches!(status.code(), Code::Internal | Code::Unknown | Code::DataLoss | Code::Unavailable)
    };
    if let Err(status) = answer
        && is_failure(status)
    {
        panic!("{to} answers {:?}: {}", status.code(), status.message());
    }
}
