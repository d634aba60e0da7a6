//! Workers of the real SDKs as separate processes, during rolling updates and faults.
//!
//! Some of these tests need nginx or HAProxy.

/// Declares one test for each check.
macro_rules! cases {
    ($($name:ident: $check:expr;)*) => {$(
        #[tokio::test(flavor = "multi_thread")]
        async fn $name() {
            $check.await;
        }
    )*};
}

mod bad_items;
mod families;
mod faults;
mod large_inputs;
mod names;
mod nginx;
pub(crate) mod processes;
mod proxies;
mod relay;
mod retries;
mod sagas;
mod tokens;

use std::time::Duration;

use crate::sdks::Sdk;
use harness::nodes::{CLUSTER_LIMIT, Cluster, ClusterOptions};
use harness::wait::until_time;
use harness::{Client, TestServer};
use nginx::Nginx;
use processes::Workers;
use tokens::Issuer;

async fn cluster_with(args: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
    cluster.add_args(args);
    cluster.start_members_balanced().await;
    cluster
}

fn nginx_before(cluster: &Cluster) -> Nginx {
    Nginx::start((1..=cluster.options.members).map(|id| cluster.grpc(id)))
}

/// Starts orchestrations with `steps` activities of `seconds` each, one after the other.
async fn start_orders(client: &Client, count: usize, steps: usize, seconds: f64) {
    let input = format!(r#"{{"steps": {steps}, "seconds": {seconds}}}"#);
    let ids: Vec<_> = (0..count).map(|number| format!("order-{number}")).collect();
    futures::future::join_all(ids.iter().map(|id| client.start(id, "order", &input))).await;
}

async fn expect_completed(client: &Client, count: usize) {
    for number in 0..count {
        let id = format!("order-{number}");
        let has_ended = async || client.get(&id).await.unwrap().completed_timestamp.is_some();
        until_time(CLUSTER_LIMIT, format!("{id} ends"), has_ended).await;
        assert_eq!(client.output(&id).await, r#""paid""#);
    }
}

/// Replaces three Python workers and three JavaScript workers while they run 200 activities of 10 s.
async fn rolling_update(client: &Client, mut workers: Workers) {
    let sdks = [Sdk::python(), Sdk::javascript()];
    let mut old = Vec::new();
    for sdk in sdks.iter().cycle().take(6) {
        old.push((sdk, workers.start(sdk).await));
    }
    start_orders(client, 200, 1, 10.0).await;
    until_time(CLUSTER_LIMIT, "all activities run", async || workers.runs().len() >= 200).await;
    for (sdk, worker) in old {
        workers.start(sdk).await;
        workers.stop(worker);
    }
    expect_completed(client, 200).await;
    let mut runs = workers.runs();
    let count = runs.len();
    runs.dedup();
    assert_eq!((count, runs.len()), (200, 200), "runs, and activities");
}

#[tokio::test(flavor = "multi_thread")]
async fn rolling_update_runs_no_activity_twice() {
    let cluster = cluster_with(&[]).await;
    rolling_update(&cluster.client(1), Workers::new(&cluster.grpc(2), None)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rolling_update_behind_nginx_runs_no_activity_twice() {
    let cluster = cluster_with(&["--proxy-grace=30s"]).await;
    let nginx = nginx_before(&cluster);
    rolling_update(&cluster.client(1), Workers::new(&nginx.address, None)).await;
}

async fn rolling_update_with_short_tokens(is_behind_nginx: bool) {
    let issuer = Issuer::start(8);
    let mut cluster = Cluster::prepare(ClusterOptions { members: 1, ..Default::default() }).await;
    let proxy_grace = format!("--proxy-grace={}s", if is_behind_nginx { 30 } else { 0 });
    cluster.options_mut(1).args.extend(issuer.server_args().into_iter().chain([proxy_grace]));
    cluster.restart(1).await;
    let client = cluster.client(1).with_token(&issuer.lasting_token);
    let nginx = is_behind_nginx.then(|| nginx_before(&cluster));
    let address = nginx.as_ref().map_or_else(|| cluster.grpc(1), |it| it.address.clone());
    rolling_update(&client, Workers::new(&address, Some(&issuer.token_file()))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rolling_update_with_tokens_of_eight_seconds_runs_no_activity_twice() {
    rolling_update_with_short_tokens(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rolling_update_behind_nginx_with_tokens_of_eight_seconds_runs_no_activity_twice() {
    rolling_update_with_short_tokens(true).await;
}

/// nginx sends results to a node that does not carry the stream. This node freezes and is killed.
#[tokio::test(flavor = "multi_thread")]
async fn results_that_are_lost_with_a_node_behind_nginx_stall_no_orchestration() {
    let mut cluster = cluster_with(&["--proxy-grace=30s", "--overdue-after=2s"]).await;
    let nginx = nginx_before(&cluster);
    let mut workers = Workers::new(&nginx.address, None);
    workers.start(&Sdk::javascript()).await;
    start_orders(&cluster.client(1), 60, 8, 0.2).await;
    until_time(CLUSTER_LIMIT, "the load runs", async || workers.runs().len() >= 120).await;
    let (mut gateway, streams) = (0, r#"durahub_worker_streams{hub="default"} 1"#);
    for id in 1..=3 {
        gateway = if cluster.metrics(id).await.contains(streams) { id } else { gateway };
    }
    cluster.signal(gateway % 3 + 1, "STOP");
    tokio::time::sleep(Duration::from_millis(300)).await;
    cluster.kill9(gateway % 3 + 1);
    expect_completed(&cluster.client(gateway), 60).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn javascript_activity_that_blocks_its_process_runs_once() {
    let server = TestServer::start().await;
    let mut workers = Workers::new(&server.addresses.grpc.to_string(), None);
    workers.start(&Sdk::javascript()).await;
    let input = r#"{"steps": 1, "seconds": 25, "blocks": true}"#;
    server.client().start("order-0", "order", input).await;
    expect_completed(&server.client(), 1).await;
    assert_eq!(workers.runs().len(), 1);
}
