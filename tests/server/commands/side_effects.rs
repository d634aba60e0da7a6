//! Failures, terminations and repairs, where they meet holds, limits and retention. The engine has the tests of their rules.

use std::time::Duration;

use durahub_proto::wire::OrchestrationStatus::{Completed, Failed, Running, Terminated};
use harness::actions::{complete, create_timer, fail, failure, schedule_task, start_child};
use harness::wait::until;
use harness::{TestServer, Worker};

use super::repairs::{answer, page};
use super::{line, request, rest};

async fn fail_with(worker: &mut Worker, instance: &str, error_type: &str) {
    answer(worker, instance, vec![fail(9, failure(error_type, "no"))]).await;
}

/// R4.26, R4.27
#[tokio::test]
async fn an_exception_during_a_replay_repeats_no_step_and_is_held() {
    for (policy, status, dropped) in [("fail", Failed, 1.0), ("hold", Running, 0.0)] {
        let server = TestServer::start_with_args(&["--on-nondeterminism", policy]).await;
        let (client, mut worker) = server.client_and_worker().await;
        client.start("a", "Order", "").await;
        answer(&mut worker, "a", vec![schedule_task(1, "charge", "")]).await;
        let charge = worker.next_activity().await;
        worker.complete_activity(&charge, "1").await;

        answer(
            &mut worker,
            "a",
            vec![schedule_task(1, "charge", ""), fail(2, failure("KeyError", "sku"))],
        )
        .await;
        assert_eq!(client.status("a").await, status);
        assert_eq!(
            rest(&server, "/orchestrations/a/steps").await["items"].as_array().unwrap().len(),
            1
        );
        assert!(line(&server, "instance get a").await.code(0).out.contains("KeyError"));
        let series = r#"durahub_orchestrator_actions_dropped_total{hub="default"}"#;
        assert_eq!(server.metric(series).await, dropped);
    }
}

/// R4.80
#[tokio::test]
async fn a_repaired_parent_takes_its_permit_before_its_child_continues() {
    let server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    line(&server, "hub rule default --orchestration Import --concurrent 1").await.code(0);
    client.start("a", "Import", "").await;
    answer(&mut worker, "a", vec![start_child(1, "child", "Load", "")]).await;
    fail_with(&mut worker, "child", "KeyError").await;
    fail_with(&mut worker, "a", "TaskFailedError").await;
    client.start("other", "Import", "").await;
    answer(&mut worker, "other", Vec::new()).await;

    line(&server, "instance rewind a").await.code(0);
    until("a waits for the limit", async || {
        rest(&server, "/limits").await["items"][0]["waiting"] == 1
    })
    .await;
    assert_eq!(client.status("child").await, Failed);
    client.raise("other", "go", "").await;
    answer(&mut worker, "other", vec![complete(1, "")]).await;
    answer(&mut worker, "a", Vec::new()).await;
    answer(&mut worker, "child", vec![complete(1, "")]).await;

    // A new limit does not interrupt the repaired instance.
    line(&server, "hub limit default --orchestration Imp* --pause").await.code(0);
    answer(&mut worker, "a", vec![complete(2, "")]).await;
}

#[tokio::test]
async fn the_permit_of_a_run_that_an_operator_has_replaced_returns_after_the_grace_period() {
    let server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    line(&server, "hub rule default --activity upload --concurrent 1 --grace 200ms").await.code(0);
    client.start("a", "Order", "").await;
    answer(&mut worker, "a", (1..=3).map(|id| schedule_task(id, "upload", "")).collect()).await;
    client.suspend("a").await;

    let mut hanging = worker.next_activity().await;
    for action in ["resend", "complete", "fail"] {
        line(&server, &format!("instance step a {} {action}", hanging.request.task_id - 1))
            .await
            .code(0);
        hanging = worker.next_activity().await;
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "depends on speed")]
async fn a_failed_parent_keeps_the_result_of_a_child_that_the_retention_deletes() {
    let server = TestServer::start_with_args(&["--retention-completed=1s"]).await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("a", "Order", "").await;
    answer(
        &mut worker,
        "a",
        vec![start_child(1, "pay", "Pay", ""), fail(2, failure("KeyError", "sku"))],
    )
    .await;
    answer(&mut worker, "pay", vec![complete(1, "paid")]).await;
    until("the child is removed", async || client.get("pay").await.is_none()).await;
    line(&server, "instance rewind a").await.code(0);
    assert_eq!(rest(&server, "/orchestrations/a/steps").await["items"][0]["state"], "completed");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "depends on speed")]
async fn retention_keeps_a_child_while_a_rewind_of_its_parent_needs_it() {
    let server = TestServer::start_with_args(&["--retention-failed=1s"]).await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("a", "Order", "").await;
    answer(&mut worker, "a", vec![start_child(1, "pay", "Pay", "")]).await;
    answer(&mut worker, "pay", vec![fail(1, failure("KeyError", "sku"))]).await;
    // A pass that has removed a later instance in each partition has also seen the child.
    for id in (0..40).map(|number| format!("later-{number}")) {
        client.start(&id, "Other", "").await;
        answer(&mut worker, &id, vec![fail(1, failure("KeyError", "sku"))]).await;
    }
    until("the later instances are removed", async || {
        rest(&server, "/orchestrations?q=name:Other").await["items"][0].is_null()
    })
    .await;
    let note = "a rewind of its parent a may need it";
    assert!(line(&server, "instance get pay").await.code(0).out.contains(note));
    assert!(page(&server, "orchestrations/pay").await.contains(note));

    answer(&mut worker, "a", vec![complete(2, "")]).await;
    until("the child is removed", async || client.get("pay").await.is_none()).await;
}

/// R2.49, R2.51
#[tokio::test]
async fn a_recursive_termination_of_an_ended_parent_reaches_its_children() {
    let server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    for id in ["a", "b"] {
        client.start(id, "Order", "").await;
        let child = format!("{id}-child");
        answer(&mut worker, id, vec![start_child(1, &child, "Ship", ""), complete(2, "")]).await;
        answer(&mut worker, &child, Vec::new()).await;
    }
    drop(worker);
    line(&server, "instance terminate a").await.code(9);
    line(&server, "instance terminate a --recursive").await.code(0);
    let path = "/api/v1/hubs/default/orchestrations/b/terminate";
    assert_eq!(
        request(&server, "POST", path, r#"{"recursive": true}"#).await,
        (204, String::new(), String::new())
    );
    let mut worker = Worker::connect(&client, Default::default()).await;
    for _ in 0..2 {
        let turn = worker.next_turn().await;
        worker.complete_turn(&turn, Vec::new()).await;
    }
    for (id, status) in [("a", Completed), ("a-child", Terminated), ("b-child", Terminated)] {
        assert_eq!(client.status(id).await, status);
    }
    line(&server, "instance terminate a --recursive").await.code(9);
}

/// R10.8
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn a_preview_names_the_options_that_a_rewind_needs() {
    let server = TestServer::start_with_args(&["--ephemeral"]).await;
    let (client, mut worker) = server.client_and_worker().await;
    for id in ["a", "b"] {
        client.start(id, "Order", "").await;
        answer(
            &mut worker,
            id,
            vec![create_timer(1, Duration::from_secs(3600)), schedule_task(2, "pay", "")],
        )
        .await;
        let pay = worker.next_activity().await;
        worker.fail_activity(&pay, failure("Declined", "the bank is down")).await;
        fail_with(&mut worker, id, "ValueError").await;
    }
    line(&server, "time advance 2h").await.code(0);

    let preview = line(&server, "instance rewind a --dry-run").await.code(0).out;
    let form = page(&server, "rewind?id=a").await;
    for part in [
        "the timer of step 0 is overdue",
        "pay (step 1) has failed, and keeps",
        "--repeat-failed",
        "--shift-timers",
    ] {
        assert!(preview.contains(part) && form.contains(part), "{part} in {preview}{form}");
    }
    assert!(form.contains("repeat-failed=yes") && form.contains("shift-timers=yes"), "{form}");
    let preview =
        line(&server, "job create rewind --all --repeat-failed --dry-run").await.code(0).out;
    assert!(preview.contains("pay (in 2 instances, such as step 1 of "), "{preview}");

    for (id, command) in [("a", "instance rewind a"), ("b", "job create rewind id:b --yes")] {
        line(&server, &format!("{command} --repeat-failed --shift-timers")).await.code(0);
        let history = worker.next_turn_of(id).await.history;
        assert!(history.result(2).is_none() && !history.fired(1), "{}", history.compact());
        let timer = rest(&server, &format!("/orchestrations/{id}/steps/0")).await;
        assert_eq!(timer["step"]["state"], "open", "{timer}");
    }
}
