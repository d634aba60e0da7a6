//! Finds replicas whose state differs from that of the other replicas, and stops them.
//!
//! The leader of a Raft group regularly proposes a *hash point*. This is a log entry at which every replica stores the
//! hash of its state (`raft/state_hash.rs`). In the next round, the leader requests the stored hashes from all replicas
//! and compares the hashes of the same log index.
//!
//! If more than half of the replicas have the same hash, the leader sends this hash to each replica with another hash.
//! Such a replica compares it with its own stored hash. If the two hashes differ, the replica goes into quarantine: it
//! neither votes nor answers reads, so its wrong state cannot spread. The replica of the leader itself can go into
//! quarantine too.
//!
//! If no hash has a majority, the leader only logs an error, because it cannot know which state is right.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use durahub_proto::peer::{Quarantine, StateHash, StateHashes};
use futures::future::join_all;
use prost::Message;

use crate::controller::metadata_client::MetadataClient;
use crate::error::Error;
use crate::metadata::command::{CommandRecord, HashPoint, MetadataCommand};
use crate::partition::Partition;
use crate::peer::{Call, Method};

/// Time limit for the answer of another replica.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Result of comparing the state hashes of all replicas at one log index.
#[derive(Debug, PartialEq, Eq)]
enum Comparison {
    Equal,
    /// More than half of the replicas have the hash `expected`. The replicas on the nodes in `nodes` have other hashes.
    Minority {
        expected: u64,
        nodes: Vec<u64>,
    },
    /// The replicas have different hashes, and no hash has a majority.
    NoMajority,
}

/// Compares the state hashes of the replicas at one log index. `hashes` contains the hash of each replica that has
/// answered, by node id. `replicas` is the number of all replicas: a majority of the answers is not enough, because the
/// silent replicas could have another state.
fn compare_hashes(hashes: &BTreeMap<u64, u64>, replicas: usize) -> Comparison {
    let mut counts = BTreeMap::<u64, usize>::new();
    hashes.values().for_each(|hash| *counts.entry(*hash).or_default() += 1);
    if counts.len() <= 1 {
        return Comparison::Equal;
    }
    let majority = counts.iter().find(|(_, count)| **count * 2 > replicas);
    match majority {
        Some((expected, _)) => {
            let others = hashes.iter().filter(|(_, hash)| *hash != expected);
            Comparison::Minority {
                expected: *expected,
                nodes: others.map(|(node, _)| *node).collect(),
            }
        }
        None => Comparison::NoMajority,
    }
}

/// Compares the replicas of every Raft group that this node leads, once per `interval`.
pub(crate) async fn compare_replicas(
    groups: Arc<[Partition]>,
    metadata: Arc<MetadataClient>,
    interval: Duration,
) {
    loop {
        for partition in groups.iter() {
            tokio::time::sleep(interval / groups.len() as u32).await;
            let progress = partition.progress();
            let members = [progress.voters, progress.learners].concat();
            if progress.leader == Some(metadata.node_id)
                && members.len() > 1
                && let Err(error) = compare(partition, &members, &metadata).await
            {
                tracing::debug!(partition = %partition.id(), %error, "could not compare the replicas");
            }
        }
    }
}

/// Compares the state hashes that the replicas of a group have stored. Then proposes the next hash point, a log entry
/// at which every replica stores the hash of its state. The replicas have time to apply this entry until the next
/// comparison.
async fn compare(
    partition: &Partition,
    members: &[u64],
    metadata: &MetadataClient,
) -> Result<(), Error> {
    let others = members.iter().copied().filter(|node| *node != metadata.node_id);
    let requests = others.map(|node| async move {
        let (group, payload) = (partition.id(), Bytes::new());
        let call = Call { group, method: Method::StateHashes, payload };
        let answer = metadata.call(node, call, ANSWER_TIMEOUT).await.ok()?;
        Some((node, StateHashes::decode(answer).ok()?.hashes))
    });
    let mut by_node: BTreeMap<u64, Vec<StateHash>> =
        join_all(requests).await.into_iter().flatten().collect();
    let own = state_hashes(partition).hashes;
    by_node.insert(metadata.node_id, own.clone());
    for StateHash { index, .. } in own {
        let hashes = by_node.iter().filter_map(|(node, hashes)| {
            hashes.iter().find(|hash| hash.index == index).map(|hash| (*node, hash.hash))
        });
        let hashes: BTreeMap<u64, u64> = hashes.collect();
        match compare_hashes(&hashes, members.len()) {
            Comparison::Equal => {}
            Comparison::NoMajority => tracing::error!(
                partition = %partition.id(), index, noted = ?hashes,
                "the replicas have different states and no state has a majority: compare their data first"
            ),
            Comparison::Minority { expected, nodes } => {
                tracing::error!(
                    partition = %partition.id(), index, ?nodes,
                    "replicas on these nodes have another state than the majority"
                );
                for node in nodes {
                    let quarantine = Quarantine { index, expected };
                    request_quarantine(partition, metadata, node, quarantine).await;
                }
                return Ok(());
            }
        }
    }
    let hash_point = MetadataCommand::HashPoint(HashPoint {});
    partition.propose_system(CommandRecord::encode(hash_point)).await.map(drop)
}

async fn request_quarantine(
    partition: &Partition,
    metadata: &MetadataClient,
    node: u64,
    request: Quarantine,
) {
    let payload = Bytes::from(request.encode_to_vec());
    if node == metadata.node_id {
        return drop(quarantine(partition, payload).await);
    }
    let call = Call { group: partition.id(), method: Method::Quarantine, payload };
    if let Err(error) = metadata.call(node, call, ANSWER_TIMEOUT).await {
        tracing::error!(
            partition = %partition.id(), node, %error,
            "could not quarantine the diverged replica"
        );
    }
}

/// Returns the state hashes that the replica of this node has stored, each with its log index.
pub(crate) fn state_hashes(partition: &Partition) -> StateHashes {
    let Ok(group) = partition.group() else { return StateHashes::default() };
    let points = group.shared_state().state_hashes.lock();
    let hashes = points.iter().map(|(index, hash)| StateHash { index: *index, hash: *hash });
    StateHashes { hashes: hashes.collect() }
}

/// Compares the state hash of this node's replica with the hash in a request. If the hashes differ, the replica goes
/// into quarantine: it stops permanently.
///
/// `payload` is an encoded [`Quarantine`] request. It contains a log index, and the hash that most replicas have at
/// this index.
pub(crate) async fn quarantine(partition: &Partition, payload: Bytes) -> Result<Bytes, Error> {
    let Quarantine { index, expected } = Quarantine::decode(payload).map_err(Error::unavailable)?;
    let own = state_hashes(partition).hashes.into_iter().find(|hash| hash.index == index);
    if own.is_some_and(|own| own.hash != expected) {
        let text = format!(
            "the state of partition {} on node {} differs from that of most others at log index {index}",
            partition.id(),
            partition.inner.context.node
        );
        partition.quarantine(text).await?;
    }
    Ok(Bytes::new())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_majority_decides_which_replicas_have_diverged() {
        let compare =
            |hashes: &[(u64, u64)]| compare_hashes(&hashes.iter().copied().collect(), hashes.len());
        assert_eq!(compare(&[(1, 5), (2, 5), (3, 5)]), Comparison::Equal);
        assert_eq!(compare(&[(1, 5)]), Comparison::Equal);
        let minority = |nodes: &[u64]| Comparison::Minority { expected: 5, nodes: nodes.to_vec() };
        assert_eq!(compare(&[(1, 5), (2, 6), (3, 5)]), minority(&[2]));
        assert_eq!(compare(&[(1, 7), (2, 6), (3, 5), (4, 5), (5, 5)]), minority(&[1, 2]));
        assert_eq!(compare(&[(1, 5), (2, 6)]), Comparison::NoMajority);
        assert_eq!(compare(&[(1, 7), (2, 6), (3, 5), (4, 5)]), Comparison::NoMajority);
        let answers = BTreeMap::from([(1, 5), (2, 6), (3, 5)]);
        assert_eq!(compare_hashes(&answers, 5), Comparison::NoMajority, "two of five are silent");
    }
}
