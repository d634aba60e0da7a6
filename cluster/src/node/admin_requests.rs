//! Answers the requests of operators: the status of the cluster, changes of its nodes and leaders, and backups.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use durahub_proto::peer::{
    AddNodeRequest, BackupHeader, GroupStatus, NodeReport, NodeStatus, ReplicaStatus, SlowNode,
    StatusResponse,
};
use tokio::time::Instant;

use crate::admin::{AdminError, AdminService};
use crate::backup::capture::Capture;
use crate::backup::{BackupStream, silent_nodes};
use crate::controller::reports::leader_report;
use crate::error::Error;
use crate::machine::GroupId;
use crate::metadata::archive::ArchiveRecord;
use crate::metadata::command::{MetadataCommand, MetadataReply, SetState};
use crate::metadata::{MemberState, Metadata, NodeRecord};
use crate::node::NodeServices;
use crate::node::formats::wait_reason;
use crate::peer::{Call, Method};

/// Time limit for a leader transfer that an operator has requested. It includes repeated attempts.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause between two attempts to transfer the leadership of a Raft group.
pub(crate) const TRANSFER_RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Maximum time that a drain waits for the registration of its node.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a request collects the reports again if a leader reports no quorum. The cause may be just one late
/// heartbeat.
const QUORUM_RETRIES: usize = 2;
/// Pause before a request collects the reports again. A leader sends a heartbeat every 250 ms.
const QUORUM_RETRY_PAUSE: Duration = Duration::from_millis(300);

impl NodeServices {
    async fn propose(&self, command: MetadataCommand) -> Result<u64, AdminError> {
        let MetadataReply { node, refused } =
            self.metadata.propose(command).await.map_err(unavailable)?;
        if refused.is_empty() { Ok(node) } else { Err(AdminError::Refused(refused)) }
    }

    async fn set_state(&self, node: u64, state: MemberState) -> Result<(), AdminError> {
        let state = state.into();
        self.propose(MetadataCommand::SetState(SetState { node, state })).await.map(drop)
    }

    /// Waits while a node registers its start, because the registration would end an earlier drain.
    async fn wait_for_registration(&self, node: u64) -> Result<(), AdminError> {
        let deadline = Instant::now() + REGISTRATION_TIMEOUT;
        let mut is_registering = false;
        loop {
            let reports = self.reports.collect(&self.metadata.read_stale_or_initial()).await;
            // A node that does not answer in time may still be registering, so its last report counts.
            is_registering = reports.get(&node).map_or(is_registering, |report| report.registering);
            if !is_registering {
                return Ok(());
            }
            if Instant::now() >= deadline {
                let text = format!("node {node} is still starting: try again when it is ready");
                return Err(AdminError::Unavailable(text));
            }
            tokio::time::sleep(TRANSFER_RETRY_PAUSE).await;
        }
    }

    /// Collects reports in which a late heartbeat does not look like a lost quorum.
    async fn settled_reports(&self, metadata: &Metadata) -> BTreeMap<u64, NodeReport> {
        let mut reports = self.reports.collect(metadata).await;
        for _ in 0..QUORUM_RETRIES {
            let led = |group| leader_report(group, &reports);
            if (0..=self.identity.partitions).filter_map(led).all(|(_, it)| !it.without_quorum) {
                break;
            }
            tokio::time::sleep(QUORUM_RETRY_PAUSE).await;
            reports = self.reports.collect(metadata).await;
        }
        reports
    }

    /// Refuses the removal of a node if the cluster would lose data or a quorum.
    async fn check_removal(&self, node: u64) -> Result<(), AdminError> {
        let metadata = self.metadata.read_stale();
        let reports = self.reports.collect(&metadata).await;
        removal_obstacle(node, &metadata, &reports)
            .map_or(Ok(()), |it| Err(AdminError::Refused(it)))
    }
}

#[tonic::async_trait]
impl AdminService for NodeServices {
    async fn status(&self) -> Result<StatusResponse, AdminError> {
        let mut metadata = self.metadata.read_stale_or_initial();
        let reports = self.settled_reports(&metadata).await;
        let (own_id, is_removed) = (self.identity.node, self.removal.is_removed());
        if is_removed && let Some(own) = metadata.nodes.get_mut(&own_id) {
            own.state = MemberState::Removed.into();
        }
        let settings = metadata.settings.clone().unwrap_or_default();
        let groups: Vec<GroupStatus> =
            (0..=self.identity.partitions).map(|group| group_status(group, &reports)).collect();
        // Removed nodes are hidden. But a removed node lists itself, to show the operator why it serves no clients.
        let is_listed =
            |node: &&NodeRecord| node.state() != MemberState::Removed || node.node == own_id;
        let listed = metadata.nodes.values().filter(is_listed);
        let status = |node: &NodeRecord| {
            let mut status = node_status(node, &reports, &groups, self.reports.slow_node());
            if node.is_member() && node.node != own_id {
                status.wait_reason = wait_reason(&self.reports, node.node).unwrap_or_default();
            }
            status
        };
        let nodes = listed.map(status).collect();
        Ok(StatusResponse {
            cluster: self.identity.cluster.clone(),
            node: own_id,
            partitions: self.identity.partitions,
            replication_factor: settings.replication_factor,
            nodes,
            continuous_backup: leader_report(0, &reports)
                .and_then(|(node, _)| reports[&node].continuous_backup),
            outdated: is_removed || groups[0].leader.is_none(),
            groups,
        })
    }

    async fn add_node(&self, request: AddNodeRequest) -> Result<u64, AdminError> {
        let AddNodeRequest { node, address, zone } = request;
        let record = NodeRecord { node, address, zone, ..NodeRecord::default() };
        self.propose(MetadataCommand::ReserveId(record)).await
    }

    async fn remove_node(&self, node: u64) -> Result<(), AdminError> {
        self.check_removal(node).await?;
        self.set_state(node, MemberState::Leaving).await
    }

    /// Transfers the leadership of a Raft group to the node `to`, and waits until that node reports that it leads.
    async fn transfer_leader(&self, group: u32, to: u64) -> Result<(), AdminError> {
        if group > self.identity.partitions {
            let text = format!(
                "there is no partition {group}: the partitions are 0 to {}",
                self.identity.partitions
            );
            return Err(AdminError::Refused(text));
        }
        let deadline = Instant::now() + TRANSFER_TIMEOUT;
        let mut last_error = AdminError::Unavailable(format!("partition {group} has no leader"));
        while Instant::now() < deadline {
            let reports = self.reports.collect(&self.metadata.read_stale()).await;
            match leader_report(group, &reports) {
                Some((leader, _)) if leader == to => return Ok(()),
                Some((_, report)) if !report.voters.contains(&to) => {
                    let text = format!(
                        "node {to} has no vote in partition {group}: choose one of the nodes {:?}",
                        report.voters
                    );
                    return Err(AdminError::Refused(text));
                }
                Some((leader, _)) => {
                    let group = GroupId(group);
                    let request = self.replica_changes.request_leader_transfer(group, leader, to);
                    last_error = match request.await {
                        Ok(()) => AdminError::Unavailable(format!("node {to} does not lead yet")),
                        Err(error) => unavailable(error),
                    };
                }
                None => {}
            }
            tokio::time::sleep(TRANSFER_RETRY_PAUSE).await;
        }
        Err(last_error)
    }

    async fn drain(&self, node: u64, undo: bool) -> Result<(), AdminError> {
        if undo {
            return self.set_state(node, MemberState::Active).await;
        }
        self.wait_for_registration(node).await?;
        self.set_state(node, MemberState::Draining).await
    }

    async fn backup(&self, without_quorum: bool) -> Result<BackupStream, AdminError> {
        let mut silent_nodes = Vec::new();
        let mut backup = if without_quorum {
            let metadata = self.metadata.read_stale_or_initial();
            let reports = self.settled_reports(&metadata).await;
            let others = metadata.other_members(self.identity.node);
            silent_nodes.extend(others.map(|it| it.node).filter(|id| !reports.contains_key(id)));
            Capture::from_remaining_replicas(&self.groups, &reports).await?
        } else {
            let backup = Capture::at_one_moment(&self.groups).await;
            silent_nodes::explain(backup, &self.metadata, &self.reports).await?
        };
        let (cluster, origin) = (self.identity.cluster.clone(), self.origin());
        let public_keys = self.backup_keys.clone();
        backup.header =
            BackupHeader { cluster, origin, silent_nodes, public_keys, ..backup.header };
        Ok(backup)
    }

    async fn compact(&self, node: u64) -> Result<(), AdminError> {
        if node == self.identity.node {
            self.reports.store.lock().compaction_requests += 1;
            return Ok(());
        }
        let metadata = self.metadata.read_stale();
        if !metadata.nodes.get(&node).is_some_and(NodeRecord::is_member) {
            let text = format!("node {node} is not a member: see `durahub cluster status`");
            return Err(AdminError::Refused(text));
        }
        if !self.reports.collect(&metadata).await.contains_key(&node) {
            return Err(AdminError::Refused(format!(
                "node {node} does not answer: start the node"
            )));
        }
        let call =
            Call { group: GroupId::METADATA, method: Method::Compact, payload: Bytes::new() };
        let answer = self.metadata.call(node, call, TRANSFER_TIMEOUT).await;
        answer.map(drop).map_err(|error| AdminError::Unavailable(error.to_string()))
    }

    fn origin(&self) -> u64 {
        // Until the application has recorded a number, this rule of older versions applies. Its result changes when a node with a
        // lower id registers.
        let of_first_node = || self.metadata.read_stale().incarnations().next();
        let recorded = self.groups[0].read_stale(ArchiveRecord::read).origin();
        recorded.or_else(of_first_node).unwrap_or(self.identity.incarnation)
    }
}

fn unavailable(error: Error) -> AdminError {
    AdminError::Unavailable(error.to_string())
}

fn node_status(
    node: &NodeRecord,
    reports: &BTreeMap<u64, NodeReport>,
    groups: &[GroupStatus],
    slow: Option<SlowNode>,
) -> NodeStatus {
    let report = reports.get(&node.node);
    let votes = |group: &&GroupStatus| {
        group.replicas.iter().any(|replica| replica.node == node.node && replica.voter)
    };
    NodeStatus {
        node: node.node,
        address: node.address.clone(),
        zone: node.zone.clone(),
        state: node.state_with(report).into(),
        reachable: report.is_some(),
        version: report.map(|report| report.version.clone()).unwrap_or_default(),
        store_bytes: report.map_or(0, |report| report.store_bytes),
        commit: report.map(|report| report.commit.clone()).unwrap_or_default(),
        row_bytes: report.map_or(0, |report| report.row_bytes),
        compacting: report.is_some_and(|report| report.compacting),
        compaction_obstacle: report.map(|it| it.compaction_obstacle.clone()).unwrap_or_default(),
        compaction_failure: report.map(|it| it.compaction_failure.clone()).unwrap_or_default(),
        slow_reason: slow.filter(|it| it.node == node.node).map(|it| it.reason).unwrap_or_default(),
        leads: groups.iter().filter(|group| group.leader == Some(node.node)).count() as u32,
        votes_in: groups.iter().filter(votes).count() as u32,
        holds: report.map_or(0, |report| report.groups.len() as u32),
        wait_reason: String::new(),
    }
}

/// Returns the reason why a member of the cluster cannot be removed now.
fn removal_obstacle(
    node: u64,
    metadata: &Metadata,
    reports: &BTreeMap<u64, NodeReport>,
) -> Option<String> {
    let members = metadata
        .nodes
        .values()
        .filter(|node| matches!(node.state(), MemberState::Active | MemberState::Draining));
    let (leaving, others): (Vec<_>, Vec<_>) = members.partition(|member| member.node == node);
    if leaving.is_empty() || others.is_empty() {
        // Either `node` is neither active nor draining, and needs no check. Or it is the last member, and the metadata
        // group will refuse the removal.
        return None;
    }
    let settings = metadata.settings.clone().unwrap_or_default();
    let silent: Vec<String> = others
        .iter()
        .filter(|other| !reports.contains_key(&other.node))
        .map(|other| format!("node {}", other.node))
        .collect();
    let votes = others.len().min(settings.replication_factor.max(1) as usize);
    if others.len() - silent.len() < votes / 2 + 1 {
        let silent = silent.join(", ");
        return Some(format!(
            "without node {node} the partitions would have no quorum, because {silent} does not answer: start or \
             remove {silent} first"
        ));
    }
    let has_copy = |group: u32| {
        let groups = reports.values().flat_map(|report| &report.groups);
        groups.filter(|it| it.group == group).any(|it| !it.quarantined && !it.growing)
    };
    let lost = (1..=settings.partitions).find(|group| !has_copy(*group))?;
    (!reports.contains_key(&node)).then(|| {
        format!(
            "node {node} does not answer, and no other node that answers has a copy of partition {lost}: start node \
             {node} first, so that the cluster can move its data"
        )
    })
}

fn group_status(group: u32, reports: &BTreeMap<u64, NodeReport>) -> GroupStatus {
    let led = leader_report(group, reports);
    // A leader without a quorum does not count: the other members may have elected a new one.
    let confirmed = led.filter(|(_, report)| !report.without_quorum);
    // If the group has no leader, its members come from the report with the highest term. This report is the newest
    // one.
    let known = led.map(|(_, report)| report).or_else(|| {
        let all = reports.values().flat_map(|report| &report.groups);
        all.filter(|report| report.group == group).max_by_key(|report| report.term)
    });
    let Some(known) = known else { return GroupStatus { group, ..GroupStatus::default() } };
    let replicas = known.voters.iter().map(|node| (*node, true));
    let replicas = replicas.chain(known.learners.iter().map(|node| (*node, false)));
    let replicas = replicas.map(|(node, voter)| {
        let report = reports.get(&node);
        let own = report.and_then(|report| report.groups.iter().find(|own| own.group == group));
        let applied = own.and_then(|own| own.applied_index);
        let lag = own
            .and(confirmed)
            .and_then(|(_, leader)| Some(leader.last_index?.saturating_sub(applied.unwrap_or(0))));
        ReplicaStatus {
            node,
            voter,
            reachable: report.is_some(),
            applied_index: applied,
            lag,
            quarantined: own.is_some_and(|own| own.quarantined),
            has_damaged_rows: own.is_some_and(|own| own.has_damaged_rows),
        }
    });
    GroupStatus {
        group,
        leader: confirmed.map(|(leader, _)| leader),
        last_leader: match (confirmed, led) {
            (Some(_), _) => None,
            (None, Some((leader, _))) => Some(leader),
            (None, None) => known.leader,
        },
        term: known.term,
        replicas: replicas.collect(),
    }
}

#[cfg(test)]
mod tests {
    use durahub_proto::peer::GroupReport;

    use super::*;
    use crate::metadata::SettingsRecord;

    fn group(group: u32, leader: u64, without_quorum: bool) -> GroupReport {
        let (leader, voters) = (Some(leader), vec![1, 2, 3]);
        GroupReport { group, leader, without_quorum, voters, term: 7, ..GroupReport::default() }
    }

    fn reports(answering: &[(u64, &[GroupReport])]) -> BTreeMap<u64, NodeReport> {
        let report = |(node, groups): &(u64, &[GroupReport])| {
            let groups = groups.to_vec();
            (*node, NodeReport { node: *node, groups, ..NodeReport::default() })
        };
        answering.iter().map(report).collect()
    }

    #[test]
    fn status_names_a_leader_only_if_a_quorum_confirms_it() {
        let status = |leader, without_quorum| {
            let status = group_status(1, &reports(&[(1, &[group(1, leader, without_quorum)])]));
            (status.leader, status.last_leader, status.replicas.len())
        };
        assert_eq!(status(1, false), (Some(1), None, 3));
        assert_eq!(status(1, true), (None, Some(1), 3));
        assert_eq!(status(2, false), (None, Some(2), 3), "node 2 does not answer");
    }

    #[test]
    fn removal_is_refused_if_data_or_the_quorum_would_be_lost() {
        let cluster = |nodes, replication_factor| {
            let state = MemberState::Active.into();
            let record = |node| (node, NodeRecord { node, state, ..NodeRecord::default() });
            let settings = Some(SettingsRecord { replication_factor, partitions: 2 });
            let nodes = (1..=nodes).map(record).collect();
            Metadata { settings, nodes, ..Metadata::default() }
        };
        let both = [group(1, 1, false), group(2, 1, false)];
        let (first, second) = both.split_at(1);
        let all = reports(&[(1, &both), (2, &both), (3, &both)]);
        assert_eq!(removal_obstacle(3, &cluster(3, 3), &all), None);
        let without_3 = reports(&[(1, &both), (2, &both)]);
        assert_eq!(removal_obstacle(3, &cluster(3, 3), &without_3), None, "it does not come back");
        let obstacle = removal_obstacle(2, &cluster(3, 3), &without_3).unwrap();
        assert!(obstacle.contains("no quorum, because node 3 does not answer"), "{obstacle}");
        // Each partition has one copy: partition 1 on node 1, and partition 2 on node 2.
        let single = reports(&[(1, first), (2, second), (3, &[])]);
        assert_eq!(removal_obstacle(2, &cluster(3, 1), &single), None, "the data can move");
        let without_2 = reports(&[(1, first), (3, &[])]);
        let obstacle = removal_obstacle(2, &cluster(3, 1), &without_2).unwrap();
        assert!(obstacle.contains("has a copy of partition 2"), "{obstacle}");
        assert_eq!(removal_obstacle(9, &cluster(3, 1), &without_2), None, "not a member");
    }
}
