//! Determines the identity of a starting node: its node id and its cluster id. Also checks that the node may use this
//! node id.
//!
//! - A node that starts alone is a cluster with one member.
//! - In a new cluster with several nodes, every node gets the same list of members. Each node computes the same cluster
//!   id from this list.
//! - A node with a new data directory first asks the other members whether its id was used before. If so, the node does
//!   not start: it may have lost its old data directory, and with it the votes that it has given.
//! - A node that joins a running cluster gets its node id and the cluster id from a member. The controller gives the
//!   new node replicas and votes later.
//! - A node that starts again has its ids in its data directory. The list of members may contain new addresses, so that the
//!   nodes find each other after all of them have moved.

use std::collections::BTreeMap;
use std::time::Duration;

use durahub_proto::peer::{IdentifyRequest, JoinRequest};
use futures::future::join_all;
use tokio::time::Instant;

use crate::config::{NodeConfig, Options, Storage};
use crate::error::StartError;
use crate::hash::mix;
use crate::metadata::Metadata;
use crate::node::data_dir::{DataDir, NodeIdentity};
use crate::node::identity::{BASELINE_FORMAT, FORMAT};
use crate::peer::PeerError;

/// Time limit for joining a cluster.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for an answer at the advertised address of this node. This process does not listen yet, so only a second
/// process with the same settings answers there. The limit is short, because every restart makes this request.
const OWN_ADDRESS_TIMEOUT: Duration = Duration::from_millis(500);

/// Determines the identity of a starting node. `known` is the identity in the data directory, if there is one.
pub(crate) async fn determine_identity(
    config: &NodeConfig,
    known: Option<NodeIdentity>,
) -> Result<NodeIdentity, StartError> {
    let members = &config.options.initial_members;
    let cluster_of_list = (members.len() > 1).then(|| cluster_id_text(members));
    if let Some(known) = known {
        let node = if config.node_id == 0 { known.node } else { config.node_id };
        check_members(node, members)?;
        let partitions = if known.joined { known.partitions } else { config.partitions };
        return Ok(NodeIdentity { node, partitions, ..known });
    }
    let random = || mix((config.stamp)().1);
    let incarnation = random() | 1;
    if !config.options.join.is_empty() {
        let incarnation = match &config.storage {
            Storage::Directory(path) => DataDir::incarnation_for_join(path, incarnation)?,
            Storage::Memory => incarnation,
        };
        return join(config, incarnation).await;
    }
    let node = config.node_id.max(1);
    check_members(node, members)?;
    if let Some(cluster) = &cluster_of_list {
        check_with_members(config, node, cluster).await?;
    }
    Ok(NodeIdentity {
        // Other members may have an older version.
        format: if config.options.initial_members.len() > 1 { BASELINE_FORMAT } else { FORMAT },
        cluster: cluster_of_list.unwrap_or_else(|| format!("{:016x}{:016x}", random(), random())),
        node,
        partitions: config.partitions,
        incarnation,
        joined: false,
    })
}

/// Asks the other configured members whether this node id was used before with another data directory. Members that do not
/// answer are ignored, because they may also be starting for the first time.
async fn check_with_members(
    config: &NodeConfig,
    node: u64,
    cluster: &str,
) -> Result<(), StartError> {
    let others = config.options.initial_members.iter().filter(|(id, _)| **id != node);
    let requests = others.map(|(_, address)| {
        let request = IdentifyRequest { cluster: cluster.to_owned(), node };
        config.options.transport.identify(address, request)
    });
    for answer in join_all(requests).await.into_iter().flatten() {
        let refused = |reason: String| Err(StartError::Refused { reason });
        if answer.cluster != cluster {
            return refused(format!(
                "node {} of --initial-cluster belongs to cluster {}, but this list results in cluster {cluster}: \
                 use the same list on every node. If the other nodes were restored from a backup, restore this node \
                 from the same backup before its first start",
                answer.node, answer.cluster
            ));
        }
        if answer.removed {
            return refused(format!(
                "node {node} was removed, and ids are not used again: start it with --join and without --node-id"
            ));
        }
        if answer.known_incarnation != 0 {
            return refused(format!(
                "node {node} was in the cluster before with another data directory: start it with the directory that it \
                 used last, and never with an older copy. If that directory is lost, remove node {node} from the \
                 cluster, and start this one with --join and without --node-id"
            ));
        }
    }
    Ok(())
}

/// Checks the addresses of a node that starts again.
///
/// - No other process may run the same node. Such a process answers at the address that the node had before.
/// - The list of initial members may differ from the list with which the cluster was created, because nodes can move.
///   But the nodes in it must not belong to another cluster.
///
/// `stored` is the metadata in the data directory. It is empty if the cluster was not bootstrapped yet, or if an older
/// version wrote the directory.
pub(crate) async fn check_addresses(
    config: &NodeConfig,
    identity: &NodeIdentity,
    stored: &Metadata,
) -> Result<(), StartError> {
    let Storage::Directory(path) = &config.storage else { return Ok(()) };
    let Options { initial_members: listed, peer_address, transport, .. } = &config.options;
    let is_unchanged = listed.len() <= 1 || cluster_id_text(listed) == identity.cluster;
    let is_stored = |(node, address): &(&u64, &String)| {
        stored.nodes.get(*node).is_some_and(|known| known.address == **address)
    };
    let moved: Vec<_> = listed.iter().filter(|it| !is_unchanged && !is_stored(it)).collect();
    let unknown = moved.iter().find(|(node, _)| !stored.nodes.contains_key(*node));
    if let Some((node, _)) = unknown
        && !stored.nodes.is_empty()
    {
        // This node was the only member, so no node can have joined while it was down. The unknown nodes in the list
        // would form a second cluster.
        if !identity.joined && stored.nodes.len() == 1 {
            let (found, wanted) = (identity.cluster.clone(), cluster_id_text(listed));
            return Err(StartError::OtherCluster { path: path.clone(), found, wanted });
        }
        // In a larger cluster, the other node may have joined while this node was down.
        tracing::warn!(
            peer = **node,
            "--initial-cluster names a node that this node does not know; a new node joins only with --join"
        );
    }
    let others = moved.into_iter().filter(|(node, _)| **node != identity.node);
    let former = stored.nodes.get(&identity.node).map(|known| &known.address);
    let former = former.filter(|address| !address.is_empty());
    let asked = others.map(|(_, address)| (address, true)).chain(former.map(|it| (it, false)));
    let requests = asked.map(|(address, is_listed)| async move {
        let request = IdentifyRequest { cluster: identity.cluster.clone(), node: identity.node };
        let limit = if address == peer_address { OWN_ADDRESS_TIMEOUT } else { JOIN_TIMEOUT };
        let answer = tokio::time::timeout(limit, transport.identify(address, request)).await;
        Some((address, is_listed, answer.ok()?.ok()?))
    });
    for (address, is_listed, answer) in join_all(requests).await.into_iter().flatten() {
        let path = path.clone();
        if answer.cluster != identity.cluster {
            if is_listed {
                let (found, wanted) = (identity.cluster.clone(), answer.cluster);
                return Err(StartError::OtherCluster { path, found, wanted });
            }
        } else if answer.node == identity.node {
            let (node, address) = (answer.node, address.clone());
            return Err(StartError::SecondProcess { path, node, address });
        }
    }
    Ok(())
}

/// Asks nodes of a running cluster to let this node join. Repeats the request until a node accepts or refuses it, or
/// until the time limit has passed.
async fn join(config: &NodeConfig, incarnation: u64) -> Result<NodeIdentity, StartError> {
    let Options { join: addresses, transport, peer_address, zone, .. } = &config.options;
    let deadline = Instant::now() + JOIN_TIMEOUT;
    loop {
        let mut reason = String::new();
        for address in addresses {
            let request = JoinRequest {
                incarnation,
                node: config.node_id,
                address: peer_address.clone(),
                zone: zone.clone(),
            };
            match transport.join(address, request).await {
                Ok(answer) if ![0, answer.node].contains(&config.node_id) => {
                    let reason = format!(
                        "an earlier start with this data directory has joined as node {0}: use --node-id {0}",
                        answer.node
                    );
                    return Err(StartError::Refused { reason });
                }
                Ok(answer) => {
                    if let Some(address_book) = transport.addresses() {
                        let members = answer.members.into_iter();
                        address_book.extend(members.map(|member| (member.node, member.address)));
                    }
                    return Ok(NodeIdentity {
                        format: answer.data_format.clamp(BASELINE_FORMAT, FORMAT),
                        cluster: answer.cluster,
                        node: answer.node,
                        partitions: answer.partitions,
                        incarnation,
                        joined: true,
                    });
                }
                Err(PeerError::Failed { reason, .. }) => {
                    return Err(StartError::Refused { reason });
                }
                Err(error) => reason = error.reason(),
            }
        }
        if Instant::now() >= deadline {
            return Err(StartError::NoMember { addresses: addresses.clone(), reason });
        }
        tracing::info!(%reason, "no member lets this node join yet");
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

/// Refuses to start a member of a cluster that would accept no other node. The first node of a cluster can have the settings of a
/// single node, so only its data shows that others have joined.
pub(crate) fn check_peers(
    config: &NodeConfig,
    identity: &NodeIdentity,
    stored: &Metadata,
) -> Result<(), StartError> {
    let has_others = stored.other_members(identity.node).next().is_some()
        || (identity.joined && stored.nodes.is_empty());
    match config.options.peer_refusal {
        Some(remedy) if has_others => Err(StartError::PeersRefused { remedy }),
        _ => Ok(()),
    }
}

/// Checks that the list of initial members contains this node. An empty list is valid, because a single node needs no
/// list.
pub(crate) fn check_members(node: u64, members: &BTreeMap<u64, String>) -> Result<(), StartError> {
    if members.is_empty() || members.contains_key(&node) {
        return Ok(());
    }
    Err(StartError::Setting {
        name: "initial-cluster",
        value: format!("{:?}", members.keys().collect::<Vec<_>>()),
        rule: "a list that contains the id of this node",
    })
}

/// Computes the id of a new cluster from its list of members. All members have the same list, so they compute the same
/// id.
pub(crate) fn cluster_of_members(members: &BTreeMap<u64, String>) -> u128 {
    let text =
        members.iter().map(|(id, address)| format!("{id}={address}")).collect::<Vec<_>>().join(",");
    let mut halves = [0x6475_7261_6875_6231_u64, 0x6475_7261_6875_6232];
    for byte in text.bytes() {
        for half in &mut halves {
            *half = mix(*half ^ u64::from(byte));
        }
    }
    u128::from(halves[0]) << 64 | u128::from(halves[1])
}

fn cluster_id_text(members: &BTreeMap<u64, String>) -> String {
    format!("{:032x}", cluster_of_members(members))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_members_compute_the_same_cluster_id() {
        let members = |last: &str| BTreeMap::from([(1, "a:1".to_owned()), (2, last.to_owned())]);
        assert_eq!(cluster_of_members(&members("b:1")), cluster_of_members(&members("b:1")));
        assert_ne!(cluster_of_members(&members("b:1")), cluster_of_members(&members("b:2")));
        assert_eq!(cluster_id_text(&members("b:1")).len(), 32);
    }

    #[test]
    fn a_list_of_members_without_this_node_is_refused() {
        let members = BTreeMap::from([(1, "a:1".to_owned())]);
        assert!(check_members(1, &members).is_ok());
        assert!(check_members(2, &members).unwrap_err().to_string().contains("initial-cluster"));
        assert!(check_members(2, &BTreeMap::new()).is_ok());
    }
}
