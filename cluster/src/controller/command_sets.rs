//! Determines the newest [`COMMAND_SET`](crate::StateMachine::COMMAND_SET) that all nodes know.
//!
//! Each node reports its own set. When all members have reported, their lowest set is *confirmed*. It stays valid, because no
//! node may return to an older version after all nodes were upgraded.
//!
//! A member that is down cannot report, so the confirmed set stands in for its report. A restarted node has stored this set, and
//! a node that joins learns it from the reports of its peers. If nobody knows a confirmed set, as in a new cluster whose third
//! node is late, the baseline stands in: the set of the oldest version that may be a member.

use std::collections::BTreeMap;

use durahub_proto::peer::NodeReport;
use parking_lot::Mutex;
use tokio::sync::watch;

/// The command sets of the nodes, as far as this node knows them.
pub(crate) struct CommandSets {
    own: u32,
    baseline: u32,
    /// The last report of each other node since the start of this node.
    reported: Mutex<BTreeMap<u64, Reported>>,
    /// 0 if this node knows no confirmed set.
    confirmed: watch::Sender<u32>,
}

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
        match self.confirmed() {
            0 => self.baseline,
            confirmed => confirmed.min(self.own),
        }
    }

    pub(crate) fn record(&self, node: u64, report: &NodeReport) {
        let sets = Reported { own: report.command_set, confirmed: report.confirmed_command_set };
        self.reported.lock().insert(node, sets);
    }

    /// Returns the newest set that all nodes know, and updates the confirmed set. `is_complete` says whether `others` has all
    /// other members.
    pub(crate) fn update_common(&self, others: &[u64], is_complete: bool) -> u32 {
        let reported = self.reported.lock();
        let reports: Vec<_> = others.iter().filter_map(|node| reported.get(node)).collect();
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
        let sets = node_with_stored(3);
        assert_eq!(report(&sets, 2, 2, 0), (2, 3), "a report has priority");
        assert_eq!(report(&sets, 2, 5, 0), (3, 3), "node 3 may be older than the baseline");
        assert_eq!(report(&sets, 3, 5, 0), (5, 5));
        assert_eq!(report(&sets, 3, 4, 0), (4, 4));
    }
}
