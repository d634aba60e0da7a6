//! Members that are dead or have not started yet.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn node_that_replaces_a_dead_one_writes_its_first_snapshot_to_cold_files() {
    let mut cluster = prepare_cluster().await;
    cluster.start_members_balanced().await;
    run_orders(&cluster.client(1)).await;
    (1..=2).for_each(|id| compact(cluster.node(id), id));
    cluster.kill9(3);
    // Only its stored command set now tells node 1 the version of node 3.
    cluster.terminate(1).await;
    cluster.restart(1).await;

    cluster.prepare_join(4).await;
    // The orders are too few for a move of this size.
    cluster.options_mut(4).move_rows_after(32 << 20);
    cluster.restart(4).await;
    assert_succeeded(&cluster.run_command(1, &["remove-node", "3", "--yes"]));
    cluster.wait_for_removal(1, 3).await;
    assert!(has_cold_orders(&cluster, 4));
    assert_node_has_orders(&cluster, 4).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_move_while_the_last_member_of_a_new_cluster_has_not_started() {
    let mut cluster = prepare_cluster().await;
    cluster.start_nodes(1..=2).await;
    run_orders(&cluster.client(1)).await;
    compact(cluster.node(1), 1);
    assert!(has_cold_orders(&cluster, 1));
    assert_eq!(cluster.node(1).metric(WAITING).await, 0.0);
    assert_eq!(format_of(&cluster.data(1)), 9, "node 3 may have the previous version");
    let [reason] = wait_reasons(&cluster).try_into().unwrap();
    assert!(
        reason.starts_with("the features") && reason.contains("node 3, whose version"),
        "{reason}"
    );

    cluster.restart(3).await;
    until_time(CLUSTER_LIMIT, "the format rises", async || format_of(&cluster.data(1)) == 10).await;
    assert_eq!(wait_reasons(&cluster), [""; 0]);
}
