//! The worker streams of a task hub.
//!
//! - [`filter`], [`stated_names`], [`refused_names`], [`selection`]: which items a worker accepts, and which worker gets an item;
//! - [`credit`], [`trials`]: how many items and how many suspects this leader may send;
//! - [`worker`], [`answers`]: what a worker has begun;
//! - [`ended`], [`held_items`]: workers that outlive their stream.

mod answers;
mod credit;
mod ended;
mod filter;
mod held_items;
mod refused_names;
mod selection;
mod stated_names;
mod trials;
mod worker;

use std::collections::BTreeMap;
use std::hash::BuildHasher as _;
use std::sync::Arc;

use durahub_proto::peer::ChannelPosition;
use foldhash::quality::FixedState;

pub(crate) use self::credit::{CreditChange, CreditNotice};
pub(crate) use self::ended::{StreamEnd, Takeover};
pub(crate) use self::filter::WorkItemFilter;
pub(crate) use self::held_items::{HeldItems, ListWait, Listing};
pub(crate) use self::stated_names::RESTART_TIME;
pub(super) use self::trials::Trial;
pub(super) use self::worker::{Run, Start, Worker};

use self::credit::{Credit, CreditTable};
use self::ended::EndedStream;
use self::held_items::LIST_LIFETIME;
use self::refused_names::{AbsentWorkers, LearnedNames};
use self::stated_names::StatedNames;
use self::trials::StreamTrials;
use self::worker::ForgottenRuns;
use super::leases::{Lease, Leases};
use super::{LeaseId, Uptime, WorkKey, WorkKind};
use crate::dispatch::sdk_habits::{SdkHabits, WorkerSdk};
use durahub_base::collections::HashSet;

/// Id of a worker stream. Unique until the node starts again.
pub(crate) type StreamId = u64;
/// The hash of a worker's name, or else the id of its stream.
pub(crate) type WorkerIdentity = u64;
/// Stands for a worker stream that is gone. Ids of real streams begin at 1.
pub(super) const NO_STREAM: StreamId = 0;

/// Maximum number of items in transit to the connection of one worker. More items follow when the connection has
/// accepted some.
const MAX_IN_FLIGHT_ITEMS: u64 = 64;
/// Maximum total size of the items in transit to the connection of one worker, in bytes.
const MAX_IN_FLIGHT_BYTES: usize = 1 << 20;

/// Properties of a new worker stream.
#[derive(Clone, Debug, Default)]
pub(crate) struct StreamOffer {
    /// Work items that the worker accepts.
    pub(crate) filter: WorkItemFilter,
    /// Initial credit for each kind of work: the number of items that this leader may send to the worker.
    pub(crate) credit: [usize; WorkKind::COUNT],
    /// Whether the worker is connected to another node.
    pub(crate) is_remote: bool,
    /// The number that the gateway of this other node has given to its channel, or 0.
    pub(crate) channel: u64,
    /// Whether other nodes can send items to the worker too.
    pub(crate) has_other_leaders: bool,
    pub(crate) format: ItemFormat,
    /// A newer stream with the same value takes over the leases. It names a worker that continues its items after it has opened
    /// a new stream, or else the stream at another node. Empty for the other streams of this node.
    pub(crate) worker: String,
    pub(crate) held: HeldItems,
    /// `None` if the worker always closes a stream that it no longer reads.
    pub(crate) origin: Option<StreamOrigin>,
    pub(crate) sdk: WorkerSdk,
}

/// How a worker wants to receive its items.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ItemFormat {
    /// Whether the worker can request a history separately (R3.30).
    pub(crate) streams_history: bool,
    /// Whether it should do so only if the history does not fit into the work item.
    pub(crate) prefers_whole_turns: bool,
    /// The size of the largest message that the worker accepts, in bytes. 0 if it has stated none (R10.3).
    pub(crate) receive_bytes: usize,
    /// Whether an activity comes with the tags of its orchestration (R10.4).
    pub(crate) has_orchestration_tags: bool,
    /// Whether the worker has no capacity for entities.
    pub(crate) takes_no_entities: bool,
}

/// Where the stream of a Java worker comes from (R1.43).
///
/// After a failed completion, such a worker opens a second stream, and leaves the first one open and unread. But several
/// workers can also share one connection. So the older stream only *may* be unread, and its items are in doubt. The answer
/// to a new item shows that it is read. If a lease expires instead, the stream is ended.
#[derive(Clone, Debug)]
pub(crate) struct StreamOrigin {
    /// The id of the worker, or else the client that a proxy has named, or else the connection.
    pub(crate) client: String,
    /// When the gateway has opened the stream, in nanoseconds since the Unix epoch. A gateway can announce its streams
    /// again, in any order.
    pub(crate) opened: i64,
}

/// An open stream.
pub(crate) struct StreamState {
    pub(super) id: StreamId,
    /// Stays the same if a worker with a name opens a new stream.
    pub(super) identity: WorkerIdentity,
    pub(crate) sdk: WorkerSdk,
    pub(super) worker: Worker,
    /// Streams with equal filters share one copy.
    pub(super) filter: Arc<WorkItemFilter>,
    pub(super) format: ItemFormat,
    pub(super) held: HeldItems,
    names: LearnedNames,
    is_remote: bool,
    channel: u64,
    /// How far the items of other leaders have come, on channels that have closed. The newest is first.
    pub(super) closed_channels: Vec<ChannelPosition>,
    origin: Option<StreamOrigin>,
    /// Since when the worker may no longer read this stream.
    unread_since: Option<Uptime>,
    trials: StreamTrials,
    credit: [Credit; WorkKind::COUNT],
    /// The items that use credit.
    leases: [HashSet<WorkKey>; WorkKind::COUNT],
    /// The number of the last assignment to this stream. All streams share the sequence.
    last_assignment: u64,
    /// How many items were sent to the connection of the worker, and how many of them it has accepted, in the same order.
    sent: u64,
    accepted: u64,
    /// Total size of the items that were sent and not yet accepted.
    in_flight_bytes: usize,
}

impl StreamState {
    fn leases(&self) -> impl Iterator<Item = &WorkKey> {
        self.leases.iter().flatten()
    }

    pub(super) fn has_lease(&self, key: &WorkKey) -> bool {
        self.leases[key.kind() as usize].contains(key)
    }

    /// The number of unfinished items.
    pub(super) fn load(&self) -> usize {
        self.leases.iter().map(HashSet::len).sum()
    }

    fn lists_items(&self) -> bool {
        self.held.stream_number > 0
    }

    fn is_full(&self) -> bool {
        self.sent.saturating_sub(self.accepted) >= MAX_IN_FLIGHT_ITEMS
            || self.in_flight_bytes >= MAX_IN_FLIGHT_BYTES
    }

    /// The gateway reports late which items have arrived. So if the worker lists its items, only this list decides.
    pub(super) fn may_have_delivered(&self, lease: &Lease) -> bool {
        lease.delivery.as_ref().is_some_and(|it| it.number <= self.accepted || self.lists_items())
    }
}

#[derive(Default)]
pub(crate) struct StreamTable {
    open: BTreeMap<StreamId, StreamState>,
    ended: BTreeMap<StreamId, EndedStream>,
    credit: CreditTable,
    pub(super) stated_names: StatedNames,
    pub(super) absent: AbsentWorkers,
    /// The streams of recent leases that have ended without an answer.
    expired_leases: BTreeMap<LeaseId, StreamId>,
    pub(super) forgotten_runs: ForgottenRuns,
    pub(super) list_wait: Option<ListWait>,
    /// Whether the gateways may need new reports about trials.
    pub(super) has_trial_news: bool,
}

impl StreamTable {
    pub(super) fn open(&mut self, id: StreamId, offer: StreamOffer, now: Uptime) {
        let equal = self.all().find(|stream| *stream.filter == offer.filter);
        let stream = StreamState {
            id,
            sdk: offer.sdk,
            identity: match offer.worker.is_empty() {
                true => id,
                false => FixedState::default().hash_one(&offer.worker),
            },
            worker: Worker::new(
                offer.worker,
                offer.held.stream_number,
                SdkHabits::of(offer.sdk),
                now,
            ),
            filter: equal.map_or_else(|| Arc::new(offer.filter), |stream| stream.filter.clone()),
            format: offer.format,
            held: offer.held,
            names: LearnedNames::new(offer.has_other_leaders),
            is_remote: offer.is_remote,
            channel: offer.channel,
            closed_channels: Vec::new(),
            origin: offer.origin,
            unread_since: None,
            trials: StreamTrials::default(),
            credit: offer.credit.map(Credit::new),
            leases: Default::default(),
            last_assignment: 0,
            sent: 0,
            accepted: 0,
            in_flight_bytes: 0,
        };
        if stream.filter.has_known_names() && !self.all().any(|it| it.filter.has_known_names()) {
            self.stated_names.wait_for_other_workers(now);
        }
        self.stated_names.stream_opened(&stream.filter);
        self.open.insert(id, stream);
        self.change(id, |_| ());
    }

    /// `None` if the stream is not open.
    pub(crate) fn get(&self, id: StreamId) -> Option<&StreamState> {
        self.open.get(&id)
    }

    /// The open streams.
    pub(super) fn all(&self) -> impl Iterator<Item = &StreamState> {
        self.open.values()
    }

    pub(crate) fn len(&self) -> usize {
        self.open.len()
    }

    /// The open streams, and those of stopping workers.
    pub(super) fn connected(&self) -> Vec<StreamId> {
        let stopping = self.ended.keys().filter(|id| self.is_stopping(**id));
        self.open.keys().chain(stopping).copied().collect()
    }

    pub(super) fn newest(&self) -> StreamId {
        self.open.last_key_value().map_or(NO_STREAM, |(id, _)| *id)
    }

    /// The worker of an open or ended stream.
    pub(super) fn worker(&self, id: StreamId) -> Option<&Worker> {
        self.open.get(&id).map(|it| &it.worker).or_else(|| Some(&self.ended.get(&id)?.worker))
    }

    pub(super) fn worker_mut(&mut self, id: StreamId) -> Option<&mut Worker> {
        let open = self.open.get_mut(&id).map(|it| &mut it.worker);
        open.or_else(|| Some(&mut self.ended.get_mut(&id)?.worker))
    }

    /// The items of an open or ended stream. Some may have no lease any more.
    fn keys(&self, id: StreamId) -> impl Iterator<Item = &WorkKey> {
        let open = self.open.get(&id).into_iter().flat_map(StreamState::leases);
        open.chain(self.ended.get(&id).into_iter().flat_map(|it| &it.leases))
    }

    pub(super) fn leased_items(&self, id: StreamId, leases: &Leases) -> Vec<WorkKey> {
        self.keys(id).filter(|key| leases.of_stream(key, id).is_some()).cloned().collect()
    }

    pub(super) fn next_deadline(&self) -> Option<Uptime> {
        let deadlines = [
            self.credit.next_release(),
            self.list_wait.map(|it| it.until),
            self.stated_names.next_deadline(),
            self.absent.next_deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// The open streams of a worker that lists its items, with their numbers.
    pub(super) fn numbered_streams_of(&self, offer: &StreamOffer) -> Vec<(StreamId, u64)> {
        if offer.held.stream_number == 0 || offer.worker.is_empty() {
            return Vec::new();
        }
        let own = self.all().filter(|it| it.worker.name == offer.worker);
        own.map(|it| (it.id, it.held.stream_number)).collect()
    }

    /// See [`HeldItems::listing`].
    pub(super) fn listing(
        &self,
        id: StreamId,
        sent_on: u64,
        key: &WorkKey,
        lease: LeaseId,
    ) -> Listing {
        self.get(id).map_or(Listing::Unknown, |stream| stream.held.listing(sent_on, key, lease))
    }

    pub(super) fn with_recent_list(&self, now: Uptime) -> impl Iterator<Item = &StreamState> {
        self.all().filter(move |stream| now < stream.worker.connected + LIST_LIFETIME)
    }

    /// Marks and returns all streams with the [`StreamOrigin`] of the stream `id`, except the newest.
    pub(super) fn mark_older_as_unread(&mut self, id: StreamId, now: Uptime) -> Vec<StreamId> {
        let Some(origin) = self.get(id).and_then(|it| it.origin.clone()) else { return Vec::new() };
        let related = self.open.values_mut().filter_map(|stream| {
            let own = stream.origin.as_ref().filter(|it| it.client == origin.client)?;
            Some((own.opened, stream))
        });
        let mut older: Vec<_> = related.collect();
        older.sort_by_key(|(opened, _)| *opened);
        older.pop();
        for (_, stream) in &mut older {
            stream.unread_since = Some(now);
        }
        older.iter().map(|(_, stream)| stream.id).collect()
    }

    pub(super) fn may_be_unread(&self, id: StreamId) -> bool {
        self.get(id).is_some_and(|it| it.unread_since.is_some())
    }

    /// Records that an item with `bytes` bytes is sent to the connection of a worker. Returns the delivery number of
    /// the item. The connection accepts items in the order of these numbers.
    pub(crate) fn item_sent(&mut self, id: StreamId, bytes: usize) -> u64 {
        let number = self.change(id, |stream| {
            stream.sent += 1;
            stream.in_flight_bytes += bytes;
            stream.sent
        });
        number.unwrap_or(0)
    }

    /// Records that a worker's connection has accepted `items` items with `bytes` bytes in total. Returns true if this
    /// brings the stream back below its limits for items in transit.
    pub(crate) fn items_received(&mut self, id: StreamId, items: u64, bytes: usize) -> bool {
        let can_receive_again = self.change(id, |stream| {
            let was_full = stream.is_full();
            stream.accepted += items;
            stream.in_flight_bytes = stream.in_flight_bytes.saturating_sub(bytes);
            was_full && !stream.is_full()
        });
        can_receive_again.unwrap_or(false)
    }

    /// Whether an item was sent on an open stream whose connection has not accepted it yet.
    pub(super) fn is_in_transit(&self, lease: &Lease) -> bool {
        let sent = self.get(lease.stream).zip(lease.delivery.as_ref());
        sent.is_some_and(|(stream, delivery)| delivery.number > stream.accepted)
    }

    /// The place of an item on its channel, if this leader or an earlier one does not know that it has arrived.
    pub(super) fn transit_of(&self, lease: &Lease) -> Option<ChannelPosition> {
        let (stream, delivery) = self.get(lease.stream).zip(lease.delivery.as_ref())?;
        let own = ChannelPosition { channel: stream.channel, items: delivery.number };
        (self.is_in_transit(lease) && own.channel != 0).then_some(own).or(delivery.transit)
    }

    /// For each worker stream that holds leases or is silent: the number of its leases by kind of work, and whether it is silent.
    pub(crate) fn loads(&self) -> impl Iterator<Item = (StreamId, [u32; WorkKind::COUNT], bool)> {
        let count = |leases: &HashSet<WorkKey>| leases.len().try_into().unwrap_or(u32::MAX);
        let notable = self.all().filter(|it| it.load() > 0 || it.worker.is_silent());
        notable.map(move |it| (it.id, it.leases.each_ref().map(count), it.worker.is_silent()))
    }

    /// How many streams at the gateway of this node are silent.
    pub(crate) fn local_silent(&self) -> usize {
        self.all().filter(|it| !it.is_remote && it.worker.is_silent()).count()
    }

    /// How many worker streams are open at the gateway of this node.
    pub(crate) fn local(&self) -> usize {
        self.all().filter(|stream| !stream.is_remote).count()
    }
}
