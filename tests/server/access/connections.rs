//! Connections are limited in total and per address. A flood from one address does not keep other addresses out,
//! whether its connections begin a TLS handshake or send nothing. This holds for each port.

use std::net::SocketAddr;
use std::time::Duration;

use futures::FutureExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};

use super::SecuredServer;
use harness::server::ServerOptions;
use harness::wait::{output, until, within};
use harness::{Client, TestServer};

/// Time limit of an answer: longer than an answer takes, shorter than the time limit of a handshake.
const SOON: Duration = Duration::from_secs(5);

/// Connects from the given local address. Every address of 127.0.0.0/8 belongs to this machine.
pub(super) async fn from(address: &str, to: SocketAddr) -> std::io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    socket.bind(format!("{address}:0").parse().unwrap())?;
    socket.connect(to).await
}

/// Opens connections that send `bytes` (the first byte of a handshake, or nothing) and stay open. The server may
/// close them.
async fn flood(address: &str, to: SocketAddr, count: usize, bytes: &[u8]) -> Vec<TcpStream> {
    let mut streams = Vec::new();
    for _ in 0..count {
        // A connection that the server closes at once may already fail here.
        if let Ok(mut stream) = from(address, to).await {
            let _ = stream.write_all(bytes).await;
            streams.push(stream);
        }
    }
    streams
}

/// The number of connections that the server has closed.
fn closed(streams: &mut [TcpStream]) -> usize {
    let mut byte = [0];
    // The server sends nothing on these connections, so only a closed connection can be read.
    streams.iter_mut().filter_map(|stream| stream.read(&mut byte).now_or_never()).count()
}

async fn value(server: &TestServer, series: &str) -> f64 {
    let (_, text) = server.http_get("/metrics").await.unwrap();
    let line = text.lines().find(|line| line.starts_with(&format!("{series} ")));
    line.map_or(0.0, |line| line.rsplit_once(' ').unwrap().1.parse().unwrap())
}

async fn until_at_least(server: &TestServer, series: &str, least: f64) {
    let reached = async || Some(value(server, series).await).filter(|value| *value >= least);
    until(format!("{series} reaches {least}"), reached).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "depends on speed")]
async fn flood_of_handshakes_does_not_block_other_addresses() {
    let limits = ["--connections-per-address=50", "--connections=60", "--tls-http=false"];
    let secured = SecuredServer::start(&[&limits[..], &["--auth-open-metrics"]].concat()).await;
    let (server, grpc) = (&secured.server, secured.server.addresses.grpc);
    let mut streams = flood("127.0.0.2", grpc, 150, &[0x16]).await;
    let refused = r#"durahub_connections_refused_total{port="grpc",reason="address"}"#;
    until_at_least(server, refused, 100.0).await;
    // The server refuses new connections and keeps the first 50.
    assert!(closed(&mut streams[..50]) == 0);
    assert!(value(server, r#"durahub_connections{port="grpc"}"#).await >= 50.0);

    let client = secured.client("reader");
    let answer = tokio::time::timeout(SOON, client.rpc().hello(())).await;
    answer.expect("another address is served").unwrap();
    server.wait_for_log("limits.connections_per_address").await;
    assert_eq!(server.log().matches("connections are refused").count(), 1, "one line");

    // Closed connections no longer count against the limit.
    drop(streams);
    let again = async || {
        let mut stream = flood("127.0.0.2", grpc, 1, &[0x16]).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
        stream.len() == 1 && closed(&mut stream) == 0
    };
    until("the address may connect again", again).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "depends on speed")]
async fn silent_connections_do_not_block_any_port() {
    let limits = ["--connections-per-address=20", "--connections=30"];
    let server = TestServer::start_with_args(&limits).await;
    let ports = server.addresses;
    let mut kept = Vec::new();
    let refused =
        |port| format!("durahub_connections_refused_total{{port=\"{port}\",reason=\"address\"}}");
    for (port, to) in [("grpc", ports.grpc), ("http", ports.http)] {
        kept.push(flood("127.0.0.2", to, 60, &[]).await);
        until_at_least(&server, &refused(port), 40.0).await;
    }
    // The settings limit the ports for clients. The peer port has a higher limit.
    let full = async {
        // The server closes silent connections after two seconds. A slow machine may need longer to open some hundred
        // of them, so the flood is repeated.
        while value(&server, &refused("peer")).await < 1.0 {
            kept.push(flood("127.0.0.2", ports.peer, 600, &[]).await);
        }
    };
    within("the peer port refuses a connection", full).await;
    let hello = async { Client::new(ports.grpc).rpc().hello(()).await };
    tokio::time::timeout(SOON, hello).await.expect("gRPC is served").unwrap();
    let (status, _) = server.http_get("/livez").await.unwrap();
    assert_eq!(status, 200);
    let mut command = std::process::Command::new(harness::binary());
    let peer = ports.peer.to_string();
    let printed = output(command.args(["cluster", "status", "--endpoint", &peer]));
    assert!(printed.status.success(), "{}", String::from_utf8_lossy(&printed.stderr));

    // All addresses together may not exceed the total limit.
    let before = value(&server, r#"durahub_connections{port="grpc"}"#).await;
    let others = flood("127.0.0.3", ports.grpc, 20, &[]).await;
    let refused = r#"durahub_connections_refused_total{port="grpc",reason="all"}"#;
    until_at_least(&server, refused, 1.0).await;
    let after = value(&server, r#"durahub_connections{port="grpc"}"#).await;
    assert!(before >= 20.0 && after <= 30.0, "{before}, then {after}");
    drop((kept, others));
}

/// A server that may open `files` files. `kind` is `-n` for the hard and the soft limit, or `-Sn` for the soft limit.
async fn with_open_files(kind: &str, files: u32) -> TestServer {
    let script = format!("ulimit {kind} {files} && exec \"$@\"");
    let within = ["sh", "-c", &script, "sh"].map(String::from).into();
    TestServer::start_with(ServerOptions { within, ..Default::default() }).await
}

/// With 512 open files, connections must not use up all of them. The HTTP port also answers the address that floods it.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "depends on speed")]
async fn health_checks_get_an_answer_when_clients_use_up_the_open_files() {
    let server = with_open_files("-n", 512).await;
    let ports = server.addresses;
    let mut kept = Vec::new();
    for (from, to) in
        [("127.0.0.2", ports.grpc), ("127.0.0.1", ports.http), ("127.0.0.2", ports.peer)]
    {
        kept.push(flood(from, to, 600, &[]).await);
        let live = async { server.http_get("/livez").await.unwrap().0 };
        assert_eq!(tokio::time::timeout(SOON, live).await.expect("/livez is answered"), 200);
    }
    let hello = async { server.client().rpc().hello(()).await };
    tokio::time::timeout(SOON, hello).await.expect("another address is served").unwrap();
    assert!(!server.log().contains("could not accept a connection"), "no file was missing");
    server.wait_for_log("open files of the process").await;
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs ulimit and the address 127.0.0.2")]
async fn soft_limit_of_open_files_does_not_limit_the_connections() {
    let server = with_open_files("-Sn", 128).await;
    let _kept = flood("127.0.0.2", server.addresses.grpc, 200, &[]).await;
    until_at_least(&server, r#"durahub_connections{port="grpc"}"#, 200.0).await;
}

/// The server closes a connection that sends nothing after the time limit of a handshake. Then the connection no
/// longer counts against the limits.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "depends on speed")]
async fn silent_connections_are_closed() {
    let server = TestServer::start_with_args(&["--connections-per-address=8"]).await;
    let ports = server.addresses;
    // A load balancer keeps its connection between two requests.
    let mut reused = from("127.0.0.3", ports.http).await.unwrap();
    let mut probe = async || {
        reused.write_all(b"HEAD /livez HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
        assert!(within("the probe is answered", reused.read(&mut [0; 1024])).await.unwrap() > 0);
    };
    probe().await;
    let mut silent = Vec::new();
    for to in [ports.grpc, ports.http, ports.peer] {
        silent.extend(flood("127.0.0.2", to, 8, &[]).await);
    }
    assert_eq!((silent.len(), closed(&mut silent)), (24, 0));
    for mut stream in silent {
        let ended = within("the server closes the connection", stream.read(&mut [0])).await;
        assert_eq!(ended.unwrap(), 0);
    }
    probe().await;
}

#[tokio::test]
#[cfg_attr(
    any(target_os = "macos", not(feature = "slow-tests")),
    ignore = "slow, and needs the address 127.0.0.2"
)]
async fn connection_limit_can_be_reloaded() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("durahub.toml");
    std::fs::write(&path, "[limits]\nconnections_per_address = 2\n").unwrap();
    let server = TestServer::start_with_args(&["--config", path.to_str().unwrap()]).await;
    let _kept = flood("127.0.0.2", server.addresses.grpc, 10, &[]).await;
    let refused = r#"durahub_connections_refused_total{port="grpc",reason="address"}"#;
    until_at_least(&server, refused, 8.0).await;
    std::fs::write(&path, "[limits]\nconnections_per_address = 100\n").unwrap();
    let change = async || {
        let _more = flood("127.0.0.2", server.addresses.grpc, 10, &[]).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
        value(&server, r#"durahub_connections{port="grpc"}"#).await >= 10.0
    };
    until("the new limit holds", change).await;
}

/// The server closes a connection that sends its request byte by byte as early as a connection that sends nothing.
/// This holds for each port.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn connections_that_send_byte_by_byte_are_closed() {
    let server = TestServer::start_with_args(&["--connections-per-address=8"]).await;
    let ports = server.addresses;
    let head = format!("GET /livez HTTP/1.1\r\nhost: x\r\nx-slow: {}", "x".repeat(1000));
    let preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    let trickle = &async |to: SocketAddr, at_once: usize, text: &str| {
        let mut stream = from("127.0.0.2", to).await.unwrap();
        let (sent_first, sent_later) = text.split_at(at_once);
        stream.write_all(sent_first.as_bytes()).await.unwrap();
        let mut rest = sent_later.as_bytes();
        // Data from the server, such as its HTTP/2 settings, does not mean that the server closes the connection.
        let mut byte = [0];
        loop {
            let read = tokio::time::timeout(Duration::from_millis(500), stream.read(&mut byte));
            match (read.await, rest.first()) {
                (Ok(Ok(0) | Err(_)), _) => return,
                (Ok(Ok(_)), _) | (Err(_), None) => {}
                (Err(_), Some(next)) => {
                    if stream.write_all(&[*next]).await.is_err() {
                        return;
                    }
                    rest = &rest[1..];
                }
            }
        }
    };
    let slow = [
        (ports.http, 30, head.as_str()),
        // The last byte of the HTTP/2 preface is never sent.
        (ports.grpc, 10, &preface[..23]),
        (ports.peer, 10, &preface[..23]),
        // The preface is complete, but the client never answers the keep-alive pings of the server.
        (ports.grpc, 24, preface),
        (ports.peer, 24, preface),
    ];
    let all = slow.map(|(to, at_once, text)| async move {
        let ended = trickle(to, at_once, text);
        within(format!("{to} closes a connection that sent {text:?}"), ended).await;
    });
    futures::future::join_all(all).await;
}
