//! Names that are exempt from the rule of a pattern, and hints for mistaken rules.

use durahub_proto::wire::CreateInstanceRequest;
use durahub_proto::wire::OrchestrationStatus::{Running, Terminated};
use harness::actions::schedule_task;
use harness::wait::until;
use harness::{TestServer, Worker, WorkerOptions};

use super::cancels::QUIET;
use super::repairs::{answer, page};
use super::{line, rest};

#[tokio::test]
async fn never_exempts_a_name_from_a_deadline_but_default_does_not() {
    let server = TestServer::start_with_args(&["--ephemeral"]).await;
    let (client, mut worker) = server.client_and_worker().await;
    let rule = async |words: &str| {
        line(&server, &format!("hub rule default --orchestration {words}")).await.code(0)
    };
    rule("* --deadline 1h").await;
    rule("early --deadline never").await;
    rule("other --concurrent 5 --deadline default")
        .await
        .says("* has --deadline 1h, which applies now");
    for name in ["early", "late", "other"] {
        client.start(name, name, "").await;
        answer(&mut worker, name, Vec::new()).await;
    }
    rule("late --deadline never").await;
    assert!(page(&server, "limits").await.contains("deadline never"));
    server.advance_time("2h");
    client.wait_status("other", Terminated).await;
    worker.expect_nothing(QUIET).await;
    assert_eq!([client.status("early").await, client.status("late").await], [Running; 2]);
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn never_exempts_a_name_from_a_timeout() {
    let server = TestServer::start().await;
    let client = server.client();
    let mut worker =
        Worker::connect(&client, WorkerOptions::default().serving(&["order"], &[])).await;
    line(&server, "hub rule default --activity * --timeout 1s").await.code(0);
    line(&server, "hub rule default --activity export --timeout never").await.code(0);
    line(&server, "hub rule default --activity export --timeout 0s")
        .await
        .code(2)
        .says("out of range");
    let mut runs = Vec::new();
    for name in ["export", "charge"] {
        client.start(name, "order", "").await;
        answer(&mut worker, name, vec![schedule_task(1, name, "")]).await;
        let mut runner =
            Worker::connect(&client, WorkerOptions::default().serving(&[], &[name])).await;
        runs.push((runner.next_activity().await, runner));
    }
    let error = async |id: &str| {
        rest(&server, &format!("/orchestrations/{id}/steps")).await["items"][0]["errorType"].take()
    };
    answer(&mut worker, "charge", Vec::new()).await;
    assert_eq!(error("charge").await, "DurahubTimeout");
    let (export, runner) = &runs[0];
    runner.complete_activity(export, "").await;
    answer(&mut worker, "export", Vec::new()).await;
    assert!(error("export").await.is_null());
}

#[tokio::test]
async fn a_mistaken_rule_gets_the_right_hint() {
    let server = TestServer::start().await;
    line(&server, "hub rule default --orchestration a --on-deadline b")
        .await
        .code(2)
        .says("exists: '--on-cancel'");
    line(&server, "hub rule default --orchestration a --timeout 2m")
        .await
        .code(2)
        .says("--deadline");
    for words in [
        "limit --activity a --concurrent 1",
        "limit --activity a --lift",
        "retention --entity a --idle 1d",
        "handler default",
    ] {
        line(&server, &format!("hub {words}"))
            .await
            .code(2)
            .says("`durahub hub rule` shows and changes");
    }
    line(&server, "hub rule default --activity a --timeout 1m --lease 2m")
        .await
        .code(0)
        .says("the lease has no effect");
    line(&server, "hub rule default --orchestration a --deadline 1d --concurrent 1 --grace 1m")
        .await
        .code(0)
        .says("--grace does not apply");
    line(&server, "entity signal @wallet@ann add").await.code(0);
    line(&server, "hub rule default --entity walet --idle 1d --yes")
        .await
        .code(0)
        .says("did you mean wallet?");
    assert_eq!(
        line(&server, "hub rule default --entity wallet --idle 1d --yes").await.code(0).err,
        ""
    );
}

#[tokio::test]
async fn the_tag_of_a_task_queue_gets_one_warning_for_each_task_hub() {
    let server = TestServer::start_with_args(&["--task-hubs=first,second"]).await;
    for hub in ["first", "first", "second"] {
        let tags = [("DTS_TaskQueue".to_owned(), "mail".to_owned())].into();
        server
            .client_in(hub)
            .start_with(CreateInstanceRequest { name: "order".into(), tags, ..Default::default() })
            .await;
    }
    let count = |hub| {
        server
            .log()
            .lines()
            .filter(|it| it.contains("DTS_TaskQueue") && it.contains(&format!("\"{hub}\"")))
            .count()
    };
    until("the second task hub has its warning", async || count("second") == 1).await;
    assert_eq!(count("first"), 1);
}
