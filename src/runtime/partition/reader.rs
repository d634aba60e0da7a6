//! Reads a partition from any node.
//!
//! Each read is a [`Query`]. If this node has an up-to-date replica, the query runs on its rows. Otherwise the leader
//! of the partition answers the query. In both cases, the answer includes everything that was committed before the
//! read. [`read_tree_level`] uses several queries if an instance has too many children for one answer.
//!
//! The only exception is [`allow_stale_reads`], with which the dashboard shows local rows when the quorum is lost.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use durahub_cluster::{Error, GroupId, Leadership};
use durahub_engine::HubId;
use durahub_engine::read::{
    EarlierGenerations, GetChildren, GetTreeNodes, Query, TreeNode, TreeNodeRef, TreeNodesAnswer,
};

use super::{Partitions, run_blocking};
use crate::partition::state_machine::{EngineView, Partition};

/// Time after which a read inside [`allow_stale_reads`] stops waiting for the quorum.
const QUORUM_WAIT: Duration = Duration::from_secs(1);

/// Maximum number of instances that one query returns with their children.
const NODES_PER_READ: usize = 32;

/// Pause while a partition builds its index of children after an upgrade.
const INDEX_PAUSE: Duration = Duration::from_millis(100);

tokio::task_local! {
    /// The groups whose local rows the task has read without a quorum. Set only inside [`allow_stale_reads`].
    static STALE_GROUPS: RefCell<BTreeSet<GroupId>>;
}

/// Runs `reading`, and lets its reads use the rows of this node if a partition has no quorum. Also returns the groups
/// for which this has happened. `reading` must not change anything, because its data may be old.
pub async fn allow_stale_reads<T>(reading: impl Future<Output = T>) -> (T, BTreeSet<GroupId>) {
    STALE_GROUPS
        .scope(RefCell::default(), async { (reading.await, STALE_GROUPS.with(RefCell::take)) })
        .await
}

/// Like `Partition::prepare_read`, but accepts the rows of this node if no quorum answers in time.
async fn prepare_read_or_stale(partition: &Partition) -> Result<bool, Error> {
    let has_no_leader = *partition.leadership().borrow() == Leadership::Follower { leader: None };
    let is_stale =
        has_no_leader || STALE_GROUPS.with(|stale| stale.borrow().contains(&partition.id()));
    if !is_stale
        && let Ok(Ok(is_here)) = tokio::time::timeout(QUORUM_WAIT, partition.prepare_read()).await
    {
        return Ok(is_here);
    }
    STALE_GROUPS.with(|stale| stale.borrow_mut().insert(partition.id()));
    Ok(true)
}

/// Runs a query on a thread that may wait for the disk. The answer includes everything that was committed before the
/// call.
///
/// # Errors
/// If the partition has no leader with a quorum.
pub async fn read<Q: Query>(partition: &Partition, query: Q) -> Result<Q::Answer, Error> {
    linearizable_reader(partition).await?.read(query).await
}

/// Reads instances and the children of all their generations. Skips an instance if it no longer exists, or if its id now
/// belongs to another instance. Returns each instance once.
///
/// # Errors
/// If a partition has no leader with a quorum.
pub async fn read_tree_level(
    partitions: &Partitions,
    hub: HubId,
    instances: Vec<TreeNodeRef>,
) -> Result<Vec<TreeNode>, Error> {
    let mut groups: BTreeMap<GroupId, (&Partition, Vec<TreeNodeRef>)> = BTreeMap::new();
    for instance in instances {
        let partition = partitions.of(hub, &instance.instance);
        groups.entry(partition.id()).or_insert((partition, Vec::new())).1.push(instance);
    }
    let (mut nodes, mut known) = (Vec::new(), BTreeSet::new());
    for (partition, instances) in groups.into_values() {
        for instances in instances.chunks(NODES_PER_READ) {
            nodes.extend(read_tree_nodes(partition, hub, instances).await?);
        }
    }
    nodes.retain(|node| known.insert(node.target.instance.clone()));
    for node in &mut nodes {
        add_earlier_children(partitions, hub, node).await?;
    }
    Ok(nodes)
}

/// Whether a descendant of `root` meets a condition.
///
/// # Errors
/// If a partition has no leader with a quorum.
pub(crate) async fn has_descendant(
    partitions: &Partitions,
    hub: HubId,
    root: &TreeNode,
    condition: impl Fn(&TreeNode) -> bool,
) -> Result<bool, Error> {
    let mut known = BTreeSet::from([root.target.instance.clone()]);
    let mut level = root.children.clone();
    while !level.is_empty() {
        let mut nodes = read_tree_level(partitions, hub, level).await?;
        if nodes.iter().any(&condition) {
            return Ok(true);
        }
        nodes.retain(|child| known.insert(child.target.instance.clone()));
        level = nodes.into_iter().flat_map(|child| child.children).collect();
    }
    Ok(false)
}

/// Adds the children of an instance's earlier generations. They can be in any partition.
///
/// # Errors
/// If a partition has no leader with a quorum.
pub(crate) async fn add_earlier_children(
    partitions: &Partitions,
    hub: HubId,
    node: &mut TreeNode,
) -> Result<(), Error> {
    if let Some(parent) = node.earlier.take() {
        node.children.extend(find_children(partitions, hub, parent).await?);
    }
    Ok(())
}

/// Asks all partitions for the children of some generations of an orchestration.
///
/// # Errors
/// If a partition has no leader with a quorum.
pub async fn find_children(
    partitions: &Partitions,
    hub: HubId,
    parent: EarlierGenerations,
) -> Result<Vec<TreeNodeRef>, Error> {
    let mut children = Vec::new();
    for partition in partitions.all() {
        let mut next = Some(String::new());
        while let Some(after) = next {
            let answer =
                read(partition, GetChildren { hub, parent: parent.clone(), after: after.clone() })
                    .await?;
            if answer.next == Some(after) {
                tokio::time::sleep(INDEX_PAUSE).await;
            }
            children.extend(answer.children);
            next = answer.next;
        }
    }
    Ok(children)
}

/// Reads instances of one partition, and the children of their current generations.
pub(crate) async fn read_tree_nodes(
    partition: &Partition,
    hub: HubId,
    instances: &[TreeNodeRef],
) -> Result<Vec<TreeNode>, Error> {
    let (mut nodes, mut rest) = (Vec::new(), instances);
    while !rest.is_empty() {
        let query = GetTreeNodes { hub, known: rest.to_vec(), from: 0, in_parts: true };
        let TreeNodesAnswer { seen, covered } = read(partition, query).await?;
        for node in seen {
            nodes.extend(read_tree_node(partition, hub, rest, node).await?);
        }
        // An answer may contain fewer instances than requested, but at least one. The loop requests the others again.
        rest = covered.and_then(|covered| rest.get(covered.max(1) as usize..)).unwrap_or_default();
    }
    Ok(nodes)
}

/// Reads the remaining children of an instance. `node` contains the first children.
async fn read_tree_node(
    partition: &Partition,
    hub: HubId,
    instances: &[TreeNodeRef],
    mut node: TreeNode,
) -> Result<Option<TreeNode>, Error> {
    while let Some(from) = node.more {
        // The attempts of a child can have the same id. Only one of their references matches.
        let known: Vec<_> =
            instances.iter().filter(|it| it.instance == node.target.instance).cloned().collect();
        let query = |from| GetTreeNodes { hub, known: known.clone(), from, in_parts: true };
        let Some(next) = read(partition, query(from)).await?.seen.pop() else { return Ok(None) };
        if next.target == node.target {
            node.children.extend(next.children);
            node.more = next.more;
            continue;
        }
        // The instance has begun a new generation, which has other children. Therefore all its children are read again.
        let Some(current) = read(partition, query(0)).await?.seen.pop() else { return Ok(None) };
        node = current;
    }
    Ok(Some(node))
}

/// Returns a reader that sees everything that was committed before the call.
///
/// # Errors
/// If the partition has no leader with a quorum.
pub async fn linearizable_reader(partition: &Partition) -> Result<PartitionReader<'_>, Error> {
    if STALE_GROUPS.try_with(|_| ()).is_ok()
        && partition.has_replica()
        && !partition.is_only_member()
    {
        return Ok(PartitionReader {
            partition,
            is_here: Box::pin(prepare_read_or_stale(partition)).await?,
        });
    }
    Ok(PartitionReader { partition, is_here: Box::pin(partition.prepare_read()).await? })
}

/// Reads a partition. Each read includes everything that was committed before the reader was created.
#[derive(Clone, Copy)]
pub struct PartitionReader<'a> {
    partition: &'a Partition,
    is_here: bool,
}

impl PartitionReader<'_> {
    /// Whether the reader uses the rows of this node. Otherwise the leader answers the queries.
    #[must_use]
    pub fn is_here(&self) -> bool {
        self.is_here
    }

    /// Runs a short query on the current thread. It should read only a few rows.
    ///
    /// # Errors
    /// If this node has no up-to-date replica and the leader cannot be reached.
    pub async fn read_inline<Q: Query>(&self, query: Q) -> Result<Q::Answer, Error> {
        if self.is_here
            && let Some(answer) =
                self.partition.try_search_stale(|rows| query.run(&EngineView(rows)))
        {
            return Ok(answer);
        }
        self.query_leader(query).await
    }

    /// Runs a query on a thread that may wait for the disk.
    ///
    /// # Errors
    /// If this node has no up-to-date replica and the leader cannot be reached.
    pub async fn read<Q: Query>(&self, query: Q) -> Result<Q::Answer, Error> {
        if !self.is_here {
            return self.query_leader(query).await;
        }
        let partition = self.partition.clone();
        let reading = run_blocking(move || {
            let answer = partition.try_search_stale(|rows| query.run(&EngineView(rows)));
            answer.ok_or(query)
        });
        match reading.await {
            Some(Ok(answer)) => Ok(answer),
            // The replica was removed from this node in the meantime.
            Some(Err(query)) => self.query_leader(query).await,
            None => Err(Error::Stopping),
        }
    }

    async fn query_leader<Q: Query>(&self, query: Q) -> Result<Q::Answer, Error> {
        let answer = Box::pin(self.partition.query(query.into_bytes())).await?;
        prost::Message::decode(answer).map_err(|error| Error::Unavailable(error.to_string()))
    }
}
