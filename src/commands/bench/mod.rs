//! `durahub bench`: a load generator with its own worker. It measures any server that supports the Durable Task
//! protocol.
//!
//! A run connects to the server and starts the built-in worker (unless `--no-worker` is set). It then keeps
//! `--concurrency` instances in flight until `--instances` instances have ended. It checks every result and prints a
//! report. The instances are in a new task hub, unless `--task-hub` or `--no-worker` is set.
//!
//! - [`workload`] defines what an instance does and which result is correct. It also contains the orchestrators.
//! - [`entities`] measures entity signals, calls and locks.
//! - [`orders`] creates data like that of an application.
//! - [`worker`] receives work items and completes them with the code of [`program`].
//! - [`load`] keeps instances in flight, waits for their end and measures the latency.
//! - [`client`] opens the connections and repeats calls after transient errors.
//! - [`disk`] measures the duration of `fdatasync`, so that results of different machines can be compared.
//! - [`report`] formats the result.
//!
//! If the generator and the server run on the same machine, they compete for the same cores. The generator therefore
//! uses only one thread by default (`--threads`), reuses a few connections, and decodes only the parts of a history
//! that its orchestrators need.
//!
//! The benchmark uses only the public protocol of the server. Its modules may import `durahub_proto`, external crates
//! and the connection code of the command line, but no server code. The workloads contain no child orchestrations.

pub(super) mod client;
mod disk;
mod entities;
mod load;
mod orders;
mod program;
mod report;
pub(super) mod worker;
mod workload;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use durahub_cli::client_args::ClientArgs;
use durahub_cli::connect::{Output, Rpc, ServerAddress, select_task_hub};
use durahub_cli::failure::Failure;
use durahub_proto::wire;
use tokio::task::JoinSet;

use self::client::{Client, Target, TemporaryHub};
use self::load::JobError;
use self::orders::Order;
use self::report::Report;
use self::workload::{Plan, Workload};

/// Arguments of `durahub bench`.
///
/// `--concurrency 1` measures the latency of an idle server, because only one instance runs at a time.
#[derive(Args, Clone, Debug)]
pub(super) struct BenchArgs {
    /// Workload that each instance runs.
    #[arg(value_enum)]
    workload: Workload,

    /// URL of the gRPC port of the server, or its connection string. The server can be any server for the Durable Task
    /// protocol.
    #[arg(
        long,
        value_name = "URL",
        env = "DURAHUB_ENDPOINT",
        default_value = "http://127.0.0.1:8080"
    )]
    endpoint: ServerAddress,

    /// Arguments for TLS and authentication.
    #[command(flatten)]
    dial: ClientArgs,

    /// Existing task hub for the instances. Default: a new task hub, which the command deletes at the end. With
    /// --no-worker, the default is that of the connection string, or default.
    #[arg(long, value_name = "NAME")]
    task_hub: Option<String>,

    /// Do not delete the new task hub at the end. To add more instances later, pass its name to --task-hub.
    #[arg(long)]
    keep: bool,

    /// Number of instances. For the workload entities: a part with signals sends N signals, and each other part runs
    /// N/10 orchestrations.
    #[arg(long, value_name = "N", default_value_t = 2000)]
    instances: u64,

    /// Number of instances in flight at the same time. Use 1 to measure the latency of an idle server.
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    concurrency: u32,

    /// Number of activities of each instance. For the workload events: number of external events. For entities: number
    /// of entity calls. [default: 5; fanout: 20]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=100_000))]
    activities: Option<u32>,

    /// Size of each activity input, activity output and event, in bytes. For the workload orders: average size of all
    /// JSON of an instance, with the default 10000.
    #[arg(
        long,
        value_name = "BYTES",
        default_value_t = 100,
        default_value_if("workload", "orders", "10000")
    )]
    payload: u32,

    /// Number of worker streams of the built-in worker. Each stream has its own connection.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    workers: u32,

    /// Number of threads for the load generator and its worker. Raise it when the generator, not the server, limits the
    /// throughput.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    threads: u32,

    /// Start no built-in worker. Use this to measure your own worker, which must implement the orchestrators
    /// BenchSequence, BenchFanout and BenchEvents, and the activity BenchStep.
    #[arg(long)]
    no_worker: bool,

    /// Time limit for each instance, in seconds. An instance that takes longer counts as lost.
    #[arg(long, value_name = "SECONDS", default_value_t = 120)]
    timeout: u64,

    /// Directory in which the command measures fdatasync. Choose a directory on the disk of the server. [default: the directory
    /// for temporary files, often a RAM disk]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,

    /// Format of the report on standard output. The progress is printed to standard error.
    #[arg(long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

/// Runs the benchmark and prints its report.
///
/// # Errors
///
/// - If the server is not reachable or the task hub does not exist. In this case there is no report.
/// - If an instance failed or was lost. In this case the report is printed before the error.
pub(super) fn run(args: &BenchArgs) -> anyhow::Result<()> {
    if args.workload == Workload::Orders && (args.activities.is_some() || args.no_worker) {
        let text = "each order has one activity, and needs the built-in worker; remove --activities and --no-worker";
        return Err(Failure::usage(text).into());
    }
    let mut builder = match args.threads {
        1 => tokio::runtime::Builder::new_current_thread(),
        _ => tokio::runtime::Builder::new_multi_thread(),
    };
    let runtime = builder.worker_threads(args.threads as usize).enable_all().build();
    runtime.context("start the async runtime of the benchmark")?.block_on(measure(args))
}

async fn measure(args: &BenchArgs) -> anyhow::Result<()> {
    if args.task_hub.is_some() || args.no_worker {
        return measure_in(&select_task_hub(&args.endpoint, args.task_hub.as_deref())?, args).await;
    }
    // Workers of other applications may be connected to the existing task hubs. They would receive instances of the
    // benchmark, which they cannot execute.
    let hub = TemporaryHub::create(args).await?;
    let result = measure_in(&hub.name, args).await;
    if args.keep {
        hub.keep()
    } else {
        hub.delete().await
    }
    result
}

/// Runs the benchmark in an existing task hub.
#[allow(clippy::print_stderr)]
async fn measure_in(task_hub: &str, args: &BenchArgs) -> anyhow::Result<()> {
    let target = Target::connect(task_hub, args).await?;
    // Dropping this set ends the worker streams.
    let mut workers = JoinSet::new();
    for number in 0..if args.no_worker { 0 } else { args.workers } {
        workers.spawn(worker::run(target.worker(number)?, program::Benchmark, args.concurrency));
    }
    if args.workload == Workload::Entities {
        let parts = entities::run(&target, args).await?;
        return args.output.print(&entities::table(&parts), &parts);
    }
    let plan = Plan {
        kind: args.workload,
        count: args.activities.unwrap_or_else(|| args.workload.default_count()),
        payload: args.payload,
    };
    // The first seed is random, so each run of the benchmark expects different results. The check therefore detects a
    // result that belongs to another run.
    let first_seed = fastrand::u64(1..1_000_000);
    let run = fastrand::u32(..);
    let cpu_before = thread_cpu();
    let result =
        load::run(&target, args, args.instances, args.concurrency, |client, index| async move {
            match plan.kind {
                Workload::Orders => Box::pin(Order::random(plan.payload).run(client, index)).await,
                _ => {
                    run_instance(
                        client,
                        plan,
                        format!("bench-{run:08x}-{index}"),
                        first_seed + index,
                    )
                    .await
                }
            }
        })
        .await?;
    drop(workers);
    let cpu = if args.threads == 1 { thread_cpu().zip(cpu_before) } else { None };
    let cpu = cpu.map(|(after, before)| after.saturating_sub(before));
    let directory = args.data_dir.clone().unwrap_or_else(std::env::temp_dir);
    let fdatasync = disk::measure_fdatasync(&directory).inspect_err(|error| {
        // The benchmark continues without the duration of `fdatasync`, because its other results are valid.
        eprintln!("the report contains no fdatasync duration: {error:#}");
    });
    let report = Report::new(args, task_hub, plan, result, &target.counters, cpu, fdatasync);
    args.output.print(&report.table(), &report)?;
    report.check_success()
}

/// Runs one instance: starts it, raises its events, waits for its end and checks its result.
async fn run_instance(client: Client, plan: Plan, id: String, seed: u64) -> Result<(), JobError> {
    client.start(&id, plan.kind.orchestration(), plan.input(seed)).await?;
    for number in 1..=u64::from(plan.events()) {
        let raise = |mut rpc: Rpc, failures| {
            let request = wire::RaiseEventRequest {
                instance_id: id.clone(),
                name: workload::EVENT.into(),
                input: Some(workload::payload(seed + number, failures > 0, plan.payload as usize)),
            };
            async move { rpc.raise_event(request).await }
        };
        client.call(raise).await.map_err(load::refused("raise"))?;
    }
    match client.wait_for_output(&id).await? {
        Some(output) if output.as_str() == plan.expected(seed) => Ok(()),
        Some(_) => Err(JobError::Failed("completed with a wrong result".into())),
        None => Err(JobError::Failed("completed without a result".into())),
    }
}

/// Returns the CPU time that this thread has used. `None` if the operating system does not provide the value.
fn thread_cpu() -> Option<Duration> {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    Some(Duration::from_nanos(text.split(' ').next()?.parse().ok()?))
}
