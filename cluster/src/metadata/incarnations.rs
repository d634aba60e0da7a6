//! Checks that each node id is always used with the same data directory.
//!
//! A node that has lost its data directory has also lost its votes. Under its old id, it could vote twice in the same
//! term. Therefore each data directory has a random number, its incarnation, and each node id belongs to one incarnation.
//! A copy of a data directory has the same incarnation. [`starts`](super::starts) recognizes it.

use std::collections::BTreeMap;
use std::sync::Arc;

use durahub_proto::peer::Hello;
use parking_lot::{Mutex, RwLock};

use super::starts::StartHistory;
use super::{MemberState, Metadata, NodeRecord};

/// Finds the incarnation (random number of the data directory) of each node id. The incarnations of registered nodes come
/// from the metadata.
#[derive(Debug)]
pub(crate) struct IncarnationRegistry {
    metadata: Arc<RwLock<Arc<Metadata>>>,
    /// Incarnations of nodes that are not registered in the metadata yet, by node id. Each value comes from the first
    /// `Hello` message that this process received from that node.
    first_greetings: Mutex<BTreeMap<u64, u64>>,
}

impl IncarnationRegistry {
    pub(crate) fn new(metadata: Arc<RwLock<Arc<Metadata>>>) -> Self {
        Self { metadata, first_greetings: Mutex::default() }
    }

    /// Returns an error if the calling node was removed from the cluster, if it has another data directory than before, or
    /// if its data directory is a copy.
    pub(crate) fn check(&self, hello: &Hello) -> Result<(), String> {
        let known = self.registered(hello.node).unwrap_or_else(|| {
            let mut first_greetings = self.first_greetings.lock();
            let incarnation = *first_greetings.entry(hello.node).or_insert(hello.incarnation);
            NodeRecord { node: hello.node, incarnation, ..NodeRecord::default() }
        });
        if known.state() != MemberState::Removed && has_other_directory(&known, hello.incarnation) {
            let node = known.node;
            return Err(format!(
                "node {node} is known with another data folder: start it with the folder that it used last, and never \
                 with an older copy. If that folder is lost, remove node {node} from the cluster, and start this one \
                 with --join and without --node-id"
            ));
        }
        check_incarnation(&known, hello.incarnation)?;
        StartHistory::of(hello).check(self.metadata.read().starts.get(&hello.node))
    }

    /// Returns the incarnation of a node id, or 0 if this node knows no incarnation. Every node sends its incarnation
    /// at the beginning of a connection. So if this node has received a vote from a node, it knows the incarnation of
    /// that node.
    pub(crate) fn incarnation(&self, node: u64) -> u64 {
        self.registered(node).map_or_else(
            || self.first_greetings.lock().get(&node).copied().unwrap_or_default(),
            |known| known.incarnation,
        )
    }

    /// Returns the metadata record of a node that has registered itself or was removed. Returns `None` for all other
    /// nodes.
    fn registered(&self, node: u64) -> Option<NodeRecord> {
        let metadata = self.metadata.read().clone();
        let known = metadata.nodes.get(&node)?;
        let is_decided = known.incarnation != 0 || known.state() == MemberState::Removed;
        is_decided.then(|| known.clone())
    }
}

/// Returns an error if the node was removed, or if the known incarnation of the node differs from `incarnation`. The
/// replicas store the error texts, so these texts must never change; see [`command`](super::command).
pub(crate) fn check_incarnation(known: &NodeRecord, incarnation: u64) -> Result<(), String> {
    let node = known.node;
    if known.state() == MemberState::Removed {
        return Err(format!(
            "node {node} was removed from the cluster, and ids are not used again: empty its data folder and \
             start it with --join and without --node-id"
        ));
    }
    if has_other_directory(known, incarnation) {
        return Err(format!(
            "node {node} is known with another data folder: restore that folder, or remove node {node} from \
             the cluster and start this one with --join and without --node-id"
        ));
    }
    Ok(())
}

/// Whether the node has registered itself with another incarnation.
fn has_other_directory(known: &NodeRecord, incarnation: u64) -> bool {
    known.incarnation != 0 && known.incarnation != incarnation
}

/// Whether the error text of [`check_incarnation`] means that the node was removed. The text is the same in all
/// versions.
pub(crate) fn is_removal(refusal: &str) -> bool {
    refusal.contains(" was removed from the cluster, ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_greeting_decides_until_the_node_is_registered() {
        let metadata = Arc::<RwLock<Arc<Metadata>>>::default();
        let registry = IncarnationRegistry::new(Arc::clone(&metadata));
        let hello = |node, incarnation| Hello { node, incarnation, ..Hello::default() };
        assert_eq!(registry.incarnation(2), 0);
        registry.check(&hello(2, 7)).unwrap();
        registry.check(&hello(2, 7)).unwrap();
        assert!(registry.check(&hello(2, 8)).unwrap_err().contains("another data folder"));
        assert_eq!(registry.incarnation(2), 7);
        let known = NodeRecord { node: 2, incarnation: 8, ..NodeRecord::default() };
        let nodes = BTreeMap::from([(2, known)]);
        *metadata.write() = Arc::new(Metadata { nodes, ..Metadata::default() });
        registry.check(&hello(2, 8)).unwrap();
        registry.check(&hello(2, 7)).unwrap_err();
        assert_eq!(registry.incarnation(2), 8);
    }
}
