//! Finds the Raft groups without a reachable leader, and the nodes that do not answer.
//!
//! The node requests a report from all other nodes. A group has a reachable leader only if the leader answers and has a
//! quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use durahub_proto::peer::{GroupReport, NodeReport};

use crate::controller::plan::CAUGHT_UP_LAG;
use crate::controller::reports::leader_report;
use crate::machine::GroupId;
use crate::node::NodeServices;

/// Time limit for the report of another node.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(400);

/// The Raft groups and nodes that one node cannot reach at the moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reachability {
    /// Raft groups that cannot accept commands now. Either this node cannot reach their leader, or the leader has lost
    /// its quorum.
    pub without_leader: BTreeSet<GroupId>,
    /// Other nodes that did not answer in time.
    pub silent: BTreeSet<u64>,
    /// Raft groups in which this node is a voter, but needs a snapshot or many entries before it can store new ones.
    pub far_behind: BTreeSet<GroupId>,
}

impl NodeServices {
    /// Requests a report from all other nodes and evaluates the answers.
    pub(super) async fn check_reachability(&self) -> Reachability {
        let known = self.metadata.read_stale_or_initial();
        let answers = self.reports.collect_from_others(&known, ANSWER_TIMEOUT, |_| Vec::new());
        let mut answers = answers.await;
        let others = known.other_members(self.identity.node).map(|node| node.node);
        let silent = others.filter(|node| !answers.contains_key(node)).collect();
        let own = self.reports.local();
        let far_behind = far_behind(&own, &answers);
        answers.insert(own.node, own);
        let without_leader = without_leader(self.identity.partitions, &answers);
        Reachability { without_leader, silent, far_behind }
    }
}

fn far_behind(own: &NodeReport, others: &BTreeMap<u64, NodeReport>) -> BTreeSet<GroupId> {
    let is_behind = |replica: &&GroupReport| {
        leader_report(replica.group, others).is_some_and(|(_, leader)| {
            let recent = leader.applied_index.and_then(|it| it.checked_sub(CAUGHT_UP_LAG));
            leader.voters.contains(&own.node)
                && replica.applied_index < recent.max(leader.purged_index)
        })
    };
    own.groups
        .iter()
        .filter(|it| !it.quarantined)
        .filter(is_behind)
        .map(|it| GroupId(it.group))
        .collect()
}

/// Returns the Raft groups that have no working leader. A working leader has sent a report and has a quorum. If two
/// nodes report that they lead the same group, the node with the higher term is the leader.
fn without_leader(partitions: u32, reports: &BTreeMap<u64, NodeReport>) -> BTreeSet<GroupId> {
    let has_leader =
        |group: &u32| leader_report(*group, reports).is_some_and(|(_, it)| !it.without_quorum);
    (0..=partitions).filter(|group| !has_leader(group)).map(GroupId).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leader_of_the_highest_term_must_have_a_quorum() {
        let leads = |node: u64, groups: &[(u32, u64, bool)]| {
            let report = |(group, term, without_quorum): &(u32, u64, bool)| GroupReport {
                group: *group,
                term: *term,
                leader: Some(node),
                without_quorum: *without_quorum,
                ..GroupReport::default()
            };
            let groups = groups.iter().map(report).collect();
            (node, NodeReport { node, groups, ..NodeReport::default() })
        };
        let mut reports = BTreeMap::from([
            // Node 1 reports that it leads the groups 0 and 1, but has no quorum. Node 2 reports that it leads group 0
            // in a later term.
            leads(1, &[(0, 2, true), (1, 4, true)]),
            leads(2, &[(0, 3, false)]),
            leads(3, &[(2, 1, false)]),
        ]);
        assert_eq!(without_leader(3, &reports), BTreeSet::from([1, 3].map(GroupId)));
        // Node 3 does not answer any more. Node 1 still reports node 3 as the leader of group 2.
        reports.remove(&3);
        reports.get_mut(&1).unwrap().groups.push(GroupReport {
            group: 2,
            term: 1,
            leader: Some(3),
            ..GroupReport::default()
        });
        assert_eq!(without_leader(3, &reports), BTreeSet::from([1, 2, 3].map(GroupId)));
    }
}
