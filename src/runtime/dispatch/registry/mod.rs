//! The table of all worker streams to which this node can send work items. For each worker that is connected to this
//! node, the table also contains how many items each leader may send (its credit).

pub(crate) mod credit_pool;
mod leader_link;
pub(crate) mod trial_pool;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use durahub_base::collections::HashMap;
use durahub_engine::HubId;
use durahub_engine::read::excerpt;
use durahub_proto::peer::{
    CloseStream, ConnectedWorker, LeaderItem, OpenStream, Recall, Room, TrialReport, UnreadStream,
    WorkerSdk, gateway_item, leader_item,
};
use prost::Message as _;
use tokio::sync::Notify;
use tokio::sync::mpsc::UnboundedSender;

use self::credit_pool::{CreditHolder, CreditOrder, CreditOrders, CreditPool, LeaderNode};
pub(crate) use self::leader_link::LeaderLink;
use self::trial_pool::TrialPool;
use crate::dispatch::outgoing_item::OutgoingItem;
use crate::dispatch::queue::{
    CreditChange, CreditNotice, HubQueue, LeaseId, StreamEnd, StreamId, StreamOrigin, WorkKey,
    WorkKind,
};

/// A leased work item that waits for the connection of its worker.
pub(crate) struct DispatchedItem {
    pub(crate) origin: ItemSource,
    pub(crate) item: OutgoingItem,
    pub(crate) bytes: usize,
}

/// The leader that has sent a work item.
pub(crate) enum ItemSource {
    /// A leader on this node.
    Local { key: WorkKey, lease: LeaseId },
    /// A leader on another node. `link` is the channel on which the item arrived.
    Remote { node: LeaderNode, link: Weak<LeaderLink> },
}

impl ItemSource {
    pub(crate) fn node(&self) -> LeaderNode {
        match self {
            ItemSource::Local { .. } => SELF,
            ItemSource::Remote { node, .. } => *node,
        }
    }
}

/// Identifies a worker for operators. The gateway takes these values from the request headers and the connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WorkerInfo {
    /// Name that the worker has chosen. Can be empty.
    pub name: String,
    /// Network address of the worker.
    pub address: String,
    /// Name and version of the SDK.
    pub sdk: String,
    /// Name of the caller in the credentials.
    pub identity: String,
}

impl WorkerInfo {
    /// The name of the worker, or its address if it has no name.
    pub(crate) fn label(&self) -> String {
        excerpt(if self.name.is_empty() { &self.address } else { &self.name }).to_owned()
    }
}

/// What the leaders must know about a stream, besides the request of its worker. It depends on the SDK.
#[derive(Clone, Debug, Default)]
pub(crate) struct StreamTraits {
    pub(crate) sdk: WorkerSdk,
    /// See [`StreamOffer::worker`](crate::dispatch::queue::StreamOffer::worker).
    pub(crate) worker_id: String,
    /// See [`StreamOffer::origin`](crate::dispatch::queue::StreamOffer::origin).
    pub(crate) origin: Option<StreamOrigin>,
    pub(crate) empty_filters_accept_all: bool,
}

/// A worker that opens a stream at this node.
pub(crate) struct NewWorker {
    pub(crate) info: WorkerInfo,
    pub(crate) traits: StreamTraits,
    /// Time of the connection, in nanoseconds since the Unix epoch.
    pub(crate) connected: i64,
    /// Notified when a leader ends the stream.
    pub(crate) cancelled: Arc<Notify>,
}

/// A worker that is connected to this node.
pub(crate) struct LocalStream {
    /// The worker's entry in the report. The names from its filter are added later, from `request`.
    pub(crate) description: ConnectedWorker,
    /// The worker's encoded `GetWorkItemsRequest`.
    pub(crate) request: bytes::Bytes,
    pub(crate) empty_filters_accept_all: bool,
}

/// Node id that a [`CreditPool`] uses for the leaders on this node. The ids of other nodes begin at 1.
const SELF: LeaderNode = 0;

/// Destination of the work items for a worker stream.
#[derive(Clone)]
pub(crate) enum StreamTarget {
    /// The worker is connected to this node.
    Local(UnboundedSender<DispatchedItem>),
    /// The worker is connected to another node. `stream` is the id of the worker stream at that gateway.
    Remote { sender: UnboundedSender<Bytes>, stream: StreamId },
}

struct RegisteredStream {
    /// Name of the worker for operators.
    label: String,
    target: StreamTarget,
    global_id: GlobalStreamId,
    /// `None` if the worker is connected to another node, or if the stream has ended.
    worker: Option<Box<LocalWorker>>,
}

/// Id of a worker stream that is valid in the whole cluster: the random number of the gateway's process, and the id of
/// the stream in this process.
pub(crate) type GlobalStreamId = (u64, StreamId);

/// How many work items a worker accepts at the same time.
pub(crate) enum WorkerCapacity {
    /// The limit for each kind of work.
    PerKind([usize; WorkKind::COUNT]),
    /// The limit for the items of all these kinds together. The worker gets no items of other kinds.
    Total(usize, Vec<WorkKind>),
}

/// A worker that is connected to this node.
struct LocalWorker {
    hub: HubId,
    info: WorkerInfo,
    traits: StreamTraits,
    cancelled: Arc<Notify>,
    /// Time of the connection, in nanoseconds since the Unix epoch.
    connected: i64,
    /// The encoded request of the worker. Other nodes receive it when the stream is announced to them.
    request: Bytes,
    /// Credit of all leaders: a pool for each kind of work, or a single pool if the worker limits all kinds together.
    credit_pools: Vec<CreditPool>,
    trials: TrialPool,
}

/// All worker streams to which this node can send work items.
#[derive(Default)]
pub(crate) struct StreamRegistry {
    /// Random id that the node chooses at each start.
    boot_id: u64,
    all: HashMap<StreamId, RegisteredStream>,
    links: BTreeMap<LeaderNode, Arc<LeaderLink>>,
    /// Whether the node is being drained. It then grants no more credit.
    is_closing: bool,
}

impl StreamRegistry {
    pub(crate) fn new(boot_id: u64) -> StreamRegistry {
        StreamRegistry { boot_id, ..StreamRegistry::default() }
    }

    /// Registers the stream of a local worker and announces it to all other nodes. Returns the initial credit of this
    /// node's leaders for each kind of work.
    pub(crate) fn open(
        &mut self,
        id: StreamId,
        hub: HubId,
        worker: NewWorker,
        request: Bytes,
        capacity: WorkerCapacity,
        items: UnboundedSender<DispatchedItem>,
    ) -> [usize; WorkKind::COUNT] {
        let pool = |capacity: usize, kinds: &[WorkKind]| {
            let leaders = [SELF].into_iter().chain(self.links.keys().copied());
            let holders: Vec<CreditHolder> =
                leaders.flat_map(|leader| kinds.iter().map(move |kind| (leader, *kind))).collect();
            CreditPool::new(if self.is_closing { 0 } else { capacity }, &holders)
        };
        let credit_pools = match capacity {
            WorkerCapacity::PerKind(capacities) => {
                WorkKind::ALL.map(|kind| pool(capacities[kind as usize], &[kind])).into()
            }
            WorkerCapacity::Total(capacity, kinds) => vec![pool(capacity, &kinds)],
        };
        let NewWorker { info, traits, connected, cancelled } = worker;
        let trials = TrialPool::default();
        let worker =
            LocalWorker { hub, info, traits, cancelled, connected, request, credit_pools, trials };
        for link in self.links.values() {
            link.send(id, worker.announcement(self.boot_id, link));
        }
        let local_credit = worker.credit_of(SELF);
        let (target, global_id) = (StreamTarget::Local(items), (self.boot_id, id));
        let (label, worker) = (worker.info.label(), Some(Box::new(worker)));
        self.all.insert(id, RegisteredStream { label, target, global_id, worker });
        local_credit
    }

    /// Registers the stream of a worker that is connected to another node.
    pub(crate) fn add_remote(
        &mut self,
        id: StreamId,
        sender: UnboundedSender<Bytes>,
        global_id: GlobalStreamId,
        label: String,
    ) {
        let target = StreamTarget::Remote { sender, stream: global_id.1 };
        self.all.insert(id, RegisteredStream { label, target, global_id, worker: None });
    }

    /// Cluster-wide id of a worker stream. `None` if the stream is unknown or if its gateway has not sent an id.
    pub(crate) fn global_id(&self, id: StreamId) -> Option<GlobalStreamId> {
        self.all.get(&id).map(|stream| stream.global_id).filter(|(boot_id, _)| *boot_id != 0)
    }

    /// All worker streams by their cluster-wide ids.
    pub(crate) fn by_global_id(&self) -> HashMap<GlobalStreamId, StreamId> {
        self.all.keys().filter_map(|id| Some((self.global_id(*id)?, *id))).collect()
    }

    /// Removes a worker stream at the gateway of another node.
    pub(crate) fn remove(&mut self, id: StreamId) {
        self.all.remove(&id);
    }

    /// Ends a stream of this node, and notifies all other nodes. The stream keeps its ids while its worker is connected.
    /// `unsent` contains the completion tokens of items that did not reach the worker, by the node that has sent them.
    pub(crate) fn close(
        &mut self,
        id: StreamId,
        end: StreamEnd,
        mut unsent: BTreeMap<LeaderNode, Vec<String>>,
    ) {
        if let Some(stream) = self.all.remove(&id)
            && end.is_connected
        {
            self.all.insert(id, RegisteredStream { worker: None, ..stream });
        }
        for (leader, link) in &self.links {
            let unsent = unsent.remove(leader).unwrap_or_default();
            let close = CloseStream {
                unsent,
                connected: end.is_connected,
                complete: end.is_complete,
                exit: end.exit,
            };
            link.send(id, gateway_item::Item::Close(close));
            link.forget(id);
        }
    }

    /// Ends a stream that its worker does not read, or asks its gateway to do this. Returns the name of the worker.
    pub(crate) fn cancel(&mut self, id: StreamId, hub: &mut HubQueue) -> Option<String> {
        let registered = self.all.get(&id)?;
        if let StreamTarget::Remote { sender, stream } = &registered.target {
            send_to_gateway(sender, *stream, leader_item::Item::Unread(UnreadStream {}));
        }
        registered.worker.iter().for_each(|worker| worker.cancelled.notify_one());
        // The end does not get through if unread items fill the stream. Without credit, it gets no further items.
        for kind in WorkKind::ALL {
            self.update_credit(id, kind, hub, CreditPool::revoke_all);
        }
        self.label(id)
    }

    /// Destination of the work items for a worker stream. `None` if the stream has ended.
    pub(crate) fn target(&self, id: StreamId) -> Option<StreamTarget> {
        self.all.get(&id).map(|stream| stream.target.clone())
    }

    /// Name of the worker of a stream, for operators.
    pub(crate) fn label(&self, id: StreamId) -> Option<String> {
        self.all.get(&id).map(|stream| stream.label.clone())
    }

    /// The names of all workers, by the cluster-wide ids of their streams.
    pub(crate) fn labels(&self) -> Vec<(GlobalStreamId, String)> {
        self.all.values().map(|stream| (stream.global_id, stream.label.clone())).collect()
    }

    /// Task hub of a worker that is connected to this node. `None` for all other worker streams.
    pub(crate) fn hub_of(&self, id: StreamId) -> Option<HubId> {
        self.all.get(&id)?.worker.as_ref().map(|worker| worker.hub)
    }

    /// Describes the workers of a task hub that are connected to this node, at most `limit`.
    pub(crate) fn connected_workers(&self, hub: HubId, limit: usize) -> Vec<LocalStream> {
        let streams =
            self.all.values().filter_map(|it| Some((it.global_id, it.worker.as_deref()?)));
        let streams = streams.filter(|(_, worker)| worker.hub == hub).take(limit);
        let describe = |((boot_id, stream), worker): (GlobalStreamId, &LocalWorker)| LocalStream {
            description: ConnectedWorker {
                boot_id,
                stream,
                name: worker.info.name.clone(),
                address: worker.info.address.clone(),
                sdk: worker.info.sdk.clone(),
                identity: worker.info.identity.clone(),
                connected: worker.connected,
                capacity: WorkKind::ALL.map(|kind| number(worker.capacity(kind))).into(),
                accepted: Vec::new(),
            },
            request: worker.request.clone(),
            empty_filters_accept_all: worker.traits.empty_filters_accept_all,
        };
        streams.map(describe).collect()
    }

    /// Streams and task hubs of all workers that are connected to this node.
    pub(crate) fn workers(&self) -> Vec<(StreamId, u32)> {
        self.all.keys().filter_map(|id| Some((*id, self.hub_of(*id)?))).collect()
    }

    /// Adds a channel to the leaders on another node, and announces the workers of this node to them.
    pub(crate) fn connect_leader(&mut self, link: Arc<LeaderLink>) {
        for (id, stream) in &mut self.all {
            if let Some(worker) = &mut stream.worker {
                for kind in WorkKind::ALL {
                    let pool = worker.credit_pool(kind);
                    // Skip the kinds of work that the pool does not cover. It has an entry for `SELF` for every kind
                    // that it covers.
                    if pool.contains((SELF, kind)) {
                        pool.add_leader((link.node, kind));
                    }
                }
                link.send(*id, worker.announcement(self.boot_id, &link));
            }
        }
        self.links.insert(link.node, link);
    }

    /// The channels to all other nodes.
    pub(crate) fn links(&self) -> Vec<Arc<LeaderLink>> {
        self.links.values().cloned().collect()
    }

    /// Removes and returns the channel to a node.
    pub(crate) fn disconnect_leader(&mut self, node: LeaderNode) -> Option<Arc<LeaderLink>> {
        self.links.remove(&node)
    }

    /// Whether leaders still have credit (the right to send items) for workers of this node. Call this after
    /// [`StreamRegistry::stop_granting`]. As long as the result is true, workers may have unfinished items or receive
    /// new ones.
    pub(crate) fn is_busy(&self) -> bool {
        self.is_closing && self.all.keys().any(|id| self.has_grants(*id))
    }

    /// Whether leaders have credit for a worker of this node.
    pub(crate) fn has_grants(&self, id: StreamId) -> bool {
        let worker = self.all.get(&id).and_then(|stream| stream.worker.as_ref());
        worker.is_some_and(|worker| worker.credit_pools.iter().any(CreditPool::has_grants))
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.is_closing
    }

    /// Grants no more credit, not even to workers that connect later.
    pub(crate) fn stop_granting(&mut self) {
        self.is_closing = true;
    }

    /// Changes the credit of a worker that is connected to this node, and sends the change to the leaders on other
    /// nodes. For the leaders on this node, the function changes `hub` directly.
    pub(crate) fn update_credit(
        &mut self,
        id: StreamId,
        kind: WorkKind,
        hub: &mut HubQueue,
        change: impl FnOnce(&mut CreditPool) -> CreditOrders,
    ) {
        let worker = self.all.get_mut(&id).and_then(|stream| stream.worker.as_mut());
        let Some(worker) = worker else { return };
        for ((leader, kind), order) in change(worker.credit_pool(kind)) {
            if leader == SELF {
                match order {
                    CreditOrder::Grant(count) => hub.streams.grant_credit(id, kind, count),
                    CreditOrder::Revoke { idle, owed } => {
                        hub.streams.revoke_credit(id, kind, idle, owed);
                    }
                }
            } else if let Some(link) = self.links.get(&leader) {
                link.send(
                    id,
                    match order {
                        CreditOrder::Grant(count) => gateway_item::Item::Lend(room(kind, count)),
                        CreditOrder::Revoke { idle, owed } => gateway_item::Item::Recall(Recall {
                            kind: kind as u32,
                            idle: number(idle),
                            owed: number(owed),
                        }),
                    },
                );
            }
        }
    }

    /// Passes a credit notice from this node's leaders to the worker's gateway, which may be local or on another node.
    pub(crate) fn apply_notice(&mut self, notice: CreditNotice, hub: &mut HubQueue) {
        let CreditNotice { stream, kind, change } = notice;
        match self.all.get(&stream).map(|stream| &stream.target) {
            Some(StreamTarget::Local(_)) => {
                self.update_credit(stream, kind, hub, |pool| pool.apply((SELF, kind), change));
            }
            Some(StreamTarget::Remote { sender, stream }) => {
                let item = match change {
                    CreditChange::Requested(count) => leader_item::Item::Want(room(kind, count)),
                    CreditChange::Returned(count) => leader_item::Item::Back(room(kind, count)),
                    CreditChange::Claimed(count) => leader_item::Item::Took(room(kind, count)),
                };
                send_to_gateway(sender, *stream, item);
            }
            None => {}
        }
    }

    /// Passes a report about trials from this node's leaders to the worker's gateway.
    pub(crate) fn report_trials(&mut self, id: StreamId, report: TrialReport, hub: &mut HubQueue) {
        let Some(StreamTarget::Remote { sender, stream }) = self.target(id) else {
            return self.update_trials(id, SELF, Some(report), hub);
        };
        send_to_gateway(&sender, stream, leader_item::Item::Trials(report));
    }

    /// Grants trials for a worker of this node, after a report of the leaders on `node`. `None` means that this node is lost.
    pub(crate) fn update_trials(
        &mut self,
        id: StreamId,
        node: LeaderNode,
        report: Option<TrialReport>,
        hub: &mut HubQueue,
    ) {
        let Some(worker) = self.all.get_mut(&id).and_then(|it| it.worker.as_mut()) else { return };
        for (leader, grant) in worker.trials.update(node, report, hub.now.uptime) {
            if leader == SELF {
                hub.streams.grant_trials(id, grant);
            } else if let Some(link) = self.links.get(&leader) {
                link.send(id, gateway_item::Item::Trials(grant));
            }
        }
    }

    /// How many trials a worker of this node has.
    pub(crate) fn trials(&self, id: StreamId) -> u32 {
        self.all.get(&id).and_then(|it| it.worker.as_ref()).map_or(0, |it| it.trials.granted())
    }
}

impl LocalWorker {
    /// The pool with the credit for a kind of work.
    fn credit_pool(&mut self, kind: WorkKind) -> &mut CreditPool {
        let index = kind as usize % self.credit_pools.len();
        &mut self.credit_pools[index]
    }

    /// How many work items of a kind the worker accepts at the same time.
    fn capacity(&self, kind: WorkKind) -> usize {
        let pool = self.credit_pools.iter().find(|pool| pool.contains((SELF, kind)));
        pool.map_or(0, CreditPool::total)
    }

    /// Number of items of each kind that the leaders on one node may send to the worker.
    fn credit_of(&self, leader: LeaderNode) -> [usize; WorkKind::COUNT] {
        let granted =
            |kind| self.credit_pools.iter().map(|pool| pool.granted((leader, kind))).sum();
        WorkKind::ALL.map(granted)
    }

    /// The message that announces the stream of this worker to the leaders on a node.
    fn announcement(&self, boot_id: u64, link: &LeaderLink) -> gateway_item::Item {
        let StreamTraits { sdk, worker_id, origin, empty_filters_accept_all } = self.traits.clone();
        gateway_item::Item::Open(OpenStream {
            boot_id,
            hub: self.hub,
            request: self.request.clone(),
            room: self.credit_of(link.node).map(number).to_vec(),
            worker: self.info.label(),
            worker_id,
            origin: origin.map(|it| it.client).unwrap_or_default(),
            opened: self.connected,
            sdk: sdk.into(),
            empty_filters_accept_all,
            channel: link.number,
        })
    }
}

fn send_to_gateway(sender: &UnboundedSender<Bytes>, stream: StreamId, item: leader_item::Item) {
    // The send fails only if the channel is closed. The session of the gateway then removes the worker stream.
    let _ = sender.send(LeaderItem { stream, item: Some(item) }.encode_to_vec().into());
}

fn room(kind: WorkKind, count: usize) -> Room {
    Room { kind: kind as u32, count: number(count) }
}

fn number(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}
