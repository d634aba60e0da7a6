//! Measures what 5,000 held instances cost, how fast they continue after the fix, and what kept generations cost a fast loop.

#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]

use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use harness::actions::{complete, continue_as_new, fail, failure, schedule_task};
use harness::{Program, TestServer, WorkerOptions};

const HELD_INSTANCES: u64 = 5000;
/// The backoff of a held turn reaches its maximum within this time.
const BACKOFF_GROWS: Duration = Duration::from_secs(120);
const HELD_MEASURED: Duration = Duration::from_secs(120);

const LOOPS: u64 = 100;
const GENERATIONS_PER_ROUND: u64 = 50_000;
const ROUNDS: usize = 7;

fn text_of(command: &mut Command) -> String {
    let output = command.output().expect("the command starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Starts a server with one setting of its task hub, and with instances of the orchestration `Plan`.
async fn server_with(setting: &str, instances: u64) -> TestServer {
    let server = TestServer::start().await;
    let endpoint = format!("--endpoint=http://{}", server.addresses.grpc);
    text_of(Command::new(harness::binary()).args(["hub", "set", "default", setting, &endpoint]));
    let (client, input) = (server.client(), "x".repeat(1000));
    let start = async |number: u64| drop(client.start(&number.to_string(), "Plan", &input).await);
    futures::stream::iter(0..instances).for_each_concurrent(100, start).await;
    server
}

/// Returns the server's user and system time. Linux counts both in hundredths of a second.
fn cpu_seconds(server: &TestServer) -> f64 {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", server.pid())).expect("Linux");
    let ticks = stat.split(' ').skip(13).take(2).map(|it| it.parse::<f64>().expect("a number"));
    ticks.sum::<f64>() / 100.0
}

fn disk_mebibytes(server: &TestServer) -> String {
    let line = text_of(Command::new("du").arg("-sm").arg(server.data_dir()));
    line.chars().take_while(char::is_ascii_digit).collect()
}

async fn await_count(counter: &AtomicU64, count: u64) {
    while counter.load(Ordering::Relaxed) < count {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn measure_holds() {
    let server = server_with("--hold-on=bugs", HELD_INSTANCES).await;
    let (client, before) = (server.client(), cpu_seconds(&server));
    let faulty = Program::new()
        .orchestrator("Plan", |_| vec![fail(1, failure("KeyError", "no price"))])
        .run(&client, WorkerOptions::default());
    let mut used = before;
    for (phase, time) in [("while the backoff grows", BACKOFF_GROWS), ("later", HELD_MEASURED)] {
        tokio::time::sleep(time).await;
        let seconds = cpu_seconds(&server) - used;
        used += seconds;
        println!("held instances, {phase}: {:.3} cores", seconds / time.as_secs_f64());
    }
    faulty.stop().await;

    let fixed_at = Instant::now();
    let _fixed = Program::new()
        .orchestrator("Plan", |_| vec![complete(1, "")])
        .run(&client, WorkerOptions::default());
    for number in 0..HELD_INSTANCES {
        client.output(&number.to_string()).await;
    }
    println!("all have completed {:.1?} after the fix", fixed_at.elapsed());
}

/// Returns the server's CPU time for one generation, in microseconds.
async fn run_round(server: &TestServer) -> f64 {
    let before = cpu_seconds(server);
    let worker = Program::new()
        .orchestrator("Plan", |history| match history.result(1) {
            Some(_) => vec![continue_as_new(2, history.input(), Vec::new())],
            None => vec![schedule_task(1, "charge", "")],
        })
        .activity("charge", |_| Ok(String::new()))
        .run(&server.client(), WorkerOptions::default());
    await_count(&worker.counts.activities, GENERATIONS_PER_ROUND).await;
    worker.stop().await;
    (cpu_seconds(server) - before) * 1e6 / GENERATIONS_PER_ROUND as f64
}

async fn measure_kept_generations() {
    let without = server_with("--keep-generations=0", LOOPS).await;
    let with = server_with("--keep-generations=3", LOOPS).await;
    let mut ratios = Vec::new();
    for _ in 0..ROUNDS {
        let (cpu_without, cpu_with) = (run_round(&without).await, run_round(&with).await);
        ratios.push(cpu_with / cpu_without);
        println!(
            "without kept generations: {cpu_without:.0} µs, {} MiB; with three: {cpu_with:.0} µs, {} MiB",
            disk_mebibytes(&without),
            disk_mebibytes(&with)
        );
    }
    ratios.sort_by(f64::total_cmp);
    println!("median ratio of the CPU time: {:.2}", ratios[ROUNDS / 2]);
}

#[tokio::main]
async fn main() {
    measure_kept_generations().await;
    measure_holds().await;
}
