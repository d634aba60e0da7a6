//! Adds to the error of a backup which node or which link is the likely cause.

use std::collections::BTreeMap;

use durahub_proto::peer::NodeReport;

use crate::admin::AdminError;
use crate::controller::metadata_client::MetadataClient;
use crate::controller::reports::{ReportCollector, leader_report};

/// After a failure, asks all nodes for their reports. Returns the result unchanged if they all answer.
pub(crate) async fn explain<T>(
    result: Result<T, AdminError>,
    metadata: &MetadataClient,
    reports: &ReportCollector,
) -> Result<T, AdminError> {
    let Err(AdminError::Unavailable(text)) = &result else { return result };
    let known = metadata.read_stale_or_initial();
    let answers = reports.collect(&known).await;
    let others = known.other_members(metadata.node_id).map(|node| node.node);
    let silent: Vec<_> = others.filter(|node| !answers.contains_key(node)).collect();
    match cause(metadata.node_id, &silent, &answers) {
        Some(cause) => Err(AdminError::Unavailable(format!("{text}; {cause}"))),
        None => result,
    }
}

fn cause(own: u64, silent: &[u64], answers: &BTreeMap<u64, NodeReport>) -> Option<String> {
    for node in silent {
        let mut others = answers.iter().filter(|(other, _)| **other != own);
        if let Some((other, _)) = others.find(|(_, report)| report.prompt_nodes.contains(node)) {
            return Some(format!(
                "node {own} gets no answer from node {node}, but node {other} does; check the link between nodes {own} and {node}"
            ));
        }
    }
    let names: Vec<_> = silent.iter().map(|node| format!("node {node}")).collect();
    let mut text = format!(
        "node {own} gets no answer from {}; start the missing nodes, or check their links",
        names.join(" and ")
    );
    // That command loses work, so it is no advice for a cluster that still works.
    if leader_report(0, answers).is_none_or(|(_, leader)| leader.without_quorum) {
        text += "; if they are lost for good, see `durahub cluster recover --help`";
    }
    (!silent.is_empty()).then_some(text)
}

#[cfg(test)]
mod tests {
    use durahub_proto::peer::GroupReport;

    use super::*;

    #[test]
    fn only_a_cluster_without_a_quorum_is_advised_to_recover() {
        let leading = |without_quorum| NodeReport {
            groups: vec![GroupReport { leader: Some(1), without_quorum, ..Default::default() }],
            ..NodeReport::default()
        };
        let hearing =
            |nodes: &[u64]| NodeReport { prompt_nodes: nodes.to_vec(), ..Default::default() };

        let link = cause(1, &[2], &[(1, leading(false)), (3, hearing(&[1, 2, 3]))].into()).unwrap();
        assert!(link.ends_with("check the link between nodes 1 and 2"), "{link}");
        let node = cause(1, &[2], &[(1, leading(false)), (3, hearing(&[1, 3]))].into()).unwrap();
        assert!(node.contains("no answer from node 2;") && !node.contains("recover"), "{node}");
        let lost = cause(1, &[2, 3], &[(1, leading(true))].into()).unwrap();
        assert!(lost.contains("node 2 and node 3;") && lost.contains("cluster recover"), "{lost}");
        assert_eq!(cause(1, &[], &[(1, leading(true))].into()), None);
    }
}
