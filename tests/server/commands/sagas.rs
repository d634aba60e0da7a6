//! A preview warns the operator before the repair of an order that was refunded, or has timed out.

use std::time::{Duration, SystemTime};

use durahub_proto::wire::OrchestrationStatus::{Failed, Running};
use durahub_proto::wire::history_event::EventType;
use harness::actions::{create_timer_at, fail, failure, schedule_task, start_child};
use harness::rest::Request;
use harness::{TestServer, Worker};
use serde_json::json;

use super::repairs::{answer, page};
use super::{at_terminal, line, rest};

/// The orchestration `a` runs one activity.
async fn step(worker: &mut Worker, id: i32, name: &str) {
    answer(worker, "a", vec![schedule_task(id, name, "")]).await;
    let activity = worker.next_activity().await;
    worker.complete_activity(&activity, "").await;
}

async fn preview_has(server: &TestServer, command: &str, parts: &[&str]) {
    let preview = line(server, &format!("instance {command} --dry-run")).await.code(0).out;
    for part in parts {
        assert!(preview.contains(part), "{part:?} is missing in {preview}");
    }
}

#[tokio::test]
async fn a_preview_names_the_refund_and_the_events_although_no_step_has_failed() {
    let server = TestServer::start().await;
    let client = server.client();
    client.start("a", "Order", "").await;
    client.raise("a", "paid", "").await;
    let (_, mut worker) = server.client_and_worker().await;
    step(&mut worker, 1, "reserve").await;
    answer(&mut worker, "a", Vec::new()).await;
    client.raise("a", "approval", "false").await;
    step(&mut worker, 2, "refund").await;
    answer(&mut worker, "a", vec![fail(3, failure("ValueError", "not approved"))]).await;

    let refund = "refund (step 3) stays in effect, and reserve (step 1) will not run again";
    preview_has(&server, "reset a --to approval --drop-event approval", &[refund]).await;
    let events = [
        "paid (step 0) stays in the history",
        "approval (step 2) arrives again; ",
        "add --drop-event",
    ];
    preview_has(&server, "reset a --to reserve", &events).await;
    preview_has(&server, "reset a --to 0", &["reserve (step 1), refund (step 3) stay in effect"])
        .await;
    let job = line(&server, "job create reset status:failed --to reserve --dry-run").await;
    job.code(0).says(events[0]);
    assert!(page(&server, "reset?id=a&to=1").await.contains("just before reserve (step 1)"));
}

#[tokio::test]
async fn a_preview_names_a_terminated_child_whether_or_not_its_parent_has_heard_of_it() {
    for parent_ends_first in [true, false] {
        let server = TestServer::start().await;
        let client = server.client();
        let mut worker = Worker::connect(
            &client,
            harness::WorkerOptions::default().serving(&["Order"], &["none"]),
        )
        .await;
        client.start("a", "Order", "").await;
        answer(
            &mut worker,
            "a",
            vec![start_child(1, "child", "shipment", ""), schedule_task(2, "mail", "")],
        )
        .await;
        harness::wait::until("the child exists", async || client.get("child").await).await;
        assert!(
            !line(&server, "instance reset a --to mail --dry-run")
                .await
                .out
                .contains("termination")
        );
        client.terminate(if parent_ends_first { "a" } else { "child" }, "").await;
        answer(&mut worker, "a", Vec::new()).await;
        client.terminate("child", "").await;
        preview_has(
            &server,
            "reset a --to mail",
            &["termination of shipment (step 0)", "instance repair"],
        )
        .await;
    }
}

#[tokio::test]
#[cfg_attr(windows, ignore = "needs a Unix terminal")]
async fn the_completion_of_a_step_warns_of_the_parent_before_it_rewinds_the_child() {
    let server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("a", "Order", "").await;
    answer(&mut worker, "a", vec![start_child(1, "child", "shipment", "")]).await;
    answer(&mut worker, "child", vec![schedule_task(1, "label", "")]).await;
    let label = worker.next_activity().await;
    worker.fail_activity(&label, failure("IOError", "printer down")).await;
    answer(&mut worker, "child", vec![fail(2, failure("TaskFailedError", "printer down"))]).await;
    step(&mut worker, 2, "refund").await;

    let (command, warning) = ("instance step child label complete", "parent a has already handled");
    preview_has(&server, "step child label complete", &[warning, "No other step"]).await;
    at_terminal(&server, command, "n").await.code(2).says(warning);
    let dry_run = Request::new(
        "POST /orchestrations/child/steps/0/control",
        json!({ "action": "complete", "dryRun": true }),
    );
    assert!(
        dry_run.send(server.addresses.http).await.body["warnings"].to_string().contains(warning)
    );
    assert!(page(&server, "step?id=child&step=0").await.contains(warning));
    assert_eq!(client.status("child").await, Failed);
    at_terminal(&server, command, "y").await.code(0);
    assert_eq!(client.status("child").await, Running);
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn a_reset_gives_an_expired_timer_its_time_again_and_keeps_the_clock() {
    for (timer_id, ship_id) in [(1, 2), (2, 1)] {
        let server = TestServer::start_with_args(&["--ephemeral"]).await;
        let client = server.client();
        // Skipped time would end the lease of a turn, so no worker stays connected.
        let turn = async |actions| {
            let options = harness::WorkerOptions::default().serving(&["Order"], &["none"]);
            answer(&mut Worker::connect(&client, options).await, "a", actions).await;
        };
        let timer = create_timer_at(timer_id, SystemTime::now() + Duration::from_secs(3600));
        let ship = schedule_task(ship_id, "ship", "");
        client.start("a", "Order", "").await;
        turn(vec![timer.clone(), ship.clone()]).await;
        let clock = client.history("a").await.swap_remove(0);
        assert!(matches!(clock.event_type, Some(EventType::OrchestratorStarted(_))));
        server.advance_time("5h");
        turn(vec![fail(3, failure("TimeoutError", "late"))]).await;
        preview_has(&server, "rewind a", &["a timer beside ship", "with --shift-timers"]).await;

        // The operator first tries without the option, and then needs it twice.
        let repeated = if timer_id < ship_id { vec![ship] } else { vec![ship, timer] };
        let has_fired = async || {
            rest(&server, "/orchestrations/a/steps").await["items"]
                .as_array()
                .unwrap()
                .iter()
                .any(|it| it["kind"] == "timer" && it["state"] != "open")
        };
        preview_has(&server, "reset a --to ship", &["fires at once"]).await;
        if timer_id > ship_id {
            line(&server, "instance reset a --to ship --yes").await.code(0);
            turn(repeated.clone()).await;
            turn(vec![fail(3, failure("TimeoutError", "late"))]).await;
        }
        for _ in 0..2 {
            let reset =
                line(&server, "instance reset a --to ship --shift-timers --yes").await.code(0);
            assert!(!reset.out.contains("at once"), "{reset:?}");
            turn(repeated.clone()).await;
            assert_eq!(client.history("a").await[0], clock);
            server.advance_time("55m");
            assert!(!has_fired().await);
            server.advance_time("10m");
            turn(vec![fail(3, failure("TimeoutError", "late"))]).await;
            assert!(has_fired().await);
        }
    }
}

#[tokio::test]
async fn a_preview_names_a_later_timer_and_a_repair_that_has_forgotten_the_refund() {
    let server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("a", "Order", "").await;
    step(&mut worker, 1, "ask").await;
    answer(&mut worker, "a", vec![create_timer_at(2, SystemTime::now())]).await;
    step(&mut worker, 3, "refund").await;
    answer(&mut worker, "a", vec![fail(4, failure("TimeoutError", "late"))]).await;

    let reset = line(&server, "instance reset a --to ask --shift-timers --yes").await.code(0).out;
    assert!(reset.contains("does not move the timer of step 1"), "{reset}");
    assert!(!reset.contains("an earlier repair"), "{reset}");
    step(&mut worker, 1, "ask").await;
    preview_has(&server, "reset a --to ask", &["an earlier repair may have forgotten"]).await;
}
