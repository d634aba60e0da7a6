//! Nodes that may not join: reused ids, lost data directories, and data directories of other clusters.

use durahub_proto::wire;
use tonic::Code;

use harness::WorkerOptions;
use harness::nodes::{Cluster, ClusterOptions, copy_directory};
use harness::wait::within;

/// Exit code of a node that was removed from its cluster.
const REMOVED: i32 = 78;

#[tokio::test(flavor = "multi_thread")]
async fn used_ids_lost_directories_and_directories_of_other_clusters_are_refused() {
    let mut cluster = Cluster::start_balanced().await;
    cluster.client(1).start("a1", "Greet", "").await;

    // An empty data directory: the node no longer knows its votes.
    cluster.kill9(3);
    let kept = cluster.data(3).with_extension("kept");
    std::fs::rename(cluster.data(3), &kept).unwrap();
    let (code, log) = cluster.start_refused(3).await;
    assert_eq!(code, Some(1), "{log}");
    assert!(log.contains("node 3 was in the cluster before with another data directory"), "{log}");
    assert!(!cluster.data(3).exists(), "the refused node created a data folder");

    // The data directory of another cluster, which the node has created alone.
    cluster.create_own_cluster(3).await;
    let (code, log) = cluster.start_refused(3).await;
    assert_eq!(code, Some(1), "{log}");
    assert!(log.contains("belongs to cluster"), "{log}");
    std::fs::remove_dir_all(cluster.data(3)).unwrap();

    // The data directory of another node of the same cluster.
    cluster.kill9(2);
    copy_directory(&cluster.data(2), &cluster.data(3));
    let (code, log) = cluster.start_refused(3).await;
    assert_eq!(code, Some(1), "{log}");
    assert!(log.contains("belongs to node 2, not to node 3"), "{log}");
    std::fs::remove_dir_all(cluster.data(3)).unwrap();
    cluster.restart(2).await;

    // With its own data directory the node may join again.
    std::fs::rename(&kept, cluster.data(3)).unwrap();
    cluster.restart(3).await;
    cluster.wait_until_balanced(3).await;
    assert!(cluster.client(3).get("a1").await.is_some());

    // The id of a removed node is never used again, not even by the same node.
    remove_with_open_calls(&mut cluster, 2).await;
    // The other two nodes must stay, unless the operator accepts a single copy of the data.
    let refused = cluster.run_command(1, &["remove-node", "3"]);
    let reason = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert_eq!(refused.status.code(), Some(2), "{reason}");
    assert!(reason.contains("only one copy of the data remains, on node 1"), "{reason}");
    let (code, log) = cluster.start_refused(2).await;
    assert_eq!(code, Some(REMOVED), "{log}");
    assert!(log.contains("node 2 was removed from the cluster"), "{log}");
    std::fs::remove_dir_all(cluster.data(2)).unwrap();
    let (code, log) = cluster.start_refused(2).await;
    assert_eq!(code, Some(1), "{log}");
    assert!(log.contains("node 2 was removed, and ids are not used again"), "{log}");
    assert!(cluster.client(3).get("a1").await.is_some());
}

/// Removes a node while a client and a worker use it. The node ends their calls, says that it was removed, and runs
/// until SIGTERM.
async fn remove_with_open_calls(cluster: &mut Cluster, id: u64) {
    let mut rpc = cluster.client(id).rpc();
    let filters = WorkerOptions::default().serving(&["Nobody"], &[]).filters;
    let request = wire::GetWorkItemsRequest { work_item_filters: filters, ..Default::default() };
    let mut work_items = rpc.get_work_items(request).await.unwrap().into_inner();
    let request = wire::GetInstanceRequest { instance_id: "a1".into(), ..Default::default() };
    let wait = tokio::spawn(async move { rpc.wait_for_instance_completion(request).await });

    let output = cluster.run_command(1, &["remove-node", &id.to_string()]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    cluster.wait_for_removal(1, id).await;
    let worker_stream = async {
        loop {
            match work_items.message().await {
                Ok(Some(_)) => {}
                Ok(None) => return Code::Ok,
                Err(status) => return status.code(),
            }
        }
    };
    assert_eq!(within("the worker stream ends", worker_stream).await, Code::Unavailable);
    let wait = within("the wait ends", wait).await.unwrap().unwrap_err();
    assert_eq!(wait.code(), Code::Unavailable, "{wait}");

    // The node closes its port first, and learns of its removal afterwards.
    cluster.node(id).wait_for_log("removed this node").await;
    let (status, page) = cluster.node(id).http_get("/readyz").await.unwrap();
    assert!(status == 503 && page.contains("the cluster has removed this node"), "{page}");
    let status = cluster.printed_status(id);
    let nodes = status["nodes"].as_array().unwrap();
    let own = nodes.iter().find(|node| node["node"] == id).expect("the node lists itself");
    assert_eq!(own["state"], "removed");
    assert_eq!(status["outdated"], true);
    let log = cluster.log_text(id);
    assert_eq!(log.matches("removed this node: it serves no more clients").count(), 1, "{log}");
    cluster.terminate(id).await;
}

/// Two of five members have connected, and the cluster has no metadata yet. The lost data directory may already contain
/// a vote.
#[tokio::test(flavor = "multi_thread")]
async fn directory_lost_before_the_cluster_has_metadata_is_refused() {
    let mut cluster =
        Cluster::prepare(ClusterOptions { members: 5, ..ClusterOptions::default() }).await;
    cluster.launch(1);
    cluster.launch(2);
    cluster.wait_for_connection(2, 1).await;
    cluster.kill9(2);
    let kept = cluster.data(2).with_extension("kept");
    std::fs::rename(cluster.data(2), &kept).unwrap();
    let (code, log) = cluster.start_refused(2).await;
    assert_eq!(code, Some(1), "{log}");
    assert!(log.contains("node 2 was in the cluster before with another data directory"), "{log}");

    // With its data directory the node is one of three running members, which are a majority.
    std::fs::rename(&kept, cluster.data(2)).unwrap();
    cluster.launch(2);
    cluster.launch(3);
    for id in 1..=3 {
        cluster.wait_until_ready(id).await;
    }
    cluster.client(2).start("a1", "Greet", "").await;
}

/// The connection limits for clients do not apply to nodes.
#[tokio::test(flavor = "multi_thread")]
async fn connection_limits_do_not_apply_to_nodes() {
    let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
    cluster.add_args(&["--connections=1", "--connections-per-address=1"]);
    cluster.start_members_balanced().await;
    let client = cluster.client(2);
    client.start("a1", "Greet", "").await;
    assert!(client.get("a1").await.is_some());
}
