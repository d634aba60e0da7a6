//! The Grafana dashboard under load: every metric that it shows exists and changes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Scrape, scrape};
use harness::actions::{complete, create_timer, schedule_task};
use harness::client::ANSWER_LIMIT;
use harness::server::ServerOptions;
use harness::wait::until;
use harness::{TestServer, Worker, WorkerOptions};

/// Metrics that do not change on a healthy single node, with the sum of all their series.
const CONSTANT: &[(&str, f64)] = &[
    ("durahub_build_info", 1.0),
    ("durahub_ready", 1.0),
    // A node has eight partitions and the metadata group.
    ("durahub_partitions_led", 8.0),
    ("durahub_leader_term", 9.0),
    ("durahub_partition_unreachable", 0.0),
    ("durahub_replica_quarantined", 0.0),
    // The sources disk and memory.
    ("durahub_pressure", 0.0),
];

/// The names of all metrics in the queries of the dashboard.
fn displayed_metrics() -> BTreeSet<String> {
    let board: serde_json::Value =
        serde_json::from_str(include_str!("../../../deploy/grafana/durahub.json")).unwrap();
    let panels = board["panels"].as_array().unwrap().iter();
    let targets = panels.filter_map(|panel| panel["targets"].as_array()).flatten();
    let words = targets.flat_map(|target| {
        let is_part = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
        let text = target["expr"].as_str().unwrap();
        text.split(move |letter| !is_part(letter)).filter(|word| word.starts_with("durahub_"))
    });
    words.map(str::to_owned).collect()
}

/// The sum of all series of each metric.
fn sums(scrape: &Scrape) -> BTreeMap<String, f64> {
    let mut sums = BTreeMap::new();
    for (series, value) in &scrape.values {
        let name = series.split_once('{').map_or(series.as_str(), |(name, _)| name);
        *sums.entry(name.to_owned()).or_default() += value;
    }
    sums
}

/// Runs `durahub bench`, which has its own clients and workers.
async fn bench(server: &TestServer, workload: &str, instances: u32) {
    let endpoint = format!("http://{}", server.addresses.grpc);
    let output = tokio::process::Command::new(harness::binary())
        .args(["bench", workload, "--task-hub", workload, "--endpoint", &endpoint])
        .args(["--instances", &instances.to_string(), "--concurrency", "20"])
        .output()
        .await
        .unwrap();
    assert!(output.status.success(), "{workload}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Causes events that do not happen in `durahub bench`: a timer, an abandoned item, a repeated completion, a failed
/// activity, a retried one, and an item that waits for a limit.
async fn cause_rare_events(server: &TestServer) {
    let client = server.client_in("mishaps");
    let mut worker = Worker::connect(&client, WorkerOptions::default()).await;
    client.start("one", "Try", "").await;
    let turn = worker.next_turn().await;
    let actions = vec![schedule_task(1, "Do", ""), create_timer(2, Duration::from_millis(10))];
    worker.complete_turn(&turn, actions).await;
    let turn = worker.next_turn().await;
    worker.complete_turn(&turn, Vec::new()).await;
    worker.complete_turn(&turn, Vec::new()).await;
    let activity = worker.next_activity().await;
    worker.abandon_activity(&activity).await;
    let activity = worker.next_activity().await;
    worker.fail_activity(&activity, Default::default()).await;
    let turn = worker.next_turn().await;
    worker.complete_turn(&turn, vec![complete(3, "done")]).await;
    client.wait("one").await;

    for rule in ["limit --orchestration Stopped --pause", "rule --activity Flaky --retry-for 1h"] {
        let mut limit = tokio::process::Command::new(harness::binary());
        limit.arg("hub").args(rule.split(' ')).arg("mishaps");
        let set = limit.args(["--endpoint", &format!("http://{}", server.addresses.grpc)]).output();
        assert!(set.await.unwrap().status.success());
    }
    client.start("flaky", "Try", "").await;
    let turn = worker.next_turn().await;
    worker.complete_turn(&turn, vec![schedule_task(1, "Flaky", "")]).await;
    let activity = worker.next_activity().await;
    worker.fail_activity(&activity, Default::default()).await;

    client.start("two", "Stopped", "").await;
    until("an item waits for its limit", async || {
        sums(&scrape(server).await)["durahub_limited_items"] > 0.0
    })
    .await;
}

/// The server runs several workloads of `durahub bench`, and retention removes the ended instances.
#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn every_metric_of_the_dashboard_changes_under_load() {
    let hubs = ["default", "sequence", "fanout", "entities", "mishaps"];
    let server = TestServer::start_with(ServerOptions {
        // The logs are compacted often, and retention removes ended instances.
        args: ["--retention-completed=1s", "--snapshot-every=100"].map(String::from).into(),
        task_hubs: hubs.map(String::from).into(),
        ..Default::default()
    })
    .await;
    let load = async {
        tokio::join!(
            bench(&server, "sequence", 600),
            bench(&server, "fanout", 60),
            bench(&server, "entities", 500),
            cause_rare_events(&server)
        );
    };
    let constant: BTreeMap<_, _> = CONSTANT.iter().copied().collect();
    let displayed_metrics = displayed_metrics();
    assert!(
        displayed_metrics.len() > 30
            && constant.keys().all(|name| displayed_metrics.contains(*name))
    );
    let mut seen: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let mut unchanged_metrics = async || {
        let sums = sums(&scrape(&server).await);
        for name in &displayed_metrics {
            let values = seen.entry(name.clone()).or_default();
            // A metric that does not exist yet counts as 0, so that it has not changed if it appears with 0.
            values.insert(sums.get(name).copied().unwrap_or_default().to_string());
        }
        let has_changed = |(_, values): &(&String, &BTreeSet<String>)| values.len() > 1;
        let changed: BTreeSet<_> =
            seen.iter().filter(has_changed).map(|(name, _)| name.clone()).collect();
        displayed_metrics
            .iter()
            .filter(|name| !constant.contains_key(name.as_str()) && !changed.contains(*name))
            .cloned()
            .collect::<Vec<_>>()
    };
    tokio::pin!(load);
    // Some metrics are measured only now and then, such as the size of the database, so they may change after the
    // load.
    let mut is_over = false;
    let until = tokio::time::Instant::now() + 4 * ANSWER_LIMIT;
    loop {
        let rest = unchanged_metrics().await;
        if is_over && rest.is_empty() {
            break;
        }
        assert!(tokio::time::Instant::now() < until, "these metrics do not change: {rest:?}");
        tokio::select! {
            () = &mut load, if !is_over => is_over = true,
            () = tokio::time::sleep(Duration::from_millis(20)) => {}
        }
    }
    let there = sums(&scrape(&server).await);
    for (name, values) in &seen {
        assert!(there.contains_key(name), "{name} does not exist");
        if let Some(value) = constant.get(name.as_str()) {
            assert_eq!(Vec::from_iter(values), [&value.to_string()], "{name}");
        }
    }
}
