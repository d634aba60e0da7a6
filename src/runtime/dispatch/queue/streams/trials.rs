//! The trials of [suspects](crate::dispatch::queue::suspects). The gateway of a worker grants them, because the leaders on
//! all nodes send items to this worker. This leader reports how many it needs.

use std::collections::BTreeSet;
use std::time::Duration;

use durahub_proto::peer::{TrialGrant, TrialReport};

use super::{StreamId, StreamState, StreamTable};
use crate::dispatch::queue::leases::Lease;
use crate::dispatch::queue::suspects::{Losses, SUSPICIOUS_LOSSES, Suspicion};
use crate::dispatch::queue::waiting::WaitingItems;
use crate::dispatch::queue::{LeaseId, WorkKind};

/// A trial lasts one and a half times the longest run before a loss, and this time.
const EXTRA_TIME: Duration = Duration::from_secs(1);
/// An item that was lost three times should not be lost with the next suspect too. It gets this time, if few others wait.
const LONG_TRIAL: Duration = Duration::from_secs(60);

/// One delivery of a suspect. It ends with the lease, or when the item has clearly outlived its earlier losses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trial {
    None,
    /// The item passes after a run of this length.
    Running {
        time: Duration,
    },
    Passed,
}

impl Trial {
    pub(crate) fn time(self) -> Option<Duration> {
        if let Trial::Running { time } = self { Some(time) } else { None }
    }
}

/// The trials of this leader for one worker stream.
#[derive(Default)]
pub(super) struct StreamTrials {
    unused: TrialGrant,
    /// The leases that have begun on this stream with an item that was lost before.
    repetitions: BTreeSet<LeaseId>,
    /// The needs that the gateway knows.
    reported: TrialReport,
    returned: u32,
    passed: u32,
}

impl StreamTrials {
    pub(super) fn allows(&self, suspicion: Suspicion) -> bool {
        match suspicion {
            Suspicion::None => true,
            Suspicion::Paused => false,
            Suspicion::Suspect => self.unused.count > 0,
            Suspicion::Culprit => self.unused.count > 0 && self.unused.is_for_culprit,
        }
    }

    fn begin(&mut self, losses: Losses) -> Trial {
        self.unused.count = self.unused.count.saturating_sub(1);
        let is_probably_healthy = losses.count >= SUSPICIOUS_LOSSES && losses.failed_trials == 0;
        match is_probably_healthy && self.unused.is_one_by_one {
            true => Trial::Running { time: LONG_TRIAL },
            false => Trial::Running { time: losses.longest_run * 3 / 2 + EXTRA_TIME },
        }
    }

    /// Gives back the trials that no waiting item needs. Returns `None` if the gateway knows everything.
    fn report(&mut self, suspects: u32, has_culprit: bool) -> Option<TrialReport> {
        // An item may have its trial, and still wait for credit.
        let for_culprit = u32::from(has_culprit && self.unused.is_for_culprit);
        let kept = self.unused.count.min(suspects.max(for_culprit));
        let returned = std::mem::take(&mut self.returned) + self.unused.count - kept;
        self.unused.count = kept;
        let needs = TrialReport {
            suspects: suspects.saturating_sub(kept),
            has_culprit,
            runs_lost_items: !self.repetitions.is_empty(),
            ..Default::default()
        };
        if needs == self.reported && returned == 0 {
            return None;
        }
        self.reported = needs;
        Some(TrialReport { returned, passed: std::mem::take(&mut self.passed), ..needs })
    }
}

impl StreamTable {
    pub(crate) fn grant_trials(&mut self, id: StreamId, grant: TrialGrant) {
        let Some(StreamState { trials, .. }) = self.open.get_mut(&id) else { return };
        trials.unused = TrialGrant { count: trials.unused.count + grant.count, ..grant };
        trials.reported.suspects = trials.reported.suspects.saturating_sub(grant.count);
        self.has_trial_news = true;
    }

    /// Counts a new lease if its item was lost before. A suspect begins its trial.
    pub(crate) fn begin_repetition(&mut self, lease: &mut Lease) {
        if lease.item.losses().count == 0 {
            return;
        }
        let Some(StreamState { trials, .. }) = self.open.get_mut(&lease.stream) else { return };
        self.has_trial_news |= trials.repetitions.is_empty();
        trials.repetitions.insert(lease.id);
        if lease.item.is_suspect() {
            lease.trial = trials.begin(lease.item.losses());
            self.has_trial_news = true;
        }
    }

    /// Undoes [`StreamTable::begin_repetition`] at the end of a lease.
    pub(crate) fn end_repetition(&mut self, lease: &Lease) {
        if let Some(StreamState { trials, .. }) = self.open.get_mut(&lease.stream)
            && trials.repetitions.remove(&lease.id)
        {
            trials.returned += u32::from(lease.trial.time().is_some());
            self.has_trial_news |= trials.repetitions.is_empty() || trials.returned > 0;
        }
    }

    pub(crate) fn count_passed_trial(&mut self, lease: &Lease) {
        if let Some(StreamState { trials, .. }) = self.open.get_mut(&lease.stream)
            && trials.repetitions.contains(&lease.id)
        {
            trials.returned += 1;
            trials.passed += 1;
            self.has_trial_news = true;
        }
    }

    pub(crate) fn trial_reports(
        &mut self,
        waiting: &WaitingItems,
        can_send: bool,
    ) -> Vec<(StreamId, TrialReport)> {
        if !std::mem::take(&mut self.has_trial_news) {
            return Vec::new();
        }
        let count = |stream, suspicion| {
            let of_kind = |kind| {
                waiting.ready(kind).count_accepted(|item| {
                    can_send && item.suspicion == suspicion && self.is_candidate(stream, kind, item)
                })
            };
            WorkKind::ALL.map(of_kind).iter().sum::<usize>().try_into().unwrap_or(u32::MAX)
        };
        let needs =
            self.all().map(|it| (count(it, Suspicion::Suspect), count(it, Suspicion::Culprit)));
        let needs: Vec<_> = needs.collect();
        let mut reports = Vec::new();
        for ((id, stream), (suspects, culprits)) in self.open.iter_mut().zip(needs) {
            reports
                .extend(stream.trials.report(suspects, culprits > 0).map(|report| (*id, report)));
        }
        reports
    }
}
