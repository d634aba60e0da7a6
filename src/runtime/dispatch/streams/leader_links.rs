//! Channels from the gateway of this node to the leaders on all other nodes. The gateway announces its worker streams
//! to these leaders and receives their work items.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use durahub_cluster::MessageChannel;
use durahub_engine::HubId;
use durahub_proto::peer::{
    ChannelPosition, CloseStream, LeaderItem, Room, TrialReport, gateway_item, leader_item,
};
use durahub_proto::wire;
use prost::Message as _;
use tokio::task::JoinSet;

use super::WorkerStreams;
use crate::dispatch::queue::{CreditChange, StreamId, WorkKind};
use crate::dispatch::registry::credit_pool::{CreditOrders, CreditPool, LeaderNode};
use crate::dispatch::registry::{DispatchedItem, ItemSource, LeaderLink, StreamTarget};

/// Delay before a closed channel is opened again.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);

impl WorkerStreams {
    /// Keeps a channel open to every other member of the cluster until the future is dropped.
    pub(crate) async fn connect_members(self: Arc<Self>) {
        let mut members = self.peers.members();
        let mut links: BTreeMap<LeaderNode, JoinSet<()>> = BTreeMap::new();
        loop {
            let wanted = members.borrow_and_update().clone();
            // These nodes have left the cluster. Dropping their tasks closes the channels.
            for (node, _) in links.extract_if(.., |node, _| !wanted.contains(node)) {
                self.remove_leader(node);
            }
            for node in wanted {
                links.entry(node).or_insert_with(|| {
                    let mut task = JoinSet::new();
                    task.spawn(self.clone().maintain_link(node));
                    task
                });
            }
            if members.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    async fn maintain_link(self: Arc<Self>, node: LeaderNode) {
        loop {
            if let Ok(channel) = self.peers.open_channel(node).await {
                self.receive_items(node, channel).await;
            }
            tokio::time::sleep(RECONNECT_DELAY).await;
        }
    }

    /// Handles the messages of the leaders on a node until the channel closes.
    pub(crate) async fn receive_items(&self, node: LeaderNode, channel: MessageChannel) {
        let MessageChannel { sender, mut receiver } = channel;
        let link = Arc::new(LeaderLink::new(node, self.queues.next_id(), sender));
        self.queues.stream_registry.lock().connect_leader(link.clone());
        while let Some(bytes) = receiver.recv().await {
            match LeaderItem::decode(bytes) {
                Ok(LeaderItem { stream, item: Some(item) }) => {
                    self.handle_leader_message(&link, stream, item)
                }
                // The message is from a newer version of the server. This version does not know it and ignores it.
                Ok(_) => {}
                Err(error) => {
                    tracing::error!(node, %error, "cannot decode a message of a leader; closing the channel");
                    break;
                }
            }
        }
        self.remove_leader(node);
    }

    fn handle_leader_message(
        &self,
        link: &Arc<LeaderLink>,
        stream: StreamId,
        item: leader_item::Item,
    ) {
        let (credit, change): (Room, fn(usize) -> CreditChange) = match item {
            leader_item::Item::Work(work) => return self.forward_item(link, stream, work),
            leader_item::Item::Unread(_) => return self.cancel_stream(stream),
            leader_item::Item::Trials(report) => {
                return self.update_trials(stream, link.node, Some(report));
            }
            leader_item::Item::Want(credit) => (credit, CreditChange::Requested),
            leader_item::Item::Back(credit) => (credit, CreditChange::Returned),
            leader_item::Item::Took(credit) => (credit, CreditChange::Claimed),
        };
        let Some(kind) = WorkKind::from_number(credit.kind) else { return };
        let Some(hub) = self.queues.stream_registry.lock().hub_of(stream) else { return };
        let change = change(credit.count as usize);
        self.update_credit(stream, hub, &[kind], |pool, kind| {
            pool.apply((link.node, kind), change)
        });
    }

    fn update_trials(&self, stream: StreamId, node: LeaderNode, report: Option<TrialReport>) {
        let Some(hub) = self.queues.stream_registry.lock().hub_of(stream) else { return };
        self.queues.with_hub(hub, |queue| {
            self.queues.stream_registry.lock().update_trials(stream, node, report, queue);
        });
        self.dispatcher.dispatch_ready(hub);
    }

    fn cancel_stream(&self, stream: StreamId) {
        let Some(hub) = self.queues.stream_registry.lock().hub_of(stream) else { return };
        self.queues.with_hub(hub, |queue| self.queues.stream_registry.lock().cancel(stream, queue));
        self.dispatcher.dispatch_ready(hub);
    }

    /// Forwards a work item from a leader on another node to the worker.
    fn forward_item(&self, link: &Arc<LeaderLink>, stream: StreamId, work: Bytes) {
        let bytes = work.len();
        let Ok(item) = wire::WorkItem::decode(work) else {
            tracing::error!(node = link.node, bytes, "cannot decode a work item of a leader");
            return;
        };
        let token = item.completion_token.clone();
        let origin = ItemSource::Remote { node: link.node, link: Arc::downgrade(link) };
        let dispatched = DispatchedItem { origin, item: item.into(), bytes };
        let target = self.queues.stream_registry.lock().target(stream);
        // The registry contains an ended stream while its worker is connected.
        let connected = target.is_some();
        let is_sent = match target {
            Some(StreamTarget::Local(sender)) => sender.send(dispatched).is_ok(),
            _ => false,
        };
        if !is_sent {
            // The worker disconnected while the item was in transit. The leader can send it to another worker at once.
            let close = CloseStream { unsent: vec![token], connected, ..Default::default() };
            link.send(stream, gateway_item::Item::Close(close));
        }
    }

    /// Changes the credit of a worker that is connected to this node.
    pub(super) fn update_credit(
        &self,
        stream: StreamId,
        hub: HubId,
        kinds: &[WorkKind],
        change: impl Fn(&mut CreditPool, WorkKind) -> CreditOrders,
    ) {
        self.queues.with_hub(hub, |tables| {
            let mut registry = self.queues.stream_registry.lock();
            for kind in kinds {
                registry.update_credit(stream, *kind, tables, |pool| change(pool, *kind));
            }
        });
        self.dispatcher.dispatch_ready(hub);
    }

    /// Changes the credit of all workers that are connected to this node.
    fn update_all_credit(&self, change: impl Fn(&mut CreditPool, WorkKind) -> CreditOrders) {
        let workers = self.queues.stream_registry.lock().workers();
        for (stream, hub) in workers {
            self.update_credit(stream, hub, &WorkKind::ALL, &change);
        }
    }

    /// Frees the credit and the trials of the leaders on a node whose channel has closed.
    fn remove_leader(&self, node: LeaderNode) {
        let link = self.queues.stream_registry.lock().disconnect_leader(node);
        if let Some(link) = link {
            self.report_closed_channel(&link);
        }
        self.update_all_credit(|pool, kind| pool.remove_leader((node, kind)));
        let workers = self.queues.stream_registry.lock().workers();
        workers.into_iter().for_each(|(stream, _)| self.update_trials(stream, node, None));
    }

    /// Tells all other leaders which items of a channel have reached the workers. They may have taken over their leases.
    fn report_closed_channel(&self, closed: &LeaderLink) {
        let passed = closed.close();
        let workers = self.queues.stream_registry.lock().workers();
        for (stream, hub) in workers {
            let items = passed.get(&stream).copied().unwrap_or(0);
            let end = ChannelPosition { channel: closed.number, items };
            for link in self.queues.stream_registry.lock().links() {
                link.send(stream, gateway_item::Item::ClosedChannel(end));
            }
            self.queues.with_hub(hub, |queue| queue.close_channel(stream, end));
            self.dispatcher.dispatch_ready(hub);
        }
    }

    /// Revokes the credit that leaders have for workers of this node. Then no leader sends more items to these workers.
    pub(crate) fn revoke_all_credit(&self) {
        self.queues.stream_registry.lock().stop_granting();
        self.update_all_credit(|pool, _| pool.revoke_all());
    }
}
