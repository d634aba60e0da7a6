//! Copied data directories are refused, unless they get a cluster id of their own. Nodes can move to new addresses.

use std::process::Command;
use std::time::Duration;

use durahub_proto::peer::StatusResponse;
use harness::binary;
use harness::nodes::{Cluster, ClusterOptions, copy_directory};
use harness::wait::output;

/// Exit code of a node whose data directory must not be used.
const REFUSED: Option<i32> = Some(78);

/// Node 3 gets an older copy of its data directory. Together with node 2, which was down, it would form a quorum that lacks
/// acknowledged work.
#[tokio::test(flavor = "multi_thread")]
async fn older_copy_of_one_data_directory_is_refused() {
    let mut cluster = Cluster::start().await;
    cluster.wait_for_recorded_start(3, 1, 2).await;
    cluster.kill9(3);
    let older = cluster.data(3).with_extension("older");
    copy_directory(&cluster.data(3), &older);
    cluster.restart(3).await;
    cluster.wait_for_recorded_start(3, 2, 2).await;

    cluster.terminate(2).await;
    for n in 0..20 {
        cluster.client(1).start(&format!("a{n}"), "Greet", "").await;
    }
    cluster.kill9(1);
    cluster.kill9(3);
    std::fs::remove_dir_all(cluster.data(3)).unwrap();
    std::fs::rename(&older, cluster.data(3)).unwrap();
    cluster.launch(2);
    // A supervisor may start the node again and again.
    for _ in 0..3 {
        let (code, log) = cluster.start_refused(3).await;
        assert_eq!(code, REFUSED, "{log}");
        assert!(log.contains("the data folder of node 3 is an older or a second copy"), "{log}");
    }

    cluster.restart(1).await;
    cluster.wait_until_ready(2).await;
    for n in 0..20 {
        assert!(cluster.client(2).get(&format!("a{n}")).await.is_some(), "a{n} is lost");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_do_not_join_their_cluster_and_form_a_separate_one() {
    let mut cluster = Cluster::start().await;
    cluster.client(1).start("before", "Greet", "").await;
    for id in 1..=3 {
        cluster.wait_for_recorded_start(id, 1, id).await;
    }
    (1..=3).for_each(|id| cluster.kill9(id));
    for id in 1..=3 {
        cluster.add_copy(10 + id, id).await;
    }
    cluster.start_nodes(1..=3).await;
    for id in 1..=3 {
        let (code, log) = cluster.start_refused(10 + id).await;
        assert_eq!(code, REFUSED, "{log}");
        assert!(log.contains("copied directories, run `durahub cluster new-id`"), "{log}");
    }

    let mut command = Command::new(binary());
    command.args(["cluster", "new-id"]);
    for id in 11..=13 {
        command.arg("--data-dir").arg(cluster.data(id));
    }
    let changed = output(&mut command);
    assert!(changed.status.success(), "{}", String::from_utf8_lossy(&changed.stderr));
    cluster.set_members(11);
    cluster.start_nodes(11..=13).await;
    assert_ne!(cluster.status(1).await.cluster, cluster.status(11).await.cluster);
    for first in [1, 11] {
        let has_own_addresses = |status: &StatusResponse| {
            status.nodes.iter().zip(first..).all(|(node, id)| node.address == cluster.peer(id))
        };
        let what = format!("cluster {first} contains only its own nodes");
        cluster.wait_for_status(first, &what, has_own_addresses).await;
    }
    cluster.client(11).start("after", "Greet", "").await;
    assert!(cluster.client(12).get("before").await.is_some());
    assert!(cluster.client(2).get("after").await.is_none());
}

/// A killed node must never be mistaken for a copy. After that, all nodes get new addresses.
#[tokio::test(flavor = "multi_thread")]
async fn nodes_start_again_after_kills_and_after_all_of_them_have_moved() {
    let mut cluster = Cluster::start().await;
    cluster.client(1).start("kept", "Greet", "").await;
    for delay in (0..400).step_by(50) {
        cluster.kill9(3);
        cluster.launch(3);
        tokio::time::sleep(Duration::from_millis(delay)).await;
    }
    cluster.wait_until_ready(3).await;
    (1..=3).for_each(|id| cluster.kill9(id));
    cluster.move_members().await;
    cluster.start_nodes(1..=3).await;
    for id in 1..=3 {
        assert!(cluster.client(id).get("kept").await.is_some());
    }
}

/// The two other nodes of the list would create a second, empty cluster behind the same address.
#[tokio::test(flavor = "multi_thread")]
async fn single_node_does_not_grow_with_a_list_of_initial_members() {
    let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
    let with_list = std::mem::take(&mut cluster.options_mut(1).args);
    cluster.restart(1).await;
    cluster.wait_for_recorded_start(1, 1, 1).await;
    cluster.terminate(1).await;
    cluster.options_mut(1).args = with_list;
    let (code, log) = cluster.start_refused(1).await;
    assert_eq!(code, Some(1), "{log}");
    assert!(log.contains("belongs to cluster"), "{log}");
}
