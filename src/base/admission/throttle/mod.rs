//! Limits for the calls, requests and unread responses of clients, so that no client exhausts the node.
//!
//! - Calls per second and calls in flight: for each task hub and each connection ([`call_bucket`]). A call above the
//!   limit fails.
//! - Memory for requests: for the node and each connection ([`request_memory`]). The node reads a message only when it
//!   has memory for the whole message. If the rest of a request does not arrive in time, the request ends with an error
//!   ([`request_body`]).
//! - Memory for unread responses: for each connection ([`reservation`]). A handler waits for this memory before it creates a
//!   response.
//!
//! A refused call fails with `RESOURCE_EXHAUSTED`. The error message and the header `grpc-retry-pushback-ms` contain
//! the time after which the client should try again. The settings may change while the node runs. Each node counts only
//! its own calls. There are no limits for the whole cluster.
//!
//! The limits for calls do not apply to workers, and the requests of workers have memory of their own. If the node
//! refused or delayed the result of a work item, another worker would execute the work item again. Clients and workers
//! use the same call to read a history. Such a call counts as a worker's call if its connection has opened a worker
//! stream.

mod call_bucket;
mod http_port;
mod request_body;
mod request_memory;
mod request_size;
mod reservation;

use std::any::Any;
use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use durahub_proto::ErrorReason;
use http_body_util::BodyExt as _;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, Request, Response};
use tonic::metadata::MetadataValue;

pub use request_memory::{HEADER_BYTES, windows};
pub use reservation::{RequestReservation, ResponseReservation};

use crate::auth::{CallRule, Identity, REST_CALL, Requirement, call_authorization};
use crate::clock::Clock;
use crate::tls::ConnectionInfo;
use call_bucket::{CallBucket, CallGuard};
use request_body::{DrainOnDrop, RequestBody};
use request_memory::{ByteBudget, NodeMemory};
use request_size::SizeClass;

/// Path of the call that opens a worker stream. A connection with such a call belongs to a worker.
const WORKER_STREAM_METHOD: &str = "/TaskHubSidecarService/GetWorkItems";
/// Paths of the only calls whose request is a stream of messages.
const REFLECTION_METHODS: [&str; 2] = [
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
];
/// Maximum number of reflection calls in flight on one connection.
const REFLECTION_CALLS: usize = 8;
/// Maximum size of headers and messages that need no memory permits, in bytes. They are small compared with the other
/// memory of a call.
const MAX_UNRESERVED: usize = 4 << 10;
/// Minimum number of call counters before the node removes the counters of idle task hubs.
const HUBS: usize = 1024;
/// If too many calls wait or are in flight, the node refuses further calls. The client should repeat a refused call
/// after this number of milliseconds.
const RETRY_MS: u64 = 1000;
/// Response header that contains the number of milliseconds after which a gRPC client should repeat the call.
const PUSHBACK: &str = "grpc-retry-pushback-ms";

/// Limits for the calls to a task hub or on a connection. 0 means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallThrottle {
    /// Maximum number of calls per second. After a second without calls, this number of calls may arrive at once.
    pub per_second: u32,
    /// Maximum number of calls in flight.
    pub in_flight: u32,
}

/// All limits of a node. If `unread_bytes` or `connection_request_bytes` changes, the connections that are already in
/// use keep the old value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ThrottleSettings {
    /// Limits for the calls to each task hub.
    pub hub: CallThrottle,
    /// Limits for the calls on each connection.
    pub connection: CallThrottle,
    /// Maximum total size of the unread responses on one connection, in bytes. A response is unread until the client
    /// has received it.
    pub unread_bytes: usize,
    /// Maximum total size of the client requests in the memory of this node, in bytes. Requests of workers may use half
    /// of this size in addition.
    pub request_bytes: usize,
    /// Maximum total size of the requests in memory that belong to one connection, in bytes.
    pub connection_request_bytes: usize,
    /// Maximum size of a message, in bytes. This limit never changes while the node runs.
    pub message_bytes: usize,
    /// Time within which the next part of a request must arrive.
    pub request_time: Duration,
}

/// Applies the limits of a node. Clones share the counters.
#[derive(Clone)]
pub struct Throttle(Arc<Shared>);

struct Shared {
    node: RwLock<NodeState>,
    hubs: Mutex<HubBuckets>,
    clock: Clock,
}

struct NodeState {
    limits: ThrottleSettings,
    /// Memory for requests of clients, and memory for requests of workers.
    memory: [Arc<NodeMemory>; 2],
}

impl NodeState {
    fn new(limits: ThrottleSettings) -> NodeState {
        let bytes = [limits.request_bytes, limits.request_bytes / 2];
        NodeState { limits, memory: bytes.map(|bytes| Arc::new(NodeMemory::new(bytes))) }
    }
}

/// Call counters by task hub. A counter is created when a client names a task hub for the first time, even if the task
/// hub does not exist.
#[derive(Default)]
struct HubBuckets {
    by_name: BTreeMap<String, CallBucket>,
    /// Number of counters that remained when idle counters were last removed.
    remaining: usize,
}

/// State of a client connection. It is dropped when the connection closes.
struct ConnectionState {
    calls: Mutex<CallBucket>,
    /// Whether the connection has opened a worker stream.
    is_worker: AtomicBool,
    /// Memory for requests of clients, and memory for requests of workers.
    memory: [ByteBudget; 2],
    unread: Arc<Semaphore>,
    reflection_calls: Arc<Semaphore>,
}

impl ConnectionState {
    fn new(limits: &ThrottleSettings) -> ConnectionState {
        ConnectionState {
            calls: Mutex::default(),
            is_worker: AtomicBool::new(false),
            memory: [(); 2].map(|()| ByteBudget::of_connection(limits.connection_request_bytes)),
            unread: Arc::new(Semaphore::new(limits.unread_bytes.max(reservation::MAX_RESPONSE))),
            reflection_calls: Arc::new(Semaphore::new(REFLECTION_CALLS)),
        }
    }

    /// Whether the limits for calls apply to a call on this connection. `needs` is the permission that the call
    /// requires.
    fn counts(&self, needs: Option<Requirement>) -> bool {
        match needs {
            Some(Requirement::Read | Requirement::Contribute | Requirement::Administer) => true,
            Some(Requirement::ReadOrWork) => !self.is_worker.load(Ordering::Relaxed),
            _ => false,
        }
    }
}

/// An admitted request, its memory permit, and the guards of its call. The call counts as in flight until the guards
/// are dropped.
type Admitted = (Request<Body>, RequestReservation, [Option<CallGuard>; 2]);

/// The message with which a worker completes a work item.
pub enum CompletionMessage {
    Whole(Bytes),
    TooLarge { bytes: usize, limit: usize },
}

impl Throttle {
    /// Creates a throttle with these limits.
    #[must_use]
    pub fn new(limits: ThrottleSettings, clock: Clock) -> Throttle {
        let (node, hubs) = (RwLock::new(NodeState::new(limits)), Mutex::default());
        Throttle(Arc::new(Shared { node, hubs, clock }))
    }

    /// Changes the limits. They apply to all calls that begin after the change.
    pub fn set(&self, limits: ThrottleSettings) {
        let mut node = self.0.node.write();
        let limits = ThrottleSettings { message_bytes: node.limits.message_bytes, ..limits };
        match node.limits.request_bytes == limits.request_bytes {
            true => node.limits = limits,
            // The changed limit needs a new memory budget. Requests that already have permits or wait for permits
            // continue to use the old budget.
            false => *node = NodeState::new(limits),
        }
    }

    /// Returns the total size of the requests that have permits, in bytes, and the number of requests that wait for
    /// permits.
    #[must_use]
    pub fn memory_usage(&self) -> (usize, usize) {
        let [(client_bytes, clients), (worker_bytes, workers)] =
            self.0.node.read().memory.each_ref().map(|memory| memory.usage());
        (client_bytes + worker_bytes, clients + workers)
    }

    /// Applies all limits to a call of the gRPC port. `respond` handles the request if it is admitted.
    ///
    /// Use this function only for requests of authorized clients. If the function refuses a request, the node must read
    /// and discard the rest of the request. Clients without credentials must not be able to cause this work.
    pub async fn limit<F: Future<Output = Response<Body>>>(
        &self,
        rule: Option<&CallRule>,
        request: Request<Body>,
        respond: impl FnOnce(Request<Body>) -> F,
    ) -> Response<Body> {
        match self.admit(rule.map(|rule| rule.needs), request).await {
            Ok((request, permit, _calls)) => permit.attach_to(respond(request).await),
            Err(refused) => refused.into_http(),
        }
    }

    /// Counts a call, and waits until the node has memory for its message.
    async fn admit(
        &self,
        needs: Option<Requirement>,
        request: Request<Body>,
    ) -> Result<Admitted, Status> {
        let (mut head, body) = request.into_parts();
        let mut body = DrainOnDrop(body);
        let connection = self.connection(head.extensions.get());
        if head.uri.path() == WORKER_STREAM_METHOD {
            connection.is_worker.store(true, Ordering::Relaxed);
        }
        let mut calls = Default::default();
        if connection.counts(needs) {
            calls = self.begin_call(call_authorization::hub(&head.headers), &connection)?;
        }
        if REFLECTION_METHODS.contains(&head.uri.path()) {
            let call = Arc::clone(&connection.reflection_calls).try_acquire_owned();
            let text = "too many calls of this kind on this connection";
            let call = call.map_err(|_| retry_later(text, RETRY_MS))?;
            // The message of a reflection call needs no permits, because the reflection service limits its size.
            let body = Body::new(std::mem::take(&mut body.0).map_frame(move |frame| {
                let _call_in_flight = &call;
                frame
            }));
            return Ok((Request::from_parts(head, body), RequestReservation::default(), calls));
        }

        // The server does not implement this call, so it responds without the message. The client may send the message
        // much later, or never (R1.3, R1.4).
        if needs == Some(Requirement::Unimplemented) {
            return Err(Status::unimplemented("no such call"));
        }
        let mut body = self.request_body(body);
        // The message of a REST request is unread, so the role of its caller decides whether it may be as large as a change.
        let is_rest = head.uri.path() == REST_CALL;
        let may_change = |it: &Arc<Identity>| {
            Requirement::Contribute.is_met_by(&it.grants, call_authorization::hub(&head.headers))
        };
        let size = match is_rest && head.extensions.get().is_some_and(may_change) {
            true => SizeClass::Any,
            false => SizeClass::of(needs, head.uri.path()),
        };
        let permits = self
            .reserve_memory(needs, size, &connection, header_bytes(&head.headers), &mut body)
            .await?;
        // Handlers that change instances or complete work items keep the message in memory until they respond.
        // Therefore they also keep the permits of the message. Handlers that only read data keep a small part of the
        // message, and may wait for a long time. Therefore their permits are released as soon as they have read the
        // message.
        let handler_keeps_message = is_rest
            || matches!(
                needs,
                Some(Requirement::Work | Requirement::Contribute | Requirement::Administer)
            );
        let permit = RequestReservation::new(
            handler_keeps_message.then(|| Arc::clone(&permits)),
            Arc::clone(&connection.unread),
        );
        head.extensions.insert(permit.clone());
        Ok((Request::from_parts(head, body.into_body()), permit, calls))
    }

    /// Receives the message of an authorized completion. The limits are the same as in [`Throttle::limit`]. The pieces
    /// of a message that is too large go to `skim`.
    pub async fn read_completion(
        &self,
        connection: &ConnectionInfo,
        header_bytes: usize,
        body: Body,
        skim: impl FnMut(&[u8]),
    ) -> Result<(CompletionMessage, RequestReservation), Status> {
        let (connection, mut body) =
            (self.connection(Some(connection)), self.request_body(DrainOnDrop(body)));
        let reserved = self
            .reserve_memory(
                Some(Requirement::Work),
                SizeClass::Any,
                &connection,
                header_bytes,
                &mut body,
            )
            .await;
        let (message, permits) = match reserved {
            Ok(permits) => (CompletionMessage::Whole(body.read_message().await?), Some(permits)),
            Err(refusal) => {
                let limit = self.0.node.read().limits.message_bytes;
                let bytes = body.announced_length().filter(|it| *it > limit).ok_or(refusal)?;
                Box::pin(body.skim(skim)).await?;
                (CompletionMessage::TooLarge { bytes, limit }, None)
            }
        };
        Ok((message, RequestReservation::new(permits, Arc::clone(&connection.unread))))
    }

    fn request_body(&self, body: DrainOnDrop) -> RequestBody {
        RequestBody::new(body, self.0.node.read().limits.request_time)
    }

    /// Checks the size of a request, and waits until the node has memory for it.
    async fn reserve_memory(
        &self,
        needs: Option<Requirement>,
        size: SizeClass,
        connection: &ConnectionState,
        header_bytes: usize,
        body: &mut RequestBody,
    ) -> Result<Arc<Vec<OwnedSemaphorePermit>>, Status> {
        let kind = usize::from(needs == Some(Requirement::Work));
        let (limits, memory) = {
            let node = self.0.node.read();
            (node.limits, Arc::clone(&node.memory[kind]))
        };
        let check_size = |bytes: usize| size.check(bytes, limits.message_bytes);
        check_size(header_bytes)?;
        let needs_permit = |bytes: &usize| *bytes > MAX_UNRESERVED;
        let place = needs_permit(&header_bytes)
            .then(|| memory.reserve_place(&connection.memory[kind]))
            .transpose()?;
        let message_bytes = body.read_length().await?;
        check_size(message_bytes)?;
        let bytes: usize = [header_bytes, message_bytes].into_iter().filter(needs_permit).sum();
        let permits = match bytes {
            0 => Arc::default(),
            bytes => Arc::new(memory.acquire(&connection.memory[kind], bytes, place).await?),
        };
        body.set_permits(message_bytes, Arc::clone(&permits));
        Ok(permits)
    }

    /// Returns the state of a connection. The first call on the connection creates it.
    fn connection(&self, info: Option<&ConnectionInfo>) -> Arc<ConnectionState> {
        let new = || Arc::new(ConnectionState::new(&self.0.node.read().limits));
        let Some(info) = info else { return new() };
        let state = info.throttle_state.get_or_init(|| new() as Arc<dyn Any + Send + Sync>);
        // Only this module stores a value in `throttle_state`, so the value always has this type.
        Arc::clone(state).downcast().unwrap_or_else(|_| new())
    }

    /// Counts a client's call for its connection and its task hub. The call counts as in flight until the returned
    /// guards are dropped. The function refuses the call if a limit is reached.
    fn begin_call(
        &self,
        hub: &str,
        connection: &ConnectionState,
    ) -> Result<[Option<CallGuard>; 2], Status> {
        let (limits, now) = (self.0.node.read().limits, self.0.clock.now());
        let mut own = None;
        let mut shared = None;
        if limits.connection != CallThrottle::default() {
            let name = ("this connection", "connection_calls");
            own = Some(connection.calls.lock().begin_call(name, limits.connection, now)?);
        }
        if limits.hub != CallThrottle::default() {
            shared = Some(self.0.hubs.lock().begin_call(hub, limits.hub, now)?);
        }
        Ok([own, shared])
    }
}

impl HubBuckets {
    fn begin_call(
        &mut self,
        hub: &str,
        limits: CallThrottle,
        now: i64,
    ) -> Result<CallGuard, Status> {
        // The search for idle counters visits all counters. Therefore it runs only when the number of counters has
        // doubled since the last search. So a new task hub is cheap on average, even if there are many task hubs.
        if self.by_name.len() >= HUBS.max(2 * self.remaining) && !self.by_name.contains_key(hub) {
            self.by_name.retain(|_, bucket| !bucket.is_idle(limits, now));
            self.remaining = self.by_name.len();
        }
        let bucket = self.by_name.entry(hub.to_owned()).or_default();
        bucket.begin_call((format_args!("the task hub {hub}"), "hub_calls"), limits, now)
    }
}

/// Returns the total size of all header names and values, in bytes.
pub fn header_bytes(headers: &HeaderMap) -> usize {
    headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum()
}

/// Returns the error for a refused call that the client should repeat after `retry_ms` milliseconds.
fn retry_later(text: impl Into<String>, retry_ms: u64) -> Status {
    let mut status = ErrorReason::Throttled.error(text);
    status.metadata_mut().insert(PUSHBACK, MetadataValue::from(retry_ms));
    status
}

/// For tests. A node takes these values from its configuration.
impl Default for ThrottleSettings {
    fn default() -> Self {
        let bytes = 64 << 20;
        ThrottleSettings {
            hub: CallThrottle::default(),
            connection: CallThrottle::default(),
            unread_bytes: 0,
            request_bytes: bytes,
            connection_request_bytes: bytes / 8,
            message_bytes: bytes,
            request_time: Duration::from_secs(30),
        }
    }
}

#[cfg(test)]
mod tests;
