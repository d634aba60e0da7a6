//! Finds a broken or slow link between two nodes that are both healthy.
//!
//! Say that nodes 1 and 2 cannot reach each other, and node 3 reaches both. Each partition keeps a majority, so the cluster
//! acknowledges work. But the leader of the metadata group archives the logs, and must reach the leaders of all partitions.
//! So node 3 must have this role.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use durahub_proto::peer::NodeReport;
use tokio::time::Instant;

/// A cut needs up to three round trips within its short pause.
const PROMPT_ANSWER: Duration = Duration::from_millis(150);
/// A link is good if one of the answers in this time was prompt. A node asks for reports about twice a second.
const WINDOW: Duration = Duration::from_secs(5);

/// The last prompt answer of each other node.
#[derive(Default)]
pub(super) struct PromptAnswers(BTreeMap<u64, Instant>);

impl PromptAnswers {
    pub(super) fn record(&mut self, node: u64, asked: Instant) {
        if asked.elapsed() <= PROMPT_ANSWER {
            self.0.insert(node, asked);
        }
    }

    /// The value of `NodeReport::prompt_nodes`.
    pub(super) fn for_report(&self, own: u64) -> Vec<u64> {
        let recent = self.0.iter().filter(|(_, asked)| asked.elapsed() < WINDOW);
        recent.map(|(node, _)| *node).chain([own]).collect()
    }
}

/// Returns the nodes that get no prompt answers from a node that promptly answers another one.
pub(super) fn nodes_with_bad_links(reports: &BTreeMap<u64, NodeReport>) -> BTreeSet<u64> {
    let mut healthy = BTreeSet::new();
    for (node, report) in reports {
        healthy.extend(report.prompt_nodes.iter().filter(|other| *other != node));
    }
    reports
        .iter()
        .filter(|(_, report)| healthy.iter().any(|other| !report.prompt_nodes.contains(other)))
        .map(|(node, _)| *node)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bad(prompt_nodes: &[(u64, &[u64])]) -> Vec<u64> {
        let report = |(node, prompt): &(u64, &[u64])| {
            (*node, NodeReport { prompt_nodes: prompt.to_vec(), ..NodeReport::default() })
        };
        Vec::from_iter(nodes_with_bad_links(&prompt_nodes.iter().map(report).collect()))
    }

    #[test]
    fn a_link_is_bad_only_if_another_node_gets_answers() {
        assert_eq!(bad(&[(1, &[1, 3]), (2, &[2, 3]), (3, &[1, 2, 3])]), [1, 2]);
        assert_eq!(bad(&[(1, &[1, 3]), (3, &[1, 2, 3])]), [1], "as node 1 sees it");
        assert_eq!(bad(&[(1, &[1, 3]), (3, &[1, 3])]), [0; 0], "node 2 is down");
        assert_eq!(bad(&[(1, &[1, 3]), (2, &[2]), (3, &[1, 3])]), [2], "node 2 is far away");
    }
}
