//! `durahub cluster`: shows and changes a running cluster. The command can connect to the gRPC port or the peer port of
//! any node. Only `durahub cluster new-id` changes data directories instead.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use durahub_base::clock;
use durahub_cluster::admin::AdminError;
use durahub_cluster::admin::messages::{NodeState, NodeStatus, StatusResponse};
use durahub_cluster::node::data_dir::set_cluster_id;
use serde_json::json;

use super::backup::{self, RecoverArgs};
use super::client_args::ClientArgs;
use super::connect::{self, Output, ServerAddress};
use super::failure::{EXIT_CODES, Failure, Reason};
use super::scale_in::{self, ScaleInArgs};
use super::{compact, output};

/// Arguments of `durahub cluster`.
#[derive(Debug, Args)]
#[command(after_help = EXIT_CODES)]
pub struct ClusterArgs {
    #[command(subcommand)]
    command: LocalOrRemote,
    /// URL of the gRPC port of any node, or the connection string that the server prints. The peer port works as well.
    #[arg(
        long,
        global = true,
        value_name = "URL",
        env = "DURAHUB_ENDPOINT",
        default_value = "http://127.0.0.1:8080"
    )]
    endpoint: ServerAddress,
    #[command(flatten)]
    dial: ClientArgs,
}

#[derive(Debug, Subcommand)]
enum LocalOrRemote {
    #[command(flatten)]
    Remote(ClusterCommand),
    /// Check that the cluster contains only the nodes in --keep.
    ///
    /// If the check succeeds, all other nodes can be stopped permanently. Run it before you reduce the number of nodes.
    CheckScaleIn(ScaleInArgs),
    /// Make a separate cluster from copied data directories, for example for a test environment.
    ///
    /// The command gives the directories a new cluster id. Copy the directories of all nodes while the cluster is stopped, or
    /// from snapshots that were taken at the same time. Run the command before you start the copies. Then start them with their own
    /// addresses in --initial-cluster.
    NewId {
        /// Copied data directory. Repeat the option for the directories of all nodes.
        #[arg(long, value_name = "PATH", required = true)]
        data_dir: Vec<PathBuf>,
        /// New cluster id, if an earlier command has changed the directories of other nodes. Default: a random id.
        #[arg(long, value_name = "ID", value_parser = parse_cluster_id)]
        id: Option<u128>,
    },
}

/// Commands that connect to one node of a running cluster.
#[derive(Debug, Subcommand)]
enum ClusterCommand {
    /// Show the nodes, partitions and leaders of the cluster.
    Status {
        /// Output format.
        #[arg(long, value_enum, default_value_t = Output::Table)]
        output: Output,
    },
    /// Reserve an id for a new node. Start the node with --join and this id.
    AddNode {
        /// Node id to reserve. Default: the cluster selects a free id.
        #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
        node_id: u64,
        /// Peer address of the new node.
        #[arg(long, value_name = "HOST:PORT", default_value = "", hide_default_value = true)]
        address: String,
        /// Zone of the new node.
        #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
        zone: String,
    },
    /// Remove a node from the cluster permanently.
    ///
    /// The cluster first moves the replicas of the node to other nodes. The node then ends its calls. Stop the node
    /// when durahub cluster status no longer lists it.
    RemoveNode {
        /// Id of the node.
        node_id: u64,
        /// Remove the node even if only one copy of the data remains.
        #[arg(long)]
        yes: bool,
    },
    /// Transfer the leadership of a partition to another node.
    TransferLeader {
        /// Number of the partition. 0 is the metadata group.
        partition: u32,
        /// Id of the node that becomes the leader.
        node_id: u64,
    },
    /// Transfer the leadership of all partitions away from a node, for example before maintenance.
    ///
    /// The node keeps its replicas. It leads no partitions until it restarts or until you run the command with --undo.
    Drain {
        /// Id of the node.
        node_id: u64,
        /// Allow the node to lead partitions again.
        #[arg(long)]
        undo: bool,
    },
    /// Return the space of deleted instances to the disk now, and wait until that is done.
    ///
    /// The nodes continue to work meanwhile. They also compact by themselves, when much of their database is unused or
    /// when their disk is almost full. After a success, no file of their store or log has a purged payload.
    Compact {
        /// Id of the node. Default: all nodes, one after the other.
        node_id: Option<u64>,
    },
    /// Save the remaining data after a majority of the nodes is lost for ever.
    ///
    /// The command finds the newest replica of each partition on the nodes that still run. It prints what may be lost,
    /// and asks for confirmation. Then it stores the replicas as a backup, from which durahub restore creates a new
    /// cluster. The command changes no node. Stop all clients and workers first, and start every node that still has
    /// its data.
    Recover(RecoverArgs),
}

/// Runs a command and prints its output.
///
/// # Errors
///
/// If the node does not respond or the cluster refuses the request.
pub async fn run(args: ClusterArgs) -> anyhow::Result<()> {
    let command = match args.command {
        LocalOrRemote::Remote(command) => command,
        LocalOrRemote::CheckScaleIn(check) => {
            let result = scale_in::run(&check, &args.endpoint.url, &args.dial).await;
            return output::print(&result.map_err(with_exit_code)?);
        }
        LocalOrRemote::NewId { data_dir, id } => return output::print(&set_new_id(&data_dir, id)?),
    };
    execute(command, &args.endpoint, &args.dial).await.map_err(with_exit_code)
}

/// Adds the matching exit code to an `AdminError`. Other errors are returned unchanged.
pub(crate) fn with_exit_code(error: anyhow::Error) -> anyhow::Error {
    let reason = match error.downcast_ref::<AdminError>() {
        Some(AdminError::Refused(_)) => Reason::Refused,
        Some(AdminError::Unavailable(_)) => Reason::Unreachable,
        Some(AdminError::Denied(_)) => Reason::Denied,
        None => return error,
    };
    Failure::new(reason, format!("{error:#}")).into()
}

async fn execute(
    command: ClusterCommand,
    endpoint: &ServerAddress,
    dial: &ClientArgs,
) -> anyhow::Result<()> {
    let mut client = connect::admin_client(&endpoint.url, dial).await?;
    let result = match command {
        ClusterCommand::Status { output: Output::Table } => table(&client.status().await?),
        ClusterCommand::Status { output: Output::Json } => {
            return output::print_json(&as_json(&client.status().await?));
        }
        ClusterCommand::Recover(args) => return backup::recover(&args, &mut client).await,
        ClusterCommand::Compact { node_id } => return compact::run(&mut client, node_id).await,
        ClusterCommand::AddNode { node_id, address, zone } => {
            let id = client.add_node(node_id, address, zone).await?;
            format!("reserved node id {id}; start the node with --join and --node-id {id}\n")
        }
        ClusterCommand::RemoveNode { node_id, yes } => {
            if !yes {
                check_remaining_copies(&client.status().await?, node_id)?;
            }
            client.remove_node(node_id).await?;
            format!(
                "the cluster moves the replicas of node {node_id} to other nodes; stop the node when `durahub \
                 cluster status` no longer lists it\n"
            )
        }
        ClusterCommand::TransferLeader { partition, node_id } => {
            client.transfer_leader(partition, node_id).await?;
            format!("node {node_id} is the leader of partition {partition}\n")
        }
        ClusterCommand::Drain { node_id, undo } => {
            client.drain(node_id, undo).await?;
            match undo {
                true => format!("node {node_id} can lead partitions again\n"),
                false => format!(
                    "the cluster moves all leaders away from node {node_id}; the node keeps its replicas\n"
                ),
            }
        }
    };
    output::print(&result)
}

/// Gives copied data directories a new cluster id. The id is random if `id` is `None`.
fn set_new_id(directories: &[PathBuf], id: Option<u128>) -> anyhow::Result<String> {
    let random = || u128::from(clock::entropy()) << 64 | u128::from(clock::entropy());
    let changed = set_cluster_id(directories, id.unwrap_or_else(random))?;
    let lines = changed.iter().zip(directories).map(|(identity, directory)| {
        format!("node {} in {}: cluster {}\n", identity.node, directory.display(), identity.cluster)
    });
    let id = changed.first().map_or("", |identity| &identity.cluster);
    Ok(format!(
        "{}If other nodes belong to this copy, run the command for their directories with --id {id}. Then start the nodes \
         with their own addresses in --initial-cluster. The copy stores no backups in the location of the original, so give \
         it another backup.to, or none.\n",
        lines.collect::<String>()
    ))
}

fn parse_cluster_id(text: &str) -> Result<u128, String> {
    let is_valid = text.len() == 32 && text.bytes().all(|digit| digit.is_ascii_hexdigit());
    match u128::from_str_radix(text, 16) {
        Ok(id) if is_valid => Ok(id),
        _ => Err("a cluster id has 32 hexadecimal digits".to_owned()),
    }
}

/// Returns an error if only one copy of the data remains without the node `removed`.
fn check_remaining_copies(status: &StatusResponse, removed: u64) -> Result<(), Failure> {
    let is_member =
        |node: &&NodeStatus| matches!(node.state(), NodeState::Active | NodeState::Draining);
    let (removed, others): (Vec<_>, Vec<_>) =
        status.nodes.iter().filter(is_member).partition(|node| node.node == removed);
    match (&removed[..], &others[..]) {
        ([removed], [last]) if status.replication_factor > 1 => Err(Failure::usage(format!(
            "without node {}, only one copy of the data remains, on node {}: add --yes to remove the node anyway",
            removed.node, last.node
        ))),
        _ => Ok(()),
    }
}

fn state(node: &NodeStatus) -> &'static str {
    match NodeState::try_from(node.state) {
        Ok(NodeState::Expected) => "expected",
        Ok(NodeState::Active) => "active",
        Ok(NodeState::Draining) => "draining",
        Ok(NodeState::Leaving) => "leaving",
        Ok(NodeState::Removed) => "removed",
        _ => "unknown",
    }
}

fn table(status: &StatusResponse) -> String {
    let or = |text: String, empty: &str| if text.is_empty() { empty.to_owned() } else { text };
    let head = [
        "NODE",
        "STATE",
        "REACHABLE",
        "LEADS",
        "VOTES",
        "HOLDS",
        "MIB",
        "ZONE",
        "VERSION",
        "ADDRESS",
        "COMMIT",
        "LIVE-MIB",
    ];
    let nodes = output::list(head, &status.nodes, |node| {
        [
            node.node.to_string(),
            state(node).to_owned(),
            if node.reachable { "yes" } else { "no" }.to_owned(),
            node.leads.to_string(),
            node.votes_in.to_string(),
            node.holds.to_string(),
            format!("{:.1}", node.store_bytes as f64 / f64::from(1 << 20)),
            or(node.zone.clone(), "-"),
            or(node.version.clone(), "?"),
            node.address.clone(),
            or(node.commit.clone(), "?"),
            format!("{:.1}", node.row_bytes as f64 / f64::from(1 << 20)),
        ]
    });
    let head = ["PARTITION", "LEADER", "TERM", "VOTERS", "LEARNERS", "LAG"];
    let partitions = output::list(head, &status.groups, |group| {
        let ids = |voter: bool| {
            let replicas = group.replicas.iter().filter(|replica| replica.voter == voter);
            let ids: Vec<_> = replicas.map(|replica| replica.node.to_string()).collect();
            or(ids.join(","), "-")
        };
        // A replica that does not answer may be far behind.
        let lags: Option<Vec<_>> = group.replicas.iter().map(|replica| replica.lag).collect();
        let lag = lags.and_then(|lags| lags.into_iter().max());
        let has_quarantined_replica = group.replicas.iter().any(|replica| replica.quarantined);
        let has_damaged_rows = group.replicas.iter().any(|replica| replica.has_damaged_rows);
        [
            if group.group == 0 { "0 (metadata)".to_owned() } else { group.group.to_string() },
            match (group.leader, group.last_leader) {
                (Some(leader), _) => leader.to_string(),
                (None, Some(last)) => format!("none (was {last})"),
                (None, None) => "none".to_owned(),
            },
            group.term.to_string(),
            ids(true),
            ids(false),
            lag.map_or_else(|| "?".to_owned(), |lag| lag.to_string())
                + if has_quarantined_replica { " QUARANTINED" } else { "" }
                + if has_damaged_rows { " DAMAGED" } else { "" },
        ]
    });
    let voters =
        status.groups.iter().map(|group| group.replicas.iter().filter(|it| it.voter).count());
    let has_single_copy = voters.min() == Some(1);
    let replication = match status.replication_factor {
        0 => "not created yet".to_owned(),
        factor @ 2.. if has_single_copy => format!("replication factor {factor} (only 1 copy now)"),
        factor => format!("replication factor {factor}"),
    };
    let backup = match status.continuous_backup.map(|backup| backup.moment_age) {
        None => String::new(),
        Some(None) => "continuous backup: there is no restore point yet\n".to_owned(),
        Some(Some(age)) => format!(
            "continuous backup: the newest restore point is {} old\n",
            durahub_base::input::duration::format(std::time::Duration::from_secs(age))
        ),
    };
    let awaited = status.nodes.iter().filter(|node| !node.wait_reason.is_empty());
    let waits: Vec<_> = awaited.map(|node| format!("WAITING: {}.\n", node.wait_reason)).collect();
    format!(
        "cluster {}, {} partitions, {replication}, seen by node {}\n{backup}{}{}\n{nodes}\n{partitions}",
        status.cluster,
        status.partitions,
        status.node,
        warning(status),
        waits.concat()
    )
}

/// Returns a warning line if the status may be outdated or a node is slow, otherwise an empty string.
fn warning(status: &StatusResponse) -> String {
    let id = status.node;
    let is_removed = |node: &NodeStatus| node.node == id && node.state() == NodeState::Removed;
    if status.nodes.iter().any(is_removed) {
        format!(
            "The cluster has removed node {id}. Stop its process, and ask another node for the status.\n"
        )
    } else if status.outdated {
        format!(
            "OUTDATED: node {id} reaches no quorum, so it shows the nodes that it knew before.\n"
        )
    } else if let Some(slow) = status.nodes.iter().find(|node| !node.slow_reason.is_empty()) {
        format!(
            "SLOW: node {} leads only where no other node can, because {}.\n",
            slow.node, slow.slow_reason
        )
    } else {
        String::new()
    }
}

fn as_json(status: &StatusResponse) -> serde_json::Value {
    let nodes = status.nodes.iter().map(|node| {
        json!({
            "node": node.node,
            "state": state(node),
            "address": node.address,
            "zone": node.zone,
            "reachable": node.reachable,
            "version": node.version,
            "storeBytes": node.store_bytes,
            "rowBytes": node.row_bytes,
            "commit": node.commit,
            "leads": node.leads,
            "votesIn": node.votes_in,
            "holds": node.holds,
            "slowReason": node.slow_reason,
            "waitReason": node.wait_reason,
        })
    });
    let groups = status.groups.iter().map(|group| {
        let replicas = group.replicas.iter().map(|replica| {
            json!({
                "node": replica.node,
                "voter": replica.voter,
                "reachable": replica.reachable,
                "appliedIndex": replica.applied_index,
                "lag": replica.lag,
                "quarantined": replica.quarantined,
                "hasDamagedRows": replica.has_damaged_rows,
            })
        });
        json!({
            "partition": group.group,
            "leader": group.leader,
            "lastLeader": group.last_leader,
            "term": group.term,
            "replicas": replicas.collect::<Vec<_>>(),
        })
    });
    json!({
        "cluster": status.cluster,
        "seenBy": status.node,
        "outdated": status.outdated,
        "continuousBackup": status.continuous_backup.map(|it| json!({"momentAgeSeconds": it.moment_age})),
        "partitionCount": status.partitions,
        "replicationFactor": status.replication_factor,
        "nodes": nodes.collect::<Vec<_>>(),
        "partitions": groups.collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use durahub_cluster::admin::messages::{GroupStatus, ReplicaStatus};

    use super::*;

    fn status() -> StatusResponse {
        let node = NodeStatus {
            node: 2,
            address: "b:8083".into(),
            state: NodeState::Draining.into(),
            reachable: true,
            store_bytes: 3 << 19,
            row_bytes: 1 << 19,
            commit: "4f2e7ca".into(),
            leads: 1,
            votes_in: 1,
            holds: 2,
            ..NodeStatus::default()
        };
        let voter =
            ReplicaStatus { node: 2, voter: true, lag: Some(0), ..ReplicaStatus::default() };
        let learner = ReplicaStatus { node: 5, lag: Some(17), ..ReplicaStatus::default() };
        let with_leader = GroupStatus {
            group: 1,
            leader: Some(2),
            last_leader: None,
            term: 9,
            replicas: vec![voter, learner],
        };
        let without_leader = GroupStatus { group: 0, ..GroupStatus::default() };
        StatusResponse {
            cluster: "c0".into(),
            node: 2,
            partitions: 1,
            replication_factor: 3,
            nodes: vec![node],
            groups: vec![without_leader, with_leader],
            outdated: false,
            continuous_backup: None,
        }
    }

    #[test]
    fn both_formats_name_a_slow_node() {
        let mut status = status();
        status.nodes[0].slow_reason = "its syncs took long".into();
        assert!(table(&status).contains(
            "SLOW: node 2 leads only where no other node can, because its syncs took long."
        ));
        assert_eq!(as_json(&status)["nodes"][0]["slowReason"], "its syncs took long");
    }

    #[test]
    fn table_aligns_nodes_and_partitions() {
        assert_eq!(
            table(&status()),
            "cluster c0, 1 partitions, replication factor 3, seen by node 2\n\n\
             NODE  STATE     REACHABLE  LEADS  VOTES  HOLDS  MIB  ZONE  VERSION  ADDRESS  COMMIT   LIVE-MIB\n\
             2     draining  yes        1      1      2      1.5  -     ?        b:8083   4f2e7ca  0.5\n\n\
             PARTITION     LEADER  TERM  VOTERS  LEARNERS  LAG\n\
             0 (metadata)  none    0     -       -         ?\n\
             1             2       9     2       5         17\n"
        );
    }

    #[test]
    fn outdated_status_says_so_and_names_only_the_last_leader() {
        let mut status = status();
        status.outdated = true;
        (status.groups[1].leader, status.groups[1].last_leader) = (None, Some(2));
        let text = table(&status);
        assert!(text.contains("OUTDATED: node 2 reaches no quorum"), "{text}");
        assert!(text.contains("1             none (was 2)  9 "), "{text}");
        status.nodes[0].state = NodeState::Removed.into();
        let text = table(&status);
        assert!(text.contains("The cluster has removed node 2. Stop its process"), "{text}");
        status.replication_factor = 0;
        assert!(table(&status).contains("1 partitions, not created yet, seen by node 2"));
    }

    #[test]
    fn removal_that_leaves_one_copy_needs_a_confirmation() {
        let mut status = status();
        let mut add = |node, state: NodeState| {
            let state = state.into();
            status.nodes.push(NodeStatus { node, state, ..NodeStatus::default() });
            status.clone()
        };
        let two = add(3, NodeState::Active);
        let message = check_remaining_copies(&two, 3).unwrap_err().to_string();
        assert!(message.contains("only one copy of the data remains, on node 2"), "{message}");
        check_remaining_copies(&StatusResponse { replication_factor: 1, ..two }, 3).unwrap();
        let with_reserved_id = add(4, NodeState::Expected);
        check_remaining_copies(&with_reserved_id, 4).unwrap();
        check_remaining_copies(&with_reserved_id, 3).unwrap_err();
        check_remaining_copies(&add(5, NodeState::Active), 3).unwrap();
    }

    #[test]
    fn errors_of_the_cluster_have_the_exit_codes_of_all_commands() {
        for (error, reason) in [
            (AdminError::Refused("x".to_owned()), Reason::Refused),
            (AdminError::Unavailable("x".to_owned()), Reason::Unreachable),
            (AdminError::Denied("x".to_owned()), Reason::Denied),
        ] {
            let failure = with_exit_code(error.into()).downcast::<Failure>().unwrap();
            assert_eq!(failure, Failure::new(reason, "x"));
        }
    }

    #[test]
    fn json_contains_every_node_and_replica() {
        let json = as_json(&status());
        assert_eq!(json["nodes"][0]["state"], "draining");
        assert_eq!(json["partitions"][0]["leader"], serde_json::Value::Null);
        assert_eq!(json["partitions"][1]["replicas"][1]["lag"], 17);
    }
}
