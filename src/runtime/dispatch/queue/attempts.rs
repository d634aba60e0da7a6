//! What the earlier attempts of a retried activity mean for its next one.
//!
//! Each attempt is a work item of its own. But say that `pay` hangs, and times out each minute. Its runs keep their threads, so the
//! attempts would fill each worker. So these runs count as the [copies](COPIES_MAX) of the next attempt. An attempt that no worker
//! may get times out in the queue, so the time of the retries still has its end.
//!
//! Only the leader's memory has these runs, as it has the copies.

use std::collections::BTreeMap;

use durahub_engine::ActionKey;

use super::waiting::{COPIES_MAX, QueuedItem};
use super::{HubQueue, LeaseId, StreamId, WorkKey};

/// Maximum number of activities whose runs a queue remembers.
const ACTIVITIES_MAX: usize = 10_000;

/// The runs that have timed out and have not answered, by the key of the activity's first attempt.
#[derive(Default)]
pub(super) struct TimedOutRuns(BTreeMap<WorkKey, Runs>);

#[derive(Default)]
struct Runs {
    runs: Vec<(LeaseId, StreamId)>,
    /// The last attempt that was queued with these runs as its copies.
    queued: Option<WorkKey>,
}

impl WorkKey {
    /// Number of the earlier attempts of an activity.
    pub(super) fn earlier_attempts(&self) -> u64 {
        match self {
            WorkKey::Activity { number, .. } => number / ActionKey::ATTEMPT,
            WorkKey::Turn { .. } | WorkKey::Entity { .. } => 0,
        }
    }

    pub(super) fn first_attempt(&self) -> WorkKey {
        let mut key = self.clone();
        if let WorkKey::Activity { number, .. } = &mut key {
            *number %= ActionKey::ATTEMPT;
        }
        key
    }
}

impl TimedOutRuns {
    /// An operator who sends an activity again wants it to run, whatever hangs.
    pub(super) fn forget(&mut self, key: &WorkKey) {
        self.0.remove(&key.first_attempt());
    }
}

impl HubQueue {
    /// Call this before the delivery of a retried activity ends because of its timeout.
    pub(crate) fn remember_timed_out_run(&mut self, key: &WorkKey, id: LeaseId) {
        let Some(stream) = self.leases.find(key, id).map(|lease| lease.stream) else { return };
        let (all, streams) = (&mut self.timed_out.0, &self.streams);
        if all.len() >= ACTIVITIES_MAX {
            all.pop_first();
        }
        let runs = &mut all.entry(key.first_attempt()).or_default().runs;
        runs.push((id, stream));
        runs.retain(|(_, stream)| streams.get(*stream).is_some());
    }

    /// Gives a new attempt the runs that still hang.
    pub(super) fn add_timed_out_runs(&mut self, key: &WorkKey, item: &mut QueuedItem) {
        if key.earlier_attempts() == 0 {
            return;
        }
        let Some(Runs { runs, queued }) = self.timed_out.0.get_mut(&key.first_attempt()) else {
            return;
        };
        *queued = Some(key.clone());
        let earlier = item.earlier_mut();
        earlier.copies = runs.iter().map(|(_, stream)| *stream).collect();
        earlier.copies.sort_unstable();
        earlier.last_copy_sent = self.now.uptime;
        if runs.len() >= COPIES_MAX {
            // The timeout of a waiting item needs the id of a lease.
            earlier.expired_lease = runs.last().map(|(lease, _)| *lease);
        }
    }

    /// Handles any answer. That of a run which has timed out makes room for the next attempt.
    pub(super) fn end_timed_out_run(&mut self, key: &WorkKey, id: LeaseId) {
        if self.timed_out.0.is_empty() {
            return;
        }
        let first = key.first_attempt();
        let Some(Runs { runs, queued }) = self.timed_out.0.get_mut(&first) else { return };
        let Some(index) = runs.iter().position(|(lease, _)| *lease == id) else { return };
        let (_, stream) = runs.remove(index);
        if let Some(queued) = queued {
            self.waiting.change(queued, |item| {
                let copies = &mut item.earlier_mut().copies;
                if let Ok(index) = copies.binary_search(&stream) {
                    copies.remove(index);
                }
            });
        }
        if runs.is_empty() {
            self.timed_out.0.remove(&first);
        }
    }
}
