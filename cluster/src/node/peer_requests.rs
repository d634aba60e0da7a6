//! Answers the calls that other nodes send to this node.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use durahub_proto::peer::{
    ExportRequest, Hello, IdentifyRequest, IdentifyResponse, JoinRequest, JoinResponse, Member,
};
use futures::future::{self, BoxFuture};
use futures::{FutureExt as _, TryFutureExt as _};
use prost::Message;

use crate::backup::export;
use crate::controller::divergence;
use crate::error::Error;
use crate::machine::GroupId;
use crate::metadata::command::MetadataCommand;
use crate::metadata::incarnations::is_removal;
use crate::metadata::{MemberState, NodeRecord};
use crate::node::NodeServices;
use crate::node::formats::common_format;
use crate::partition::Partition;
use crate::peer::application::MessageChannel;
use crate::peer::{
    Call, GreetingError, IncomingSnapshot, Method, PeerError, PeerService, SnapshotCall,
};
use crate::raft::group::Group;

impl NodeServices {
    fn find(&self, group: GroupId) -> Result<&Partition, PeerError> {
        let partition = self.groups.get(group.0 as usize);
        partition.ok_or_else(|| self.failed(format!("there is no partition {group}")))
    }

    /// Returns the replica to which a call is addressed. Fails if this node has no replica of the group, because only
    /// the call [`Method::BeginReplica`] may create one.
    fn local_group(&self, partition: &Partition) -> Result<Arc<Group>, PeerError> {
        partition.group().map_err(|_| {
            let (node, partition) = (self.identity.node, partition.id());
            self.failed(format!("node {node} has no replica of partition {partition}"))
        })
    }

    async fn call_application(&self, question: Bytes) -> Result<Bytes, PeerError> {
        let application = self.replica_changes.application();
        let application = application.ok_or_else(|| {
            self.failed(
                "the application on this node has not started yet, or has stopped".to_owned(),
            )
        })?;
        application.handle_request(question).await.map_err(|reason| self.failed(reason))
    }

    fn failed(&self, reason: String) -> PeerError {
        PeerError::Failed { peer: self.identity.node, reason }
    }
}

#[tonic::async_trait]
impl PeerService for NodeServices {
    fn greet(&self, hello: &Hello) -> Result<Hello, GreetingError> {
        let id = self.identity.node;
        let command_sets = &self.reports.command_sets;
        let own = self.identity.greeting(hello.node, &self.history, command_sets.own());
        let mismatch = |text: String| Err(GreetingError::Mismatch(text));
        if hello.version != own.version {
            return mismatch(format!(
                "node {id} uses version {} of the peer protocol, not {}",
                own.version, hello.version
            ));
        }
        if hello.cluster != own.cluster {
            return mismatch(format!(
                "node {id} belongs to cluster {}, not to cluster {}",
                own.cluster, hello.cluster
            ));
        }
        if hello.to != id {
            return mismatch(format!("this is node {id}, not node {}", hello.to));
        }
        if hello.node == id {
            return mismatch(format!("both nodes have the id {id}: give one of them another id"));
        }
        if hello.partitions != own.partitions {
            return mismatch(format!(
                "the cluster has {} partitions, not {}",
                own.partitions, hello.partitions
            ));
        }
        self.incarnations.check(hello).map_err(|reason| {
            // A removed node runs until an operator stops it. Until then, it often tries to connect.
            if !is_removal(&reason) {
                tracing::warn!(peer = hello.node, %reason, "refused a process that uses the id of a member");
            }
            GreetingError::Expelled(reason)
        })?;
        command_sets.check_greeting(hello).map_err(GreetingError::Mismatch)?;
        Ok(own)
    }

    fn call(&self, call: Call) -> BoxFuture<'_, Result<Bytes, PeerError>> {
        let partition = match self.find(call.group) {
            Ok(partition) => partition,
            Err(error) => return future::ready(Err(error)).boxed(),
        };
        let failed = move |error: Error| self.failed(error.to_string());
        // Each branch of the `match` boxes its own future. With one box for all branches, each call would need as much
        // memory as the largest future.
        match call.method {
            Method::Propose => partition.answer_proposal(call.payload).map_err(failed).boxed(),
            Method::Read => partition.answer_query(call.payload).map(Ok).boxed(),
            Method::ReadPoint => partition.answer_read_point().map(Ok).boxed(),
            Method::ChangeReplicas
            | Method::HandOver
            | Method::BeginReplica
            | Method::DropReplica => {
                let Call { group, method, payload } = call;
                self.replica_changes.handle_request(group, method, payload).map(Ok).boxed()
            }
            Method::StateHashes => {
                let hashes = divergence::state_hashes(partition).encode_to_vec();
                future::ready(Ok(Bytes::from(hashes))).boxed()
            }
            Method::Quarantine => {
                divergence::quarantine(partition, call.payload).map_err(failed).boxed()
            }
            Method::Export => async move {
                let request = ExportRequest::decode(call.payload).map_err(Error::unavailable)?;
                Ok(Bytes::from(export::answer(partition, request).await?.encode_to_vec()))
            }
            .map_err(failed)
            .boxed(),
            Method::Ask => self.call_application(call.payload).boxed(),
            Method::Compact => {
                self.reports.store.lock().compaction_requests += 1;
                future::ready(Ok(Bytes::new())).boxed()
            }
            Method::Report => {
                self.reports.observe_leaders(call.payload);
                future::ready(Ok(Bytes::from(self.reports.local().encode_to_vec()))).boxed()
            }
            _ => async move {
                let group = self.local_group(partition)?;
                group
                    .handle_call(&call)
                    .await
                    .map_err(|error: io::Error| self.failed(error.to_string()))
            }
            .boxed(),
        }
    }

    fn accept_channel(&self, from: u64, channel: MessageChannel) {
        // If this node drops the channel, the other node opens a new one later.
        let command_sets = &self.reports.command_sets;
        if !command_sets.knows(from) || command_sets.check(from).is_err() {
            return;
        }
        if let Some(application) = self.replica_changes.application() {
            application.accept_channel(from, channel);
        }
    }

    async fn begin_snapshot(&self, group: GroupId) -> Result<IncomingSnapshot, PeerError> {
        let partition = self.find(group)?;
        let path = self.local_group(partition)?.incoming_snapshot_path();
        let path = path.map_err(|error| self.failed(error.to_string()))?;
        let incoming = partition.inner.context.snapshot_admission.begin(group, path).await;
        incoming.map_err(|error| self.failed(error.to_string()))
    }

    async fn install_snapshot(&self, call: SnapshotCall) -> Result<Bytes, PeerError> {
        let group = self.local_group(self.find(call.group)?)?;
        // The leader may cancel the call. The installation must continue, because it deletes the received file.
        let install = async move { group.install_snapshot(&call.payload, call.body).await };
        let received = tokio::spawn(install).await.map_err(io::Error::other).flatten();
        received.map_err(|error| self.failed(error.to_string()))
    }

    fn identify(&self, request: &IdentifyRequest) -> IdentifyResponse {
        let metadata = self.metadata.cached();
        let known = metadata.nodes.get(&request.node);
        IdentifyResponse {
            cluster: self.identity.cluster.clone(),
            node: self.identity.node,
            partitions: self.identity.partitions,
            known_incarnation: self.incarnations.incarnation(request.node),
            removed: known.is_some_and(|node| node.state() == MemberState::Removed),
        }
    }

    fn addresses(&self, node: Option<u64>) -> Vec<String> {
        self.metadata.addresses(node)
    }

    async fn join(&self, request: JoinRequest) -> Result<JoinResponse, GreetingError> {
        if self.metadata.cached().settings.is_none() {
            return Err(GreetingError::NotNow("the cluster is not bootstrapped yet".into()));
        }
        let JoinRequest { incarnation, node, address, zone } = request;
        let record = NodeRecord { node, address, zone, incarnation, ..NodeRecord::default() };
        let reply = self
            .metadata
            .propose(MetadataCommand::Join(record))
            .await
            .map_err(|error| GreetingError::NotNow(error.to_string()))?;
        if !reply.refused.is_empty() {
            return Err(GreetingError::Mismatch(reply.refused));
        }
        let metadata = self.metadata.read_stale();
        let others = metadata.other_members(self.identity.node).map(|it| it.node);
        let data_format = common_format(&self.reports, others.filter(|it| *it != reply.node));
        let nodes = metadata.nodes.into_values();
        let active = nodes.filter(|node| node.state() == MemberState::Active);
        Ok(JoinResponse {
            cluster: self.identity.cluster.clone(),
            node: reply.node,
            partitions: self.identity.partitions,
            members: active.map(|node| Member { node: node.node, address: node.address }).collect(),
            data_format,
        })
    }
}
