//! The nodes of the cluster, and a grid of all replicas.

use std::sync::Arc;

use durahub_api::Call;
use durahub_api::model::{Cluster, Node, PartitionStatus, Replica, Resource};
use durahub_base::telemetry::version_text;
use maud::{Markup, html};

use crate::dashboard::page::{Page, PageResult};
use crate::dashboard::parts::attention::cluster_problems;
use crate::dashboard::parts::text::{bytes, count, number};
use crate::dashboard::parts::{badge, meter, symbol, table};

/// A replica of a busy partition is always a few log entries behind. Up to this number, it counts as up to date.
const NORMAL_LAG: u64 = 100;

pub(crate) async fn show(page: Arc<Page>) -> PageResult {
    let cluster = page.caller.cluster().await?;
    let problems = cluster_problems(&cluster, &[]);
    let may_change = page.may(Call::Drain)
        && page.caller.check_operator_connection().is_ok()
        && cluster.nodes.len() > 1;
    let headings = [
        "Node",
        "State",
        "Address",
        "Zone",
        "Version",
        "#Leaders",
        "#Live rows",
        "#Files",
        "Disk",
        "Memory",
        "Actions",
    ];
    page.live("Cluster", html! {
        div.title { h1 { "Cluster" } span.id.muted { (cluster.cluster_id) } }
        section #headline {
            div.headline.warning[!problems.is_empty()].completed[problems.is_empty()] {
                @for problem in &problems { p { (problem) } }
                @if problems.is_empty() {
                    p {
                        "Every partition has a leader. The cluster has "
                        (count(cluster.nodes.len(), "node", "nodes")) "."
                    }
                }
                @if cluster.is_outdated { p { "This node has no contact with the cluster, so the list may be old." } }
            }
        }
        section #nodes {
            h2 { "Nodes" }
            (table("Nodes", &headings[..headings.len() - usize::from(!may_change)], html! {
                @for node in &cluster.nodes { (node_row(&page, node, node.node == cluster.node, may_change)) }
            }))
            @for node in cluster.nodes.iter().filter(|node| !node.compaction_obstacle.is_empty()) {
                p { (symbol("warning")) "Node " (node.node) " cannot compact its database, because " (node.compaction_obstacle) "." }
            }
        }
        section #replicas { h2 { "Replicas" } (grid(&page, &cluster, may_change)) }
    })
}

fn node_row(page: &Page, node: &Node, is_own: bool, may_change: bool) -> Markup {
    let form = |name| {
        page.links
            .root("/forms")
            .join(name)
            .with("node", node.node)
            .with("taskhub", &page.links.hub)
    };
    html! {
        tr data-key=(node.node) {
            td { b { (node.node) } @if is_own { span.muted { " (this node)" } } }
            td {
                @match node.state.as_str() {
                    "expected" => (badge("pending", "expected")),
                    _ if !node.is_reachable => (badge("failed", "unreachable")),
                    "active" if !node.slow_reason.is_empty() => (badge("warning", "slow")),
                    "active" => (badge("completed", "active")),
                    state => (badge("suspended", state)),
                }
            }
            td.id { (node.address) }
            td { (node.zone) }
            td { (version_text(&node.version, &node.commit)) }
            td.number { (node.leaders) }
            td.number { @if node.row_bytes > 0 { (bytes(node.row_bytes)) } }
            td.number { @if node.is_reachable { (bytes(node.data_bytes)) } }
            td { (resource(node.disk)) }
            td { (resource(node.memory)) }
            @if may_change {
                td {
                    @if node.state == "active" { a href=(form("drain")) data-dialog { "Drain…" } }
                    @if node.state == "draining" { a href=(form("undrain")) data-dialog { "Undrain…" } }
                }
            }
        }
    }
}

fn resource(resource: Option<Resource>) -> Markup {
    let Some(Resource { free_bytes, total_bytes, is_short }) = resource else {
        return html! { "–" };
    };
    html! {
        (meter(total_bytes.saturating_sub(free_bytes), total_bytes))
        @if is_short { (symbol("warning")) } (bytes(free_bytes)) " free"
    }
}

fn grid(page: &Page, cluster: &Cluster, may_change: bool) -> Markup {
    let nodes: Vec<_> = cluster.nodes.iter().map(|node| format!("Node {}", node.node)).collect();
    let headings: Vec<_> =
        ["Partition"].into_iter().chain(nodes.iter().map(String::as_str)).collect();
    table(
        "Replicas",
        &headings,
        html! {
            @for partition in &cluster.partitions {
                tr {
                    td { (partition.partition) @if partition.partition == 0 { span.muted { " (metadata)" } } }
                    @for node in &cluster.nodes {
                        td.links {
                            @if let Some(it) = partition.replicas.iter().find(|replica| replica.node == node.node) {
                                (replica(page, partition, it, may_change))
                            }
                        }
                    }
                }
            }
        },
    )
}

fn replica(
    page: &Page,
    partition: &PartitionStatus,
    replica: &Replica,
    may_change: bool,
) -> Markup {
    let lead = page
        .links
        .root("/forms/lead")
        .with("partition", partition.partition)
        .with("node", replica.node);
    match replica.entries_behind {
        _ if !replica.is_reachable => badge("failed", "unreachable"),
        _ if replica.is_quarantined => badge("failed", "quarantined"),
        _ if replica.has_damaged_rows => badge("failed", "damaged"),
        _ if partition.leader == Some(replica.node) => html! { b { (badge("leader", "leader")) } },
        _ if !replica.is_voter => badge("pending", "learner"),
        _ if partition.leader.is_none() => badge("warning", "no leader"),
        None => badge("pending", "unknown"),
        Some(behind @ NORMAL_LAG..) => badge("running", &format!("{} behind", number(behind))),
        Some(_) => html! {
            (badge("completed", "up to date"))
            @if may_change { a href=(lead.with("taskhub", &page.links.hub)) data-dialog { "Lead…" } }
        },
    }
}
