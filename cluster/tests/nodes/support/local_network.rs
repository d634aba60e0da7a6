//! A network for tests. The nodes of one process call each other's functions directly, and a test can isolate a node.

use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use durahub_cluster::peer::application::MessageChannel;
use durahub_cluster::peer::{Call, Method, Peer, PeerError, PeerService, SnapshotCall, Transport};
use parking_lot::RwLock;

/// A network of test nodes. An isolated node cannot reach the other nodes.
#[derive(Default)]
pub(crate) struct LocalNetwork {
    services: RwLock<HashMap<u64, Weak<dyn PeerService>>>,
    isolated: RwLock<HashSet<u64>>,
    /// Number of the snapshots that nodes have received.
    pub(crate) snapshots: AtomicUsize,
    /// No installation begins while a test holds the write lock.
    pub(crate) installations: tokio::sync::RwLock<()>,
    /// The same for the steps of a backup.
    pub(crate) exports: tokio::sync::RwLock<()>,
}

impl LocalNetwork {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self::default())
    }

    /// Adds a node to the network, or replaces the node with the same id.
    pub(crate) fn join(&self, id: u64, service: &Arc<dyn PeerService>) {
        self.services.write().insert(id, Arc::downgrade(service));
    }

    /// Isolates a node: calls from it and to it fail until the isolation ends.
    pub(crate) fn set_isolated(&self, id: u64, isolated: bool) {
        if isolated {
            self.isolated.write().insert(id);
        } else {
            self.isolated.write().remove(&id);
        }
    }

    /// Returns the transport with which the node `from` calls other nodes.
    pub(crate) fn transport(self: &Arc<Self>, from: u64) -> Arc<dyn Transport> {
        Arc::new(LocalTransport { from, network: Arc::clone(self) })
    }

    fn find(&self, from: u64, to: u64) -> Result<Arc<dyn PeerService>, PeerError> {
        let unreachable = |reason: &str| PeerError::Unreachable { peer: to, reason: reason.into() };
        {
            let isolated = self.isolated.read();
            if isolated.contains(&from) || isolated.contains(&to) {
                return Err(unreachable("the node is isolated"));
            }
        }
        self.services
            .read()
            .get(&to)
            .and_then(Weak::upgrade)
            .ok_or_else(|| unreachable("the node is not running"))
    }
}

struct LocalTransport {
    from: u64,
    network: Arc<LocalNetwork>,
}

#[tonic::async_trait]
impl Transport for LocalTransport {
    async fn call(&self, to: &Peer, call: Call, timeout: Duration) -> Result<Bytes, PeerError> {
        let service = self.network.find(self.from, to.id)?;
        let answer = async {
            if matches!(call.method, Method::Export) {
                drop(self.network.exports.read().await);
            }
            service.call(call).await
        };
        tokio::time::timeout(timeout, answer)
            .await
            .unwrap_or(Err(PeerError::Timeout { peer: to.id, timeout }))
    }

    async fn open_channel(&self, to: &Peer) -> Result<MessageChannel, PeerError> {
        let service = self.network.find(self.from, to.id)?;
        let (local, remote) = MessageChannel::pair();
        service.accept_channel(self.from, remote);
        Ok(local)
    }

    async fn send_snapshot(
        &self,
        to: &Peer,
        call: SnapshotCall,
        _timeout: Duration,
    ) -> Result<Bytes, PeerError> {
        let service = self.network.find(self.from, to.id)?;
        let failed =
            |error: io::Error| PeerError::Failed { peer: to.id, reason: error.to_string() };
        let (incoming, source) = (service.begin_snapshot(call.group).await?, call.body.clone());
        let copy = tokio::task::spawn_blocking(move || {
            incoming.receive(&mut source.open()?).map(|body| (body, incoming))
        });
        let (body, _incoming) = copy.await.map_err(io::Error::other).flatten().map_err(failed)?;
        self.network.snapshots.fetch_add(1, Ordering::SeqCst);
        drop(self.network.installations.read().await);
        service.install_snapshot(SnapshotCall { body, ..call }).await
    }
}
