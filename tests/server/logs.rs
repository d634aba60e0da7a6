//! A log that cannot be written or is not read must not stop the server. A normal stop logs no error.

use std::fs::File;
use std::process::Stdio;

use durahub_proto::wire;
use harness::wait::{until, within};
use harness::{Client, TestServer};
use tokio::io::AsyncReadExt as _;
use tokio::process::Child;

/// A server process whose standard error the test controls. `home` provides its data directory and its addresses, and
/// does not run.
struct Node {
    home: TestServer,
    process: Child,
}

impl Node {
    async fn start(stderr: Stdio, args: &[&str]) -> Node {
        let mut home = TestServer::start().await;
        home.terminate().await;
        let mut command = tokio::process::Command::from(home.command());
        let command = command.args(args).stdin(Stdio::null()).stdout(Stdio::null()).stderr(stderr);
        let process = command.kill_on_drop(true).spawn().unwrap();
        Node { home, process }
    }

    async fn wait_until_ready(&self) {
        let ready = async || matches!(self.home.http_get("/readyz").await, Ok((200, _)));
        until("the node is ready", ready).await;
    }

    /// Makes calls that each write a log line. The server must answer all of them.
    async fn check_calls(&self, calls: usize) {
        let client = self.home.client();
        for _ in 0..calls {
            within("a call is answered", purge_nothing(&client)).await;
        }
        let live = within("/livez answers", self.home.http_get("/livez")).await;
        assert_eq!(live.unwrap().0, 200);
    }

    async fn dropped_lines(&self) -> f64 {
        let (_, text) = within("/metrics answers", self.home.http_get("/metrics")).await.unwrap();
        let line =
            text.lines().find_map(|line| line.strip_prefix("durahub_log_lines_dropped_total "));
        line.expect("the metric exists").parse().unwrap()
    }

    async fn check_stop(mut self) {
        harness::platform::signal(self.process.id().unwrap(), "TERM");
        let status = within("SIGTERM ends the node", self.process.wait()).await.unwrap();
        assert!(status.success(), "{status}");
    }
}

async fn purge_nothing(client: &Client) {
    let request = wire::purge_instances_request::Request::InstanceId("nothing".into());
    let request = wire::PurgeInstancesRequest { request: Some(request), ..Default::default() };
    client.rpc().purge_instances(request).await.unwrap();
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /dev/full")]
async fn full_log_disk_does_not_stop_the_server() {
    let full = File::options().write(true).open("/dev/full").unwrap();
    let node = Node::start(full.into(), &[]).await;
    node.wait_until_ready().await;
    node.check_calls(10).await;
    assert!(node.dropped_lines().await >= 10.0);
    node.check_stop().await;
}

#[tokio::test]
async fn closed_log_pipe_does_not_stop_the_server() {
    let mut node = Node::start(Stdio::piped(), &[]).await;
    drop(node.process.stderr.take());
    node.wait_until_ready().await;
    node.check_calls(10).await;
    assert!(node.dropped_lines().await >= 10.0);
    node.check_stop().await;
}

/// A pipe holds 64 KiB. At this log level the start alone writes more.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn unread_log_delays_neither_calls_nor_the_stop() {
    let mut node = Node::start(Stdio::piped(), &["--log-level=debug,durahub=trace"]).await;
    let mut log = node.process.stderr.take().unwrap();
    node.wait_until_ready().await;
    node.check_calls(500).await;
    node.check_stop().await;
    let mut unread = Vec::new();
    within("the end of the log is read", log.read_to_end(&mut unread)).await.unwrap();
    // The server writes a log line completely or not at all.
    assert!(unread.len() > 60 << 10, "the pipe was full");
}

#[tokio::test]
async fn normal_stop_logs_no_error() {
    let mut server = TestServer::start().await;
    assert!(server.terminate().await.success());
    let log = server.log();
    assert!(log.contains("the node has stopped") && !log.contains(r#""level":"ERROR""#), "{log}");
}
