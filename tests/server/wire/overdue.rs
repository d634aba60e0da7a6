//! Activities whose result does not come, and activities that nobody needs any more.

use std::process::Command;
use std::time::Duration;

use durahub_proto::wire;
use serde_json::json;

use harness::actions::{complete, continue_as_new, schedule_task};
use harness::rest::Request;
use harness::wait::{output, until};
use harness::{TestServer, Worker, WorkerOptions};

const OVERDUE: &str = r#"durahub_overdue_activities{hub="default"}"#;

/// Runs `durahub hub` for the task hub `default`, and returns its output or its error.
fn hub(server: &TestServer, args: &str) -> Result<String, String> {
    let mut command = Command::new(harness::binary());
    command.arg("hub").args(args.split(' ')).arg("default");
    let ended = output(command.arg(format!("--endpoint=http://{}", server.addresses.grpc)));
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if ended.status.success() { Ok(text(ended.stdout)) } else { Err(text(ended.stderr)) }
}

async fn schedule(server: &TestServer, worker: &mut Worker, id: &str, names: &[&str]) {
    server.client().start(id, "Order", "").await;
    let turn = worker.next_turn_of(id).await;
    let actions = (1..).zip(names).map(|(task, name)| schedule_task(task, name, ""));
    worker.complete_turn(&turn, actions.collect()).await;
}

async fn wait_for_metric(server: &TestServer, series: &str, value: f64) {
    until(format!("{series} is {value}"), async || server.metric(series).await == value).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn lease_of_a_name_replaces_the_general_lease_and_applies_to_running_activities() {
    let server = TestServer::start_with_args(&["--activity-lease=1s"]).await;
    hub(&server, "rule --activity * --lease 1h").unwrap();
    let mut worker = Worker::connect(&server.client(), WorkerOptions::default()).await;
    schedule(&server, &mut worker, "a", &["SendMail", "Import"]).await;
    worker.next_activity().await;
    worker.next_activity().await;
    worker.expect_nothing(Duration::from_millis(2500)).await;

    hub(&server, "rule --activity sendmail --lease 2s").unwrap();
    let list = hub(&server, "limit --output json").unwrap();
    assert!(list.contains(r#""lease": "2s""#), "{list}");
    for _ in 0..2 {
        assert_eq!(worker.next_activity().await.request.name, "SendMail");
    }
    hub(&server, "rule --activity SendMail --lease default").unwrap();
    assert_eq!(hub(&server, "limit").unwrap().lines().count(), 2);

    for (args, error) in [
        ("--entity a --lease 2s", "entities have no such option"),
        ("--activity a --lease 10ms", "one second to seven days"),
        ("--activity a --lease 2s --per-tag t", "without --per-tag"),
        ("--activity a --lease soon", "such as 2m"),
    ] {
        let refusal = hub(&server, &format!("rule {args}")).unwrap_err();
        assert!(refusal.contains(error), "{refusal}");
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn activity_that_runs_far_longer_than_others_is_reported_and_not_sent_again() {
    let server = TestServer::start_with_args(&["--overdue-after=1s"]).await;
    let mut worker = Worker::connect(&server.client(), WorkerOptions::default()).await;
    schedule(&server, &mut worker, "stuck", &["Charge", "NeverSeenBefore"]).await;
    let stuck = worker.next_activity().await;
    worker.next_activity().await;
    schedule(&server, &mut worker, "quick", &["Charge"]).await;
    let quick = worker.next_activity().await;
    worker.complete_activity(&quick, "").await;
    worker.next_turn_of("quick").await;

    wait_for_metric(&server, OVERDUE, 1.0).await;
    let (_, page) = server.http_get("/hubs/default").await.unwrap();
    assert!(page.contains("1 charge activity has run for up to"), "{page}");
    worker.expect_nothing(Duration::from_millis(1500)).await;
    assert_eq!(server.metric(OVERDUE).await, 1.0);
    worker.complete_activity(&stuck, "").await;
    assert_eq!(server.metric(OVERDUE).await, 0.0);
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn activities_of_ended_and_purged_orchestrations_leave_the_queues() {
    let server = TestServer::start_with_args(&["--redelivery-grace=0s"]).await;
    let client = server.client();
    let drops = Request::new("PATCH /settings", json!({ "unawaited-activities": "drop" }));
    drops.send(server.addresses.http).await;
    let [ready, limited, leased] = ["ready_items", "limited_items", "leases"]
        .map(|name| format!(r#"durahub_{name}{{hub="default",kind="activity"}}"#));
    hub(&server, "limit --activity Stopped --pause").unwrap();
    let options = WorkerOptions::default().serving(&["Order"], &["Stopped", "Running"]);
    let mut worker = Worker::connect(&client, options).await;
    schedule(&server, &mut worker, "terminated", &["NoWorker", "Stopped", "Running"]).await;
    worker.next_activity().await;
    schedule(&server, &mut worker, "continues", &["NoWorker"]).await;
    client.raise("continues", "go", "").await;
    let continues = worker.next_turn_of("continues").await;
    // An activity of the last turn still runs (R4.26).
    client.start("purged", "Order", "").await;
    let turn = worker.next_turn_of("purged").await;
    worker.complete_turn(&turn, vec![schedule_task(1, "NoWorker", ""), complete(2, "")]).await;
    wait_for_metric(&server, &ready, 3.0).await;
    wait_for_metric(&server, &limited, 1.0).await;

    worker.complete_turn(&continues, vec![continue_as_new(2, "", Vec::new())]).await;
    wait_for_metric(&server, &ready, 2.0).await;
    let request = Some(wire::purge_instances_request::Request::InstanceId("purged".into()));
    let purge = wire::PurgeInstancesRequest { request, ..Default::default() };
    client.rpc().purge_instances(purge).await.unwrap();
    wait_for_metric(&server, &ready, 1.0).await;
    client.terminate("terminated", "").await;
    wait_for_metric(&server, &ready, 0.0).await;
    wait_for_metric(&server, &limited, 0.0).await;
    drop(worker);
    wait_for_metric(&server, &leased, 0.0).await;
    assert_eq!(server.metric(&ready).await, 0.0);
}

#[tokio::test]
async fn rewind_continues_an_orchestration_whose_history_was_too_large_for_workers() {
    let mut server = TestServer::start().await;
    let (client, page) = (server.client(), "x".repeat(900_000));
    let mut worker = Worker::connect(&client, WorkerOptions::default()).await;
    client.start("a", "Report", "").await;
    for task in 1..=5 {
        let turn = worker.next_turn().await;
        worker.complete_turn(&turn, vec![schedule_task(task, "Page", "")]).await;
        let activity = worker.next_activity().await;
        worker.complete_activity(&activity, &page).await;
    }
    let error = client.wait("a").await.failure_details.unwrap().error_message;
    assert!(error.contains("limits.worker_message_bytes"), "{error}");

    let mut options = server.options().clone();
    options.args.push("--worker-message-bytes=16MiB".into());
    server.set_options(options);
    server.restart().await;
    let client = server.client();
    let rewind =
        wire::RewindInstanceRequest { instance_id: "a".into(), reason: None, ..Default::default() };
    client.rpc().rewind_instance(rewind).await.unwrap();
    let mut worker = Worker::connect(&client, WorkerOptions::default()).await;
    let turn = worker.next_turn().await;
    for task in 1..=5 {
        assert!(turn.history.result(task) == Some(Ok(page.clone())), "result {task}");
    }
    worker.complete_turn(&turn, vec![complete(6, "done")]).await;
    assert_eq!(client.output("a").await, "done");
}
