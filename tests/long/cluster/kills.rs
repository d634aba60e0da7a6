//! Nodes that are killed or paused, and a cluster without a majority.

use std::time::{Duration, Instant};

use durahub_proto::peer::StatusResponse;
use durahub_proto::wire;
use tonic::Code;

use crate::cluster::load::{Load, one_per_partition};
use crate::cluster::setting;
use harness::nodes::{CLUSTER_LIMIT, Cluster};
use harness::wait::until_time;

/// How long a killed node stays down: longer than the election of a new leader takes.
const AWAY: Duration = Duration::from_millis(2500);

#[tokio::test(flavor = "multi_thread")]
#[allow(clippy::print_stderr)]
async fn kill_9_of_any_node_loses_nothing() {
    let mut cluster = Cluster::start_with_early_moves().await;
    let load = Load::begin(&cluster).await;
    let partitions = cluster.options.partitions as usize;
    let mut gaps = Vec::new();
    for n in 0..setting("DURAHUB_CLUSTER_KILLS", 4) as usize {
        // The test kills each node in turn, and the leader of each group, including the metadata group.
        let node = n as u64 % 3 + 1;
        let groups = cluster.status(node).await.groups;
        let leader = groups[n / 2 % (partitions + 1)].leader;
        let victim = if n % 2 == 0 { node } else { leader.unwrap_or(node) };
        let led: Vec<_> =
            (1..=partitions).filter(|it| groups[*it].leader == Some(victim)).collect();
        let killed = Instant::now();
        cluster.kill9(victim);
        tokio::time::sleep(AWAY).await;
        load.wait_for_write_in_every_partition(Instant::now()).await;
        gaps.extend(led.iter().map(|partition| load.longest_gap(*partition, killed)));
        cluster.restart(victim).await;
        load.burst(20).await;
    }
    gaps.sort_unstable();
    let figures = load.end(&cluster, "kill -9").await;
    eprintln!("kill -9: partitions that lost their leader served again after {gaps:?}");
    assert!(!gaps.is_empty(), "no kill hit a leader");
    assert!(figures.ended > 50, "only {} orchestrations ended", figures.ended);
}

#[tokio::test(flavor = "multi_thread")]
async fn paused_leader_is_replaced_and_comes_back_as_a_follower() {
    let cluster = Cluster::start_balanced().await;
    let load = Load::begin(&cluster).await;
    // The first pause is shorter than the election timeout. The simulation checks that such a pause keeps the leader, because
    // a busy machine can make it longer.
    for (pause, must_be_replaced) in [(500, false), (4_000, true)] {
        let leader = cluster.leader(1, 1).unwrap();
        cluster.signal(leader, "STOP");
        let begun = Instant::now();
        if must_be_replaced {
            let is_replaced =
                |status: &StatusResponse| status.groups[1].leader.is_some_and(|it| it != leader);
            cluster.wait_for_status(leader % 3 + 1, "another node leads", is_replaced).await;
        }
        tokio::time::sleep(Duration::from_millis(pause).saturating_sub(begun.elapsed())).await;
        load.begin_burst();
        cluster.signal(leader, "CONT");
        load.wait_for_write_in_every_partition(Instant::now()).await;
        load.burst(20).await;
    }
    cluster.wait_until_balanced(3).await;
    load.end(&cluster, "SIGSTOP").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn minority_refuses_calls_with_unavailable() {
    let mut cluster = Cluster::start().await;
    cluster.client(1).start("Register-before", "Register", "").await;
    cluster.kill9(2);
    cluster.kill9(3);
    let start = |id: &str| wire::CreateInstanceRequest {
        instance_id: id.into(),
        name: "Register".into(),
        ..Default::default()
    };
    let get = |id: &str| wire::GetInstanceRequest {
        instance_id: id.into(),
        get_inputs_and_outputs: false,
    };
    // The outcome of a write may be unknown until the leaders on this node notice that the majority is lost.
    let noticed = one_per_partition(&cluster, "Register-early").into_iter().map(async |id| {
        let client = cluster.client(1);
        let is_refused = async || {
            let answer = client.rpc().start_instance(start(&id)).await;
            match answer.map_err(|status| status.code()) {
                Err(Code::Unavailable) => true,
                Err(Code::Unknown) => false,
                other => panic!("a node without a majority answers {other:?}"),
            }
        };
        until_time(CLUSTER_LIMIT, "the leader has noticed that it has no majority", is_refused)
            .await;
    });
    futures::future::join_all(noticed).await;
    for n in 0..3 {
        let refused =
            cluster.client(1).rpc().start_instance(start(&format!("Register-never-{n}"))).await;
        assert_eq!(refused.unwrap_err().code(), Code::Unavailable);
        let refused = cluster.client(1).rpc().get_instance(get("Register-before")).await;
        assert_eq!(refused.unwrap_err().code(), Code::Unavailable);
    }
    cluster.restart(2).await;
    let load = Load::begin(&cluster).await;
    load.burst(20).await;
    assert!(
        cluster.client(2).get("Register-before").await.is_some(),
        "an acknowledged instance is lost"
    );
    for n in 0..3 {
        let gone = cluster.client(1).get(&format!("Register-never-{n}")).await;
        assert!(gone.is_none(), "a call that was refused as UNAVAILABLE was carried out");
    }
    load.end(&cluster, "minority").await;
}
