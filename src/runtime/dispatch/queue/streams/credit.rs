//! Credit: the number of work items of one kind that this leader may send to a worker stream.
//!
//! The gateway of the stream divides the credit between the leaders. A work item uses one credit until its lease ends. Then
//! the leader can use this credit for another item without asking the gateway.

use std::collections::{BTreeMap, BTreeSet};

use super::{StreamId, StreamState, StreamTable};
use crate::dispatch::queue::leases::Leases;
use crate::dispatch::queue::waiting::WaitingItems;
use crate::dispatch::queue::{Uptime, WorkKey, WorkKind};

/// A message to the gateway of a worker stream about the credit of this leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CreditNotice {
    pub(crate) stream: StreamId,
    pub(crate) kind: WorkKind,
    pub(crate) change: CreditChange,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CreditChange {
    /// The leader needs this much more, because items are waiting. This request replaces the previous one.
    Requested(usize),
    Returned(usize),
    /// Leases of the previous leader use this much, which the gateway has not granted to this leader.
    Claimed(usize),
}

/// The credit for one worker stream and one kind of work.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Credit {
    /// How many items the worker may have from this leader at the same time.
    granted: usize,
    /// How much more this leader has requested from the gateway.
    requested: usize,
    /// What the gateway wants back only if this leader does not need it.
    idle: usize,
    /// What the gateway wants back as soon as leases end.
    owed: usize,
    listed: Listed,
}

impl Credit {
    pub(super) fn new(granted: usize) -> Credit {
        Credit { granted, ..Credit::default() }
    }
}

/// Sort key of a stream; the smallest gets the next item.
///
/// The first field counts the stream's unfinished items. It includes all kinds, because some workers handle only one
/// item at a time. The second field is the number of its last assignment, so equally busy streams take turns.
type StreamRank = (usize, u64, StreamId);

/// Lists of worker streams for one kind of work, so that no assignment must visit all streams.
#[derive(Default)]
struct StreamLists {
    /// Streams with free credit, in the order in which they receive items.
    free: BTreeSet<StreamRank>,
    /// Streams without free credit, whose gateways have not been asked for more yet.
    exhausted: BTreeSet<StreamId>,
    /// Streams whose gateways have been asked for more.
    requested: BTreeSet<StreamId>,
    /// Streams with unused credit that the gateway wants back.
    revoked: BTreeSet<StreamId>,
}

/// The entries of one stream in the [`StreamLists`].
#[derive(Clone, Copy, Debug, Default)]
struct Listed {
    free: Option<StreamRank>,
    exhausted: Option<StreamId>,
    requested: Option<StreamId>,
    revoked: Option<StreamId>,
}

impl StreamLists {
    fn update(&mut self, old: Listed, new: Listed) {
        replace_entry(&mut self.free, old.free, new.free);
        replace_entry(&mut self.exhausted, old.exhausted, new.exhausted);
        replace_entry(&mut self.requested, old.requested, new.requested);
        replace_entry(&mut self.revoked, old.revoked, new.revoked);
    }
}

fn replace_entry<T: Ord>(list: &mut BTreeSet<T>, old: Option<T>, new: Option<T>) {
    if old == new {
        return;
    }
    if let Some(old) = old {
        list.remove(&old);
    }
    list.extend(new);
}

type CreditAmounts = BTreeMap<(StreamId, WorkKind), usize>;

/// The credit of all streams of a task hub.
#[derive(Default)]
pub(super) struct CreditTable {
    lists: [StreamLists; WorkKind::COUNT],
    /// How many items were assigned to all streams so far.
    assignments: u64,
    /// The changes that the gateways do not know yet.
    returned: CreditAmounts,
    claimed: CreditAmounts,
    /// Credit that items need in order to reach a worker that has not had them.
    pub(super) wanted: BTreeSet<(StreamId, WorkKind)>,
    /// Credit that stays in use after the end of a lease: the stream, by the time of the release and the item.
    retained: BTreeMap<(Uptime, WorkKey), StreamId>,
}

impl CreditTable {
    pub(super) fn forget(&mut self, stream: &StreamState) {
        for (lists, credit) in self.lists.iter_mut().zip(stream.credit) {
            lists.update(credit.listed, Listed::default());
        }
        self.returned.retain(|(id, _), _| *id != stream.id);
        self.claimed.retain(|(id, _), _| *id != stream.id);
        self.retained.retain(|_, id| *id != stream.id);
    }

    pub(super) fn next_release(&self) -> Option<Uptime> {
        self.retained.keys().next().map(|(time, _)| *time)
    }
}

impl StreamState {
    /// Whether this leader can send an item of this kind now.
    pub(crate) fn is_free(&self, kind: WorkKind) -> bool {
        self.credit[kind as usize].listed.free.is_some()
    }

    fn spare_credit(&self, kind: WorkKind) -> usize {
        self.credit[kind as usize].granted.saturating_sub(self.leases[kind as usize].len())
    }

    /// Gives up unused credit that the gateway wants back, and returns the amount. At most `idle_max` of it is idle credit.
    fn return_credit(&mut self, kind: WorkKind, idle_max: usize) -> usize {
        let spare = self.spare_credit(kind);
        let credit = &mut self.credit[kind as usize];
        let owed = credit.owed.min(spare);
        let idle = credit.idle.min(spare - owed).min(idle_max);
        credit.owed -= owed;
        credit.idle -= idle;
        credit.granted -= owed + idle;
        owed + idle
    }

    fn entries(&self, kind: WorkKind) -> Listed {
        let credit = &self.credit[kind as usize];
        let has_spare = self.spare_credit(kind) > 0;
        let mut listed = Listed::default();
        if credit.requested > 0 {
            listed.requested = Some(self.id);
        }
        if has_spare && credit.idle + credit.owed > 0 {
            listed.revoked = Some(self.id);
        }
        // A full connection requests no credit either. Otherwise two kinds of work would take the single credit of a Java
        // worker from each other in an endless loop.
        if self.is_full() {
            return listed;
        }
        if has_spare {
            listed.free = Some((self.load(), self.last_assignment, self.id));
        } else if credit.requested == 0 {
            listed.exhausted = Some(self.id);
        }
        listed
    }
}

impl StreamTable {
    /// Changes the credit, the leases or the items in transit of a stream. Returns `None` if the stream is not open.
    pub(in crate::dispatch::queue) fn change<T>(
        &mut self,
        id: StreamId,
        change: impl FnOnce(&mut StreamState) -> T,
    ) -> Option<T> {
        let stream = self.open.get_mut(&id)?;
        let result = change(stream);
        for kind in WorkKind::ALL {
            let new = stream.entries(kind);
            let old = std::mem::replace(&mut stream.credit[kind as usize].listed, new);
            self.credit.lists[kind as usize].update(old, new);
        }
        Some(result)
    }

    /// The streams with free credit, the least busy first.
    pub(super) fn with_credit(&self, kind: WorkKind) -> impl Iterator<Item = &StreamState> {
        self.credit.lists[kind as usize].free.iter().filter_map(|(.., id)| self.get(*id))
    }

    pub(crate) fn exhausted(&self, kind: WorkKind) -> impl Iterator<Item = &StreamState> {
        self.credit.lists[kind as usize].exhausted.iter().filter_map(|id| self.get(*id))
    }

    pub(crate) fn add_lease(&mut self, id: StreamId, key: &WorkKey) {
        self.credit.assignments += 1;
        let number = self.credit.assignments;
        self.change(id, |stream| {
            stream.last_assignment = number;
            stream.leases[key.kind() as usize].insert(key.clone());
        });
    }

    /// Records that a worker has an item from its earlier stream. The lease uses free credit, if there is any.
    pub(crate) fn take_over_lease(&mut self, id: StreamId, key: &WorkKey) {
        if self.get(id).is_some_and(|stream| stream.spare_credit(key.kind()) > 0) {
            self.add_lease(id, key);
        } else {
            self.import_lease(id, key);
        }
    }

    /// Records that an open stream has an item for which the gateway has granted no credit to this leader.
    pub(super) fn import_lease(&mut self, id: StreamId, key: &WorkKey) {
        self.change(id, |stream| {
            stream.leases[key.kind() as usize].insert(key.clone());
            stream.credit[key.kind() as usize].granted += 1;
        });
        *self.credit.claimed.entry((id, key.kind())).or_default() += 1;
    }

    /// Frees the credit of an item for another one, unless the gateway wants it back.
    pub(crate) fn release(&mut self, id: StreamId, key: &WorkKey) {
        let amount = self.change(id, |stream| {
            stream.leases[key.kind() as usize].remove(key);
            stream.return_credit(key.kind(), 0)
        });
        self.add_returned_credit(id, key.kind(), amount);
    }

    /// Like [`StreamTable::release`], but at the time `until`.
    pub(crate) fn retain_credit(&mut self, id: StreamId, key: &WorkKey, until: Uptime) {
        self.credit.retained.insert((until, key.clone()), id);
    }

    pub(crate) fn has_retained_credit(&self) -> bool {
        !self.credit.retained.is_empty()
    }

    /// `is_over` selects the credit by its planned release and its item.
    pub(crate) fn release_retained_credit(&mut self, is_over: impl Fn(Uptime, &WorkKey) -> bool) {
        let released = self.credit.retained.extract_if(.., |(until, key), _| is_over(*until, key));
        for ((_, key), id) in released.collect::<Vec<_>>() {
            self.release(id, &key);
        }
    }

    /// A worker with one thread has answered a probe, so its timed-out run has ended. That result may have had no token.
    pub(super) fn free_only_thread(&mut self, id: StreamId) {
        if self.get(id).is_some_and(|it| it.worker.habits.runs_one_item) {
            let released = self.credit.retained.extract_if(.., |_, stream| *stream == id);
            for ((_, key), _) in released.collect::<Vec<_>>() {
                self.release(id, &key);
            }
        }
    }

    pub(crate) fn grant_credit(&mut self, id: StreamId, kind: WorkKind, count: usize) {
        self.change(id, |stream| {
            let credit = &mut stream.credit[kind as usize];
            credit.granted += count;
            credit.requested = credit.requested.saturating_sub(count);
        });
    }

    /// Stores how much credit the gateway wants back. See the fields of [`Credit`].
    pub(crate) fn revoke_credit(&mut self, id: StreamId, kind: WorkKind, idle: usize, owed: usize) {
        self.change(id, |stream| {
            stream.credit[kind as usize].idle = idle;
            stream.credit[kind as usize].owed = owed;
        });
    }

    pub(crate) fn credit_notices(
        &mut self,
        waiting: &WaitingItems,
        can_send: bool,
    ) -> Vec<CreditNotice> {
        let mut notices = Vec::new();
        // Claims come first. Otherwise the leader could return credit before the gateway knows that the leader has it.
        for ((stream, kind), count) in std::mem::take(&mut self.credit.claimed) {
            notices.push(CreditNotice { stream, kind, change: CreditChange::Claimed(count) });
        }
        for kind in WorkKind::ALL {
            for (stream, count) in self.new_requests(kind, waiting, can_send) {
                self.change(stream, |it| it.credit[kind as usize].requested = count);
                notices.push(CreditNotice { stream, kind, change: CreditChange::Requested(count) });
            }
            // Each pass returns all that one stream can return, which removes the stream from this list.
            while let Some(id) = self.credit.lists[kind as usize].revoked.first().copied() {
                let amount = self.change(id, |stream| stream.return_credit(kind, usize::MAX));
                self.add_returned_credit(id, kind, amount);
            }
        }
        self.credit.wanted.clear();
        for ((stream, kind), count) in std::mem::take(&mut self.credit.returned) {
            notices.push(CreditNotice { stream, kind, change: CreditChange::Returned(count) });
        }
        notices
    }

    /// A request for 0 cancels the previous one.
    fn new_requests(
        &self,
        kind: WorkKind,
        waiting: &WaitingItems,
        can_send: bool,
    ) -> Vec<(StreamId, usize)> {
        if !can_send || waiting.ready(kind).len() == 0 {
            return self.credit.lists[kind as usize].requested.iter().map(|id| (*id, 0)).collect();
        }
        let needs = self.exhausted(kind).map(|stream| {
            let is_wanted = self.credit.wanted.contains(&(stream.id, kind));
            (stream.id, self.count_sendable(stream, kind, waiting) + usize::from(is_wanted))
        });
        needs.filter(|(_, count)| *count > 0).collect()
    }

    fn add_returned_credit(&mut self, id: StreamId, kind: WorkKind, amount: Option<usize>) {
        if let Some(amount @ 1..) = amount {
            *self.credit.returned.entry((id, kind)).or_default() += amount;
        }
    }

    /// Each lease uses one credit, and only a lease uses credit.
    pub(crate) fn check_credit(&self, leases: &Leases) {
        let retained: BTreeSet<_> = self.credit.retained.keys().map(|(_, key)| key).collect();
        for stream in self.all() {
            for (credit, keys) in stream.credit.iter().zip(&stream.leases) {
                assert!(credit.granted >= keys.len(), "stream {} exceeds its credit", stream.id);
            }
            for key in stream.leases() {
                let is_leased = leases.of_stream(key, stream.id).is_some();
                assert!(is_leased || retained.contains(key), "{key:?} uses credit without a lease");
            }
        }
    }
}
