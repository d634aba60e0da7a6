//! Limits of calls per task hub and per connection, and protection against clients that flood the server.

use std::cell::Cell;
use std::time::Duration;

use durahub_proto::wire;
use tonic::{Code, Status};

use harness::actions::complete;
use harness::client::ANSWER_LIMIT;
use harness::server::ServerOptions;
use harness::{Client, Program, TestServer, WorkerOptions, wait};

async fn get(client: &Client) -> Result<(), Status> {
    client.rpc().get_instance(wire::GetInstanceRequest::default()).await.map(drop)
}

pub(crate) async fn with_file(text: &str) -> (TestServer, tempfile::TempDir) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("durahub.toml");
    std::fs::write(&path, text).unwrap();
    let args = vec!["--config".to_owned(), path.display().to_string()];
    let options = ServerOptions { args, ..Default::default() };
    (TestServer::start_with(options).await, directory)
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn rate_limit_sends_a_retry_hint_and_can_be_reloaded() {
    let text = "task_hubs = ['a', 'b']\n[limits]\nhub_calls_per_second = 5\n";
    let (server, directory) = with_file(text).await;
    let (a, b) = (server.client_in("a"), server.client_in("b"));
    let refused = wait::until("a call is refused", async || get(&a).await.err()).await;
    assert_eq!(refused.code(), Code::ResourceExhausted);
    assert!(refused.message().contains("limits.hub_calls_per_second"), "{}", refused.message());
    let hint = refused.metadata().get("grpc-retry-pushback-ms").unwrap().to_str().unwrap();
    let hint: u64 = hint.parse().unwrap();
    assert!((1..=1000).contains(&hint), "{hint}");
    // Another hub has its own limit. Calls of workers are not limited.
    get(&b).await.unwrap();
    for _ in 0..50 {
        a.rpc().hello(()).await.unwrap();
        let none = wire::ActivityResponse { completion_token: "none".into(), ..Default::default() };
        let completed = a.rpc().complete_activity_task(none).await;
        assert!(completed.is_ok_and(|_| true), "a worker's call is not counted");
    }
    // A call after the time in the retry hint is accepted.
    wait::until("a call is refused again", async || get(&a).await.is_err()).await;
    tokio::time::sleep(Duration::from_millis(hint + 300)).await;
    get(&a).await.unwrap();

    // The server reads the changed file without a restart or a signal.
    let path = directory.path().join("durahub.toml");
    let text = "task_hubs = ['a', 'b']\nlog_level = 'info,h2=debug'\ncache_mb = 64\n";
    std::fs::write(&path, text).unwrap();
    wait::until("more calls at once are let in than before", async || {
        futures::future::join_all((0..20).map(|_| get(&a))).await.iter().all(Result::is_ok)
    })
    .await;
    // The log names a setting that needs a restart.
    server.wait_for_log("cache_mb").await;
    get(&a).await.unwrap();
    // The server uses the new log level.
    server.wait_for_log("\"level\":\"DEBUG\"").await;
    // A file with a mistake changes nothing.
    std::fs::write(&path, "[limits]\nhub_calls_per_secnd = 1\n").unwrap();
    wait::until("the log names the mistake", async || server.log().contains("hub_calls_per_secnd"))
        .await;
    for _ in 0..20 {
        get(&a).await.unwrap();
    }
}

/// Changed limits and retention times apply to existing instances, without a restart.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn instance_limits_and_retention_can_be_reloaded() {
    let (server, directory) = with_file("[limits]\nmax_payload_bytes = '1KiB'\n").await;
    let client = server.client();
    let program = Program::new().orchestrator("End", |_| vec![complete(1, "done")]);
    let _worker = program.run(&client, WorkerOptions::default());
    client.start("kept", "End", "").await;
    client.output("kept").await;
    let large = |id: &str| {
        let input = Some("x".repeat(2048).into());
        let (id, name) = (id.to_owned(), "End".to_owned());
        wire::CreateInstanceRequest { instance_id: id, name, input, ..Default::default() }
    };
    let refused = client.rpc().start_instance(large("large")).await.unwrap_err();
    assert!(refused.message().contains("limits.max_payload_bytes"), "{refused}");
    assert!(client.get("kept").await.is_some());

    let text = "[limits]\nmax_payload_bytes = '4KiB'\nmax_instance_id_length = 5\n\
        [retention]\ncompleted = '1s'\n";
    std::fs::write(directory.path().join("durahub.toml"), text).unwrap();
    wait::until("retention removes the instance", async || client.get("kept").await.is_none())
        .await;
    client.rpc().start_instance(large("large")).await.unwrap();
    let refused = client.rpc().start_instance(large("longer")).await.unwrap_err();
    assert!(refused.message().contains("the limit is 5"), "{refused}");
    assert!(!server.log().contains("restart the node to apply"));
}

#[tokio::test]
async fn concurrent_calls_are_limited_per_connection() {
    let server = TestServer::start_with_args(&["--connection-calls-in-flight=2"]).await;
    let one = server.client();
    one.start("slow", "Slow", "").await;
    let wait = || {
        let mut rpc = one.rpc();
        let request = wire::GetInstanceRequest { instance_id: "slow".into(), ..Default::default() };
        // The server may refuse this call while other calls of the test are open, so the task repeats it.
        tokio::spawn(async move {
            // The instance never completes, so this loop runs until the test aborts the task.
            for _ in 0.. {
                let _ = rpc.wait_for_instance_completion(request.clone()).await;
                tokio::task::yield_now().await;
            }
        })
    };
    let waits = [wait(), wait()];
    let refused = async || get(&one).await.err();
    let refused = wait::until("a third call is refused", refused).await;
    assert_eq!(refused.code(), Code::ResourceExhausted);
    assert!(refused.message().contains("limits.connection_calls_in_flight"), "{refused}");
    // Another connection of the same client has its own limit.
    get(&server.client()).await.unwrap();
    // A cancelled call no longer counts against the limit.
    waits.iter().for_each(tokio::task::JoinHandle::abort);
    wait::until("a call is let in again", async || get(&one).await.is_ok()).await;
}

/// The server tells a client how many streams a connection may have. Further calls wait in the client until a stream
/// ends.
#[tokio::test]
async fn streams_are_limited_per_connection() {
    let server = TestServer::start_with_args(&["--connection-streams=10"]).await;
    let (sender, running) = raw(&server).await;
    wait::until("the client knows its limit of ten streams", async || {
        sender.current_max_send_streams() == 10
    })
    .await;
    running.abort();
    // All eleven calls on one connection are answered: the client sends the last one when another one has ended.
    let client = server.client();
    let wait = |name: &str| {
        let (mut rpc, instance_id) = (client.rpc(), name.to_owned());
        let request = wire::GetInstanceRequest { instance_id, ..Default::default() };
        tokio::spawn(async move { rpc.wait_for_instance_completion(request).await.is_ok() })
    };
    client.start("open", "Nobody", "").await;
    let waits: Vec<_> = (0..11).map(|_| wait("open")).collect();
    server.client().terminate("open", "").await;
    for wait in waits {
        assert!(tokio::time::timeout(ANSWER_LIMIT, wait).await.expect("an answer").unwrap());
    }
}

/// Clients and workers read histories. The server limits these calls for clients only; a connection with a
/// `GetWorkItems` call belongs to a worker.
#[tokio::test]
async fn history_calls_are_limited_for_clients_only() {
    let server = TestServer::start_with_args(&["--connection-calls-per-second=5"]).await;
    let history = async |client: &Client| {
        let request = wire::StreamInstanceHistoryRequest::default();
        client.rpc().stream_instance_history(request).await.map(drop)
    };
    let (worker, client) = (server.client(), server.client());
    let stream = worker.rpc().get_work_items(wire::GetWorkItemsRequest::default()).await.unwrap();
    for _ in 0..50 {
        let answer = history(&worker).await;
        assert!(answer.is_ok() || answer.unwrap_err().code() != Code::ResourceExhausted);
    }
    let counted = async || {
        history(&client).await.err().filter(|status| status.code() == Code::ResourceExhausted)
    };
    let refused = wait::until("a client is counted", counted).await;
    assert!(refused.message().contains("limits.connection_calls_per_second"), "{refused}");
    drop(stream);
}

/// A raw HTTP/2 connection, and the task that runs it.
async fn raw(
    server: &TestServer,
) -> (h2::client::SendRequest<bytes::Bytes>, tokio::task::JoinHandle<Result<(), h2::Error>>) {
    let tcp = tokio::net::TcpStream::connect(server.addresses.grpc).await.unwrap();
    let (sender, connection) = h2::client::handshake(tcp).await.unwrap();
    (sender, tokio::spawn(connection))
}

fn hello(server: &TestServer) -> tonic::codegen::http::request::Builder {
    let uri = format!("http://{}/TaskHubSidecarService/Hello", server.addresses.grpc);
    tonic::codegen::http::Request::post(uri).header("content-type", "application/grpc")
}

/// CVE-2023-44487: streams that a client opens and resets at once leave no memory in use and do not keep other
/// clients out.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "depends on speed")]
async fn flood_of_stream_resets_leaves_no_memory_in_use() {
    let server = TestServer::start_with_args(&["--cache-mb=16"]).await;
    server.client().rpc().hello(()).await.unwrap();
    let (mut sender, running) = raw(&server).await;
    let before = resident_mib(server.pid());
    for opened in 0..100_000 {
        sender = match sender.ready().await {
            Ok(sender) => sender,
            // The server may close the connection.
            Err(_) => break,
        };
        let request = hello(&server).body(()).unwrap();
        let Ok((_, mut stream)) = sender.send_request(request, false) else { break };
        stream.send_reset(h2::Reason::CANCEL);
        if opened % 20_000 == 0 {
            let others = async { server.client().rpc().hello(()).await };
            tokio::time::timeout(Duration::from_secs(10), others).await.expect("in time").unwrap();
        }
    }
    let after = resident_mib(server.pid());
    assert!(after < before + 20, "{before} MiB before, {after} MiB after");
    running.abort();
    server.client().rpc().hello(()).await.unwrap();
}

/// Many streams that violate the protocol end their connection.
#[tokio::test]
async fn flood_of_invalid_streams_ends_only_its_connection() {
    let server = TestServer::start().await;
    let (mut sender, running) = raw(&server).await;
    let mut opened = 0_u32;
    while let Ok(ready) = sender.ready().await {
        sender = ready;
        // The header announces five bytes, but the body is empty.
        let request = hello(&server).header("content-length", "5").body(()).unwrap();
        let Ok((answer, _)) = sender.send_request(request, true) else { break };
        let _ = answer.await;
        opened += 1;
        assert!(opened < 10_000, "the server does not stop the flood");
    }
    let ended = running.await.unwrap().unwrap_err();
    assert_eq!(ended.reason(), Some(h2::Reason::ENHANCE_YOUR_CALM), "{ended}");
    server.client().rpc().hello(()).await.unwrap();
}

/// A client never reads its stream of work items. The server must leave the waiting items on disk. The test counts
/// the work items that the server has read into memory, because the memory of the process also depends on the load of
/// the disk.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn unread_worker_stream_uses_little_memory() {
    const STARTS: usize = 1500;
    let server = TestServer::start_with_args(&["--cache-mb=16"]).await;
    let client = server.client();
    let (sender, _running) = raw(&server).await;
    // The client never extends the flow-control window, and asks for thousands of items.
    let wanted = wire::GetWorkItemsRequest {
        max_concurrent_orchestration_work_items: 100_000,
        ..Default::default()
    };
    let message = prost::Message::encode_to_vec(&wanted);
    let mut frame = vec![0];
    frame.extend((message.len() as u32).to_be_bytes());
    frame.extend(message);
    let uri = format!("http://{}/TaskHubSidecarService/GetWorkItems", server.addresses.grpc);
    let request = tonic::codegen::http::Request::post(uri)
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(())
        .unwrap();
    let mut sender = sender.ready().await.unwrap();
    let (answer, mut stream) = sender.send_request(request, false).unwrap();
    stream.send_data(frame.into(), true).unwrap();
    let answer = tokio::time::timeout(ANSWER_LIMIT, answer).await.expect("an answer").unwrap();

    let input = format!("\"{}\"", "x".repeat(64 << 10));
    for batch in (0..STARTS).collect::<Vec<_>>().chunks(50) {
        let starts = batch.iter().map(|n| {
            let (client, input) = (client.clone(), input.clone());
            async move { client.start(&format!("i-{n}"), "Unread", &input).await }
        });
        futures::future::join_all(starts).await;
    }
    let turns = async |name: &str| -> usize {
        let (_, metrics) = server.http_get("/metrics").await.unwrap();
        let start = format!("{name}{{hub=\"default\",kind=\"turn\"}} ");
        metrics.lines().find_map(|line| line.strip_prefix(&start)).unwrap().parse().unwrap()
    };
    // The last starts are committed, but their turns may not be in the queue yet.
    let read_when_all_are_there = async || {
        let read = turns("durahub_leases").await;
        (read + turns("durahub_ready_items").await == STARTS).then_some(read)
    };
    let read = wait::until("each start makes a turn", read_when_all_are_there).await;
    // All inputs together are 94 MiB. 1 MiB may be on its way to the client, and some more in the buffers of its
    // connection.
    assert!((1..=32).contains(&read), "{read} work items of 64 KiB wait in memory");
    drop((answer, sender));
}

/// An empty node needs about 38 MiB. The unused metrics of sled would add 21 MiB (see `Cargo.toml`).
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "depends on the number of cores")]
async fn empty_node_stays_well_below_the_smallest_memory_budget() {
    let server = TestServer::start_with_args(&["--partitions=1"]).await;
    let used = resident_mib(server.pid());
    assert!(used < 50, "{used} MiB");
}

/// A node above its memory budget refuses new work. Running instances continue.
#[tokio::test]
#[cfg_attr(
    any(not(target_os = "linux"), not(feature = "slow-tests")),
    ignore = "slow, and needs /proc"
)]
async fn node_above_its_memory_budget_refuses_only_new_work() {
    let text = "cache_mb = 1024\n";
    let (server, directory) = with_file(text).await;
    let client = server.client();
    let start = |id: String, bytes: usize| {
        let mut rpc = client.rpc();
        let input = Some(harness::noise(&id, bytes).to_owned().into());
        let name = "Waits".to_owned();
        let instance_id = id;
        let request =
            wire::CreateInstanceRequest { instance_id, name, input, ..Default::default() };
        async move { rpc.start_instance(request).await }
    };
    // The node must stay above the smallest memory budget. The large cache keeps the inputs in memory, and they do not
    // compress. So 64 MiB of them are enough, whatever else the node needs.
    for number in 0..256 {
        start(format!("i-{number}"), 256 << 10).await.unwrap();
    }
    let used = resident_mib(server.pid());
    assert!(used >= 80, "{used} MiB");
    let path = directory.path().join("durahub.toml");
    std::fs::write(&path, format!("{text}memory_budget = '64MiB'\n")).unwrap();
    let number = Cell::new(0);
    let refused = async || {
        let id = format!("t-{}", number.replace(number.get() + 1));
        start(id, 1).await.err()
    };
    let refused = wait::until("new work is refused", refused).await;
    assert_eq!(refused.code(), Code::ResourceExhausted);
    for part in ["is short of memory: 0 of 67108864 bytes (memory_budget)", "refuses new instances"]
    {
        assert!(refused.message().contains(part), "{part:?} is missing in {}", refused.message());
    }
    assert!(refused.metadata().get("grpc-retry-pushback-ms").is_some());
    client.raise("i-0", "anything", "").await;
    let mut worker = harness::Worker::connect(&client, Default::default()).await;
    let turn = worker.next_turn().await;
    let done = vec![harness::actions::complete(1, "done")];
    worker.complete_turn(&turn, done).await;
    assert_eq!(client.output(&turn.request.instance_id).await, "done");

    std::fs::write(&path, format!("{text}memory_budget = '64GiB'\n")).unwrap();
    wait::until("new work is begun again", async || start("again".into(), 1).await.is_ok()).await;
}

pub(crate) fn resident_mib(pid: u32) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = text.lines().find(|line| line.starts_with("RssAnon:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() >> 10
}
