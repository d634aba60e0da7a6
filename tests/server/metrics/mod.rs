//! The metrics of the real binary. Each metric changes when its event happens, and each described metric exists.

mod board;
mod logs;
mod traces;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use durahub_base::telemetry::metrics::{METRICS, MetricKind};
use durahub_proto::wire;
use harness::actions::{complete, create_timer, fail, failure, schedule_task};
use harness::rest::Request;
use harness::security::Ca;
use harness::server::ServerOptions;
use harness::wait::until;
use harness::{TestServer, Worker, WorkerOptions};
use serde_json::json;

/// The values of all series by name and labels, such as `name{label="value",...}`. Histograms have the series
/// `_count` and `_sum`.
struct Scrape {
    text: String,
    values: BTreeMap<String, f64>,
}

async fn scrape(server: &TestServer) -> Scrape {
    let (status, text) = server.http_get("/metrics").await.unwrap();
    assert_eq!(status, 200);
    let lines = text.lines().filter(|line| !line.starts_with('#') && !line.is_empty());
    let values = lines.map(|line| {
        let (series, value) = line.rsplit_once(' ').unwrap();
        (series.to_owned(), value.parse().unwrap())
    });
    Scrape { values: values.collect(), text }
}

impl Scrape {
    fn get(&self, series: &str) -> f64 {
        self.values.get(series).copied().unwrap_or_default()
    }

    /// The names of all metrics with this kind of comment line.
    fn named(&self, comment: &str) -> BTreeSet<&str> {
        let lines = self.text.lines().filter_map(|line| line.strip_prefix(comment));
        lines.filter_map(|line| line.split(' ').next()).collect()
    }
}

/// One task hub and one worker. Each event that the metrics count happens once.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "depends on speed")]
async fn each_metric_counts_its_event() {
    // Only nodes with certificates have a metric for their expiry.
    let (directory, ca) = (tempfile::tempdir().unwrap(), Ca::new("nodes"));
    let pair = ca.issue(directory.path(), "node", &["localhost"], "node");
    let files =
        [("cert", pair.cert), ("key", pair.key), ("ca", ca.write(&directory.path().join("ca")))];
    let args = files.map(|(name, path)| format!("--peer-tls-{name}-file={}", path.display()));
    let server = TestServer::start_with(ServerOptions {
        args: args.into_iter().chain(["--orchestrator-lease=3s".to_owned()]).collect(),
        task_hubs: vec!["default".into(), "orders".into()],
        ..Default::default()
    })
    .await;
    let client = server.client_in("orders");

    // Without a worker the item waits, and the age of the oldest item grows.
    client.start("m1", "Greet", "").await;
    // The age counts from the moment when the leader queues the item, which can be after its answer to the client.
    let ready = r#"durahub_ready_items{hub="orders",kind="turn"}"#;
    until("the turn is ready", async || scrape(&server).await.values.get(ready) == Some(&1.0))
        .await;
    tokio::time::sleep(Duration::from_millis(50)).await;
    let waiting = scrape(&server).await;
    assert_eq!(waiting.get(ready), 1.0);
    assert!(waiting.get(r#"durahub_oldest_ready_item_seconds{hub="orders",kind="turn"}"#) >= 0.05);
    assert_eq!(waiting.get(r#"durahub_worker_streams{hub="orders"}"#), 0.0);
    assert_eq!(waiting.get("durahub_partitions_led"), 8.0);

    // The worker gets a lease. When the lease ends, the item is sent again. The second completion is ignored.
    let mut worker = Worker::connect(&client, WorkerOptions::default()).await;
    let late = worker.next_turn().await;
    let leased = scrape(&server).await;
    assert_eq!(leased.get(r#"durahub_ready_items{hub="orders",kind="turn"}"#), 0.0);
    assert_eq!(leased.get(r#"durahub_oldest_ready_item_seconds{hub="orders",kind="turn"}"#), 0.0);
    assert_eq!(leased.get(r#"durahub_leases{hub="orders",kind="turn"}"#), 1.0);
    assert_eq!(leased.get(r#"durahub_worker_streams{hub="orders"}"#), 1.0);
    let turn = worker.next_turn().await;

    // A turn schedules an activity and a timer. The worker abandons the activity once.
    let actions = vec![schedule_task(1, "Hello", ""), create_timer(2, Duration::from_millis(10))];
    worker.complete_turn(&turn, actions).await;
    worker.complete_turn(&late, vec![complete(1, "too late")]).await;
    let turn = worker.next_turn().await;
    assert!(turn.history.compact().contains("TimerFired"));
    worker.complete_turn(&turn, Vec::new()).await;
    let activity = worker.next_activity().await;
    worker.abandon_activity(&activity).await;
    let activity = worker.next_activity().await;
    worker.complete_activity(&activity, "hi").await;
    let turn = worker.next_turn().await;
    worker.complete_turn(&turn, vec![complete(3, "ok")]).await;
    assert_eq!(client.output("m1").await, "ok");

    // Two instances that end in other ways, and one refused call.
    let tomorrow = std::time::SystemTime::now() + Duration::from_secs(86_400);
    let scheduled = wire::CreateInstanceRequest {
        instance_id: "m2".into(),
        name: "Greet".into(),
        scheduled_start_timestamp: Some(tomorrow.into()),
        ..Default::default()
    };
    client.start_with(scheduled).await;
    client.terminate("m2", "enough").await;
    client.start("m3", "Greet", "").await;
    let turn = worker.next_turn_of("m3").await;
    worker.complete_turn(&turn, vec![fail(1, failure("Oops", "no"))]).await;
    client.wait("m3").await;
    let nobody = durahub_proto::wire::SuspendRequest { instance_id: "nobody".into(), reason: None };
    client.rpc().suspend_instance(nobody).await.unwrap_err();

    // The instance `m1` had three turns and `m3` had one. `m2` never ran.
    let turns = 4.0;
    let end = scrape(&server).await;
    let mut expected = vec![
        (r#"durahub_requests_total{rpc="StartInstance",code="OK"}"#, 3.0),
        (r#"durahub_requests_total{rpc="GetWorkItems",code="OK"}"#, 1.0),
        (r#"durahub_requests_total{rpc="SuspendInstance",code="NOT_FOUND"}"#, 1.0),
        (r#"durahub_request_duration_seconds_count{rpc="StartInstance"}"#, 3.0),
        (r#"durahub_request_duration_seconds_count{rpc="GetWorkItems"}"#, 0.0),
        (r#"durahub_instances_started_total{hub="orders"}"#, 3.0),
        (r#"durahub_instances_started_total{hub="default"}"#, 0.0),
        (
            r#"durahub_work_items_returned_total{hub="orders",kind="turn",reason="lease_ended"}"#,
            1.0,
        ),
        (
            r#"durahub_work_items_returned_total{hub="orders",kind="activity",reason="abandoned"}"#,
            1.0,
        ),
        (r#"durahub_answers_ignored_total{hub="orders",kind="turn"}"#, 1.0),
        (r#"durahub_actions_total{hub="orders",kind="turn"}"#, turns),
        (r#"durahub_actions_total{hub="orders",kind="activity"}"#, 1.0),
        // The turn whose lease ended and the abandoned activity were sent twice.
        (r#"durahub_work_items_sent_total{hub="orders",kind="turn"}"#, turns + 1.0),
        (r#"durahub_work_items_sent_total{hub="orders",kind="activity"}"#, 2.0),
        (r#"durahub_work_item_wait_seconds_count{hub="orders",kind="turn"}"#, turns + 1.0),
        (r#"durahub_work_item_wait_seconds_count{hub="orders",kind="activity"}"#, 2.0),
        (r#"durahub_leases{hub="orders",kind="turn"}"#, 0.0),
        ("durahub_timer_lag_seconds_count", 1.0),
        ("durahub_ready", 1.0),
        (
            concat!(
                "durahub_build_info{version=\"",
                env!("CARGO_PKG_VERSION"),
                "\",commit=\"",
                env!("BUILD_COMMIT"),
                "\"}"
            ),
            1.0,
        ),
    ];
    for status in ["completed", "terminated", "failed"] {
        let finished =
            format!(r#"durahub_instances_finished_total{{hub="orders",status="{status}"}}"#);
        let timed =
            format!(r#"durahub_instance_duration_seconds_count{{hub="orders",status="{status}"}}"#);
        expected.extend([(&*finished.leak(), 1.0), (&*timed.leak(), 1.0)]);
    }
    for (series, value) in expected {
        assert_eq!(end.get(series), value, "{series}");
    }
    // The node has enough disk space and memory, and reports both.
    for source in ["disk", "memory"] {
        assert_eq!(end.values[&format!(r#"durahub_pressure{{source="{source}"}}"#)], 0.0);
    }
    assert!(end.get("durahub_disk_free_bytes") > 0.0);
    let (used, budget) = ("durahub_memory_used_bytes", "durahub_memory_budget_bytes");
    assert!(0.0 < end.get(used) && end.get(used) < end.get(budget), "{}", end.get(used));
    // The item waited for a worker for at least 50 ms. The instance ran for at least three seconds, because one lease
    // had to end.
    assert!(end.get(r#"durahub_work_item_wait_seconds_sum{hub="orders",kind="turn"}"#) >= 0.05);
    let ran = r#"durahub_instance_duration_seconds_sum{hub="orders",status="completed"}"#;
    assert!((3.0..30.0).contains(&end.get(ran)), "{}", end.get(ran));
    assert!(end.get(r#"durahub_request_duration_seconds_sum{rpc="StartInstance"}"#) > 0.0);

    drop(worker);
    let streams = r#"durahub_worker_streams{hub="orders"}"#;
    let is_gone = async || scrape(&server).await.get(streams) == 0.0;
    until("the worker's stream is no longer counted", is_gone).await;

    check_descriptions(&end);

    // All three instances have ended. They are removed when retention is set.
    let times = json!({ "completed": 1000, "failed": 1000, "terminated": 1000 });
    let request = Request::new("PATCH /api/v1/hubs/orders/retention", times);
    assert_eq!(request.send(server.addresses.http).await.status, 204);
    let removed = r#"durahub_instances_removed_total{hub="orders"}"#;
    let are_gone = async || scrape(&server).await.get(removed) >= 3.0;
    until("retention removes all three instances", are_gone).await;
}

/// Every described metric exists, and every existing metric is described, with its type and its labels.
fn check_descriptions(scrape: &Scrape) {
    let cluster = include_str!("../../../cluster/src/metrics.rs");
    let cluster = cluster.split('"').filter(|text| text.starts_with("durahub_"));
    let named: BTreeSet<&str> = METRICS.iter().map(|metric| metric.name).chain(cluster).collect();
    assert!(named.len() > METRICS.len() + 5, "the names of the cluster package are found");
    for comment in ["# TYPE ", "# HELP "] {
        let there = scrape.named(comment);
        let difference: Vec<_> = there.symmetric_difference(&named).collect();
        assert!(difference.is_empty(), "{comment} has too much, or lacks: {difference:?}");
    }

    for metric in METRICS {
        let kind = match metric.kind {
            MetricKind::Counter => "counter",
            MetricKind::Gauge => "gauge",
            MetricKind::Histogram => "histogram",
        };
        let line = format!("# TYPE {} {kind}", metric.name);
        assert!(scrape.text.lines().any(|text| text == line), "{line}");
        let suffix = if metric.kind == MetricKind::Histogram { "_count" } else { "" };
        let name = format!("{}{suffix}", metric.name);
        let series = scrape.values.keys().filter(|series| series.split('{').next() == Some(&name));
        for series in series {
            let labels = series.split_once('{').map_or("", |(_, labels)| labels);
            let labels = labels.split(',').filter_map(|label| label.split_once('='));
            assert_eq!(
                labels.map(|(label, _)| label).collect::<Vec<_>>(),
                metric.labels,
                "{series}"
            );
        }
    }
}

/// A new task hub with the name of a deleted one has the metric series for itself.
#[tokio::test]
async fn new_hub_does_not_share_series_with_a_deleted_one() {
    let server = TestServer::start().await;
    let client = server.client_in("default");
    for round in 0..20 {
        client.start(&format!("old{round}"), "Greet", "").await;
        let request = wire::CreateTaskHubRequest { recreate_if_exists: true };
        client.rpc().create_task_hub(request).await.unwrap();
    }
    // There are more new instances than in each old hub. The series of the old hubs are removed one after the other
    // in the background.
    for new in ["new1", "new2", "new3"] {
        client.start(new, "Greet", "").await;
    }
    let ready = r#"durahub_ready_items{hub="default",kind="turn"}"#;
    let are_counted = async || {
        let found = scrape(&server).await.get(ready);
        if found == 3.0 { Ok(()) } else { Err(found) }
    };
    until("the three new instances are counted", are_counted).await;
    assert_eq!(scrape(&server).await.get(r#"durahub_ready_items{hub="(other)",kind="turn"}"#), 0.0);
}

/// Names that clients choose do not create new series: names of instances, orchestrations, tags, entities, task hubs
/// and calls. Only the metrics of runs have the first 200 names, and `(other)`.
#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn names_chosen_by_clients_create_a_bounded_number_of_series() {
    let server = TestServer::start_with_args(&["--cache-mb=16"]).await;
    let client = server.client();
    let one = async |name: u32| {
        let (id, hub) = (format!("i{name}"), format!("h{name}"));
        let create = wire::CreateInstanceRequest {
            instance_id: id.clone(),
            name: format!("N{name}"),
            tags: std::iter::once((format!("t{name}"), format!("v{name}"))).collect(),
            ..Default::default()
        };
        client.start_with(create).await;
        client.terminate(&id, "").await;
        if name.is_multiple_of(10) {
            let signal = wire::SignalEntityRequest {
                instance_id: format!("@e{name}@k{name}"),
                name: format!("o{name}"),
                request_id: format!("00000000-0000-4000-8000-{name:012}"),
                ..Default::default()
            };
            client.rpc().signal_entity(signal).await.unwrap();
            let other_hub = server.client_in(&hub).rpc();
            let answer = { other_hub }.get_instance(wire::GetInstanceRequest::default()).await;
            assert_eq!(answer.unwrap_err().code(), tonic::Code::NotFound);
        }
    };
    one(0).await;
    let before = scrape(&server).await;
    for names in (1..=10_000).collect::<Vec<u32>>().chunks(100) {
        futures::future::join_all(names.iter().map(|name| one(*name))).await;
    }
    let rest = r#"durahub_runs_total{hub="default",kind="orchestration",name="(other)"}"#;
    let have_ended = async || scrape(&server).await.values.get(rest) == Some(&9801.0);
    until("all instances have ended", have_ended).await;
    let after = scrape(&server).await;
    let other_series = |scrape: &Scrape| {
        Vec::from_iter(scrape.values.keys().filter(|it| !it.starts_with("durahub_run")).cloned())
    };
    assert_eq!(other_series(&before), other_series(&after));
    assert_eq!(after.values.len() - other_series(&after).len(), 201 * 18);
    for name in ["i50", "N5000", "t50", "v50", "e50", "k50", "o50", "h50"] {
        assert!(!after.text.contains(name), "{name}");
    }
    let started = r#"durahub_instances_started_total{hub="default"}"#;
    assert!(after.get(started) - before.get(started) >= 10_000.0);
}

/// Entities are counted like other work items: waiting items, the age of the oldest one, and leases.
#[tokio::test]
async fn waiting_and_running_entities_are_counted() {
    let server = TestServer::start().await;
    let client = server.client_in("default");
    let signal = wire::SignalEntityRequest {
        instance_id: "@counter@1".into(),
        name: "add".into(),
        request_id: "00000000-0000-4000-8000-000000000001".into(),
        ..Default::default()
    };
    client.rpc().signal_entity(signal).await.unwrap();
    let ready = r#"durahub_ready_items{hub="default",kind="entity"}"#;
    let is_counted = async || scrape(&server).await.get(ready) == 1.0;
    until("the entity is counted", is_counted).await;
    let waiting = scrape(&server).await;
    assert!(waiting.get(r#"durahub_oldest_ready_item_seconds{hub="default",kind="entity"}"#) > 0.0);
    let mut worker = Worker::connect(&client, WorkerOptions::default()).await;
    worker.next_entity().await;
    let running = scrape(&server).await;
    assert_eq!(running.get(ready), 0.0);
    assert_eq!(running.get(r#"durahub_leases{hub="default",kind="entity"}"#), 1.0);
}
