//! `durahub instance rewind`, `reset` and `step`, `durahub replay`, held orchestrations, and recursive operations.

use std::time::Duration;

use durahub_proto::wire;
use durahub_proto::wire::OrchestrationStatus::{Failed, Running, Terminated};
use harness::actions::{
    complete, continue_as_new, create_timer, fail, failure, schedule_task, start_child,
};
use harness::wait::{output, until};
use harness::{TestServer, Worker, WorkerOptions};

use super::line;

pub(super) async fn answer(
    worker: &mut Worker,
    instance: &str,
    actions: Vec<wire::OrchestratorAction>,
) {
    let turn = worker.next_turn_of(instance).await;
    worker.complete_turn(&turn, actions).await;
}

/// Lets an orchestration fail after it has compensated the failure of `pay` with `refund`.
async fn fail_saga(worker: &mut Worker, instance: &str) {
    answer(worker, instance, vec![schedule_task(1, "pay", "")]).await;
    let pay = worker.next_activity().await;
    worker.fail_activity(&pay, failure("Declined", "no credit")).await;
    answer(worker, instance, vec![schedule_task(2, "refund", "")]).await;
    let refund = worker.next_activity().await;
    worker.complete_activity(&refund, "1").await;
    answer(worker, instance, vec![fail(3, failure("TaskFailedError", "pay: no credit"))]).await;
}

pub(super) async fn page(server: &TestServer, path: &str) -> String {
    let (status, page) = server.http_get(&format!("/hubs/default/{path}")).await.unwrap();
    assert_eq!(status, 200, "{page}");
    page
}

#[tokio::test]
async fn all_four_ways_show_a_repeated_step_alike() {
    let server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("order", "Order", "").await;
    answer(&mut worker, "order", vec![schedule_task(1, "{later}", "")]).await;
    let step = worker.next_activity().await;
    worker.fail_activity(&step, failure("DurahubTimeout", "too late")).await;
    answer(&mut worker, "order", vec![fail(2, failure("TaskFailedError", "too late"))]).await;
    client.start("paid", "Order", "").await;
    answer(&mut worker, "paid", vec![schedule_task(1, "pay", "")]).await;
    let pay = worker.next_activity().await;
    worker.complete_activity(&pay, "1").await;
    answer(
        &mut worker,
        "paid",
        vec![schedule_task(2, "{later}", ""), fail(3, failure("Bug", "bug"))],
    )
    .await;

    let sent_again = "{later} (step 1) has no result, and is sent again, although it may have run";
    let pays_again = "pay (step 0) has completed, and runs again if the orchestrator reaches it";
    for (command, form, sentence) in [
        (
            "repair order",
            "repair?id=order",
            "{later} (step 0) of order has failed, and runs again, although",
        ),
        ("rewind paid", "rewind?id=paid", sent_again),
        ("reset paid --to pay", "reset?id=paid&to=pay", pays_again),
        ("", "restart?id=paid", "pay (step 0)"),
    ] {
        let page = page(&server, form).await;
        let mut harms = page.split("<p class=\"harm\">").skip(1);
        assert!(harms.any(|it| it.split("</p>").next().unwrap().contains(sentence)), "{page}");
        if command.is_empty() {
            continue;
        }
        let text = line(&server, &format!("instance {command} --dry-run")).await.code(0).out;
        assert!(text.starts_with(&format!("REPEATS: {sentence}")), "{text}");
        let json =
            line(&server, &format!("instance {command} --dry-run --output json")).await.json();
        assert!(json["repeats"][0].as_str().unwrap().starts_with(sentence), "{json}");
    }
}

/// R4.75, R4.77, R4.85
#[tokio::test]
async fn refused_rewind_names_its_steps_and_the_old_execution_stays_readable() {
    let server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("parent", "Parent", "").await;
    answer(&mut worker, "parent", vec![start_child(1, "saga", "Saga", "")]).await;
    fail_saga(&mut worker, "saga").await;
    answer(&mut worker, "parent", vec![fail(2, failure("TaskFailedError", "pay: no credit"))])
        .await;

    let refusal = line(&server, "instance rewind parent").await.code(4).err;
    for part in
        ["descendant saga", "pay (step 0)", "refund (step 1)", "durahub instance steps saga"]
    {
        assert!(refusal.contains(part), "{refusal}");
    }
    let preview = line(&server, "instance reset saga --to pay").await.code(2).out;
    assert!(
        preview.starts_with("REPEATS: refund (step 1) has completed, and runs again"),
        "{preview}"
    );
    assert!(
        line(&server, "instance reset saga --to 7 --yes").await.code(4).err.contains("no step 7")
    );
    assert_eq!([client.status("parent").await, client.status("saga").await], [Failed; 2]);

    line(&server, "instance reset saga --to pay --yes").await.code(0);
    let turn = worker.next_turn_of("saga").await;
    assert_eq!(turn.history.past.len(), 2, "{}", turn.history.compact());
    worker.complete_turn(&turn, vec![complete(1, "paid")]).await;
    line(&server, "instance rewind parent").await.code(0);
    assert_eq!(worker.next_turn_of("parent").await.history.result(1), Some(Ok("paid".into())));

    let executions = line(&server, "instance executions saga --output json").await.code(0).json();
    assert_eq!(
        [&executions["items"][0]["status"], &executions["items"][1]["status"]],
        ["failed", "completed"]
    );
    let old = executions["items"][0]["executionId"].as_str().unwrap();
    assert!(
        line(&server, &format!("instance history saga --execution {old}"))
            .await
            .code(0)
            .out
            .contains("no credit")
    );
    assert!(
        line(&server, &format!("instance steps saga --execution {old}"))
            .await
            .code(0)
            .out
            .contains("Declined")
    );
    let link = format!("orchestrations/saga?execution={old}");
    assert!(page(&server, "orchestrations/saga").await.contains(&link));
    assert!(page(&server, &link).await.contains("pay: no credit"));
}

#[tokio::test]
async fn operator_sends_completes_fails_and_fires_single_steps() {
    let directory = tempfile::tempdir().unwrap();
    let audit = directory.path().join("audit.jsonl");
    let server = TestServer::start_with_args(&["--audit-file", audit.to_str().unwrap()]).await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("a", "Order", "").await;
    let steps = vec![
        schedule_task(1, "pay", ""),
        schedule_task(2, "ship", ""),
        create_timer(3, Duration::from_secs(3600)),
    ];
    answer(&mut worker, "a", steps).await;
    let hanging = [worker.next_activity().await, worker.next_activity().await];
    client.suspend("a").await;

    line(&server, "instance step a pay resend").await.code(0);
    assert_eq!(worker.next_activity().await.request.name, "pay");
    line(&server, "instance step a pay fire").await.code(4);
    line(&server, "instance step a 1 resend --result 5").await.code(4);
    line(&server, "instance step a 0 complete --result 5").await.code(0);
    line(&server, "instance step a ship fail --error lost --no-retry").await.code(0);
    line(&server, "instance step a 2 fire").await.code(0);
    line(&server, "instance step a 2 fire").await.code(4);
    for activity in &hanging {
        worker.complete_activity(activity, "late").await;
    }

    client.resume("a").await;
    let history = worker.next_turn_of("a").await.history;
    assert_eq!(history.result(1), Some(Ok("5".into())));
    let error = history.result(2).unwrap().unwrap_err();
    assert_eq!((error.error_message.as_str(), error.is_non_retriable), ("lost", true));
    assert!(history.fired(3) && history.new.len() == 5, "{}", history.compact());
    let page = page(&server, "orchestrations/a").await;
    for mark in ["sent again", "completed", "failed", "fired"] {
        assert!(page.contains(&format!("{mark} by an operator")), "{mark}");
    }
    let is_audited =
        async || std::fs::read_to_string(&audit).unwrap().contains("a, step ship, fail");
    until("the audit log names the step", is_audited).await;
}

/// R4.27
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "depends on speed")]
async fn nondeterminism_starts_nothing_and_fails_or_holds() {
    let server = TestServer::start_with_args(&["--on-nondeterminism=hold"]).await;
    let (client, mut worker) = server.client_and_worker().await;
    let message = format!("{} but now calls check_fraud", "The history has validate. ".repeat(20));
    let misfit = || {
        vec![schedule_task(1, "check_fraud", ""), fail(2, failure("NonDeterminismError", &message))]
    };
    for id in ["held", "failed"] {
        client.start(id, "Order", "").await;
        answer(&mut worker, id, vec![create_timer(1, Duration::from_secs(3600))]).await;
    }
    line(&server, "hub set default --on-nondeterminism fail").await.code(0);
    client.raise("failed", "go", "").await;
    answer(&mut worker, "failed", misfit()).await;
    let failed = page(&server, "orchestrations/failed").await;
    assert!(
        failed.contains("--on-nondeterminism hold") && failed.matches(&message).count() >= 2,
        "{failed}"
    );

    line(&server, "hub set default --on-nondeterminism default").await.code(0);
    client.raise("held", "go", "").await;
    // The second turn comes after a pause, and no activity comes before it.
    for _ in 0..2 {
        answer(&mut worker, "held", misfit()).await;
    }
    assert_eq!(client.status("held").await, Running);
    assert!(line(&server, "instance get held").await.code(0).out.contains(&message));
    assert_eq!(line(&server, "instance list held:yes").await.code(0).out.lines().count(), 2);
    assert_eq!(server.metric(r#"durahub_held_orchestrations{hub="default"}"#).await, 1.0);
    let shows_banner =
        async || page(&server, "orchestrations/held").await.contains("1 instance of Order is held");
    until("the banner counts the instance", shows_banner).await;

    line(&server, "instance reset held --to 0 --yes").await.code(0);
    assert_eq!(server.metric(r#"durahub_held_orchestrations{hub="default"}"#).await, 0.0);
    assert_eq!(worker.next_turn_of("held").await.history.past.len(), 2);
}

#[tokio::test]
async fn replay_without_a_worker_leaves_the_histories_unchecked() {
    let server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    line(&server, "replay --port 0").await.code(0);
    client.start("a", "Order", "").await;
    answer(&mut worker, "a", Vec::new()).await;
    let report =
        line(&server, "replay --port 0 --timeout 200ms --output json").await.code(8).json();
    assert_eq!(report["unchecked"][0]["instanceId"], "a");
}

fn children() -> impl Iterator<Item = String> {
    (0..12).map(|number| format!("child-{number}"))
}

/// Starts `parent`, whose generations leave twelve running children behind.
async fn leave_children(server: &TestServer) {
    let client = server.client();
    let mut worker =
        Worker::connect(&client, WorkerOptions::default().serving(&["Parent"], &[])).await;
    client.start("parent", "Parent", "").await;
    for child in children() {
        answer(
            &mut worker,
            "parent",
            vec![start_child(1, &child, "Child", ""), continue_as_new(2, "", Vec::new())],
        )
        .await;
    }
    answer(&mut worker, "parent", Vec::new()).await;
}

async fn expect_recursive_removal(server: &TestServer) {
    line(server, "instance terminate parent --recursive").await.code(0);
    server.client().wait_status("parent", Terminated).await;
    assert_eq!(
        line(server, "instance purge parent --recursive").await.code(0).out,
        "13 instances purged\n"
    );
    for child in children() {
        assert_eq!(server.client().get(&child).await, None);
    }
}

/// R2.51, R2.89
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn recursive_termination_and_purge_reach_the_children_of_earlier_generations() {
    let server = TestServer::start().await;
    leave_children(&server).await;
    expect_recursive_removal(&server).await;
}

/// The data directory of commit 4f2e7ca after [`leave_children`]. That version has not recorded the children of earlier
/// generations.
const OLD_CHILDREN: &str = "tests/server/data_directory/formats/children-4f2e7ca.tar.gz";

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn recursive_termination_reaches_the_children_in_a_directory_of_format_3() {
    let mut server = TestServer::prepare(Default::default());
    server.unpack(OLD_CHILDREN);
    server.restart().await;
    expect_recursive_removal(&server).await;
}

#[tokio::test]
#[ignore = "needs the program of commit 4f2e7ca in DURAHUB_TEST_BINARY"]
async fn write_old_children() {
    assert!(std::env::var_os("DURAHUB_TEST_BINARY").is_some(), "this would replace the old data");
    let mut server = TestServer::start().await;
    leave_children(&server).await;
    server.terminate().await;
    let mut tar = std::process::Command::new("tar");
    tar.arg("-czSf").arg(harness::project(OLD_CHILDREN)).arg("data");
    assert!(output(tar.current_dir(server.data_dir().parent().unwrap())).status.success());
}
