//! Transports calls between nodes with gRPC over TCP, on the peer port.
//!
//! A node opens one *link* to each node that it calls. A link is one connection with one stream of frames in each
//! direction. It begins with a handshake: each of the two nodes first sends a `Hello` message, which names the node and
//! its cluster.
//!
//! The calls of all Raft groups share the link, and responses arrive in any order. Large messages are split into
//! frames. Frames of other messages can be sent in between, so a large log entry does not delay a heartbeat. Each
//! snapshot has its own connection.
//!
//! - [`send_queue`]: splits messages into frames that wait to be sent, with a limit in bytes;
//! - [`reassembly`]: builds messages from received frames, with a limit in bytes;
//! - [`link`]: the client side of a link: connects, performs the handshake, passes responses to their calls,
//!   reconnects;
//! - [`server`]: the server side of a link;
//! - [`snapshot`]: both sides of a snapshot transfer;
//! - [`stream`]: opens and secures the TCP connections between nodes.
//!
//! The host name of a node is resolved for each new connection, because its IP address may change.
//!
//! The transport never sends a message twice. If the other node may have received a message before an error, the call
//! fails with [`PeerError::Lost`]. Only the caller can decide whether it may repeat such a message.

mod link;
pub(crate) mod reassembly;
mod send_queue;
mod server;
mod snapshot;
mod stream;

use std::collections::HashMap;
use std::error::Error as _;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use durahub_proto::peer::frame::Body;
use durahub_proto::peer::peer_client::PeerClient;
use durahub_proto::peer::{
    Frame, Hello, IdentifyRequest, IdentifyResponse, JoinRequest, JoinResponse,
};
use parking_lot::Mutex;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Response, Status, Streaming};

pub use server::PeerServer;
pub use stream::{PeerSecurity, PeerStream, Unencrypted};

use crate::peer::address_book::AddressBook;
use crate::peer::application::MessageChannel;
use crate::peer::{Call, ExpelledHook, GreetingCheck, Peer, PeerError, SnapshotCall, Transport};
use crate::threads::DisklessThreads;
use link::PeerLink;
use reassembly::Reassembler;

/// Version of the protocol between nodes that this binary uses.
pub(crate) const PROTOCOL: u32 = 1;

/// Maximum size of the data in one frame, in bytes. Larger messages are split into several frames.
const FRAME_BYTES: usize = 256 << 10;
/// Maximum size of a message between nodes, in bytes. The largest message contains one log entry of maximum size.
const MESSAGE_BYTES: usize = 256 << 20;
/// Time limit for opening a connection to another node. The same limit applies to the handshake that follows.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit for the response when this node asks to join a cluster.
const JOIN_TIMEOUT: Duration = Duration::from_secs(20);
/// A node sends a ping if a connection has received no data for this time.
///
/// The time is short because a network can fail in one direction only. Then the followers still receive the heartbeats
/// of their leader and start no election, but the leader receives no responses. The followers can elect another leader
/// only after the connection is closed.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// Time limit for the response to a ping. Without a response, the connection is closed.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(2);
/// HTTP/2 flow-control window of one stream: the number of bytes that the sender may send before the receiver has read
/// them.
const STREAM_WINDOW: u32 = 2 << 20;
/// HTTP/2 flow-control window of one connection, in bytes. All streams of the connection share this window.
const CONNECTION_WINDOW: u32 = 4 << 20;

/// Data that all connections of a node share.
struct Shared {
    identity: OnceLock<Identity>,
    address_book: AddressBook,
    security: Arc<dyn PeerSecurity>,
    /// These threads serve the links, which carry the heartbeats.
    threads: DisklessThreads,
}

/// What this node needs for a handshake: its own `Hello` message, the check for the other node's `Hello`, and the hook
/// to call if the cluster rejects this node.
struct Identity {
    hello: Hello,
    greeting_check: GreetingCheck,
    expelled: ExpelledHook,
}

/// Sends the calls of one node to other nodes with gRPC.
pub struct GrpcTransport {
    shared: Arc<Shared>,
    links: Mutex<HashMap<u64, Arc<PeerLink>>>,
}

impl GrpcTransport {
    /// Creates a transport. The first call to a node opens the connection to this node.
    pub fn new(security: Arc<dyn PeerSecurity>, threads: DisklessThreads) -> Self {
        let (identity, address_book) = (OnceLock::new(), AddressBook::default());
        let shared = Shared { identity, address_book, security, threads };
        Self { shared: Arc::new(shared), links: Mutex::default() }
    }

    fn link(&self, peer: u64) -> Arc<PeerLink> {
        let new = || Arc::new(PeerLink::new(peer, Arc::clone(&self.shared)));
        Arc::clone(self.links.lock().entry(peer).or_insert_with(new))
    }
}

#[tonic::async_trait]
impl Transport for GrpcTransport {
    fn set_identity(&self, hello: Hello, greeting_check: GreetingCheck, expelled: ExpelledHook) {
        // A node never changes its identity. So the transport stores only the first identity that it receives.
        let _ = self.shared.identity.set(Identity { hello, greeting_check, expelled });
    }

    fn addresses(&self) -> Option<AddressBook> {
        Some(self.shared.address_book.clone())
    }

    async fn identify(
        &self,
        address: &str,
        request: IdentifyRequest,
    ) -> Result<IdentifyResponse, PeerError> {
        let mut client = PeerClient::new(connect(&self.shared.security, 0, address).await?);
        receive_response(0, CONNECT_TIMEOUT, client.identify(request)).await
    }

    async fn join(&self, address: &str, request: JoinRequest) -> Result<JoinResponse, PeerError> {
        let mut client = PeerClient::new(connect(&self.shared.security, 0, address).await?);
        receive_response(0, JOIN_TIMEOUT, client.join(request)).await
    }

    async fn call(&self, to: &Peer, call: Call, timeout: Duration) -> Result<Bytes, PeerError> {
        self.link(to.id).call(to, call, timeout).await
    }

    async fn open_channel(&self, to: &Peer) -> Result<MessageChannel, PeerError> {
        self.link(to.id).open_channel(to).await
    }

    async fn send_snapshot(
        &self,
        to: &Peer,
        call: SnapshotCall,
        timeout: Duration,
    ) -> Result<Bytes, PeerError> {
        snapshot::send(&self.shared, to, call, timeout).await
    }
}

/// Waits for the response to a gRPC call, at most `timeout`. Converts a gRPC status to a [`PeerError`].
async fn receive_response<T>(
    peer: u64,
    timeout: Duration,
    response: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, PeerError> {
    let status = match tokio::time::timeout(timeout, response).await {
        Ok(Ok(response)) => return Ok(response.into_inner()),
        Ok(Err(status)) => status,
        Err(_) => return Err(PeerError::Timeout { peer, timeout }),
    };
    let cause = status.source().map(|cause| format!(": {}", error_chain(cause)));
    let reason = status.message().to_owned() + &cause.unwrap_or_default();
    Err(match status.code() {
        Code::FailedPrecondition | Code::PermissionDenied | Code::InvalidArgument => {
            PeerError::Failed { peer, reason }
        }
        Code::Unavailable => PeerError::Unreachable { peer, reason },
        _ => PeerError::Lost { peer, reason },
    })
}

/// Waits for the next complete message of another node. Returns the message and the id of its call. If the connection
/// has ended, returns the reason as an error.
async fn next_message(
    peer: u64,
    frames: &mut Streaming<Frame>,
    reassembler: &mut Reassembler,
) -> Result<(u64, Body), String> {
    loop {
        let frame = frames.message().await.map_err(|status| status.message().to_owned())?;
        let frame = frame.ok_or("the node has closed the link")?;
        match reassembler.accept(frame) {
            Ok(Some(message)) => return Ok(message),
            Ok(None) => {}
            Err(reason) => {
                tracing::warn!(peer, %reason, "a node violated the peer protocol");
                return Err(reason);
            }
        }
    }
}

/// Error of an attempt to connect to another node.
struct ConnectError {
    peer: u64,
    reason: String,
    /// True if the node has not answered at all. False if the connection failed for another reason, for example because
    /// of a wrong certificate.
    is_down: bool,
}

impl From<ConnectError> for PeerError {
    fn from(error: ConnectError) -> Self {
        Self::Unreachable { peer: error.peer, reason: error.reason }
    }
}

async fn connect(
    security: &Arc<dyn PeerSecurity>,
    peer: u64,
    address: &str,
) -> Result<Channel, ConnectError> {
    let failed = |reason, is_down| ConnectError { peer, reason, is_down };
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|_| failed(format!("{address:?} is not HOST:PORT"), false))?
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .keep_alive_while_idle(true);
    let dialer = stream::Dialer { security: Arc::clone(security), address: address.to_owned() };
    let connecting = endpoint.connect_with_connector(dialer);
    match tokio::time::timeout(CONNECT_TIMEOUT, connecting).await {
        Ok(connected) => {
            connected.map_err(|error| failed(error_chain(&error), stream::is_tcp_error(&error)))
        }
        Err(_) => {
            Err(failed(format!("{address} does not answer within {CONNECT_TIMEOUT:?}"), true))
        }
    }
}

/// Returns the message of an error and the messages of all its causes, on one line.
fn error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(inner) = cause {
        text = format!("{text}: {inner}");
        cause = inner.source();
    }
    text
}
