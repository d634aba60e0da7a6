//! Checks that the tables of a queue agree with each other. Only debug builds and the simulation do this.

use super::leases::{Lease, WorkerState};
use super::streams::NO_STREAM;
use super::{HubQueue, WorkKey, WorkKind};

impl HubQueue {
    /// Call this after each change. A check reads all items, so a large queue is checked less often.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub(crate) fn check_after_change(&mut self) {
        self.unchecked_changes += 1;
        let size = self.waiting.len() + self.leases.len() + self.streams.len();
        if self.unchecked_changes > size / 2 {
            self.unchecked_changes = 0;
            self.check_invariants();
        }
    }

    pub(crate) fn check_invariants(&self) {
        self.waiting.check_invariants();
        self.leases.check_invariants();
        self.streams.check_credit(&self.leases);
        self.parts.check_invariants(&self.leases);
        self.leases.all().for_each(|(key, lease)| self.check_lease(key, lease));
    }

    fn check_lease(&self, key: &WorkKey, lease: &Lease) {
        assert!(self.waiting.get(key).is_none(), "{key:?} is leased, and waits too");
        let Lease { stream, worker_state, .. } = *lease;
        let open = self.streams.get(stream);
        let has_ended = open.is_none() && self.streams.worker(stream).is_some();
        let has_stream = match worker_state {
            WorkerState::Running => open.is_some_and(|it| it.has_lease(key)),
            WorkerState::Stopping { .. } => self.streams.is_stopping(stream),
            WorkerState::Lost { .. } => stream == NO_STREAM || has_ended,
            WorkerState::Reserved => stream == NO_STREAM,
        };
        assert!(
            has_stream,
            "{key:?} with the worker {worker_state:?} does not fit its stream {stream}"
        );

        let may_last =
            lease.is_trusted() || worker_state == WorkerState::Reserved || lease.is_committing();
        assert!(
            may_last || lease.expires().is_some(),
            "{key:?} would stay {worker_state:?} for ever"
        );

        // An orchestration keeps its permit between its turns.
        let may_have_permit = key.kind() != WorkKind::Turn && worker_state != WorkerState::Reserved;
        assert!(may_have_permit || !lease.has_permit, "{key:?} must not have a permit");
        assert!(
            lease.item.ready_key.limit_queue.is_none(),
            "{key:?} is leased, but waits for a permit"
        );
    }
}
