//! The stream of work items that a worker receives as the response to `GetWorkItems` (contract section 3.1).
//!
//! A [`WorkerStream`] returns leased work items, and health pings while there are no items. The items come from the
//! leaders on this node and, through [`crate::dispatch::streams`], from the leaders on other nodes.
//!
//! When the worker disconnects, the stream is dropped. Items that were not sent yet are then ready again at once.
//! [`super::stream_end`] reports the end to the leaders.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::task::{Context, Poll};

use bytes::Bytes;
use durahub_engine::HubId;
use durahub_proto::peer::WorkerExit;
use durahub_proto::wire;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt as _, Stream, StreamExt as _};
use prost::Message as _;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, Sleep};

use super::WorkerStreams;
use super::stream_end::{LocalStreamHandle, UnsentItems};
use super::token_expiry::{ExpiryStep, PROBE_ID, expiry_steps};
use crate::dispatch::outgoing_item::OutgoingItem;
use crate::dispatch::queue::WorkItemFilter;
use crate::dispatch::queue::{HeldItems, ItemFormat, SOON, StreamOffer, StreamOrigin, WorkKind};
use crate::dispatch::registry::credit_pool::LeaderNode;
use crate::dispatch::registry::{
    DispatchedItem, ItemSource, NewWorker, StreamTraits, WorkerCapacity, WorkerInfo,
};
use crate::dispatch::sdk_habits::{self, SdkHabits, WorkerSdk};
use crate::dispatch::{hidden_tokens, probe};

/// Maximum number of work items of each kind for a worker that states no limit (R3.2). Such a worker runs all items at
/// the same time, unless it uses the Java SDK.
const DEFAULT_CAPACITY: usize = 100;

/// Parameters of a new worker stream.
#[derive(Debug, Default)]
pub struct StreamRequest {
    /// Number that identifies the task hub.
    pub hub: HubId,
    /// The request of the worker.
    pub request: wire::GetWorkItemsRequest,
    /// Value of the gRPC header `user-agent`. Empty if the worker has sent none.
    pub user_agent: String,
    /// Describes the worker for operators.
    pub worker: WorkerInfo,
    /// The client that a proxy has named. Empty without a proxy.
    pub forwarded_for: String,
    /// Whether the filters come from a header. An empty list then accepts nothing, whatever the SDK.
    pub states_names: bool,
}

/// Error that ends a worker stream, because the node stops, the task hub was deleted, the token has expired, or the
/// worker does not read the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeStopping;

/// The stream of work items for one worker.
pub struct WorkerStream {
    handle: LocalStreamHandle,
    items: mpsc::UnboundedReceiver<DispatchedItem>,
    ping: Pin<Box<Sleep>>,
    closing: Pin<Box<dyn Future<Output = ()> + Send>>,
    /// What to do after the token of the stream has expired.
    expiry: BoxStream<'static, ExpiryStep>,
    is_drained: bool,
    /// Whether this node has ended the stream, and not the worker.
    is_ended_here: bool,
    lost: Option<BoxFuture<'static, String>>,
    /// The node that has sent the last item, and when an item last came from another node than the one before it.
    last_sender: Option<LeaderNode>,
    sender_changed: Option<Instant>,
}

impl WorkerStream {
    /// Lets the worker keep its activities and entity batches after the end of the stream, until `lost` ends with the
    /// reason why the worker counts as lost.
    pub fn follow_worker(&mut self, lost: impl Future<Output = String> + Send + 'static) {
        self.lost = Some(lost.boxed());
    }

    /// Ends the stream after its token has expired, as soon as the worker loses no running work by that. `is_refused` says
    /// whether the credentials of the worker's newest completion were refused.
    pub fn end_after_expiry(
        &mut self,
        is_expired: watch::Receiver<bool>,
        is_refused: Arc<AtomicBool>,
    ) {
        self.expiry = expiry_steps(self.handle.clone(), is_expired, is_refused).boxed();
    }
}

impl WorkerStreams {
    /// Opens the stream of a worker. When `closing` completes, the stream ends with the error [`NodeStopping`]. It
    /// never ends without an error (R1.40).
    pub(crate) fn open(
        self: &Arc<Self>,
        options: StreamRequest,
        closing: impl Future<Output = ()> + Send + 'static,
    ) -> WorkerStream {
        let StreamRequest { hub, request, user_agent, worker, forwarded_for, states_names } =
            options;
        let sdk = sdk_habits::detect(&user_agent, &request);
        let habits = SdkHabits::of_worker(sdk, &request);
        let now = self.dispatcher.clock.now();
        let mut traits = stream_traits(sdk, &worker, forwarded_for, now);
        traits.empty_filters_accept_all &= !states_names;
        let cancelled = Arc::<Notify>::default();
        let worker = NewWorker {
            info: worker,
            traits: traits.clone(),
            connected: now,
            cancelled: cancelled.clone(),
        };
        let capacity = |stated: i32| match usize::try_from(stated) {
            Ok(stated @ 1..) => stated,
            _ => DEFAULT_CAPACITY,
        };
        let has_entities = takes_entities(&request, habits);
        let accepts = |kind: WorkKind| kind != WorkKind::Entity || has_entities;
        let capacity = match habits.runs_one_item {
            // A second item could be stuck behind a slow activity while other workers are idle.
            true => {
                let kinds = WorkKind::ALL.into_iter().filter(|kind| accepts(*kind));
                WorkerCapacity::Total(1, kinds.collect())
            }
            false => WorkerCapacity::PerKind(WorkKind::ALL.map(|kind| match kind {
                _ if !accepts(kind) => 0,
                WorkKind::Turn => capacity(request.max_concurrent_orchestration_work_items),
                WorkKind::Activity => capacity(request.max_concurrent_activity_work_items),
                WorkKind::Entity => capacity(request.max_concurrent_entity_work_items),
            })),
        };
        let queues = &self.queues;
        let id = queues.next_id();
        let (sender, items) = mpsc::unbounded_channel();
        let encoded = Bytes::from(request.encode_to_vec());
        let can_resume = !traits.worker_id.is_empty();
        let handle = LocalStreamHandle { gateway: self.clone(), hub, id, can_resume, habits };
        let mut offer = stream_offer(request, traits);
        offer.has_other_leaders = !self.peers.members().borrow().is_empty();
        queues.with_hub(hub, |tables| {
            offer.credit =
                queues.stream_registry.lock().open(id, hub, worker, encoded, capacity, sender);
            tables.open_stream(id, offer);
        });
        self.dispatcher.dispatch_ready(hub);
        WorkerStream {
            handle,
            items,
            // The first ping is sent at once, because a worker closes a stream that has been silent for too long, and
            // the time counts from the start of the stream (R1.28).
            ping: Box::pin(tokio::time::sleep_until(Instant::now())),
            closing: Box::pin(async move {
                tokio::select! {
                    () = closing => {}
                    () = cancelled.notified() => {}
                }
            }),
            expiry: futures::stream::pending().boxed(),
            is_drained: false,
            is_ended_here: false,
            lost: None,
            last_sender: None,
            sender_changed: None,
        }
    }
}

/// Describes a stream for the leaders.
fn stream_traits(
    sdk: WorkerSdk,
    worker: &WorkerInfo,
    forwarded_for: String,
    opened: i64,
) -> StreamTraits {
    let habits = SdkHabits::of(sdk);
    let can_resume = !habits.leaves_streams_open && !habits.drops_results;
    let id = (!worker.name.is_empty()).then(|| format!("{}\n{}", worker.identity, worker.name));
    // Behind a proxy, each stream may have its own connection.
    let clients = [id.clone().unwrap_or_default(), forwarded_for, worker.address.clone()];
    let client = clients.into_iter().find(|it| habits.leaves_streams_open && !it.is_empty());
    StreamTraits {
        sdk,
        worker_id: if can_resume { id.unwrap_or_default() } else { Default::default() },
        origin: client.map(|client| StreamOrigin { client, opened }),
        empty_filters_accept_all: habits.empty_filters_accept_all,
    }
}

fn takes_entities(request: &wire::GetWorkItemsRequest, habits: SdkHabits) -> bool {
    !habits.drops_entities || request.max_concurrent_entity_work_items > 0
}

/// Converts the request of a worker to the properties of its stream. These properties do not contain any credit yet.
pub(crate) fn stream_offer(
    request: wire::GetWorkItemsRequest,
    traits: StreamTraits,
) -> StreamOffer {
    let format = ItemFormat {
        // Unknown capabilities are ignored (R3.5).
        streams_history: request
            .capabilities()
            .any(|capability| capability == wire::WorkerCapability::HistoryStreaming),
        prefers_whole_turns: SdkHabits::of(traits.sdk).prefers_whole_turns,
        receive_bytes: usize::try_from(request.max_receive_bytes).unwrap_or(usize::MAX),
        has_orchestration_tags: request.wants_orchestration_tags,
        takes_no_entities: !takes_entities(&request, SdkHabits::of(traits.sdk)),
    };
    let mut filter =
        WorkItemFilter::new(request.work_item_filters).with_known_names(request.known_names);
    if traits.empty_filters_accept_all {
        filter.open_empty_lists();
    }
    let mut held = HeldItems::new(request.stream_number, &request.held_tokens);
    held.is_renewed = request.renews_held_tokens;
    StreamOffer {
        format,
        held,
        filter,
        worker: traits.worker_id,
        origin: traits.origin,
        sdk: traits.sdk,
        ..Default::default()
    }
}

impl Stream for WorkerStream {
    type Item = Result<wire::WorkItem, NodeStopping>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_item(cx).map(|item| Some(item.map(OutgoingItem::into_message)))
    }
}

impl WorkerStream {
    /// Like the [`Stream`], but does not decode the blocks of a history.
    pub fn poll_item(&mut self, cx: &mut Context<'_>) -> Poll<Result<OutgoingItem, NodeStopping>> {
        let now = Instant::now();
        let next_ping = now + self.handle.gateway.health_ping;
        // This check comes first, because a stream with a backlog may always have an item.
        if !self.is_drained {
            match self.expiry.poll_next_unpin(cx) {
                Poll::Ready(Some(ExpiryStep::Probe)) => {
                    return Poll::Ready(Ok(probe::work_item(PROBE_ID).into()));
                }
                Poll::Ready(Some(ExpiryStep::End) | None) => self.is_drained = true,
                Poll::Pending => {}
            }
        }
        if self.is_drained {
            self.is_ended_here = true;
            return Poll::Ready(Err(NodeStopping));
        }
        while let Poll::Ready(Some(mut dispatched)) = self.items.poll_recv(cx) {
            let (hub, id) = (self.handle.hub, self.handle.id);
            match &dispatched.origin {
                ItemSource::Local { .. } => {
                    let queues = &self.handle.gateway.queues;
                    if queues
                        .with_hub(hub, |hub| hub.streams.items_received(id, 1, dispatched.bytes))
                    {
                        self.handle.gateway.dispatcher.dispatch_ready(hub);
                    }
                }
                ItemSource::Remote { link, .. } => {
                    // If the channel to the leader is closed, the worker does not get the item. The leader ends the
                    // lease and sends the item to another worker.
                    if !link.upgrade().is_some_and(|link| link.pass_on(id, dispatched.bytes)) {
                        continue;
                    }
                }
            }
            self.ping.as_mut().reset(next_ping);
            let sender = dispatched.origin.node();
            if self.last_sender.replace(sender).is_some_and(|last| last != sender) {
                self.sender_changed = Some(now);
            }
            if self.handle.habits.needs_hidden_tokens {
                hidden_tokens::add_token(&mut dispatched.item.message);
            }
            return Poll::Ready(Ok(dispatched.item));
        }
        if self.closing.as_mut().poll(cx).is_ready() {
            self.is_ended_here = true;
            return Poll::Ready(Err(NodeStopping));
        }
        // A timer that is already due can still be pending for a millisecond, in which an item would overtake the first ping.
        if self.ping.deadline() <= now || self.ping.as_mut().poll(cx).is_ready() {
            self.ping.as_mut().reset(next_ping);
            // After a reset, the timer must be polled once. Otherwise it does not wake this task.
            let _ = self.ping.as_mut().poll(cx);
            let request = Some(wire::work_item::Request::HealthPing(wire::HealthPing {}));
            return Poll::Ready(Ok(wire::WorkItem { request, ..Default::default() }.into()));
        }
        Poll::Pending
    }
}

impl Drop for WorkerStream {
    fn drop(&mut self) {
        self.items.close();
        let mut unsent = UnsentItems::default();
        while let Ok(dispatched) = self.items.try_recv() {
            match dispatched.origin {
                ItemSource::Local { key, lease } => unsent.local.push((key, lease)),
                // Group the tokens of unsent items by node, not by channel. The channel on which an item arrived may
                // have been replaced since.
                ItemSource::Remote { node, .. } => {
                    let tokens = unsent.remote.entry(node).or_default();
                    tokens.push(dispatched.item.message.completion_token);
                }
            }
        }
        let may_finish_items = self.is_ended_here || !self.handle.habits.cancels_items;
        let exit = (!self.is_ended_here).then(|| WorkerExit {
            trials: self.handle.gateway.queues.stream_registry.lock().trials(self.handle.id),
            has_several_senders: self.sender_changed.is_some_and(|it| it.elapsed() < SOON),
        });
        self.handle.end(
            unsent,
            self.is_drained,
            exit,
            if may_finish_items { self.lost.take() } else { None },
        );
    }
}
