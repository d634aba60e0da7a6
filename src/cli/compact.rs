//! `durahub cluster compact`: makes nodes compact their databases, and waits until they have finished.

use std::time::Duration;

use durahub_cluster::admin::messages::{NodeState, NodeStatus};
use durahub_cluster::admin::{AdminClient, AdminError};

use super::output;

/// Pause between two requests for the status.
const CHECK_PAUSE: Duration = Duration::from_millis(500);

/// Compacts one node, or all nodes. A node that fails does not keep the others from their compaction.
pub(crate) async fn run(client: &mut AdminClient, node: Option<u64>) -> anyhow::Result<()> {
    let has_data =
        |it: &NodeStatus| !matches!(it.state(), NodeState::Expected | NodeState::Removed);
    let members = client.status().await?.nodes.into_iter().filter(has_data).map(|it| it.node);
    let mut result = Ok(());
    for node in node.map_or_else(|| members.collect(), |node| vec![node]) {
        match compact(client, node).await {
            Ok(text) => output::print(&text)?,
            Err(error) if result.is_ok() => result = Err(error),
            Err(error) => output::print(&format!("{error}\n"))?,
        }
    }
    Ok(result?)
}

async fn compact(client: &mut AdminClient, node: u64) -> Result<String, AdminError> {
    let before = status_of(client, node).await?;
    client.compact(node).await?;
    let after = loop {
        tokio::time::sleep(CHECK_PAUSE).await;
        match status_of(client, node).await? {
            NodeStatus { compacting: true, .. } => {}
            finished => break finished,
        }
    };
    if !after.compaction_obstacle.is_empty() {
        let reason = after.compaction_obstacle;
        let text = format!("node {node} cannot compact its whole database, because {reason}");
        return Err(AdminError::Refused(text));
    }
    if !after.compaction_failure.is_empty() {
        let reason = after.compaction_failure;
        let text =
            format!("node {node} may still have deleted data in its files, because {reason}");
        return Err(AdminError::Refused(text));
    }
    let [before, after, rows] =
        [before.store_bytes, after.store_bytes, after.row_bytes].map(output::size);
    Ok(format!(
        "node {node}: the files had {before}, and now have {after}; the live rows have {rows}\n"
    ))
}

async fn status_of(client: &mut AdminClient, node: u64) -> Result<NodeStatus, AdminError> {
    match client.status().await?.nodes.into_iter().find(|it| it.node == node) {
        Some(status) if status.reachable => Ok(status),
        Some(_) => Err(AdminError::Unavailable(format!(
            "node {node} does not answer: repeat the command when the node runs"
        ))),
        None => Err(AdminError::Refused(format!(
            "there is no node {node}: `durahub cluster status` lists the nodes"
        ))),
    }
}
