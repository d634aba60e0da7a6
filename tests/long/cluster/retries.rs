//! The server retries an activity in a cluster (S23).

use std::collections::BTreeMap;
use std::process::{Command, Output};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::future::join_all;
use harness::actions::{complete, create_timer, fail, failure, schedule_task};
use harness::history::compact;
use harness::nodes::{CLUSTER_LIMIT, Cluster, ClusterOptions};
use harness::server::previous_binary;
use harness::wait::{output_time, until_time};
use harness::{Program, WorkerOptions};

const RULE: [&str; 7] = ["hub", "rule", "default", "--activity", "*", "--retry-for", "1d"];

/// Runs a command for the gateway of the first node.
pub(super) fn durahub(cluster: &Cluster, args: &[&str]) -> Output {
    let mut command = Command::new(harness::binary());
    command.args(args).args(["--endpoint", &cluster.node(1).addresses.grpc.to_string()]);
    output_time(CLUSTER_LIMIT, &mut command).expect("the command runs")
}

#[derive(Default)]
struct Bank {
    is_down: AtomicBool,
    refusals: AtomicU32,
    requests: Mutex<BTreeMap<String, u32>>,
}

fn payouts(bank: &Arc<Bank>) -> Program {
    let bank = bank.clone();
    Program::new()
        .orchestrator("Payout", |history| match history.result(1) {
            None => vec![schedule_task(1, "pay", history.input())],
            Some(Ok(receipt)) => vec![complete(2, &receipt)],
            Some(Err(error)) => vec![fail(2, error)],
        })
        .orchestrator("Race", |history| match history.fired(2) {
            false => vec![schedule_task(1, "hang", ""), create_timer(2, Duration::ZERO)],
            true => vec![create_timer(3, Duration::from_secs(3600))],
        })
        .activity("pay", move |seller| {
            if bank.is_down.load(Ordering::SeqCst) {
                bank.refusals.fetch_add(1, Ordering::SeqCst);
                return Err(failure("ConnectionError", "the bank is down"));
            }
            *bank.requests.lock().unwrap().entry(seller.to_owned()).or_default() += 1;
            Ok(seller.to_owned())
        })
}

#[tokio::test(flavor = "multi_thread")]
async fn two_hundred_payouts_outlast_an_outage_of_a_minute_and_a_kill() {
    let mut cluster = Cluster::start_balanced().await;
    assert!(durahub(&cluster, &RULE).status.success());
    let (client, bank) = (cluster.client(1), Arc::<Bank>::default());
    let _workers =
        [1, 2].map(|id| payouts(&bank).run(&cluster.client(id), WorkerOptions::default()));
    client.start("before", "Payout", "before").await;
    client.output("before").await;

    bank.is_down.store(true, Ordering::SeqCst);
    let began = Instant::now();
    let sellers: Vec<_> = (0..200).map(|number| format!("seller-{number}")).collect();
    join_all(sellers.iter().map(|id| client.start(id, "Payout", id))).await;
    let have_failed = async || bank.refusals.load(Ordering::SeqCst) >= 500;
    until_time(CLUSTER_LIMIT, "the third attempts are failing", have_failed).await;
    cluster.kill9(2);
    tokio::time::sleep(Duration::from_secs(60).saturating_sub(began.elapsed())).await;
    cluster.restart(2).await;
    cluster.wait_until_balanced(3).await;
    bank.is_down.store(false, Ordering::SeqCst);

    let usual = compact(&client.history("before").await);
    for id in &sellers {
        assert_eq!(client.output_of_long_run(id).await, *id);
        assert_eq!(compact(&cluster.client(2).history(id).await), usual);
        assert_eq!(bank.requests.lock().unwrap()[id], 1, "{id}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run it with: tests/run-with-tools previous_version"]
async fn retries_work_beside_the_previous_version() {
    let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
    cluster.options_mut(3).program = Some(previous_binary());
    cluster.start_members_balanced().await;
    let (client, bank) = (cluster.client(1), Arc::<Bank>::default());
    let options = WorkerOptions::default().serving(&["Payout", "Race"], &["pay"]);
    let _worker = payouts(&bank).run(&client, options);
    // A timer beside an open activity changes other rows after the upgrade. The old replicas must agree until then.
    for number in 0..8 {
        let id = format!("race-{number}");
        client.start(&id, "Race", "").await;
        let has_fired = async || compact(&client.history(&id).await).contains("TimerFired");
        until_time(CLUSTER_LIMIT, "the timer fires", has_fired).await;
        for action in ["resend", "complete"] {
            let command = ["instance", "step", &id, "hang", action, "--yes"];
            assert!(durahub(&cluster, &command).status.success());
        }
        let has_result = async || compact(&client.history(&id).await).contains("TaskCompleted");
        until_time(CLUSTER_LIMIT, "the result arrives", has_result).await;
        assert_eq!(cluster.client(3).history(&id).await, client.history(&id).await);
    }

    assert!(durahub(&cluster, &RULE).status.success());
    bank.is_down.store(true, Ordering::SeqCst);
    client.start("after", "Payout", "after").await;
    let has_failed = async || bank.refusals.load(Ordering::SeqCst) >= 2;
    until_time(CLUSTER_LIMIT, "the second attempt fails", has_failed).await;
    bank.is_down.store(false, Ordering::SeqCst);
    assert_eq!(client.output_of_long_run("after").await, "after");
    assert_eq!(cluster.log_errors(), [""; 0]);
}
