//! Finds the unfinished compensation that needs an ended orchestration.
//!
//! A payout has paid and then failed, and so has its refund. A nightly purge of all failed instances would now lose the refund without
//! a trace. So whatever deletes instances without a person naming them asks here first.

use std::collections::BTreeSet;

use durahub_cluster::Error;
use durahub_engine::HubId;
use durahub_engine::read::{TreeNode, TreeNodeRef};

use super::{Partitions, reader};

/// Whether an unfinished compensation needs this orchestration: its handler, a descendant of that handler, its instance, or a
/// failed ancestor of that instance, whose repair would start the instance over.
///
/// # Errors
/// If a partition has no leader with a quorum.
pub async fn is_needed(
    partitions: &Partitions,
    hub: HubId,
    node: &TreeNode,
) -> Result<bool, Error> {
    let is_due = |it: &TreeNode| it.due_handler.is_some();
    Ok(is_due(node)
        || (node.is_below_handler && has_due_root(partitions, hub, node).await?)
        || (node.has_failed && reader::has_descendant(partitions, hub, node, is_due).await?))
}

async fn has_due_root(partitions: &Partitions, hub: HubId, node: &TreeNode) -> Result<bool, Error> {
    let (mut known, mut next) = (BTreeSet::new(), node.parent.clone());
    while let Some(parent) = next.filter(|it| known.insert(it.instance.clone())) {
        let partition = partitions.of(hub, &parent.instance);
        let parent = [TreeNodeRef::root(parent.instance)];
        let Some(parent) = reader::read_tree_nodes(partition, hub, &parent).await?.pop() else {
            break;
        };
        if parent.parent.is_none() {
            return Ok(parent.due_handler.is_some());
        }
        next = parent.parent;
    }
    Ok(false)
}
