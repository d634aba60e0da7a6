//! Real workers meet activities that hang, and activities that end their process.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use harness::TestServer;
use harness::nodes::{CLUSTER_LIMIT, Cluster, ClusterOptions};
use harness::rest::Request;
use harness::wait::until_time;
use serde_json::{Value, json};

use super::faults::Worker;
use super::processes::Workers;
use super::{expect_completed, start_orders};

async fn limit_activities(server: &TestServer, settings: Value) {
    let request = Request::new("PUT /limits/activity/*", settings);
    assert_eq!(request.send(server.addresses.http).await.status, 204);
}

async fn wait_for_metric(server: &TestServer, text: &str) {
    let is_shown = async || server.http_get("/metrics").await.unwrap().1.contains(text);
    until_time(CLUSTER_LIMIT, text, is_shown).await;
}

async fn start_nodes(members: u64) -> Cluster {
    let mut cluster = Cluster::prepare(ClusterOptions { members, ..Default::default() }).await;
    match members {
        1 => cluster.restart(1).await,
        _ => cluster.start_members_balanced().await,
    }
    cluster
}

async fn start_worker(workers: &mut Workers, worker: Worker, endpoint: &str) -> usize {
    let mut command = worker.command();
    command.arg(endpoint).env("DEFAULT_LIMITS", "1");
    workers.spawn(command).await
}

/// The activity `export` hangs until its file exists. First it has a lease, and then a timeout.
async fn check_hanging_activity(worker: Worker) {
    let (server, signals) = (TestServer::start().await, tempfile::tempdir().unwrap());
    let (client, endpoint) = (server.client(), server.addresses.grpc.to_string());
    let mut workers = Workers::new(&endpoint, None);
    let command = || {
        let mut command = worker.command();
        command.arg(&endpoint).env("SIGNALS", signals.path());
        command
    };
    workers.spawn(command()).await;
    limit_activities(&server, json!({ "leaseMilliseconds": 1000 })).await;
    client.start("copied", "report", "null").await;
    wait_for_metric(&server, r#"reason="hangs"} 1"#).await;
    // One activity blocks a Java worker. The others have nothing to answer but a probe.
    let silent = usize::from(worker == Worker::Java);
    wait_for_metric(&server, &format!(r#"durahub_silent_workers{{hub="default"}} {silent}"#)).await;
    std::fs::write(signals.path().join("export"), "").unwrap();
    client.output("copied").await;
    client.start("after-the-probes", "report", "null").await;
    client.output("after-the-probes").await;

    std::fs::remove_file(signals.path().join("export")).unwrap();
    for _ in 0..2 * silent {
        workers.spawn(command()).await;
    }
    limit_activities(&server, json!({ "timeoutMilliseconds": 1000 })).await;
    client.start("timed-out", "retried", "null").await;
    let caught = client.output("timed-out").await;
    assert!(caught.contains("has no result after 1s"), "{caught}");
    let history = format!("{:?}", client.history("timed-out").await);
    assert_eq!(history.matches("TaskFailed(").count(), 2, "{history}");

    let used_slots = async || {
        let list = Request::get("/workers").send(server.addresses.http).await.body;
        let workers = list["items"].as_array().unwrap().iter();
        workers.map(|it| it["slots"]["activity"]["used"].as_u64().unwrap()).sum::<u64>()
    };
    let keeps_slots = matches!(worker, Worker::Python | Worker::Java | Worker::Provider);
    let are_used = async || used_slots().await == if keeps_slots { 2 } else { 0 };
    until_time(CLUSTER_LIMIT, "the timed-out runs keep their slots", are_used).await;
    std::fs::write(signals.path().join("export"), "").unwrap();
    until_time(CLUSTER_LIMIT, "their ends free the slots", async || used_slots().await == 0).await;
}

/// The activities of three nodes wait for the threads of one worker, many times as long as their timeout.
#[tokio::test(flavor = "multi_thread")]
async fn activities_that_wait_in_a_python_worker_do_not_time_out() {
    let cluster = start_nodes(3).await;
    limit_activities(cluster.node(1), json!({ "timeoutMilliseconds": 3000 })).await;
    let mut workers = Workers::new("", None);
    start_orders(&cluster.client(1), 190, 1, 1.0).await;
    start_worker(&mut workers, Worker::Python, &cluster.grpc(1)).await;
    expect_completed(&cluster.client(1), 190).await;
}

/// Two of the orders end their worker after half a second, and a supervisor starts it again. Prints the repeats and the delay.
/// With `BAD_ORDERS=0`, it measures the same load without them.
async fn check_bad_orders(worker: Worker, count: u64, nodes: u64) {
    const ORDERS: usize = 500;
    let cluster = start_nodes(nodes).await;
    let (client, mut workers) = (cluster.client(1), Workers::new("", None));
    let ids: Vec<_> = (0..ORDERS).map(|number| format!("order-{number}")).collect();
    let bad_orders = std::env::var("BAD_ORDERS").map_or(2, |it| it.parse().unwrap());
    for (number, part) in ids.chunks(ORDERS.div_ceil(3)).enumerate() {
        let starts =
            part.iter().map(|id| client.start(id, "order", r#"{"steps": 1, "seconds": 0.6}"#));
        futures::future::join_all(starts).await;
        if number < bad_orders {
            client
                .start(
                    &format!("bad-{number}"),
                    "order",
                    r#"{"steps": 1, "seconds": 0.5, "kills": true}"#,
                )
                .await;
        }
    }
    let (began, mut processes) = (Instant::now(), BTreeMap::new());
    let mut open = ids.iter().peekable();
    while open.peek().is_some() && began.elapsed() < Duration::from_secs(300) {
        for place in 0..count {
            if processes.get(&place).is_none_or(|it| workers.has_ended(*it)) {
                let endpoint = cluster.grpc(1 + place % nodes);
                processes.insert(place, start_worker(&mut workers, worker, &endpoint).await);
            }
        }
        while let Some(id) = open.peek()
            && client.get(id).await.unwrap().completed_timestamp.is_some()
        {
            open.next();
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    let (time, mut unfinished) = (began.elapsed().as_secs(), 0);
    for id in open {
        unfinished += usize::from(client.get(id).await.unwrap().completed_timestamp.is_none());
    }
    let runs = workers.runs();
    let healthy = runs.chunk_by(String::eq).filter(|it| it[0].starts_with("order"));
    let (repeats, most) =
        healthy.fold((0, 0), |(sum, most), it| (sum + it.len() - 1, it.len().max(most)));
    println!(
        "{count} x {worker:?}, {nodes} nodes: {unfinished} unfinished after {time} s; {repeats} repeats, at most {most} runs"
    );
    assert_eq!(unfinished, 0);
    expect_completed(&client, ORDERS).await;
}

cases! {
    hanging_python: check_hanging_activity(Worker::Python);
    hanging_javascript: check_hanging_activity(Worker::JavaScript);
    hanging_java: check_hanging_activity(Worker::Java);
    hanging_go: check_hanging_activity(Worker::Go);
    hanging_dotnet: check_hanging_activity(Worker::Dotnet);
    hanging_provider: check_hanging_activity(Worker::Provider);
    bad_orders_one_python_worker_one_node: check_bad_orders(Worker::Python, 1, 1);
    bad_orders_one_python_worker_three_nodes: check_bad_orders(Worker::Python, 1, 3);
    bad_orders_three_python_workers_one_node: check_bad_orders(Worker::Python, 3, 1);
    bad_orders_three_python_workers_three_nodes: check_bad_orders(Worker::Python, 3, 3);
    bad_orders_one_javascript_worker_one_node: check_bad_orders(Worker::JavaScript, 1, 1);
    bad_orders_one_javascript_worker_three_nodes: check_bad_orders(Worker::JavaScript, 1, 3);
    bad_orders_three_javascript_workers_one_node: check_bad_orders(Worker::JavaScript, 3, 1);
    bad_orders_three_javascript_workers_three_nodes: check_bad_orders(Worker::JavaScript, 3, 3);
}
