//! Current addresses of the cluster's nodes.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::RwLock;

use crate::peer::Peer;

/// Addresses (`host:port`) at which nodes accept the calls of other nodes. They may be newer than the addresses in the
/// membership of a Raft group.
#[derive(Clone, Default)]
pub struct AddressBook(Arc<RwLock<Addresses>>);

#[derive(Default)]
struct Addresses {
    known: HashMap<u64, String>,
    configured: HashMap<u64, String>,
    pinned: HashMap<u64, String>,
}

impl AddressBook {
    /// Adds or replaces the addresses (`host:port`) of nodes. Empty addresses are ignored.
    pub(crate) fn extend(&self, addresses: impl IntoIterator<Item = (u64, String)>) {
        self.0
            .write()
            .known
            .extend(addresses.into_iter().filter(|(_, address)| !address.is_empty()));
    }

    /// Sets the addresses of nodes from the configuration of this node. The transport uses such an address if a node does
    /// not answer at its known address. So nodes find each other after all of them have moved.
    pub(crate) fn set_configured(&self, addresses: impl IntoIterator<Item = (u64, String)>) {
        self.0.write().configured = addresses.into_iter().collect();
    }

    /// Sets a fixed address for a node, for example the address of a proxy. The transport then ignores the address of
    /// this node in the cluster metadata.
    pub fn pin(&self, node: u64, address: String) {
        self.0.write().pinned.insert(node, address);
    }

    /// Ids of all nodes in the address book, in ascending order.
    pub(crate) fn nodes(&self) -> Vec<u64> {
        let mut nodes: Vec<u64> = self.0.read().known.keys().copied().collect();
        nodes.sort_unstable();
        nodes
    }

    /// Returns the address of one node, or the addresses of all nodes if `node` is `None`. Fixed addresses from
    /// [`AddressBook::pin`] are not included.
    pub(crate) fn addresses(&self, node: Option<u64>) -> Vec<String> {
        let addresses = self.0.read();
        let known = addresses.known.iter().filter(|(id, _)| node.is_none_or(|node| node == **id));
        known.map(|(_, address)| address.clone()).collect()
    }

    /// Returns the best address of a node.
    pub(crate) fn find(&self, peer: &Peer) -> String {
        let addresses = self.0.read();
        let known = addresses.pinned.get(&peer.id).or_else(|| addresses.known.get(&peer.id));
        // Before this node has read the cluster metadata, the address book may not contain the other node. Then the
        // address comes from the membership of the Raft group.
        known.unwrap_or(&peer.address).clone()
    }

    /// Returns all addresses at which a node may answer. The best address is first.
    pub(crate) fn candidates(&self, peer: &Peer) -> Vec<String> {
        let best = self.find(peer);
        let addresses = self.0.read();
        let is_pinned = addresses.pinned.contains_key(&peer.id);
        let configured = addresses.configured.get(&peer.id);
        let configured = configured.filter(|address| !is_pinned && **address != best).cloned();
        std::iter::once(best).chain(configured).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_configured_address_is_the_second_choice() {
        let book = AddressBook::default();
        let peer = Peer { id: 2, address: "member:1".into() };
        assert_eq!(book.candidates(&peer), ["member:1"]);
        book.set_configured([(2, "configured:1".into())]);
        assert_eq!(book.candidates(&peer), ["member:1", "configured:1"]);
        book.extend([(2, "known:1".into())]);
        assert_eq!(book.candidates(&peer), ["known:1", "configured:1"]);
        book.extend([(2, "configured:1".into())]);
        assert_eq!(book.candidates(&peer), ["configured:1"]);
        book.pin(2, "pinned:1".into());
        assert_eq!(book.candidates(&peer), ["pinned:1"]);
    }
}
