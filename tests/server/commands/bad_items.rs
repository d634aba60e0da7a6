//! What an operator sees and does if an item ends its worker or hangs, and if a worker answers nothing.

use std::time::Duration;

use serde_json::json;

use super::workers::until_waiting;
use super::{line, request, rest};
use harness::actions::{complete, fail, schedule_task};
use harness::wait::until;
use harness::{TestServer, Worker, WorkerOptions};

const QUIET: Duration = Duration::from_millis(300);

async fn schedule(server: &TestServer, worker: &mut Worker, id: &str, name: &str) {
    server.client().start(id, "Order", "").await;
    let turn = worker.next_turn_of(id).await;
    worker.complete_turn(&turn, vec![schedule_task(1, name, "")]).await;
}

async fn wait_for_page(server: &TestServer, path: &str, text: &str) {
    let shows = async || server.http_get(path).await.unwrap().1.contains(text);
    until(format!("{path} shows {text}"), shows).await;
}

/// Ends the worker, and starts it again when the server has noticed this.
async fn restart(server: &TestServer, worker: &mut Worker) {
    worker.drop_stream();
    wait_for_page(server, "/metrics", r#"durahub_worker_streams{hub="default"} 0"#).await;
    worker.reconnect().await.unwrap();
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn activity_that_ends_its_worker_is_named_and_fails_alone() {
    let server =
        TestServer::start_with_args(&["--redelivery-grace=100ms", "--max-deliveries=2"]).await;
    let (_, mut worker) = server.client_and_worker().await;
    schedule(&server, &mut worker, "pdf", "Merge").await;
    schedule(&server, &mut worker, "order", "Charge").await;
    for _ in 0..2 {
        worker.next_activity().await;
        worker.next_activity().await;
        restart(&server, &mut worker).await;
    }
    assert_eq!(worker.next_activity().await.request.name, "Merge");
    restart(&server, &mut worker).await;

    let charge = worker.next_activity().await;
    until_waiting(&server, "pdf", "It probably ends its worker: it was lost 3 times").await;
    wait_for_page(&server, "/hubs/default", "The activity merge of pdf probably ends its worker.")
        .await;
    wait_for_page(&server, "/metrics", r#"{hub="default",name="merge",reason="ends_worker"} 1"#)
        .await;
    worker.complete_activity(&charge, "paid").await;
    let turn = worker.next_turn_of("order").await;
    assert_eq!(turn.history.result(1), Some(Ok("paid".into())));
    worker.complete_turn(&turn, vec![complete(2, "")]).await;

    assert_eq!(worker.next_activity().await.request.name, "Merge");
    restart(&server, &mut worker).await;
    let failure = worker.next_turn_of("pdf").await.history.result(1).unwrap().unwrap_err();
    assert_eq!(failure.error_type, "DurahubTooManyDeliveries");
    wait_for_page(&server, "/metrics", r#"name="merge",reason="ends_worker"} 0"#).await;
}

#[tokio::test]
async fn limit_of_one_delivery_fails_all_activities_of_a_lost_worker() {
    let server =
        TestServer::start_with_args(&["--redelivery-grace=100ms", "--max-deliveries=1"]).await;
    let (_, mut worker) = server.client_and_worker().await;
    for id in ["a", "b"] {
        schedule(&server, &mut worker, id, "Charge").await;
        worker.next_activity().await;
    }
    restart(&server, &mut worker).await;
    for id in ["a", "b"] {
        assert!(worker.next_turn_of(id).await.history.result(1).unwrap().is_err());
    }
    worker.expect_nothing(QUIET).await;
}

/// R3.77
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn silent_worker_gets_work_again_after_it_has_answered_a_probe() {
    let server = TestServer::start_with_args(&["--ephemeral"]).await;
    let (client, mut silent) = server.client_and_worker().await;
    client.start("a", "Order", "").await;
    silent.next_turn().await;
    server.advance_time("6m");
    silent.next_turn().await;
    assert!(line(&server, "worker list").await.code(0).out.contains(" silent\n"));
    assert_eq!(
        line(&server, "worker list --output json").await.json()["workers"][0]["isSilent"],
        true
    );
    until_waiting(&server, "a", "This worker is silent").await;
    wait_for_page(&server, "/hubs/default", "lets work expire, and answers nothing").await;
    assert_eq!(server.metric(r#"durahub_silent_workers{hub="default"}"#).await, 1.0);

    let mut healthy = Worker::connect(&client, WorkerOptions::default()).await;
    for id in ["b", "c", "d"] {
        client.start(id, "Order", "").await;
        healthy.next_turn_of(id).await;
    }
    let probe = silent.next_turn().await;
    assert!(probe.history.is_probe());
    silent.complete_turn(&probe, Vec::new()).await;
    client.start("e", "Order", "").await;
    silent.next_turn_of("e").await;
    assert!(client.get(&probe.request.instance_id).await.is_none());
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn worker_gets_three_copies_and_then_the_activity_waits_or_fails() {
    let check = async |limit: &str, sets_timeout: bool| {
        let server =
            TestServer::start_with_args(&["--activity-lease=1s", "--max-deliveries", limit]).await;
        let (_, mut worker) = server.client_and_worker().await;
        schedule(&server, &mut worker, "a", "Fetch").await;
        for _ in 0..3 {
            worker.next_activity().await;
        }
        if limit != "0" {
            let failure = worker.next_turn().await.history.result(1).unwrap().unwrap_err();
            return assert!(failure.error_message.contains("3 times"), "{failure:?}");
        }
        until_waiting(&server, "a", "has 3 unanswered copies").await;
        wait_for_page(&server, "/metrics", r#"name="fetch",reason="hangs"} 1"#).await;
        worker.expect_nothing(QUIET).await;
        if sets_timeout {
            let set = line(&server, "hub rule default --activity fetch --timeout 1h").await.code(0);
            assert!(!set.err.contains("spelling"), "{}", set.err);
            worker.expect_nothing(4 * QUIET).await;
            line(&server, "hub rule default --activity fetch --timeout 1s").await.code(0);
            let failure = worker.next_turn().await.history.result(1).unwrap().unwrap_err();
            return assert_eq!(failure.error_type, "DurahubTimeout");
        }
        restart(&server, &mut worker).await;
        worker.next_activity().await;
    };
    tokio::join!(check("0", false), check("0", true), check("10", false));
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn timed_out_run_keeps_its_permit_and_its_late_result_does_not_count() {
    let server = TestServer::start_with_args(&["--activity-lease=1s"]).await;
    line(&server, "hub rule default --activity ship --timeout 2s --concurrent 1 --grace 1h")
        .await
        .code(0);
    let (client, mut worker) = server.client_and_worker().await;
    schedule(&server, &mut worker, "a", "Ship").await;
    let first = worker.next_activity().await;
    let turn = worker.next_turn_of("a").await;
    let failure = turn.history.result(1).unwrap().unwrap_err();
    assert_eq!((failure.error_type.as_str(), failure.is_non_retriable), ("DurahubTimeout", false));
    assert!(failure.error_message.contains("Ship has no result after 2s"), "{failure:?}");
    wait_for_page(&server, "/metrics", r#"durahub_activity_timeouts_total{hub="default"} 1"#).await;

    // Python repeats the task id in a retry.
    worker.complete_turn(&turn, vec![schedule_task(1, "Ship", "")]).await;
    worker.expect_nothing(4 * QUIET).await;
    worker.complete_activity(&first, "late").await;
    worker.next_activity().await;
    let turn = worker.next_turn_of("a").await;
    assert!(turn.history.succeeded().is_empty());
    worker.complete_turn(&turn, vec![fail(2, failure)]).await;
    assert!(client.wait("a").await.failure_details.is_some());
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn skipped_time_does_not_count_for_a_timeout_and_a_rewind_gives_new_time() {
    let server = TestServer::start_with_args(&["--ephemeral"]).await;
    line(&server, "hub rule default --activity * --timeout 1s").await.code(0);
    let (_, mut worker) = server.client_and_worker().await;
    schedule(&server, &mut worker, "a", "Ship").await;
    worker.next_activity().await;
    let turn = worker.next_turn_of("a").await;
    worker.complete_turn(&turn, vec![fail(2, turn.history.result(1).unwrap().unwrap_err())]).await;

    line(&server, "hub rule default --activity ship --timeout 1h").await.code(0);
    line(&server, "instance rewind a").await.code(0);
    let turn = worker.next_turn_of("a").await;
    let missing = (!turn.history.actions().contains(&1)).then(|| schedule_task(1, "Ship", ""));
    worker.complete_turn(&turn, Vec::from_iter(missing)).await;
    let activity = worker.next_activity().await;
    server.advance_time("2d");
    worker.complete_activity(&activity, "shipped").await;
    assert_eq!(worker.next_turn_of("a").await.history.result(1), Some(Ok("shipped".into())));
}

#[tokio::test]
async fn timeouts_and_batches_are_checked_and_listed() {
    let server = TestServer::start().await;
    for (args, error) in [
        ("--entity a --timeout 2s", "--timeout: entities have no such option"),
        ("--activity a --timeout 10ms", "timeout: is out of range"),
        ("--activity a --timeout 2s --per-tag t", "without --per-tag"),
        ("--activity a --batch 1", "--batch: activities have no such option"),
        ("--entity a --batch 0", "use 1 to 100"),
        ("--entity a --batch 101", "use 1 to 100"),
    ] {
        line(&server, &format!("hub rule default {args}")).await.code(2).says(error);
    }
    let body = json!({ "timeoutMilliseconds": 120_000 }).to_string();
    assert_eq!(
        request(&server, "PUT", "/api/v1/hubs/default/limits/activity/a", body).await.0,
        204
    );
    line(&server, "hub rule default --entity b --batch 5").await.code(0);
    let all = line(&server, "hub limit default --output json").await.json();
    assert_eq!(
        (&all["limits"][0]["timeout"], &all["limits"][1]["batch"]),
        (&json!("2m"), &json!(5))
    );
    wait_for_page(&server, "/hubs/default/limits", "timeout 2m").await;
    line(&server, "hub rule default --activity a --timeout default").await.code(0);
    assert_eq!(rest(&server, "/limits").await["items"][0]["settings"]["batch"], 5);
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn result_of_the_first_copy_ends_an_activity_whose_last_copy_still_runs() {
    for does_last_copy_answer in [true, false] {
        let server = TestServer::start_with_args(&["--ephemeral", "--activity-lease=10m"]).await;
        let (_, mut worker) = server.client_and_worker().await;
        schedule(&server, &mut worker, "order", "Export").await;
        let first = worker.next_activity().await;
        server.advance_time("11m");
        worker.next_activity().await;
        server.advance_time("20m");
        let third = worker.next_activity().await;

        worker.complete_activity(&first, "").await;
        let turn = worker.next_turn_of("order").await;
        worker.complete_turn(&turn, vec![complete(2, "")]).await;
        match does_last_copy_answer {
            true => worker.complete_activity(&third, "").await,
            false => server.advance_time("1h"),
        }
        until("no copy runs or waits", async || {
            let names = rest(&server, "/health").await["names"].take();
            let mut names = names.as_array().unwrap().iter();
            names.all(|it| it["running"] == 0 && it["waiting"] == 0)
        })
        .await;
        let (_, metrics) = server.http_get("/metrics").await.unwrap();
        assert!(!metrics.contains(r#"reason="hangs"} 1"#), "{metrics}");
    }
}
