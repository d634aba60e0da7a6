//! A node with a wrong clock.

use std::process::Command;
use std::time::{Duration, SystemTime};

use durahub_proto::wire;
use harness::nodes::{Cluster, ClusterOptions};
use harness::server::previous_binary;
use harness::wait::{output, until};
use harness::{Client, TestServer, binary};

use crate::preload::compile;

/// Runs a command for a server. Returns its error, if it fails.
fn run(server: &TestServer, line: &str) -> Result<(), String> {
    let endpoint = format!("--endpoint=http://{}", server.addresses.grpc);
    let ended = output(Command::new(binary()).args(line.split(' ')).arg(endpoint));
    ended.status.success().then_some(()).ok_or_else(|| String::from_utf8(ended.stderr).unwrap())
}

/// Plans starts in half an hour, in all partitions. Returns their ids.
async fn plan_starts(client: &Client, name: &str) -> Vec<String> {
    let start = |number| {
        client.start_with(wire::CreateInstanceRequest {
            instance_id: format!("{name}-{number}"),
            name: name.into(),
            scheduled_start_timestamp: Some((SystemTime::now() + Duration::from_secs(1800)).into()),
            ..Default::default()
        })
    };
    futures::future::join_all((0..40).map(start)).await
}

/// Whether a planned start waits for its time, by the rows of this node.
async fn is_planned(server: &TestServer, id: &str) -> bool {
    let (status, page) =
        server.http_get(&format!("/hubs/default/orchestrations/{id}")).await.unwrap();
    assert_eq!(status, 200);
    page.contains("Starts at")
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_runs_early_and_schedules_run_after_a_clock_was_ahead() {
    let library = compile("cluster/clock_ahead.c");
    let mut server = TestServer::prepare(Default::default());
    server.options_mut().env.push(("LD_PRELOAD".into(), library.display().to_string()));
    server.restart().await;
    plan_starts(&server.client(), "early").await;
    run(&server, "schedule create old --every 1s --overlap allow --start mail").unwrap();
    server.terminate().await;
    server.options_mut().env.clear();
    server.restart().await;

    server.wait_for_log("the clock of this node is far behind the time of a partition").await;
    assert!(server.metric("durahub_clock_behind_seconds").await > 3400.0);
    for id in plan_starts(&server.client(), "later").await {
        assert!(is_planned(&server, &id).await, "{id}");
    }
    run(&server, "schedule create new --every 1s --overlap allow --start mail").unwrap();
    for schedule in ["old", "new"] {
        let has_just_run = async || {
            let time =
                humantime::format_rfc3339_seconds(SystemTime::now() - Duration::from_secs(2));
            server.client().get(&format!("{schedule}-{time}")).await.is_some()
        };
        until(format!("the schedule {schedule} runs"), has_just_run).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run it with: tests/run-with-tools previous_version"]
async fn leader_clock_timeouts_and_deletions_work_beside_the_previous_version() {
    let library = compile("cluster/clock_ahead.c");
    let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
    cluster.options_mut(3).program = Some(previous_binary());
    (1..=3).for_each(|id| {
        cluster.options_mut(id).env.push(("LD_PRELOAD".into(), library.display().to_string()))
    });
    cluster.start_members_balanced().await;
    plan_starts(&cluster.client(1), "early").await;
    for id in 1..=3 {
        cluster.kill9(id);
        cluster.options_mut(id).env.pop();
    }
    cluster.start_members_balanced().await;
    for id in plan_starts(&cluster.client(1), "mixed").await {
        for node in [1, 3] {
            assert!(is_planned(cluster.node(node), &id).await, "{id} on node {node}");
        }
    }
    run(cluster.node(1), "entity signal @a@1 add").unwrap();
    let commands = [
        "hub rule default --activity a --timeout 1m",
        "hub rule default --entity a --batch 1",
        "entity delete @a@1 --waiting",
    ];
    for command in commands {
        run(cluster.node(1), command).unwrap();
    }
    assert_eq!(cluster.log_errors(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_a_wrong_clock_reports_the_difference() {
    let library = compile("cluster/clock_ahead.c");
    let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
    cluster.options_mut(3).env.push(("LD_PRELOAD".into(), library.display().to_string()));
    (1..=3).for_each(|id| cluster.launch(id));
    for (id, minutes) in [(3, 60.0), (1, 0.0), (2, 0.0)] {
        cluster.wait_until_ready(id).await;
        let is_measured = async || {
            let page = cluster.metrics(id).await;
            let skew = page.lines().find_map(|it| it.strip_prefix("durahub_clock_skew_seconds "));
            skew.is_some_and(|seconds| (seconds.parse::<f64>().unwrap() / 60.0).round() == minutes)
        };
        until(format!("node {id} is {minutes} minutes ahead"), is_measured).await;
    }
    let has_warned = async || cluster.log_text(3).contains("the clock of this node differs");
    until("node 3 logs a warning", has_warned).await;
}
