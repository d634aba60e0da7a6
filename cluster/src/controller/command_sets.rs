//! Determines the newest [`COMMAND_SET`](crate::StateMachine::COMMAND_SET) that all nodes know.
//!
//! Each node reports its own set. When all members have reported, their lowest set is *confirmed*. It stays valid, because no
//! node may return to an older version after all nodes were upgraded.
//!
//! A member that is down cannot report, so the confirmed set stands in for its report. A restarted node has stored this set, and
//! a node that joins learns it from the reports of its peers. If nobody knows a confirmed set, as in a new cluster whose third
//! node is late, the baseline stands in: the set of the oldest version that may be a member.
//!
//! A node always uses the commands of the baseline, and an older node would apply them wrongly. So it refuses such a node.
//! That is not enough if an operator has skipped a release: a node of the baseline would pass the commands on to the older
//! one. So a node whose confirmed set is below the baseline exchanges only reports, until it can
//! [confirm the baseline](CommandSets::confirm_baseline).

use std::collections::BTreeMap;

use durahub_proto::peer::{Hello, NodeReport};
use parking_lot::Mutex;
use tokio::sync::watch;

const REMEDY: &str = "see docs/reference/upgrade-notes.md#upgrade-across-several-releases";

/// The command sets of the nodes, as far as this node knows them.
pub(crate) struct CommandSets {
    own: u32,
    baseline: u32,
    /// The last report of each other node since the start of this node.
    reported: Mutex<BTreeMap<u64, Reported>>,
    /// 0 if this node knows no confirmed set.
    confirmed: watch::Sender<u32>,
}

#[derive(Clone, Copy, Default)]
struct Reported {
    own: u32,
    confirmed: u32,
}

impl CommandSets {
    /// `stored` is the confirmed set from before the start of this node, or 0.
    pub(crate) fn new(own: u32, baseline: u32, stored: u32) -> Self {
        Self { own, baseline, reported: Mutex::default(), confirmed: watch::Sender::new(stored) }
    }

    pub(crate) fn confirmed(&self) -> u32 {
        *self.confirmed.borrow()
    }

    /// Returns a receiver of each change of the confirmed set.
    pub(crate) fn watch_confirmed(&self) -> watch::Receiver<u32> {
        self.confirmed.subscribe()
    }

    /// The set that this node shares with a member that has not reported.
    pub(crate) fn assumed(&self) -> u32 {
        self.confirmed().max(self.baseline).min(self.own)
    }

    pub(crate) fn own(&self) -> u32 {
        self.own
    }

    pub(crate) fn baseline(&self) -> u32 {
        self.baseline
    }

    pub(crate) fn record(&self, node: u64, report: &NodeReport) {
        let sets = Reported { own: report.command_set, confirmed: report.confirmed_command_set };
        let earlier = self.reported.lock().insert(node, sets);
        if sets.own < self.baseline && earlier.is_none_or(|it| it.own != sets.own) {
            tracing::error!(commit = report.commit, "{}", too_old(node));
        }
    }

    /// Whether [`CommandSets::check`] can judge a node without a report.
    pub(crate) fn knows(&self, node: u64) -> bool {
        self.baseline == 0 || self.reported.lock().contains_key(&node)
    }

    /// Returns the reason if this node must exchange nothing but reports with another one.
    pub(crate) fn check(&self, node: u64) -> Result<(), String> {
        if self.reported.lock().get(&node).is_some_and(|it| it.own < self.baseline) {
            return Err(too_old(node));
        }
        if self.has_skipped_release() {
            return Err(format!(
                "a node has skipped a release, and waits until no member runs an older version; {REMEDY}"
            ));
        }
        Ok(())
    }

    /// Like [`CommandSets::check`], for a node that connects. One of this version may always connect, because it needs
    /// reports, and checks its other calls itself.
    pub(crate) fn check_greeting(&self, hello: &Hello) -> Result<(), String> {
        if hello.command_set < self.own {
            return self.check(hello.node);
        }
        self.reported.lock().entry(hello.node).or_default().own = hello.command_set;
        Ok(())
    }

    fn has_skipped_release(&self) -> bool {
        (1..self.baseline).contains(&self.confirmed())
    }

    /// Lets a cluster that was upgraded with all nodes stopped go on while a member is down. Call this only after asking
    /// all `others` for their reports. If one of them still runs an older version, the operator must be able to roll back.
    pub(crate) fn confirm_baseline(&self, others: &[u64]) {
        let reported = self.reported.lock();
        let reports: Vec<_> = others.iter().filter_map(|node| reported.get(node)).collect();
        let is_majority = 2 * (reports.len() + 1) > others.len() + 1;
        if self.has_skipped_release() && is_majority && reports.iter().all(|it| it.own >= self.own)
        {
            self.confirm(self.baseline);
        }
    }

    /// Returns the newest set that all nodes know, and updates the confirmed set. `is_complete` says whether `others` has all
    /// other members.
    pub(crate) fn update_common(&self, others: &[u64], is_complete: bool) -> u32 {
        let reported = self.reported.lock();
        // A node that is refused counts as down.
        let reports = others.iter().filter_map(|node| reported.get(node));
        let reports: Vec<_> = reports.filter(|it| it.own >= self.baseline).collect();
        let lowest = reports.iter().map(|it| it.own).fold(self.own, u32::min);
        if !is_complete || reports.len() < others.len() {
            self.confirm(reports.iter().map(|it| it.confirmed).fold(self.confirmed(), u32::max));
            return lowest.min(self.assumed());
        }
        if !others.is_empty() {
            self.confirm(lowest);
        }
        lowest
    }

    fn confirm(&self, set: u32) {
        self.confirmed.send_if_modified(|confirmed| std::mem::replace(confirmed, set) != set);
    }
}

fn too_old(node: u64) -> String {
    format!(
        "node {node} is more than one release behind, and only successive releases work together; \
         roll the newer nodes back, or upgrade all nodes at once; {REMEDY}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node with set 5, whose baseline is set 4.
    fn node_with_stored(set: u32) -> CommandSets {
        CommandSets::new(5, 4, set)
    }

    /// Records a report of node 2 or 3. Returns the common and the confirmed set.
    fn report(sets: &CommandSets, node: u64, own: u32, confirmed: u32) -> (u32, u32) {
        let report =
            NodeReport { command_set: own, confirmed_command_set: confirmed, ..Default::default() };
        sets.record(node, &report);
        (sets.update_common(&[2, 3], true), sets.confirmed())
    }

    #[test]
    fn a_new_cluster_has_the_baseline_until_all_nodes_have_reported() {
        let sets = node_with_stored(0);
        assert_eq!(sets.update_common(&[], true), 5, "a single node");
        assert_eq!(sets.update_common(&[2, 3], true), 4);
        assert_eq!(report(&sets, 2, 6, 0), (4, 0));
        assert_eq!(sets.update_common(&[2], false), 4, "there may be further members");
        assert_eq!(report(&sets, 3, 5, 0), (5, 5));
    }

    #[test]
    fn a_joining_node_adopts_the_confirmed_set_of_a_peer() {
        assert_eq!(report(&node_with_stored(0), 2, 5, 5), (5, 5));
        assert_eq!(report(&node_with_stored(0), 2, 5, 4), (4, 4), "node 3 is not upgraded");
        assert_eq!(report(&node_with_stored(0), 2, 4, 0), (4, 0), "node 2 is too old to say");
    }

    #[test]
    fn the_stored_set_applies_to_a_node_until_this_node_reports() {
        let sets = node_with_stored(5);
        assert_eq!(report(&sets, 2, 4, 0), (4, 5), "a report has priority");
        assert_eq!(report(&sets, 2, 5, 0), (5, 5));
        assert_eq!(report(&sets, 3, 4, 0), (4, 4));
    }

    #[test]
    fn a_member_that_is_too_old_is_refused_and_does_not_stop_the_others() {
        let sets = node_with_stored(4);
        report(&sets, 2, 5, 0);
        assert_eq!(report(&sets, 3, 3, 0), (4, 4));
        assert_eq!([2, 3].map(|node| sets.check(node).is_ok()), [true, false]);
        assert_eq!(report(&sets, 3, 5, 0), (5, 5));
        assert_eq!(sets.check(3), Ok(()));
    }

    #[test]
    fn a_node_that_has_skipped_a_release_waits_while_its_commands_could_reach_an_older_one() {
        for (others, may_work) in [
            (&[][..], false),
            (&[3, 3], false),
            (&[4, 3], false),
            (&[5, 3], false),
            (&[4], false),
            (&[5], true),
            (&[4, 4], true),
            (&[5, 5], true),
        ] {
            let sets = node_with_stored(3);
            (2..).zip(others).for_each(|(node, set)| _ = report(&sets, node, *set, 0));
            sets.confirm_baseline(&[2, 3]);
            assert_eq!(sets.check(2).is_ok(), may_work, "{others:?}");
        }
    }
}
