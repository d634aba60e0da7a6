//! A disk that stands still delays neither heartbeats nor probes. If it stays so, other nodes take over.

use std::time::Duration;

use durahub_proto::wire::purge_instances_request::Request;
use durahub_proto::wire::{GetInstanceRequest, PurgeInstancesRequest};
use futures::future::join_all;
use harness::nodes::{CLUSTER_LIMIT, Cluster, ClusterOptions};
use harness::wait::until_time;
use tokio::time::timeout;

use super::machine::Machine;
use super::moves::transfer_leader;

/// Followers elect another leader after half of this time without a heartbeat.
const STANDSTILL: Duration = Duration::from_secs(3);
/// A node whose disk still finishes the syncs of the log waits this long for its reads.
const STUCK_READS: Duration = Duration::from_secs(300);

/// Node 1 leads the partition, and must read the returned instances from its disk.
async fn leader_with_cold_rows() -> (Cluster, Machine, Vec<String>) {
    let options = ClusterOptions { partitions: 1, early_moves: true, ..Default::default() };
    let mut cluster = Cluster::prepare(options).await;
    let machine = Machine::of(cluster.options_mut(1));
    cluster.start_members_balanced().await;
    let ids = Vec::from_iter((0..200).map(|number| format!("order-{number}")));
    let (client, input) = (cluster.client(1), "x".repeat(5000));
    for id in &ids {
        client.start(id, "Order", &input).await;
        client.terminate(id, "").await;
    }
    assert!(cluster.run_command(1, &["compact"]).status.success());
    // The restart empties the caches.
    cluster.restart_with(1, None).await;
    cluster.wait_until_balanced(3).await;
    transfer_leader(&cluster, 0, 2);
    transfer_leader(&cluster, 1, 1);
    (cluster, machine, ids)
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_whose_calls_all_wait_for_the_disk_answers_probes_and_later_gives_way() {
    let (mut cluster, machine, ids) = leader_with_cold_rows().await;
    let (node, client) = (cluster.node(1), cluster.client(1));
    let elections = || [2, 3].map(|id| cluster.node(id).log_lines("leading"));
    let before = elections();

    machine.block_reads(true);
    let reads = join_all(ids.iter().map(|id| client.get(id)));
    let probes = async {
        until_time(CLUSTER_LIMIT, "node 1 serves no call", async || {
            timeout(STANDSTILL, node.http_get("/metrics")).await.is_err()
        })
        .await;
        for path in ["/livez", "/readyz", "/health"] {
            assert_eq!(node.http_get(path).await.unwrap().0, 200, "{path}");
        }
        assert_eq!(elections(), before);

        until_time(CLUSTER_LIMIT, "another node takes over", async || elections() != before).await;
        cluster.client(2).start("meanwhile", "Order", "").await;
        assert_eq!(node.http_get("/readyz").await.unwrap().0, 503);
        assert_eq!(node.http_get("/livez").await.unwrap().0, 200);
        machine.block_reads(false);
    };
    let (states, ()) = tokio::join!(reads, probes);
    assert!(states.iter().all(Option::is_some));
    cluster.wait_until_ready(1).await;
    transfer_leader(&cluster, 1, 1);
    assert!(client.get("meanwhile").await.is_some());
}

/// Only one thread waits, so the node still runs its other tasks.
#[tokio::test(flavor = "multi_thread")]
async fn leader_gives_way_if_one_command_waits_for_the_disk() {
    let (cluster, machine, ids) = leader_with_cold_rows().await;
    let elections = || [2, 3].map(|id| cluster.node(id).log_lines("leading"));
    let before = elections();

    machine.block_reads(true);
    let request = Some(Request::InstanceId(ids[0].as_str().into()));
    let mut rpc = cluster.client(2).rpc();
    let purge = rpc.purge_instances(PurgeInstancesRequest { request, ..Default::default() });
    let takeover = async {
        until_time(CLUSTER_LIMIT, "another node takes over", async || elections() != before).await;
        cluster.client(2).start("meanwhile", "Order", "").await;
        machine.block_reads(false);
    };
    drop(tokio::join!(purge, takeover));
    assert!(cluster.client(3).get("meanwhile").await.is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn node_whose_disk_stays_stuck_ends_and_names_the_cause() {
    let (mut cluster, machine, ids) = leader_with_cold_rows().await;
    let client = cluster.client(1);

    machine.block_reads(true);
    let reads = join_all(ids.iter().map(async |id| {
        let request = GetInstanceRequest { instance_id: id.clone(), get_inputs_and_outputs: true };
        client.rpc().get_instance(request).await
    }));
    let cause = "the process exits: calls stand still: the database has been stuck";
    let end = until_time(STUCK_READS + CLUSTER_LIMIT, cause, async || {
        cluster.log_text(1).contains(cause)
    });
    tokio::join!(reads, end);

    assert_eq!(cluster.wait_for_end(1).await.code(), Some(74));
    assert!(cluster.client(2).get(&ids[0]).await.is_some());
}
