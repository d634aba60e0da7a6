//! The names that the workers of a task hub have stated (R10.17).
//!
//! A deploy adds the activity `insure`. The old workers would fail it, so they must leave it to the new ones. But a call of
//! the misspelled `insrue` should fail, and not wait for ever. So a worker that has stated what it knows gets another name
//! only if no worker has stated that name.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use durahub_engine::WorkClass;

use super::WorkItemFilter;
use crate::dispatch::queue::{Uptime, WorkKind};

/// A worker has this time to return after its own restart, or after that of a node. The SDKs pause for up to 30 seconds
/// between their attempts to connect.
pub(crate) const RESTART_TIME: Duration = Duration::from_secs(60);
/// When the first worker with known names connects, the other workers have this time to follow.
const CONNECT_TIME: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct StatedNames {
    /// Each filter that has names, with the number of its open and recently ended streams.
    filters: Vec<(Arc<WorkItemFilter>, usize)>,
    /// The filters of the ended streams, by the time at which they stop counting.
    ended: VecDeque<(Uptime, Arc<WorkItemFilter>)>,
    /// Until this time, a worker for any name may still follow the first one.
    connecting_until: Option<Uptime>,
    /// Until this time, a worker may still return whose names this node has forgotten, or has never seen.
    returning_until: Option<Uptime>,
}

impl StatedNames {
    /// A worker that reconnects in a loop does not prolong the wait.
    pub(super) fn wait_for_other_workers(&mut self, now: Uptime) {
        self.connecting_until.get_or_insert(now + CONNECT_TIME);
    }

    pub(crate) fn wait_for_returning_workers(&mut self, until: Uptime) {
        self.returning_until = Some(until);
    }

    pub(super) fn awaits_returning_workers(&self) -> bool {
        self.returning_until.is_some()
    }

    pub(super) fn stream_opened(&mut self, filter: &Arc<WorkItemFilter>) {
        if !filter.has_names() {
            return;
        }

        match self.filters.iter_mut().find(|(known, _)| known == filter) {
            Some((_, streams)) => *streams += 1,
            None => self.filters.push((filter.clone(), 1)),
        }
    }

    pub(super) fn stream_ended(&mut self, filter: &Arc<WorkItemFilter>, now: Uptime) {
        // A worker that reconnects in a loop brings a new copy of its filter each time. Only one copy is kept.
        if let Some((known, _)) = self.filters.iter().find(|(known, _)| known == filter) {
            self.ended.push_back((now + RESTART_TIME, known.clone()));
        }
    }

    /// Whether an item should wait for a worker that knows its name.
    pub(super) fn may_have_worker(&self, kind: WorkKind, class: &WorkClass) -> bool {
        self.connecting_until.is_some()
            || self.awaits_returning_workers()
            || self.filters.iter().any(|(filter, _)| filter.states(kind, class))
    }

    pub(crate) fn expire(&mut self, now: Uptime) {
        self.connecting_until.take_if(|until| *until <= now);
        self.returning_until.take_if(|until| *until <= now);
        while let Some((_, ended)) = self.ended.pop_front_if(|(until, _)| *until <= now) {
            self.filters.retain_mut(|(filter, streams)| {
                if Arc::ptr_eq(filter, &ended) {
                    *streams -= 1;
                }
                *streams > 0
            });
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Uptime> {
        let first_ended = self.ended.front().map(|(until, _)| *until);
        [first_ended, self.connecting_until, self.returning_until].into_iter().flatten().min()
    }
}
