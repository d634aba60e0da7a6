//! The places where a wrong word of Durahub would lead an operator into a mistake.

use std::time::Duration;

use durahub_proto::wire::OrchestrationStatus::{Failed, Running};
use harness::actions::{complete, create_timer, fail, failure, schedule_task, start_child};
use harness::{TestServer, Worker};

use super::repairs::{answer, page};
use super::{greeter, line, request, rest, run};

async fn run_step(worker: &mut Worker, instance: &str, id: i32, name: &str, fails: bool) {
    answer(worker, instance, vec![schedule_task(id, name, "")]).await;
    let activity = worker.next_activity().await;
    match fails {
        true => worker.fail_activity(&activity, failure("ConnectionError", "down")).await,
        false => worker.complete_activity(&activity, "1").await,
    }
}

async fn pass_error_on(worker: &mut Worker, instance: &str) {
    answer(worker, instance, vec![fail(9, failure("TaskFailedError", "down"))]).await;
}

#[tokio::test]
async fn no_advice_ships_a_refunded_order_and_ids_stay_text() {
    let server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    let id = "a $(echo hi)";
    client.start(id, "Order", "").await;
    run_step(&mut worker, id, 1, "charge", false).await;
    answer(&mut worker, id, vec![start_child(2, "child", "shipment", "")]).await;
    run_step(&mut worker, "child", 1, "ship", true).await;
    pass_error_on(&mut worker, "child").await;
    run_step(&mut worker, id, 3, "refund", false).await;
    pass_error_on(&mut worker, id).await;

    let warning = "refund (step 2) stays in effect, and charge (step 0) will not run again";
    let refusal = run(&server, &["instance", "rewind", id]).await.code(4).says(warning);
    let refusal = refusal.says("see: durahub instance steps 'a $(echo hi)' --task-hub default");
    assert!(!refusal.err.contains("instance reset"), "{refusal:?}");
    for (step, warns) in [("shipment", true), ("charge", false)] {
        let preview =
            run(&server, &["instance", "reset", id, "--to", step, "--dry-run"]).await.code(0).out;
        assert_eq!(preview.contains(warning), warns, "{preview}");
    }
    let preview = line(&server, "instance rewind child --dry-run").await.code(0).out;
    assert!(
        preview.contains("its parent a $(echo hi) has already handled its failure"),
        "{preview}"
    );

    // The history shows the SDK's id of a step beside the number that a repair needs.
    let history = run(&server, &["instance", "history", id]).await.code(0).out;
    let words = |line: &str| line.split_whitespace().skip(2).take(3).collect::<Vec<_>>().join(" ");
    assert!(history.lines().any(|line| words(line) == "3 taskScheduled 2"), "{history}");

    let red = "\u{1b}[31mRED\u{7}";
    client.start(red, "Order", "").await;
    let refusal = run(&server, &["instance", "step", red, "0", "fail"]).await.code(4);
    assert!(
        refusal.err.contains("RED") && !refusal.err.contains(['\u{1b}', '\u{7}']),
        "{refusal:?}"
    );
}

#[tokio::test]
async fn an_empty_filter_selects_nothing() {
    let server = TestServer::start().await;
    server.client().start("a", "Order", "").await;
    for filter in ["", " "] {
        run(&server, &["job", "create", "terminate", filter, "--yes"]).await.code(2).says("--all");
    }
    assert!(rest(&server, "/jobs").await["items"][0].is_null());
    line(&server, "replay name:oder --fail-if-empty").await.code(3);
}

#[tokio::test]
async fn a_reset_drops_a_malformed_event() {
    let server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    for id in ["a", "b"] {
        client.start(id, "Approval", "").await;
        answer(&mut worker, id, Vec::new()).await;
        line(&server, &format!("instance raise {id} ok --input False"))
            .await
            .code(2)
            .says("write false");
        line(&server, &format!("instance raise {id} ok --input true")).await.code(0);
        answer(&mut worker, id, vec![fail(1, failure("TypeError", "not subscriptable"))]).await;
    }
    line(&server, "instance reset a --to 0 --drop-event okay --yes")
        .await
        .code(4)
        .says("not among the external events");
    assert!(page(&server, "reset?id=a&to=0").await.contains("drop-event=ok"));
    let preview = line(&server, "instance reset a --to ok --drop-event ok --yes").await.code(0).out;
    assert!(preview.starts_with("ok (step 0) is dropped"), "{preview}");
    assert_eq!(worker.next_turn_of("a").await.history.raised("ok"), [""; 0]);

    let path = "/api/v1/hubs/default/orchestrations/b";
    assert_eq!(
        request(&server, "POST", &format!("{path}/reset"), r#"{"to": 0, "dropEvents": ["ok"]}"#)
            .await
            .0,
        204
    );
    answer(&mut worker, "b", Vec::new()).await;
    assert_eq!(
        request(&server, "POST", &format!("{path}/events/ok"), r#"{"input": {"by": "Ann"}}"#)
            .await
            .0,
        204
    );
    assert_eq!(worker.next_turn_of("b").await.history.raised("ok"), [r#"{"by": "Ann"}"#]);
}

#[tokio::test]
async fn a_pause_neither_ends_nor_misses_its_work_without_a_warning() {
    let server = TestServer::start().await;
    let (client, _worker) = (server.client(), greeter(&server));
    client.output(&client.start("first", "Greet", "1").await).await;
    let change = async |flags: &str| {
        line(&server, &format!("hub limit default --activity {flags}")).await.code(0)
    };
    let rule = "hub rule default --activity hello --concurrent 2";
    let state = async || {
        let limit = &rest(&server, "/limits").await["items"][0];
        (limit["isPaused"].as_bool().unwrap(), limit["resumesWith"].as_u64())
    };
    change("hello --pause").await;
    line(&server, rule).await.code(0);
    assert_eq!(state().await, (true, Some(2)));
    assert!(
        page(&server, "limit-set?kind=activity&name=hello")
            .await
            .contains("The work stays paused.")
    );
    assert_eq!(
        request(
            &server,
            "POST",
            "/hubs/default/limit-set?kind=activity&name=hello",
            "concurrent=3"
        )
        .await
        .0,
        302
    );
    assert_eq!(state().await, (true, Some(3)));
    line(&server, rule).await.code(0).says("hello is paused");
    assert_eq!(state().await, (true, Some(2)));

    let limit = "/api/v1/hubs/default/limits/activity/hello";
    assert_eq!(request(&server, "PUT", limit, r#"{"concurrent": 4}"#).await.0, 204);
    assert_eq!(state().await, (true, Some(4)));
    let (_, warning, _) = request(&server, "DELETE", limit, "").await;
    assert!(warning.contains("the pause stays"), "{warning}");
    assert_eq!(state().await, (true, None));
    change("hello,refund --pause").await.says("set one limit for each name");
    change("zebra --pause").await.says("no recent work has the name zebra");
}

#[tokio::test]
async fn a_retrying_step_is_found_and_skipped() {
    let server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("a", "Mail", "").await;
    run_step(&mut worker, "a", 1, "mail", true).await;
    answer(&mut worker, "a", vec![create_timer(2, Duration::from_secs(3600))]).await;

    line(&server, "instance list error:ConnectionError").await.code(0).says("add retrying:yes");
    assert_eq!(
        line(&server, "instance list retrying:yes error:ConnectionError --count").await.code(0).out,
        "1\n"
    );
    assert!(
        line(&server, "instance list retrying:yes --group-by error")
            .await
            .code(0)
            .out
            .contains("ConnectionError")
    );
    assert!(page(&server, "orchestrations/a?step=0").await.contains("Change…"));

    line(&server, "instance step a mail resend").await.code(4).says("fire for step 1");
    line(&server, "instance step a mail complete --result 5").await.code(0).says("fire for step 1");
    assert_eq!(rest(&server, "/orchestrations/a/steps/1").await["step"]["state"], "open");
    line(&server, "instance step a timer fire").await.code(0);
    answer(&mut worker, "a", vec![schedule_task(1, "mail", "")]).await;
    let turn = worker.next_turn_of("a").await;
    assert!(turn.history.succeeded().contains(&1), "{}", turn.history.compact());
    worker.complete_turn(&turn, vec![complete(3, "")]).await;

    client.start("b", "Mail", "").await;
    run_step(&mut worker, "b", 1, "mail", true).await;
    pass_error_on(&mut worker, "b").await;
    line(&server, "instance step b mail resend").await.code(4).says("rewind it");
    assert_eq!(client.status("b").await, Failed);
    line(&server, "instance step b mail complete --result 5").await.code(0).says("it was rewound");
    assert_eq!(client.status("b").await, Running);
    answer(&mut worker, "b", vec![schedule_task(1, "mail", "")]).await;
    assert_eq!(worker.next_turn_of("b").await.history.result(1), Some(Ok("5".into())));
}

#[tokio::test]
async fn a_schedule_warns_if_it_omits_the_first_or_the_last_day() {
    let server = TestServer::start().await;
    let create = [
        "schedule",
        "create",
        "nightly",
        "--start",
        "Report",
        "--cron",
        "0 9 * * *",
        "--zone",
        "Europe/Berlin",
    ];
    let period = ["--first", "2100-01-04 09:00", "--last", "2100-01-06"];
    let created = run(&server, &[&create[..], &period].concat()).await.code(0);
    created.says("write --first 2100-01-04T08:00:00Z").says("write --last 2100-01-06T22:59:59Z");

    run(&server, &["schedule", "create", "daily", "--start", "Report", "--cron", "0 9 * * *"])
        .await
        .code(0);
    let backfill = "schedule backfill daily --from 2020-12-01 --to 2020-12-03";
    line(&server, backfill)
        .await
        .code(0)
        .says("to include that whole day in UTC, write --to 2020-12-03T23:59:59Z");
    assert!(!line(&server, &format!("{backfill}T23:59:59Z")).await.code(0).err.contains("write"));
}

#[tokio::test]
async fn a_huge_input_file_gets_the_limit() {
    let server = TestServer::start().await;
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, vec![b'1'; 65 << 20]).unwrap();
    let command = ["instance", "start", "Order", "--input-file", file.path().to_str().unwrap()];
    run(&server, &command).await.code(4).says("limits.max_payload_bytes");
}
