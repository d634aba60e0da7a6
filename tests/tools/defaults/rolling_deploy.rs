//! 300 orders on three nodes with default settings pass a rolling deploy, a non-deterministic deploy and its rollback (R4.27, R4.31).
//!
//! An order charges, calls the activity that the event `extra` names, waits for the event `packed`, and ships. The version `old`
//! lacks the activity `insure`, `new` has it, and `changed` also calls `screen` before the charge.

use std::path::Path;

use harness::nodes::{CLUSTER_LIMIT, Cluster};
use harness::rest::Request;
use harness::wait::until_time;

use crate::sdks::Sdk;
use crate::workers::processes::Workers;

const ORDERS: usize = 300;
const NODES: [u64; 3] = [1, 2, 3];

struct Shop {
    sdk: Sdk,
    cluster: Cluster,
    workers: Workers,
    /// The number of the worker at each node.
    deployed: [Option<usize>; 3],
}

impl Shop {
    /// Starts a worker at a node. Its predecessor stops when all leaders know the new one.
    async fn deploy(&mut self, node: u64, version: &str) {
        let mut command = match self.sdk.name {
            "python" => self.sdk.command(Path::new("../../defaults/shop.py")),
            "javascript" => self.sdk.command(Path::new("../../defaults/shop.mjs")),
            _ => self.sdk.programs(),
        };
        command.args((self.sdk.name == "dotnet").then_some("--shop"));
        command.arg(version).arg(self.cluster.grpc(node));
        let worker = self.workers.spawn(command).await;
        let predecessor = self.deployed[node as usize - 1].replace(worker);
        self.wait_for_workers(node, 1.0 + f64::from(predecessor.is_some())).await;
        if let Some(predecessor) = predecessor {
            self.workers.kill(predecessor);
            self.wait_for_workers(node, 1.0).await;
        }
    }

    async fn wait_for_workers(&self, node: u64, count: f64) {
        let streams = || self.cluster.node(node).metric(r#"durahub_worker_streams{hub="default"}"#);
        until_time(CLUSTER_LIMIT, "the workers are connected", async || streams().await == count)
            .await;
    }

    async fn count(&self, filter: &str) -> usize {
        let answer = Request::get(&format!("/count?q={filter}"))
            .send(self.cluster.node(1).addresses.http)
            .await;
        answer.body["count"].as_u64().unwrap() as usize
    }

    /// Waits until the results of an activity are stored for these orders, because a killed worker would repeat it.
    async fn wait_for_results(&self, orders: &[String], results: usize) {
        let client = self.cluster.client(1);
        for id in orders {
            let has_results = async || {
                let history = harness::history::compact(&client.history(id).await);
                assert!(!history.contains("Failed"), "{id}: {history}");
                history.matches("TaskCompleted").count() == results
            };
            until_time(CLUSTER_LIMIT, format!("{id} has {results} results"), has_results).await;
        }
    }
}

async fn deploys(sdk: Sdk) {
    sdk.install();
    let cluster = Cluster::start().await;
    let client = cluster.client(1);
    let mut shop = Shop { sdk, cluster, workers: Workers::new("", None), deployed: [None; 3] };
    let orders: Vec<_> = (0..ORDERS).map(|number| format!("order-{number:03}")).collect();
    for node in NODES {
        shop.deploy(node, "old").await;
    }
    for id in &orders {
        client.start(id, "order", "null").await;
    }
    shop.wait_for_results(&orders, 1).await;

    // A third of the orders calls the new activity after each step of the deploy.
    for (node, orders) in NODES.into_iter().zip(orders.chunks(ORDERS / 3)) {
        shop.deploy(node, "new").await;
        for id in orders {
            client.raise(id, "extra", r#""insure""#).await;
        }
        shop.wait_for_results(orders, 2).await;
    }

    for node in NODES {
        shop.deploy(node, "changed").await;
    }
    for id in &orders {
        client.raise(id, "packed", "null").await;
    }
    let are_held =
        async || shop.count("held:yes").await + shop.count("status:failed").await == ORDERS;
    until_time(CLUSTER_LIMIT, "all orders have met the changed code", are_held).await;
    assert_eq!(shop.count("status:failed").await, 0);
    for node in NODES {
        shop.deploy(node, "new").await;
    }
    let have_ended = async || shop.count("status:completed").await == ORDERS;
    until_time(CLUSTER_LIMIT, "all orders have completed", have_ended).await;

    let mut runs = shop.workers.runs();
    // The rollback kills workers that may be shipping.
    runs.dedup_by(|one, other| one == other && one.starts_with("ship"));
    let once = |name| orders.iter().map(move |id| format!("{name} {id}"));
    assert_eq!(runs, ["charge", "insure", "ship"].into_iter().flat_map(once).collect::<Vec<_>>());
    assert_eq!(shop.cluster.log_errors(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn python() {
    deploys(Sdk::python()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn javascript() {
    deploys(Sdk::javascript()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dotnet() {
    deploys(Sdk::dotnet()).await;
}
