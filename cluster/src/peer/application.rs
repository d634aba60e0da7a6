//! Messages between the applications on two nodes. The application is the code that uses this crate. The crate
//! transports the messages and does not interpret them.
//!
//! An application can send a request to another node and wait for the response. It can also open a [`MessageChannel`].
//! A channel transports messages in both directions and in order, until one side closes it or the connection breaks. A
//! channel does not confirm messages. If the application needs confirmations, it must send them itself.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::sync::{mpsc, watch};

use crate::machine::GroupId;
use crate::peer::{Call, Method, Peer, PeerError, Transport};

/// Handles the requests and channels that other nodes send to the application on this node.
pub trait ApplicationHandler: Send + Sync + 'static {
    /// Answers a request of the application on another node. An error is one sentence for that application.
    fn handle_request(&self, request: Bytes) -> BoxFuture<'_, Result<Bytes, String>>;

    /// Accepts a channel that the node `from` has opened. The function must return immediately.
    fn accept_channel(&self, from: u64, channel: MessageChannel);

    /// The node calls this function before it transfers the leadership of a group to the node `to`. The transfer waits
    /// for the returned future, so the future must complete soon.
    ///
    /// If the transfer fails, the application is not informed. The group is then led by this node or by another one.
    fn before_leader_transfer(&self, group: GroupId, to: u64) -> BoxFuture<'_, ()> {
        let _ = (group, to);
        Box::pin(async {})
    }
}

/// One end of a channel between two applications. Sending never blocks. So the sender itself must limit the number of
/// messages that the other end has not received yet.
#[derive(Debug)]
pub struct MessageChannel {
    /// Sends messages to the other end. The channel closes when all clones of this sender are dropped.
    pub sender: mpsc::UnboundedSender<Bytes>,
    /// Receives messages from the other end. Returns `None` when the channel is closed.
    pub receiver: mpsc::UnboundedReceiver<Bytes>,
}

impl MessageChannel {
    /// Creates both ends of a channel.
    pub fn pair() -> (MessageChannel, MessageChannel) {
        let (to_right, from_left) = mpsc::unbounded_channel();
        let (to_left, from_right) = mpsc::unbounded_channel();
        (
            MessageChannel { sender: to_right, receiver: from_right },
            MessageChannel { sender: to_left, receiver: from_left },
        )
    }
}

/// Sends requests to the application on other nodes, and opens channels to it.
#[derive(Clone)]
pub struct PeerClient {
    node: u64,
    transport: Arc<dyn Transport>,
    nodes: watch::Receiver<BTreeSet<u64>>,
}

impl PeerClient {
    pub(crate) fn new(
        node: u64,
        transport: Arc<dyn Transport>,
        nodes: watch::Receiver<BTreeSet<u64>>,
    ) -> Self {
        Self { node, transport, nodes }
    }

    /// Id of this node.
    pub fn node(&self) -> u64 {
        self.node
    }

    /// Watches the ids of the other members of the cluster.
    pub fn members(&self) -> watch::Receiver<BTreeSet<u64>> {
        self.nodes.clone()
    }

    /// Sends a request to the application on another node, and waits for the response. The time limit is
    /// `response_time`. Large requests get additional time for their transfer.
    ///
    /// # Errors
    /// If [`PeerError::is_unsent`] returns true, the other node has not received the request.
    pub async fn request(
        &self,
        node: u64,
        request: Bytes,
        response_time: Duration,
    ) -> Result<Bytes, PeerError> {
        let call = Call { group: GroupId::METADATA, method: Method::Ask, payload: request };
        let timeout = call.timeout(response_time);
        self.transport.call(&peer(node), call, timeout).await
    }

    /// Opens a channel to the application on another node. If the other application refuses the channel, this function
    /// still succeeds, and the channel closes soon afterwards.
    pub async fn open_channel(&self, node: u64) -> Result<MessageChannel, PeerError> {
        self.transport.open_channel(&peer(node)).await
    }
}

/// Describes a node only by its id. The transport finds the address in its address book.
fn peer(id: u64) -> Peer {
    Peer { id, address: String::new() }
}
