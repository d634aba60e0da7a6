//! `durahub cluster check-scale-in`: checks that a planned list of nodes matches the members of the cluster.
//!
//! The Helm chart runs this command before upgrades and rollbacks.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::Args;
use durahub_cluster::admin::messages::{NodeState, NodeStatus, StatusResponse};

use super::client_args::ClientArgs;
use super::connect;
use super::failure::{Failure, Reason};

/// Time limit for the status from one node.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);

/// Arguments of `durahub cluster check-scale-in`.
#[derive(Debug, Args)]
pub(crate) struct ScaleInArgs {
    /// Peer addresses of all nodes that continue to run, comma separated. The command asks these nodes if --endpoint
    /// has no current status.
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', required = true)]
    keep: Vec<String>,
    /// Node ids in the settings of these nodes, comma separated. The check fails if the cluster has removed such an id.
    #[arg(long, value_name = "ID", value_delimiter = ',')]
    node_ids: Vec<u64>,
    /// Peer address of the first node that would stop. Set it to allow the repair of a cluster that does not answer:
    /// the check then succeeds if this name does not resolve.
    #[arg(long, value_name = "HOST:PORT")]
    first_stopped: Option<String>,
}

/// Runs the check. Returns the text to print.
pub(crate) async fn run(
    args: &ScaleInArgs,
    url: &str,
    dial: &ClientArgs,
) -> anyhow::Result<String> {
    let error = match current_status(url, dial).await {
        Ok(status) => return check(&status, args),
        Err(error) => error,
    };
    let scheme = url.split_once("://").map_or("http", |(scheme, _)| scheme);
    for address in &args.keep {
        if let Ok(status) = current_status(&format!("{scheme}://{address}"), dial).await {
            return check(&status, args);
        }
    }
    let Some(address) = &args.first_stopped else { return Err(error) };
    if tokio::net::lookup_host(address.as_str()).await.is_ok() {
        return Err(error).with_context(|| {
            format!("cannot check whether {address} is still a member; repair the cluster first")
        });
    }
    Ok(format!(
        "the cluster does not answer ({error:#}), but no node stops: {address} does not exist\n"
    ))
}

/// Requests the status from a node. Fails if the node does not know the current members.
async fn current_status(url: &str, dial: &ClientArgs) -> anyhow::Result<StatusResponse> {
    let unreachable = |text: &str| Failure::new(Reason::Unreachable, format!("{url} {text}"));
    let request = async { anyhow::Ok(connect::admin_client(url, dial).await?.status().await?) };
    let response = tokio::time::timeout(STATUS_TIMEOUT, Box::pin(request)).await;
    let status = response.map_err(|_| unreachable("does not answer"))??;
    if status.outdated || is_removed(&status, status.node) {
        return Err(unreachable("has no quorum, or is not a member of the cluster").into());
    }
    Ok(status)
}

fn is_removed(status: &StatusResponse, id: u64) -> bool {
    !status.nodes.iter().any(|node| node.node == id && node.state() != NodeState::Removed)
}

/// Compares the members with the arguments. The check ignores a reserved node id if no node with this id votes in a
/// partition.
fn check(status: &StatusResponse, args: &ScaleInArgs) -> anyhow::Result<String> {
    let is_member = |node: &&NodeStatus| match node.state() {
        NodeState::Expected => node.votes_in > 0,
        state => state != NodeState::Removed,
    };
    let others =
        status.nodes.iter().filter(is_member).filter(|node| !args.keep.contains(&node.address));
    let others: Vec<_> =
        others.map(|node| format!("node {} ({})", node.node, node.address)).collect();
    ensure!(
        others.is_empty(),
        "still in the cluster: {}. Remove each of these nodes with `durahub cluster remove-node ID` and wait until \
         `durahub cluster status` no longer lists it",
        others.join(", ")
    );
    let removed = args.node_ids.iter().filter(|id| is_removed(status, **id));
    let removed: Vec<_> = removed.map(|id| format!("node {id}")).collect();
    ensure!(
        removed.is_empty(),
        "no longer in the cluster: {}. A node cannot start with a removed id. It must join under a new id \
         (docs/recovery.md#a-lost-volume)",
        removed.join(", ")
    );
    Ok("the cluster contains no other nodes than those in --keep\n".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs the check for a cluster that contains only node 2 at `b:8083`.
    fn check_node(
        state: NodeState,
        votes_in: u32,
        keep: &str,
        ids: &[u64],
    ) -> anyhow::Result<String> {
        let (address, state) = ("b:8083".to_owned(), state.into());
        let node = NodeStatus { node: 2, address, state, votes_in, ..NodeStatus::default() };
        let status = StatusResponse { nodes: vec![node], ..StatusResponse::default() };
        let keep = vec![keep.to_owned()];
        check(&status, &ScaleInArgs { keep, node_ids: ids.to_vec(), first_stopped: None })
    }

    #[test]
    fn check_fails_while_another_node_is_in_the_cluster() {
        for state in [NodeState::Draining, NodeState::Leaving, NodeState::Expected] {
            let message = check_node(state, 1, "a:8083", &[]).unwrap_err().to_string();
            assert!(message.starts_with("still in the cluster: node 2 (b:8083)."), "{message}");
            check_node(state, 1, "b:8083", &[]).unwrap();
        }
        check_node(NodeState::Expected, 0, "a:8083", &[]).unwrap();
    }

    #[test]
    fn check_fails_for_a_removed_node_id() {
        let message = check_node(NodeState::Active, 1, "b:8083", &[1, 2]).unwrap_err().to_string();
        assert!(message.starts_with("no longer in the cluster: node 1."), "{message}");
    }
}
