//! Finds the problems of a task hub that every page of the dashboard shows.

use std::time::Duration;

use durahub_proto::peer::{HarmfulItems, OverdueActivities};

use super::health::is_paused;
use crate::model::{
    Backlog, HeldInstances, HubReport, HubView, Lock, LongRetries, MINUTE, NameHealth, RefusedName,
    SECOND, ScheduleGap, Time, UnclaimedName, similar_name,
};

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

/// Time for which the node reuses the numbers of held orchestrations and of long retries.
const COUNT_INTERVAL: Duration = Duration::from_secs(2);

/// Failures are a problem if at least `ENDED_MIN` instances have ended, and more than `FAILED_PERCENT` have failed.
const ENDED_MIN: u64 = 20;
const FAILED_PERCENT: u64 = 10;

/// One outage can affect many names. They must leave room for the other problems.
const NAMES_MAX: usize = 5;
const SCHEDULES_MAX: usize = 3;
const HOLDS_MAX: usize = 3;

/// A problem that needs the attention of a user.
#[derive(Clone, Debug)]
pub enum HubProblem {
    /// An operator has frozen the task hub.
    Frozen,
    /// A name fails, or has become slow.
    Troubled(Box<NameHealth>),
    /// Activities of a name have failed for a long time, however many others succeed.
    LongRetries(LongRetries),
    /// This node has sent no report, so workers and charts are incomplete.
    MissingNode(u64),
    /// Work waits, and no worker is connected.
    NoWorker {
        waiting: u64,
        since: Time,
    },
    /// Orchestrations of one name wait for a fix or a rollback.
    Held(HeldInstances),
    /// This many further ones do.
    MoreHeld(u64),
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
    /// Many instances have failed in the last five minutes. A continue-as-new counts as an end.
    ManyFailures {
        failed: u64,
        ended: u64,
    },
    /// The schedule with this name has skipped or missed runs.
    Gap(String, ScheduleGap),
    /// This many further schedules have.
    MoreGaps(usize),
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
    pub async fn problems(&self, may_see: impl Fn(&str) -> bool) -> Vec<HubProblem> {
        // All work waits during a freeze, so the other problems would mislead.
        if self.api.is_frozen(self.id) {
            return vec![HubProblem::Frozen];
        }
        let (report, troubled) = tokio::join!(self.report(), self.troubled_names());
        let Ok(report) = report else { return Vec::new() };
        let mut problems = self.problems_of_names(&report, &troubled.unwrap_or_default());
        problems.extend(Box::pin(self.problems_of_retries()).await);
        problems.extend(Box::pin(self.problem_of_handlers()).await);
        problems.extend(Box::pin(self.problems_of_holds(&report)).await);
        problems.extend(work_problems(&report, Time::now()));
        problems.extend(Box::pin(self.problems_of_schedules()).await);
        problems.extend(self.problems_of_locks().await);
        problems.extend(self.problems_of_missing_hubs(&report, may_see));
        problems
    }

    /// Names that fail or have become slow, and then paused names whose work waits.
    fn problems_of_names(&self, report: &HubReport, troubled: &[NameHealth]) -> Vec<HubProblem> {
        if troubled.is_empty() && report.limited.is_empty() {
            return Vec::new();
        }
        let paused = self.paused_limits();
        let mut problems = Vec::new();
        for name in troubled.iter().take(NAMES_MAX) {
            // A pause must show at once, although the names come from a cache.
            let name = NameHealth { is_paused: is_paused(name, &paused), ..name.clone() };
            problems.push(HubProblem::Troubled(Box::new(name)));
        }
        for limit in paused {
            if let Some(&waiting) = report.limited.get(&limit.id) {
                problems.push(HubProblem::Paused { waiting, name: limit.settings.name });
            }
        }
        problems
    }

    async fn problems_of_retries(&self) -> Vec<HubProblem> {
        if !self.has_retry_rule() {
            return Vec::new();
        }
        let read = async { Ok((self.long_retries().await?, COUNT_INTERVAL)) };
        let names = self.shared().long_retries.get(self.id, read).await.unwrap_or_default();
        names.iter().take(NAMES_MAX).cloned().map(HubProblem::LongRetries).collect()
    }

    async fn problem_of_handlers(&self) -> Option<HubProblem> {
        let filter = self.failed_handlers_filter().await?;
        let count = self.recent_count(&filter).await.ok()?.count;
        (count > 0).then_some(HubProblem::FailedHandlers(count, filter))
    }

    async fn problems_of_holds(&self, report: &HubReport) -> Vec<HubProblem> {
        // Each held orchestration has a turn that waits or runs, so other task hubs need no read.
        let turns = &report.backlog[0];
        if turns.waiting + turns.slots_used == 0 {
            return Vec::new();
        }
        let read = async {
            let (total, view) =
                (self.counts().await?.held, HubView { shows_payloads: false, ..self.clone() });
            let groups = if total > 0 { view.held_instances().await } else { Vec::new() };
            Ok(((total, groups), COUNT_INTERVAL))
        };
        let Ok(held) = self.shared().held.get(self.id, read).await else { return Vec::new() };
        let (total, named) = (held.0, held.1.iter().take(HOLDS_MAX));
        let others = total.saturating_sub(named.clone().map(|it| it.count).sum());
        let others = (others > 0).then_some(HubProblem::MoreHeld(others));
        named.cloned().map(HubProblem::Held).chain(others).collect()
    }

    async fn problems_of_schedules(&self) -> Vec<HubProblem> {
        let gaps = self.schedule_gaps().await.unwrap_or_default();
        let named = gaps.iter().take(SCHEDULES_MAX).cloned();
        let mut problems: Vec<_> = named.map(|(name, gap)| HubProblem::Gap(name, gap)).collect();
        if gaps.len() > SCHEDULES_MAX {
            problems.push(HubProblem::MoreGaps(gaps.len() - SCHEDULES_MAX));
        }
        problems
    }

    async fn problems_of_locks(&self) -> Vec<HubProblem> {
        let read = async {
            let mut locks =
                self.locks("", "", LOCKS_CHECKED).await.map(|page| page.items).unwrap_or_default();
            locks.retain(|lock| is_old(lock, Time::now()));
            Ok((locks, LOCK_CHECK_INTERVAL))
        };
        let locks = self.shared().old_locks.get(self.id, read).await.unwrap_or_default();
        locks.iter().cloned().map(HubProblem::OldLock).collect()
    }

    /// A worker that asks for the task hub `shpo` may be the one that `shop` waits for.
    fn problems_of_missing_hubs(
        &self,
        report: &HubReport,
        may_see: impl Fn(&str) -> bool,
    ) -> Vec<HubProblem> {
        let recent =
            report.rejected.iter().filter(|it| it.is_hub_missing && Time(it.time).age() < RECENT);
        let mut rejected: Vec<_> = recent.filter(|client| may_see(&client.hub)).collect();
        if rejected.is_empty() {
            return Vec::new();
        }
        let hubs = self.api.known_hubs().into_iter().map(|hub| hub.name);
        let hubs: Vec<_> = hubs.filter(|it| may_see(it)).collect();
        // The task hub may have been created since.
        rejected.retain(|client| !hubs.contains(&client.hub));
        // Each name gets one line, which speaks of a worker if there is one.
        rejected.sort_by_key(|client| (&client.hub, !client.is_worker));
        rejected.dedup_by_key(|client| client.hub.clone());
        let problems = rejected.into_iter().map(|client| HubProblem::MissingHub {
            name: client.hub.clone(),
            is_worker: client.is_worker,
            similar: similar_name(&client.hub, &hubs),
        });
        problems.collect()
    }
}

fn is_old(lock: &Lock, now: Time) -> bool {
    let since = lock.owner.as_ref().and_then(|owner| owner.since);
    lock.waiting_count > 0 && since.is_some_and(|since| now.since(since) > LOCK_AGE)
}

/// Returns the problems of workers and queues, the worst first. A short wait is normal, for example during a deploy.
fn work_problems(report: &HubReport, now: Time) -> Vec<HubProblem> {
    let mut problems: Vec<_> = report.harmful.iter().cloned().map(HubProblem::Harmful).collect();
    let mut unclaimed =
        report.unclaimed.iter().filter(|work| now.since(work.since) > UNCLAIMED_AGE);
    // A node that has not answered may have workers.
    let may_have_workers = !report.workers.is_empty() || !report.missing_nodes.is_empty();
    if may_have_workers {
        problems.extend(unclaimed.cloned().map(HubProblem::Unclaimed));
    } else if let Some(oldest) = unclaimed.next() {
        // All names wait for the same reason, so one line is enough.
        let waiting = report.backlog.iter().map(|backlog| backlog.waiting).sum();
        problems.push(HubProblem::NoWorker { waiting, since: oldest.since });
    }
    let refused = report.refused.iter().filter(|it| now.since(it.last_at) < RECENT);
    problems.extend(refused.cloned().map(HubProblem::Refused));
    let silent = report.workers.iter().filter(|it| it.is_silent);
    problems.extend(silent.map(|it| HubProblem::SilentWorker(it.name.clone())));
    problems.extend(report.overdue.iter().cloned().map(HubProblem::Overdue));
    let is_full = |it: &&Backlog| {
        it.slots_total > 0
            && it.slots_used >= it.slots_total
            && it.since.is_some_and(|since| now.since(since) > BUSY_AGE)
    };
    problems.extend(report.backlog.iter().filter(is_full).cloned().map(HubProblem::SlotsFull));
    let recent = &report.last_five_minutes;
    let (failed, ended) = (recent.failed, recent.ended() + recent.continued);
    if ended >= ENDED_MIN && failed * 100 > ended * FAILED_PERCENT {
        problems.push(HubProblem::ManyFailures { failed, ended });
    }
    problems.extend(report.missing_nodes.iter().copied().map(HubProblem::MissingNode));
    problems
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{ItemKind, LockParty, Point};

    fn report(slots_used: u64, completed: u64, failed: u64) -> HubReport {
        let backlog = |kind| Backlog {
            kind,
            waiting: 1,
            since: Some(Time(0)),
            slots_used,
            slots_total: 2,
            limited: 0,
        };
        let last_five_minutes = Point { completed, failed, ..Point::sum(0, [].iter()) };
        HubReport {
            backlog: ItemKind::ALL.map(backlog),
            last_five_minutes,
            workers: Default::default(),
            unclaimed: Default::default(),
            refused: Default::default(),
            overdue: Vec::new(),
            harmful: Vec::new(),
            limited: Default::default(),
            known_names: Vec::new(),
            rejected: Default::default(),
            missing_nodes: Default::default(),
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
            let owner = Some(LockParty {
                instance_id: "a".into(),
                since: Some(Time(0)),
                ..Default::default()
            });
            let lock =
                Lock { entity_id: "@a@b".into(), owner, waiting_count, ..Default::default() };
            assert_eq!(is_old(&lock, Time(minutes * MINUTE)), expected);
        }
    }
}
