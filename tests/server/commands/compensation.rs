//! Tests the handlers with `--undoes` (S21), and the warnings and previews for all handlers.

use durahub_proto::wire::OrchestrationStatus::{Failed, Pending, Running, Terminated};
use harness::actions::{complete, fail, failure, schedule_task, start_child, terminated};
use harness::rest::Request;
use harness::wait::until;
use harness::{TestServer, Worker};
use serde_json::{Value, json};

use super::cancels::{QUIET, order};
use super::repairs::{answer, page};
use super::{line, request, rest};

const RULE: &str = "hub rule default --orchestration Order --on-cancel undo --on-failure undo";

pub(super) async fn with_rule(mark: &str) -> TestServer {
    let server = TestServer::start_with_args(&["--ephemeral", "--on-nondeterminism=fail"]).await;
    line(&server, &format!("{RULE} {mark}")).await.code(0);
    server
}

pub(super) async fn ending(server: &TestServer, id: &str) -> Value {
    rest(server, &format!("/orchestrations/{id}")).await["ending"].take()
}

pub(super) async fn handler_of(server: &TestServer, id: &str) -> String {
    until("the handler starts", async || ending(server, id).await["handlerStatus"].is_string())
        .await;
    ending(server, id).await["handlerInstanceId"].as_str().unwrap().to_owned()
}

/// The running order `id` charges and fails, and its handler refunds. Returns the id of the handler.
async fn fail_and_refund(server: &TestServer, worker: &mut Worker, id: &str) -> String {
    let run = async |worker: &mut Worker, id: &str, activity, end| {
        answer(worker, id, vec![schedule_task(1, activity, "")]).await;
        let activity = worker.next_activity().await;
        worker.complete_activity(&activity, "").await;
        answer(worker, id, vec![end]).await;
    };
    run(worker, id, "charge", fail(2, failure("NonDeterminismError", "other code"))).await;
    let handler = handler_of(server, id).await;
    run(worker, &handler, "refund", complete(2, "")).await;
    until("the handler ends", async || ending(server, id).await["handlerStatus"] == "completed")
        .await;
    handler
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn an_instance_is_being_undone_until_its_handler_is_terminated() {
    let server = with_rule("--undoes").await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("a", "Order", "").await;
    answer(&mut worker, "a", vec![fail(1, failure("KeyError", "tax"))]).await;
    let handler = handler_of(&server, "a").await;
    answer(&mut worker, &handler, Vec::new()).await;

    assert_eq!(client.status("a").await, Running);
    assert!(
        line(&server, "instance get a")
            .await
            .out
            .contains("being undone after its failure with KeyError")
    );
    assert!(page(&server, "orchestrations/a").await.contains("being undone"));
    line(&server, "instance start Order --id a --replace running")
        .await
        .code(4)
        .says("being undone");
    line(&server, "instance terminate a").await.code(0).says("has already failed");
    line(&server, "instance terminate a").await.code(9).says(&handler);
    line(&server, "instance raise a paid").await.code(9).says("being undone");
    let event = || Request::new("POST /orchestrations/a/events/paid", json!({}));
    for event in [event(), event().key("k")] {
        event.send(server.addresses.http).await.is_problem(409, "being undone");
    }
    assert!(line(&server, "replay name:Order --port 0").await.code(0).out.contains("1 fit"));
    server.advance_time("6m");
    let age = async || server.metric(r#"durahub_longest_undoing_seconds{hub="default"}"#).await;
    until("the gauge shows the wait", async || age().await > 300.0).await;

    line(&server, &format!("instance terminate {handler}")).await.code(0);
    let ended = client.wait("a").await;
    assert_eq!(
        (ended.orchestration_status(), ended.failure_details),
        (Failed, Some(failure("KeyError", "tax")))
    );
    until("the gauge shows no wait", async || age().await == 0.0).await;
}

#[tokio::test]
async fn the_permit_stays_taken_and_a_compensation_needs_only_those_that_no_ancestor_holds() {
    let server = with_rule("--undoes").await;
    let (client, mut worker) = server.client_and_worker().await;
    for limit in ["* --concurrent 3", "Trip --concurrent 1", "Refund --concurrent 1"] {
        line(&server, &format!("hub rule default --orchestration {limit}")).await.code(0);
    }
    client.start("other", "Refund", "").await;
    answer(&mut worker, "other", Vec::new()).await;
    client.start("trip", "Trip", "").await;
    answer(&mut worker, "trip", vec![start_child(1, "a", "Order", "")]).await;
    answer(&mut worker, "a", Vec::new()).await;
    client.start("next", "Trip", "").await;
    line(&server, "instance cancel trip").await.code(0);

    let handler = handler_of(&server, "a").await;
    answer(&mut worker, &handler, vec![start_child(1, "back", "Trip", "")]).await;
    answer(&mut worker, "back", vec![start_child(1, "refund", "Refund", "")]).await;
    worker.expect_nothing(QUIET).await;
    line(&server, "instance cancel other").await.code(0);
    for id in ["refund", "back", &handler] {
        assert_eq!(client.status("next").await, Pending);
        answer(&mut worker, id, vec![complete(2, "")]).await;
    }
    worker.next_turn_of("next").await;
}

#[tokio::test]
async fn no_caller_rewinds_an_undone_order_and_a_reset_names_the_old_keys() {
    let server = with_rule("--undoes").await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("a", "Order", "").await;
    let handler = fail_and_refund(&server, &mut worker, "a").await;

    line(&server, "instance rewind a --yes").await.code(4).says(&handler).says("--start-over");
    Request::new("POST /orchestrations/a/rewind", json!({}))
        .send(server.addresses.http)
        .await
        .is_problem(409, "was undone");
    assert_eq!(
        line(&server, "job create rewind --all --dry-run --output json").await.json()["refused"],
        1
    );
    assert!(page(&server, "orchestrations/a").await.contains("has undone steps"));

    let reset = line(&server, "instance reset a --to charge --yes").await;
    assert!(reset.code(0).out.contains("charge (step 0) keeps the old input"));
    assert!(line(&server, "instance get a").await.out.contains(&handler));
    assert!(page(&server, "orchestrations/a").await.contains(&handler));
}

#[tokio::test]
async fn nobody_is_advised_to_restart_if_only_a_child_was_undone() {
    let server = with_rule("--undoes").await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("trip", "Trip", "").await;
    answer(&mut worker, "trip", vec![start_child(1, "a", "Order", "")]).await;
    fail_and_refund(&server, &mut worker, "a").await;
    answer(&mut worker, "trip", vec![fail(2, failure("TaskFailedError", ""))]).await;
    for id in ["trip", "a"] {
        let refused = line(&server, &format!("instance rewind {id}")).await;
        assert!(!refused.code(4).says(&format!("repair {id}")).err.contains("restart"));
    }
}

#[tokio::test]
#[cfg(unix)]
async fn after_another_handler_a_rewind_asks_only_at_a_terminal() {
    let server = with_rule("--undoes=no").await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("a", "Order", "").await;
    fail_and_refund(&server, &mut worker, "a").await;
    assert!(page(&server, "orchestrations/a").await.contains("only if its handler"));
    super::at_terminal(&server, "instance rewind a", "n").await.code(2).says("(refund)");
    line(&server, "instance rewind a").await.code(0);
}

/// R10.15.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn previews_name_the_handler_and_a_termination_can_start_none() {
    let server = with_rule("--undoes=no").await;
    let (client, mut worker) = server.client_and_worker().await;
    for id in ["line", "rest", "form", "job", "plain"] {
        order(&server, &mut worker, id, &[]).await;
    }
    let announcement = "handler undo starts";
    for action in ["cancel", "terminate"] {
        assert!(page(&server, &format!("{action}?id=form")).await.contains(announcement));
        line(&server, &format!("job create {action} --all --dry-run")).await.says(announcement);
    }
    line(&server, "instance terminate line --no-handler").await.code(0);
    answer(&mut worker, "line", vec![terminated(1, "")]).await;
    Request::new("POST /orchestrations/rest/terminate", json!({ "noHandler": true }))
        .send(server.addresses.http)
        .await;
    request(&server, "POST", "/hubs/default/terminate?id=form", "handler=none").await;
    line(&server, "job create terminate id:job --no-handler --yes").await.code(0);
    line(&server, "instance terminate plain").await.code(0).says(announcement);
    for id in ["line", "rest", "form", "job", "plain"] {
        assert_eq!(client.wait(id).await.orchestration_status(), Terminated);
        assert_eq!(
            ending(&server, id).await["handlerInstanceId"].is_string(),
            id == "plain",
            "{id}"
        );
    }
}

#[tokio::test]
async fn a_mark_stays_with_its_handler() {
    let server = with_rule("--undoes").await;
    let change = async |words: &str| {
        line(&server, &format!("hub rule default --orchestration order {words}")).await
    };
    let marks_after = async |words: &str| {
        change(words).await.code(0);
        page(&server, "limits").await.matches("(undoes)").count()
    };
    assert_eq!(marks_after("--on-cancel undo --on-failure undo").await, 2);
    change("--on-failure tell").await.code(2).says("--undoes: is missing");
    assert_eq!(marks_after("--on-failure tell --undoes=no").await, 1);
    assert_eq!(marks_after("--on-cancel undo --undoes=no").await, 0);
    for (value, remedy) in [("yes", "set on-cancel:trip too"), ("maybe", "yes or no")] {
        let mark = Request::new("PATCH /settings", json!({ "undoes:on-cancel:Trip": value }));
        mark.send(server.addresses.http).await.is_problem(400, remedy);
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn a_wrong_name_gets_a_warning_and_its_failure_stays_on_the_overview() {
    let server = with_rule("--undoes=no").await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("a", "Order", "").await;
    fail_and_refund(&server, &mut worker, "a").await;
    let change = async |name: &str| {
        line(
            &server,
            &format!("hub rule default --orchestration Order --on-cancel {name} --undoes"),
        )
        .await
    };
    assert_eq!(change("undo").await.err, "");
    change("none").await.says("write never");
    change("Undos").await.says("did you mean undo?");

    order(&server, &mut worker, "b", &[]).await;
    line(&server, "instance cancel b").await.code(0);
    let handler = handler_of(&server, "b").await;
    answer(&mut worker, &handler, vec![fail(1, failure("NotRegistered", ""))]).await;
    line(
        &server,
        "hub rule default --orchestration Order --on-cancel default --on-failure default",
    )
    .await
    .code(0);
    assert!(page(&server, "limits").await.contains("1 handler has failed"));

    // Among many failed instances, the search needs the name that the rules have lost.
    for number in 0..500 {
        client.start(&number.to_string(), "Other", "").await;
        answer(&mut worker, &number.to_string(), vec![fail(1, failure("KeyError", ""))]).await;
    }
    until("the link has the name", async || page(&server, "limits").await.contains("Undos")).await;
    assert!(page(&server, "limits").await.contains("1 handler has failed"));
}
