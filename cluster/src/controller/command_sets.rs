//! Determines the newest [`COMMAND_SET`](crate::StateMachine::COMMAND_SET) that all nodes know.
//!
//! A node that is down cannot report its command set. So each node stores the set that all nodes have confirmed. After
//! a restart, the stored set applies to each node that has not reported yet. The stored set stays valid, because no node
//! may return to an older version after all nodes were upgraded.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::metadata::Metadata;

/// The command sets of the other nodes, as far as this node knows them.
pub(crate) struct CommandSets {
    /// The last report of each other node since the start of this node.
    reported: Mutex<BTreeMap<u64, u32>>,
    /// The common set at the last time when all nodes had reported.
    confirmed: watch::Sender<u32>,
}

impl CommandSets {
    /// `stored` is the confirmed set from before the start of this node, or 0.
    pub(crate) fn new(stored: u32) -> Self {
        Self { reported: Mutex::default(), confirmed: watch::Sender::new(stored) }
    }

    /// Returns a receiver of each change of the confirmed set.
    pub(crate) fn watch_confirmed(&self) -> watch::Receiver<u32> {
        self.confirmed.subscribe()
    }

    /// Records the command sets that nodes have reported, by node id.
    pub(crate) fn record(&self, reports: impl Iterator<Item = (u64, u32)>) {
        self.reported.lock().extend(reports);
    }

    /// Returns the newest set that this node and `others` know, and confirms this set if all `others` have reported.
    pub(crate) fn update_common(&self, own: u32, others: &[u64], metadata: &Metadata) -> u32 {
        let reported = self.reported.lock();
        let confirmed = *self.confirmed.borrow();
        // The same release introduced start records and command set 1.
        let assumed = |node: &u64| confirmed.max(metadata.starts.contains_key(node).into());
        let known = |node: &u64| reported.get(node).copied().unwrap_or_else(|| assumed(node));
        let common = others.iter().map(known).fold(own, u32::min);
        let is_confirmed =
            !others.is_empty() && others.iter().all(|node| reported.contains_key(node));
        if is_confirmed && common != confirmed {
            self.confirmed.send_replace(common);
        }
        common
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::starts::StartRecord;

    #[test]
    fn new_commands_wait_until_all_nodes_have_reported_that_they_know_them() {
        let starts = BTreeMap::from([(5, StartRecord::default())]);
        let metadata = Metadata { starts, ..Metadata::default() };
        let common = |others: &[u64]| {
            let sets = CommandSets::new(0);
            sets.record([(1, 2), (2, 3), (3, 1)].into_iter());
            sets.update_common(2, others, &metadata)
        };
        assert_eq!(common(&[]), 2, "a single node");
        assert_eq!(common(&[1, 2]), 2);
        assert_eq!(common(&[1, 2, 3]), 1, "node 3 has an older version");
        assert_eq!(common(&[1, 4]), 0, "node 4 has not reported anything yet");
        assert_eq!(common(&[1, 5]), 1, "node 5 has only recorded its start");
    }

    #[test]
    fn the_stored_set_applies_to_a_node_until_this_node_reports() {
        let sets = CommandSets::new(4);
        let common_and_confirmed = |report: (u64, u32)| {
            sets.record([report].into_iter());
            let common = sets.update_common(5, &[2, 3], &Metadata::default());
            (common, *sets.watch_confirmed().borrow())
        };
        assert_eq!(common_and_confirmed((2, 3)), (3, 4), "a report has priority");
        assert_eq!(common_and_confirmed((2, 5)), (4, 4), "node 3 may not be upgraded yet");
        assert_eq!(common_and_confirmed((3, 5)), (5, 5));
        assert_eq!(common_and_confirmed((3, 4)), (4, 4));
    }
}
