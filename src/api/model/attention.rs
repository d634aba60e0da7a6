//! Finds the problems of a task hub that every page of the dashboard shows.

use std::time::Duration;

use durahub_proto::peer::{HarmfulItems, OverdueActivities};

use super::health::is_paused;
use super::{
    Backlog, HubReport, HubView, Lock, MINUTE, NameHealth, RefusedName, SECOND, Time,
    UnclaimedName, similar_name,
};
use crate::engine::state::WorkLimit;

/// Work without a worker is a problem after this time. A restart of a worker is usually faster.
const UNCLAIMED_AGE: i64 = 10 * SECOND;

/// Busy workers are a problem when the oldest work item has waited for this time.
const BUSY_AGE: i64 = MINUTE;

/// A refusal or a rejection stays a problem for this time.
const RECENT: i64 = 10 * MINUTE;

/// A lock for which others wait is a problem after this time.
const LOCK_AGE: i64 = 10 * MINUTE;

/// Number of locks that the node checks, and the time between two checks. Unlike the other checks, this one reads rows.
const LOCKS_CHECKED: usize = 200;
const LOCK_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Time for which the node reuses the number of held orchestrations.
const HELD_INTERVAL: Duration = Duration::from_secs(2);

/// Failures are a problem if at least `ENDED_MIN` instances have ended, and more than `FAILED_PERCENT` have failed.
const ENDED_MIN: u64 = 20;
const FAILED_PERCENT: u64 = 10;

/// One outage can affect many names. They must leave room for the other problems.
const NAMES_MAX: usize = 5;

/// A problem that needs the attention of a user.
#[derive(Clone, Debug)]
pub(crate) enum HubProblem {
    /// An operator has frozen the task hub.
    Frozen,
    /// A name fails, or has become slow.
    Troubled(Box<NameHealth>),
    /// This node has sent no report, so workers and charts are incomplete.
    MissingNode(u64),
    /// Work waits, and no worker is connected.
    NoWorker {
        waiting: u64,
        since: Time,
    },
    /// This many orchestrations wait for the rollback of a deploy.
    Held(u64),
    /// The number of failed handlers, and the filter that finds them.
    FailedHandlers(u64, String),
    /// Work waits for a paused limit.
    Paused {
        name: String,
        waiting: u64,
    },
    Unclaimed(UnclaimedName),
    Refused(RefusedName),
    SlotsFull(Backlog),
    Overdue(OverdueActivities),
    Harmful(HarmfulItems),
    /// The name of a worker that answers nothing.
    SilentWorker(String),
    /// Many instances have failed in the last five minutes.
    ManyFailures {
        failed: u64,
        ended: u64,
    },
    OldLock(Lock),
    /// A client has named a task hub that does not exist.
    MissingHub {
        name: String,
        is_worker: bool,
        similar: Option<String>,
    },
}

impl HubView {
    /// Returns the problems of the task hub, the worst first. `may_see` says whether the caller may know about a task
    /// hub.
    pub(crate) async fn problems(&self, may_see: impl Fn(&str) -> bool) -> Vec<HubProblem> {
        // All work waits during a freeze, so the other problems would mislead.
        if self.api.is_frozen(self.id) {
            return vec![HubProblem::Frozen];
        }
        let (report, troubled) = tokio::join!(self.report(), self.troubled_names());
        let Ok(report) = report else { return Vec::new() };
        let mut problems = work_problems(&report, Time::now());
        // Each held orchestration has a turn that waits or runs, so other task hubs need no read.
        let turns = &report.backlog[0];
        let read_held = async { Ok((self.counts().await?.held, HELD_INTERVAL)) };
        if turns.waiting + turns.slots_used > 0
            && let Ok(held) = self.shared().held.get(self.id, read_held).await
            && *held > 0
        {
            problems.insert(0, HubProblem::Held(*held));
        }
        if let Some(filter) = Box::pin(self.failed_handlers_filter()).await
            && let Ok(found) = Box::pin(self.recent_count(&filter)).await
            && found.count > 0
        {
            problems.insert(0, HubProblem::FailedHandlers(found.count, filter));
        }
        let troubled = troubled.unwrap_or_default();
        let needs_limits = !troubled.is_empty() || !report.limited.is_empty();
        let paused = if needs_limits { self.paused_limits() } else { Vec::new() };
        let waiting = |it: &WorkLimit| {
            Some(HubProblem::Paused {
                waiting: *report.limited.get(&it.id)?,
                name: it.settings.name.clone(),
            })
        };
        problems.splice(0..0, paused.iter().filter_map(waiting));
        // A pause must show at once, although the names come from a cache.
        let current =
            |it: &NameHealth| NameHealth { is_paused: is_paused(it, &paused), ..it.clone() };
        problems.splice(
            0..0,
            troubled.iter().take(NAMES_MAX).map(|it| HubProblem::Troubled(Box::new(current(it)))),
        );
        let read_locks = async {
            let locks =
                self.locks("", "", LOCKS_CHECKED).await.map(|page| page.items).unwrap_or_default();
            Ok((
                locks.into_iter().filter(|lock| is_old(lock, Time::now())).collect(),
                LOCK_CHECK_INTERVAL,
            ))
        };
        if let Ok(locks) = self.shared().old_locks.get(self.id, read_locks).await {
            problems.extend(locks.iter().cloned().map(HubProblem::OldLock));
        }
        let rejected =
            report.rejected.iter().filter(|it| it.is_hub_missing && Time(it.time).age() < RECENT);
        let mut rejected: Vec<_> = rejected.filter(|client| may_see(&client.hub)).collect();
        if !rejected.is_empty() {
            let hubs: Vec<_> = self
                .api
                .known_hubs()
                .into_iter()
                .map(|hub| hub.name)
                .filter(|it| may_see(it))
                .collect();
            rejected.sort_by_key(|client| (&client.hub, !client.is_worker));
            rejected.dedup_by_key(|client| client.hub.clone());
            problems.extend(rejected.into_iter().filter(|client| !hubs.contains(&client.hub)).map(
                |client| HubProblem::MissingHub {
                    name: client.hub.clone(),
                    is_worker: client.is_worker,
                    similar: similar_name(&client.hub, &hubs),
                },
            ));
        }
        problems
    }
}

fn is_old(lock: &Lock, now: Time) -> bool {
    let since = lock.owner.as_ref().and_then(|owner| owner.since);
    lock.waiting_count > 0 && since.is_some_and(|since| now.since(since) > LOCK_AGE)
}

fn work_problems(report: &HubReport, now: Time) -> Vec<HubProblem> {
    let mut unclaimed =
        report.unclaimed.iter().filter(|work| now.since(work.since) > UNCLAIMED_AGE);
    let mut problems: Vec<_> = match report.workers.is_empty() && report.missing_nodes.is_empty() {
        true => {
            let waiting = report.backlog.iter().map(|backlog| backlog.waiting).sum();
            Vec::from_iter(
                unclaimed
                    .next()
                    .map(|oldest| HubProblem::NoWorker { waiting, since: oldest.since }),
            )
        }
        false => unclaimed.cloned().map(HubProblem::Unclaimed).collect(),
    };
    problems.extend(
        report
            .refused
            .iter()
            .filter(|it| now.since(it.last_at) < RECENT)
            .cloned()
            .map(HubProblem::Refused),
    );
    problems.splice(0..0, report.harmful.iter().cloned().map(HubProblem::Harmful));
    let silent = report.workers.iter().filter(|it| it.is_silent);
    problems.extend(silent.map(|it| HubProblem::SilentWorker(it.name.clone())));
    problems.extend(report.overdue.iter().cloned().map(HubProblem::Overdue));
    let is_full = |it: &&Backlog| {
        it.slots_total > 0
            && it.slots_used >= it.slots_total
            && it.since.is_some_and(|since| now.since(since) > BUSY_AGE)
    };
    problems.extend(report.backlog.iter().filter(is_full).cloned().map(HubProblem::SlotsFull));
    let (failed, ended) = (report.last_five_minutes.failed, report.last_five_minutes.ended());
    if ended >= ENDED_MIN && failed * 100 > ended * FAILED_PERCENT {
        problems.push(HubProblem::ManyFailures { failed, ended });
    }
    problems.extend(report.missing_nodes.iter().copied().map(HubProblem::MissingNode));
    problems
}

#[cfg(test)]
mod tests {
    use super::super::{ItemKind, LockParty, Point};
    use super::*;

    fn report(slots_used: u64, completed: u64, failed: u64) -> HubReport {
        let backlog = |kind| Backlog {
            kind,
            waiting: 1,
            since: Some(Time(0)),
            slots_used,
            slots_total: 2,
            limited: 0,
        };
        let (workers, unclaimed, refused, rejected, missing_nodes) = Default::default();
        let last_five_minutes = Point { completed, failed, ..Point::sum(0, [].iter()) };
        HubReport {
            backlog: ItemKind::ALL.map(backlog),
            last_five_minutes,
            workers,
            unclaimed,
            refused,
            overdue: Vec::new(),
            harmful: Vec::new(),
            limited: Default::default(),
            known_names: Vec::new(),
            rejected,
            missing_nodes,
        }
    }

    #[test]
    fn full_slots_are_a_problem_after_a_minute() {
        assert!(work_problems(&report(2, 0, 0), Time(59 * SECOND)).is_empty());
        assert!(work_problems(&report(1, 0, 0), Time(61 * SECOND)).is_empty());
        assert!(matches!(
            work_problems(&report(2, 0, 0), Time(61 * SECOND))[0],
            HubProblem::SlotsFull(_)
        ));
    }

    #[test]
    fn failures_are_a_problem_above_a_tenth_of_twenty_instances() {
        for (completed, failed, problems) in [(0, 19, 0), (18, 2, 0), (17, 3, 1)] {
            assert_eq!(work_problems(&report(0, completed, failed), Time(0)).len(), problems);
        }
    }

    #[test]
    fn a_lock_is_a_problem_after_ten_minutes_if_others_wait() {
        for (waiting_count, minutes, expected) in [(1, 9, false), (0, 11, false), (1, 11, true)] {
            let owner = Some(LockParty { instance_id: "a".into(), since: Some(Time(0)) });
            let lock = Lock { entity_id: "@a@b".into(), owner, waiting_count, waiting: Vec::new() };
            assert_eq!(is_old(&lock, Time(minutes * MINUTE)), expected);
        }
    }
}
