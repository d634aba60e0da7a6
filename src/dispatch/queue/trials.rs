//! A trial is one delivery of a [suspect](super::suspects). It ends with the lease, or when the item has clearly outlived its
//! earlier losses. The gateway of a worker grants the trials, and this leader reports how many it needs.

use std::time::Duration;

use durahub_proto::peer::{TrialGrant, TrialReport, WorkerSdk};

use super::item::ItemState;
use super::lease::Lease;
use super::stream::StreamState;
use super::suspects::{SUSPICIOUS_LOSSES, Suspicion};
use super::{HubQueue, StreamId, WorkKey, WorkKind, nanos};

/// A trial lasts one and a half times the longest run before a loss, and this time.
const EXTRA_TIME: Duration = Duration::from_secs(1);
/// An item that was lost three times should not be lost with the next suspect too. It gets this time, if few others wait.
const LONG_TRIAL: Duration = Duration::from_secs(60);

/// The trial of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trial {
    None,
    /// The item passes after a run of this many nanoseconds.
    Running {
        time: i64,
    },
    Passed,
}

/// The trials of this leader for one worker stream.
#[derive(Default)]
pub(super) struct StreamTrials {
    unused: TrialGrant,
    /// Number of leases whose items were lost before.
    lost_items: usize,
    /// The needs that the gateway knows.
    reported: TrialReport,
    returned: u32,
    passed: u32,
}

impl StreamState {
    pub(super) fn has_trial_for(&self, suspicion: Suspicion) -> bool {
        let unused = self.trials.unused;
        match suspicion {
            Suspicion::None => true,
            Suspicion::Paused => false,
            _ if self.sdk == WorkerSdk::Unspecified => true,
            Suspicion::Suspect => unused.count > 0,
            Suspicion::Culprit => unused.count > 0 && unused.is_for_culprit,
        }
    }
}

impl HubQueue {
    pub(crate) fn grant_trials(&mut self, id: StreamId, grant: TrialGrant) {
        let Some(StreamState { trials, .. }) = self.streams.get_mut(id) else { return };
        trials.unused = TrialGrant { count: trials.unused.count + grant.count, ..grant };
        trials.reported.suspects = trials.reported.suspects.saturating_sub(grant.count);
        self.has_trial_news = true;
    }

    /// Counts the new lease of an item that was lost before. A suspect begins its trial.
    pub(super) fn begin_repetition(&mut self, lease: &mut Lease) {
        let losses = lease.item.losses();
        let Some(StreamState { trials, .. }) = self.streams.get_mut(lease.stream) else { return };
        lease.repeats_on = Some(lease.stream);
        trials.lost_items += 1;
        self.has_trial_news |= trials.lost_items == 1;
        if losses.suspicion != Suspicion::None && trials.unused.count > 0 {
            trials.unused.count -= 1;
            let is_long = trials.unused.is_one_by_one
                && losses.count >= SUSPICIOUS_LOSSES
                && losses.failed_trials == 0;
            let short = losses.longest_run * 3 / 2 + nanos(EXTRA_TIME);
            lease.trial = Trial::Running { time: if is_long { nanos(LONG_TRIAL) } else { short } };
            self.has_trial_news = true;
        }
    }

    /// Undoes [`HubQueue::begin_repetition`] at the end of a lease.
    pub(super) fn end_repetition(&mut self, lease: &Lease) {
        let stream = lease.repeats_on.and_then(|id| self.streams.get_mut(id));
        let Some(StreamState { trials, .. }) = stream else { return };
        trials.lost_items -= 1;
        trials.returned += u32::from(matches!(lease.trial, Trial::Running { .. }));
        self.has_trial_news |= trials.lost_items == 0 || trials.returned > 0;
    }

    /// Ends the trial of an item that has not ended its worker.
    pub(super) fn pass_trial(&mut self, key: &WorkKey) {
        let Some(ItemState::Leased(lease)) = self.items.get_mut(key) else { return };
        let Trial::Running { .. } = lease.trial else { return };
        lease.trial = Trial::Passed;
        let failed_trials = Some(lease.item.losses().failed_trials).filter(|it| *it > 0);
        self.suspects.passed_culprit = self.suspects.passed_culprit.max(failed_trials);
        if let Some(StreamState { trials, .. }) =
            lease.repeats_on.and_then(|id| self.streams.get_mut(id))
        {
            (trials.returned, trials.passed) = (trials.returned + 1, trials.passed + 1);
            self.has_trial_news = true;
        }
    }

    /// Returns the messages about trials that the gateways must receive. The caller must first assign all items that can be
    /// assigned.
    pub(crate) fn trial_reports(&mut self, can_dispatch: bool) -> Vec<(StreamId, TrialReport)> {
        if !std::mem::take(&mut self.has_trial_news) {
            return Vec::new();
        }
        let waiting = |stream: &StreamState, suspicion| {
            let counts = WorkKind::ALL.map(|kind| {
                self.queues[kind as usize].count_accepted(|it| {
                    it.suspicion == suspicion && self.streams.is_candidate(stream, kind, it)
                })
            });
            let count = counts.iter().sum::<usize>().try_into().unwrap_or(u32::MAX);
            if can_dispatch && !self.is_frozen { count } else { 0 }
        };
        let needs = self.streams.all().map(|it| {
            (it.id, waiting(it, Suspicion::Suspect), waiting(it, Suspicion::Culprit) > 0)
        });
        let needs: Vec<_> = needs.collect();
        let report = |(id, suspects, has_culprit)| {
            Some((id, self.streams.get_mut(id)?.trials.report(suspects, has_culprit)?))
        };
        needs.into_iter().filter_map(report).collect()
    }
}

impl StreamTrials {
    /// Returns `None` if the gateway knows everything.
    fn report(&mut self, suspects: u32, has_culprit: bool) -> Option<TrialReport> {
        // These trials wait for credit.
        let kept =
            self.unused.count.min(suspects.max((has_culprit && self.unused.is_for_culprit).into()));
        let returned = std::mem::take(&mut self.returned) + self.unused.count - kept;
        self.unused.count = kept;
        let needs = TrialReport {
            suspects: suspects.saturating_sub(kept),
            has_culprit,
            runs_lost_items: self.lost_items > 0,
            ..Default::default()
        };
        let has_changed = std::mem::replace(&mut self.reported, needs) != needs;
        (has_changed || returned > 0).then(|| TrialReport {
            returned,
            passed: std::mem::take(&mut self.passed),
            ..needs
        })
    }
}
