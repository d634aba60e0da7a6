//! Changes the leader, the members and the replicas of a Raft group. The controller requests the changes, and the
//! leader of the group executes them.
//!
//! The leader executes one change of members or replicas at a time. Before the leader makes another node create or
//! delete a replica, it asks a quorum to confirm its leadership. So an outdated leader cannot create or delete
//! replicas.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use durahub_proto::peer::change_outcome::Outcome;
use durahub_proto::peer::change_replicas::Change;
use durahub_proto::peer::{
    BeginReplica, ChangeOutcome, ChangeReplicas, Done, DropReplica, HandOver, Member, NotLeader,
    Replica,
};
use parking_lot::RwLock;
use prost::Message;

use crate::controller::metadata_client::MetadataClient;
use crate::error::Error;
use crate::machine::GroupId;
use crate::partition::replica_lifecycle::build_drop_request;
use crate::partition::{Partition, run_detached};
use crate::peer::application::ApplicationHandler;
use crate::peer::{Call, Method};

/// Time limit for a step of the controller. The leader of a group must execute the step within this time.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);
/// Time limit for another node to create or delete a replica. It is shorter than [`STEP_TIMEOUT`], because the creation
/// or deletion is only a part of a step.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends and executes requests to change the leader, the members or the replicas of a group.
pub(crate) struct ReplicaChanges {
    /// One handle per Raft group: index 0 is the metadata group, and the other indexes are the partitions.
    groups: Arc<[Partition]>,
    metadata: Arc<MetadataClient>,
    /// Handler of the application on this node. The node informs the handler before each leader transfer.
    application: RwLock<Option<Arc<dyn ApplicationHandler>>>,
}

impl ReplicaChanges {
    pub(crate) fn new(groups: Arc<[Partition]>, metadata: Arc<MetadataClient>) -> Self {
        Self { groups, metadata, application: RwLock::default() }
    }

    /// Returns the handler of the application on this node. Returns `None` before the application has started and after
    /// it has stopped.
    pub(crate) fn application(&self) -> Option<Arc<dyn ApplicationHandler>> {
        self.application.read().clone()
    }

    pub(crate) fn set_application(&self, application: Option<Arc<dyn ApplicationHandler>>) {
        *self.application.write() = application;
    }

    /// Asks the leader of a group to transfer the leadership to the node `to`.
    pub(crate) async fn request_leader_transfer(
        &self,
        group: GroupId,
        leader: u64,
        to: u64,
    ) -> Result<(), Error> {
        self.send_request(leader, group, Method::HandOver, &HandOver { to }).await
    }

    /// Sends a request to a node and waits for the outcome. The node can also be this node itself.
    pub(crate) async fn send_request(
        &self,
        node: u64,
        group: GroupId,
        method: Method,
        request: &impl Message,
    ) -> Result<(), Error> {
        let payload = Bytes::from(request.encode_to_vec());
        let answer = if node == self.metadata.node_id {
            Box::pin(self.handle_request(group, method, payload)).await
        } else {
            let timeout = match method {
                Method::BeginReplica | Method::DropReplica => REPLICA_TIMEOUT,
                _ => STEP_TIMEOUT,
            };
            let answer = self.metadata.call(node, Call { group, method, payload }, timeout).await;
            answer.map_err(Error::unavailable)?
        };
        match ChangeOutcome::decode(answer).map_err(Error::unavailable)?.outcome {
            Some(Outcome::Done(_)) => Ok(()),
            Some(Outcome::NotLeader(NotLeader { leader })) => Err(Error::NotLeader { leader }),
            Some(Outcome::Unavailable(reason)) => Err(Error::Unavailable(reason)),
            None => Err(Error::Unavailable(format!("node {node} returned no outcome"))),
        }
    }

    /// Executes a request of the controller or of the group's leader, and returns the encoded outcome.
    pub(crate) async fn handle_request(
        &self,
        group: GroupId,
        method: Method,
        payload: Bytes,
    ) -> Bytes {
        let result = match self.groups.get(group.0 as usize) {
            None => Err(Error::Unavailable(format!("there is no partition {group}"))),
            Some(partition) => self.apply_request(partition, method, payload).await,
        };
        let outcome = match result {
            Ok(()) => Outcome::Done(Done {}),
            Err(Error::NotLeader { leader }) => Outcome::NotLeader(NotLeader { leader }),
            Err(error) => Outcome::Unavailable(error.to_string()),
        };
        Bytes::from(ChangeOutcome { outcome: Some(outcome) }.encode_to_vec())
    }

    async fn apply_request(
        &self,
        partition: &Partition,
        method: Method,
        payload: Bytes,
    ) -> Result<(), Error> {
        match method {
            Method::ChangeReplicas => {
                let request = ChangeReplicas::decode(payload).map_err(Error::unavailable)?;
                let _one_change_at_a_time = partition.inner.change_lock.lock().await;
                match &request.change {
                    Some(Change::DropReplica(replica)) => {
                        return self.remove_replica_at(partition, *replica).await;
                    }
                    Some(Change::AddLearner(Member { node, .. })) => {
                        let created = self.create_replica_at(partition, *node).await;
                        // An error is expected for the metadata group. Every node already has a replica of that group,
                        // and refuses to create a new one unless the old one is damaged.
                        if partition.id() != GroupId::METADATA {
                            created?;
                        }
                    }
                    _ => {}
                }
                partition.active_replica()?.group.change_replicas(request).await
            }
            Method::BeginReplica | Method::DropReplica
                if partition.id() == GroupId::METADATA && !partition.is_damaged() =>
            {
                let text = "every node always has a replica of the metadata group";
                Err(Error::Unavailable(text.into()))
            }
            Method::BeginReplica => {
                let request = BeginReplica::decode(payload).map_err(Error::unavailable)?;
                let partition = partition.clone();
                run_detached(async move { partition.create(request).await }).await
            }
            Method::DropReplica => {
                let request = DropReplica::decode(payload).map_err(Error::unavailable)?;
                let partition = partition.clone();
                run_detached(async move { partition.remove(request).await }).await
            }
            _ => {
                let HandOver { to } = HandOver::decode(payload).map_err(Error::unavailable)?;
                self.transfer_leader(partition, to).await
            }
        }
    }

    /// Makes `node` create a replica of a Raft group that this node leads.
    async fn create_replica_at(&self, partition: &Partition, node: u64) -> Result<(), Error> {
        let group = partition.active_replica()?.group.clone();
        // The new replica must apply the log up to the committed index before it may vote. Entries after this index may
        // never be committed, so the replica must not wait for them.
        let committed_index = group.confirm_leadership().await?;
        let request = BeginReplica { committed_index };
        self.send_request(node, partition.id(), Method::BeginReplica, &request).await
    }

    /// Makes another node delete its replica of a Raft group that this node leads. Fails if the other node may still be
    /// a member of the group.
    async fn remove_replica_at(
        &self,
        partition: &Partition,
        replica: Replica,
    ) -> Result<(), Error> {
        if replica.node == self.metadata.node_id {
            let text = "the leader of a partition does not delete its own replica";
            return Err(Error::Unavailable(text.into()));
        }
        let group = partition.active_replica()?.group.clone();
        let request = build_drop_request(&group, replica).await?;
        self.send_request(replica.node, partition.id(), Method::DropReplica, &request).await
    }

    /// Informs the application, and then starts to transfer the leadership of a group from this node to the voter `to`.
    /// The transfer may complete after this function returns.
    pub(crate) async fn transfer_leader(
        &self,
        partition: &Partition,
        to: u64,
    ) -> Result<(), Error> {
        partition.active_replica()?.group.check_transfer_target(to)?;
        let (application, partition) = (self.application(), partition.clone());
        // `before_leader_transfer` makes the application stop dispatching work for this partition, so the transfer must
        // follow. A detached task runs both steps, even if the caller is cancelled.
        run_detached(async move {
            if let Some(application) = application {
                application.before_leader_transfer(partition.id(), to).await;
            }
            partition.transfer_leader(to).await
        })
        .await
    }
}
