//! What the page of an instance says at its top, which buttons it offers, and how it shows steps and workers.

use std::time::Duration;

use harness::actions::{
    complete, continue_as_new, create_timer, fail, failure, schedule_task, start_child,
};
use harness::wait::until;
use harness::{TestServer, Worker, WorkerOptions};

use super::cancels::order;
use super::compensation::{handler_of, with_rule};
use super::repairs::{answer, page};
use super::{line, rest};

const HOUR: Duration = Duration::from_secs(3600);

/// Returns the HTML of one section of a page.
async fn section(server: &TestServer, path: &str, id: &str) -> String {
    let html = page(server, path).await;
    let (_, start) = html.split_once(&format!(" id=\"{id}\"")).unwrap_or_else(|| panic!("{html}"));
    start.split_once("</section>").unwrap().0.to_owned()
}

async fn headline(server: &TestServer, id: &str) -> String {
    section(server, &format!("orchestrations/{id}"), "headline").await
}

async fn steps(server: &TestServer, id: &str) -> String {
    section(server, &format!("orchestrations/{id}"), "steps").await
}

/// Whether the page has the button "Repair…". Also checks that no other button is prominent.
async fn offers_repair(server: &TestServer, id: &str) -> bool {
    let head = section(server, &format!("orchestrations/{id}"), "head").await;
    let is_offered = head.contains("Repair…");
    assert_eq!(head.matches("button primary").count(), usize::from(is_offered), "{head}");
    assert_eq!(head.contains("/repair?id="), is_offered, "{head}");
    is_offered
}

#[track_caller]
fn assert_has(html: &str, text: &str) {
    assert!(html.contains(text), "{text:?} is missing in {html}");
}

#[track_caller]
fn assert_lacks(html: &str, text: &str) {
    assert!(!html.contains(text), "{text:?} is in {html}");
}

async fn fail_now(worker: &mut Worker, id: &str) {
    answer(worker, id, vec![fail(9, failure("KeyError", "tax"))]).await;
}

async fn run_activity(worker: &mut Worker, id: &str, name: &str) {
    answer(worker, id, vec![schedule_task(1, name, "")]).await;
    let activity = worker.next_activity().await;
    worker.complete_activity(&activity, "").await;
}

#[tokio::test]
async fn a_failed_instance_offers_repair_and_has_the_other_repairs_in_a_menu() {
    let server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("failed", "Order", "").await;
    fail_now(&mut worker, "failed").await;
    client.start("done", "Order", "").await;
    answer(&mut worker, "done", vec![complete(1, "")]).await;
    order(&server, &mut worker, "running", &[]).await;
    for (id, is_offered) in [("failed", true), ("done", false), ("running", false)] {
        assert_eq!(offers_repair(&server, id).await, is_offered, "{id}");
    }

    let head = section(&server, "orchestrations/failed", "head").await;
    let (row, menu) = head.split_once("<details").unwrap();
    assert_has(row, "Repair…");
    for label in ["Rewind…", "Reset…", "Restart…"] {
        assert_lacks(row, label);
        assert_has(menu, label);
    }
}

#[tokio::test]
async fn a_run_counts_its_failed_children_but_no_retried_or_cancelled_one() {
    let server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    let payout = |number, id| start_child(number, id, "Payout", id);
    client.start("run", "Run", "").await;
    let payouts = vec![payout(1, "a"), payout(2, "b"), payout(3, "c"), payout(4, "d")];
    answer(&mut worker, "run", payouts).await;

    fail_now(&mut worker, "a").await;
    answer(&mut worker, "run", vec![payout(5, "a")]).await;
    answer(&mut worker, "a", Vec::new()).await;
    answer(&mut worker, "d", Vec::new()).await;
    line(&server, "instance cancel d").await.code(0);
    answer(&mut worker, "run", Vec::new()).await;
    assert_has(&headline(&server, "run").await, "headline running");
    assert!(!offers_repair(&server, "run").await);

    fail_now(&mut worker, "b").await;
    answer(&mut worker, "run", Vec::new()).await;
    let waiting = headline(&server, "run").await;
    for text in ["headline warning", "1 of 4 children has failed", "/b\">Failed child ›"] {
        assert_has(&waiting, text);
    }
    assert!(waiting.find("has failed") < waiting.find("Waiting for child"), "{waiting}");
    assert!(offers_repair(&server, "run").await);

    fail_now(&mut worker, "c").await;
    answer(&mut worker, "run", vec![complete(6, "")]).await;
    let (ended, link) =
        (headline(&server, "run").await, "orchestrations?q=parent:run%20status:failed");
    for text in ["Completed after", "2 of 4 children have failed", link] {
        assert_has(&ended, text);
    }
    assert_has(&page(&server, link).await, "2 instances");
    assert!(!offers_repair(&server, "run").await);
}

#[tokio::test]
async fn a_failed_run_names_its_child_and_the_error_without_the_numbers_of_the_sdk() {
    let server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    let message = "Sub-orchestration task #5 failed: Activity task #2 failed: no credit";
    client.start("run", "Run", "").await;
    answer(&mut worker, "run", vec![start_child(5, "a", "Payout", "")]).await;
    fail_now(&mut worker, "a").await;
    answer(&mut worker, "run", vec![fail(6, failure("TaskFailedError", message))]).await;

    let top = headline(&server, "run").await;
    for text in ["TaskFailedError</b>: no credit", "Payout ›", "Its child has failed"] {
        assert_has(&top, text);
    }
    assert_lacks(&top, "task #");
    assert_has(&section(&server, "orchestrations/run", "panel").await, message);
    assert_has(&section(&server, "orchestrations/run?step=0", "panel").await, "<dd>#5</dd>");
}

#[tokio::test]
async fn a_cancelled_instance_links_to_its_handler_and_offers_repair_while_the_compensation_is_due()
{
    let server = with_rule("--undoes").await;
    let (client, mut worker) = server.client_and_worker().await;
    order(&server, &mut worker, "a", &[]).await;
    line(&server, "instance cancel a").await.code(0);
    let handler = handler_of(&server, "a").await;
    let compensation = headline(&server, "a").await;
    assert_has(&compensation, "Handler ›");
    assert_lacks(&compensation, "Entity");
    assert!(!offers_repair(&server, "a").await);

    fail_now(&mut worker, &handler).await;
    client.wait("a").await;
    assert_has(&headline(&server, "a").await, "Cancelled after");
    assert_has(&section(&server, "orchestrations/a", "head").await, "</i>cancelled</span>");
    assert_eq!(rest(&server, "/orchestrations/a").await["status"], "terminated");
    assert!(offers_repair(&server, "a").await && offers_repair(&server, &handler).await);

    line(&server, "instance waive a").await.code(0);
    let is_withdrawn = async || !offers_repair(&server, "a").await;
    until("the waiver ends the offer", is_withdrawn).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn the_time_in_which_children_run_is_not_idle() {
    let server = TestServer::start_with_args(&["--ephemeral"]).await;
    let (client, mut worker) = server.client_and_worker().await;
    // The row of a single child is open, and many children share a row.
    for (id, children) in [("one", 1), ("many", 21)] {
        client.start(id, "Run", "").await;
        run_activity(&mut worker, id, "list_sellers").await;
        let start = |number| start_child(number + 2, &format!("{id}-{number}"), "Payout", "");
        answer(&mut worker, id, (0..children).map(start).collect()).await;
    }
    answer(&mut worker, "one-0", vec![create_timer(1, HOUR)]).await;
    server.advance_time("4m");

    for id in ["one", "many"] {
        assert_lacks(&steps(&server, id).await, "idle");
    }
    assert_has(&steps(&server, "one-0").await, "idle, shortened");
}

#[tokio::test]
async fn a_waiting_instance_suggests_the_event_that_a_running_one_has_followed_with_a_step() {
    let server = TestServer::start_with_args(&["--ephemeral"]).await;
    let (client, mut worker) = server.client_and_worker().await;
    order(&server, &mut worker, "approved", &[]).await;
    server.advance_time("10m");
    client.raise("approved", "approval", "").await;
    answer(&mut worker, "approved", vec![create_timer(1, HOUR)]).await;
    // These newer instances must not hide the example.
    for number in 0..12 {
        order(&server, &mut worker, &format!("waiting-{number}"), &[]).await;
    }
    client.raise("waiting-1", "aprove", "").await;
    answer(&mut worker, "waiting-1", Vec::new()).await;

    let (top, form) =
        (headline(&server, "waiting-0").await, page(&server, "raise?id=waiting-0").await);
    assert_has(&top, "Raise approval…");
    assert_has(&form, "value=\"approval\"");
    assert_lacks(&(top + &form), "aprove");
}

#[tokio::test]
async fn an_event_is_delivered_only_if_a_step_or_the_end_follows_it() {
    let server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    let counts = async || {
        let shown = steps(&server, "a").await;
        ["event, delivered", "event, no step followed"].map(|text| shown.matches(text).count())
    };
    order(&server, &mut worker, "a", &[]).await;
    for (event, actions, expected) in [
        ("paid", vec![create_timer(1, HOUR)], [1, 0]),
        ("aprove", Vec::new(), [1, 1]),
        ("approval", vec![complete(2, "")], [2, 1]),
    ] {
        client.raise("a", event, "").await;
        answer(&mut worker, "a", actions).await;
        assert_eq!(counts().await, expected, "after {event}");
    }
    assert_has(&page(&server, "orchestrations/a?step=2").await, "may wait for another name");
}

#[tokio::test]
async fn an_instance_that_starts_over_has_not_continued_as_new() {
    let server = with_rule("--undoes").await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("monitor", "Monitor", "").await;
    answer(&mut worker, "monitor", vec![continue_as_new(1, "", Vec::new())]).await;
    answer(&mut worker, "monitor", Vec::new()).await;
    assert_has(&steps(&server, "monitor").await, "before continue-as-new");

    client.start("a", "Order", "").await;
    run_activity(&mut worker, "a", "charge").await;
    fail_now(&mut worker, "a").await;
    let handler = handler_of(&server, "a").await;
    run_activity(&mut worker, &handler, "refund").await;
    answer(&mut worker, &handler, vec![complete(2, "")]).await;
    client.wait("a").await;
    line(&server, "instance repair a --start-over --yes").await.code(0);
    answer(&mut worker, "a", Vec::new()).await;

    let shown = steps(&server, "a").await;
    assert_has(&shown, "Before the repair");
    assert_lacks(&shown, "continue-as-new");
}

#[tokio::test]
async fn workers_appear_with_their_language_and_their_host() {
    const NAME: &str = "pay-1:12:3f2a9c1e-7b4d-4e0a-9c55-0d1e2f3a4b5c";
    let server = TestServer::start().await;
    let go = server.client().with_user_agent("grpc-go/1.56.3");
    let mailer =
        async || Worker::connect(&go, WorkerOptions::default().serving(&["Mail"], &["mail"])).await;
    let _mailers = [mailer().await, mailer().await];
    let python = server.client().with_user_agent("grpc-python/1.76.0");
    let options = WorkerOptions { worker_id: Some(NAME.into()), ..Default::default() };
    let mut worker = Worker::connect(&python, options.serving(&["Order"], &["pay"])).await;
    order(&server, &mut worker, "a", &["pay"]).await;
    worker.next_activity().await;

    let lists_all = async || {
        let names = section(&server, "workers", "names").await;
        names.contains("Go worker at 127.0.0.1 ×2") && names.contains("Python process 12 at pay-1")
    };
    until("the page lists all workers", lists_all).await;
    let sentence = "Python process 12 at pay-1 (node 1) has been executing activity pay";
    assert_has(&headline(&server, "a").await, sentence);
    assert_has(&steps(&server, "a").await, "on Python process 12 at pay-1");
    assert_eq!(rest(&server, "/orchestrations/a/steps").await["items"][0]["worker"], NAME);
}
