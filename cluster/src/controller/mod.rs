//! Places the replicas and leaders of all Raft groups.
//!
//! The node that leads the metadata group runs the controller. In each round, the controller requests a report from
//! every node and plans one step ([`plan`]). Most steps change one group, and the leader of this group executes the
//! step. The controller stores nothing on disk.
//!
//! For a short time, two nodes may run a controller. They cannot harm each other: each request to change the members of
//! a group names the membership for which the change was planned. If the group has another membership now, its leader
//! rejects the request.
//!
//! - [`metadata_client`]: reads and changes the nodes and settings of the cluster;
//! - [`reports`]: collects reports of the nodes about their replicas;
//! - [`clock_skew`]: compares the clocks of the nodes;
//! - [`command_sets`]: determines which commands all nodes know; [`checked_transport`]: refuses nodes that are too old;
//! - [`slow_nodes`]: finds a node that is far slower than its peers;
//! - [`links`]: finds a bad link between two healthy nodes;
//! - [`plan`]: chooses the next step;
//! - [`replica_changes`]: requests and executes changes of members, replicas and leaders;
//! - [`divergence`]: compares the state of the replicas.

pub(crate) mod checked_transport;
pub(crate) mod clock_skew;
pub(crate) mod command_sets;
pub(crate) mod divergence;
mod links;
pub(crate) mod metadata_client;
pub(crate) mod plan;
pub(crate) mod replica_changes;
pub(crate) mod reports;
mod slow_nodes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use durahub_proto::peer::change_replicas::Change;
use durahub_proto::peer::{ChangeReplicas, GroupReport, Member, NodeReport, Replica, Voters};
use futures::future::join_all;
use tokio::time::Instant;

use crate::config::Options;
use crate::error::Error;
use crate::machine::GroupId;
use crate::metadata::command::{Bootstrap, MetadataCommand, SetState};
use crate::metadata::{MemberState, Metadata, NodeRecord, SettingsRecord};
use crate::peer::Method;
use crate::raft::leadership::Leadership;
use metadata_client::MetadataClient;
use plan::{
    ClusterView, GroupView, LocalReplica, NodeView, Step, leave_bad_link, leave_slow_node,
    next_step,
};
use replica_changes::ReplicaChanges;
use reports::{ReportCollector, leader_report};

/// Pause between two rounds of the controller when no step is necessary.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// Pause between two rounds of the controller after it has executed a step.
const BUSY_PAUSE: Duration = Duration::from_millis(50);
/// The controller waits this long after a leader transfer before it balances the leaders again. A new controller also
/// waits this long before it starts balancing.
const BALANCE_INTERVAL: Duration = Duration::from_millis(1500);
/// Time during which the planner does not repeat a step that failed or may have failed. Meanwhile, the planner can
/// choose other steps.
const RETRY_STEP_AFTER: Duration = Duration::from_secs(5);
/// The nodes notice at different moments that a peer has started or stopped. So a link must look bad for this time.
const BAD_LINK_TIME: Duration = Duration::from_secs(3);

/// Plans where replicas and leaders run, and starts the changes. The controller is only active on the node that leads
/// the metadata group.
pub(crate) struct Controller {
    /// Command that writes the first settings and nodes of a new cluster.
    bootstrap: Bootstrap,
    avoids_slow_nodes: bool,
    /// Only an archive of the logs needs a leader of the metadata group that reaches all nodes.
    avoids_bad_links: bool,
    metadata: Arc<MetadataClient>,
    reports: Arc<ReportCollector>,
    replica_changes: Arc<ReplicaChanges>,
}

struct ControllerState {
    last_transfer: Instant,
    /// Recent steps of the controller that failed or may have failed, with their times. For a few seconds, the planner
    /// does not choose them again.
    tried: Vec<(Step, Instant)>,
    /// Since when this node has a bad link.
    bad_link_since: Option<Instant>,
    /// The reports of the previous round.
    earlier_reports: BTreeMap<u64, NodeReport>,
}

impl Controller {
    /// Creates the controller. If the cluster is new, the controller writes the first settings and nodes to the
    /// metadata. `options` contains these settings and nodes.
    pub(crate) fn new(
        partitions: u32,
        options: &Options,
        metadata: Arc<MetadataClient>,
        reports: Arc<ReportCollector>,
        replica_changes: Arc<ReplicaChanges>,
    ) -> Self {
        let bootstrap = bootstrap_command(metadata.node_id, partitions, options);
        Self {
            bootstrap,
            avoids_slow_nodes: options.avoids_slow_nodes,
            avoids_bad_links: options.archives_logs,
            metadata,
            reports,
            replica_changes,
        }
    }

    /// Runs the controller whenever this node leads the metadata group.
    pub(crate) async fn run(self) {
        let mut leadership = self.metadata.leadership();
        loop {
            let is_leader = |now: &Leadership| matches!(now, Leadership::Leader { .. });
            if leadership.wait_for(is_leader).await.is_err() {
                return;
            }
            tracing::debug!("this node runs the controller of the cluster");
            let mut state = ControllerState {
                last_transfer: Instant::now(),
                tried: Vec::new(),
                bad_link_since: None,
                earlier_reports: BTreeMap::new(),
            };
            while is_leader(&leadership.borrow()) {
                let pause = match self.run_step(&mut state).await {
                    Ok(true) => BUSY_PAUSE,
                    Ok(false) => IDLE_INTERVAL,
                    Err(error) => {
                        tracing::debug!(%error, "a step of the controller failed");
                        IDLE_INTERVAL / 4
                    }
                };
                let _ = tokio::time::timeout(pause, leadership.changed()).await;
            }
        }
    }

    /// Plans one step and executes it. Returns false if no step is necessary now.
    async fn run_step(&self, state: &mut ControllerState) -> Result<bool, Error> {
        let metadata = self.metadata.read_stale();
        if metadata.settings.is_none() {
            let bootstrap = MetadataCommand::Bootstrap(self.bootstrap.clone());
            self.metadata.propose(bootstrap).await?;
            return Ok(true);
        }
        let reports = self.reports.collect(&metadata).await;
        let earlier_reports = std::mem::replace(&mut state.earlier_reports, reports.clone());
        state.tried.retain(|(_, tried)| tried.elapsed() < RETRY_STEP_AFTER);
        let tried = state.tried.iter().map(|(step, _)| step.clone()).collect();
        let mut view = ClusterView { tried, ..cluster_view(&metadata, &reports) };
        if let Some(slow) = self.find_slow_node(&reports) {
            view.mark_slow(slow);
            let transfers = leave_slow_node(&view, slow);
            if !transfers.is_empty() {
                return self.execute_steps(transfers, &view, state).await.map(|()| true);
            }
        }
        if self.avoids_bad_links {
            view.bad_links = links::nodes_with_bad_links(&reports);
        }
        if let Some(step) = self.step_for_bad_link(&view, state) {
            tracing::warn!(
                "this node has a broken or slow link to another one, so a third node continues the continuous backup"
            );
            return self.execute_steps(vec![step], &view, state).await.map(|()| true);
        }
        let Some(step) = next_step(&view) else { return Ok(false) };
        if let Step::HandOver { group, to } = step {
            let leader = step_leader(&step, &view);
            let only_balances = leader.is_some_and(|leader| view.nodes[&leader].may_lead());
            let is_too_early = state.last_transfer.elapsed() < BALANCE_INTERVAL
                || !reports.get(&to).is_some_and(|it| keeps_up(it, group, &earlier_reports));
            if only_balances && is_too_early {
                return Ok(false);
            }
            state.last_transfer = Instant::now();
        }
        self.execute_steps(vec![step], &view, state).await.map(|()| true)
    }

    fn step_for_bad_link(&self, view: &ClusterView, state: &mut ControllerState) -> Option<Step> {
        if !view.bad_links.contains(&self.metadata.node_id) {
            state.bad_link_since = None;
            return None;
        }
        let since = state.bad_link_since.get_or_insert_with(Instant::now);
        if since.elapsed() < BAD_LINK_TIME { None } else { leave_bad_link(view) }
    }

    fn find_slow_node(&self, reports: &BTreeMap<u64, NodeReport>) -> Option<u64> {
        let mut verdict = self.reports.slow_verdict.lock();
        match self.avoids_slow_nodes {
            true => verdict.judge(reports, Instant::now()),
            false => verdict.adopt(None, Instant::now()),
        }
        verdict.slow_node().map(|it| it.node)
    }

    /// Executes steps side by side, and returns the first error.
    async fn execute_steps(
        &self,
        steps: Vec<Step>,
        view: &ClusterView,
        state: &mut ControllerState,
    ) -> Result<(), Error> {
        let results =
            join_all(steps.iter().map(|step| self.execute_step(step.clone(), view))).await;
        for (step, result) in steps.into_iter().zip(&results) {
            // A successful answer only means that the leader transfer has started. The transfer may still fail.
            if result.is_err() || matches!(step, Step::HandOver { .. }) {
                state.tried.push((step, Instant::now()));
            }
        }
        results.into_iter().collect()
    }

    async fn execute_step(&self, step: Step, view: &ClusterView) -> Result<(), Error> {
        tracing::info!("the controller {step}");
        let leader = step_leader(&step, view).unwrap_or(self.metadata.node_id);
        let (group, change) = match step {
            Step::AddLearner { group, node, address } => {
                (group, Change::AddLearner(Member { node, address }))
            }
            Step::SetVoters { group, voters } => {
                (group, Change::SetVoters(Voters { nodes: voters.into_iter().collect() }))
            }
            Step::RemoveLearner { group, node } => (group, Change::RemoveLearner(node)),
            Step::Drop { group, node, begun } => {
                (group, Change::DropReplica(Replica { node, begun }))
            }
            Step::HandOver { group, to } => {
                let group = GroupId(group);
                return self.replica_changes.request_leader_transfer(group, leader, to).await;
            }
            Step::Remove { node } => {
                let state = MemberState::Removed.into();
                let removal = MetadataCommand::SetState(SetState { node, state });
                return self.metadata.propose(removal).await.map(drop);
            }
        };
        let planned_from = view.groups.get(&group).map_or(0, |group| group.membership_index);
        let request = ChangeReplicas { planned_from, change: Some(change) };
        let (group, method) = (GroupId(group), Method::ChangeReplicas);
        self.replica_changes.send_request(leader, group, method, &request).await
    }
}

/// Whether a node has applied all that the leader of a group had applied a round earlier.
///
/// A restarted node gets the missing log entries at once, but can need seconds to apply them. As a leader, it would serve no call
/// meanwhile.
fn keeps_up(node: &NodeReport, group: u32, earlier_reports: &BTreeMap<u64, NodeReport>) -> bool {
    let own = node.groups.iter().find(|own| own.group == group);
    own.zip(leader_report(group, earlier_reports))
        .is_some_and(|(own, (_, leader))| own.applied_index >= leader.applied_index)
}

/// Creates the command that writes the first settings and nodes of a new cluster.
fn bootstrap_command(node_id: u64, partitions: u32, options: &Options) -> Bootstrap {
    let settings = SettingsRecord { replication_factor: options.replication_factor, partitions };
    let this_node = BTreeMap::from([(node_id, options.peer_address.clone())]);
    let initial_members = &options.initial_members;
    let members = if initial_members.is_empty() { &this_node } else { initial_members };
    let record = |(node, address): (&u64, &String)| NodeRecord {
        node: *node,
        address: address.clone(),
        ..NodeRecord::default()
    };
    Bootstrap { settings: Some(settings), nodes: members.iter().map(record).collect() }
}

/// Returns the node that leads the Raft group of `step`. Returns `None` if the step changes no group, or if no known
/// node leads the group.
fn step_leader(step: &Step, view: &ClusterView) -> Option<u64> {
    match step {
        Step::AddLearner { group, .. }
        | Step::SetVoters { group, .. }
        | Step::RemoveLearner { group, .. }
        | Step::Drop { group, .. }
        | Step::HandOver { group, .. } => {
            view.groups.get(group)?.leader.filter(|leader| view.nodes.contains_key(leader))
        }
        Step::Remove { .. } => None,
    }
}

/// Builds the input of the planner from the metadata and the reports.
fn cluster_view(metadata: &Metadata, reports: &BTreeMap<u64, NodeReport>) -> ClusterView {
    let nodes = metadata.nodes.iter().map(|(id, node)| {
        let report = reports.get(id);
        let state = node.state_with(report);
        let is_short = report.is_some_and(|report| report.short);
        let (zone, address) = (node.zone.clone(), node.address.clone());
        let is_reachable = report.is_some();
        let is_disk_low = report.is_some_and(|report| report.disk_low);
        let serves_clients = report.is_some_and(|report| report.serves_clients);
        (
            *id,
            NodeView {
                zone,
                address,
                state,
                is_short,
                is_disk_low,
                is_reachable,
                serves_clients,
                is_slow: false,
                hands_over: report.is_some_and(|report| report.hands_over),
            },
        )
    });
    let settings = metadata.settings.clone().unwrap_or_default();
    let mut groups = BTreeMap::new();
    for id in 0..=settings.partitions {
        let replicas = reports.iter().filter_map(|(node, report)| {
            let own = report.groups.iter().find(|own| own.group == id)?;
            let replica = LocalReplica {
                begun: own.begun,
                is_catching_up: own.growing,
                is_quarantined: own.quarantined,
                is_damaged: own.damaged,
                has_damaged_rows: own.has_damaged_rows,
            };
            Some((*node, replica))
        });
        let group = leader_report(id, reports).map(group_view).unwrap_or_default();
        groups.insert(id, GroupView { replicas: replicas.collect(), ..group });
    }
    ClusterView {
        replication_factor: settings.replication_factor.max(1) as usize,
        nodes: nodes.collect(),
        groups,
        ..ClusterView::default()
    }
}

fn group_view((leader, report): (u64, &GroupReport)) -> GroupView {
    let last = report.last_index.unwrap_or(0);
    // A follower that needs a snapshot can lack gigabytes, however few entries it lacks. So its lag counts as unknown.
    let followers = report.followers.iter().filter(|it| it.matched_index >= report.purged_index);
    let lag = followers.filter_map(|follower| {
        follower.matched_index.map(|matched| (follower.node, last.saturating_sub(matched)))
    });
    GroupView {
        leader: Some(leader),
        voters: BTreeSet::from_iter(report.voters.iter().copied()),
        learners: BTreeSet::from_iter(report.learners.iter().copied()),
        membership_index: report.membership_index,
        joint_target: (!report.joint_target.is_empty())
            .then(|| BTreeSet::from_iter(report.joint_target.iter().copied())),
        lag: lag.collect(),
        replicas: BTreeMap::new(),
    }
}

#[cfg(test)]
mod tests {
    use durahub_proto::peer::FollowerReport;

    use super::*;

    #[test]
    fn a_follower_that_has_only_stored_the_entries_does_not_keep_up() {
        let report = |applied| {
            let (leader, last_index, applied_index) = (Some(1), Some(900), Some(applied));
            let group =
                GroupReport { group: 4, leader, last_index, applied_index, ..Default::default() };
            NodeReport { groups: vec![group], ..Default::default() }
        };
        let earlier = BTreeMap::from([(1, report(800))]);
        assert_eq!(
            [100, 799, 800].map(|it| keeps_up(&report(it), 4, &earlier)),
            [false, false, true]
        );
    }

    #[test]
    fn a_follower_that_needs_a_snapshot_has_no_known_lag() {
        let follower = |(node, matched)| FollowerReport { node, matched_index: Some(matched) };
        let report = GroupReport {
            last_index: Some(30),
            purged_index: Some(20),
            followers: [(2, 20), (3, 19)].map(follower).into(),
            ..GroupReport::default()
        };
        assert_eq!(group_view((1, &report)).lag, BTreeMap::from([(2, 10)]));
    }
}
