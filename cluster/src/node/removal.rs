//! Notices that the cluster has removed this node.
//!
//! A removed node is no member of the metadata group any more, so it does not receive the command that removes it. It
//! learns of its removal in two ways. While it is leaving the cluster, it asks the other nodes. If it was disconnected
//! during its removal, the other nodes refuse its next connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use durahub_proto::peer::IdentifyRequest;
use futures::future::join_all;
use tokio::sync::watch;

use crate::controller::metadata_client::MetadataClient;
use crate::metadata::incarnations::is_removal;
use crate::node::data_dir::NodeIdentity;
use crate::peer::{ExpelledHook, Peer, Transport};

/// How often a leaving node asks the other nodes whether its removal is complete.
const ASK_PAUSE: Duration = Duration::from_millis(500);

/// Tracks whether this running node was removed from the cluster.
#[derive(Debug, Default)]
pub(crate) struct Removal {
    /// True when the cluster has accepted this node after its last start.
    was_accepted: AtomicBool,
    is_removed: watch::Sender<bool>,
}

impl Removal {
    /// Stores that the cluster has accepted this node.
    pub(crate) fn note_accepted(&self) {
        self.was_accepted.store(true, Ordering::Release);
    }

    /// Checks why another node has refused this node. If this node was removed while it was running, records the
    /// removal and returns true. Otherwise returns false, and the process must end. That includes a node that was
    /// removed before it started.
    pub(crate) fn explains(&self, refusal: &str) -> bool {
        let explains = self.was_accepted.load(Ordering::Acquire) && is_removal(refusal);
        if explains {
            self.is_removed.send_replace(true);
        }
        explains
    }

    pub(crate) fn is_removed(&self) -> bool {
        *self.is_removed.borrow()
    }

    /// Waits until the cluster has removed this node.
    pub(crate) async fn wait(&self) {
        // An error is impossible, because `self` contains the sender.
        let _ = self.is_removed.subscribe().wait_for(|is_removed| *is_removed).await;
    }

    /// Asks the other nodes whether this node was removed, for as long as it is leaving the cluster.
    pub(crate) async fn watch(
        &self,
        identity: &NodeIdentity,
        metadata: &MetadataClient,
        transport: &dyn Transport,
    ) {
        while !self.is_removed() {
            tokio::time::sleep(ASK_PAUSE).await;
            if !metadata.is_leaving() {
                continue;
            }
            let known = metadata.cached();
            let questions = known.other_members(identity.node).map(|node| {
                let peer = Peer { id: node.node, address: node.address.clone() };
                let book = transport.addresses();
                let address = book.map_or_else(|| peer.address.clone(), |book| book.find(&peer));
                let cluster = identity.cluster.clone();
                let request = IdentifyRequest { cluster, node: identity.node };
                async move { transport.identify(&address, request).await }
            });
            if join_all(questions).await.iter().flatten().any(|answer| answer.removed) {
                self.is_removed.send_replace(true);
            }
        }
    }
}

/// Returns the function that the transport calls when another node refuses this node. It calls `expelled` if the
/// process must end.
pub(crate) fn refusal_hook(removal: Arc<Removal>, expelled: ExpelledHook) -> ExpelledHook {
    Arc::new(move |reason| {
        if !removal.explains(reason) {
            expelled(reason);
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::incarnations::check_incarnation;
    use crate::metadata::{MemberState, NodeRecord};

    #[test]
    fn only_a_node_that_was_removed_while_it_ran_may_stay() {
        let state = MemberState::Removed.into();
        let record = NodeRecord { node: 3, state, ..NodeRecord::default() };
        let removed = check_incarnation(&record, 1).unwrap_err();
        let removal = Removal::default();
        assert!(!removal.explains(&removed) && !removal.is_removed(), "before its start");
        removal.note_accepted();
        assert!(!removal.explains("node 3 is known with another data folder"));
        assert!(!removal.is_removed());
        assert!(removal.explains(&removed) && removal.is_removed());
    }
}
