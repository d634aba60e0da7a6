//! Finds the runs that have exceeded their timeout, or have survived their trial.
//! [`Worker::proven_start`](super::streams::Worker::proven_start) says since when an item runs.

use std::time::Duration;

use durahub_proto::peer::Isolation;

use super::leases::{ResultState, WorkerState};
use super::streams::Start;
use super::{Cause, HubQueue, LeaseId, StreamId, WorkKey, WorkKind};

/// An item needs a probe after this fraction of its time. Most items end earlier.
const PROBE_FRACTION: u32 = 10;

/// What the dispatcher must do after [`HubQueue::check_runs`].
#[derive(Default)]
pub(crate) struct RunChecks {
    /// Activities that must fail, each with its timeout. Their leases are claimed.
    pub(crate) timed_out: Vec<(WorkKey, LeaseId, Duration)>,
    pub(crate) probes: Vec<StreamId>,
}

impl HubQueue {
    pub(crate) fn needs_run_checks(&self) -> bool {
        self.has_timed_runs() || self.streams.all().any(|it| it.worker.is_silent())
    }

    fn has_timed_runs(&self) -> bool {
        if !self.suspects.is_empty() {
            return true;
        }
        let has_hanging_copies = || self.hanging_activities().next().is_some();
        self.rules.has_timeouts()
            && (self.leases.count(WorkKind::Activity) > 0 || has_hanging_copies())
    }

    /// Ends trials and pauses, and finds timeouts. Call it several times per second while [`HubQueue::needs_run_checks`].
    pub(crate) fn check_runs(&mut self) -> RunChecks {
        let now = self.now.uptime;
        let mut checks =
            RunChecks { probes: self.streams.silent_to_probe(), timed_out: Vec::new() };
        if self.has_timed_runs() {
            self.streams.update_starts(&mut self.leases);
            for stream in self.streams.connected() {
                self.check_worker(stream, &mut checks);
            }
            checks.timed_out.extend(std::iter::from_fn(|| self.time_out_hanging_activity()));
        }
        checks.probes.retain(|stream| self.streams.begin_probe(*stream, now));
        self.streams.has_trial_news |= !self.suspects.is_empty();
        self.suspects.forget_cleared(&self.waiting, &self.leases);
        self.suspects.end_waits(&mut self.waiting, &self.streams, now);
        checks
    }

    /// Checks the items of one worker in the order of their deliveries, because each may wait behind the earlier ones.
    fn check_worker(&mut self, stream: StreamId, checks: &mut RunChecks) {
        let mut ahead = self.streams.runs_without_lease(stream, self.now.uptime);
        for key in self.streams.unanswered_items(stream, &self.leases) {
            let Some(lease) = self.leases.get(&key) else { continue };
            let allowed = self.rules.allowed_time(key.kind(), lease.item.name());
            let longest_wait = ahead.longest_before(lease.sent());
            ahead.add_leased(allowed);
            self.check_run(key, longest_wait, checks);
        }
    }

    /// `longest_wait` is the time for which earlier items may keep a thread. `None` if the worker has no such items.
    fn check_run(&mut self, key: WorkKey, longest_wait: Option<Duration>, checks: &mut RunChecks) {
        let now = self.now.uptime;
        let Some(lease) = self.leases.get_mut(&key) else { return };
        let Some(worker) = self.streams.worker(lease.stream) else { return };
        let timeout = self.rules.timeout(key.kind(), lease.item.name());
        let trial_time = lease.trial.time();
        if timeout.is_none() && trial_time.is_none() {
            return;
        }
        let start = worker.proven_start(&mut lease.run, longest_wait, now);
        // A trial that ends too early costs only a repetition. So it needs a proof only where items really wait.
        let (trial_start, time_to_prove) = match worker.habits.has_few_threads {
            true => (start.time(), trial_time.or(timeout)),
            false => (lease.sent(), timeout),
        };
        if let (Start::Waiting { .. }, Some(time)) = (start, time_to_prove)
            && now >= lease.run.earliest_probe().max(lease.sent() + time / PROBE_FRACTION)
        {
            checks.probes.push(lease.stream);
        }
        if trial_time.is_some_and(|time| now >= trial_start + time) {
            self.suspects.pass_trial(lease, &mut self.streams);
        }
        if let Some(timeout) = timeout
            && now >= start.time() + timeout
        {
            lease.result = ResultState::Committing { is_failure: true };
            // The run goes on, so later items may still wait behind it.
            self.streams.record_no_answer(lease, timeout, now);
            checks.timed_out.push((key, lease.id, timeout));
        }
    }

    /// The oldest activity of each group that hangs in all workers.
    fn hanging_activities(&self) -> impl Iterator<Item = &WorkKey> {
        let excluded = self.streams.excluded_activities(&self.waiting).into_iter();
        excluded.map(|(key, _)| key).filter(|key| self.isolation(key) == Isolation::TooManyCopies)
    }

    /// Returns an activity that has timed out without a lease. Its name got the timeout when its copies were already hanging.
    fn time_out_hanging_activity(&mut self) -> Option<(WorkKey, LeaseId, Duration)> {
        let (key, timeout) = self.hanging_activities().find_map(|key| {
            let item = self.waiting.get(key)?;
            let timeout = self.rules.timeout(key.kind(), item.name())?;
            (self.now.uptime >= item.earlier().last_copy_sent + timeout)
                .then(|| (key.clone(), timeout))
        })?;
        let id = self.restore_expired_lease(&key)?;
        self.leases.get_mut(&key)?.result = ResultState::Committing { is_failure: true };
        Some((key, id, timeout))
    }

    /// Keeps skipped time from counting for timeouts. A test that skips a day must not fail the activities that run meanwhile.
    pub(crate) fn postpone_starts(&mut self, skipped: Duration) {
        self.streams.update_starts(&mut self.leases);
        for key in self.leases.keys_where(|_, _| true) {
            self.leases.change(&key, &self.rules, |lease| lease.run.postpone_start(skipped));
        }
    }

    /// Ends the claim of an activity whose timeout could not be stored. The next check finds it again.
    pub(crate) fn postpone_timeout(&mut self, key: &WorkKey, id: LeaseId) {
        match self.leases.find(key, id).map(|lease| lease.worker_state) {
            Some(WorkerState::Reserved) => self.end_delivery(key, id, Cause::Resend),
            Some(_) => self.leases.change(key, &self.rules, |it| it.result = ResultState::Awaited),
            None => {}
        }
    }
}
