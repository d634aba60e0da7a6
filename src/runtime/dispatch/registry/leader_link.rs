//! A channel from the gateway of this node to the leaders on another node.

use bytes::Bytes;
use durahub_base::collections::HashMap;
use durahub_proto::peer::{GatewayItem, Taken, gateway_item};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::mpsc::UnboundedSender;

use super::credit_pool::LeaderNode;
use crate::dispatch::queue::StreamId;

/// It is dropped when the channel closes.
pub(crate) struct LeaderLink {
    /// Id of the node at the other end of the channel.
    pub(crate) node: LeaderNode,
    /// No other channel of this process has this number.
    pub(crate) number: u64,
    sender: UnboundedSender<Bytes>,
    /// How many items of this channel each worker stream has got. `None` after the channel has closed.
    passed_items: Mutex<Option<HashMap<StreamId, u64>>>,
}

impl LeaderLink {
    pub(crate) fn new(node: LeaderNode, number: u64, sender: UnboundedSender<Bytes>) -> Self {
        LeaderLink { node, number, sender, passed_items: Mutex::new(Some(HashMap::default())) }
    }

    /// Sends a message to the leaders. `stream` is a worker stream of this node, or 0.
    pub(crate) fn send(&self, stream: StreamId, item: gateway_item::Item) {
        let item = GatewayItem { stream, item: Some(item) };
        // The send fails only if the channel is closed. The task that reads from the channel then opens a new one.
        let _ = self.sender.send(Bytes::from(item.encode_to_vec()));
    }

    /// Tells the leaders that a worker gets its next item. Returns false if the channel has closed, and the worker must not get it.
    pub(crate) fn pass_on(&self, stream: StreamId, bytes: usize) -> bool {
        let Some(passed) = &mut *self.passed_items.lock() else { return false };
        *passed.entry(stream).or_default() += 1;
        self.send(stream, gateway_item::Item::Taken(Taken { items: 1, bytes: bytes as u64 }));
        true
    }

    pub(super) fn forget(&self, stream: StreamId) {
        if let Some(passed) = &mut *self.passed_items.lock() {
            passed.remove(&stream);
        }
    }

    /// Returns the final number of items for each stream that has got any.
    pub(crate) fn close(&self) -> HashMap<StreamId, u64> {
        self.passed_items.lock().take().unwrap_or_default()
    }
}
