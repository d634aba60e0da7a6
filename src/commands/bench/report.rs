//! The report of the workloads `sequence`, `fanout`, `events` and `orders`. The workload `entities` has its own report,
//! because its results have other fields.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::ensure;
use durahub_cli::output;
use hdrhistogram::Histogram;
use serde::Serialize;

use super::BenchArgs;
use super::client::Counters;
use super::disk::Fdatasync;
use super::load::LoadResult;
use super::workload::{Plan, Workload};

/// Minimum duration of `fdatasync` on a real disk, in microseconds. A shorter duration means that the directory is in
/// memory.
const MIN_DISK_MICROS: u64 = 10;

/// Results of a benchmark. The field names must not change, because they are the names in the JSON output.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Report {
    /// Version of the load generator.
    version: &'static str,
    /// Workload of the instances.
    workload: Workload,
    /// URL of the measured server.
    endpoint: String,
    /// Name of the task hub.
    task_hub: String,
    /// Requested number of instances.
    instances: u64,
    /// Number of instances in flight at the same time.
    concurrency: u32,
    /// Number of activities of each instance. For the workload `events`: number of events.
    activities: u32,
    /// Size of each activity input, activity output and event, in bytes.
    payload_bytes: u32,
    /// Number of worker streams of the built-in worker. 0 with `--no-worker`.
    workers: u32,
    /// Number of threads of the load generator.
    threads: u32,
    /// CPU time of the load generator and its worker per completed instance, in microseconds. `None` with several
    /// threads, or if the operating system does not report CPU time.
    ///
    /// A value near 1,000,000 / `orchestrations_per_second` means that the generator is the bottleneck and needs more
    /// `--threads`.
    generator_cpu_us: Option<f64>,
    /// True if Ctrl-C ended the run early.
    interrupted: bool,
    /// Time from the start of the load to the end of the last instance, in seconds.
    seconds: f64,
    /// Number of instances that completed with the correct result. It includes orders that fail or sleep on purpose.
    completed: u64,
    /// Number of instances that failed, had a wrong result, or were refused by the server.
    failed: u64,
    /// Number of instances that did not end in time, or that disappeared after the server had accepted them.
    lost: u64,
    /// Number of instances that had not started or had not ended when the run was interrupted.
    unfinished: u64,
    /// Number of completed instances per second.
    orchestrations_per_second: f64,
    /// Number of billable actions per second, as Microsoft's Durable Task Scheduler counts them: 1 for a start, 2 for
    /// an activity, 1 for an event. Only completed instances count.
    actions_per_second: f64,
    /// Time from the start of an instance to its completion. `None` if no instance completed.
    latency_ms: Option<Latency>,
    /// Duration of `fdatasync` in `--data-dir`. `None` if the measurement failed.
    fdatasync_us: Option<Fdatasync>,
    /// Number of client calls and completions that were repeated after a transient error, such as a leader change.
    retries: u64,
    /// Number of worker streams that were opened again.
    reconnects: u64,
    /// Number of orchestrator turns that the built-in worker completed.
    turns: u64,
    /// Number of activities that the built-in worker completed, including repeated deliveries.
    activities_run: u64,
    /// Number of work items that the worker abandoned because the server did not accept their results.
    completions_refused: u64,
    /// Reasons why instances failed or were lost.
    errors: Vec<Reason>,
}

/// Summary of the durations of all successful jobs, in milliseconds. A job is an instance or a signal.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Latency {
    mean: f64,
    pub(super) p50: f64,
    p90: f64,
    pub(super) p99: f64,
    max: f64,
}

/// A reason why instances failed or were lost, and the number of these instances.
#[derive(Clone, Debug, Serialize)]
struct Reason {
    reason: String,
    count: u64,
}

impl Latency {
    /// Summarizes durations in microseconds.
    pub(super) fn new(micros: &Histogram<u64>) -> Latency {
        let ms = |micros: u64| micros as f64 / 1000.0;
        Latency {
            mean: round(micros.mean() / 1000.0),
            p50: ms(micros.value_at_quantile(0.5)),
            p90: ms(micros.value_at_quantile(0.9)),
            p99: ms(micros.value_at_quantile(0.99)),
            max: ms(micros.max()),
        }
    }
}

impl Report {
    pub(super) fn new(
        args: &BenchArgs,
        task_hub: &str,
        plan: Plan,
        result: LoadResult,
        counters: &Counters,
        cpu: Option<Duration>,
        fdatasync: anyhow::Result<Fdatasync>,
    ) -> Report {
        let completed = result.latency.len();
        let seconds = result.elapsed.as_secs_f64();
        let rate = |n: u64| if seconds > 0.0 { round(n as f64 / seconds) } else { 0.0 };
        Report {
            version: env!("CARGO_PKG_VERSION"),
            workload: plan.kind,
            endpoint: args.endpoint.url.clone(),
            task_hub: task_hub.to_owned(),
            instances: args.instances,
            concurrency: args.concurrency,
            activities: plan.count,
            payload_bytes: plan.payload,
            workers: if args.no_worker { 0 } else { args.workers },
            threads: args.threads,
            generator_cpu_us: match completed {
                0 => None,
                _ => cpu.map(|cpu| round(cpu.as_secs_f64() * 1e6 / completed as f64)),
            },
            interrupted: result.interrupted,
            seconds: round(seconds),
            completed,
            failed: result.failed,
            lost: result.lost,
            unfinished: args.instances - result.done(),
            orchestrations_per_second: rate(completed),
            actions_per_second: rate(completed * plan.actions()),
            latency_ms: (completed > 0).then(|| Latency::new(&result.latency)),
            fdatasync_us: fdatasync.ok(),
            retries: counters.retries.load(Relaxed),
            reconnects: counters.reconnects.load(Relaxed),
            turns: counters.turns.load(Relaxed),
            activities_run: counters.activities.load(Relaxed),
            completions_refused: counters.refused.load(Relaxed),
            errors: result
                .reasons
                .into_iter()
                .map(|(reason, count)| Reason { reason, count })
                .collect(),
        }
    }

    /// Checks that all instances completed with the correct result, except those that Ctrl-C interrupted.
    ///
    /// # Errors
    ///
    /// If an instance failed or was lost.
    pub(super) fn check_success(&self) -> anyhow::Result<()> {
        ensure!(
            self.failed + self.lost == 0,
            "{} instances failed and {} were lost; the report lists the reasons",
            self.failed,
            self.lost
        );
        Ok(())
    }

    /// Formats the report as aligned lines of text.
    pub(super) fn table(&self) -> String {
        let unit = if self.workload == Workload::Events { "events" } else { "activities" };
        let Report { activities, payload_bytes, concurrency, .. } = self;
        let workload = match self.workload {
            Workload::Orders => format!("orders with {payload_bytes} bytes of JSON"),
            other => {
                format!("{}, {activities} {unit} of {payload_bytes} bytes", other.orchestration())
            }
        };
        let workload = format!("{workload}, {concurrency} in flight");
        let mut generator = format!("{} threads, {} worker streams", self.threads, self.workers);
        if let Some(us) = self.generator_cpu_us {
            generator += &format!(", {us:.0} us of CPU per instance");
        }
        let suffix = if self.interrupted { ", interrupted" } else { "" };
        let verb = if self.workload == Workload::Orders { "ran as planned" } else { "completed" };
        let instances = format!(
            "{} of {} {verb} in {:.2} s{suffix}",
            self.completed, self.instances, self.seconds
        );
        let mut rows = vec![
            ("workload", workload),
            ("server", format!("{}, task hub {}", self.endpoint, self.task_hub)),
            ("generator", generator),
            ("instances", instances),
            ("orchestrations/s", format!("{:.1}", self.orchestrations_per_second)),
            ("DTS actions/s", format!("{:.1}", self.actions_per_second)),
        ];
        if let Some(Latency { p50, p90, p99, max, .. }) = self.latency_ms {
            let latency =
                format!("p50 {p50:.2} ms, p90 {p90:.2} ms, p99 {p99:.2} ms, max {max:.2} ms");
            rows.push(("start to completion", latency));
        }
        if let Some(Fdatasync { directory, p50, p99, .. }) = &self.fdatasync_us {
            let is_memory = *p50 < MIN_DISK_MICROS;
            let note =
                if is_memory { " (this directory is not on a disk: set --data-dir)" } else { "" };
            rows.push(("fdatasync", format!("p50 {p50} us, p99 {p99} us in {directory}{note}")));
        }
        let repeated = format!(
            "{} calls, {} connections; {} completions abandoned",
            self.retries, self.reconnects, self.completions_refused
        );
        rows.push(("repeated", repeated));
        rows.push(("errors", format!("{} failed, {} lost", self.failed, self.lost)));
        rows.extend(self.errors.iter().map(|it| ("", format!("{} x {}", it.count, it.reason))));
        output::pairs(&rows)
    }
}

/// Rounds a value to six significant digits.
pub(super) fn round(value: f64) -> f64 {
    if value == 0.0 || !value.is_finite() {
        return value;
    }
    let scale = 10_f64.powi(5 - value.abs().log10().floor() as i32);
    (value * scale).round() / scale
}
