//! Chooses the next step towards a balanced cluster. The functions are pure: their only input is a [`ClusterView`].
//!
//! The controller plans one step, executes it, and plans again from new reports. So each plan uses current data. The
//! planner ignores steps that failed recently, so that they do not block other steps.
//!
//! The planner returns the first possible step from this list:
//!
//! 1. Finish a change of voters that was interrupted.
//! 2. Move leaders away from nodes that are draining, leaving the cluster, slow, or short of disk or memory. The new leader
//!    must be on an active node with enough disk and memory. If there is no such node, the leader of a draining or
//!    leaving node may also move to an active node that is short of disk or memory. So may a leader with damaged rows.
//! 3. Add each node to the metadata group, at least as a learner.
//! 4. Give votes to replicas so that each partition has enough voters, in different zones and evenly on all nodes. Only
//!    replicas that have caught up get a vote. A node whose replica was damaged loses its vote. A running replica with
//!    damaged rows passes its vote to a new replica.
//! 5. Move a leader without a vote to a node with a vote.
//! 6. Remove learners that are not needed. Delete replicas on nodes that are not members of the group. Remove leaving
//!    nodes that are in no group any more.
//! 7. Create a replica if a partition has too few votes, or if one of its votes should move to another node. If no node
//!    can take the place of a replica with damaged rows, take its vote, so that its own node gets the new replica.
//! 8. Balance the leaders over the nodes.
//!
//! A partition normally has as many replicas as the replication factor. While a vote moves to another node, the
//! partition has one more replica.
//!
//! Some new replicas only improve the balance. The planner creates such a replica only while no other replica is
//! moving, because it must know the final distribution of the votes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::metadata::MemberState;

/// A replica counts as caught up if it lacks at most this number of log entries.
pub(crate) const CAUGHT_UP_LAG: u64 = 1_000;
/// Maximum number of new replicas that may catch up at the same time to replace missing voters. Replicas that only
/// improve the balance are created one at a time.
const MAX_CATCHING_UP: usize = 4;
/// Number of the metadata group. Every node has a replica of this group.
const METADATA: u32 = 0;

/// Input of the planner: the state of the cluster according to the metadata and the latest reports of the nodes.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterView {
    pub(crate) replication_factor: usize,
    pub(crate) nodes: BTreeMap<u64, NodeView>,
    pub(crate) groups: BTreeMap<u32, GroupView>,
    /// Steps of the controller that failed or may have failed in the last seconds. The planner does not choose these
    /// steps.
    pub(crate) tried: Vec<Step>,
    /// The nodes with a bad link. See [`super::links`].
    pub(crate) bad_links: BTreeSet<u64>,
}

#[derive(Clone, Debug)]
pub(crate) struct NodeView {
    pub(crate) zone: String,
    pub(crate) address: String,
    pub(crate) state: MemberState,
    /// True if the node is short of disk or memory. Such a node refuses commands that need more disk or memory.
    pub(crate) is_short: bool,
    /// True if the node refuses new instances for lack of disk space. Another leader may accept them.
    pub(crate) is_disk_low: bool,
    /// True if the node has answered the last request for a report.
    pub(crate) is_reachable: bool,
    /// True if the node has not closed its port for clients yet.
    pub(crate) serves_clients: bool,
    /// See [`super::slow_nodes`].
    pub(crate) is_slow: bool,
    /// True while a stopping node transfers all its leaders itself.
    pub(crate) hands_over: bool,
}

impl NodeView {
    /// Whether the node is suitable as a leader: it is active, and neither slow nor short of disk or memory.
    pub(crate) fn may_lead(&self) -> bool {
        self.may_get_replicas() && !self.is_disk_low && !self.is_slow
    }

    /// The other nodes may be low on disk space too, so that is no obstacle.
    fn may_get_replicas(&self) -> bool {
        self.state == MemberState::Active && !self.is_short
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct GroupView {
    pub(crate) leader: Option<u64>,
    pub(crate) voters: BTreeSet<u64>,
    pub(crate) learners: BTreeSet<u64>,
    /// Index of the log entry that contains the current members of the group.
    pub(crate) membership_index: u64,
    /// The new voters while a change of the voters is in progress. `None` if no change is in progress.
    pub(crate) joint_target: Option<BTreeSet<u64>>,
    /// Number of log entries that each member lacks compared to the leader, by node id. Members with an unknown log
    /// position are not in the map.
    pub(crate) lag: BTreeMap<u64, u64>,
    /// Replicas of the group on all nodes, by node id. The map also contains replicas on nodes that are not members of
    /// the group.
    pub(crate) replicas: BTreeMap<u64, LocalReplica>,
}

/// The replica of a group on one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LocalReplica {
    /// Number that distinguishes this replica from earlier replicas of the same group on the same node. `None` while
    /// the replica is being created or removed.
    pub(crate) begun: Option<u64>,
    /// True if the replica does not vote yet, because it still has to apply older log entries.
    pub(crate) is_catching_up: bool,
    /// True if the replica was stopped: its state differs from that of the other replicas, or its data is damaged.
    pub(crate) is_quarantined: bool,
    /// True if the stored data of the replica is damaged. Its node accepts a new replica, which replaces this one.
    pub(crate) is_damaged: bool,
    /// True if the replica runs and votes, but cannot read some of its cold rows.
    pub(crate) has_damaged_rows: bool,
}

impl GroupView {
    fn is_member(&self, node: u64) -> bool {
        let target = self.joint_target.as_ref().is_some_and(|target| target.contains(&node));
        self.voters.contains(&node) || self.learners.contains(&node) || target
    }

    fn is_damaged(&self, node: u64) -> bool {
        self.replicas.get(&node).is_some_and(|replica| replica.is_damaged)
    }

    fn has_damaged_rows(&self, node: u64) -> bool {
        self.replicas.get(&node).is_some_and(|replica| replica.has_damaged_rows)
    }

    /// Whether a running replica needs a new copy of the rows, and the leader can send one.
    fn needs_replacement(&self, node: u64) -> bool {
        self.has_damaged_rows(node) && self.leader.is_some_and(|it| !self.has_damaged_rows(it))
    }

    /// Whether the replica on `node` may get a vote.
    fn has_caught_up(&self, node: u64) -> bool {
        let cannot_vote = self.replicas.get(&node).is_some_and(|replica| {
            replica.is_catching_up || replica.is_quarantined || replica.has_damaged_rows
        });
        self.leader == Some(node) || (self.is_close_to_leader(node) && !cannot_vote)
    }

    fn is_close_to_leader(&self, node: u64) -> bool {
        self.leader == Some(node) || self.lag.get(&node).is_some_and(|lag| *lag <= CAUGHT_UP_LAG)
    }
}

/// A change of replicas, leaders or nodes that the controller can execute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    AddLearner { group: u32, node: u64, address: String },
    SetVoters { group: u32, voters: BTreeSet<u64> },
    RemoveLearner { group: u32, node: u64 },
    Drop { group: u32, node: u64, begun: u64 },
    HandOver { group: u32, to: u64 },
    Remove { node: u64 },
}

/// Describes the step for log messages, for example "creates a replica of partition 1 on node 2".
impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::AddLearner { group, node, .. } => {
                write!(f, "creates a replica of partition {group} on node {node}")
            }
            Step::SetVoters { group, voters } => {
                write!(f, "changes the voters of partition {group} to the nodes {voters:?}")
            }
            Step::RemoveLearner { group, node } => {
                write!(f, "removes the replica without a vote of partition {group} on node {node}")
            }
            Step::Drop { group, node, .. } => {
                write!(f, "deletes an old replica of partition {group} on node {node}")
            }
            Step::HandOver { group, to } => {
                write!(f, "transfers the leadership of partition {group} to node {to}")
            }
            Step::Remove { node } => write!(f, "removes node {node} from the cluster"),
        }
    }
}

impl ClusterView {
    /// A slow leader is still better than one that refuses work. So the mark needs another suitable node.
    pub(crate) fn mark_slow(&mut self, slow: u64) {
        if self.nodes.iter().any(|(id, node)| *id != slow && node.is_reachable && node.may_lead()) {
            self.nodes.entry(slow).and_modify(|node| node.is_slow = true);
        }
    }

    fn remaining_nodes(&self) -> impl Iterator<Item = (u64, &NodeView)> {
        let remains =
            |node: &NodeView| matches!(node.state, MemberState::Active | MemberState::Draining);
        self.nodes.iter().filter(move |(_, node)| remains(node)).map(|(id, node)| (*id, node))
    }

    fn remains(&self, node: u64) -> bool {
        self.remaining_nodes().any(|(id, _)| id == node)
    }

    fn is_reachable(&self, node: u64) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.is_reachable)
    }

    fn zone(&self, node: u64) -> &str {
        self.nodes.get(&node).map_or("", |node| &node.zone)
    }

    /// Whether the balance must not move a leader to the node `to`. The metadata would have to leave that node again, and a
    /// transfer between the two ends of a bad link would fail.
    fn has_bad_link_for(&self, (id, group): (u32, &GroupView), to: u64) -> bool {
        let leader_has_one = group.leader.is_some_and(|leader| self.bad_links.contains(&leader));
        self.bad_links.contains(&to) && (id == METADATA || leader_has_one)
    }

    fn is_untried(&self, step: &Step) -> bool {
        !self.tried.contains(step)
    }

    /// Number of partitions in which each node votes. Nodes that leave the cluster are not included. The metadata group
    /// does not count, because every node has a replica of it.
    fn votes(&self) -> BTreeMap<u64, usize> {
        let mut votes: BTreeMap<u64, usize> =
            self.remaining_nodes().map(|(id, _)| (id, 0)).collect();
        for voter in self.partitions().flat_map(|(_, group)| &group.voters) {
            votes.entry(*voter).and_modify(|count| *count += 1);
        }
        votes
    }

    fn partitions(&self) -> impl Iterator<Item = (u32, &GroupView)> {
        let partitions = self.groups.iter().filter(|(id, _)| **id != METADATA);
        partitions.map(|(id, group)| (*id, group))
    }

    /// Returns the learners of a partition. Learners on unreachable nodes and on nodes that leave the cluster are not
    /// included.
    fn learners<'a>(&'a self, group: &'a GroupView) -> impl Iterator<Item = u64> + 'a {
        group
            .learners
            .iter()
            .copied()
            .filter(|node| self.remains(*node) && self.is_reachable(*node))
    }

    /// The voters that need no successor.
    fn lasting_voters(&self, group: &GroupView) -> BTreeSet<u64> {
        let lasts = |voter: &u64| self.remains(*voter) && !group.needs_replacement(*voter);
        group.voters.iter().copied().filter(lasts).collect()
    }

    /// Total number of learners in all partitions. The metadata group does not count.
    fn learner_count(&self) -> usize {
        self.partitions().map(|(_, group)| self.learners(group).count()).sum()
    }

    fn target_votes(&self) -> usize {
        self.replication_factor.min(self.remaining_nodes().count())
    }
}

/// Returns the next step, or `None` if no step is necessary or possible. Groups without a leader are ignored.
pub(crate) fn next_step(view: &ClusterView) -> Option<Step> {
    let first = |plan: fn(&ClusterView, u32, &GroupView) -> Option<Step>| {
        let led = view.groups.iter().filter(|(_, group)| group.leader.is_some());
        led.filter_map(|(id, group)| plan(view, *id, group)).find(|step| view.is_untried(step))
    };
    first(finish_voter_change)
        .or_else(|| first(move_leader_off_node))
        .or_else(|| first(add_metadata_replica))
        .or_else(|| first(place_votes))
        .or_else(|| first(move_vote))
        .or_else(|| first(move_leader_without_vote))
        .or_else(|| first(remove_learner))
        .or_else(|| first(delete_extra_replica))
        .or_else(|| remove_node(view))
        .or_else(|| first(add_replica_for_missing_vote))
        .or_else(|| first(take_vote_from_damaged_rows))
        .or_else(|| first(add_replica_for_balance))
        .or_else(|| balance_leaders(view))
}

/// Returns the transfers of all leaders of a slow node. Each can take seconds, so they run at the same time.
pub(crate) fn leave_slow_node(view: &ClusterView, slow: u64) -> Vec<Step> {
    let (mut planned, mut steps) = (view.clone(), Vec::new());
    for (id, group) in view.groups.iter().filter(|(_, group)| group.leader == Some(slow)) {
        if let Some(step @ Step::HandOver { to, .. }) = move_leader_off_node(&planned, *id, group) {
            planned.groups.entry(*id).and_modify(|group| group.leader = Some(to));
            steps.push(step);
        }
    }
    steps
}

/// Moves the leader of the metadata group to a node without a bad link, if one can lead it.
pub(crate) fn leave_bad_link(view: &ClusterView) -> Option<Step> {
    let mut voters = suitable_voters(view, (METADATA, view.groups.get(&METADATA)?));
    let to = voters.find(|voter| !view.bad_links.contains(voter))?;
    Some(Step::HandOver { group: METADATA, to })
}

fn finish_voter_change(_: &ClusterView, id: u32, group: &GroupView) -> Option<Step> {
    let voters = group.joint_target.clone()?;
    Some(Step::SetVoters { group: id, voters })
}

fn add_metadata_replica(view: &ClusterView, id: u32, group: &GroupView) -> Option<Step> {
    let missing =
        view.remaining_nodes().find(|(node, info)| info.is_reachable && !group.is_member(*node))?;
    let (node, address) = (missing.0, missing.1.address.clone());
    (id == METADATA).then_some(Step::AddLearner { group: id, node, address })
}

/// Changes the voters of a group if their number is wrong, if one of them is on a node that leaves the cluster, or if the
/// data of one of them is damaged.
fn place_votes(view: &ClusterView, id: u32, group: &GroupView) -> Option<Step> {
    let target = view.target_votes();
    let is_damaged = |voter: &u64| group.is_damaged(*voter);
    let mut voters = view.lasting_voters(group);
    voters.retain(|voter| !is_damaged(voter));
    // A replica with damaged rows is better than none.
    let mut stopgaps =
        group.voters.iter().copied().filter(|it| view.remains(*it) && group.needs_replacement(*it));
    while voters.len() < target {
        match best_new_voter(view, group, &voters).or_else(|| stopgaps.next()) {
            Some(node) => voters.insert(node),
            // No other replica has caught up yet. So no other replica can get a vote now.
            None => break,
        };
    }
    while voters.len() > target {
        voters.remove(&worst_voter(view, group, &voters)?);
    }
    // If too few replicas have caught up to reach `target`, the new voter set is used only if it is larger than the
    // current one. Otherwise the current voters stay, except those with damaged replicas.
    if voters.len() < target && voters.len() <= group.voters.len() {
        voters = group.voters.iter().copied().filter(|voter| !is_damaged(voter)).collect();
    }
    // A new cluster of five has five voters everywhere. If it kept two that are down, the partition would stand still.
    let has_quorum = 2 * voters.iter().filter(|it| view.is_reachable(**it)).count() > voters.len();
    (voters != group.voters && has_quorum).then_some(Step::SetVoters { group: id, voters })
}

/// Turns one voter with damaged rows into a learner. Later steps delete it, and create a new replica on the same node.
///
/// Say that two of three replicas have damaged rows. Both still vote, and the group needs one of them. So the second one waits
/// until the first one is replaced.
fn take_vote_from_damaged_rows(view: &ClusterView, id: u32, group: &GroupView) -> Option<Step> {
    let may_get_replica =
        |voter: &u64| view.nodes.get(voter).is_some_and(NodeView::may_get_replicas);
    let damaged =
        *group.voters.iter().find(|it| group.needs_replacement(**it) && may_get_replica(it))?;
    let is_changing = !group.learners.is_empty() || group.voters.len() < view.target_votes();
    if is_changing || view.learner_count() >= MAX_CATCHING_UP {
        return None;
    }
    let mut voters = group.voters.clone();
    voters.remove(&damaged);
    let is_working = |voter: &&u64| {
        let is_active = view.nodes.get(voter).is_some_and(|it| it.state == MemberState::Active);
        let runs = group.replicas.get(voter).is_some_and(|replica| !replica.is_quarantined);
        is_active && runs && group.is_close_to_leader(**voter)
    };
    let has_quorum = 2 * voters.iter().filter(is_working).count() > group.voters.len();
    has_quorum.then_some(Step::SetVoters { group: id, voters })
}

/// Returns the best replica for a new vote. The replica must have caught up. The planner prefers the zone with the
/// fewest voters, and then the node with the fewest votes.
fn best_new_voter(view: &ClusterView, group: &GroupView, voters: &BTreeSet<u64>) -> Option<u64> {
    let votes = view.votes();
    group
        .learners
        .iter()
        .chain(&group.voters)
        .filter(|node| !voters.contains(node) && view.remains(**node) && view.is_reachable(**node))
        .filter(|node| group.has_caught_up(**node))
        .min_by_key(|node| (voters_in_zone(view, voters, **node), votes.get(node), **node))
        .copied()
}

/// Chooses the node for a new replica. The planner prefers the zone with the fewest voters, and then the node with the
/// fewest votes. A node is ignored if the creation of this replica has recently failed there.
fn add_replica(
    view: &ClusterView,
    id: u32,
    group: &GroupView,
    voters: &BTreeSet<u64>,
) -> Option<(u64, Step)> {
    let mut votes = view.votes();
    for node in view.partitions().flat_map(|(_, group)| view.learners(group)) {
        votes.entry(node).and_modify(|count| *count += 1);
    }
    let is_suitable = |node: &NodeView| node.may_get_replicas() && node.is_reachable;
    view.nodes
        .iter()
        .filter(|(node, info)| {
            is_suitable(info) && !group.is_member(**node) && !voters.contains(node)
        })
        .map(|(node, info)| {
            let (node, address) = (*node, info.address.clone());
            (node, Step::AddLearner { group: id, node, address })
        })
        .filter(|(_, step)| view.is_untried(step))
        .min_by_key(|(node, _)| {
            (voters_in_zone(view, voters, *node), votes.get(node).copied(), *node)
        })
}

/// Chooses the voter that loses its vote. The planner prefers the zone with the most voters, and then the node with the
/// most votes. The leader keeps its vote.
fn worst_voter(view: &ClusterView, group: &GroupView, voters: &BTreeSet<u64>) -> Option<u64> {
    let votes = view.votes();
    voters
        .iter()
        .filter(|voter| group.leader != Some(**voter))
        .max_by_key(|voter| (voters_in_zone(view, voters, **voter), votes.get(voter), **voter))
        .copied()
}

/// Returns the number of other voters in the zone of `node`, or 0 if the node has no zone.
fn voters_in_zone(view: &ClusterView, voters: &BTreeSet<u64>, node: u64) -> usize {
    let zone = view.zone(node);
    if zone.is_empty() {
        return 0;
    }
    voters.iter().filter(|voter| **voter != node && view.zone(**voter) == zone).count()
}

/// Finds the best voter to replace with the node `to`. Returns `None` if no replacement improves the balance.
///
/// The result is `(zone gain, load gain, node id of the voter)`. The zone gain has priority.
/// - Zone gain: the number of other voters in the voter's zone, minus the number in the zone of `to`.
/// - Load gain: the number of votes on the voter's node, minus the number on `to` after the move.
fn move_benefit(
    view: &ClusterView,
    id: u32,
    group: &GroupView,
    to: u64,
) -> Option<(usize, usize, u64)> {
    let votes = view.votes();
    let count = |node: u64| votes.get(&node).copied().unwrap_or(0);
    let benefits = group.voters.iter().filter(|from| view.remains(**from)).filter_map(|from| {
        let mut rest = group.voters.clone();
        rest.remove(from);
        let (old, new) = (voters_in_zone(view, &rest, *from), voters_in_zone(view, &rest, to));
        let better_zone = old.saturating_sub(new);
        // Every node has a replica of the metadata group. So the number of votes per node does not matter for this
        // group.
        let fewer_votes = match id {
            METADATA => 0,
            _ => count(*from).saturating_sub(count(to)).saturating_sub(1),
        };
        let is_better = (better_zone > 0 || fewer_votes > 0) && new <= old;
        is_better.then_some((better_zone, fewer_votes, *from))
    });
    benefits.max()
}

/// Moves one vote to a learner that has caught up, if this improves the distribution over zones and nodes.
fn move_vote(view: &ClusterView, id: u32, group: &GroupView) -> Option<Step> {
    let ready = view.learners(group).filter(|node| group.has_caught_up(*node));
    let benefits = ready.filter_map(|to| Some((move_benefit(view, id, group, to)?, to)));
    let ((.., from), to) = benefits.max_by_key(|((zone, fewer_votes, from), to)| {
        (*zone, *fewer_votes, *from, std::cmp::Reverse(*to))
    })?;
    let mut voters = group.voters.clone();
    voters.remove(&from);
    voters.insert(to);
    Some(Step::SetVoters { group: id, voters })
}

/// Removes a learner if its node leaves the cluster, or if the partition does not need this learner as a future voter.
fn remove_learner(view: &ClusterView, id: u32, group: &GroupView) -> Option<Step> {
    let remaining_votes = view.lasting_voters(group).len();
    // Each missing vote needs one learner. So the planner keeps as many learners as votes are missing.
    let mut missing = view.target_votes().saturating_sub(remaining_votes);
    let mut is_wanted = |node: u64| {
        let is_short = view.nodes.get(&node).is_some_and(|node| node.is_short);
        // A learner without a working replica is removed from the group. A later step can add the learner again.
        if group.replicas.get(&node).is_none_or(|it| it.is_quarantined || it.has_damaged_rows) {
            return false;
        }
        if missing > 0 && (!is_short || group.has_caught_up(node)) {
            missing -= 1;
            return true;
        }
        !is_short && move_benefit(view, id, group, node).is_some()
    };
    let is_removable =
        |node: &u64| (id != METADATA || group.is_damaged(*node)) && view.is_reachable(*node);
    let mut others = group.learners.iter().filter(|node| group.leader != Some(**node));
    let node =
        *others.find(|node| !view.remains(**node) || (is_removable(node) && !is_wanted(**node)))?;
    Some(Step::RemoveLearner { group: id, node })
}

/// Deletes a replica on a node that is not a member of the Raft group.
fn delete_extra_replica(view: &ClusterView, id: u32, group: &GroupView) -> Option<Step> {
    let is_extra =
        |node: &u64| view.remains(*node) && view.is_reachable(*node) && !group.is_member(*node);
    let replicas = group.replicas.iter().filter(|(node, _)| id != METADATA && is_extra(node));
    let mut steps = replicas.filter_map(|(node, replica)| {
        Some(Step::Drop { group: id, node: *node, begun: replica.begun? })
    });
    steps.find(|step| view.is_untried(step))
}

/// Creates a replica if a partition has too few votes. Votes that need a successor do not count.
fn add_replica_for_missing_vote(view: &ClusterView, id: u32, group: &GroupView) -> Option<Step> {
    if id == METADATA {
        return None;
    }
    let mut voters = view.lasting_voters(group);
    voters.extend(view.learners(group));
    if voters.len() >= view.target_votes() || view.learner_count() >= MAX_CATCHING_UP {
        return None;
    }
    add_replica(view, id, group, &voters).map(|(_, step)| step)
}

/// Creates a replica so that a vote can later move to it and the votes are distributed more evenly. The planner chooses
/// this step only while no other replica is moving.
fn add_replica_for_balance(view: &ClusterView, id: u32, group: &GroupView) -> Option<Step> {
    if id == METADATA || view.learner_count() > 0 {
        return None;
    }
    if group.voters.len() != view.target_votes() {
        return None;
    }
    let candidates = group.voters.iter().filter_map(|from| {
        let mut rest = group.voters.clone();
        rest.remove(from);
        let (to, step) = add_replica(view, id, group, &rest)?;
        let (zone, fewer_votes, _) = move_benefit(view, id, group, to)?;
        Some(((zone, fewer_votes, std::cmp::Reverse(to)), step))
    });
    candidates.max_by_key(|(benefit, _)| *benefit).map(|(_, step)| step)
}

/// Removes a leaving node from the cluster when it is no longer a member of any Raft group, and has no clients.
fn remove_node(view: &ClusterView) -> Option<Step> {
    // Only a leader reports the members of its group. Without a leader, the group may still need the vote of the node.
    let is_member_anywhere = |node: u64| {
        view.groups.values().any(|group| group.leader.is_none() || group.is_member(node))
    };
    let leaving = view.nodes.iter().filter(|(_, node)| node.state == MemberState::Leaving);
    let removable = leaving.filter(|(id, node)| !node.serves_clients && !is_member_anywhere(**id));
    removable.map(|(node, _)| Step::Remove { node: *node }).find(|step| view.is_untried(step))
}

/// Returns the voters that can lead the group now. They are reachable and have caught up, and `is_suitable` accepts
/// their nodes. Voters to which a leader transfer has recently failed are excluded.
fn eligible_leaders<'a>(
    view: &'a ClusterView,
    (id, group): (u32, &'a GroupView),
    is_suitable: fn(&NodeView) -> bool,
) -> impl Iterator<Item = u64> + 'a {
    group.voters.iter().copied().filter(move |voter| {
        view.nodes.get(voter).is_some_and(is_suitable)
            && view.is_reachable(*voter)
            && group.has_caught_up(*voter)
            && view.is_untried(&Step::HandOver { group: id, to: *voter })
    })
}

/// Returns the voters that can lead the group now and are on suitable nodes: active, and not short of disk or memory.
fn suitable_voters<'a>(
    view: &'a ClusterView,
    led: (u32, &'a GroupView),
) -> impl Iterator<Item = u64> + 'a {
    eligible_leaders(view, led, NodeView::may_lead)
}

/// Moves the leader of a group to the suitable node that leads the fewest groups. If `must_leave` is true and no node
/// is suitable, the leader may move to a node that is short of disk or memory.
fn replacement_leader(
    view: &ClusterView,
    (id, group): (u32, &GroupView),
    must_leave: bool,
) -> Option<Step> {
    let leader_counts = leader_counts(view);
    let fewest = |to: &u64| (leader_counts.get(to).copied().unwrap_or(0), *to);
    let others = |is_suitable| {
        eligible_leaders(view, (id, group), is_suitable).filter(|to| group.leader != Some(*to))
    };
    let to = others(NodeView::may_lead).min_by_key(fewest).or_else(|| {
        let is_active = |node: &NodeView| node.state == MemberState::Active;
        if must_leave { others(is_active).min_by_key(fewest) } else { None }
    })?;
    Some(Step::HandOver { group: id, to })
}

/// Returns the number of groups that each node leads. Nodes that lead no group are included if they are suitable as
/// leaders.
fn leader_counts(view: &ClusterView) -> BTreeMap<u64, usize> {
    let suitable = view.nodes.iter().filter(|(_, node)| node.may_lead());
    let mut leader_counts: BTreeMap<u64, usize> = suitable.map(|(id, _)| (*id, 0)).collect();
    for leader in view.groups.values().filter_map(|group| group.leader) {
        *leader_counts.entry(leader).or_default() += 1;
    }
    leader_counts
}

fn move_leader_off_node(view: &ClusterView, id: u32, group: &GroupView) -> Option<Step> {
    let leader = view.nodes.get(&group.leader?);
    let has_damaged_rows = group.has_damaged_rows(group.leader?);
    if leader.is_some_and(NodeView::may_lead) && !has_damaged_rows {
        return None;
    }
    // The stopping node has shared its leaders evenly. A second plan for one of them would spoil that.
    if leader.is_some_and(|node| node.hands_over) {
        return None;
    }
    let is_inactive = leader.is_none_or(|node| node.state != MemberState::Active);
    replacement_leader(view, (id, group), is_inactive || has_damaged_rows)
}

/// Moves the leader of a group from a node without a vote to a node with a vote. Raft allows a leader without a vote,
/// but the replica of this leader does not count for the quorum.
fn move_leader_without_vote(view: &ClusterView, id: u32, group: &GroupView) -> Option<Step> {
    if group.voters.contains(&group.leader?) {
        return None;
    }
    replacement_leader(view, (id, group), true)
}

/// Balances the leaders: moves one leader from a node with many leaders to another node. The other node must lead at
/// least two groups fewer.
///
/// A leader can only move to a node that has a vote in the same group. So a direct move may be impossible. Then several
/// leaders move, each to the next node of a chain. The last node of the chain receives its leader first, so that no
/// node leads too many groups in the meantime.
fn balance_leaders(view: &ClusterView) -> Option<Step> {
    let leader_counts = leader_counts(view);
    let mut by_leaders: Vec<(u64, usize)> =
        leader_counts.iter().map(|(node, count)| (*node, *count)).collect();
    by_leaders.sort_by_key(|(node, count)| (std::cmp::Reverse(*count), *node));
    by_leaders.iter().find_map(|(from, highest)| {
        let mut visited = BTreeSet::from([*from]);
        let mut reached = vec![*from];
        while !reached.is_empty() {
            let led = view
                .groups
                .iter()
                .filter(|(_, group)| group.leader.is_some_and(|leader| reached.contains(&leader)))
                .filter(|(_, group)| !may_send_snapshot(view, group));
            let next: Vec<(u64, u32)> = led
                .flat_map(|(id, group)| suitable_voters(view, (*id, group)).map(|to| (to, *id)))
                .filter(|(to, _)| !visited.contains(to))
                .filter(|(to, id)| !view.has_bad_link_for((*id, &view.groups[id]), *to))
                .collect();
            let with_fewer =
                next.iter().filter_map(|(to, id)| Some((leader_counts.get(to)?, to, id)));
            if let Some((_, to, group)) =
                with_fewer.filter(|(count, ..)| *count + 1 < *highest).min()
            {
                return Some(Step::HandOver { group: *group, to: *to });
            }
            reached = next.into_iter().map(|(to, _)| to).collect();
            visited.extend(&reached);
        }
        None
    })
}

/// Whether a reachable follower is far behind. Another leader would have to begin its snapshot again.
fn may_send_snapshot(view: &ClusterView, group: &GroupView) -> bool {
    let is_reachable = |node: &&u64| view.nodes.get(node).is_some_and(|it| it.is_reachable);
    let mut followers = group.voters.union(&group.learners).filter(is_reachable);
    followers.any(|node| group.lag.get(node).is_none_or(|lag| *lag > CAUGHT_UP_LAG))
}

#[cfg(test)]
mod tests;
