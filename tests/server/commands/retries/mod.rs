//! The server retries an activity (S23). These tests cover the attempts; `surfaces` covers the rule and what people see.

mod surfaces;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use durahub_proto::wire::TaskFailureDetails;
use durahub_proto::wire::work_item::Request;
use futures::future::join_all;
use harness::actions::{complete, create_timer, fail, failure, schedule_task};
use harness::history::compact;
use harness::wait::until;
use harness::worker::Activity;
use harness::{Program, TestServer, Worker, WorkerOptions};
use serde_json::{Value, json};

use super::cancels::QUIET;
use super::repairs::answer;
use super::{line, rest};

async fn with_rule(options: &str) -> TestServer {
    let server = TestServer::start_with_args(&["--ephemeral"]).await;
    rule(&server, &format!("* {options}")).await;
    server
}

async fn limit(server: &TestServer, words: &str) {
    line(server, &format!("hub limit default --activity {words}")).await.code(0);
}

async fn rule(server: &TestServer, words: &str) {
    line(server, &format!("hub rule default --activity {words}")).await.code(0);
}

fn outage() -> TaskFailureDetails {
    failure("ConnectionError", "the bank is down")
}

/// Starts the order `id`, and returns the first attempt of its activity `pay`.
async fn begin_payment(server: &TestServer, worker: &mut Worker, id: &str) -> Activity {
    server.client().start(id, "Order", "").await;
    answer(worker, id, vec![schedule_task(1, "pay", "7")]).await;
    worker.next_activity().await
}

/// Returns the error with which the next turn of `id` ends its first step.
async fn error_in_next_turn(worker: &mut Worker, id: &str) -> String {
    let turn = worker.next_turn_of(id).await;
    worker.complete_turn(&turn, vec![complete(9, "")]).await;
    turn.history.result(1).expect("the step has ended").unwrap_err().error_type
}

async fn first_step(server: &TestServer, id: &str) -> Value {
    rest(server, &format!("/orchestrations/{id}/steps")).await["items"][0].take()
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn two_hundred_payouts_outlast_an_outage_of_four_hours() {
    let server = with_rule("--retry-for 1d").await;
    let (client, is_down) = (server.client(), Arc::new(AtomicBool::new(false)));
    let paid = Arc::new(Mutex::new(BTreeMap::<String, u32>::new()));
    let (bank, ledger) = (is_down.clone(), paid.clone());
    let _worker = Program::new()
        .orchestrator("Payout", |history| match history.result(1) {
            None => vec![schedule_task(1, "pay", history.input())],
            Some(Ok(receipt)) => vec![complete(2, &receipt)],
            Some(Err(error)) => vec![fail(2, error)],
        })
        .activity("pay", move |seller| {
            if bank.load(Ordering::SeqCst) {
                return Err(outage());
            }
            *ledger.lock().unwrap().entry(seller.to_owned()).or_default() += 1;
            Ok(seller.to_owned())
        })
        .run(&client, WorkerOptions::default());
    client.start("before", "Payout", "before").await;
    client.output("before").await;

    is_down.store(true, Ordering::SeqCst);
    let sellers: Vec<_> = (0..200).map(|number| format!("seller-{number}")).collect();
    join_all(sellers.iter().map(|id| client.start(id, "Payout", id))).await;
    let retrying = async || rest(&server, "/count?q=retrying:yes").await["count"] == 200;
    until("all payouts have failed once", retrying).await;
    // Each call ends within its time limit, also on a busy machine.
    (0..8).for_each(|_| server.advance_time("30m"));
    assert!(retrying().await);
    is_down.store(false, Ordering::SeqCst);
    server.advance_time("5m");

    let usual = compact(&client.history("before").await);
    for id in &sellers {
        assert_eq!(client.output(id).await, *id);
        assert_eq!(compact(&client.history(id).await), usual);
        assert_eq!(paid.lock().unwrap()[id], 1);
    }
    let attempts = first_step(&server, "seller-0").await["attempts"].as_u64().unwrap();
    assert!((9..=70).contains(&attempts), "{attempts}");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn the_count_survives_a_restart_and_a_repeated_failure_counts_once() {
    let mut server = TestServer::start().await;
    rule(&server, "pay --retry-for forever").await;
    let (_, mut worker) = server.client_and_worker().await;
    let first = begin_payment(&server, &mut worker, "a").await;
    for _ in 0..2 {
        worker.fail_activity(&first, outage()).await;
    }
    let second = worker.next_activity().await;
    assert_eq!(second.request, first.request);

    // This failure is the first thing that the new process gets.
    server.kill9();
    server.restart().await;
    let (client, mut worker) = server.client_and_worker().await;
    worker.fail_activity(&second, outage()).await;
    let retries = first_step(&server, "a").await["serverRetries"].take();
    assert_eq!(
        (&retries["failures"], &retries["errorType"]),
        (&json!(2), &json!("ConnectionError"))
    );
    // The worker may get the second attempt again, because the restart has lost its lease.
    let mut item = worker.next().await;
    while let Some(Request::ActivityRequest(request)) = item.request {
        worker.complete_activity(&Activity { token: item.completion_token, request }, "paid").await;
        item = worker.next().await;
    }
    assert_eq!(first_step(&server, "a").await["attempts"], 3);
    assert!(!compact(&client.history("a").await).contains("Failed"));
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn some_errors_reach_the_code_at_once() {
    let server = with_rule("--retry-for 1d").await;
    rule(&server, "pay --retry-except CardDeclined").await;
    let (_, mut worker) = server.client_and_worker().await;
    let marked = |name| TaskFailureDetails { is_non_retriable: true, ..failure(name, "") };
    for error in [failure("Error", "CardDeclined: 51"), marked("BadInput")] {
        let attempt = begin_payment(&server, &mut worker, &error.error_type).await;
        worker.fail_activity(&attempt, error.clone()).await;
        assert_eq!(error_in_next_turn(&mut worker, &error.error_type).await, error.error_type);
    }

    let attempt = begin_payment(&server, &mut worker, "a").await;
    worker.fail_activity(&attempt, marked("ActivityTaskNotFound")).await;
    worker.next_activity().await;
    line(&server, "instance step a pay fail --yes").await.code(0);
    assert_eq!(error_in_next_turn(&mut worker, "a").await, "DurahubFailedByOperator");

    // The rule counts when an attempt fails.
    let attempt = begin_payment(&server, &mut worker, "b").await;
    worker.fail_activity(&attempt, outage()).await;
    let attempt = worker.next_activity().await;
    rule(&server, "pay --retry-for never").await;
    worker.fail_activity(&attempt, outage()).await;
    assert_eq!(error_in_next_turn(&mut worker, "b").await, "ConnectionError");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn after_its_time_the_code_gets_the_last_failure() {
    let server = with_rule("--retry-for 1h").await;
    let (_, mut worker) = server.client_and_worker().await;
    let first = begin_payment(&server, &mut worker, "a").await;
    worker.fail_activity(&first, outage()).await;
    let second = worker.next_activity().await;
    server.advance_time("61m");
    worker.fail_activity(&second, failure("Last", "")).await;
    assert_eq!(error_in_next_turn(&mut worker, "a").await, "Last");
    assert_eq!(first_step(&server, "a").await["attempts"], 2);
}

#[tokio::test]
async fn no_worker_gets_an_attempt_that_was_waiting_when_a_timer_fired() {
    let server = with_rule("--retry-for 1d").await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("a", "Order", "").await;
    let timer = create_timer(2, Duration::from_secs(3600));
    answer(&mut worker, "a", vec![schedule_task(1, "pay", ""), timer]).await;
    let attempt = worker.next_activity().await;
    limit(&server, "pay --pause").await;
    worker.fail_activity(&attempt, outage()).await;
    let is_ready = async || first_step(&server, "a").await["waitsForLimit"] == true;
    until("the next attempt waits for the limit", is_ready).await;
    line(&server, "instance step a 1 fire --yes").await.code(0);
    answer(&mut worker, "a", Vec::new()).await;

    limit(&server, "pay --resume").await;
    assert_eq!(error_in_next_turn(&mut worker, "a").await, "ConnectionError");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn a_cancel_waits_for_no_attempt_and_its_handler_learns_of_the_step() {
    let server = with_rule("--retry-for 1d").await;
    line(&server, "hub rule default --orchestration Order --on-cancel undo --undoes=no")
        .await
        .code(0);
    let (_, mut worker) = server.client_and_worker().await;
    let attempt = begin_payment(&server, &mut worker, "a").await;
    limit(&server, "pay --pause").await;
    worker.fail_activity(&attempt, outage()).await;
    let is_ready = async || first_step(&server, "a").await["waitsForLimit"] == true;
    until("the next attempt waits for the limit", is_ready).await;

    line(&server, "instance cancel a --grace 1h").await.code(0);
    let handler = worker.next_turn().await;
    let steps = serde_json::from_str::<Value>(handler.history.input()).unwrap()["steps"].take();
    assert_eq!((&steps[0]["name"], &steps[0]["status"]), (&json!("pay"), &json!("unknown")));
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn between_two_attempts_an_activity_holds_no_permit() {
    let server = with_rule("--retry-for 1d --concurrent 1").await;
    let (client, mut worker) = server.client_and_worker().await;
    let mut attempt = begin_payment(&server, &mut worker, "a").await;
    client.start("b", "Order", "").await;
    answer(&mut worker, "b", vec![schedule_task(1, "pay", "")]).await;
    // Each of them gets the only permit while the other one pauses.
    for id in ["b", "a"] {
        worker.expect_nothing(QUIET).await;
        worker.fail_activity(&attempt, outage()).await;
        attempt = worker.next_activity().await;
        assert_eq!(attempt.instance(), id);
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn the_attempts_go_to_each_worker_in_turn() {
    let server = with_rule("--retry-for 1d").await;
    let (client, mut old) = server.client_and_worker().await;
    let first = begin_payment(&server, &mut old, "a").await;
    // The new worker is the busier one.
    let options = WorkerOptions::default().serving(&["Other"], &["pay", "pack"]);
    let mut new = Worker::connect(&client, options).await;
    client.start("b", "Order", "").await;
    answer(&mut old, "b", (1..=4).map(|id| schedule_task(id, "pack", "")).collect()).await;
    let mut packing = Vec::new();
    for _ in 0..4 {
        tokio::select! {
            it = old.next_activity() => old.complete_activity(&it, "").await,
            it = new.next_activity() => packing.push(it),
        }
    }
    assert!(!packing.is_empty());
    answer(&mut old, "b", Vec::new()).await;

    old.fail_activity(&first, outage()).await;
    let mut of_new = 0;
    for _ in 0..2 {
        let attempt = tokio::select! {
            it = next_payment(&mut old) => it,
            it = next_payment(&mut new) => { of_new += 1; it }
        };
        old.fail_activity(&attempt, outage()).await;
    }
    assert_eq!(of_new, 1);
}

/// Skips the turns.
async fn next_payment(worker: &mut Worker) -> Activity {
    loop {
        let item = worker.next().await;
        if let Some(Request::ActivityRequest(request)) = item.request {
            return Activity { token: item.completion_token, request };
        }
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn a_worker_gets_no_fourth_attempt_while_three_runs_hang() {
    let server = with_rule("--retry-for 1d --timeout 1s").await;
    let client = server.client().with_user_agent("grpc-node-js/1.14.0");
    let mut worker = Worker::connect(&client, WorkerOptions::default()).await;
    let mut hanging = vec![begin_payment(&server, &mut worker, "a").await];
    for _ in 0..2 {
        hanging.push(next_payment(&mut worker).await);
    }
    let failures = async || first_step(&server, "a").await["serverRetries"]["failures"].as_u64();
    until("the fourth attempt times out in the queue", async || failures().await >= Some(4)).await;
    assert!(tokio::time::timeout(QUIET, next_payment(&mut worker)).await.is_err());

    // A late result does not count, but its thread is free.
    worker.complete_activity(&hanging[0], "late").await;
    rule(&server, "* --timeout default").await;
    line(&server, "hub resend default --activity pay --idempotent").await.code(0);
    let attempt = next_payment(&mut worker).await;
    worker.complete_activity(&attempt, "paid").await;
    assert_eq!(worker.next_turn_of("a").await.history.result(1), Some(Ok("paid".to_owned())));
}
