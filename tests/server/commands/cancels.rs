//! Cancels, deadlines and handlers.

use std::time::Duration;

use durahub_proto::wire::OrchestrationStatus::{Pending, Running, Terminated};
use harness::actions::{complete, fail, failure, schedule_task, start_child};
use harness::rest::Request;
use harness::wait::until;
use harness::{TestServer, Worker};
use serde_json::{Value, json};

use super::backups::{back_up, text};
use super::repairs::{answer, page};
use super::{line, request, rest};
use crate::entities::locks::lock_accounts;

/// Time in which a worker would get an item that the server must not send.
pub(super) const QUIET: Duration = Duration::from_millis(300);

async fn with_handlers(args: &[&str]) -> TestServer {
    let server = TestServer::start_with_args(args).await;
    line(
        &server,
        "hub rule default --orchestration Ord* --on-cancel undo --on-failure tell --undoes=no",
    )
    .await
    .code(0);
    server
}

/// Starts an order with these activities.
pub(super) async fn order(server: &TestServer, worker: &mut Worker, id: &str, activities: &[&str]) {
    server.client().start(id, "Order", "").await;
    answer(
        worker,
        id,
        (1..).zip(activities).map(|(number, name)| schedule_task(number, name, "")).collect(),
    )
    .await;
}

/// Waits for the handler of an instance. Returns its id and its input.
async fn handler_of(server: &TestServer, id: &str) -> (String, Value) {
    let ended = Request::get(&format!("/orchestrations/{id}"))
        .wait(20)
        .send(server.addresses.http)
        .await
        .body;
    let handler = ended["ending"]["handlerInstanceId"].as_str().expect("a handler").to_owned();
    until("the handler starts", async || server.client().get(&handler).await.is_some()).await;
    let input =
        rest(server, &format!("/orchestrations/{handler}?values=true")).await["inputValue"].take();
    (handler, input)
}

fn steps(input: &Value) -> Value {
    input["steps"].as_array().unwrap().iter().map(|it| json!([it["name"], it["status"]])).collect()
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn a_cancel_waits_for_the_running_activity_but_not_for_a_paused_one() {
    let server = with_handlers(&[]).await;
    let (client, mut worker) = server.client_and_worker().await;
    line(&server, "hub limit default --activity ship --pause").await.code(0);
    order(&server, &mut worker, "a", &["charge", "ship"]).await;
    let charge = worker.next_activity().await;
    assert_eq!(
        line(&server, "instance cancel a --reason asked").await.code(0).err,
        "task hub: default\n"
    );
    line(&server, "hub limit default --activity ship --resume").await.code(0);
    client.raise("a", "paid", "5").await;
    worker.expect_nothing(QUIET).await;
    assert!(line(&server, "instance get a").await.out.contains("waits for activity charge"));
    for refused in
        ["reset a --to 0 --yes", "step a 0 resend", "start Order --id a --replace running"]
    {
        line(&server, &format!("instance {refused}")).await.code(4).says("is being cancelled");
    }
    let start = json!({ "start": { "name": "Order", "replace": ["terminated"] } });
    let starting_event = Request::new("POST /orchestrations/a/events/paid", start);
    starting_event.send(server.addresses.http).await.is_problem(409, "is being cancelled");

    worker.complete_activity(&charge, "1").await;
    let (handler, input) = handler_of(&server, "a").await;
    assert_eq!(steps(&input), json!([["charge", "completed"]]));
    assert_eq!(
        json!([input["cause"], input["reason"], input["events"][0]["input"]]),
        json!(["cancelled", "asked", 5])
    );
    starting_event.send(server.addresses.http).await.is_problem(409, "was cancelled");
    line(&server, "instance cancel a").await.code(9);
    line(&server, "instance cancel a --idempotent").await.code(0);
    // The end of the handler would not make a rewind possible.
    line(&server, "instance rewind a").await.code(4).says("not in a failed state");
    line(&server, "instance reset a --to 0 --yes").await.code(4).says("is still running");

    assert!(line(&server, "instance get a").await.out.contains(&format!("{handler} (running)")));
    let shown = line(&server, &format!("instance get {handler} --output json")).await.json();
    assert_eq!(shown["ending"]["handlerOf"], "a");
    assert!(page(&server, "orchestrations/a").await.contains(&handler));
    assert!(
        page(&server, &format!("orchestrations/{handler}")).await.contains("handles the end of")
    );
}

#[tokio::test]
async fn a_restarted_server_sends_nothing_again_and_takes_no_step_as_unsent() {
    let mut server = with_handlers(&[]).await;
    let (_, mut worker) = server.client_and_worker().await;
    order(&server, &mut worker, "before", &["charge"]).await;
    let charge = worker.next_activity().await;
    order(&server, &mut worker, "after", &["charge"]).await;
    worker.next_activity().await;
    line(&server, "instance cancel before").await.code(0);
    server.kill9();
    server.restart().await;
    line(&server, "instance cancel after").await.code(0);

    let (client, mut worker) = server.client_and_worker().await;
    worker.expect_nothing(QUIET).await;
    assert_eq!([client.status("before").await, client.status("after").await], [Running; 2]);
    worker.complete_activity(&charge, "1").await;
    line(&server, "instance terminate after").await.code(0);
    for (id, status) in [("before", "completed"), ("after", "unknown")] {
        assert_eq!(steps(&handler_of(&server, id).await.1), json!([["charge", status]]));
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn an_attempt_that_was_lost_with_its_worker_is_unknown() {
    let server = with_handlers(&[]).await;
    let (_, mut worker) = server.client_and_worker().await;
    line(&server, "hub rule default --activity charge --lease 1s").await.code(0);
    order(&server, &mut worker, "a", &["charge"]).await;
    worker.next_activity().await;
    drop(worker);
    let is_queued =
        async || rest(&server, "/orchestrations/a/waiting").await["items"][0]["kind"] == "worker";
    until("the activity is queued again", is_queued).await;
    line(&server, "instance cancel a --grace 1s").await.code(0);
    assert_eq!(steps(&handler_of(&server, "a").await.1), json!([["charge", "unknown"]]));
}

#[tokio::test]
async fn a_repair_waits_for_the_handler_and_names_its_steps_and_a_failed_handler_raises_an_alert() {
    let server = with_handlers(&[]).await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("a", "Order", "").await;
    answer(&mut worker, "a", vec![fail(1, failure("KeyError", "tax"))]).await;
    let (handler, input) = handler_of(&server, "a").await;
    assert_eq!(
        json!([input["cause"], input["failure"]["errorType"]]),
        json!(["failed", "KeyError"])
    );
    line(&server, "instance rewind a").await.code(4).says("handler that is still running");
    line(&server, "instance cancel a --idempotent").await.code(9).says("Failed");

    answer(&mut worker, &handler, vec![schedule_task(1, "refund", "")]).await;
    let refund = worker.next_activity().await;
    worker.complete_activity(&refund, "").await;
    answer(&mut worker, &handler, vec![fail(2, failure("MailError", "down"))]).await;
    let has_heard =
        async || rest(&server, "/orchestrations/a").await["ending"]["handlerStatus"] == "failed";
    until("the instance knows the end of its handler", has_heard).await;
    server.wait_for_log("a handler has failed").await;
    assert_eq!(server.metric(r#"durahub_handlers_failed_total{hub="default"}"#).await, 1.0);
    assert!(page(&server, "limits").await.contains("1 handler has failed"));
    assert!(
        line(&server, "instance rewind a --dry-run").await.out.contains("(refund) stay in effect")
    );
}

#[tokio::test]
async fn a_handler_hears_that_a_reset_has_removed_steps() {
    let server = with_handlers(&[]).await;
    let (_, mut worker) = server.client_and_worker().await;
    order(&server, &mut worker, "a", &["charge"]).await;
    let charge = worker.next_activity().await;
    worker.complete_activity(&charge, "1").await;
    answer(&mut worker, "a", Vec::new()).await;
    assert!(
        line(&server, "instance reset a --to 0 --dry-run")
            .await
            .out
            .contains("later handler will not get")
    );
    line(&server, "instance reset a --to 0 --yes").await.code(0);
    answer(&mut worker, "a", Vec::new()).await;
    line(&server, "instance cancel a --grace 0s").await.code(0);
    assert_eq!(handler_of(&server, "a").await.1["wasRepaired"], true);
}

#[tokio::test]
async fn a_cancel_warns_of_a_missing_handler_and_of_locks() {
    let server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    lock_accounts(&client, &mut worker, "a").await;
    assert!(page(&server, "cancel?id=a").await.contains("no handler"));
    line(&server, "instance cancel a")
        .await
        .code(0)
        .says("no handler")
        .says("releases the locks of @");
    assert_eq!(client.status("a").await, Terminated);
    lock_accounts(&client, &mut worker, "b").await;
    line(&server, "hub rule default --orchestration o --deadline 1d")
        .await
        .code(0)
        .says("no handler");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn a_job_cancels_children_through_their_parents_and_skips_handlers() {
    let server = with_handlers(&[]).await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("a", "Order", "").await;
    answer(&mut worker, "a", vec![start_child(1, "child", "Pay", "")]).await;
    answer(&mut worker, "child", Vec::new()).await;
    order(&server, &mut worker, "b", &[]).await;
    let submitted =
        request(&server, "POST", "/hubs/default/cancel?id=b", "payload=form&grace=1m").await;
    assert_eq!(submitted.0, 302, "{submitted:?}");
    let (handler, input) = handler_of(&server, "b").await;
    assert_eq!(input["reason"], "form");

    let dry_run = line(&server, "job create cancel --all --dry-run --output json").await.json();
    assert_eq!(
        json!([dry_run["affected"], dry_run["skippedChildren"], dry_run["skippedHandlers"]]),
        json!([1, 1, 1])
    );
    line(&server, "job create cancel --all --reason recall --grace 1m --yes").await.code(0);
    assert_eq!(handler_of(&server, "a").await.1["reason"], "recall");
    assert_eq!(
        [client.status("child").await, client.status(&handler).await],
        [Terminated, Pending]
    );
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn skipped_time_reaches_a_deadline_and_a_resume_warns_of_it() {
    let server = with_handlers(&["--ephemeral"]).await;
    let (client, mut worker) = server.client_and_worker().await;
    line(&server, "hub rule default --orchestration order --deadline 3d").await.code(0);
    for id in ["a", "b"] {
        order(&server, &mut worker, id, &[]).await;
    }
    client.suspend("b").await;
    server.advance_time("2d");
    assert!(line(&server, "instance get a").await.out.contains("Deadline"));
    server.advance_time("1d");
    let (handler, input) = handler_of(&server, "a").await;
    assert_eq!(input["cause"], "deadline");
    answer(&mut worker, &handler, vec![complete(1, "")]).await;
    line(&server, "instance resume b").await.code(0).says("the resume cancels it");
    assert_eq!(handler_of(&server, "b").await.1["cause"], "deadline");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "depends on speed")]
async fn cancels_and_deadlines_continue_after_a_restore_into_other_partitions() {
    let (server, directory) = (with_handlers(&[]).await, tempfile::tempdir().unwrap());
    let (client, mut worker) = server.client_and_worker().await;
    client.start("parent", "Order", "").await;
    answer(&mut worker, "parent", vec![start_child(1, "child", "Pay", "")]).await;
    answer(&mut worker, "child", vec![schedule_task(1, "charge", "")]).await;
    worker.next_activity().await;
    line(&server, "hub rule default --orchestration order --deadline 6s").await.code(0);
    order(&server, &mut worker, "late", &[]).await;
    line(&server, "instance cancel parent --grace 6s").await.code(0);
    line(&server, "hub set default --frozen yes").await.code(0);
    // Both times pass, but a frozen task hub ends no instance.
    tokio::time::sleep(Duration::from_secs(6)).await;
    let backup = back_up(&server, directory.path()).await;

    let args = [
        "--backup-restore-from",
        text(&backup),
        "--partitions=3",
        "--backup-restore-repartition=3",
    ];
    let restored = TestServer::start_with_args(&args).await;
    for id in ["parent", "late"] {
        assert_eq!(restored.client().status(id).await, Running);
    }
    line(&restored, "hub unfreeze default").await.code(0);
    assert_eq!(
        steps(&handler_of(&restored, "parent").await.1["steps"][0]),
        json!([["charge", "unknown"]])
    );
    assert_eq!(handler_of(&restored, "late").await.1["cause"], "deadline");
}

#[tokio::test]
async fn the_most_specific_handler_counts_and_wrong_values_get_a_remedy() {
    let server = with_handlers(&[]).await;
    let set = request(&server, "POST", "/hubs/default/handler", "name=Order&on-cancel=OFF").await;
    assert_eq!(set.0, 302, "{set:?}");
    server.client().start("a", "ORDER", "").await;
    line(&server, "instance cancel a").await.code(0).says("no handler");
    assert_eq!(
        rest(&server, "/orchestrations/a").await["ending"]["handlerInstanceId"],
        json!(null)
    );
    line(&server, "hub rule default --orchestration order --on-cancel default").await.code(0);
    let left = line(&server, "hub rule default --orchestration order").await.code(0).out;
    let handlers = left.lines().filter(|it| it.contains(" on_"));
    let handlers = Vec::from_iter(handlers.map(|it| Vec::from_iter(it.split_whitespace().skip(1))));
    assert_eq!(handlers, [["ord*", "on_cancel", "undo"], ["ord*", "on_failure", "tell"]]);

    line(&server, "hub rule default --orchestration ordr --on-failure tell --undoes=no")
        .await
        .code(0)
        .says("did you mean ORDER?");
    line(&server, "hub rule default --on-cancel undo").await.code(2).says("--orchestration");
    for (route, body, status, remedy) in [
        ("PATCH /settings", json!({ "on-cancel:a,b": "undo" }), 400, "one name"),
        ("PATCH /settings", json!({ "on-failure:a": "" }), 400, "write off, default"),
        (
            "PATCH /settings",
            (0..99).map(|it| (format!("on-cancel:o{it}"), "off")).collect(),
            409,
            "at most 100",
        ),
        ("PUT /limits/activity/a", json!({ "deadlineMilliseconds": 5000 }), 400, "a timeout"),
        ("PUT /limits/orchestration/a", json!({ "deadlineMilliseconds": 5 }), 400, "one second"),
        (
            "POST /orchestrations/a/cancel",
            json!({ "graceMilliseconds": u64::MAX }),
            400,
            "seven days",
        ),
        (
            "POST /orchestrations/a/cancel",
            json!({ "reason": "ü".repeat(1001) }),
            400,
            "the limit is 1000",
        ),
        ("POST /orchestrations/none/cancel", json!({}), 404, "does not exist"),
    ] {
        Request::new(route, body).send(server.addresses.http).await.is_problem(status, remedy);
    }
}
