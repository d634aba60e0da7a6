//! What the logs of a cluster's nodes say.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{CLUSTER_LIMIT, Cluster};
use crate::wait::until_time;

impl Cluster {
    /// Lets the nodes log more from their next start on. `filter` is a list such as `durahub_api::instances::waits=debug`.
    pub fn log_also(&mut self, filter: &str) {
        for node in self.nodes.values_mut() {
            let mut variables = node.options_mut().env.iter_mut();
            let (_, level) = variables.find(|(name, _)| name == "DURAHUB_LOG_LEVEL").unwrap();
            *level = format!("{level},{filter}");
        }
    }

    /// The last entry that a node has purged from the log of a partition. Needs `durahub_cluster::raft::log_storage=debug`.
    pub fn purged_index(&self, id: u64, partition: u32) -> Option<u64> {
        let purges = self.node(id).log_lines("purged the log");
        purges.iter().rfind(|line| line["partition"] == partition)?["index"].as_u64()
    }

    /// The logs of all starts of a node.
    pub fn log_text(&self, id: u64) -> String {
        self.node(id).logs()
    }

    /// Waits until a node has connected to another one.
    pub async fn wait_for_connection(&self, id: u64, other: u64) {
        let linked = |line: &str| {
            line.contains("\"message\":\"connected to a node\"")
                && line.contains(&format!("\"peer\":{other},"))
        };
        let has_greeted = async || self.log_text(id).lines().any(linked);
        until_time(CLUSTER_LIMIT, format!("node {id} reaches node {other}"), has_greeted).await;
    }

    /// How many replicas of this node caught up by a snapshot.
    pub fn snapshots(&self, id: u64) -> usize {
        self.log_text(id).matches("caught up by a snapshot").count()
    }

    /// Log lines that no node may write in any test, and terms in which two nodes led the same partition.
    pub fn log_errors(&self) -> Vec<String> {
        let mut found = Vec::new();
        let mut leaders = BTreeMap::new();
        for (&id, node) in &self.nodes {
            let text = node.logs();
            // openraft logs an error if a leader is asked for a change when it no longer leads. A node without a quorum
            // logs one error, which is correct if the test has killed the other nodes.
            let expected = ["\"target\":\"openraft", "\"target\":\"durahub::node::readiness\""];
            let error = |line: &str| {
                line.contains("\"level\":\"ERROR\"")
                    && !expected.iter().any(|part| line.contains(part))
            };
            let bad = text.lines().filter(|line| error(line) || line.contains("panicked at"));
            found.extend(bad.take(5).map(|line| format!("node {id} wrote: {line}")));
            for (partition, term) in text.lines().filter_map(began_to_lead) {
                let first = *leaders.entry((partition, term)).or_insert(id);
                if first != id {
                    found.push(format!(
                        "nodes {first} and {id} both led partition {partition} in term {term}"
                    ));
                }
            }
        }
        if leaders.is_empty() {
            found.push("no node wrote that it leads: the log is not what this check reads".into());
        }
        found
    }
}

/// Partition and term, if a node logs in this line that it has become leader.
fn began_to_lead(line: &str) -> Option<(u64, u64)> {
    let line: Value = serde_json::from_str(line).ok()?;
    let fields = line.get("fields").unwrap_or(&line);
    (fields.get("message")? == "leading").then_some(())?;
    Some((fields.get("partition")?.as_u64()?, fields.get("term")?.as_u64()?))
}
