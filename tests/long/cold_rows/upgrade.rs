//! Data directories of the previous version, in which cold rows were a setting.

use harness::server::previous_binary;
use harness::wait::until;

use super::*;

fn turn_setting_on(cluster: &mut Cluster, id: u64) {
    cluster.options_mut(id).env.push(("DURAHUB_STORAGE_COLD_ROWS".into(), "true".into()));
}

async fn start_previous_version(cluster: &mut Cluster) {
    (1..=3).for_each(|id| cluster.options_mut(id).program = Some(previous_binary()));
    cluster.start_members_balanced().await;
    for id in 1..=3 {
        until("the directory has format 9", async || format_of(&cluster.data(id)) == 9).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run it with: tests/run-with-tools previous_version"]
async fn rows_of_the_previous_version_move_when_the_last_node_is_upgraded() {
    let mut cluster = prepare_cluster().await;
    start_previous_version(&mut cluster).await;
    run_orders(&cluster.client(1)).await;

    turn_setting_on(&mut cluster, 2);
    for id in [1, 2] {
        cluster.restart_with(id, None).await;
        compact(cluster.node(id), id);
        assert_eq!(cold_files(&cluster.data(id)), Vec::<PathBuf>::new(), "node {id}");
        assert_eq!(cluster.node(id).metric(WAITING).await, 1.0);
    }
    cluster.node(2).wait_for_log("(variable DURAHUB_STORAGE_COLD_ROWS) has no effect").await;
    let [reason] = wait_reasons(&cluster).try_into().unwrap();
    assert!(reason.contains("node 3") && reason.ends_with("upgrade it."), "{reason}");

    // Node 1 is rolled back, and then all nodes are upgraded.
    for (id, program) in [(1, Some(previous_binary())), (3, None), (1, None)] {
        cluster.restart_with(id, program).await;
    }
    for id in 1..=3 {
        until_time(CLUSTER_LIMIT, "the rows move", async || has_cold_orders(&cluster, id)).await;
        assert_eq!(cluster.node(id).metric(WAITING).await, 0.0);
        assert_node_has_orders(&cluster, id).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run it with: tests/run-with-tools previous_version"]
async fn node_with_cold_files_of_the_previous_version_keeps_moving_rows() {
    let mut cluster = prepare_cluster().await;
    turn_setting_on(&mut cluster, 1);
    start_previous_version(&mut cluster).await;
    cluster.client(1).start("first", "Order", "").await;
    let has_moved = async || {
        compact(cluster.node(1), 1);
        !cold_files(&cluster.data(1)).is_empty()
    };
    until_time(CLUSTER_LIMIT, "the first rows have moved", has_moved).await;

    cluster.restart_with(1, None).await;
    run_orders(&cluster.client(1)).await;
    assert_node_has_orders(&cluster, 1).await;
    compact(cluster.node(1), 1);
    assert!(has_cold_orders(&cluster, 1));
    assert_eq!(format_of(&cluster.data(1)), 9);
}

/// A node that replaces a lost one during an upgrade may have too little memory for all rows.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "run it with: tests/run-with-tools previous_version"]
async fn new_nodes_move_rows_beside_the_previous_version_and_survive_a_rollback() {
    let mut cluster = prepare_cluster().await;
    cluster.options_mut(3).program = Some(previous_binary());
    cluster.start_members_balanced().await;
    for id in 1..=3 {
        until("the directory has format 9", async || format_of(&cluster.data(id)) == 9).await;
    }

    // Node 1 gets its rows from a snapshot, and node 2 from its log.
    get_orders_by_snapshot(&mut cluster, 1).await;
    for id in [1, 2] {
        compact(cluster.node(id), id);
        assert!(has_cold_orders(&cluster, id), "node {id}");
    }

    // Node 1 is rolled back, and then all nodes are upgraded.
    for (id, program) in [(1, Some(previous_binary())), (3, None), (1, None)] {
        cluster.restart_with(id, program).await;
        assert_node_has_orders(&cluster, id).await;
    }
}
