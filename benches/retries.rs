//! Measures how much 100,000 activities that the server retries slow down a healthy name, and how much memory they need.
//!
//! Their first pauses are so short that the attempts keep the node busy. After nine failures, a pause takes at least four minutes.
//! The benchmark measures both phases, and then an empty node.

#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt as _;
use harness::actions::{failure, schedule_task};
use harness::{Program, TestServer, WorkerOptions};
use tokio::process::Command;

const INSTANCES: u64 = 10_000;
const ACTIVITIES_EACH: i32 = 10;
const ACTIVITIES: u64 = INSTANCES * ACTIVITIES_EACH as u64;
const FAILURES: u64 = 9;
const RUNS: usize = 3;

/// Runs a `durahub` command, and returns its output.
async fn durahub(server: &TestServer, words: &str) -> Vec<u8> {
    let mut command = Command::new(harness::binary());
    command.env("DURAHUB_ENDPOINT", format!("http://{}", server.addresses.grpc));
    let output = command.args(words.split(' ')).output().await.expect("the command starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

/// Prints the rates of the healthy name, and the memory of the node.
async fn measure(server: &TestServer, phase: &str) {
    let load = "bench sequence --task-hub default --instances 2000 --concurrency 100 --output json";
    let mut rates = Vec::new();
    for _ in 0..RUNS {
        let result: serde_json::Value =
            serde_json::from_slice(&durahub(server, load).await).expect("the result is JSON");
        rates.push(result["orchestrations_per_second"].as_f64().expect("the result has a rate"));
    }
    let memory = server.metric("durahub_memory_used_bytes").await / f64::from(1 << 20);
    println!("{phase}: {rates:.0?} orchestrations/s, {memory:.0} MiB");
}

async fn measure_outage() {
    let server = TestServer::start().await;
    durahub(&server, "hub rule default --activity pay --retry-for forever").await;
    let client = server.client();
    let worker = Program::new()
        .orchestrator("Payout", |_| {
            (1..=ACTIVITIES_EACH).map(|id| schedule_task(id, "pay", "")).collect()
        })
        .activity("pay", |_| Err(failure("ConnectionError", "the bank is down")))
        .run(&client, WorkerOptions::default().serving(&["Payout"], &["pay"]));
    let start = async |number: u64| drop(client.start(&number.to_string(), "Payout", "").await);
    futures::stream::iter(0..INSTANCES).for_each_concurrent(100, start).await;

    let await_failures = async |failures: u64| {
        let attempts = || worker.counts.activities.load(Ordering::Relaxed);
        while let before = attempts()
            && before < failures * ACTIVITIES
        {
            tokio::time::sleep(Duration::from_millis(500)).await;
            // The benchmark need not wait for the end of the first pauses.
            if attempts() == before {
                durahub(&server, "hub resend default --activity pay --idempotent").await;
            }
        }
    };
    await_failures(2).await;
    measure(&server, "during the first attempts").await;
    await_failures(FAILURES).await;
    measure(&server, "during the long pauses").await;
}

#[tokio::main]
async fn main() {
    measure_outage().await;
    measure(&TestServer::start().await, "on an empty node").await;
}
