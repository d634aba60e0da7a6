//! Frozen task hubs, and restores into other partitions or of single task hubs. `tests/long/cluster/repartition.rs` uses
//! clusters under load.

use std::time::Duration;

use durahub_proto::wire::OrchestrationStatus::{Failed, Pending};
use harness::actions::{complete, fail, failure, schedule_task};
use harness::wait::{until, within};
use harness::{Program, TestServer, WorkerOptions};
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, BufReader};

use super::backups::{back_up, text};
use super::{command, greeter, line, request, rest, run};

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn frozen_task_hub_finishes_running_activities_and_starts_nothing_until_its_freeze_ends() {
    let mut server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("a", "Order", "").await;
    let turn = worker.next_turn().await;
    worker.complete_turn(&turn, vec![schedule_task(1, "charge", "")]).await;
    let activity = worker.next_activity().await;
    line(&server, "hub create other").await.code(0);

    let mut freeze = command(&server, &["hub", "freeze", "default"]).spawn().unwrap();
    let mut progress = BufReader::new(freeze.stderr.take().unwrap()).lines();
    let first = within("the command reports", progress.next_line()).await.unwrap().unwrap();
    assert_eq!(first, "task hub default is frozen; waiting for running work items: 1");
    for change in ["start Order", "raise a Go", "terminate a", "suspend a"] {
        line(&server, &format!("instance {change}")).await.code(4).says("the task hub is frozen");
    }
    line(&server, "job create terminate --all --yes").await.code(4).says("the task hub is frozen");
    server.client_in("other").start("b", "Order", "").await;
    assert!(freeze.try_wait().unwrap().is_none());
    worker.complete_activity(&activity, "1").await;
    assert!(within("the command ends", freeze.wait()).await.unwrap().success());
    worker.expect_nothing(Duration::from_millis(100)).await;

    server.restart().await;
    let (client, mut worker) = server.client_and_worker().await;
    worker.expect_nothing(Duration::from_millis(300)).await;
    assert!(line(&server, "instance get a").await.code(0).out.contains("The task hub is frozen."));
    assert!(
        request(&server, "GET", "/hubs/default", "")
            .await
            .2
            .contains("durahub hub unfreeze default")
    );
    // A form that someone saves later must not change the freeze.
    let form = request(&server, "GET", "/hubs/default/settings", "").await.2;
    assert!(form.contains(r#"name="frozen" value="""#), "{form}");
    line(&server, "hub list").await.code(0).says("task hub default is frozen");
    line(&server, "instance raise a Go").await.code(4);

    line(&server, "hub unfreeze default").await.code(0);
    let turn = worker.next_turn_of("a").await;
    worker.complete_turn(&turn, vec![complete(2, "done")]).await;
    assert_eq!(client.output("a").await, "done");
    line(&server, "hub freeze nowhere").await.code(3);
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn schedules_limits_jobs_holds_and_earlier_executions_continue_in_other_partitions() {
    let (server, directory) = (TestServer::start().await, tempfile::tempdir().unwrap());
    let (client, worker) = (server.client(), greeter(&server));
    line(&server, "hub rule default --orchestration Await --concurrent 12").await.code(0);
    line(&server, "hub set default --on-nondeterminism hold").await.code(0);
    for number in 0..12 {
        client.wait_started(&client.start(&format!("wait-{number}"), "Await", "").await).await;
    }
    client.start("limited", "Await", "").await;
    client.wait_status(&client.start("broken", "Break", "").await, Failed).await;
    let first_run = client.get("broken").await.unwrap().execution_id.unwrap();
    line(&server, "instance rewind broken").await.code(0);
    client.wait_status("broken", Failed).await;
    worker.stop().await;
    let misfit = |_: &_| vec![fail(1, failure("NonDeterminismError", "another step"))];
    let worker =
        Program::new().orchestrator("Await", misfit).run(&client, WorkerOptions::default());
    client.raise("wait-0", "Other", "").await;
    until("the instance is held", async || rest(&server, "").await["counts"]["held"] == 1).await;
    worker.stop().await;
    line(&server, "job create raise id:wait-* --event Tick --rate 3 --yes --no-wait").await.code(0);
    line(&server, "schedule create often --every 1s --start Greet --paused").await.code(0);
    let changed =
        async |server: &TestServer| rest(server, "/jobs/1").await["changed"].as_u64().unwrap();
    let has_begun = async || changed(&server).await >= 3;
    harness::wait::until_time(Duration::from_secs(60), "the job has begun", has_begun).await;
    line(&server, "job pause 1").await.code(0);
    let backup = back_up(&server, directory.path()).await;

    let args = [
        "--backup-restore-from",
        text(&backup),
        "--backup-restore-repartition=3",
        "--partitions=3",
    ];
    let restored = TestServer::start_with_args(&args).await;
    assert!((3..12).contains(&changed(&restored).await));
    let earlier = format!("instance history broken --execution {}", first_run.as_str());
    for command in ["instance get broken", "instance history wait-0", &earlier] {
        let expected = line(&server, command).await.code(0).out;
        assert_eq!(line(&restored, command).await.code(0).out, expected);
    }
    assert_eq!(rest(&restored, "/limits").await["items"][0]["running"], 12);
    let counts = rest(&server, "").await["counts"].clone();
    until("the counts are equal", async || rest(&restored, "").await["counts"] == counts).await;

    let (client, _worker) = (restored.client(), greeter(&restored));
    line(&restored, "job resume 1").await.code(0);
    until("the job has finished", async || rest(&restored, "/jobs/1").await["phase"] == "finished")
        .await;
    assert_eq!((changed(&restored).await, client.status("limited").await), (12, Pending));
    for id in (0..12).map(|number| format!("wait-{number}")) {
        client.raise(&id, "Go", "").await;
        client.output(&id).await;
        let ticks = client
            .history(&id)
            .await
            .into_iter()
            .filter(|it| format!("{it:?}").contains("\"Tick\""));
        assert_eq!(ticks.count(), 1, "{id}");
    }
    client.wait_started("limited").await;
    line(&restored, "schedule resume often").await.code(0);
    let has_run = async || {
        rest(&restored, "/orchestrations?q=id:often-*+status:completed").await["items"] != json!([])
    };
    until("the schedule has a run", has_run).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn options_select_task_hubs_and_partitions_and_change_the_cluster_id() {
    let (server, directory) = (TestServer::start().await, tempfile::tempdir().unwrap());
    line(&server, "hub create orders").await.code(0);
    server.client().start("a", "Greet", "").await;
    server.client_in("orders").start("b", "Greet", "").await;
    let backup = back_up(&server, directory.path()).await;
    let restore = async |options: &str| {
        let data = tempfile::tempdir().unwrap();
        let members = "--initial-cluster=1=127.0.0.1:1,2=127.0.0.1:2";
        let mut restore = command(
            &server,
            &["restore", "--from", text(&backup), "--data-dir", text(data.path()), members],
        );
        restore
            .args(options.split(' '))
            .env("DURAHUB_TASK_HUB", "orders")
            .env("DURAHUB_BACKUP_RESTORE_REPARTITION", "5");
        super::finish(&mut restore).await
    };
    let cluster_id = async |options: &str| {
        let out = restore(options).await.code(0).out;
        out.split_once("new cluster ").unwrap().1[..32].to_owned()
    };
    let mut ids = std::collections::BTreeSet::new();
    for options in [
        "",
        " --repartition 2",
        " --repartition 5",
        " --only-task-hub orders",
        " --only-task-hub orders,default",
    ] {
        assert!(ids.insert(cluster_id(&format!("--node-id=1{options}")).await), "{options}");
    }
    for options in
        ["--partitions 2", "--repartition 2", "--only-task-hub default --only-task-hub orders"]
    {
        assert!(ids.contains(&cluster_id(&format!("--node-id=2 {options}")).await), "{options}");
    }
    restore("--node-id=1 --only-task-hub order")
        .await
        .code(1)
        .says("no task hub order; its task hubs are: default, orders");
    restore("--node-id=1 --repartition 129").await.code(2).says("1..=128");

    let data = directory.path().join("data");
    let serve = [
        "serve",
        "--data-dir",
        text(&data),
        "--grpc-addr=127.0.0.1:0",
        "--http-addr=127.0.0.1:0",
        "--peer-addr=127.0.0.1:0",
    ];
    let serve = [&serve[..], &["--backup-restore-from", text(&backup), "--partitions=2"]].concat();
    let refused = run(&server, &serve).await;
    assert!(
        refused.code == 1
            && refused.err.contains("backup.restore_repartition to 2")
            && !data.exists(),
        "{refused:?}"
    );

    let args = ["--backup-restore-from", text(&backup), "--backup-restore-only-task-hubs=orders"];
    let restored = TestServer::start_with_args(&args).await;
    assert!(restored.client_in("orders").get("b").await.is_some());
    assert!(restored.client().get("a").await.is_none());
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn interrupted_restore_leaves_no_directory_that_starts_and_can_be_repeated() {
    let (server, directory) = (TestServer::start().await, tempfile::tempdir().unwrap());
    let input: String = std::iter::repeat_with(fastrand::alphanumeric).take(500_000).collect();
    for number in 0..12 {
        server.client().start(&format!("large-{number}"), "Wait", &input).await;
    }
    let (backup, data) = (back_up(&server, directory.path()).await, directory.path().join("data"));
    let restore =
        ["restore", "--from", text(&backup), "--data-dir", text(&data), "--repartition=2"];
    let mut first = command(&server, &restore).spawn().unwrap();
    let mut progress = BufReader::new(first.stderr.take().unwrap()).lines();
    let line = within("the restore reports", progress.next_line()).await.unwrap().unwrap();
    assert!(line.starts_with("copied ") && line.ends_with(" % of the backup"), "{line}");
    within("the restore is killed", first.kill()).await.unwrap();

    let serve = [
        "serve",
        "--data-dir",
        text(&data),
        "--grpc-addr=127.0.0.1:0",
        "--http-addr=127.0.0.1:0",
        "--peer-addr=127.0.0.1:0",
    ];
    let refused = run(&server, &[&serve[..], &["--partitions=2"]].concat()).await;
    assert!(refused.code != 0 && refused.err.contains("restore"), "{refused:?}");
    run(&server, &restore).await.code(0).says("restored 100 % of the backup");
}
