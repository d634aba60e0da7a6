//! Which worker gets which item (R3.21, R3.62, R3.63).
//!
//! New work goes to the stream with the fewest unfinished items. But a worker that refuses or ignores its items has none,
//! so it would be the first choice for ever. So an item that comes back goes to each worker with free capacity once, before
//! any worker gets it again.

use std::hash::BuildHasher as _;
use std::sync::Arc;

use durahub_proto::peer::Isolation;
use foldhash::quality::FixedState;

use super::{StreamId, StreamState, StreamTable};
use crate::dispatch::queue::leases::Lease;
use crate::dispatch::queue::suspects::Suspicion;
use crate::dispatch::queue::waiting::{QueuedItem, ReadyKey, WaitingItems};
use crate::dispatch::queue::{WorkKey, WorkKind};

impl StreamState {
    /// Whether the filter and the capabilities of a worker allow an item.
    pub(super) fn fits(&self, kind: WorkKind, item: &ReadyKey) -> bool {
        (self.format.streams_history || !item.needs_history_streaming)
            && self.format.receive_bytes >= item.needed_bytes
            && self.filter.accepts(kind, &item.class)
            && item.needed_orchestrator.as_ref().is_none_or(|it| self.filter.has_orchestrator(it))
    }
}

impl StreamTable {
    /// Whether a worker's names and capabilities match an item. One that does not know the name gets the item only to fail it.
    pub(crate) fn handles(&self, stream: &StreamState, kind: WorkKind, item: &ReadyKey) -> bool {
        let is_left_to_others = match stream.filter.lacks(kind, &item.class) {
            true => {
                self.stated_names.may_have_worker(kind, &item.class) || self.may_know(kind, item)
            }
            false => stream.names.has_refused(kind, item) && self.may_know(kind, item),
        };
        !is_left_to_others && stream.fits(kind, item)
    }

    /// Whether an item may go to a stream as soon as the stream has credit.
    pub(crate) fn may_send(&self, stream: &StreamState, kind: WorkKind, item: &ReadyKey) -> bool {
        stream.trials.allows(item.suspicion) && self.is_candidate(stream, kind, item)
    }

    /// Like [`StreamTable::may_send`], but a suspect may still need a trial.
    pub(super) fn is_candidate(
        &self,
        stream: &StreamState,
        kind: WorkKind,
        item: &ReadyKey,
    ) -> bool {
        if !self.accepts(stream, kind, item) {
            return false;
        }
        let is_better =
            |other: &StreamState| !other.worker.is_silent() && self.accepts(other, kind, item);
        !stream.worker.is_silent() || !self.all().any(is_better)
    }

    fn accepts(&self, stream: &StreamState, kind: WorkKind, item: &ReadyKey) -> bool {
        let is_paused = stream.id <= item.paused_up_to && item.reserved_for != Some(stream.id);
        let is_withheld = is_paused
            || item.excludes(stream.id, stream.identity)
            || (item.may_be_listed && self.waits_for_lists(stream));
        !is_withheld && self.handles(stream, kind, item)
    }

    fn waits_for_lists(&self, stream: &StreamState) -> bool {
        self.list_wait.is_some() && stream.lists_items()
    }

    /// The streams that can get an item now, the least busy first.
    pub(crate) fn free_for(
        &self,
        kind: WorkKind,
        item: &ReadyKey,
    ) -> impl Iterator<Item = &StreamState> {
        self.with_credit(kind).filter(move |stream| self.may_send(stream, kind, item))
    }

    pub(crate) fn count_sendable(
        &self,
        stream: &StreamState,
        kind: WorkKind,
        waiting: &WaitingItems,
    ) -> usize {
        waiting.ready(kind).count_accepted(|item| self.may_send(stream, kind, item))
    }

    /// Takes the next item that any stream can get now. Returns it with the least busy of these streams.
    ///
    /// A thousand equal workers may all decline the waiting items. So the search runs once for each *profile*: all that
    /// [`StreamTable::may_send`] reads of a stream.
    pub(crate) fn take_next_item(
        &self,
        kind: WorkKind,
        waiting: &mut WaitingItems,
    ) -> Option<(StreamId, WorkKey, QueuedItem)> {
        if waiting.ready(kind).len() == 0 {
            return None;
        }
        let pauses = waiting.ready(kind).pauses();
        let named = waiting.ready(kind).named_streams();
        let mut profiles_without_item = Vec::new();
        for stream in self.with_credit(kind) {
            let is_unlike_others = stream.worker.is_silent()
                || named.contains(&stream.id)
                || named.contains(&stream.identity);
            let profile = (
                Arc::as_ptr(&stream.filter),
                stream.format,
                stream.refusals_digest(),
                // The newest pause that had begun before the stream opened.
                pauses.range(..stream.id).next_back(),
                self.waits_for_lists(stream),
                [Suspicion::Suspect, Suspicion::Culprit].map(|it| stream.trials.allows(it)),
                is_unlike_others.then_some(stream.id),
            );
            if profiles_without_item.contains(&profile) {
                continue;
            }
            match waiting.pop(kind, |item| self.may_send(stream, kind, item)) {
                Some((key, item)) => return Some((stream.id, key, item)),
                None => profiles_without_item.push(profile),
            }
        }
        None
    }

    /// Selects the stream for an item that `least_busy` can get. Returns `None` if the item should wait a moment for
    /// the credit of a worker that has not had it.
    pub(crate) fn select_stream(
        &mut self,
        kind: WorkKind,
        item: &mut QueuedItem,
        least_busy: StreamId,
    ) -> Option<StreamId> {
        let earlier = item.earlier();
        let free = || self.free_for(kind, &item.ready_key).map(|stream| stream.id);
        let mut selected = least_busy;
        // The successor of a lost worker comes first. A rolling update does not end it, and a bad item spares the others.
        if earlier.losses.count > 0 {
            selected = free().find(|id| *id > earlier.losses.newest_stream).unwrap_or(selected);
        }
        // Prefer a stream that has not had the item, and else the one that had it first.
        if earlier.tried.contains(&selected) {
            let last_delivery =
                |stream: &StreamId| earlier.tried.iter().position(|id| id == stream);
            selected = free().min_by_key(last_delivery).unwrap_or(selected);
        }
        if !earlier.tried.contains(&selected) || earlier.has_asked_for_credit {
            return Some(selected);
        }
        // A worker may have free capacity although its credit is with another leader or kind of work.
        let untried = self.untried_streams(kind, item);
        if untried.is_empty() {
            return Some(selected);
        }
        item.earlier_mut().has_asked_for_credit = true;
        self.credit.wanted.extend(untried.into_iter().map(|id| (id, kind)));
        None
    }

    /// Lets the attempts of a retried activity go to each worker in turn. A worker that fails them at once, for example because
    /// it lacks the name, would always be the least busy one.
    pub(crate) fn rotate_attempt(&self, key: &WorkKey, item: &mut QueuedItem) {
        let attempts = key.earlier_attempts() as usize;
        if attempts == 0 || !item.earlier().tried.is_empty() {
            return;
        }
        let able = self.all().filter(|it| self.is_candidate(it, key.kind(), &item.ready_key));
        let mut others: Vec<_> = able.map(|it| it.id).collect();
        if others.len() > 1 {
            // Activities that fail together begin with different workers.
            let first = FixedState::default().hash_one(key.first_attempt()) as usize % others.len();
            others.remove((first + attempts) % others.len());
            item.earlier_mut().tried = others;
        }
    }

    /// Records that the stream of a lease has had the item. Returns whether all workers with free capacity have had it.
    pub(crate) fn mark_tried(&self, kind: WorkKind, lease: &mut Lease) -> bool {
        let earlier = lease.item.earlier_mut();
        // A stream gets an item twice only if the other workers are full.
        let is_repetition = earlier.tried.contains(&lease.stream);
        earlier.tried.retain(|id| *id != lease.stream && self.get(*id).is_some());
        earlier.tried.push(lease.stream);
        earlier.has_asked_for_credit = false;
        is_repetition || self.untried_streams(kind, &lease.item).is_empty()
    }

    fn untried_streams(&self, kind: WorkKind, item: &QueuedItem) -> Vec<StreamId> {
        let handling = self.all().filter(|it| self.handles(it, kind, &item.ready_key));
        handling.map(|it| it.id).filter(|id| !item.earlier().tried.contains(id)).collect()
    }

    /// Says why no worker gets an activity any more, although workers accept it.
    pub(crate) fn exclusion(&self, item: &ReadyKey) -> Option<Isolation> {
        if item.excluded_streams.is_empty() && item.returned_by.is_empty() {
            return None;
        }
        let handling = || self.all().filter(|it| self.handles(it, WorkKind::Activity, item));
        handling().next()?;
        if !handling().all(|it| item.excludes(it.id, it.identity)) {
            return None;
        }
        Some(match handling().any(|it| item.excluded_streams.contains(&it.id)) {
            true => Isolation::TooManyCopies,
            false => Isolation::Returned,
        })
    }

    /// Returns the oldest activity and the size of each group with an [exclusion](StreamTable::exclusion).
    pub(crate) fn excluded_activities<'a>(
        &self,
        waiting: &'a WaitingItems,
    ) -> Vec<(&'a WorkKey, usize)> {
        let groups =
            waiting.ready(WorkKind::Activity).groups(|item| self.exclusion(item).is_some());
        groups.map(|group| (group.oldest, group.len)).collect()
    }
}
