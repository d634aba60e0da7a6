//! The beginning of a delivery: leases waiting items to worker streams.

use std::sync::Arc;
use std::time::Duration;

use durahub_base::telemetry::spans::OpenItemSpan;
use durahub_engine::WorkClass;
use durahub_engine::command::TurnId;
use durahub_proto::peer::TrialReport;

use super::leases::{Delivery, Lease, TokenUse};
use super::streams::StreamState;
use super::token::LeasedWork;
use super::waiting::{ALL_STREAMS, QueuedItem, ReadyKey};
use super::{
    BATCH_OPERATIONS, Cause, CreditNotice, HubQueue, ItemFormat, KeptTurn, LeaseId, LimitQueueKey,
    StreamId, WallTime, WorkKey, WorkKind,
};

/// How long an item waits for the credit of a worker that suits it better than the free ones. That worker then counts as full.
const CREDIT_WAIT: Duration = Duration::from_millis(100);

/// A work item and the worker stream that receives it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Assignment {
    pub(crate) key: WorkKey,
    pub(crate) stream: StreamId,
    pub(crate) lease: LeaseId,
    pub(crate) format: ItemFormat,
    /// The turn that must be sent again without changes. `None` if a new turn can be created.
    pub(crate) turn: Option<TurnId>,
    /// The last turn of this orchestration that the worker has in memory.
    pub(crate) session: Option<Box<KeptTurn>>,
    /// When the item became ready.
    pub(crate) since: WallTime,
    pub(crate) priority: u8,
    /// Maximum number of operations in an entity batch.
    pub(crate) operations: usize,
    /// Whether the item must carry its token in its instance id.
    pub(crate) hides_token: bool,
    /// Whether the last lease of the item has expired.
    pub(crate) has_expired: bool,
}

impl HubQueue {
    /// Leases the next item to a worker stream. The kinds of work take turns, so many items of one kind do not delay the
    /// others (R3.21).
    pub(crate) fn assign(&mut self, lease: LeaseId) -> Option<Assignment> {
        if self.is_frozen {
            return None;
        }
        (0..WorkKind::COUNT).find_map(|turn| {
            let index = (self.next_kind + turn) % WorkKind::COUNT;
            let assignment = self.assign_kind(WorkKind::ALL[index], lease)?;
            self.next_kind = index + 1;
            Some(assignment)
        })
    }

    fn assign_kind(&mut self, kind: WorkKind, id: LeaseId) -> Option<Assignment> {
        loop {
            let (least_busy, key, mut item) =
                self.streams.take_next_item(kind, &mut self.waiting)?;
            item.end_pause();
            self.streams.rotate_attempt(&key, &mut item);
            let wait_end = self.now.uptime + CREDIT_WAIT;
            match self.stream_with_session(&key, &item) {
                Some(stream) if stream.is_free(kind) => {
                    return Some(self.lease_to(stream.id, key, item, id));
                }
                Some(stream) if !item.earlier().has_asked_for_credit => {
                    item.reserve(wait_end, stream.id)
                }
                _ => match self.streams.select_stream(kind, &mut item, least_busy) {
                    Some(stream) => return Some(self.lease_to(stream, key, item, id)),
                    None => item.pause(wait_end, ALL_STREAMS),
                },
            }
            self.waiting.insert(key, item);
        }
    }

    /// Returns `None` if the worker of the session is gone, silent, or unfit for the turn.
    fn stream_with_session(&self, key: &WorkKey, item: &QueuedItem) -> Option<&StreamState> {
        let stream = self.streams.get(self.sessions.stream_of(key)?)?;
        self.streams.may_send(stream, key.kind(), &item.ready_key).then_some(stream)
    }

    /// Leases a turn that is not ready yet. Returns `None` if the queue already has this turn, if no worker stream has
    /// credit, or if the stream should get an older turn.
    ///
    /// A task hub with workers that return no tokens has no speculative turns. After a restart, the leader could mistake
    /// the completion of a dropped turn for that of the current turn.
    pub(crate) fn assign_speculative(
        &mut self,
        key: WorkKey,
        class: WorkClass,
        lease: LeaseId,
    ) -> Option<Assignment> {
        if self.is_frozen || self.rules.token_use == TokenUse::Missing || self.item(&key).is_some()
        {
            return None;
        }
        let kind = WorkKind::Turn;
        let item = self.new_item(kind, ReadyKey::new(class), self.now.wall);
        let least_busy = || self.streams.free_for(kind, &item.ready_key).next();
        let stream = self.stream_with_session(&key, &item).or_else(least_busy)?;
        if !stream.is_free(kind) || self.streams.count_sendable(stream, kind, &self.waiting) > 0 {
            return None;
        }
        Some(self.lease_to(stream.id, key, item, lease))
    }

    fn lease_to(
        &mut self,
        stream: StreamId,
        key: WorkKey,
        item: QueuedItem,
        id: LeaseId,
    ) -> Assignment {
        let state = self.streams.get(stream);
        let (format, habits) = state.map(|it| (it.format, it.worker.habits)).unwrap_or_default();

        let assignment = Assignment {
            stream,
            lease: id,
            format,
            turn: item.earlier().turn.clone(),
            session: self.sessions.turn_kept_by(&key, stream).cloned().map(Box::new),
            since: item.ready_since(),
            priority: item.ready_key.class.priority,
            operations: self.batch_size(&key, item.name()),
            // Without a token, a late result could count for the next delivery, and a change of the leader could lose one.
            hides_token: key.kind() == WorkKind::Activity && habits.may_lack_tokens,
            has_expired: item.earlier().expired_lease.is_some(),
            key,
        };
        let mut lease = Lease::new(id, item, stream, self.now);
        if assignment.key.kind() == WorkKind::Turn
            && let Some(time) =
                self.rules.short_turn_lease(habits, lease.item.earlier().lease_doublings)
        {
            lease.limit(self.now.uptime + time);
        }
        if self.streams.may_be_unread(stream) {
            lease.doubt(self.now.uptime);
        }
        self.streams.add_lease(stream, &assignment.key);
        self.streams.begin_repetition(&mut lease);
        self.leases.insert(&assignment.key, lease, &self.rules);
        assignment
    }

    fn batch_size(&self, key: &WorkKey, name: &str) -> usize {
        if key.kind() != WorkKind::Entity || self.single_operations.contains(key.instance()) {
            return 1;
        }
        let of_name = self.rules.limits.as_ref().and_then(|it| it.setting_of(name, |it| it.batch));
        of_name.map_or(BATCH_OPERATIONS, |it| it as usize)
    }

    /// Records that a message of `bytes` bytes is being sent. The caller must send the items in the order of these calls.
    /// Returns false if the item must not be sent, for example because its stream has ended meanwhile.
    pub(crate) fn begin_delivery(
        &mut self,
        to: &Assignment,
        work: LeasedWork,
        span: Option<Box<OpenItemSpan>>,
        bytes: usize,
    ) -> bool {
        if self.leases.find(&to.key, to.lease).is_none_or(|lease| lease.stream != to.stream) {
            return false;
        }
        // A result without a token would fit two running activities with the same ids (R3.44).
        if self.rules.token_use == TokenUse::Missing
            && let LeasedWork::Activity(activity) = &work
            && !self.leases.with_task_id(to.key.instance(), activity.task_id).is_empty()
        {
            self.end_delivery(&to.key, to.lease, Cause::DEFERRED);
            return false;
        }
        // The worker's state changes with this turn, even if the turn is never committed.
        self.sessions.remove(&to.key);
        let number = self.streams.item_sent(to.stream, bytes);
        self.leases.deliver(
            &to.key,
            Delivery { work, number, original: None, is_exported: false, transit: None },
            span,
        );
        true
    }

    /// Ends the delivery of an item that was not sent, and lets the item wait for a limit.
    pub(crate) fn set_aside(&mut self, to: &Assignment, queue: Arc<LimitQueueKey>) {
        let Some(lease) = self.leases.find_mut(&to.key, to.lease) else { return };
        if to.has_expired {
            lease.item.earlier_mut().was_set_aside = true;
        }
        lease.item.set_limit_queue(Some(queue));
        self.end_delivery(&to.key, to.lease, Cause::Resend);
    }

    /// Makes a turn ready again, because its history is too large for the worker that leased it. From now on, the turn
    /// is sent only to workers that can request the history separately. Returns false if no such worker is connected.
    pub(crate) fn require_history_streaming(&mut self, to: &Assignment) -> bool {
        self.require(to, |ready_key| ready_key.needs_history_streaming = true)
    }

    /// Like [`HubQueue::require_history_streaming`], for workers that accept larger messages than this one (R10.3).
    /// `default_bytes` is the limit of workers that state none.
    pub(crate) fn require_larger_messages(
        &mut self,
        to: &Assignment,
        default_bytes: usize,
    ) -> bool {
        let Some(needed) = to.format.receive_bytes.max(default_bytes).checked_add(1) else {
            return false;
        };
        self.require(to, |ready_key| ready_key.needed_bytes = needed)
    }

    /// Lets an activity go only to workers that have this orchestrator (R10.19). If the worker that leased the activity is
    /// not one of them, ends the delivery and returns false.
    pub(crate) fn require_orchestrator(&mut self, to: &Assignment, name: &str) -> bool {
        let Some(lease) = self.leases.find_mut(&to.key, to.lease) else { return false };
        let name = name.to_lowercase();
        let has_it =
            self.streams.get(to.stream).is_some_and(|it| it.filter.has_orchestrator(&name));
        Arc::make_mut(&mut lease.item.ready_key).needed_orchestrator = Some(name.into());
        if !has_it {
            self.end_delivery(&to.key, to.lease, Cause::Resend);
        }
        has_it
    }

    fn require(&mut self, to: &Assignment, need: impl FnOnce(&mut ReadyKey)) -> bool {
        let Some(lease) = self.leases.find_mut(&to.key, to.lease) else { return false };
        let mut ready_key = ReadyKey::clone(&lease.item.ready_key);
        need(&mut ready_key);
        if !self.streams.all().any(|stream| self.streams.handles(stream, to.key.kind(), &ready_key))
        {
            return false;
        }
        lease.item.ready_key = Arc::new(ready_key);
        self.end_delivery(&to.key, to.lease, Cause::Resend);
        true
    }

    /// Returns the messages about credit that the gateways must receive. The caller must first assign all items that
    /// can be assigned. If `can_dispatch` is false, this node sends no items and requests no credit.
    pub(crate) fn credit_notices(&mut self, can_dispatch: bool) -> Vec<CreditNotice> {
        self.streams.credit_notices(&self.waiting, can_dispatch && !self.is_frozen)
    }

    /// Like [`HubQueue::credit_notices`], for the trials of suspects.
    pub(crate) fn trial_reports(&mut self, can_dispatch: bool) -> Vec<(StreamId, TrialReport)> {
        self.streams.has_trial_news |= std::mem::take(&mut self.waiting.has_new_suspects);
        self.streams.trial_reports(&self.waiting, can_dispatch && !self.is_frozen)
    }
}
