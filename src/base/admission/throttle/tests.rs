//! Tests the limits for calls, and how long a call holds its permits for request memory.

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use http_body::Frame;
use http_body_util::StreamBody;
use tokio::sync::{Notify, mpsc};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Code;

use super::*;
use crate::auth::{code_of, rpc};
use crate::wait::within;

const START: &str = "/TaskHubSidecarService/StartInstance";
const COMPLETE: &str = "/TaskHubSidecarService/CompleteActivityTask";
const WAIT: &str = "/TaskHubSidecarService/WaitForInstanceCompletion";

fn message(bytes: usize) -> Bytes {
    [&[0][..], &(bytes as u32).to_be_bytes(), &vec![7; bytes]].concat().into()
}

/// Makes calls on one connection. The handler of the calls reads each request to its end, and responds when the test
/// allows it.
struct TestClient {
    throttle: Throttle,
    connection: ConnectionInfo,
    may_respond: Arc<Notify>,
    /// The permits of all requests that the handler has received.
    permits: Arc<Mutex<Vec<RequestReservation>>>,
}

type ResponseFuture = BoxFuture<'static, Response<Body>>;

impl TestClient {
    fn new(limits: ThrottleSettings) -> TestClient {
        let connection = ConnectionInfo::new("127.0.0.1:1".parse().unwrap(), None);
        let throttle = Throttle::new(limits, Clock::manual(0));
        let (may_respond, permits) = Default::default();
        TestClient { throttle, connection, may_respond, permits }
    }

    /// Begins a call with a header of `headers` bytes. Returns a sender for the request body, and the future response.
    fn call(&self, path: &str, headers: usize) -> (mpsc::UnboundedSender<Bytes>, ResponseFuture) {
        let (pieces, body) = mpsc::unbounded_channel();
        let frames =
            UnboundedReceiverStream::new(body).map(|data| Ok::<_, Status>(Frame::data(data)));
        let mut request = Request::new(Body::new(StreamBody::new(frames)));
        *request.uri_mut() = path.parse().unwrap();
        if headers > 0 {
            let value = "x".repeat(headers - "x-much".len()).parse().unwrap();
            request.headers_mut().insert("x-much", value);
        }
        request.extensions_mut().insert(self.connection.clone());
        let (throttle, rule) = (self.throttle.clone(), rpc(path));
        let (may_respond, permits) = (self.may_respond.clone(), self.permits.clone());
        let handler = async move |request: Request<Body>| {
            permits.lock().extend(request.extensions().get::<RequestReservation>().cloned());
            if let Err(status) = request.into_body().collect().await {
                return status.into_http();
            }
            may_respond.notified().await;
            Response::default()
        };
        (pieces, Box::pin(async move { throttle.limit(rule, request, handler).await }))
    }

    fn permitted_bytes(&self) -> usize {
        self.throttle.memory_usage().0
    }

    /// Lets the handler respond to one call, and releases the memory permits of the call.
    async fn finish(&self, response: ResponseFuture) {
        self.may_respond.notify_one();
        let response = within("the handler responds", response).await;
        assert_eq!(code_of(&response), Code::Ok);
        self.permits.lock().clear();
    }
}

#[tokio::test]
async fn permits_are_held_as_long_as_the_handler_may_keep_the_message() {
    let client = TestClient::new(ThrottleSettings::default());
    for (path, after_reading) in [(START, 30_000), (COMPLETE, 30_000), (WAIT, 0)] {
        let (pieces, mut response) = client.call(path, 0);
        for piece in [0..10, 10..30_005] {
            pieces.send(message(30_000).slice(piece)).unwrap();
            assert!((&mut response).now_or_never().is_none());
            assert_eq!(client.permitted_bytes(), 30_000, "{path}");
        }
        drop(pieces);
        assert!((&mut response).now_or_never().is_none());
        assert_eq!(client.permitted_bytes(), after_reading, "{path}");
        client.finish(response).await;
        assert_eq!(client.permitted_bytes(), 0, "{path}");
    }
}

/// A handler may continue after its caller has disconnected. The request message is then still in memory, so the
/// handler must keep the permits of the message.
#[tokio::test]
async fn a_handler_may_keep_the_permits_after_its_caller_has_disconnected() {
    let client = TestClient::new(ThrottleSettings::default());
    let (pieces, mut response) = client.call(COMPLETE, 0);
    pieces.send(message(30_000)).unwrap();
    assert!((&mut response).now_or_never().is_none());
    drop(response);
    assert_eq!(client.permitted_bytes(), 30_000);
    client.permits.lock().clear();
    assert_eq!(client.permitted_bytes(), 0);
}

/// Large requests of clients may use all memory for client requests. Requests of workers are still accepted, because
/// they have memory of their own.
#[tokio::test]
async fn client_requests_do_not_delay_completions_of_workers() {
    let client = TestClient::new(ThrottleSettings {
        request_bytes: 4 << 20,
        connection_request_bytes: 1 << 20,
        ..ThrottleSettings::default()
    });
    for bytes in [60_000, 16 << 20] {
        let mut uploads = Vec::new();
        while client.throttle.memory_usage().1 == 0 {
            let (pieces, mut response) = client.call(START, 0);
            pieces.send(message(bytes).slice(0..10)).unwrap();
            assert!((&mut response).now_or_never().is_none());
            uploads.push((pieces, response));
        }
        let (pieces, mut response) = client.call(COMPLETE, 0);
        pieces.send(message(bytes)).unwrap();
        drop(pieces);
        assert!((&mut response).now_or_never().is_none());
        assert_eq!(client.throttle.memory_usage().1, 1, "the last upload of {bytes} bytes");
        client.finish(response).await;
    }
}

/// A request with large headers acquires the permits for its headers and its message together. It also releases them
/// together.
#[tokio::test]
async fn large_headers_share_the_permits_of_their_message() {
    let client = TestClient::new(ThrottleSettings::default());
    for (path, after_reading) in [(START, 60_000), (WAIT, 0)] {
        let (pieces, mut response) = client.call(path, 60_000);
        assert!((&mut response).now_or_never().is_none());
        assert_eq!(client.permitted_bytes(), 0, "{path} before its message");
        for piece in [0..10, 10..105] {
            pieces.send(message(100).slice(piece)).unwrap();
            assert!((&mut response).now_or_never().is_none());
            assert_eq!(client.permitted_bytes(), 60_000, "{path}");
        }
        drop(pieces);
        assert!((&mut response).now_or_never().is_none());
        assert_eq!(client.permitted_bytes(), after_reading, "{path}");
        client.finish(response).await;
    }
}

/// A client may send large headers and then no message. The node limits the number of such calls, and ends each of them
/// after `limits.request_time`.
#[tokio::test]
async fn calls_with_large_headers_and_no_message_are_limited_and_end() {
    let request_time = Duration::from_millis(100);
    let client = TestClient::new(ThrottleSettings {
        request_bytes: 2 << 20,
        request_time,
        ..ThrottleSettings::default()
    });
    // Half of the 2 MiB of request memory is for waiting requests. This is enough for 12 requests.
    let mut calls: Vec<_> = (0..12).map(|_| client.call(WAIT, 60_000)).collect();
    for (_, response) in &mut calls {
        assert!(response.now_or_never().is_none());
    }
    let refused = client.call(WAIT, 60_000).1.await;
    let error_text = refused.headers()["grpc-message"].to_str().unwrap();
    assert!(error_text.contains("limits.request_bytes"), "{error_text}");
    for (_pieces, response) in calls {
        assert_eq!(code_of(&response.await), Code::DeadlineExceeded);
    }
    let (pieces, mut response) = client.call(WAIT, 60_000);
    pieces.send(message(100)).unwrap();
    drop(pieces);
    assert!((&mut response).now_or_never().is_none());
    client.finish(response).await;
}

/// A short message needs no permits. But its request must also end if the rest of the message does not arrive in time.
#[tokio::test]
async fn a_request_with_an_incomplete_short_message_ends() {
    let request_time = Duration::from_millis(100);
    let client = TestClient::new(ThrottleSettings { request_time, ..ThrottleSettings::default() });
    for sent in [0, 3, 10] {
        let (pieces, response) = client.call(START, 0);
        pieces.send(message(100).slice(0..sent)).unwrap();
        let ended = within("the request ends", response).await;
        assert_eq!(code_of(&ended), Code::DeadlineExceeded);
    }
}

/// R1.3, R1.4: if the server does not implement a call, the client receives the error at once, even before it sends a
/// message.
#[tokio::test]
async fn a_call_that_is_not_implemented_ends_before_its_message_arrives() {
    let client = TestClient::new(ThrottleSettings::default());
    let path = "/microsoft.durabletask.sandboxes.SandboxActivities/ConnectSandboxActivityWorker";
    let (_pieces, response) = client.call(path, 0);
    let refused = response.now_or_never().expect("the call does not wait");
    assert_eq!(code_of(&refused), Code::Unimplemented);
}

fn connection() -> ConnectionState {
    ConnectionState::new(&ThrottleSettings::default())
}

fn retry_ms(refused: &Status) -> &str {
    refused.metadata().get(PUSHBACK).unwrap().to_str().unwrap()
}

#[test]
fn a_refused_call_is_allowed_after_the_retry_time() {
    let clock = Clock::manual(0);
    let hub = CallThrottle { per_second: 10, in_flight: 0 };
    let throttle =
        Throttle::new(ThrottleSettings { hub, ..ThrottleSettings::default() }, clock.clone());
    for _ in 0..10 {
        throttle.begin_call("a", &connection()).unwrap();
    }
    let refused = throttle.begin_call("a", &connection()).err().unwrap();
    assert_eq!(retry_ms(&refused), "100");
    assert!(
        refused.message().contains("task hub a")
            && refused.message().contains("hub_calls_per_second")
    );
    // Each task hub has its own call counter.
    throttle.begin_call("b", &connection()).unwrap();
    clock.shift(100_000_000);
    throttle.begin_call("a", &connection()).unwrap();
    assert!(throttle.begin_call("a", &connection()).is_err());
    throttle.set(ThrottleSettings::default());
    throttle.begin_call("a", &connection()).unwrap();
}

#[test]
fn calls_in_flight_are_limited_for_each_connection() {
    let in_flight = CallThrottle { per_second: 0, in_flight: 2 };
    let limits = ThrottleSettings { connection: in_flight, ..ThrottleSettings::default() };
    let throttle = Throttle::new(limits, Clock::manual(0));
    let (one, other) = (connection(), connection());
    let held: Vec<_> = (0..2).map(|_| throttle.begin_call("a", &one).unwrap()).collect();
    let refused = throttle.begin_call("b", &one).err().unwrap();
    assert!(refused.message().contains("connection_calls_in_flight"), "{}", refused.message());
    throttle.begin_call("a", &other).unwrap();
    drop(held);
    throttle.begin_call("a", &one).unwrap();
}

#[test]
fn counters_of_idle_hubs_are_removed() {
    let clock = Clock::manual(0);
    let hub = CallThrottle { per_second: 5, in_flight: 5 };
    let throttle =
        Throttle::new(ThrottleSettings { hub, ..ThrottleSettings::default() }, clock.clone());
    for n in 0..10 * HUBS {
        clock.shift(2_000_000_000);
        throttle.begin_call(&format!("hub-{n}"), &connection()).unwrap();
    }
    assert!(throttle.0.hubs.lock().by_name.len() <= HUBS);
}

/// The search for idle call counters must be rare. Otherwise the first call to a new task hub would be slow if there
/// are many busy task hubs.
#[test]
fn many_busy_hubs_do_not_make_new_hubs_slower() {
    let hub = CallThrottle { per_second: 0, in_flight: 5 };
    let throttle =
        Throttle::new(ThrottleSettings { hub, ..ThrottleSettings::default() }, Clock::manual(0));
    let mut checks = 0;
    let mut last_remaining = 0;
    let running: Vec<_> = (0..8 * HUBS)
        .map(|n| {
            let call = throttle.begin_call(&format!("hub-{n}"), &connection()).unwrap();
            let remaining = throttle.0.hubs.lock().remaining;
            checks += usize::from(remaining != last_remaining) * remaining;
            last_remaining = remaining;
            call
        })
        .collect();
    assert!(checks <= 2 * running.len(), "{checks} checks for {} task hubs", running.len());
}
