//! A cluster of three processes. `tests/long/cluster/` has the tests with load and with further faults.

use durahub_proto::wire;
use harness::actions::{complete, schedule_task};
use harness::nodes::{CLUSTER_LIMIT, Cluster};
use harness::wait::until_time;
use harness::{Client, Program, WorkerOptions};
use tonic::Code;

/// Starts an instance. A leader may change at any time, so the call is repeated as an SDK does.
async fn start(client: &Client, id: &str) {
    let request = wire::CreateInstanceRequest {
        instance_id: id.into(),
        name: "Greet".into(),
        input: Some(id.into()),
        ..Default::default()
    };
    let is_started = async || match client.rpc().start_instance(request.clone()).await {
        Err(status) if status.code() != Code::AlreadyExists => Err(status),
        _ => Ok(()),
    };
    until_time(CLUSTER_LIMIT, format!("{id} is started"), is_started).await;
}

async fn expect_greetings(client: &Client, ids: &[String]) {
    for id in ids {
        let request =
            wire::GetInstanceRequest { instance_id: id.clone(), get_inputs_and_outputs: true };
        let wait = async || client.rpc().wait_for_instance_completion(request.clone()).await;
        let ended = until_time(CLUSTER_LIMIT, format!("{id} ends"), wait).await.into_inner();
        assert_eq!(ended.orchestration_state.unwrap().output, Some(format!("hello {id}").into()));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn acknowledged_starts_complete_after_the_loss_of_a_leader() {
    let mut cluster = Cluster::start().await;
    let ids: Vec<_> = (0..20).map(|number| format!("order-{number}")).collect();
    for (id, node) in ids.iter().zip((1..=3).cycle()) {
        start(&cluster.client(node), id).await;
    }
    let lost =
        until_time(CLUSTER_LIMIT, "partition 1 has a leader", async || cluster.leader(1, 1)).await;
    cluster.kill9(lost);

    let others = cluster.running();
    let _worker = Program::new()
        .orchestrator("Greet", |history| match history.result(1) {
            None => vec![schedule_task(1, "Hello", history.input())],
            Some(result) => vec![complete(2, &result.unwrap())],
        })
        .activity("Hello", |name| Ok(format!("hello {name}")))
        .run(&cluster.client(others[0]), WorkerOptions::default());
    expect_greetings(&cluster.client(others[1]), &ids).await;

    cluster.restart(lost).await;
    expect_greetings(&cluster.client(lost), &ids).await;
}
