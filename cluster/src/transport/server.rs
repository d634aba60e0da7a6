//! The server for other nodes: accepts connections on the peer port and answers calls.
//!
//! It runs on [diskless threads](crate::threads), which answer only greetings and the calls of Raft themselves.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use durahub_proto::peer::frame::Body;
use durahub_proto::peer::peer_server::{self, Peer};
use durahub_proto::peer::{
    self as messages, Frame, IdentifyRequest, IdentifyResponse, JoinRequest, JoinResponse, Method,
    Refusal, SnapshotAnswer, SnapshotFrame,
};
use foldhash::HashMap;
use futures::future::BoxFuture;
use futures::{Stream, StreamExt};
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, JoinHandle};
use tonic::body::Body as HttpBody;
use tonic::codegen::Service;
use tonic::server::NamedService;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::{Request, Response, Status, Streaming};

use super::reassembly::Reassembler;
use super::send_queue::SendQueue;
use super::stream::PeerSecurity;
use super::{
    CONNECT_TIMEOUT, CONNECTION_WINDOW, KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT, STREAM_WINDOW,
    next_message, snapshot,
};
use crate::admin::{AdminAuthorizer, AdminGrpcService, AdminService};
use crate::machine::GroupId;
use crate::net::{ConnectionThrottle, accept};
use crate::peer::application::MessageChannel;
use crate::peer::certificate::PeerInfo;
use crate::peer::{Call, GreetingError, PeerService};
use crate::threads::{on_main_threads, spawn_on_main_threads};

/// When the server stops, it waits at most this time until the open connections have ended. Then it aborts the
/// connections that are still open.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// Error message for clients and workers that connect to the peer port by mistake.
const WRONG_PORT: &str = "this is the peer port (by default 8083), which serves only nodes and operators; connect to the \
    gRPC port (by default 8080)";

/// The running server for the calls of other nodes, on the peer port. All its connections are closed when it is
/// dropped.
pub struct PeerServer {
    /// The server stops when this sender is dropped.
    running: watch::Sender<()>,
    serving: JoinHandle<Result<(), tonic::transport::Error>>,
    accepting: AbortHandle,
}

impl PeerServer {
    /// Starts the server on `listener`. It answers the calls of other nodes and the requests of operators. `authorizer`
    /// decides which requests an operator may send. `limiter` limits the number of open connections. With a `refusal`,
    /// which says how to open the port, the server answers no call of a node.
    pub fn start(
        listener: TcpListener,
        security: Arc<dyn PeerSecurity>,
        service: Arc<dyn PeerService>,
        admin: Arc<dyn AdminService>,
        authorizer: Arc<dyn AdminAuthorizer>,
        limiter: ConnectionThrottle,
        refusal: Option<&'static str>,
    ) -> Self {
        let (running, stopping) = watch::channel(());
        let incoming = accept(listener, limiter, CONNECT_TIMEOUT, move |tcp, _| {
            let security = Arc::clone(&security);
            async move {
                let accepted = security.accept(tcp).await;
                let refused =
                    |error: &io::Error| tracing::warn!(%error, "a peer connection was refused");
                Ok(accepted.inspect_err(refused)?.expect_http2(CONNECT_TIMEOUT))
            }
        });
        let accepting = incoming.accepting.clone();
        let peer = PeerGrpcService { service, stopping: stopping.clone() };
        let admit = move |request| match refusal {
            Some(remedy) => Err(Status::failed_precondition(format!(
                "this node accepts no other node: {remedy}"
            ))),
            None => Ok(request),
        };
        let mut services = Routes::new(peer_server::PeerServer::with_interceptor(peer, admit))
            .add_service(OnMainThreads(AdminGrpcService::server(admin, authorizer)));
        let router = std::mem::take(services.axum_router_mut());
        *services.axum_router_mut() =
            router.fallback(async || Status::unimplemented(WRONG_PORT).into_http::<HttpBody>());
        let serving = Server::builder()
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
            .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
            .add_routes(services)
            .serve_with_incoming_shutdown(incoming, wait_for_stop(stopping));
        Self { running, serving: tokio::spawn(serving), accepting }
    }

    /// Closes the port and all connections of other nodes.
    pub async fn stop(self) {
        drop(self.running);
        self.accepting.abort();
        let abort = self.serving.abort_handle();
        if tokio::time::timeout(STOP_TIMEOUT, self.serving).await.is_err() {
            abort.abort();
        }
    }
}

async fn wait_for_stop(mut stopping: watch::Receiver<()>) {
    let _ = stopping.changed().await;
}

/// A gRPC service whose methods may wait for the disk.
#[derive(Clone)]
struct OnMainThreads<S>(S);

impl<S: NamedService> NamedService for OnMainThreads<S> {
    const NAME: &'static str = S::NAME;
}

impl<S, R> Service<R> for OnMainThreads<S>
where
    S: Service<R, Response: Send + 'static, Error: Send + 'static, Future: Send + 'static>,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<S::Response, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: R) -> Self::Future {
        Box::pin(on_main_threads(self.0.call(request)))
    }
}

struct PeerGrpcService {
    service: Arc<dyn PeerService>,
    stopping: watch::Receiver<()>,
}

impl PeerGrpcService {
    /// Refuses a caller whose certificate is not valid for any of `addresses`. The error is never `PERMISSION_DENIED`,
    /// because a node stops when it receives this status: it means that the node was removed from the cluster.
    fn check(&self, peer_info: &PeerInfo, addresses: &[String]) -> Result<(), Status> {
        if peer_info.is_certified_for(addresses.iter().map(String::as_str)) {
            return Ok(());
        }
        let presented = peer_info.certificate.as_ref().map_or_else(
            || "no certificate was presented".to_owned(),
            |presented| format!("the certificate is for {:?}", presented.names()),
        );
        let text = format!("{presented}; the caller needs a certificate for {addresses:?}");
        tracing::warn!(reason = %text, "a peer was refused");
        Err(Status::unauthenticated(text))
    }
}

fn peer_info<T>(request: &Request<T>) -> PeerInfo {
    // A connection without [`PeerInfo`] is not trusted. Its caller is treated like a node without a certificate.
    let unknown = || PeerInfo { certificate_required: true, certificate: None };
    request.extensions().get::<PeerInfo>().cloned().unwrap_or_else(unknown)
}

pub(super) fn greeting_status(error: GreetingError) -> Status {
    match error {
        GreetingError::NotNow(reason) => Status::unavailable(reason),
        GreetingError::Mismatch(reason) => Status::failed_precondition(reason),
        GreetingError::Expelled(reason) => Status::permission_denied(reason),
    }
}

#[tonic::async_trait]
impl Peer for PeerGrpcService {
    type LinkStream = Pin<Box<dyn Stream<Item = Result<Frame, Status>> + Send>>;

    async fn link(
        &self,
        request: Request<Streaming<Frame>>,
    ) -> Result<Response<Self::LinkStream>, Status> {
        let peer_info = peer_info(&request);
        let mut frames = request.into_inner();
        let first = tokio::time::timeout(CONNECT_TIMEOUT, frames.message())
            .await
            .map_err(|_| Status::deadline_exceeded("no greeting in time"))??;
        let Some(Body::Hello(hello)) = first.and_then(|frame| frame.body) else {
            return Err(Status::invalid_argument("the first frame is not a greeting"));
        };
        self.check(&peer_info, &self.service.addresses(Some(hello.node)))?;
        let local = self.service.greet(&hello).map_err(greeting_status)?;
        let (send_queue, outgoing) = SendQueue::new(local);
        let (peer, service) = (hello.node, Arc::clone(&self.service));
        let link = Arc::new(IncomingLink { peer, service, send_queue, calls: Mutex::default() });
        let stopping = self.stopping.clone();
        tokio::spawn(async move {
            let reason = tokio::select! {
                reason = link.run(frames) => reason,
                () = wait_for_stop(stopping) => "this node is stopping".to_owned(),
            };
            tracing::debug!(peer, %reason, "an incoming link has ended");
            link.send_queue.close();
            link.calls.lock().drain().for_each(|(_, call)| call.cancel());
        });
        Ok(Response::new(Box::pin(outgoing.map(Ok))))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<SnapshotFrame>>,
    ) -> Result<Response<SnapshotAnswer>, Status> {
        self.check(&peer_info(&request), &self.service.addresses(None))?;
        let payload = snapshot::receive(&self.service, request.into_inner()).await?;
        Ok(Response::new(SnapshotAnswer { payload }))
    }

    async fn identify(
        &self,
        request: Request<IdentifyRequest>,
    ) -> Result<Response<IdentifyResponse>, Status> {
        if peer_info(&request).certificate_required && peer_info(&request).certificate.is_none() {
            return Err(Status::unauthenticated("a node must present a certificate"));
        }
        Ok(Response::new(self.service.identify(&request.into_inner())))
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        self.check(&peer_info(&request), &[request.get_ref().address.clone()])?;
        let service = Arc::clone(&self.service);
        let joining = on_main_threads(async move { service.join(request.into_inner()).await });
        joining.await.map(Response::new).map_err(greeting_status)
    }
}

/// A connection on which another node sends its calls and this node answers them.
struct IncomingLink {
    peer: u64,
    service: Arc<dyn PeerService>,
    send_queue: SendQueue,
    calls: Mutex<HashMap<u64, IncomingCall>>,
}

/// A call of another node that has no response yet.
enum IncomingCall {
    /// The task that computes the response.
    Request(AbortHandle),
    /// Passes the messages of a channel to the application on this node.
    Channel(mpsc::UnboundedSender<Bytes>),
}

impl IncomingCall {
    fn cancel(self) {
        match self {
            Self::Request(task) => task.abort(),
            // Dropping the sender closes the channel. The application then drops its own end of the channel. After
            // that, the task that sends the application's messages ends.
            Self::Channel(sender) => drop(sender),
        }
    }
}

impl IncomingLink {
    /// Handles the messages of the other node until the connection ends. Returns the reason for the end.
    async fn run(self: &Arc<Self>, mut frames: Streaming<Frame>) -> String {
        let mut reassembler = Reassembler::default();
        loop {
            match next_message(self.peer, &mut frames, &mut reassembler).await {
                Ok((call, Body::Request(request))) => match request.method() {
                    Method::Feed => self.start_channel(call),
                    method => self.start_call(
                        call,
                        Call { group: GroupId(request.group), method, payload: request.data },
                    ),
                },
                Ok((call, Body::Item(item))) => {
                    if let Some(IncomingCall::Channel(messages)) = self.calls.lock().get(&call) {
                        // The application may have dropped its end of the channel. Then the message is ignored.
                        let _ = messages.send(item.data);
                    }
                }
                Ok((call, Body::Cancel(_))) => {
                    if let Some(call) = self.calls.lock().remove(&call) {
                        call.cancel();
                    }
                }
                Ok(_) => {}
                Err(reason) => return reason,
            }
        }
    }

    fn start_channel(self: &Arc<Self>, id: u64) {
        let (local, remote) = MessageChannel::pair();
        self.calls.lock().insert(id, IncomingCall::Channel(local.sender));
        let link = Arc::clone(self);
        spawn_on_main_threads(async move {
            link.service.accept_channel(link.peer, remote);
            link.send_queue.send_items(id, local.receiver).await;
            link.calls.lock().remove(&id);
            link.send_queue.push(id, Body::Response(messages::Response::default()));
        });
    }

    fn start_call(self: &Arc<Self>, id: u64, call: Call) {
        let link = Arc::clone(self);
        // The lock on the list of calls is held until the call is in the list. Otherwise, the new task could end first,
        // and the finished call would stay in the list.
        let mut calls = self.calls.lock();
        let method = call.method;
        let answer = async move {
            let result = match call.method {
                Method::Unspecified => Err("this version does not know the method".to_owned()),
                _ => link.service.call(call).await.map_err(|error| error.reason()),
            };
            // The call is removed from the list of calls, so that it can no longer be cancelled. The response is then
            // always sent completely. An incomplete response would occupy memory of the other node until the connection
            // ends.
            if link.calls.lock().remove(&id).is_none() {
                return;
            }
            let response = match result {
                Ok(data) => messages::Response { data, ..Default::default() },
                Err(reason) => {
                    messages::Response { refusal: Some(Refusal { reason }), ..Default::default() }
                }
            };
            link.send_queue.send(id, Body::Response(response)).await;
        };
        let task = match method {
            Method::Append | Method::Vote | Method::PreVote | Method::TransferLeader => {
                tokio::spawn(answer)
            }
            _ => spawn_on_main_threads(answer),
        };
        calls.insert(id, IncomingCall::Request(task.abort_handle()));
    }
}
