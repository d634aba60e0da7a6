//! The data that the queue of a task hub stores about worker streams: accepted items, credit and leases.
//!
//! Credit is the number of work items of one kind that this leader may send to a worker stream. The gateway of the
//! stream grants and revokes the credit, because leaders on several nodes can send items to the same stream
//! ([`super::credit`]).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::answers::Answers;
use super::held_items::HeldItems;
use super::item::{WorkKey, WorkKind};
use super::trials::StreamTrials;
use super::unread_streams::StreamOrigin;
use crate::collections::HashSet;
use crate::dispatch::queue::filter::WorkItemFilter;
use crate::dispatch::queue::ready::ReadyKey;
use crate::dispatch::sdk_habits::{SdkHabits, WorkerSdk};

/// Id of a worker stream. Unique within one run of the node process.
pub(crate) type StreamId = u64;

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
    pub(crate) format: ItemFormat,
    /// Identifies a worker that continues its items after it has opened a new stream. Empty for other workers.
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
}

pub(crate) struct StreamState {
    pub(super) id: StreamId,
    pub(super) worker: String,
    pub(crate) sdk: WorkerSdk,
    pub(super) habits: SdkHabits,
    pub(super) answers: Answers,
    pub(super) trials: StreamTrials,
    /// Work items that the worker accepts. Worker streams with equal filters share one copy of the filter.
    pub(crate) filter: Arc<WorkItemFilter>,
    pub(crate) format: ItemFormat,
    pub(super) held: HeldItems,
    /// Whether the stream gets no item that another worker may still list ([`super::after_start`]).
    pub(super) waits_for_lists: bool,
    pub(super) origin: Option<StreamOrigin>,
    /// The time since which the worker may no longer read this stream ([`super::unread_streams`]).
    doubted_since: Option<i64>,
    is_remote: bool,
    credit: [Credit; WorkKind::COUNT],
    leases: [HashSet<WorkKey>; WorkKind::COUNT],
    /// Sequence number of the last item assigned to this stream, or 0 if there was none. All streams share the
    /// sequence.
    last_assignment: u64,
    /// How many items were sent to the connection of the worker, and how many of them the connection has accepted. The
    /// connection accepts items in the order in which they were sent.
    sent: u64,
    pub(super) accepted: u64,
    /// Total size of the items that were sent and not yet accepted, in bytes.
    in_flight_bytes: usize,
    /// For each kind of work: the rank of this stream in [`StreamLists::free`]. `None` if that list does not contain
    /// this stream.
    listed: [Option<StreamRank>; WorkKind::COUNT],
    /// For each kind of work: whether the other three lists of [`StreamLists`] contain this stream.
    memberships: [[bool; 3]; WorkKind::COUNT],
}

impl StreamState {
    pub(crate) fn accepts(&self, kind: WorkKind, ready_key: &ReadyKey) -> bool {
        self.id > ready_key.refused_up_to
            && !(self.waits_for_lists && ready_key.may_be_running)
            && !ready_key.excluded_streams.contains(&self.id)
            && self.handles(kind, ready_key)
    }

    /// Whether the worker's filter and capabilities match an item. Ignores the item's retry delay.
    pub(crate) fn handles(&self, kind: WorkKind, ready_key: &ReadyKey) -> bool {
        (self.format.streams_history || !ready_key.needs_history_streaming)
            && self.format.receive_bytes >= ready_key.needed_bytes
            && self.filter.accepts(kind, &ready_key.class)
    }

    pub(super) fn leases(&self) -> impl Iterator<Item = &WorkKey> {
        self.leases.iter().flatten()
    }

    pub(super) fn has_lease(&self, key: &WorkKey) -> bool {
        self.leases[key.kind() as usize].contains(key)
    }

    pub(super) fn has_credit_for_leases(&self) -> bool {
        self.credit.iter().zip(&self.leases).all(|(credit, leases)| credit.granted >= leases.len())
    }

    pub(super) fn work_with_side_effects(&self) -> impl Iterator<Item = &WorkKey> {
        let [_, activities, batches] = &self.leases;
        activities.iter().chain(batches)
    }

    /// Position of this stream among the streams that can take an item.
    fn rank(&self) -> StreamRank {
        (self.leases.iter().map(HashSet::len).sum(), self.last_assignment, self.id)
    }

    pub(super) fn is_full(&self) -> bool {
        self.sent.saturating_sub(self.accepted) >= MAX_IN_FLIGHT_ITEMS
            || self.in_flight_bytes >= MAX_IN_FLIGHT_BYTES
    }

    /// Gives up unused credit that the gateway wants back, and returns the amount. Settles `Credit::owed` first, then
    /// `Credit::idle`. The parameter `idle` limits the second part.
    fn release_credit(&mut self, kind: WorkKind, idle: usize) -> usize {
        let leased = self.leases[kind as usize].len();
        let credit = &mut self.credit[kind as usize];
        let spare = credit.granted.saturating_sub(leased);
        let owed = credit.owed.min(spare);
        let idle = credit.idle.min(spare - owed).min(idle);
        credit.granted -= owed + idle;
        (credit.owed, credit.idle) = (credit.owed - owed, credit.idle - idle);
        owed + idle
    }
}

/// Credit of this leader for one worker stream and one kind of work.
#[derive(Clone, Copy, Debug, Default)]
struct Credit {
    /// How many items the worker may have from this leader at the same time.
    granted: usize,
    /// How much more credit this leader has requested from the gateway.
    requested: usize,
    /// Credit that the gateway wants back only if this leader does not need it.
    idle: usize,
    /// Credit that the gateway wants back in any case. This leader must return it as soon as leases end.
    owed: usize,
}

/// Sort key of a stream; the smallest gets the next item.
///
/// The first field counts the stream's unfinished items. It includes all kinds, because some workers handle only one
/// item at a time. The second field is [`StreamState::last_assignment`], so equally busy streams take turns.
type StreamRank = (usize, u64, StreamId);

/// Lists of worker streams for one kind of work. The credit of a stream decides which lists contain it.
#[derive(Default)]
struct StreamLists {
    /// Worker streams with free credit, in the order in which they receive items.
    free: BTreeSet<StreamRank>,
    /// Worker streams without free credit. This leader has not asked their gateways for more credit yet.
    exhausted: BTreeSet<StreamId>,
    /// Worker streams whose gateway has been asked for more credit.
    requested: BTreeSet<StreamId>,
    /// Worker streams with unused credit that the gateway wants back.
    revoked: BTreeSet<StreamId>,
}

/// Amounts of credit, by worker stream and kind of work.
pub(crate) type CreditAmounts = BTreeMap<(StreamId, WorkKind), usize>;

/// All worker streams of a task hub.
#[derive(Default)]
pub(crate) struct StreamTable {
    all: BTreeMap<StreamId, StreamState>,
    lists: [StreamLists; WorkKind::COUNT],
    /// How many items were assigned to all streams so far.
    assignments: u64,
    /// Credit that must be returned to gateways.
    returned: CreditAmounts,
    /// Credit that is in use by leases from the previous leader. This leader has not reported it to the gateways yet.
    claimed: CreditAmounts,
    waits_for_lists: bool,
}

impl StreamTable {
    pub(crate) fn open(&mut self, id: StreamId, offer: StreamOffer) {
        let equal = self.all.values().find(|stream| *stream.filter == offer.filter);
        let filter = equal.map_or_else(|| Arc::new(offer.filter), |stream| stream.filter.clone());
        let stream = StreamState {
            id,
            worker: offer.worker,
            sdk: offer.sdk,
            habits: SdkHabits::of(offer.sdk),
            answers: Answers::default(),
            trials: StreamTrials::default(),
            filter,
            format: offer.format,
            waits_for_lists: self.waits_for_lists && offer.held.stream_number > 0,
            held: offer.held,
            origin: offer.origin,
            doubted_since: None,
            is_remote: offer.is_remote,
            credit: offer.credit.map(|granted| Credit { granted, ..Credit::default() }),
            leases: Default::default(),
            last_assignment: 0,
            sent: 0,
            accepted: 0,
            in_flight_bytes: 0,
            listed: Default::default(),
            memberships: Default::default(),
        };
        self.all.insert(id, stream);
        self.change(id, |_| ());
    }

    pub(super) fn set_waiting_for_lists(&mut self, waits: bool) {
        self.waits_for_lists = waits;
        for stream in self.all.values_mut() {
            stream.waits_for_lists = waits && stream.held.stream_number > 0;
        }
    }

    /// Removes a worker stream. Returns its leased items.
    pub(crate) fn close(&mut self, id: StreamId) -> impl Iterator<Item = WorkKey> + use<> {
        let stream = self.all.remove(&id);
        for (lists, listed) in self.lists.iter_mut().zip(stream.iter().flat_map(|it| it.listed)) {
            listed.map(|rank| lists.free.remove(&rank));
            for list in [&mut lists.exhausted, &mut lists.requested, &mut lists.revoked] {
                list.remove(&id);
            }
        }
        self.returned.retain(|(stream, _), _| *stream != id);
        self.claimed.retain(|(stream, _), _| *stream != id);
        stream.into_iter().flat_map(|stream| stream.leases.into_iter().flatten())
    }

    pub(crate) fn get(&self, id: StreamId) -> Option<&StreamState> {
        self.all.get(&id)
    }

    /// The caller must not change the credit or the leases, because the lists of streams depend on them.
    pub(super) fn get_mut(&mut self, id: StreamId) -> Option<&mut StreamState> {
        self.all.get_mut(&id)
    }

    /// Whether an item may go to a stream as soon as the stream has credit.
    pub(super) fn may_send(&self, stream: &StreamState, kind: WorkKind, item: &ReadyKey) -> bool {
        stream.has_trial_for(item.suspicion) && self.is_candidate(stream, kind, item)
    }

    /// Like [`StreamTable::may_send`], but a suspect may still need a trial.
    pub(super) fn is_candidate(
        &self,
        stream: &StreamState,
        kind: WorkKind,
        item: &ReadyKey,
    ) -> bool {
        let is_better = |other: &StreamState| !other.answers.is_silent && other.accepts(kind, item);
        stream.accepts(kind, item) && !(stream.answers.is_silent && self.all().any(is_better))
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &StreamState> {
        self.all.values()
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    /// Records that the worker may no longer read a stream. Returns the items of the stream.
    pub(super) fn doubt(&mut self, id: StreamId, now: i64) -> Vec<WorkKey> {
        let Some(stream) = self.all.get_mut(&id) else { return Vec::new() };
        stream.doubted_since = Some(now);
        stream.leases().cloned().collect()
    }

    pub(super) fn is_doubted(&self, id: StreamId) -> bool {
        self.all.get(&id).is_some_and(|it| it.doubted_since.is_some())
    }

    /// Records that the worker has read an item that was sent at the time `sent`.
    pub(super) fn trust(&mut self, id: StreamId, sent: i64) {
        if let Some(stream) = self.all.get_mut(&id) {
            stream.doubted_since.take_if(|since| *since <= sent);
        }
    }

    /// An open stream of this worker that is newer than the stream `id`.
    pub(super) fn newer_of(&self, worker: &str, id: StreamId) -> Option<StreamId> {
        let mut newer = self.all.range(id..).rev().take_while(|_| !worker.is_empty());
        newer.find(|(_, stream)| stream.worker == worker).map(|(id, _)| *id)
    }

    /// The leased activities and entity batches of all streams.
    pub(super) fn work_with_side_effects(&self) -> impl Iterator<Item = (StreamId, &WorkKey)> {
        self.all.iter().flat_map(|(id, it)| it.work_with_side_effects().map(|key| (*id, key)))
    }

    /// Id of the newest open worker stream. 0 if there is none.
    pub(crate) fn newest(&self) -> StreamId {
        self.all.last_key_value().map_or(0, |(id, _)| *id)
    }

    /// For each worker stream that holds leases or is silent: the number of its leases by kind of work, and whether it is silent.
    pub(crate) fn loads(&self) -> impl Iterator<Item = (StreamId, [u32; WorkKind::COUNT], bool)> {
        let count = |leases: &HashSet<WorkKey>| leases.len().try_into().unwrap_or(u32::MAX);
        let loads = self
            .all()
            .map(move |it| (it.id, it.leases.each_ref().map(count), it.answers.is_silent));
        loads.filter(|(_, counts, is_silent)| *is_silent || *counts != [0; WorkKind::COUNT])
    }

    /// How many streams at the gateway of this node are silent.
    pub(crate) fn local_silent(&self) -> usize {
        self.all().filter(|it| !it.is_remote && it.answers.is_silent).count()
    }

    /// How many worker streams are open at the gateway of this node.
    pub(crate) fn local(&self) -> usize {
        self.all.values().filter(|stream| !stream.is_remote).count()
    }

    /// Worker streams with free credit for a kind of work. The stream with the fewest unfinished items comes first.
    pub(crate) fn with_credit(
        &self,
        kind: WorkKind,
    ) -> impl Iterator<Item = (StreamId, &StreamState)> {
        let ids = self.lists[kind as usize].free.iter();
        ids.filter_map(|(.., id)| Some((*id, self.all.get(id)?)))
    }

    /// Worker streams without free credit for a kind of work. Streams whose gateway was already asked for more are not
    /// included.
    pub(crate) fn exhausted(
        &self,
        kind: WorkKind,
    ) -> impl Iterator<Item = (StreamId, &StreamState)> {
        let ids = self.lists[kind as usize].exhausted.iter();
        ids.filter_map(|id| Some((*id, self.all.get(id)?)))
    }

    /// Worker streams whose gateway has been asked for more credit for a kind of work.
    pub(crate) fn requested(&self, kind: WorkKind) -> impl Iterator<Item = StreamId> {
        self.lists[kind as usize].requested.iter().copied()
    }

    /// Records that an item is leased to a worker stream.
    pub(crate) fn add_lease(&mut self, id: StreamId, key: &WorkKey) {
        self.assignments += 1;
        let number = self.assignments;
        self.change(id, |stream| {
            stream.last_assignment = number;
            stream.leases[key.kind() as usize].insert(key.clone());
        });
    }

    /// Records that a worker has an item from its earlier stream. The lease uses free credit, if there is any.
    pub(super) fn take_over_lease(&mut self, id: StreamId, key: &WorkKey) {
        let kind = key.kind() as usize;
        if self.all.get(&id).is_some_and(|it| it.credit[kind].granted > it.leases[kind].len()) {
            self.add_lease(id, key);
        } else {
            self.import_lease(id, key);
        }
    }

    /// Records that a worker has an item from the previous leader. The lease of the item uses credit that the gateway
    /// has not granted to this leader. Returns false if the worker stream is unknown.
    pub(crate) fn import_lease(&mut self, id: StreamId, key: &WorkKey) -> bool {
        let kind = key.kind();
        let is_known = self.change(id, |stream| {
            stream.leases[kind as usize].insert(key.clone());
            stream.credit[kind as usize].granted += 1;
        });
        if is_known.is_some() {
            *self.claimed.entry((id, kind)).or_default() += 1;
        }
        is_known.is_some()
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

    /// Whether the item with this delivery number is no longer in transit: the connection of the worker has accepted
    /// the item, or the worker stream has ended.
    pub(crate) fn has_arrived(&self, id: StreamId, number: u64) -> bool {
        self.all.get(&id).is_none_or(|stream| number <= stream.accepted)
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

    /// Records that the lease of an item has ended. Its credit can be used for another item, unless the gateway wants
    /// the credit back.
    pub(crate) fn release(&mut self, id: StreamId, key: &WorkKey) {
        let kind = key.kind();
        let amount = self.change(id, |stream| {
            stream.leases[kind as usize].remove(key);
            stream.release_credit(kind, 0)
        });
        self.add_returned_credit(id, kind, amount);
    }

    /// Changes the state of a worker stream, and updates the lists of streams. Returns `None` if the stream is unknown.
    fn change<T>(&mut self, id: StreamId, change: impl FnOnce(&mut StreamState) -> T) -> Option<T> {
        let stream = self.all.get_mut(&id)?;
        let result = change(stream);
        let (is_full, rank) = (stream.is_full(), stream.rank());
        for (kind, lists) in self.lists.iter_mut().enumerate() {
            let (credit, leased) = (stream.credit[kind], stream.leases[kind].len());
            // A stream whose connection accepts no more items must not request credit. Otherwise two kinds of work would
            // take the single credit of a Java worker from each other in an endless loop.
            let is_exhausted = !is_full && credit.granted <= leased && credit.requested == 0;
            let is_revoked = credit.granted > leased && credit.idle + credit.owed > 0;
            let memberships = [is_exhausted, credit.requested > 0, is_revoked];
            if std::mem::replace(&mut stream.memberships[kind], memberships) != memberships {
                for (list, is_included) in
                    [&mut lists.exhausted, &mut lists.requested, &mut lists.revoked]
                        .into_iter()
                        .zip(memberships)
                {
                    if is_included {
                        list.insert(id)
                    } else {
                        list.remove(&id)
                    };
                }
            }
            let rank = (!is_full && credit.granted > leased).then_some(rank);
            let listed = std::mem::replace(&mut stream.listed[kind], rank);
            if listed != rank {
                listed.map(|rank| lists.free.remove(&rank));
                rank.map(|rank| lists.free.insert(rank));
            }
        }
        Some(result)
    }

    /// Adds credit that the gateway of a worker stream has granted to this leader.
    pub(crate) fn grant_credit(&mut self, id: StreamId, kind: WorkKind, count: usize) {
        self.change(id, |stream| {
            let credit = &mut stream.credit[kind as usize];
            credit.granted += count;
            credit.requested = credit.requested.saturating_sub(count);
        });
    }

    /// Stores how much credit the gateway of a worker stream wants back. This leader must return the amount in `owed`
    /// as soon as leases end. It returns the amount in `idle` only if it does not need this credit.
    pub(crate) fn revoke_credit(&mut self, id: StreamId, kind: WorkKind, idle: usize, owed: usize) {
        self.change(id, |stream| {
            let credit = &mut stream.credit[kind as usize];
            (credit.idle, credit.owed) = (idle, owed);
        });
    }

    /// Records how much more credit this leader has requested from the gateway of a worker stream.
    pub(crate) fn request_credit(&mut self, id: StreamId, kind: WorkKind, count: usize) {
        self.change(id, |stream| stream.credit[kind as usize].requested = count);
    }

    /// Removes and returns the credit that leases from the previous leader use. The gateways have not granted this
    /// credit, so the caller must report it to them.
    pub(crate) fn take_claimed_credit(&mut self) -> CreditAmounts {
        std::mem::take(&mut self.claimed)
    }

    /// Removes and returns the credit that this leader gives back to the gateways. The caller must first assign all
    /// items that can be assigned. Otherwise this leader would return credit that it needs.
    pub(crate) fn take_returned_credit(&mut self) -> CreditAmounts {
        for kind in WorkKind::ALL {
            // In each pass, one stream returns all credit that it can return. `change` then removes the stream from the
            // list. So the loop ends.
            while let Some(id) = self.lists[kind as usize].revoked.first().copied() {
                let amount = self.change(id, |stream| stream.release_credit(kind, usize::MAX));
                self.add_returned_credit(id, kind, amount);
            }
        }
        std::mem::take(&mut self.returned)
    }

    fn add_returned_credit(&mut self, id: StreamId, kind: WorkKind, amount: Option<usize>) {
        if let Some(amount @ 1..) = amount {
            *self.returned.entry((id, kind)).or_default() += amount;
        }
    }
}
