//! A compensation is due until it has completed, or is waived (S24).

use durahub_proto::wire::OrchestrationStatus::{Failed, Running, Terminated};
use durahub_proto::{ErrorReason, wire};
use harness::actions::{
    complete, continue_as_new, fail, failure, schedule_task, start_child, terminated,
};
use harness::rest::Request;
use harness::wait::until;
use harness::{TestServer, Worker};
use serde_json::{Value, json};

use super::compensation::{ending, handler_of, with_rule};
use super::repairs::{answer, page};
use super::{line, request, rest};

/// The running order `id` charges and fails. Returns the id of its handler, which has had no turn.
async fn fail_after_charge(server: &TestServer, worker: &mut Worker, id: &str) -> String {
    answer(worker, id, vec![schedule_task(1, "charge", "")]).await;
    let charge = worker.next_activity().await;
    worker.complete_activity(&charge, "").await;
    answer(worker, id, vec![fail(2, failure("KeyError", "tax"))]).await;
    handler_of(server, id).await
}

/// The refund of the running order `id` fails too. Returns the id of the handler.
async fn leave_due(server: &TestServer, worker: &mut Worker, id: &str) -> String {
    let handler = fail_after_charge(server, worker, id).await;
    answer(worker, &handler, vec![schedule_task(1, "refund", "")]).await;
    let refund = worker.next_activity().await;
    worker.fail_activity(&refund, failure("ConnectionError", "down")).await;
    answer(worker, &handler, vec![fail(2, failure("TaskFailedError", "down"))]).await;
    server.client().wait(id).await;
    handler
}

async fn due_handlers(server: &TestServer) -> Vec<String> {
    let items = rest(server, "/orchestrations?q=due:yes").await["items"].take();
    let ids = items.as_array().unwrap().iter().map(|it| it["instanceId"].as_str().unwrap());
    ids.map(str::to_owned).collect()
}

async fn dry_run(server: &TestServer, words: &str) -> Value {
    line(server, &format!("job create {words} --dry-run --output json")).await.json()
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn no_repair_repeats_an_order_before_the_waiver_and_none_its_handler_afterwards() {
    let server = with_rule("--undoes").await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("a", "Order", "").await;
    let handler = leave_due(&server, &mut worker, "a").await;

    for repair in ["restart a", "restart a --new-id", "reset a --to charge --yes", "rewind a"] {
        line(&server, &format!("instance {repair}")).await.code(4).says(&handler).says("waive it");
    }
    line(&server, &format!("instance restart {handler} --new-id")).await.code(4).says("own id");
    for job in ["restart", "restart --new-id", "reset --to charge"] {
        assert_eq!(dry_run(&server, &format!("{job} name:Order")).await["refused"], 1, "{job}");
    }
    assert!(page(&server, &format!("orchestrations/{handler}")).await.contains("Waive…"));
    assert_eq!(due_handlers(&server).await, [&*handler]);

    line(&server, &format!("instance waive {handler}")).await.code(0);
    line(&server, "instance waive a").await.code(9).says("already waived");
    assert_eq!(ending(&server, "a").await["isWaived"], true);
    assert!(due_handlers(&server).await.is_empty());
    line(&server, "instance restart a").await.code(0);
    for repair in ["rewind", "restart", "restart --new-id", "rewind --undo-anyway"] {
        line(&server, &format!("instance {repair} {handler}")).await.code(4).says("waived");
    }
}

/// Restarts an instance as a Functions app does: with a start that has the old tags. Returns the refusal.
async fn restart_from_app(server: &TestServer, id: &str, new_id: &str) -> Option<String> {
    let old = server.client().get(id).await.unwrap();
    let mut request = wire::CreateInstanceRequest {
        instance_id: new_id.into(),
        name: old.name,
        input: old.input,
        tags: old.tags,
        ..Default::default()
    };
    if new_id != id {
        request.tags.insert("MS_DurableFunctions_SourceInstanceId".into(), id.into());
    }
    let refusal = server.client().rpc().start_instance(request).await.err()?;
    assert_eq!(ErrorReason::of(&refusal), ErrorReason::RepairRefused, "{refusal}");
    Some(refusal.message().to_owned())
}

#[tokio::test]
async fn a_restart_from_an_app_neither_pays_nor_refunds_twice() {
    let server = with_rule("--undoes").await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("a", "Order", "").await;
    let handler = leave_due(&server, &mut worker, "a").await;
    assert!(restart_from_app(&server, "a", "copy").await.unwrap().contains("is not undone"));
    assert!(restart_from_app(&server, &handler, "copy").await.unwrap().contains("own id"));

    assert_eq!(restart_from_app(&server, &handler, &handler).await, None);
    answer(&mut worker, &handler, vec![fail(1, failure("KeyError", "bank"))]).await;
    line(&server, "instance waive a").await.code(0);
    assert!(restart_from_app(&server, &handler, &handler).await.unwrap().contains("waived"));
    let replace =
        format!("instance start Undo --id {handler} --replace failed --tag durahub.handler-of=a");
    line(&server, &replace).await.code(4).says("waived");
    line(&server, &format!("instance purge {handler}")).await.code(0);
    line(&server, &replace).await.code(4).says("waived");
    assert_eq!(restart_from_app(&server, "a", "copy").await, None);
}

#[tokio::test]
async fn previews_warn_of_the_retry_policies_that_try_again_anyway() {
    let server = with_rule("--undoes").await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("run", "Run", "").await;
    answer(&mut worker, "run", vec![start_child(1, "a", "Order", "")]).await;
    answer(&mut worker, "a", vec![schedule_task(1, "charge", "")]).await;
    for words in [
        "step a charge fail --no-retry --dry-run",
        "step a charge fail --no-retry --yes",
        "cancel a",
    ] {
        let shown = line(&server, &format!("instance {words}")).await.code(0);
        assert!((shown.out + &shown.err).contains("in-process .NET, Node"), "{words}");
    }
}

#[tokio::test]
async fn only_a_handler_that_has_stopped_can_be_waived() {
    let server = with_rule("--undoes").await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("a", "Order", "").await;
    line(&server, "instance waive a").await.code(4).says("is no handler");
    line(&server, "instance waive nobody").await.code(3);
    let handler = fail_after_charge(&server, &mut worker, "a").await;
    let waive = async || {
        Request::new("POST /orchestrations/a/waive", json!({})).send(server.addresses.http).await
    };
    waive().await.is_problem(409, "has not ended");
    answer(&mut worker, &handler, vec![complete(1, "")]).await;
    client.wait("a").await;
    waive().await.is_problem(409, "needs no waiver");
}

#[tokio::test]
async fn a_terminated_compensation_is_counted_and_kept_until_its_waiver() {
    let server = with_rule("--undoes").await;
    let (client, mut worker) = server.client_and_worker().await;
    line(&server, "hub retention default --completed 1m --failed 1m --terminated 1m").await.code(0);
    client.start("a", "Order", "").await;
    let handler = fail_after_charge(&server, &mut worker, "a").await;
    answer(&mut worker, &handler, Vec::new()).await;
    client.terminate(&handler, "").await;
    answer(&mut worker, &handler, vec![terminated(1, "")]).await;
    client.wait("a").await;
    let failed = r#"durahub_handlers_failed_total{hub="default"}"#;
    until("the metric counts it", async || server.metric(failed).await == 1.0).await;
    until("the banner warns", async || page(&server, "limits").await.contains("1 handler has"))
        .await;

    // The retention deletes `other` in the same pass in which it keeps the compensation.
    client.start("other", "Other", "").await;
    answer(&mut worker, "other", vec![terminated(1, "")]).await;
    server.advance_time("2m");
    line(&server, "hub retention default --failed 61s").await.code(0);
    until("the retention runs", async || client.get("other").await.is_none()).await;
    assert_eq!((client.status("a").await, client.status(&handler).await), (Failed, Terminated));

    request(&server, "POST", &format!("/hubs/default/waive?id={handler}"), "").await;
    line(&server, "hub retention default --failed 62s").await.code(0);
    for id in ["a", &handler] {
        until("the retention deletes it", async || client.get(id).await.is_none()).await;
    }
}

#[tokio::test]
async fn no_repair_of_an_ancestor_repeats_a_child_and_no_purge_frees_its_id() {
    let server = with_rule("--undoes").await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("trip", "Trip", "").await;
    answer(&mut worker, "trip", vec![start_child(1, "a", "Order", "")]).await;
    let handler = leave_due(&server, &mut worker, "a").await;
    client.raise("trip", "give up", "").await;
    answer(&mut worker, "trip", vec![fail(2, failure("TaskFailedError", ""))]).await;

    client.wait("trip").await;
    for purge in ["a", "trip --recursive"] {
        let refused = line(&server, &format!("instance purge {purge}")).await;
        refused.code(4).says("the child a is unfinished").says(&handler);
    }
    for repair in ["restart trip", "reset trip --to 0 --yes", "rewind trip"] {
        let refused = line(&server, &format!("instance {repair}")).await;
        refused.code(4).says("descendant a").says(&handler);
    }
    line(&server, "job create restart id:trip --yes").await.says("not safe");
    line(&server, &format!("instance purge {handler}")).await.code(0);
    line(&server, "instance restart trip").await.code(0);
}

#[tokio::test]
async fn after_a_loop_has_used_the_id_again_only_an_option_repairs_the_old_handler() {
    let server = with_rule("--undoes").await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("loop", "Loop", "").await;
    answer(&mut worker, "loop", vec![start_child(1, "a", "Order", "")]).await;
    let handler = leave_due(&server, &mut worker, "a").await;
    line(&server, "instance start Order --id a --replace failed")
        .await
        .code(4)
        .says("compensation");
    client.raise("loop", "next", "").await;
    answer(&mut worker, "loop", vec![continue_as_new(2, "", Vec::new())]).await;
    answer(&mut worker, "loop", vec![start_child(1, "a", "Order", "")]).await;
    answer(&mut worker, "a", Vec::new()).await;
    line(&server, &format!("instance rewind {handler}")).await.code(4).says("--undo-anyway");
    client.raise("a", "go", "").await;
    answer(&mut worker, "a", vec![complete(1, "")]).await;
    line(&server, "instance purge a").await.code(0);

    assert_eq!(due_handlers(&server).await, [&*handler]);
    for repair in ["rewind", "restart"] {
        assert_eq!(dry_run(&server, &format!("{repair} due:yes")).await["refused"], 1);
        line(&server, &format!("instance {repair} {handler}")).await.code(4).says("--undo-anyway");
    }
    assert!(restart_from_app(&server, &handler, &handler).await.unwrap().contains("--undo-anyway"));
    assert!(page(&server, &format!("rewind?id={handler}")).await.contains("Undo anyway"));
    line(&server, &format!("instance rewind {handler} --undo-anyway")).await.code(0);
    worker.next_turn_of(&handler).await;
}

#[tokio::test]
async fn after_a_mere_purge_of_its_order_a_handler_needs_no_option() {
    let server = with_rule("--undoes").await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("a", "Order", "").await;
    let handler = leave_due(&server, &mut worker, "a").await;
    line(&server, "instance purge a").await.code(0);
    line(&server, &format!("instance rewind {handler}")).await.code(0);
    worker.next_turn_of(&handler).await;
}

#[tokio::test]
async fn the_children_of_an_order_and_of_its_handler_follow_the_compensation() {
    let server = with_rule("--undoes").await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("a", "Order", "").await;
    answer(&mut worker, "a", vec![start_child(1, "charge", "Charge", "")]).await;
    answer(&mut worker, "charge", vec![complete(1, "")]).await;
    answer(&mut worker, "a", vec![fail(2, failure("KeyError", ""))]).await;
    let handler = handler_of(&server, "a").await;
    answer(&mut worker, &handler, vec![start_child(1, "refund", "Refund", "")]).await;
    for id in ["refund", &handler] {
        answer(&mut worker, id, vec![fail(2, failure("KeyError", ""))]).await;
    }
    client.wait("a").await;
    line(&server, "instance restart charge").await.code(4).says("its ancestor a");

    line(&server, "instance waive a").await.code(0);
    line(&server, "instance rewind refund").await.code(4).says("waived");
    line(&server, &format!("instance purge {handler}")).await.code(0);
    line(&server, "instance rewind refund").await.code(4).says("--undo-anyway");
    line(&server, "instance restart charge").await.code(0);
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn a_job_terminates_a_compensation_only_if_its_filter_asks_for_it() {
    let server = with_rule("--undoes").await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("order-1", "Order", "").await;
    let handler = fail_after_charge(&server, &mut worker, "order-1").await;
    answer(&mut worker, &handler, Vec::new()).await;

    assert_eq!(dry_run(&server, "terminate id:order-*").await["skippedHandlers"], 1);
    line(&server, "job create terminate id:order-* --yes").await;
    assert_eq!(rest(&server, "/jobs/1").await["skippedInstances"][0]["instanceId"], handler);
    assert_eq!(client.status(&handler).await, Running);
    for filter in ["name:undo", "tag:durahub.handler-of=*", &format!("id:{handler}")] {
        let found = dry_run(&server, &format!("terminate {filter}")).await;
        assert_eq!(
            (&found["affected"], &found["skippedHandlers"]),
            (&json!(1), &json!(0)),
            "{filter}"
        );
    }
}

#[tokio::test]
async fn a_cancel_does_not_say_that_nothing_is_undone_if_a_child_has_a_handler() {
    let server = with_rule("--undoes").await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("alone", "Trip", "").await;
    answer(&mut worker, "alone", Vec::new()).await;
    line(&server, "instance cancel alone").await.says("nothing is undone");
    client.start("trip", "Trip", "").await;
    answer(&mut worker, "trip", vec![start_child(1, "a", "Order", "")]).await;
    let cancel = line(&server, "instance cancel trip").await.says("handlers of its descendants");
    assert!(!cancel.err.contains("nothing is undone"));
}
