//! Checks that the tables of a queue agree with each other. Only debug builds and the simulation do this.

use std::collections::BTreeSet;

use super::lease::{Lease, ResultState};
use super::{HubQueue, ItemState, LeasedWork, NO_STREAM, Phase, WorkKey, WorkKind};

impl HubQueue {
    /// Call this after each change. A check reads all items, so a large queue is checked less often.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub(crate) fn check_after_change(&mut self) {
        self.unchecked_changes += 1;
        let size = self.items.len() + self.streams.len();
        if self.unchecked_changes > size / 2 {
            self.unchecked_changes = 0;
            self.check_invariants();
        }
    }

    pub(crate) fn check_invariants(&self) {
        let [mut ready, mut leased, mut delayed] = [[0; WorkKind::COUNT]; 3];
        let (mut parts_bytes, mut sent_activities) = (0, 0);
        for (key, state) in &self.items {
            let (counts, deadline) = match state {
                ItemState::Ready(item) => (&mut ready, item.retry_at()),
                ItemState::Delayed(item) => (&mut delayed, Some(item.until)),
                ItemState::Leased(lease) => {
                    self.check_lease(key, lease);
                    parts_bytes += lease.parts.as_ref().map_or(0, |parts| parts.bytes());
                    sent_activities +=
                        usize::from(matches!(lease.work, Some(LeasedWork::Activity(_))));
                    (&mut leased, lease.expires)
                }
            };
            counts[key.kind() as usize] += 1;
            let is_awaited = deadline.is_none_or(|it| self.deadlines.contains(&(it, key.clone())));
            assert!(is_awaited, "nothing waits for the deadline of {key:?}");
        }
        let queued =
            WorkKind::ALL.map(|it| self.queues[it as usize].len() + self.count_limited(it));
        assert_eq!(
            (queued, self.leased, self.delayed),
            (ready, leased, delayed),
            "counts of items"
        );
        assert_eq!(self.parts_bytes, parts_bytes, "bytes of unfinished completions");
        assert_eq!(self.outstanding_activities.len(), sent_activities, "activities by task id");
        assert!(self.limit_queues.values().all(|it| it.len() > 0), "a limit queue is empty");
        for (_, key) in &self.deadlines {
            assert!(
                self.items.contains_key(key),
                "{key:?} has a deadline, but is not in the queue"
            );
        }
        self.check_credit();
    }

    fn check_lease(&self, key: &WorkKey, lease: &Lease) {
        let Lease { stream, phase, .. } = *lease;
        let has_stream = match phase {
            Phase::Running | Phase::InDoubt { .. } => {
                self.streams.get(stream).is_some_and(|it| it.has_lease(key))
            }
            Phase::Stopping { .. } => self.ended_streams.contains_key(&stream),
            Phase::Lost { .. } => stream == NO_STREAM || self.ended_streams.contains_key(&stream),
            Phase::Reserved => stream == NO_STREAM,
        };
        assert!(has_stream, "{key:?} in the phase {phase:?} does not fit its stream {stream}");

        let may_last = matches!(phase, Phase::Running | Phase::Reserved)
            || matches!(lease.result, ResultState::Committing { .. });
        assert!(may_last || lease.expires.is_some(), "{key:?} would stay {phase:?} for ever");

        // An orchestration keeps its permit between its turns.
        let may_have_permit = key.kind() != WorkKind::Turn && phase != Phase::Reserved;
        assert!(may_have_permit || !lease.has_permit, "{key:?} must not have a permit");
        assert!(
            lease.item.ready_key.limit_queue.is_none(),
            "{key:?} is leased, but waits for a permit"
        );
    }

    /// Each lease uses one credit, and only a lease uses credit.
    fn check_credit(&self) {
        let retained: BTreeSet<_> = self.retained_credit.keys().map(|(_, key)| key).collect();
        for stream in self.streams.all() {
            assert!(stream.has_credit_for_leases(), "stream {} exceeds its credit", stream.id);
            for key in stream.leases() {
                let is_leased = matches!(self.items.get(key), Some(ItemState::Leased(it)) if it.stream == stream.id);
                assert!(is_leased || retained.contains(key), "{key:?} uses credit without a lease");
            }
        }
    }
}
