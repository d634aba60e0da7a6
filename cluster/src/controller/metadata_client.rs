//! Reads and changes the metadata of the cluster: its nodes and settings.
//!
//! Every node has a replica of the metadata group. [`MetadataClient::run`] watches this replica. After each change, it
//! updates a cached copy, the node addresses of the transport, and the list of other members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::RwLock;
use prost::Message;
use tokio::sync::watch;

use crate::error::Error;
use crate::metadata::command::{CommandRecord, MetadataCommand, MetadataReply};
use crate::metadata::{MemberState, Metadata, NodeRecord};
use crate::partition::Partition;
use crate::peer::{Call, Peer, PeerError, Transport};
use crate::raft::leadership::Leadership;

/// Maximum time between two reads of the cluster metadata. A notification about a change starts the next read earlier.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// Reads and changes the metadata of the cluster for this node.
pub(crate) struct MetadataClient {
    pub(crate) node_id: u64,
    /// Handle of the metadata group.
    group: Partition,
    transport: Arc<dyn Transport>,
    /// Configured first members of the cluster, with their peer addresses. Empty if this node started alone or joined a
    /// running cluster.
    initial_members: BTreeMap<u64, String>,
    /// The newest metadata that this node has read.
    cached: Arc<RwLock<Arc<Metadata>>>,
    /// Ids of all other members of the cluster.
    other_members: watch::Sender<BTreeSet<u64>>,
}

impl MetadataClient {
    /// Creates a client for the metadata group `group`. The client stores the newest metadata in `cached`.
    pub(crate) fn new(
        node_id: u64,
        group: Partition,
        transport: Arc<dyn Transport>,
        initial_members: BTreeMap<u64, String>,
        cached: Arc<RwLock<Arc<Metadata>>>,
    ) -> Self {
        let other_members = watch::Sender::default();
        Self { node_id, group, transport, initial_members, cached, other_members }
    }

    pub(crate) fn cached(&self) -> Arc<Metadata> {
        self.cached.read().clone()
    }

    /// Whether this node knows that the cluster is removing it.
    pub(crate) fn is_leaving(&self) -> bool {
        self.cached().nodes.get(&self.node_id).map(NodeRecord::state) == Some(MemberState::Leaving)
    }

    /// Reads the cluster metadata from the replica of this node. The result may be outdated.
    pub(crate) fn read_stale(&self) -> Metadata {
        self.group.read_stale(Metadata::read)
    }

    /// Like [`MetadataClient::read_stale`], but returns the configured first members if the metadata contains no nodes
    /// yet.
    pub(crate) fn read_stale_or_initial(&self) -> Metadata {
        let mut metadata = self.read_stale();
        if metadata.nodes.is_empty() {
            let member = |(node, address): (&u64, &String)| {
                let address = address.clone();
                let state = MemberState::Active.into();
                (*node, NodeRecord { node: *node, address, state, ..NodeRecord::default() })
            };
            metadata.nodes = self.initial_members.iter().map(member).collect();
        }
        metadata
    }

    /// Proposes a command that changes the metadata, and returns its reply.
    pub(crate) async fn propose(&self, command: MetadataCommand) -> Result<MetadataReply, Error> {
        let reply = self.group.propose_system(CommandRecord::encode(command)).await?;
        MetadataReply::decode(reply).map_err(Error::unavailable)
    }

    /// Watches whether this node leads the metadata group.
    pub(crate) fn leadership(&self) -> watch::Receiver<Leadership> {
        self.group.leadership()
    }

    /// Watches the ids of the other members of the cluster.
    pub(crate) fn other_members(&self) -> watch::Receiver<BTreeSet<u64>> {
        self.other_members.subscribe()
    }

    /// Sends a call to another node. The address of the node comes from the cluster metadata.
    pub(crate) async fn call(
        &self,
        node: u64,
        call: Call,
        timeout: Duration,
    ) -> Result<Bytes, PeerError> {
        let address = self.cached().nodes.get(&node).map(|node| node.address.clone());
        let peer = Peer { id: node, address: address.unwrap_or_default() };
        self.transport.call(&peer, call, timeout).await
    }

    /// Returns all known peer addresses of `node`, or of all nodes if `node` is `None`. The result includes addresses
    /// from the configuration and from the transport, because the metadata is empty before the bootstrap of the
    /// cluster.
    pub(crate) fn addresses(&self, node: Option<u64>) -> Vec<String> {
        let is_wanted = |id: u64| node.is_none_or(|node| node == id);
        let metadata = self.cached();
        let registered = metadata.nodes.iter().map(|(id, node)| (*id, &node.address));
        let initial = self.initial_members.iter().map(|(id, address)| (*id, address));
        let known = registered.chain(initial);
        let known = known.filter(|(id, address)| is_wanted(*id) && !address.is_empty());
        let mut addresses: Vec<String> = known.map(|(_, address)| address.clone()).collect();
        let book = self.transport.addresses();
        addresses.extend(book.into_iter().flat_map(|book| book.addresses(node)));
        addresses
    }

    /// Watches the cluster metadata. After each change, updates the cached copy, the addresses of the transport and the
    /// list of other members.
    pub(crate) async fn run(self: Arc<Self>) {
        let group = loop {
            // If the metadata on this node is damaged, the replica is missing until the leader has replaced it.
            match self.group.group() {
                Ok(group) => break group,
                Err(_) => tokio::time::sleep(WATCH_INTERVAL).await,
            }
        };
        let mut is_published = false;
        loop {
            let changed = group.shared_state().cluster_command_applied.notified();
            tokio::pin!(changed);
            // The client registers for notifications first, and then reads the metadata. Otherwise it could miss a
            // change between these two steps.
            changed.as_mut().enable();
            let metadata = self.read_stale();
            let is_changed = !is_published || metadata != **self.cached.read();
            if metadata.settings.is_some() && is_changed {
                self.publish(metadata);
                is_published = true;
                // After a restart, the node needs the metadata before its replica has applied the log.
                if let Err(error) = self.group.store_rows().await {
                    tracing::debug!(%error, "the cluster metadata is not written to disk yet");
                }
            }
            let _ = tokio::time::timeout(WATCH_INTERVAL, changed).await;
        }
    }

    fn publish(&self, metadata: Metadata) {
        if let Some(book) = self.transport.addresses() {
            let present =
                metadata.nodes.values().filter(|node| node.state() != MemberState::Removed);
            book.extend(present.map(|node| (node.node, node.address.clone())));
        }
        let others = metadata.other_members(self.node_id);
        let others: BTreeSet<u64> = others.map(|node| node.node).collect();
        self.other_members.send_if_modified(|known| {
            let is_changed = *known != others;
            *known = others;
            is_changed
        });
        *self.cached.write() = Arc::new(metadata);
    }
}
