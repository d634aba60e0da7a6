//! Measures how long items have run, for timeouts and trials.
//!
//! The leader sees the delivery of an item, but not its start. A Python worker accepts 200 activities, and runs six at a time.
//! An item that waits there must not time out. So its time begins when one of these is true:
//!
//! 1. The worker has answered a later item or a probe.
//! 2. The worker has no earlier unanswered item.
//! 3. The worker has answered nothing for longer than all earlier items may run. It hangs completely.
//!
//! Some SDKs do not start their items in order. There the time runs from the last result of an earlier activity
//! ([`super::worker_progress`]).
//!
//! All times in this module are in nanoseconds since the start of the node, so a jump of the clock ends no run.

use std::time::Duration;

use super::answers::Unanswered;
use super::item::ItemState;
use super::lease::{Lease, ResultState};
use super::lease_rules::after;
use super::stream::StreamState;
use super::trials::Trial;
use super::{HubQueue, LeaseEnd, LeaseId, Phase, StreamId, WorkKey, WorkKind, lease_mut, nanos};

/// Items that are sent within this time can begin in any order, if they come from two nodes or are of two kinds.
const ORDER_MARGIN: Duration = Duration::from_millis(250);
/// After this time, the other nodes have reported the items that they have sent earlier.
const REPORT_TIME: Duration = Duration::from_secs(1);
/// Rule 3 waits this much longer, because an earlier item may only be late.
const HANG_MARGIN: Duration = Duration::from_secs(20);
/// An item needs a probe after this fraction of its time. Most items end earlier.
const PROBE_FRACTION: i64 = 10;

/// What the dispatcher must do after [`HubQueue::check_runs`].
#[derive(Default)]
pub(crate) struct RunChecks {
    /// Activities that must fail, each with its timeout. Their leases are claimed.
    pub(crate) timed_out: Vec<(WorkKey, LeaseId, Duration)>,
    pub(crate) probes: Vec<StreamId>,
}

/// The time at which a run has begun.
#[derive(Clone, Copy)]
enum Start {
    Known(i64),
    /// A later check can find another time.
    Assumed(i64),
}

impl HubQueue {
    pub(crate) fn needs_run_checks(&self) -> bool {
        self.has_timed_runs() || self.streams.all().any(|it| it.answers.is_silent)
    }

    fn has_timed_runs(&self) -> bool {
        let has_runs = || {
            self.leased[WorkKind::Activity as usize] > 0
                || self.hanging_activities().next().is_some()
        };
        !self.suspects.keys.is_empty() || self.rules.has_timeouts() && has_runs()
    }

    /// Ends trials and pauses, and finds timeouts. Call it several times per second while [`HubQueue::needs_run_checks`].
    pub(crate) fn check_runs(&mut self) -> RunChecks {
        self.apply_progress();
        let (mut checks, mut starts) = (RunChecks::default(), Vec::new());
        let has_timed_runs = self.has_timed_runs();
        let is_any_alive = self.streams.all().any(|it| !it.answers.is_silent);
        for stream in self.streams.all() {
            let has_unknown_start = has_timed_runs && self.find_starts(stream, &mut starts);
            // An unknown SDK gets a probe only if it would get no other item.
            let should_answer =
                stream.answers.is_silent && (stream.habits.answers_probes || is_any_alive);
            checks.probes.extend((has_unknown_start || should_answer).then_some(stream.id));
        }
        for (id, ended) in &self.ended_streams {
            let leases =
                ended.leases.iter().filter_map(|key| Some((key, self.lease_of_stream(key, *id)?)));
            for (key, lease) in leases.filter(|(_, it)| matches!(it.phase, Phase::Stopping { .. }))
            {
                let assumed = lease.habits.starts_out_of_order.then_some(lease.last_progress);
                starts
                    .extend(lease.started.or(assumed).map(|it| (key.clone(), Start::Assumed(it))));
            }
        }
        checks.timed_out =
            starts.into_iter().filter_map(|(key, start)| self.check_run(key, start)).collect();
        checks.timed_out.extend(std::iter::from_fn(|| self.check_hanging_activities()));
        checks.probes.retain(|id| {
            self.streams
                .get_mut(*id)
                .is_some_and(|it| !it.is_full() && it.answers.begin_probe(self.uptime))
        });
        self.has_trial_news |= !self.suspects.keys.is_empty();
        self.release_culprits();
        checks
    }

    /// The items that a worker has from this node, in the order of their deliveries.
    pub(super) fn unanswered_leases<'a>(
        &'a self,
        stream: &'a StreamState,
    ) -> Vec<(&'a WorkKey, &'a Lease)> {
        let leases =
            stream.leases().filter_map(|key| Some((key, self.lease_of_stream(key, stream.id)?)));
        let mut leases: Vec<_> = leases
            .filter(|(_, it)| it.work.is_some() && it.result == ResultState::Awaited)
            .collect();
        leases.sort_unstable_by_key(|(_, it)| (it.delivery_number, it.sent, it.id));
        leases
    }

    /// Adds the items of a stream that have a timeout or a trial. Returns whether one of them needs a probe.
    fn find_starts(&self, stream: &StreamState, starts: &mut Vec<(WorkKey, Start)>) -> bool {
        let (answers, mut needs_probe) = (&stream.answers, false);
        let others: Vec<Unanswered> =
            answers.items_of_other_nodes(self.uptime).chain(answers.given_up).collect();
        let mut longest_allowed = None;
        for (key, lease) in self.unanswered_leases(stream) {
            let later = after(lease.sent, ORDER_MARGIN);
            let earlier = others
                .iter()
                .filter(|it| it.sent < later)
                .map(|it| it.allowed)
                .chain(longest_allowed)
                .max();
            longest_allowed = longest_allowed.max(Some(self.rules.allowed_time(key.kind(), lease)));
            let timeout = self.rules.timeout(key.kind(), lease).map(nanos);
            let trial = if let Trial::Running { time } = lease.trial { Some(time) } else { None };
            if timeout.or(trial).is_none() {
                continue;
            }
            let last_event = lease.sent.max(answers.last);
            let start = match (lease.started, earlier) {
                (Some(started), _) => Start::Known(started),
                _ if stream.habits.starts_out_of_order => Start::Assumed(lease.last_progress),
                _ if answers.newest_sent >= Some(later) => Start::Known(last_event),
                (_, None) if self.uptime >= after(lease.sent, REPORT_TIME) => {
                    Start::Known(last_event)
                }
                (_, None) => Start::Assumed(self.uptime),
                (_, Some(allowed)) => {
                    let time = trial.filter(|_| stream.habits.has_few_threads).or(timeout);
                    needs_probe |= time.is_some_and(|it| {
                        self.uptime >= later.max(lease.sent + it / PROBE_FRACTION)
                    });
                    Start::Assumed(after(last_event.saturating_add(allowed), HANG_MARGIN))
                }
            };
            starts.push((key.clone(), start));
        }
        needs_probe
    }

    /// Returns an activity that has timed out.
    fn check_run(&mut self, key: WorkKey, start: Start) -> Option<(WorkKey, LeaseId, Duration)> {
        let Some(ItemState::Leased(lease)) = self.items.get_mut(&key) else { return None };
        let (Start::Known(started) | Start::Assumed(started)) = start;
        if let Start::Known(_) = start {
            lease.started = Some(started);
        }
        let trial_start = if lease.habits.has_few_threads { started } else { lease.sent };
        let has_passed = matches!(lease.trial, Trial::Running { time } if self.uptime.saturating_sub(trial_start) >= time);
        let is_over = |timeout: &Duration| {
            self.uptime >= after(started, *timeout) && lease.result == ResultState::Awaited
        };
        let timeout = self.rules.timeout(key.kind(), lease).filter(is_over);
        if timeout.is_some() {
            lease.result = ResultState::Committing { is_failure: true };
        }
        let id = lease.id;
        if has_passed {
            self.pass_trial(&key);
        }
        // The run goes on, so later items may still wait behind it.
        let timeout = timeout?;
        self.record_no_answer(&key);
        Some((key, id, timeout))
    }

    /// Returns an activity that has timed out without a lease. Its name got the timeout when its copies were already hanging.
    fn check_hanging_activities(&mut self) -> Option<(WorkKey, LeaseId, Duration)> {
        let (key, timeout) = self.hanging_activities().find_map(|(key, _)| {
            let item = self.item(key)?;
            let timeout = self.rules.timeout_of(&item.ready_key.class.name)?;
            let end = after(item.retry_history.as_ref()?.last_copy_sent, timeout);
            (self.uptime >= end).then(|| (key.clone(), timeout))
        })?;
        let id = self.restore_expired_lease(&key)?;
        self.change_lease(&key, |lease| {
            lease.result = ResultState::Committing { is_failure: true }
        });
        Some((key, id, timeout))
    }

    /// Ends the claim of an activity whose timeout could not be stored. The next check finds it again.
    pub(crate) fn postpone_timeout(&mut self, key: &WorkKey, id: LeaseId, now: i64) {
        match lease_mut(&mut self.items, key, id).map(|it| it.phase) {
            Some(Phase::Reserved) => self.end_lease(key, id, LeaseEnd::Expired, now),
            Some(_) => self.change_lease(key, |lease| lease.result = ResultState::Awaited),
            None => {}
        }
    }
}
