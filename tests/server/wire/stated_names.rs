//! Workers that state the names which they know.

use std::time::Duration;

use durahub_proto::wire;
use durahub_proto::wire::history_event::EventType;
use harness::actions::{complete, schedule_task, start_child};
use harness::nodes::{CLUSTER_LIMIT, Cluster, ClusterOptions};
use harness::rest::Request;
use harness::wait::{until, until_time};
use harness::{Client, Program, TestServer, Worker, WorkerOptions};

const HTTP: &str = "BuiltIn::HttpActivity";

/// A Functions host that filters its work.
fn filtering(orchestrator: &str) -> WorkerOptions {
    WorkerOptions::default().serving(&[orchestrator], &[HTTP])
}

/// A Functions host with default settings, which also accepts the names that no worker has stated.
fn knowing(orchestrator: &str) -> WorkerOptions {
    let known_names = filtering(orchestrator).filters;
    let extensions = wire::GetWorkItemsRequest { known_names, ..Default::default() };
    WorkerOptions { extensions, ..Default::default() }
}

async fn expect_that_the_order_waits_for_its_worker(
    client: &Client,
    other: &mut Worker,
    time: Duration,
) {
    other.expect_nothing(time).await;
    let mut own = Worker::connect(client, filtering("Order")).await;
    own.next_turn_of("order").await;
}

/// R10.17
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn after_a_restart_a_name_waits_for_more_than_ten_seconds() {
    let mut server = TestServer::start().await;
    server.kill9();
    server.restart().await;
    let client = server.client();
    let mut other = Worker::connect(&client, knowing("Report")).await;
    client.start("order", "Order", "").await;
    expect_that_the_order_waits_for_its_worker(&client, &mut other, Duration::from_secs(12)).await;
}

/// Returns a cluster that waits for no name any more, and a worker at node 1.
async fn cluster_that_knows_all_names() -> (Cluster, Worker) {
    let options = ClusterOptions { partitions: 1, ..Default::default() };
    let cluster = Cluster::start_with_options(options).await;
    let client = cluster.client(1);
    let mut other = Worker::connect(&client, knowing("Report")).await;
    client.start("misspelt", "Reprot", "").await;
    // A new cluster waits a minute too.
    let item = other.next_within(Duration::from_secs(60) + CLUSTER_LIMIT).await.unwrap().unwrap();
    let response = wire::OrchestratorResponse {
        instance_id: "misspelt".into(),
        completion_token: item.completion_token,
        ..Default::default()
    };
    client.rpc().complete_orchestrator_task(response).await.unwrap();
    (cluster, other)
}

/// R10.17
#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn in_a_cluster_a_name_waits_again_under_a_new_leader() {
    let (cluster, mut other) = cluster_that_knows_all_names().await;
    let next = cluster.leader(1, 1).unwrap() % 3 + 1;
    let moved = cluster.run_command(1, &["transfer-leader", "1", &next.to_string()]);
    assert!(moved.status.success(), "{moved:?}");
    until_time(CLUSTER_LIMIT, "the leader moves", async || cluster.leader(1, 1) == Some(next))
        .await;
    let client = cluster.client(1);
    client.start("order", "Order", "").await;
    expect_that_the_order_waits_for_its_worker(&client, &mut other, Duration::from_secs(2)).await;
}

/// R10.17
#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn in_a_cluster_a_name_waits_again_when_a_follower_returns() {
    let (mut cluster, mut other) = cluster_that_knows_all_names().await;
    let follower = if cluster.leader(1, 1) == Some(2) { 3 } else { 2 };
    cluster.kill9(follower);
    cluster.restart(follower).await;
    // A worker at this node gets work only after its gateway has connected to the leader.
    let client = cluster.client(follower);
    let mut returned = Worker::connect(&client, filtering("Ping")).await;
    client.start("ping", "Ping", "").await;
    returned.next_turn_of("ping").await;

    client.start("order", "Order", "").await;
    expect_that_the_order_waits_for_its_worker(&client, &mut other, Duration::from_secs(2)).await;
}

async fn call_http(client: &Client, host: &mut Worker, calls: i32) {
    client.start("pay", "Pay", "").await;
    let turn = host.next_turn().await;
    host.complete_turn(&turn, (1..=calls).map(|id| schedule_task(id, HTTP, "")).collect()).await;
}

/// R10.19
#[tokio::test]
async fn http_calls_run_only_in_the_hosts_that_have_their_orchestrator() {
    let server = TestServer::start_with_args(&["--ephemeral"]).await;
    let client = server.client();
    let _filtering = Worker::connect(&client, filtering("Report")).await;
    let _knowing = Worker::connect(&client, knowing("Report")).await;
    // This host is full most of the time, so the others are the first choice.
    let options = WorkerOptions { activities: 1, ..knowing("pay") };
    let mut payments = Worker::connect(&client, options).await;
    call_http(&client, &mut payments, 10).await;
    for _ in 0..10 {
        let call = payments.next_activity().await;
        payments.complete_activity(&call, "").await;
    }
}

/// R10.19
#[tokio::test]
async fn after_a_restart_an_http_call_waits_for_its_app_or_a_host_without_names() {
    let mut server = TestServer::start().await;
    let options = WorkerOptions::default().serving(&["Pay"], &[]);
    let mut payments = Worker::connect(&server.client(), options).await;
    call_http(&server.client(), &mut payments, 1).await;
    server.kill9();
    server.restart().await;

    let client = server.client();
    let mut reports = Worker::connect(&client, knowing("Report")).await;
    until("both the worker and the waiting call are listed", async || {
        let read = async |path| Request::get(path).send(server.addresses.http).await.body;
        let has_worker = read("/workers").await["items"][0].is_object();
        has_worker && read("/unclaimed").await["items"][0]["name"] == HTTP
    })
    .await;
    reports.expect_nothing(Duration::from_millis(300)).await;
    let mut without_names = Worker::connect(&client, WorkerOptions::default()).await;
    assert_eq!(without_names.next_activity().await.request.name, HTTP);
}

/// R10.19: the library for Python 2.0 makes each call in a child, which each app has.
#[tokio::test]
async fn the_child_of_an_http_call_and_its_activity_run_only_in_the_app_of_the_parent() {
    const CHILD: &str = "BuiltIn__HttpPollOrchestrator";
    const ACTIVITY: &str = "BuiltIn__HttpActivity";
    let app = |name| WorkerOptions::default().serving(&[name, CHILD], &[ACTIVITY]);
    let server = TestServer::start_with_args(&["--ephemeral"]).await;
    let client = server.client();
    // This app answers nothing, so an item that it got would never reach the other one.
    let _reports = Worker::connect(&client, app("Report")).await;
    let program = Program::new()
        .orchestrator("Pay", |history| {
            let is_result =
                |it: &&EventType| matches!(it, EventType::SubOrchestrationInstanceCompleted(_));
            match history.events().filter(is_result).count() {
                0 if history.past.is_empty() => {
                    (1..=10).map(|id| start_child(id, &format!("pay:{id}"), CHILD, "")).collect()
                }
                10 => vec![complete(11, "paid")],
                _ => Vec::new(),
            }
        })
        .orchestrator(CHILD, |history| match history.result(1) {
            None => vec![schedule_task(1, ACTIVITY, "")],
            Some(_) => vec![complete(2, "")],
        })
        .activity(ACTIVITY, |_| Ok(String::new()));
    let _payments = program.run(&client, WorkerOptions { activities: 1, ..app("Pay") });
    client.start("pay", "Pay", "").await;
    assert_eq!(client.output("pay").await, "paid");
}
