//! Reads instances with more children than one response can contain.

use durahub_engine::read::TreeNodeRef;
use durahub_proto::wire;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Type;

use super::test_node::{next, open_stream, start, start_dispatch};
use crate::partition::reader::read_tree_nodes;

/// Number of child orchestrations. They do not fit into one response.
const CHILDREN: i32 = 3000;

#[tokio::test]
async fn children_are_read_in_several_responses() {
    let (node, dispatch, _leading) = start_dispatch().await;
    start(&dispatch).await;
    let mut stream = open_stream(&dispatch);
    let child = |id: i32| {
        let (instance_id, name) = (format!("{id:0>100}"), "N".to_owned());
        let action = wire::CreateSubOrchestrationAction { instance_id, name, ..Default::default() };
        let action = Some(Type::CreateSubOrchestration(action));
        wire::OrchestratorAction { id, orchestrator_action_type: action }
    };
    let response = wire::OrchestratorResponse {
        instance_id: "a".into(),
        completion_token: next(&mut stream).await.completion_token,
        actions: (0..CHILDREN).map(child).collect(),
        ..Default::default()
    };
    dispatch.leader_client.complete_turn(1, response, ()).await.expect("commits");

    let roots = ["a", "nobody", "a"].map(|id| TreeNodeRef::root(id.to_owned()));
    let nodes =
        read_tree_nodes(dispatch.partitions().of(1, "a"), 1, &roots).await.expect("it leads");
    assert_eq!(nodes.len(), 2);
    for tree_node in nodes {
        assert_eq!((&*tree_node.target.instance, tree_node.more), ("a", None));
        let ids: Vec<_> = tree_node.children.iter().map(|child| child.instance.clone()).collect();
        assert_eq!(ids, (0..CHILDREN).map(|id| format!("{id:0>100}")).collect::<Vec<_>>());
    }
    node.stop().await;
}
