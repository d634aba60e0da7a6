//! The nodes and partitions of the cluster, and the changes that operators can request.

use std::sync::Arc;
use std::time::Duration;

use durahub_cluster::admin::{AdminAuthorizer, AdminService};
use durahub_proto::peer;
use serde::Serialize;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Status};
use utoipa::ToSchema;

use super::cache::Cache;
use crate::Api;

/// Time for which all pages share one status of the cluster.
const LIFETIME: Duration = Duration::from_secs(3);

/// The cluster.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Cluster {
    pub cluster_id: String,
    /// The node that has answered.
    pub node: u64,
    /// Whether this node has lost contact with the cluster, so that the list of nodes may be old.
    pub is_outdated: bool,
    pub nodes: Vec<Node>,
    /// Partition 0 is the metadata group, which stores the task hubs and the jobs.
    pub partitions: Vec<PartitionStatus>,
}

/// A node of the cluster.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Node {
    pub node: u64,
    pub address: String,
    pub zone: String,
    /// One of `expected`, `active`, `draining` and `leaving`.
    pub state: String,
    /// The following fields are empty if the node has not answered.
    pub is_reachable: bool,
    pub version: String,
    /// The commit from which the binary was built. Empty if it is unknown.
    pub commit: String,
    /// Number of partitions that the node leads.
    pub leaders: u32,
    /// Size of the files of the database and of the log.
    pub data_bytes: u64,
    /// Size of the live rows. After a compaction, their files are about twice as large.
    pub row_bytes: u64,
    /// Why the node cannot compact its database now, and the remedy. Empty if it can.
    pub compaction_obstacle: String,
    /// Why the node counts as slow and leads no partitions, and what to check. Empty if it does not.
    pub slow_reason: String,
    pub disk: Option<Resource>,
    pub memory: Option<Resource>,
}

/// The disk or the memory of a node.
#[derive(Clone, Debug, Serialize, ToSchema, Copy)]
#[serde(rename_all = "camelCase")]
pub struct Resource {
    pub free_bytes: u64,
    pub total_bytes: u64,
    /// Whether so little is free that the node refuses new instances.
    pub is_short: bool,
}

/// A partition and its replicas.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct PartitionStatus {
    pub partition: u32,
    /// Null if no quorum confirms a leader.
    pub leader: Option<u64>,
    pub replicas: Vec<Replica>,
}

/// One copy of a partition.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Replica {
    pub node: u64,
    /// False for a learner.
    pub is_voter: bool,
    pub is_reachable: bool,
    /// Whether the replica was stopped because its data differs from the other replicas.
    pub is_quarantined: bool,
    /// Whether a block of the replica's cold files is damaged. Calls that need its rows fail.
    pub has_damaged_rows: bool,
    /// Number of log entries that the replica has not applied yet.
    pub entries_behind: Option<u64>,
}

/// A change of the cluster.
#[derive(Clone, Copy, Debug)]
pub enum ClusterChange {
    Drain { node: u64, undo: bool },
    Lead { partition: u32, node: u64 },
}

/// Reads and changes the cluster.
pub struct ClusterView {
    api: Api,
    service: Arc<dyn AdminService>,
    /// Protects the cluster if clients need no credentials.
    policy: Box<dyn AdminAuthorizer>,
    recent: Cache<(), Cluster>,
}

impl ClusterView {
    pub fn new(
        api: Api,
        service: Arc<dyn AdminService>,
        policy: impl AdminAuthorizer,
    ) -> ClusterView {
        ClusterView { api, service, policy: Box::new(policy), recent: Cache::default() }
    }

    /// Returns a status that can be a few seconds old.
    pub async fn recent_status(&self) -> Result<Arc<Cluster>, Status> {
        self.recent.get((), async { Ok((self.status().await?, LIFETIME)) }).await
    }

    pub async fn status(&self) -> Result<Cluster, Status> {
        // No task hub has the number 0, so the reports contain only the facts about the nodes.
        let reports = self.api.0.dispatch.leaders().worker_reports(0, Default::default());
        let (status, reports) = tokio::join!(self.service.status(), reports);
        let status = status?;
        let condition =
            |node| reports.iter().find(|(id, _)| *id == node)?.1.as_ref()?.node.as_ref();
        let nodes =
            status.nodes.into_iter().filter(|node| node.state() != peer::NodeState::Removed);
        let nodes = nodes.map(|node| Node {
            node: node.node,
            state: node.state().as_str_name().trim_start_matches("NODE_STATE_").to_lowercase(),
            address: node.address,
            zone: node.zone,
            is_reachable: node.reachable,
            version: node.version,
            commit: node.commit,
            leaders: node.leads,
            data_bytes: node.store_bytes,
            row_bytes: node.row_bytes,
            compaction_obstacle: node.compaction_obstacle,
            slow_reason: node.slow_reason,
            disk: condition(node.node).and_then(|it| it.disk).map(resource),
            memory: condition(node.node).and_then(|it| it.memory).map(resource),
        });
        let partitions = status.groups.iter().map(|group| PartitionStatus {
            partition: group.group,
            leader: group.leader,
            replicas: group.replicas.iter().map(replica).collect(),
        });
        Ok(Cluster {
            cluster_id: status.cluster,
            node: status.node,
            is_outdated: status.outdated,
            nodes: nodes.collect(),
            partitions: partitions.collect(),
        })
    }

    /// Fails if the caller with this connection may not change the cluster, whatever its role is.
    pub fn check_connection(
        &self,
        headers: &MetadataMap,
        connection: &Extensions,
    ) -> Result<(), Status> {
        let admitted = self.policy.admit("Drain", "", headers, connection);
        admitted.map_err(|refusal| Status::permission_denied(refusal.message()))
    }

    pub(crate) async fn change(&self, change: ClusterChange) -> Result<(), Status> {
        let changing = match change {
            ClusterChange::Drain { node, undo } => self.service.drain(node, undo),
            ClusterChange::Lead { partition, node } => {
                self.service.transfer_leader(partition, node)
            }
        };
        changing.await.map_err(Status::from)
    }
}

fn resource(
    peer::ResourceUse { free_bytes, total_bytes, is_short }: peer::ResourceUse,
) -> Resource {
    Resource { free_bytes, total_bytes, is_short }
}

fn replica(replica: &peer::ReplicaStatus) -> Replica {
    Replica {
        node: replica.node,
        is_voter: replica.voter,
        is_reachable: replica.reachable,
        is_quarantined: replica.quarantined,
        has_damaged_rows: replica.has_damaged_rows,
        entries_behind: replica.lag,
    }
}
