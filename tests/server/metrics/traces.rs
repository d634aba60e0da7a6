//! The spans of the real binary, received by a test collector with the messages and the service of OpenTelemetry.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use durahub_proto::wire;
use futures::Stream;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1::Span;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;
use tonic::{Code, Request, Response, Status};
use wire::orchestrator_action::OrchestratorActionType as Type;

use super::scrape;
use harness::actions::{action, complete, schedule_task};
use harness::client::ANSWER_LIMIT;
use harness::security::Ca;
use harness::wait::until;
use harness::{Client, TestServer, Worker, WorkerOptions, ports};

/// The trace context of a client, the context of an activity in the same trace, and a context that is not sampled.
const CLIENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
const TASK: &str = "00-0af7651916cd43dd8448eb211c80319c-00f067aa0ba902b7-01";
const UNRECORDED: &str = "00-ffffffffffffffffffffffffffffffff-b7ad6b7169203331-00";

/// Everything that the collector has received.
#[derive(Clone, Default)]
struct ReceivedSpans(Arc<Mutex<Received>>);

#[derive(Default)]
struct Received {
    spans: Vec<Span>,
    resource: Vec<KeyValue>,
    authorization: Option<String>,
}

#[tonic::async_trait]
impl TraceService for ReceivedSpans {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        let header = request.metadata().get("authorization").map(|it| it.to_str().unwrap().into());
        let mut received_data = self.0.lock().unwrap();
        received_data.authorization = header;
        for of_program in request.into_inner().resource_spans {
            received_data.resource = of_program.resource.unwrap().attributes;
            for part in of_program.scope_spans {
                assert_eq!(part.scope.unwrap().name, "durahub");
                received_data.spans.extend(part.spans);
            }
        }
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

/// A collector that runs until it is dropped.
struct Collector {
    address: SocketAddr,
    received: ReceivedSpans,
    serving: JoinHandle<()>,
}

impl Drop for Collector {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

impl Collector {
    async fn start() -> Collector {
        Collector::start_at("127.0.0.1:0".parse().unwrap()).await
    }

    async fn start_at(address: SocketAddr) -> Collector {
        let listener = TcpListener::bind(address).await.unwrap();
        let address = listener.local_addr().unwrap();
        Collector::over(address, TcpListenerStream::new(listener))
    }

    fn over<Io>(
        address: SocketAddr,
        incoming: impl Stream<Item = std::io::Result<Io>> + Send + 'static,
    ) -> Collector
    where
        Io: tokio::io::AsyncRead
            + tokio::io::AsyncWrite
            + tonic::transport::server::Connected
            + Send
            + Unpin
            + 'static,
    {
        let received = ReceivedSpans::default();
        let service = TraceServiceServer::new(received.clone());
        let serving = Server::builder().add_service(service).serve_with_incoming(incoming);
        let serving = tokio::spawn(async move { serving.await.unwrap() });
        Collector { address, received, serving }
    }

    fn flag(&self) -> String {
        format!("--tracing-endpoint=http://{}", self.address)
    }

    /// Waits until the collector has `count` spans of an instance, and returns them.
    async fn spans(&self, instance: &str, count: usize) -> Vec<Span> {
        let are_there = async || {
            let spans = self.spans_now(instance);
            if spans.len() >= count {
                return Ok(spans);
            }
            Err(spans.into_iter().map(|span| span.name).collect::<Vec<_>>())
        };
        let what = format!("the collector has {count} spans of {instance}");
        let spans = until(what, are_there).await;
        assert_eq!(spans.len(), count, "{spans:#?}");
        spans
    }

    /// The spans that name the instance, and their child spans.
    fn spans_now(&self, instance: &str) -> Vec<Span> {
        let received_data = self.received.0.lock().unwrap();
        let names =
            |span: &&Span| text(&span.attributes, "durabletask.task.instance_id") == instance;
        let named: Vec<_> = received_data.spans.iter().filter(names).cloned().collect();
        let ids: Vec<_> = named.iter().map(|span| span.span_id.clone()).collect();
        let parts = received_data.spans.iter().filter(|span| ids.contains(&span.parent_span_id));
        let parts: Vec<_> = parts.filter(|span| !ids.contains(&span.span_id)).cloned().collect();
        named.into_iter().chain(parts).collect()
    }
}

/// The text of an attribute. Empty if there is none.
fn text<'a>(attributes: &'a [KeyValue], key: &str) -> &'a str {
    let found = attributes.iter().find(|attribute| attribute.key == key);
    match found.and_then(|found| found.value.as_ref()?.value.as_ref()) {
        Some(Value::StringValue(text)) => text,
        _ => "",
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn named<'a>(spans: &'a [Span], name: &str) -> Vec<&'a Span> {
    spans.iter().filter(|span| span.name == name).collect()
}

/// The spans `server:wait` and `server:commit` of a work item. Both lie within the span of the item, in this order.
fn parts_of<'a>(spans: &'a [Span], item: &Span) -> (&'a Span, &'a Span) {
    let mut parts = spans.iter().filter(|span| span.parent_span_id == item.span_id);
    let (wait, commit) = (parts.next().unwrap(), parts.next().unwrap());
    assert_eq!((wait.name.as_str(), commit.name.as_str()), ("server:wait", "server:commit"));
    assert!(parts.next().is_none());
    assert_eq!(wait.start_time_unix_nano, item.start_time_unix_nano);
    assert!(wait.end_time_unix_nano <= commit.start_time_unix_nano);
    assert!(commit.start_time_unix_nano <= commit.end_time_unix_nano);
    assert_eq!(commit.end_time_unix_nano, item.end_time_unix_nano);
    (wait, commit)
}

fn context(trace_parent: &str) -> wire::TraceContext {
    wire::TraceContext {
        trace_parent: trace_parent.into(),
        trace_state: Some("vendor=1".into()),
        ..Default::default()
    }
}

async fn start(client: &Client, id: &str, parent: Option<&str>) -> Result<(), Status> {
    let request = wire::CreateInstanceRequest {
        instance_id: id.into(),
        name: "Greet".into(),
        parent_trace_context: parent.map(context),
        ..Default::default()
    };
    client.rpc().start_instance(request).await.map(drop)
}

/// A start, two turns and an activity: the parent of each span is the context that the SDK sent.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "depends on speed")]
async fn spans_are_children_of_the_contexts_of_the_sdks() {
    let collector = Collector::start().await;
    let directory = tempfile::tempdir().unwrap();
    let headers = directory.path().join("headers");
    std::fs::write(&headers, "authorization: Bearer key\n").unwrap();
    let server = TestServer::start_with_args(&[
        &collector.flag(),
        &format!("--tracing-headers-file={}", headers.display()),
        "--tracing-resource-attributes=deployment.environment.name=test",
    ])
    .await;
    let client = server.client();
    start(&client, "i1", Some(CLIENT)).await.unwrap();
    // No worker is connected, so the turn waits.
    tokio::time::sleep(Duration::from_millis(100)).await;
    let mut worker = Worker::connect(&client, WorkerOptions::default()).await;
    let turn = worker.next_turn().await;
    let task = wire::ScheduleTaskAction {
        name: "Hello".into(),
        version: Some("2".into()),
        parent_trace_context: Some(context(TASK)),
        ..Default::default()
    };
    worker.complete_turn(&turn, vec![action(1, Type::ScheduleTask(task))]).await;
    let activity = worker.next_activity().await;
    // Workers get exactly the contexts that the SDKs sent (R6.3, R6.11, R6.13).
    assert_eq!(activity.request.parent_trace_context, Some(context(TASK)));
    worker.complete_activity(&activity, "hi").await;
    let turn = worker.next_turn().await;
    worker.complete_turn(&turn, vec![complete(2, "done")]).await;
    assert_eq!(client.output("i1").await, "done");

    let spans = collector.spans("i1", 10).await;
    let mut ids: Vec<_> = spans.iter().map(|span| span.span_id.clone()).collect();
    ids.sort_unstable();
    ids.dedup();
    assert_eq!(ids.len(), spans.len());
    for span in &spans {
        assert_eq!(hex(&span.trace_id), "0af7651916cd43dd8448eb211c80319c");
        assert_eq!(span.trace_state, "vendor=1");
        assert!(span.start_time_unix_nano <= span.end_time_unix_nano);
        assert_eq!(span.flags & 1, 1);
    }
    let started = named(&spans, "server:start:Greet");
    assert_eq!(started.len(), 1);
    assert_eq!(
        (hex(&started[0].parent_span_id).as_str(), started[0].kind),
        ("b7ad6b7169203331", 2)
    );
    let turns = named(&spans, "server:orchestration:Greet");
    assert_eq!(turns.len(), 2);
    for turn in &turns {
        assert_eq!(hex(&turn.parent_span_id), "b7ad6b7169203331");
        assert_eq!(text(&turn.attributes, "durabletask.type"), "orchestration");
        assert_eq!(text(&turn.attributes, "durahub.outcome"), "committed");
        assert_eq!(text(&turn.attributes, "durahub.hub"), "default");
        parts_of(&spans, turn);
    }
    let (wait, _) = parts_of(&spans, turns[0]);
    let waited = wait.end_time_unix_nano - wait.start_time_unix_nano;
    assert!(waited >= 100_000_000, "schedule to start: {waited} ns");
    let activities = named(&spans, "server:activity:Hello");
    assert_eq!(activities.len(), 1);
    assert_eq!(hex(&activities[0].parent_span_id), "00f067aa0ba902b7");
    assert_eq!(text(&activities[0].attributes, "durabletask.task.version"), "2");
    parts_of(&spans, activities[0]);

    let received_data = collector.received.0.lock().unwrap();
    assert_eq!(received_data.authorization.as_deref(), Some("Bearer key"));
    for (key, value) in [
        ("service.name", "durahub"),
        ("service.version", env!("CARGO_PKG_VERSION")),
        ("service.instance.id", "1"),
        ("deployment.environment.name", "test"),
    ] {
        assert_eq!(text(&received_data.resource, key), value);
    }
}

/// Without a context, all spans of one execution form one trace. A context that is not sampled creates no spans. An
/// invalid context is ignored (R6.11).
#[tokio::test]
async fn executions_without_a_context_have_their_own_trace() {
    let collector = Collector::start().await;
    let server = TestServer::start_with_args(&[&collector.flag()]).await;
    let (client, mut worker) = server.client_and_worker().await;
    for (id, parent) in [("silent", Some(UNRECORDED)), ("odd", Some("garbage")), ("own", None)] {
        start(&client, id, parent).await.unwrap();
        let turn = worker.next_turn_of(id).await;
        worker.complete_turn(&turn, vec![schedule_task(1, "Hello", "")]).await;
        let activity = worker.next_activity().await;
        worker.complete_activity(&activity, "hi").await;
        let turn = worker.next_turn_of(id).await;
        worker.complete_turn(&turn, vec![complete(2, "done")]).await;
    }
    let mut traces = Vec::new();
    for id in ["odd", "own"] {
        let spans = collector.spans(id, 10).await;
        let items: Vec<_> = spans.iter().filter(|it| !it.name.contains(":start:")).collect();
        let roots = items.iter().filter(|span| span.parent_span_id.is_empty());
        assert_eq!((items.len(), roots.count()), (9, 3));
        assert!(items.iter().all(|span| span.trace_id == items[0].trace_id), "one trace");
        traces.push(items[0].trace_id.clone());
    }
    assert_ne!(traces[0], traces[1]);
    // The server sends spans in the order of their ends, so spans of the first instance would have arrived.
    assert!(collector.spans_now("silent").is_empty());
    // An instrumented gRPC client sends its context in a header.
    let mut request = Request::new(wire::CreateInstanceRequest {
        instance_id: "header".into(),
        name: "Nobody".into(),
        ..Default::default()
    });
    request.metadata_mut().insert("traceparent", CLIENT.parse().unwrap());
    client.rpc().start_instance(request).await.unwrap();
    let spans = collector.spans("header", 1).await;
    assert_eq!(hex(&spans[0].parent_span_id), "b7ad6b7169203331");
}

/// Spans of signals and entity batches, of items that were sent again, and of refused calls.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "depends on speed")]
async fn spans_show_entity_batches_and_failed_items() {
    let collector = Collector::start().await;
    let server = TestServer::start_with_args(&[&collector.flag(), "--orchestrator-lease=1s"]).await;
    let (client, mut worker) = server.client_and_worker().await;
    let signal = wire::SignalEntityRequest {
        instance_id: "@counter@1".into(),
        name: "add".into(),
        parent_trace_context: Some(context(CLIENT)),
        ..Default::default()
    };
    client.rpc().signal_entity(signal).await.unwrap();
    let batch = worker.next_entity().await;
    let success = wire::OperationResultSuccess::default();
    let success = wire::operation_result::ResultType::Success(success);
    let results = vec![wire::OperationResult { result_type: Some(success) }];
    let result = wire::EntityBatchResult { results, ..Default::default() };
    worker.complete_entity(&batch, result).await;
    let spans = collector.spans("@counter@1", 4).await;
    let signals = named(&spans, "server:signal:counter");
    assert_eq!(hex(&signals[0].parent_span_id), "b7ad6b7169203331");
    let batches = named(&spans, "server:entity:counter");
    assert!(batches[0].parent_span_id.is_empty());
    parts_of(&spans, batches[0]);

    start(&client, "late", Some(CLIENT)).await.unwrap();
    let turn = worker.next_turn_of("late").await;
    worker.abandon_turn(&turn).await;
    // The turn is sent again after a delay. The worker does not complete it before its lease ends.
    worker.next_turn_of("late").await;
    let turn = worker.next_turn_of("late").await;
    worker.complete_turn(&turn, vec![complete(1, "done")]).await;
    let spans = collector.spans("late", 8).await;
    let outcomes = named(&spans, "server:orchestration:Greet").into_iter().map(|span| {
        let failed = span.status.as_ref().is_some_and(|status| status.code == 2);
        (text(&span.attributes, "durahub.outcome"), failed)
    });
    let outcomes: Vec<_> = outcomes.collect();
    assert_eq!(outcomes, [("given_back", true), ("lease_ended", true), ("committed", false)]);

    let id = "x".repeat(101);
    let refused = start(&client, &id, Some(CLIENT)).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);
    let spans = collector.spans(&id, 1).await;
    assert_eq!(spans[0].status.as_ref().unwrap().message, "InvalidArgument");
}

/// The server logs once that the collector is unreachable. Calls succeed meanwhile, and dropped spans are counted.
/// When the collector is back, it gets the new spans.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn unreachable_collector_delays_no_call() {
    let address = ports::free();
    let server =
        TestServer::start_with_args(&[&format!("--tracing-endpoint=http://{address}")]).await;
    let client = server.client();
    let dropped = r#"durahub_spans_dropped_total{reason="unsent"}"#;
    let until = tokio::time::Instant::now() + ANSWER_LIMIT;
    let mut started = 0;
    while scrape(&server).await.get(dropped) < 20.0 {
        assert!(tokio::time::Instant::now() < until, "dropped spans are not counted");
        start(&client, &format!("i{started}"), Some(CLIENT)).await.unwrap();
        started += 1;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let lines = |text: &str| server.log().matches(text).count();
    server.wait_for_log("spans do not reach the collector").await;
    assert_eq!(lines("spans do not reach the collector"), 1, "{}", server.log());
    assert_eq!(scrape(&server).await.get("durahub_spans_sent_total"), 0.0);

    let collector = Collector::start_at(address).await;
    while lines("spans reach the collector again") == 0 {
        assert!(tokio::time::Instant::now() < until, "the server does not reach the collector");
        start(&client, &format!("i{started}"), Some(CLIENT)).await.unwrap();
        started += 1;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    start(&client, "there", Some(CLIENT)).await.unwrap();
    collector.spans("there", 1).await;
    assert!(scrape(&server).await.get("durahub_spans_sent_total") > 0.0);
    assert_eq!(lines("spans do not reach the collector"), 1);
}

/// The collector accepts connections and never answers. The number of waiting spans is limited, and no call waits.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn number_of_waiting_spans_is_limited() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let flag = format!("--tracing-endpoint=http://{}", silent.local_addr().unwrap());
    let server = TestServer::start_with_args(&[&flag]).await;
    let client = server.client();
    // The server refuses these calls before it stores anything, so many of them take little time.
    let id = "x".repeat(101);
    for _ in 0..100 {
        let calls = (0..100).map(|_| start(&client, &id, Some(CLIENT)));
        for answer in futures::future::join_all(calls).await {
            assert_eq!(answer.unwrap_err().code(), Code::InvalidArgument);
        }
    }
    let full = scrape(&server).await.get(r#"durahub_spans_dropped_total{reason="full"}"#);
    // 8,192 spans wait, and some more are in the request to the collector.
    assert!((1.0..=1_808.0).contains(&full), "{full}");
}

/// The remaining spans are sent over TLS when the node stops.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "depends on speed")]
async fn last_spans_are_sent_when_the_node_stops() {
    let directory = tempfile::tempdir().unwrap();
    let ca = Ca::new("collectors");
    let ca_file = ca.write(&directory.path().join("ca.pem"));
    let pair = ca.issue(directory.path(), "collector", &["localhost"], "collector");
    let files = durahub_base::tls::ServerFiles { cert: pair.cert, key: pair.key, client_ca: None };
    let tls = durahub_base::tls::ServerTls::load(files, durahub_base::tls::HTTP2).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let never = durahub_base::tls::PlaintextPolicy::Never;
    let incoming = durahub_base::tls::accept(
        listener,
        Some((Arc::new(tls), never)),
        Default::default(),
        durahub_base::tls::HTTP2,
    );
    let collector = Collector::over(address, incoming);
    let mut server = TestServer::start_with_args(&[
        &format!("--tracing-endpoint=https://localhost:{}", address.port()),
        &format!("--tracing-ca-file={}", ca_file.display()),
    ])
    .await;
    start(&server.client(), "last", Some(CLIENT)).await.unwrap();
    assert!(server.terminate().await.success());
    assert_eq!(collector.spans_now("last").len(), 1);
}
