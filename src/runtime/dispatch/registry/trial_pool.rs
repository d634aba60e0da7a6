//! Decides how many [suspects](crate::dispatch::queue::suspects) a worker gets at the same time. The gateway does this,
//! because the leaders on all nodes send items to the worker.
//!
//! A worker gets one suspect at a time, so that its loss names the item. That is too slow for hundreds of suspects. Then the
//! number grows while the worker survives. The next worker has a new pool, and begins with one suspect again.

use std::collections::BTreeMap;
use std::time::Duration;

use durahub_proto::peer::{TrialGrant, TrialReport};

use super::credit_pool::LeaderNode;
use crate::dispatch::queue::{FEW_SUSPECTS, Uptime};

/// With many suspects, the number of trials doubles at this interval.
const DOUBLING_TIME: Duration = Duration::from_secs(10);
/// Each trial that the worker has survived allows at most this many more.
const TRIALS_PER_PASS: u32 = 4;
/// After this time without a suspect, the worker gets one at a time again.
const QUIET_TIME: Duration = Duration::from_secs(300);

#[derive(Default)]
struct LeaderTrials {
    wanted: TrialReport,
    granted: u32,
    /// Number of the last grant. The leaders take turns.
    last_grant: u64,
}

/// A period with many suspects.
struct Growth {
    began: Uptime,
    last_used: Uptime,
    passed: u32,
}

/// The trials of one worker stream.
#[derive(Default)]
pub(crate) struct TrialPool {
    by_leader: BTreeMap<LeaderNode, LeaderTrials>,
    growth: Option<Growth>,
    grants: u64,
}

impl TrialPool {
    pub(crate) fn granted(&self) -> u32 {
        self.by_leader.values().map(|it| it.granted).sum()
    }

    /// Stores the report of a leader, or forgets a lost leader. Returns the trials that can begin now.
    pub(crate) fn update(
        &mut self,
        node: LeaderNode,
        report: Option<TrialReport>,
        uptime: Uptime,
    ) -> BTreeMap<LeaderNode, TrialGrant> {
        match report {
            Some(report) => {
                let leader = self.by_leader.entry(node).or_default();
                leader.granted = leader.granted.saturating_sub(report.returned);
                leader.wanted = report;
            }
            None => drop(self.by_leader.remove(&node)),
        }
        let size = self.update_size(report.map_or(0, |it| it.passed), uptime);
        let mut grants = BTreeMap::<_, TrialGrant>::new();
        while self.granted() < size
            && let Some((node, is_for_culprit)) = self.grant_next()
        {
            let count = grants.get(&node).map_or(0, |it| it.count) + 1;
            grants.insert(
                node,
                TrialGrant { count, is_one_by_one: self.growth.is_none(), is_for_culprit },
            );
        }
        grants
    }

    /// Returns how many trials the worker may have.
    fn update_size(&mut self, passed: u32, uptime: Uptime) -> u32 {
        let suspects: usize = self.by_leader.values().map(|it| it.wanted.suspects as usize).sum();
        self.growth.take_if(|it| uptime.since(it.last_used) > QUIET_TIME);
        if suspects > FEW_SUSPECTS {
            self.growth.get_or_insert(Growth { began: uptime, last_used: uptime, passed: 0 });
        }
        let Some(growth) = &mut self.growth else { return 1 };
        if suspects > 0 {
            growth.last_used = uptime;
        }
        growth.passed = growth.passed.saturating_add(passed);
        let by_time = 1 << (uptime.since(growth.began).as_secs() / DOUBLING_TIME.as_secs()).min(16);
        growth.passed.saturating_mul(TRIALS_PER_PASS).clamp(1, by_time)
    }

    /// Grants one trial. Returns the leader, and whether the trial is for a culprit.
    fn grant_next(&mut self) -> Option<(LeaderNode, bool)> {
        // A culprit will probably end the worker. No item should be lost a further time with it.
        let is_for_culprit = self
            .by_leader
            .values()
            .all(|it| it.granted == 0 && it.wanted.suspects == 0 && !it.wanted.runs_lost_items);
        let waiting = self
            .by_leader
            .iter_mut()
            .filter(|(_, it)| it.wanted.suspects > 0 || is_for_culprit && it.wanted.has_culprit);
        let (node, leader) = waiting.min_by_key(|(_, it)| it.last_grant)?;
        self.grants += 1;
        (leader.granted, leader.last_grant) = (leader.granted + 1, self.grants);
        leader.wanted.suspects = leader.wanted.suspects.saturating_sub(1);
        Some((*node, is_for_culprit))
    }
}
