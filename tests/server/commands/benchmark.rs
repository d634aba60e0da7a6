//! `durahub bench`.

use super::{command, greeter, run};
use harness::actions::{complete, fail, failure};
use harness::wait::until;
use harness::{Program, TestServer, WorkerOptions};

/// The arguments of a benchmark with JSON output.
fn line<'a>(server: &'a str, words: &'a str) -> Vec<&'a str> {
    let words = words.split(' ');
    ["bench"].into_iter().chain(words).chain(["--output", "json", "--endpoint", server]).collect()
}

fn endpoint(server: &TestServer) -> String {
    format!("http://{}", server.addresses.grpc)
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn report_counts_instances_turns_and_activities() {
    let server = TestServer::start().await;
    let endpoint = endpoint(&server);
    let args = line(&endpoint, "sequence --instances 50 --concurrency 8");
    let report = run(&server, &args).await.code(0).json();
    let names: Vec<_> = report.as_object().unwrap().keys().cloned().collect();
    assert_eq!(
        names.join(" "),
        "actions_per_second activities activities_run completed completions_refused concurrency endpoint \
         errors failed fdatasync_us generator_cpu_us instances interrupted latency_ms lost orchestrations_per_second \
         payload_bytes reconnects retries seconds task_hub threads turns unfinished version workers workload"
    );
    assert_eq!(report["workload"], "sequence");
    for (name, count) in [
        ("completed", 50),
        ("failed", 0),
        ("lost", 0),
        ("unfinished", 0),
        ("turns", 50 * 6),
        ("activities_run", 50 * 5),
    ] {
        assert_eq!(report[name], count, "{name}");
    }
    assert_eq!(report["fdatasync_us"]["samples"], 200);
    let ms = ["p50", "p90", "p99", "max"].map(|name| report["latency_ms"][name].as_f64().unwrap());
    assert!(0.0 < ms[0] && ms.is_sorted(), "{ms:?}");
}

#[tokio::test]
#[cfg(debug_assertions)]
async fn slow_build_names_the_fast_one() {
    let server = TestServer::start().await;
    // `DURAHUB_TEST_BINARY` may name a fast build.
    let mut bench = std::process::Command::new(env!("CARGO_BIN_EXE_durahub"));
    let ended =
        harness::wait::output(bench.args(line(&endpoint(&server), "sequence --instances 1")));
    let errors = String::from_utf8_lossy(&ended.stderr);
    assert!(ended.status.success(), "{errors}");
    for part in ["this is a slow build", "cargo install --path . --locked"] {
        assert!(errors.contains(part), "{errors}");
    }
}

/// The banner of the server suggests this command. A worker that accepts all work must not receive its instances.
#[tokio::test]
async fn benchmark_works_beside_the_worker_of_an_application_and_leaves_nothing() {
    let server = TestServer::start().await;
    let _worker = greeter(&server);
    let url = format!("http://{}", server.addresses.grpc);
    let report =
        run(&server, &line(&url, "sequence --instances 5 --concurrency 1")).await.code(0).json();
    assert_eq!(report["completed"], 5);
    let hubs = run(&server, &["hub", "list", "--output", "json"]).await.json();
    let names: Vec<_> = hubs["taskHubs"].as_array().unwrap().iter().map(|it| &it["name"]).collect();
    assert_eq!(names, ["default"], "the command deletes its task hub");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn all_workloads_complete() {
    let server = TestServer::start().await;
    let endpoint = endpoint(&server);
    for (words, actions) in [
        ("sequence --instances 20 --activities 0 --threads 2", 1.0),
        ("fanout --instances 20 --concurrency 4", 41.0),
        ("fanout --instances 1 --activities 500 --payload 0", 1001.0),
        ("events --instances 20 --concurrency 4", 6.0),
    ] {
        let report = run(&server, &line(&endpoint, words)).await.code(0).json();
        assert_eq!(report["completed"], report["instances"], "{words}");
        let rate = |name: &str| report[name].as_f64().unwrap();
        let per_instance = rate("actions_per_second") / rate("orchestrations_per_second");
        assert!((per_instance - actions).abs() < 0.05, "{words}: {per_instance}");
    }
}

/// The generator repeats its calls, and the worker opens its stream again.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn no_instance_is_lost_when_the_server_restarts() {
    let mut server = TestServer::start().await;
    let endpoint = endpoint(&server);
    let args = line(&endpoint, "sequence --instances 2000 --concurrency 50 --task-hub default");
    let bench = command(&server, &args).spawn().unwrap();
    let has_started = async || {
        let list = ["instance", "list", "--limit", "1", "--output", "json"];
        !run(&server, &list).await.json()["instances"].as_array().unwrap().is_empty()
    };
    until("the first instance has started", has_started).await;
    server.restart_same_ports().await;
    let output = bench.wait_with_output().await.unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(report["completed"], 2000);
    assert!(report["reconnects"].as_u64() > Some(0) && report["retries"].as_u64() > Some(0));
}

#[tokio::test]
async fn wrong_results_and_failures_are_errors() {
    let server = TestServer::start().await;
    let endpoint = endpoint(&server);
    let _worker = Program::new()
        .orchestrator("BenchSequence", |_| vec![complete(1, "0")])
        .orchestrator("BenchFanout", |_| vec![fail(1, failure("Oops", "broken"))])
        .run(&server.client(), WorkerOptions::default());
    for (workload, reason) in [
        ("sequence", "completed with a wrong result"),
        ("fanout", "ORCHESTRATION_STATUS_FAILED: broken"),
    ] {
        let words = format!("{workload} --instances 3 --no-worker");
        let report = run(&server, &line(&endpoint, &words)).await.code(1).json();
        assert_eq!((&report["completed"], &report["failed"]), (&0.into(), &3.into()));
        assert_eq!(report["errors"], serde_json::json!([{ "reason": reason, "count": 3 }]));
    }
}

#[tokio::test]
async fn instances_without_a_worker_are_lost() {
    let server = TestServer::start().await;
    let endpoint = endpoint(&server);
    let args = line(&endpoint, "sequence --instances 2 --no-worker --timeout 1");
    let report = run(&server, &args).await.code(1).json();
    assert_eq!((&report["completed"], &report["lost"]), (&0.into(), &2.into()));
    assert_eq!((&report["workers"], &report["latency_ms"]), (&0.into(), &serde_json::Value::Null));
}

#[tokio::test]
async fn error_names_the_unreachable_server() {
    let server = TestServer::start().await;
    let output = run(&server, &line("http://127.0.0.1:1", "sequence")).await.code(1);
    assert!(output.err.contains("http://127.0.0.1:1"), "{output:?}");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn kept_orders_are_found_by_name_tag_and_custom_status() {
    let server = TestServer::start().await;
    let endpoint = endpoint(&server);
    let report =
        run(&server, &line(&endpoint, "orders --instances 200 --keep")).await.code(0).json();
    assert_eq!((&report["completed"], &report["payload_bytes"]), (&200.into(), &10_000.into()));
    let hub = report["task_hub"].as_str().unwrap();
    let find = async |filter: &str| {
        let list = ["instance", "list", "--task-hub", hub, "--output=json", filter];
        let found = run(&server, &[&list[..], &["--limit=1000"]].concat()).await.code(0).json();
        let found = found["instances"].as_array().unwrap().iter();
        let ids: Vec<_> = found.map(|it| it["instanceId"].as_str().unwrap().to_owned()).collect();
        let count = run(&server, &[&list[..], &["--count"]].concat()).await.code(0).json();
        assert_eq!(count["count"], ids.len(), "{filter}");
        ids
    };
    assert_eq!(find("tag:region=eu").await.len(), 200);
    let sleeping = find("status:running").await;
    assert_eq!(find("name:benchSUBSCRIPTION").await, sleeping);
    assert_eq!(find("custom:\"Awaiting renewal\"").await, sleeping);
    assert_eq!(find(&format!("tag:order={}", &sleeping[0][..12])).await, sleeping[..1]);
}
