//! Interfaces between the nodes of a cluster, independent of the network protocol.
//!
//! A [`Transport`] sends calls to other nodes. A [`PeerService`] answers the calls of other nodes, and each node
//! implements it. The directory `transport/` connects the two with gRPC. A transport does not interpret the content of a
//! call.

pub mod address_book;
pub mod application;
pub mod certificate;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
pub use durahub_proto::peer::Method;
use durahub_proto::peer::{Hello, IdentifyRequest, IdentifyResponse, JoinRequest, JoinResponse};
use futures::future::BoxFuture;

use crate::machine::GroupId;
pub use crate::raft::snapshots::incoming::IncomingSnapshot;
pub use crate::store::state::snapshot::SnapshotBody;
use address_book::AddressBook;
use application::MessageChannel;

/// Assumed minimum transfer rate between two nodes. The time limit of a call grows with the size of its message,
/// according to this rate.
const MIN_BYTES_PER_SECOND: f64 = (4 << 20) as f64;

/// Another node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Id of the node. No other node ever gets the same id.
    pub id: u64,
    /// Address (`host:port`) at which the node accepts the calls of other nodes.
    pub address: String,
}

/// A call to a Raft group on another node.
#[derive(Clone, Debug)]
pub struct Call {
    /// The Raft group that receives the call.
    pub group: GroupId,
    /// The requested operation.
    pub method: Method,
    /// The encoded request.
    pub payload: Bytes,
}

impl Call {
    /// Returns the time limit of the call: `response_time`, plus the time for the transfer of the payload.
    pub(crate) fn timeout(&self, response_time: Duration) -> Duration {
        response_time + Duration::from_secs_f64(self.payload.len() as f64 / MIN_BYTES_PER_SECOND)
    }
}

/// A snapshot that one node sends to another.
#[derive(Clone, Debug)]
pub struct SnapshotCall {
    /// The Raft group of the snapshot.
    pub group: GroupId,
    /// Raft vote and metadata of the snapshot, encoded by the `raft` module.
    pub payload: Bytes,
    /// The content of the snapshot.
    pub body: SnapshotBody,
}

/// Reason why a node refuses another node that connects or wants to join the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GreetingError {
    /// The node cannot accept the other node now. The other node can try again later.
    NotNow(String),
    /// The two nodes are not compatible, for example because they belong to different clusters.
    Mismatch(String),
    /// The other node is not a member of the cluster, or was removed from it. The other node must stop.
    Expelled(String),
}

/// Error of a call to another node.
#[derive(Clone, Debug, thiserror::Error)]
pub enum PeerError {
    /// The other node cannot be reached, so it has not received the call. The caller should wait before it tries again.
    #[error("peer {peer} cannot be reached: {reason}")]
    Unreachable {
        /// Id of the called node.
        peer: u64,
        /// Error message of the transport.
        reason: String,
    },
    /// The connection broke before the response arrived. The other node may have received the call.
    #[error("the connection to peer {peer} was lost: {reason}")]
    Lost {
        /// Id of the called node.
        peer: u64,
        /// Error message of the transport.
        reason: String,
    },
    /// The other node has received the call and has returned an error.
    #[error("peer {peer} failed: {reason}")]
    Failed {
        /// Id of the called node.
        peer: u64,
        /// Error message of the called node.
        reason: String,
    },
    /// The time limit has passed without a response. The other node may have received the call.
    #[error("peer {peer} did not answer within {timeout:?}")]
    Timeout {
        /// Id of the called node.
        peer: u64,
        /// The time limit of the call.
        timeout: Duration,
    },
}

impl PeerError {
    /// Returns true if the other node has certainly not received the call.
    pub(crate) fn is_unsent(&self) -> bool {
        matches!(self, Self::Unreachable { .. })
    }

    /// Returns the error message without the id of the called node.
    pub fn reason(&self) -> String {
        match self {
            Self::Unreachable { reason, .. }
            | Self::Lost { reason, .. }
            | Self::Failed { reason, .. } => reason.clone(),
            Self::Timeout { timeout, .. } => format!("no answer within {timeout:?}"),
        }
    }
}

/// Checks the `Hello` message of another node, which is the first message of a connection. Returns an error if that
/// node was removed from the cluster, or if it uses another data directory than before.
pub type GreetingCheck = Arc<dyn Fn(&Hello) -> Result<(), String> + Send + Sync>;

/// Function that the node calls when the cluster rejects the node, for example because an operator has removed it. The
/// argument is the reason.
pub type ExpelledHook = Arc<dyn Fn(&str) + Send + Sync>;

/// Sends calls to other nodes. All Raft groups of a node share one transport. If a transport does not implement a call,
/// the call fails.
#[tonic::async_trait]
pub trait Transport: Send + Sync + 'static {
    /// Sets the `Hello` message of this node, which is the first message of each connection. Also sets the function
    /// that checks the `Hello` messages of other nodes. The node must call this method before it sends the first call.
    ///
    /// The transport calls `expelled` when another node reports that this node does not belong to the cluster.
    fn set_identity(&self, _hello: Hello, _check: GreetingCheck, _expelled: ExpelledHook) {}

    /// Returns false if the cluster has only this node, so that there are no calls to other nodes.
    fn has_peers(&self) -> bool {
        true
    }

    /// Returns the address book of the transport, if the transport has one.
    fn addresses(&self) -> Option<AddressBook> {
        None
    }

    /// Asks the node at `address` for its identity, and whether the id of the calling node was used before.
    async fn identify(
        &self,
        _address: &str,
        _request: IdentifyRequest,
    ) -> Result<IdentifyResponse, PeerError> {
        Err(not_supported(0))
    }

    /// Asks the node at `address` to add the calling node to the cluster. If the cluster refuses, the result is
    /// [`PeerError::Failed`] with the reason. After any other error, the calling node can try again.
    async fn join(&self, _address: &str, _request: JoinRequest) -> Result<JoinResponse, PeerError> {
        Err(not_supported(0))
    }

    /// Sends a call to another node, and waits for the response for at most `timeout`.
    async fn call(&self, to: &Peer, _call: Call, _timeout: Duration) -> Result<Bytes, PeerError> {
        Err(not_supported(to.id))
    }

    /// Opens a channel to the application on another node.
    async fn open_channel(&self, to: &Peer) -> Result<MessageChannel, PeerError> {
        Err(not_supported(to.id))
    }

    /// Sends a snapshot and waits until the other node has installed it. `timeout` limits the time without progress, and an
    /// installation counts as progress.
    async fn send_snapshot(
        &self,
        to: &Peer,
        _call: SnapshotCall,
        _timeout: Duration,
    ) -> Result<Bytes, PeerError> {
        Err(not_supported(to.id))
    }
}

fn not_supported(peer: u64) -> PeerError {
    PeerError::Unreachable { peer, reason: "this node has no transport".into() }
}

/// Transport of a node that is the only member of its cluster.
#[derive(Debug, Default)]
pub(crate) struct NoPeers;

impl Transport for NoPeers {
    fn has_peers(&self) -> bool {
        false
    }
}

/// Answers the calls that other nodes send to this node.
#[tonic::async_trait]
pub trait PeerService: Send + Sync + 'static {
    /// Answers the `Hello` message of another node, which is the first message of a connection. Returns the `Hello`
    /// message of this node, or an error if this node refuses the connection.
    fn greet(&self, hello: &Hello) -> Result<Hello, GreetingError>;

    /// Executes the call of another node and returns the response.
    fn call(&self, call: Call) -> BoxFuture<'_, Result<Bytes, PeerError>>;

    /// Accepts a channel that the node `from` has opened. To close the channel, this node drops it.
    fn accept_channel(&self, from: u64, channel: MessageChannel);

    /// Waits until this node can receive a snapshot of a Raft group. Fails if the node is busy with another snapshot, or
    /// lacks the disk space.
    async fn begin_snapshot(&self, group: GroupId) -> Result<IncomingSnapshot, PeerError>;

    /// Installs a snapshot after all of its data has arrived.
    async fn install_snapshot(&self, call: SnapshotCall) -> Result<Bytes, PeerError>;

    /// Returns the identity of this node, and whether the id of the calling node was used before.
    fn identify(&self, request: &IdentifyRequest) -> IdentifyResponse;

    /// Returns the known addresses (`host:port`) of one node, or of all nodes if `node` is `None`.
    fn addresses(&self, node: Option<u64>) -> Vec<String>;

    /// Adds a new node to the cluster.
    async fn join(&self, request: JoinRequest) -> Result<JoinResponse, GreetingError>;
}
