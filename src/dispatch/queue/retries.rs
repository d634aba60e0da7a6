//! Items that come back without a result: which worker gets them next, and after which pause (R3.62, R3.63).
//!
//! A worker that refuses or ignores its items has no unfinished work, so it would be the first choice for ever. So each
//! worker that accepts an item and has free capacity gets it once, before any worker gets it again. The pause grows only
//! after that.

use std::time::Duration;

use super::lease::{Lease, ResultState};
use super::lease_rules::{after, doubled};
use super::{
    HubQueue, LeaseEnd, LeaseId, LeasedWork, Phase, QueuedItem, ReadyKey, StreamId, WorkKey,
    WorkKind, lease_mut,
};

const PAUSE_FIRST: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// How long an item waits for the credit of workers that have not had it yet. Without an answer, they count as full.
pub(super) const CREDIT_WAIT: Duration = Duration::from_millis(100);
/// How often a turn is sent again because its worker could not read the history.
const BROKEN_HISTORIES_MAX: u8 = 5;

impl HubQueue {
    /// Makes the item of an expired lease ready again.
    pub(super) fn retry_expired(&mut self, key: &WorkKey, lease: Lease, now: i64) {
        let Lease { id, stream, mut item, phase, work, result, exit, sent, .. } = lease;
        item.retry_history_mut().is_excused = false;
        if let (Phase::Lost { .. }, ResultState::Awaited, Some(exit)) = (phase, result, exit) {
            self.record_loss(key, &mut item, *exit, now);
        }
        // The loss of a worker does not suggest that the item needs more time.
        if !matches!(phase, Phase::Lost { .. } | Phase::Reserved) {
            let had_all_workers = self.record_attempt(key.kind(), &mut item, stream);
            let past = item.retry_history_mut();
            let needs_more_time = had_all_workers || key.kind() != WorkKind::Turn;
            past.timeouts = past.timeouts.saturating_add(needs_more_time.into());
            if key.kind() == WorkKind::Activity && result == ResultState::Awaited {
                past.last_copy_sent = sent;
                past.copies.push(stream);
                past.copies.retain(|id| self.streams.get(*id).is_some());
                past.copies.sort_unstable();
            }
        }
        let past = item.retry_history_mut();
        past.expired_lease = Some(id);
        if let (true, Some(LeasedWork::Turn(turn))) = (self.rules.has_tokenless_workers, work) {
            past.turn = Some(turn);
        }
        self.enqueue(key.clone(), item);
    }

    /// Lets an item that was abandoned, or whose result could not be used, wait for its next attempt.
    pub(super) fn retry_later(&mut self, key: &WorkKey, lease: Lease, end: LeaseEnd, now: i64) {
        let Lease { stream, mut item, .. } = lease;
        let had_all_workers = self.record_attempt(key.kind(), &mut item, stream);
        let past = item.retry_history_mut();
        let until = after(now, doubled(PAUSE_FIRST, past.pauses).min(PAUSE_MAX));
        past.pauses =
            past.pauses.saturating_add((had_all_workers || end == LeaseEnd::Failed).into());
        past.abandoned = past.abandoned.saturating_add(1);
        (past.retry_at, past.expired_lease) = (Some(until), None);
        // A worker that connects later may accept what the present workers refuse, for example because it runs another
        // version. So it gets the item without a delay.
        item.set_refused_up_to(self.streams.newest());
        self.deadlines.insert((until, key.clone()));
        self.enqueue(key.clone(), item);
    }

    /// Records that a stream has had the item. Returns whether all workers with free capacity have had it by now.
    fn record_attempt(&self, kind: WorkKind, item: &mut QueuedItem, stream: StreamId) -> bool {
        let past = item.retry_history_mut();
        let is_repetition = past.tried.contains(&stream);
        past.tried.retain(|id| *id != stream && self.streams.get(*id).is_some());
        past.tried.push(stream);
        past.has_asked_for_credit = false;
        is_repetition || self.untried_streams(kind, item).next().is_none()
    }

    fn untried_streams(&self, kind: WorkKind, item: &QueuedItem) -> impl Iterator<Item = StreamId> {
        let accepting = self.streams.all().filter(move |it| it.handles(kind, &item.ready_key));
        accepting.map(|it| it.id).filter(|id| !item.tried().contains(id))
    }

    /// Selects the stream for an item. `first` is the best stream for a new item. Returns `None` if the item must wait for
    /// [`CREDIT_WAIT`]: a worker may have free capacity although its credit is with another leader or kind of work.
    pub(super) fn select_stream(
        &mut self,
        kind: WorkKind,
        item: &mut QueuedItem,
        first: StreamId,
    ) -> Option<StreamId> {
        let last_attempt = |stream: &StreamId| item.tried().iter().position(|id| id == stream);
        let free = || {
            let with_credit = self.streams.with_credit(kind);
            with_credit
                .filter(|(_, it)| self.streams.may_send(it, kind, &item.ready_key))
                .map(|(id, _)| id)
        };
        // The successor of a lost worker comes first. A rolling update does not end it, and a bad item spares the others.
        let losses = item.losses();
        let successor = (losses.count > 0).then(|| free().find(|id| *id > losses.newest_stream));
        let first = successor.flatten().unwrap_or(first);
        if last_attempt(&first).is_none() {
            return Some(first);
        }
        let best = free().min_by_key(last_attempt).unwrap_or(first);
        if last_attempt(&best).is_none() {
            return Some(best);
        }
        let untried: Vec<_> = self.untried_streams(kind, item).map(|id| (id, kind)).collect();
        let has_asked = std::mem::replace(&mut item.retry_history_mut().has_asked_for_credit, true);
        if untried.is_empty() || has_asked {
            return Some(best);
        }
        self.wanted_credit.extend(untried);
        None
    }

    /// Whether workers accept an activity, but each of them has the maximum number of unanswered copies.
    pub(super) fn has_too_many_copies(&self, item: &ReadyKey) -> bool {
        let mut streams =
            self.streams.all().filter(|it| it.handles(WorkKind::Activity, item)).peekable();
        !item.excluded_streams.is_empty()
            && streams.peek().is_some()
            && streams.all(|it| item.excluded_streams.contains(&it.id))
    }

    /// Returns the oldest activity and the size of each group that [has too many copies](HubQueue::has_too_many_copies).
    pub(super) fn hanging_activities(&self) -> impl Iterator<Item = (&WorkKey, usize)> {
        let activities = &self.queues[WorkKind::Activity as usize];
        let groups = (!activities.excluded_streams().is_empty()).then(|| activities.groups());
        let hanging = groups.into_iter().flatten().filter(|(it, ..)| self.has_too_many_copies(it));
        hanging.map(|(_, count, (_, key))| (key, count))
    }

    /// Ends the retry delay of an item that a worker has abandoned. All streams may accept the item again.
    pub(super) fn end_retry_delay(&mut self, key: &WorkKey, item: &mut QueuedItem) {
        if let Some(until) = item.retry_history.as_mut().and_then(|past| past.retry_at.take()) {
            self.deadlines.remove(&(until, key.clone()));
            item.set_refused_up_to(0);
        }
    }

    /// Records that a worker could not read the history of a turn. Returns whether the turn may be sent again.
    pub(crate) fn count_broken_history(&mut self, key: &WorkKey, id: LeaseId) -> bool {
        let Some(lease) = lease_mut(&mut self.items, key, id) else { return true };
        let count = &mut lease.item.retry_history_mut().broken_histories;
        *count = count.saturating_add(1);
        *count <= BROKEN_HISTORIES_MAX
    }
}
