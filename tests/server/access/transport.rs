//! TLS, plaintext, and mutual TLS between nodes.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use tonic::Code;

use super::SecuredServer;
use super::calls::call;
use crate::commands::run;
use harness::security::{Ca, Pair, channel};
use harness::server::ServerOptions;
use harness::wait::{LIMIT, output, until, until_time};
use harness::{Client, TestServer};

/// R1.6, R1.21, R1.22: one port accepts TLS, and plaintext from programs on this machine.
#[tokio::test]
async fn one_port_accepts_tls_and_local_plaintext() {
    let secured = SecuredServer::start(&[]).await;
    let token = secured.token("contributor");
    let plain = secured.server.client_in("a").with_token(token);
    plain.start("by-plaintext", "X", "").await;
    secured.client("contributor").start("by-tls", "X", "").await;
    let request = durahub_proto::wire::GetInstanceRequest {
        instance_id: "by-plaintext".into(),
        ..Default::default()
    };
    let found = secured.client("reader").rpc().get_instance(request).await;
    assert!(found.unwrap().into_inner().exists);

    // The client refuses a server of another CA, and the server refuses a certificate of another CA.
    let other = Ca::new("other");
    let other_ca = other.write(&secured.path("other-ca.pem"));
    let stranger = Client::over(channel(&secured.url(), Some(&other_ca), None));
    assert_eq!(stranger.rpc().hello(()).await.unwrap_err().code(), Code::Unavailable);
    let pair = other.issue(secured.directory.path(), "other", &[], "cert-root");
    let forged = Client::over(channel(&secured.url(), Some(&secured.ca_file), Some(&pair)));
    assert_ne!(forged.rpc().hello(()).await.unwrap_err().code(), Code::PermissionDenied);
    assert!(forged.with_token(token).rpc().hello(()).await.is_err());
}

#[tokio::test]
async fn plaintext_can_be_disabled() {
    let secured = SecuredServer::start(&["--tls-plaintext=never", "--tls-http=false"]).await;
    let token = secured.token("contributor");
    let refused = secured.server.client_in("a").with_token(token).rpc().hello(()).await;
    // The server closes the connection without an answer.
    assert!(refused.is_err());
    secured.client("contributor").rpc().hello(()).await.unwrap();
}

/// Returns the endpoint of a proxy that connects to the server from this address.
async fn proxy_from(source: &'static str, server: &TestServer) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (own, target) = (listener.local_addr().unwrap(), server.addresses.grpc);
    tokio::spawn(async move {
        while let Ok((mut outer, _)) = listener.accept().await {
            let mut inner = super::connections::from(source, target).await.unwrap();
            tokio::spawn(
                async move { tokio::io::copy_bidirectional(&mut outer, &mut inner).await },
            );
        }
    });
    own.to_string()
}

#[tokio::test]
#[cfg_attr(target_os = "macos", ignore = "needs the address 127.0.0.6")]
async fn callers_behind_the_sidecar_of_istio_are_not_local() {
    let (open, secured) = (TestServer::start().await, SecuredServer::start(&[]).await);
    let directory = open.data_dir().with_file_name("backups").display().to_string();
    for (source, is_local) in [("127.0.0.6", false), ("127.0.0.1", true)] {
        let endpoint = format!("--endpoint={}", proxy_from(source, &open).await);
        run(&open, &["cluster", "status", &endpoint]).await.code(0);
        run(&open, &["backup", "--to", &directory, &endpoint]).await.code(if is_local {
            0
        } else {
            6
        });

        let plain = Client::new(proxy_from(source, &secured.server).await).in_hub("a");
        let answer = plain.with_token(secured.token("reader")).rpc().hello(()).await;
        assert_eq!(answer.is_ok(), is_local, "{answer:?}");
    }
}

/// Silent connections do not keep other clients out.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "depends on speed")]
async fn silent_connections_do_not_block_other_clients() {
    let secured = SecuredServer::start(&[]).await;
    let mut held = Vec::new();
    for _ in 0..200 {
        held.push(tokio::net::TcpStream::connect(secured.server.addresses.grpc).await.unwrap());
    }
    let hello = async { secured.client("worker").rpc().hello(()).await };
    tokio::time::timeout(Duration::from_secs(5), hello).await.expect("in time").unwrap();
    drop(held);
}

fn peer_args(ca: &Path, pair: &Pair) -> Vec<String> {
    vec![
        format!("--peer-tls-ca-file={}", ca.display()),
        format!("--peer-tls-cert-file={}", pair.cert.display()),
        format!("--peer-tls-key-file={}", pair.key.display()),
        "--partitions=2".to_owned(),
        "--replication-factor=1".to_owned(),
    ]
}

async fn node(args: Vec<String>) -> TestServer {
    TestServer::start_with(ServerOptions { args, ..Default::default() }).await
}

/// Waits until a log contains a text. Returns the log.
async fn wait_for_text(log: &Path, text: &str) -> String {
    let log_text = async || {
        let log_text = std::fs::read_to_string(log).unwrap();
        if log_text.contains(text) { Ok(log_text) } else { Err(log_text) }
    };
    until(format!("the log contains {text:?}"), log_text).await
}

/// Starts a node that must not join, and waits until its log contains the reason.
async fn refused_to_join(directory: &Path, args: &[String], reason: &str) {
    let log = directory.join("joiner.log");
    let file = std::fs::File::create(&log).unwrap();
    let any =
        ["--grpc-addr", "--http-addr", "--peer-addr"].map(|port| format!("{port}=127.0.0.1:0"));
    let mut joiner = tokio::process::Command::new(harness::binary())
        .kill_on_drop(true)
        .args(["serve", "--log-format=json", "--log-level=debug", "--data-dir"])
        .arg(directory.join(format!("data-{}", unique_name(args))))
        .args(any)
        .args(args)
        .stdin(Stdio::null())
        .stdout(file.try_clone().unwrap())
        .stderr(file)
        .spawn()
        .unwrap();
    let log_text = wait_for_text(&log, reason).await;
    joiner.kill().await.unwrap();
    assert!(!log_text.contains("\"listening\""), "{log_text}");
}

/// The name of a data directory, different for each list of arguments.
fn unique_name(args: &[String]) -> String {
    use std::hash::{DefaultHasher, Hash as _, Hasher as _};
    let mut hasher = DefaultHasher::new();
    args.hash(&mut hasher);
    hasher.finish().to_string()
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn nodes_need_certificates_with_their_names() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let ca = Ca::new("nodes");
    let ca_file = ca.write(&directory.join("ca.pem"));
    let good = ca.issue(directory, "good", &["127.0.0.1"], "a node");
    let wrong = ca.issue(directory, "wrong", &["node.elsewhere"], "another node");
    let foreign_ca = Ca::new("foreign");
    let foreign_file = foreign_ca.write(&directory.join("foreign.pem"));
    let foreign = foreign_ca.issue(directory, "foreign", &["127.0.0.1"], "a node");

    let first = node(peer_args(&ca_file, &good)).await;
    let at = first.addresses.peer.to_string();
    let join = |mut args: Vec<String>| {
        args.push(format!("--join={at}"));
        args
    };
    // The second node joins. Its gateway can use the partitions of both nodes.
    let second = node(join(peer_args(&ca_file, &good))).await;
    check_call(&second).await;
    first.wait_for_log("may join this cluster as a node").await;

    // The joining node has a certificate of the right CA with a wrong name.
    refused_to_join(directory, &join(peer_args(&ca_file, &wrong)), "node.elsewhere").await;
    first.wait_for_log("a peer was refused").await;
    // The joining node has a certificate of another CA, or trusts another CA.
    refused_to_join(directory, &join(peer_args(&ca_file, &foreign)), "transport error").await;
    first.wait_for_log("UnknownIssuer").await;
    refused_to_join(directory, &join(peer_args(&foreign_file, &foreign)), "certificate").await;
    // The joining node uses no TLS.
    let plain = vec![format!("--join={at}")];
    refused_to_join(directory, &plain, "no member lets this node join yet").await;

    // The member that the joining node calls has a certificate with a wrong name.
    let misnamed = node(peer_args(&ca_file, &wrong)).await;
    let mut args = peer_args(&ca_file, &good);
    args.push(format!("--join={}", misnamed.addresses.peer));
    refused_to_join(directory, &args, "not valid for name").await;

    // A caller without a certificate is neither a node nor an operator.
    let https = format!("https://{at}");
    let anonymous = channel(&https, Some(&ca_file), None);
    for path in [
        "/durahub.peer.v1.Peer/Identify",
        "/durahub.peer.v1.Peer/Join",
        "/durahub.peer.v1.Peer/InstallSnapshot",
        "/durahub.peer.v1.Peer/Link",
        "/durahub.peer.v1.Admin/Status",
    ] {
        let answer = call(&anonymous, path, "default", None).await;
        // The server checks the caller of `Link` by its first message, which is missing here.
        let expected =
            if path.ends_with("Link") { Code::InvalidArgument } else { Code::Unauthenticated };
        assert_eq!(answer, Err(expected), "{path}");
    }
    // The gRPC port, where this caller needs no credentials, is no way to change the cluster without a certificate.
    let grpc = channel(&format!("http://{}", first.addresses.grpc), None, None);
    for (method, expected) in [("Drain", Err(Code::Unauthenticated)), ("Status", Ok(()))] {
        let path = format!("/durahub.peer.v1.Admin/{method}");
        assert_eq!(call(&grpc, &path, "default", None).await, expected, "{path}");
    }
    // A certificate with a wrong name does not identify a node.
    let named = channel(&https, Some(&ca_file), Some(&wrong));
    for path in ["/durahub.peer.v1.Peer/Join", "/durahub.peer.v1.Peer/InstallSnapshot"] {
        assert_eq!(call(&named, path, "default", None).await, Err(Code::Unauthenticated), "{path}");
    }
    // An operator with a certificate sees both nodes in the cluster.
    let operator = [
        ("DURAHUB_CA_FILE", &ca_file),
        ("DURAHUB_CERT_FILE", &good.cert),
        ("DURAHUB_KEY_FILE", &good.key),
    ];
    let mut status = Command::new(harness::binary());
    status.args(["cluster", "--endpoint", &https, "status", "--output", "json"]).envs(operator);
    let status = output(&mut status);
    assert!(status.status.success(), "{}", String::from_utf8_lossy(&status.stderr));
    let status: serde_json::Value = serde_json::from_slice(&status.stdout).unwrap();
    assert_eq!(status["nodes"].as_array().unwrap().len(), 2, "{status}");
}

/// If all nodes use one certificate name (`peer_tls.name`), their addresses do not matter. Certificates with other
/// names are refused.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn all_nodes_may_share_one_certificate_name() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let ca = Ca::new("nodes");
    let ca_file = ca.write(&directory.join("ca.pem"));
    let good = ca.issue(directory, "good", &["peers.durahub"], "a node");
    let wrong = ca.issue(directory, "wrong", &["127.0.0.1"], "another node");
    let args = |pair: &Pair, join: Option<&TestServer>| {
        let mut args = peer_args(&ca_file, pair);
        args.push("--peer-tls-name=peers.durahub".to_owned());
        args.extend(join.map(|first| format!("--join={}", first.addresses.peer)));
        args
    };
    let first = node(args(&good, None)).await;
    let second = node(args(&good, Some(&first))).await;
    check_call(&second).await;
    refused_to_join(directory, &args(&wrong, Some(&first)), "127.0.0.1").await;
}

/// Checks that a call through this node reaches the leader of its partition.
async fn check_call(node: &TestServer) {
    let request = durahub_proto::wire::CreateInstanceRequest {
        instance_id: "over-two".into(),
        name: "X".into(),
        ..Default::default()
    };
    let start = async || {
        let started = node.client().rpc().start_instance(request.clone()).await;
        started.inspect_err(|status| assert_eq!(status.code(), Code::Unavailable, "{status}"))
    };
    // The second node has to join first, and some leaders move to it.
    until_time(2 * LIMIT, "the partition has a leader", start).await;
}

#[tokio::test]
async fn node_without_authentication_logs_a_warning() {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("log");
    let file = std::fs::File::create(&log).unwrap();
    let mut open = tokio::process::Command::new(harness::binary())
        .kill_on_drop(true)
        .args(["serve", "--log-format=json", "--ephemeral", "--partitions=1", "--auth-mode=none"])
        .args(["--grpc-addr=0.0.0.0:0", "--http-addr=127.0.0.1:0", "--peer-addr=127.0.0.1:0"])
        .stdin(Stdio::null())
        .stdout(file.try_clone().unwrap())
        .stderr(file)
        .spawn()
        .unwrap();
    wait_for_text(&log, "\"listening\"").await;
    // Another thread prints the banner, so that a blocked terminal cannot stop the node.
    let log_text = wait_for_text(&log, "  WARNING  ").await;
    open.kill().await.unwrap();
    // The warning is once in the log and once in the banner.
    let warning = "reachable from other machines without authentication (gRPC 0.0.0.0:";
    assert_eq!(log_text.matches(warning).count(), 2, "{log_text}");
    let closed = TestServer::start().await;
    assert!(!closed.log().contains("reachable from other machines"), "{}", closed.log());
}
