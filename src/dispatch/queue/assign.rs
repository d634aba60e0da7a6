//! Leases ready items to worker streams.

use std::sync::Arc;

use super::item::ItemState;
use super::lease_rules::after;
use super::retries::CREDIT_WAIT;
use super::{
    Assignment, BATCH_OPERATIONS, HubQueue, LeaseEnd, LeaseId, LeasedWork, OpenItemSpan, Phase,
    QueuedItem, ReadyKey, StreamId, Suspicion, WorkKey, WorkKind, lease_mut,
};
use crate::engine::WorkClass;

impl HubQueue {
    /// Leases a ready item to a worker stream. The kinds of work take turns. The function prefers the stream with the
    /// fewest unfinished items, and selects the first item that this stream accepts.
    pub(crate) fn assign(&mut self, now: i64, lease: LeaseId) -> Option<Assignment> {
        if self.is_frozen {
            return None;
        }
        (0..WorkKind::COUNT).find_map(|turn| {
            let index = (self.next_kind + turn) % WorkKind::COUNT;
            let assignment = self.assign_kind(WorkKind::ALL[index], now, lease)?;
            self.next_kind = index + 1;
            Some(assignment)
        })
    }

    fn assign_kind(&mut self, kind: WorkKind, now: i64, id: LeaseId) -> Option<Assignment> {
        let (key, mut item, stream) = loop {
            let (first, key) = self.pop_next(kind)?;
            let Some(ItemState::Ready(mut item)) = self.items.remove(&key) else { return None };
            self.end_retry_delay(&key, &mut item);
            match self.select_stream(kind, &mut item, first) {
                Some(stream) => break (key, item, stream),
                None => self.delay(&key, item, after(now, CREDIT_WAIT)),
            }
        };
        let format = self.streams.get(stream).map(|it| it.format).unwrap_or_default();
        let turn = item.retry_history.as_mut().and_then(|past| past.turn.take());
        let has_expired = item.retry_history.as_ref().is_some_and(|it| it.expired_lease.is_some());
        let (since, priority) = (item.age.0, item.ready_key.class.priority);
        let operations = self.batch_size(&key, &item.ready_key.class.name);
        self.lease_to(stream, &key, item, id, now);
        let hides_token = self
            .lease_of_stream(&key, stream)
            .is_some_and(|it| self.rules.needs_hidden_token(kind, it));
        Some(Assignment {
            key,
            stream,
            lease: id,
            format,
            turn,
            since,
            priority,
            operations,
            hides_token,
            has_expired,
        })
    }

    fn batch_size(&self, key: &WorkKey, name: &str) -> usize {
        if key.kind() != WorkKind::Entity || self.single_operations.contains(key.instance()) {
            return 1;
        }
        let of_name = self.rules.limits.as_ref().and_then(|it| it.setting_of(name, |it| it.batch));
        of_name.map_or(BATCH_OPERATIONS, |it| it as usize)
    }

    /// Takes the next item out of the ready items. Returns it with the best stream that accepts it.
    fn pop_next(&mut self, kind: WorkKind) -> Option<(StreamId, WorkKey)> {
        let queue = &mut self.queues[kind as usize];
        if queue.len() == 0 {
            return None;
        }
        // Search the queue only once for streams that accept the same items. Besides the filter, the age of a stream
        // matters: during a retry delay, only streams that opened after the item was abandoned accept it.
        let (refusals, excluded) = (queue.refusals(), queue.excluded_streams());
        let mut checked = Vec::new();
        self.streams.with_credit(kind).find_map(|(stream, it)| {
            let last_refusal = refusals.range(..stream).next_back();
            let filter = (Arc::as_ptr(&it.filter), it.format, last_refusal, it.waits_for_lists);
            let is_special = it.answers.is_silent || excluded.contains(&stream);
            let trials = [Suspicion::Suspect, Suspicion::Culprit].map(|of| it.has_trial_for(of));
            let filter = (filter, is_special.then_some(stream), trials);
            if checked.contains(&filter) {
                return None;
            }
            let key = queue.pop(|ready_key| self.streams.may_send(it, kind, ready_key));
            checked.extend(key.is_none().then_some(filter));
            key.map(|key| (stream, key))
        })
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
        now: i64,
        lease: LeaseId,
    ) -> Option<Assignment> {
        if self.is_frozen || self.rules.has_tokenless_workers || self.items.contains_key(&key) {
            return None;
        }
        let (kind, ready_key) = (WorkKind::Turn, Arc::new(ReadyKey::new(class)));
        let (stream, state) = self
            .streams
            .with_credit(kind)
            .find(|(_, it)| self.streams.may_send(it, kind, &ready_key))?;
        if self.queues[kind as usize]
            .count_accepted(|older| self.streams.may_send(state, kind, older))
            > 0
        {
            return None;
        }
        let (format, priority) = (state.format, ready_key.class.priority);
        let item = QueuedItem {
            ready_key,
            age: self.new_age(now),
            retry_history: None,
            may_have_run: false,
        };
        self.lease_to(stream, &key, item, lease, now);
        Some(Assignment {
            key,
            stream,
            lease,
            format,
            turn: None,
            since: now,
            priority,
            operations: 1,
            hides_token: false,
            has_expired: false,
        })
    }

    fn lease_to(
        &mut self,
        stream: StreamId,
        key: &WorkKey,
        item: QueuedItem,
        id: LeaseId,
        now: i64,
    ) {
        let phase = Phase::open(self.streams.is_doubted(stream).then_some(now));
        self.streams.add_lease(stream, key);
        let mut lease = self.new_lease(id, item, stream, phase, now);
        if lease.item.losses().count > 0 {
            self.begin_repetition(&mut lease);
        }
        self.add_lease(key, lease);
    }

    /// The deadline after which an entity batch that has begun at the time `begun` counts as slow.
    pub(super) fn slow_time(&self, key: &WorkKey, begun: i64) -> Option<(i64, WorkKey)> {
        let time = after(begun, self.rules.times.entity);
        (key.kind() == WorkKind::Entity).then(|| (time, key.clone()))
    }

    /// Records that an item is being sent, and gives it a delivery number. The caller must send items in the order of
    /// these calls. `bytes` is the size of the message.
    ///
    /// Returns false if the item must not be sent because its lease or worker stream has ended. Also returns false if
    /// some workers return no tokens and another leased activity has the same instance id and task id.
    pub(crate) fn begin_delivery(
        &mut self,
        to: &Assignment,
        work: LeasedWork,
        span: Option<Box<OpenItemSpan>>,
        bytes: usize,
        now: i64,
    ) -> bool {
        let Assignment { key, stream, lease: id, .. } = to;
        let lease = lease_mut(&mut self.items, key, *id);
        let Some(lease) = lease.filter(|lease| lease.stream == *stream) else { return false };
        if let LeasedWork::Activity(activity) = &work {
            if self.rules.has_tokenless_workers
                && !self.outstanding_activities.find(key.instance(), activity.task_id).is_empty()
            {
                self.end_lease(key, *id, LeaseEnd::Deferred, now);
                return false;
            }
            self.outstanding_activities.add(key, activity.task_id);
        }
        (lease.work, lease.span) = (Some(work), span);
        lease.item.may_have_run = true;
        lease.delivery_number = self.streams.item_sent(*stream, bytes);
        true
    }

    /// Makes a turn ready again, because its history is too large for the worker that leased it. From now on, the turn
    /// is sent only to workers that can request the history separately. Returns false if no such worker is connected.
    pub(crate) fn require_history_streaming(&mut self, to: &Assignment, now: i64) -> bool {
        self.require(to, now, |ready_key| ready_key.needs_history_streaming = true)
    }

    /// Like [`HubQueue::require_history_streaming`], for workers that accept larger messages than this one (R10.3).
    /// `default_bytes` is the limit of workers that state none.
    pub(crate) fn require_larger_messages(
        &mut self,
        to: &Assignment,
        default_bytes: usize,
        now: i64,
    ) -> bool {
        let Some(needed) = to.format.receive_bytes.max(default_bytes).checked_add(1) else {
            return false;
        };
        self.require(to, now, |ready_key| ready_key.needed_bytes = needed)
    }

    fn require(&mut self, to: &Assignment, now: i64, need: impl FnOnce(&mut ReadyKey)) -> bool {
        let Assignment { key, lease: id, .. } = to;
        let Some(lease) = lease_mut(&mut self.items, key, *id) else { return false };
        let mut ready_key = ReadyKey::clone(&lease.item.ready_key);
        need(&mut ready_key);
        let after_the_wait = ReadyKey { may_be_running: false, ..ready_key.clone() };
        if !self.streams.all().any(|stream| stream.accepts(key.kind(), &after_the_wait)) {
            return false;
        }
        lease.item.ready_key = Arc::new(ready_key);
        self.end_lease(key, *id, LeaseEnd::Retry, now);
        true
    }
}
