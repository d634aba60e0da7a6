//! The status code of a call whose deadline passes (R2.35, R2.91).
//!
//! A normal gRPC client ends the call itself at the deadline, so the test could not see the server's answer. The
//! client of this test sends the deadline to the server and waits for the answer.

use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};
use durahub_proto::wire;
use harness::TestServer;
use harness::wait::within;
use prost::Message;
use tonic::Code;
use tonic::codegen::http;

/// Makes a call with a deadline. Returns the status code, and the time until the answer.
async fn call(
    server: &TestServer,
    method: &str,
    timeout: &str,
    message: &impl Message,
) -> (Code, Duration) {
    let mut frame = BytesMut::new();
    frame.put_u8(0);
    frame.put_u32(u32::try_from(message.encoded_len()).unwrap());
    message.encode(&mut frame).unwrap();
    send(server, method, timeout, frame.freeze(), true).await
}

/// Like [`call`], with the bytes of the request. The request stays open unless `ends` is true.
async fn send(
    server: &TestServer,
    method: &str,
    timeout: &str,
    bytes: Bytes,
    ends: bool,
) -> (Code, Duration) {
    let socket = tokio::net::TcpStream::connect(server.addresses.grpc).await.unwrap();
    let (mut client, connection) = h2::client::handshake(socket).await.unwrap();
    let connection = tokio::spawn(connection);
    let request = http::Request::post(format!(
        "http://{}/TaskHubSidecarService/{method}",
        server.addresses.grpc
    ));
    let request = request
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .header("grpc-timeout", timeout)
        .body(())
        .unwrap();
    let began = Instant::now();
    let (answer, mut body) = client.send_request(request, false).unwrap();
    body.send_data(bytes, ends).unwrap();

    let answer = within("the call is answered", answer).await.unwrap();
    let took = began.elapsed();
    let code = match answer.headers().get("grpc-status") {
        Some(code) => Code::from_bytes(code.as_bytes()),
        None => {
            let mut body = answer.into_body();
            while let Some(data) =
                within("the server sends the rest of the answer", body.data()).await
            {
                let length = data.unwrap().len();
                body.flow_control().release_capacity(length).unwrap();
            }
            let trailers = body.trailers().await.unwrap().unwrap();
            Code::from_bytes(trailers["grpc-status"].as_bytes())
        }
    };
    connection.abort();
    (code, took)
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn call_ends_with_deadline_exceeded_at_its_deadline() {
    let server = TestServer::start().await;
    server.client().start("waits", "Nobody", "").await;
    let waits = wire::GetInstanceRequest { instance_id: "waits".into(), ..Default::default() };

    for round in 0..30 {
        for method in ["WaitForInstanceStart", "WaitForInstanceCompletion"] {
            let (code, took) = call(&server, method, "60m", &waits).await;
            assert_eq!(code, Code::DeadlineExceeded, "{method}, round {round}");
            assert!(took >= Duration::from_millis(50), "{method} was cut off after {took:?}");
        }
    }
    let (code, _) = call(&server, "WaitForInstanceStart", "1n", &waits).await;
    assert_eq!(code, Code::DeadlineExceeded, "a deadline that has passed already");
    let (code, _) = call(&server, "GetInstance", "10S", &waits).await;
    assert_eq!(code, Code::Ok, "a deadline that is far away changes nothing");
}

/// Completions have their own path through the gateway.
#[tokio::test]
async fn late_or_invalid_completion_gets_the_same_code_as_other_calls() {
    let server = TestServer::start().await;
    let cases: [(&[u8], &str, Code); 8] = [
        (b"\0\0\0\0\x03\x0a\x01a", "10S", Code::Ok),
        (b"\0\0\0\0\x03\x0a", "60m", Code::DeadlineExceeded),
        (b"\0\0\0\0\x03\x0a", "10S", Code::Internal),
        (b"", "10S", Code::Internal),
        (b"\x01\0\0\0\x03\x0a\x01a", "10S", Code::Internal),
        (b"\0\0\0\0\x01\xff", "10S", Code::Internal),
        (b"\0\0\0\0\0\0\0\0\0\0", "10S", Code::InvalidArgument),
        (b"\0\x7f\0\0\0", "10S", Code::ResourceExhausted),
    ];
    for (bytes, timeout, expected) in cases {
        for method in ["GetInstance", "CompleteActivityTask", "CompleteOrchestratorTask"] {
            let (code, _) =
                send(&server, method, timeout, bytes.into(), expected != Code::DeadlineExceeded)
                    .await;
            assert_eq!(code, expected, "{method}, {bytes:?}");
        }
    }
}
