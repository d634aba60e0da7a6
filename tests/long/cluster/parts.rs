//! Five nodes, three of which hold each partition: every gateway serves all partitions while replicas move and nodes
//! are killed.

use std::time::{Duration, Instant};

use durahub_proto::wire;

use crate::cluster::feeds::start;
use crate::cluster::load::{Load, one_per_partition};
use harness::actions::complete;
use harness::nodes::{CLUSTER_LIMIT, Cluster, ClusterOptions};
use harness::wait::{until_time, within_time};
use harness::{Program, WorkerOptions};

const FIVE: ClusterOptions = ClusterOptions {
    members: 5,
    partitions: 5,
    links: false,
    snapshot_every: 200,
    early_moves: false,
};

/// The load uses all gateways. Meanwhile one node is killed and restarted, a second one is removed, and a third one
/// is killed while replicas move.
#[tokio::test(flavor = "multi_thread")]
async fn every_gateway_serves_all_partitions_while_they_move() {
    let mut cluster = Cluster::prepare(FIVE).await;
    cluster.start_members_balanced().await;
    let mut load = Load::begin(&cluster).await;
    load.burst(40).await;
    // The killed node holds only some of the partitions, and gets them back after its restart.
    cluster.kill9(2);
    load.burst(20).await;
    cluster.restart(2).await;
    cluster.wait_until_balanced(5).await;
    load.burst(10).await;
    let output = cluster.run_command(5, &["remove-node", "1"]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    // The next node is killed while replicas move.
    tokio::time::sleep(Duration::from_millis(700)).await;
    cluster.kill9(4);
    tokio::time::sleep(Duration::from_secs(2)).await;
    cluster.restart(4).await;
    cluster.wait_for_removal(5, 1).await;
    load.remove_node(1);
    cluster.terminate(1).await;
    cluster.wait_until_balanced(4).await;
    load.burst(20).await;
    load.wait_for_write_in_every_partition(Instant::now()).await;
    // Every node has deleted the data of the replicas that it no longer holds.
    let count_in_logs = |text: &str| {
        let logs = cluster.running().into_iter().map(|id| cluster.log_text(id));
        logs.map(|log| log.matches(text).count()).sum::<usize>()
    };
    let has_deleted_old_replicas = async || {
        count_in_logs("\"deleted the data of a removed replica\"")
            >= count_in_logs("\"removed the replica from this node\"")
    };
    until_time(CLUSTER_LIMIT, "the data of removed replicas is deleted", has_deleted_old_replicas)
        .await;
    assert!(count_in_logs("\"removed the replica from this node\"") > 0, "replicas moved");
    load.end(&cluster, "five nodes").await;
}

/// Calls wait at each gateway for instances of each partition. They return when the instance ends, and survive a new
/// leader. The simulation checks how soon they return.
#[tokio::test(flavor = "multi_thread")]
async fn waiting_calls_return_at_every_gateway() {
    let mut cluster = Cluster::prepare(FIVE).await;
    cluster.log_also("durahub_api::instances::waits=debug");
    cluster.start_members_balanced().await;
    let mut waits = Vec::new();
    for node in 1..=5 {
        for id in one_per_partition(&cluster, &format!("waited-{node}")) {
            let client = cluster.client(node);
            start(&client, &id, "Waited", "").await;
            waits.push((node, id));
        }
    }
    let waiting: Vec<_> = waits
        .iter()
        .map(|(node, id)| {
            let (client, id) = (cluster.client(*node), id.clone());
            tokio::spawn(async move {
                let request = wire::GetInstanceRequest {
                    instance_id: id.clone(),
                    get_inputs_and_outputs: true,
                };
                let answer = client.rpc().wait_for_instance_completion(request).await;
                (id, answer)
            })
        })
        .collect();
    for (node, id) in &waits {
        let has_begun = async || {
            cluster.node(*node).log_lines("a call waits").iter().any(|it| it["instance"] == *id)
        };
        until_time(CLUSTER_LIMIT, format!("a call waits for {id}"), has_begun).await;
    }
    // A node that leads partition 1 is killed. Calls that wait at other nodes must continue.
    let leader = cluster.leader(1, 1).expect("a leader");
    let killed = leader;
    cluster.kill9(killed);
    let through = cluster.running()[0];
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert!(
        waiting.iter().zip(&waits).all(|(wait, (node, _))| *node == killed || !wait.is_finished())
    );
    let program = Program::new().orchestrator("Waited", |_| vec![complete(1, "done")]);
    let _worker = program.run(&cluster.client(through), WorkerOptions::default());
    for (wait, (node, _)) in waiting.into_iter().zip(&waits) {
        let ended = within_time(CLUSTER_LIMIT, "the wait ends", wait).await.expect("no panic");
        if *node == killed {
            continue;
        }
        let (id, answer) = ended;
        let state = answer.expect("an answer").into_inner().orchestration_state.expect("a state");
        assert_eq!(state.output, Some("done".into()), "{id}");
    }
    cluster.restart(killed).await;
    cluster.wait_until_balanced(5).await;
    // Calls that wait for a new instance return at every gateway.
    for node in 1..=5 {
        let client = cluster.client(node);
        for id in one_per_partition(&cluster, &format!("again-{node}")) {
            start(&client, &id, "Waited", "").await;
            assert_eq!(client.output(&id).await, "done", "{id}");
        }
    }
}
