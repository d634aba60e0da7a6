//! Worker streams at the gateways of other nodes. Each gateway announces its streams on a channel to this node. The
//! leaders on this node can then send work items to them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use durahub_base::collections::HashMap;
use durahub_cluster::MessageChannel;
use durahub_engine::HubId;
use durahub_proto::peer::{GatewayItem, Recall, Room, Taken, gateway_item};
use durahub_proto::wire;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::JoinSet;

use crate::dispatch::dispatcher::Dispatcher;
use crate::dispatch::lease_copies::{receive_copy, receive_run_times};
use crate::dispatch::queue::token::CompletionToken;
use crate::dispatch::queue::{Cause, StreamEnd, StreamId, StreamOffer, StreamOrigin, WorkKind};
use crate::dispatch::registry::StreamTraits;
use crate::dispatch::registry::credit_pool::LeaderNode;
use crate::dispatch::streams::worker_stream::stream_offer;

/// The sessions of the gateways on other nodes. A session serves the channel on which a gateway announces its worker
/// streams. A new session with a node replaces the old one.
pub(crate) struct GatewaySessions {
    dispatcher: Arc<Dispatcher>,
    /// The task of each session and its `is_stopping`, by the id of the gateway's node. Dropping a task ends its session.
    by_node: Mutex<HashMap<LeaderNode, (JoinSet<()>, Arc<AtomicBool>)>>,
}

/// The worker streams that a gateway has announced on one channel. They are closed when this value is dropped.
struct GatewaySession {
    dispatcher: Arc<Dispatcher>,
    sender: UnboundedSender<Bytes>,
    /// The worker streams, by their ids at the gateway. Each value contains the task hub, and the id of the stream on
    /// this node.
    streams: HashMap<StreamId, (HubId, StreamId)>,
    /// Whether the gateway has announced its stop.
    is_stopping: Arc<AtomicBool>,
}

impl GatewaySessions {
    pub(crate) fn new(dispatcher: Arc<Dispatcher>) -> GatewaySessions {
        GatewaySessions { dispatcher, by_node: Mutex::default() }
    }

    /// Handles the messages of the gateway on node `from` until the channel closes.
    pub(crate) fn serve_gateway(&self, from: LeaderNode, channel: MessageChannel) {
        let MessageChannel { sender, mut receiver } = channel;
        let dispatcher = self.dispatcher.clone();
        // The workers of this gateway may have lost it for long, and return only after their next pause.
        dispatcher.queues.wait_for_names();
        let is_stopping = Arc::<AtomicBool>::default();
        let mut session = GatewaySession {
            dispatcher,
            sender,
            streams: HashMap::default(),
            is_stopping: is_stopping.clone(),
        };
        let mut task = JoinSet::new();
        task.spawn(async move {
            tracing::debug!(gateway = from, "channel of a gateway opened");
            while let Some(message) = receiver.recv().await {
                match GatewayItem::decode(message) {
                    Ok(GatewayItem { stream, item: Some(item) }) => {
                        session.handle_gateway_message(stream, item);
                    }
                    // The message is from a newer version of the server. This version does not know it and ignores it.
                    Ok(_) => {}
                    Err(error) => {
                        tracing::error!(
                            gateway = from,
                            %error,
                            "cannot decode a message of a gateway; closing the channel"
                        );
                        break;
                    }
                }
            }
            tracing::debug!(gateway = from, "channel of a gateway closed");
        });
        // If there is an old session of this gateway, the new one replaces it. The gateway has lost the old channel,
        // but this node may not have noticed the loss yet.
        self.by_node.lock().insert(from, (task, is_stopping));
    }

    pub(crate) fn expect_stop(&self, node: LeaderNode) {
        if let Some((_, is_stopping)) = self.by_node.lock().get(&node) {
            is_stopping.store(true, Ordering::Release);
        }
    }
}

impl GatewaySession {
    fn handle_gateway_message(&mut self, number: StreamId, item: gateway_item::Item) {
        use gateway_item::Item;
        let dispatcher = self.dispatcher.clone();
        let item = match item {
            Item::LeaseCopy(copy) => return receive_copy(&dispatcher, copy),
            Item::RunTimes(times) => return receive_run_times(&dispatcher, times),
            item => item,
        };
        if let Item::Open(open) = item {
            let sdk = open.sdk();
            let Ok(request) = wire::GetWorkItemsRequest::decode(open.request) else { return };
            let id = dispatcher.queues.next_id();
            let credit = std::array::from_fn(|kind| {
                open.room.get(kind).map_or(0, |credit| *credit as usize)
            });
            let origin = StreamOrigin { client: open.origin, opened: open.opened };
            // After a broken channel, the gateway announces the same stream again. Its worker still runs its items.
            let worker_id = match open.worker_id.is_empty() {
                true => format!("stream {number} of {}", open.boot_id),
                false => open.worker_id,
            };
            let traits = StreamTraits {
                sdk,
                worker_id,
                origin: Some(origin).filter(|it| !it.client.is_empty()),
                empty_filters_accept_all: open.empty_filters_accept_all,
            };
            let offer = StreamOffer {
                credit,
                is_remote: true,
                channel: open.channel,
                has_other_leaders: true,
                ..stream_offer(request, traits)
            };
            self.close(number, None, Vec::new());
            self.streams.insert(number, (open.hub, id));
            let sender = self.sender.clone();
            dispatcher.queues.with_hub(open.hub, |hub| {
                dispatcher.queues.stream_registry.lock().add_remote(
                    id,
                    sender,
                    (open.boot_id, number),
                    open.worker,
                );
                hub.open_stream(id, offer);
            });
            return dispatcher.dispatch_ready(open.hub);
        }
        if let Item::Close(close) = item {
            let end = StreamEnd {
                is_connected: close.connected,
                is_complete: close.complete,
                exit: close.exit,
            };
            return self.close(number, Some(end), close.unsent);
        }
        let Some((hub, id)) = self.streams.get(&number).copied() else { return };
        let needs_dispatch = dispatcher.queues.with_hub(hub, |hub| {
            match item {
                Item::Lend(Room { kind, count }) => {
                    let Some(kind) = WorkKind::from_number(kind) else { return false };
                    hub.streams.grant_credit(id, kind, count as usize);
                }
                Item::Recall(Recall { kind, idle, owed }) => {
                    let Some(kind) = WorkKind::from_number(kind) else { return false };
                    hub.streams.revoke_credit(id, kind, idle as usize, owed as usize);
                }
                Item::Trials(grant) => hub.streams.grant_trials(id, grant),
                Item::ClosedChannel(end) => hub.close_channel(id, end),
                Item::Taken(Taken { items, bytes }) => {
                    let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
                    return hub.streams.items_received(id, items.into(), bytes);
                }
                _ => return false,
            }
            true
        });
        if needs_dispatch {
            dispatcher.dispatch_ready(hub);
        }
    }

    /// Removes a worker stream that has ended. `unsent` contains the completion tokens of items that did not reach the
    /// worker. These items are ready again at once, even if the stream was already removed by an earlier call. `end` is
    /// `None` if the channel to the gateway is lost.
    fn close(&mut self, number: StreamId, end: Option<StreamEnd>, unsent: Vec<String>) {
        let dispatcher = &self.dispatcher;
        let mut hubs = BTreeSet::new();
        if let Some((hub, id)) = self.streams.get(&number).copied() {
            dispatcher.queues.with_hub(hub, |hub| {
                if !end.is_some_and(|end| end.is_connected) {
                    self.streams.remove(&number);
                    dispatcher.queues.stream_registry.lock().remove(id);
                }
                match end {
                    Some(end) => hub.end_stream(id, end),
                    None => hub.close_stream(id),
                }
            });
            hubs.insert(hub);
        }
        let unsent = unsent.iter().filter_map(|token| CompletionToken::from_text(token));
        for token in unsent.filter(|token| token.boot_id == dispatcher.queues.boot_id()) {
            let Some(work) = token.work else { continue };
            dispatcher.queues.with_hub(work.hub(), |hub| {
                hub.end_delivery(&work.key(), token.lease, Cause::Resend);
            });
            hubs.insert(work.hub());
        }
        hubs.into_iter().for_each(|hub| dispatcher.dispatch_ready(hub));
    }
}

impl Drop for GatewaySession {
    fn drop(&mut self) {
        if !self.is_stopping.load(Ordering::Acquire) {
            self.dispatcher.record_lost_node();
        }
        let numbers: Vec<_> = self.streams.keys().copied().collect();
        numbers.into_iter().for_each(|number| self.close(number, None, Vec::new()));
    }
}
