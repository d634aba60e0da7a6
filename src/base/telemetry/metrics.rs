//! The metrics of the main package: one table with their names, and their export in the text format of Prometheus.
//!
//! Modules refer to a metric by a constant of this table, so [`METRICS`] contains every metric. Modules create the
//! handle of a metric only once, not for each event: `dispatch/reporting/hub_metrics.rs` for each task hub, and
//! `gateway/layers/call_metrics.rs` for each gRPC method. Some gauges, such as the number of open connections, are
//! computed only when the metrics are exported. The function of [`Metrics::set_collect_hook`] sets these gauges.
//!
//! Every label has a limited number of values. Values are kinds, codes, statuses, the names of up to 200 task hubs, and
//! up to 1,000 names of their work, but never instance ids.

use std::sync::{Arc, OnceLock};

use anyhow::Context as _;
use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder, PrometheusHandle};

/// Kind of a metric, as Prometheus defines it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricKind {
    /// A number that only grows until the process ends.
    Counter,
    /// A number that can grow and shrink.
    Gauge,
    /// A distribution of durations in seconds.
    Histogram,
}

/// Name, kind, labels and description of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Metric {
    /// Name of the metric in Prometheus.
    pub name: &'static str,
    /// Kind of the metric.
    pub kind: MetricKind,
    /// Names of the labels, in the order of the export.
    pub labels: &'static [&'static str],
    /// Description in one sentence.
    pub help: &'static str,
}

/// Declares a constant and a row of the table `METRICS` for each metric.
macro_rules! table {
    ($($constant:ident = $name:literal, $kind:ident, [$($label:literal),*], $help:literal;)*) => {
        $(#[doc = $help] pub const $constant: &str = $name;)*

        /// Every metric of the main package.
        pub const METRICS: &[Metric] = &[
            $(Metric { name: $name, kind: MetricKind::$kind, labels: &[$($label),*], help: $help },)*
        ];
    };
}

table! {
    BUILD_INFO = "durahub_build_info", Gauge, ["version", "commit"],
        "Version of the running binary in the label `version`; the value is always 1.";
    READY = "durahub_ready", Gauge, [],
        "1 if the node is ready for work, otherwise 0.";
    PARTITIONS_LED = "durahub_partitions_led", Gauge, [],
        "Partitions that this node leads.";
    SEARCH_INDEX = "durahub_search_index_ratio", Gauge, [],
        "Part of the search index that the replicas of this node have. Below 1, a search by name or tag is slow.";
    PARTITION_UNREACHABLE = "durahub_partition_unreachable", Gauge, ["partition"],
        "1 if this node reaches no leader with a quorum for the partition (0: metadata), otherwise 0.";
    REQUESTS = "durahub_requests_total", Counter, ["rpc", "code"],
        "Calls that the gateway has answered, by gRPC code; a streaming call is counted when it opens.";
    REQUEST_SECONDS = "durahub_request_duration_seconds", Histogram, ["rpc"],
        "Time from the arrival of a call to its response, except for calls that wait for instances or work.";
    INSTANCES_STARTED = "durahub_instances_started_total", Counter, ["hub"],
        "Instances that were created in partitions that this node leads.";
    INSTANCES_FINISHED = "durahub_instances_finished_total", Counter, ["hub", "status"],
        "Instances that reached a terminal status in partitions that this node leads.";
    INSTANCE_SECONDS = "durahub_instance_duration_seconds", Histogram, ["hub", "status"],
        "Time from the creation of an instance to its terminal status.";
    INSTANCES_REMOVED = "durahub_instances_removed_total", Counter, ["hub"],
        "Ended instances that retention removed from partitions that this node leads.";
    RUNS = "durahub_runs_total", Counter, ["hub", "kind", "name"],
        "Attempts of activities, orchestrations, and operations of entities that have ended in partitions that this node leads. A continue-as-new counts too.";
    RUNS_FAILED = "durahub_runs_failed_total", Counter, ["hub", "kind", "name"],
        "Attempts, orchestrations and operations that have failed, also if a retry follows. A cancellation and a termination are no failures.";
    RUN_SECONDS = "durahub_run_duration_seconds", Histogram, ["hub", "kind", "name"],
        "Duration of successful work: for an activity or an entity batch from its delivery, for an orchestration from its creation.";
    READY_ITEMS = "durahub_ready_items", Gauge, ["hub", "kind"],
        "Work items that wait for a worker in partitions that this node leads. A turn is work of an orchestrator.";
    LIMITED_ITEMS = "durahub_limited_items", Gauge, ["hub", "kind"],
        "Work items that wait for a limit of their task hub in partitions that this node leads.";
    OLDEST_READY = "durahub_oldest_ready_item_seconds", Gauge, ["hub", "kind"],
        "Waiting time of the oldest work item that waits for a worker, or 0 if none waits.";
    LEASES = "durahub_leases", Gauge, ["hub", "kind"],
        "Work items that workers are processing for partitions that this node leads.";
    OVERDUE_ACTIVITIES = "durahub_overdue_activities", Gauge, ["hub"],
        "Activities without a result after three times the longest recent attempt of their name, and limits.overdue_after. For a name without such an attempt: after ten minutes, or its lease or timeout.";
    HARMFUL_ITEMS = "durahub_harmful_items", Gauge, ["hub", "name", "reason"],
        "Work items that end their worker, that hang in all workers, or that all workers have given back, in partitions that this node leads.";
    SILENT_WORKERS = "durahub_silent_workers", Gauge, ["hub"],
        "Workers at the gateway of this node that let work expire and answer nothing.";
    ACTIVITY_TIMEOUTS = "durahub_activity_timeouts_total", Counter, ["hub"],
        "Attempts of activities that have failed because of their timeout, in partitions that this node leads.";
    CLOCK_BEHIND = "durahub_clock_behind_seconds", Gauge, [],
        "Time by which the clock of this node is behind the latest time that its partitions have stored.";
    HELD_ORCHESTRATIONS = "durahub_held_orchestrations", Gauge, ["hub"],
        "Orchestrations that wait for a fix or a rollback of their code, in partitions that this node leads.";
    HELD_BY_ERROR = "durahub_held_orchestrations_by_error", Gauge, ["hub", "name", "error"],
        "The same by the name of the orchestration and the type of its error. Beyond 20 such pairs, both labels are (other).";
    SIGNALS_FAILED = "durahub_signals_failed_total", Counter, ["hub"],
        "Signals whose entity operation has failed in partitions that this node leads. No caller receives their error.";
    HANDLERS_FAILED = "durahub_handlers_failed_total", Counter, ["hub"],
        "Handlers of cancellations and failures that have failed, and compensation handlers that were terminated, in partitions that this node leads.";
    LONGEST_COMPENSATION = "durahub_longest_undoing_seconds", Gauge, ["hub"],
        "The longest time for which an active instance has waited for its compensation, in partitions that this node leads.";
    LONGEST_RETRY = "durahub_longest_retry_seconds", Gauge, ["hub"],
        "The longest time since the first failure of an activity that the server still retries, in partitions that this node leads.";
    ACTIVITIES_DROPPED = "durahub_unawaited_activities_dropped_total", Counter, ["hub"],
        "Activities that their orchestration has not awaited, and that were dropped without a result, in partitions that this node leads.";
    SCHEDULE_RUNS_OMITTED = "durahub_schedule_runs_omitted_total", Counter, ["hub", "reason"],
        "Planned runs of schedules that did not start, in partitions that this node leads. The reason is skipped or missed.";
    SCHEDULES_WITH_GAPS = "durahub_schedules_with_gaps", Gauge, ["hub"],
        "Schedules that have a banner because of skipped, missed or long delayed runs, in partitions that this node leads.";
    ENTITIES_EXPIRED = "durahub_entities_expired_total", Counter, ["hub"],
        "Idle entities that retention has deleted in partitions that this node leads.";
    KEYS_EVICTED = "durahub_idempotency_keys_evicted_total", Counter, ["hub", "kind"],
        "Keys and answers that were deleted early for lack of room, in partitions that this node leads. The kind is answer, start or old.";
    WORKER_STREAMS = "durahub_worker_streams", Gauge, ["hub"],
        "Worker streams that are open at the gateway of this node.";
    WORK_ITEMS_SENT = "durahub_work_items_sent_total", Counter, ["hub", "kind"],
        "Work items that were sent to workers, including those that were sent again.";
    WORK_ITEM_WAIT = "durahub_work_item_wait_seconds", Histogram, ["hub", "kind"],
        "Time from when a work item first became ready until it was sent to a worker.";
    WORK_ITEMS_RETURNED = "durahub_work_items_returned_total", Counter, ["hub", "kind", "reason"],
        "Work items that ended without a result, because the worker abandoned them or the lease expired.";
    ACTIONS = "durahub_actions_total", Counter, ["hub", "kind"],
        "Work items whose results were committed, which the managed service counts as actions.";
    SESSION_TURNS = "durahub_session_turns_total", Counter, ["hub"],
        "Turns that were sent without their history, because the worker had an extended session.";
    ACTIONS_DROPPED = "durahub_orchestrator_actions_dropped_total", Counter, ["hub"],
        "Actions of orchestrators that were not executed, because the history had them already or the replay had failed.";
    ANSWERS_IGNORED = "durahub_answers_ignored_total", Counter, ["hub", "kind"],
        "Results of workers that changed nothing, because they were late, repeated, or based on an old history.";
    DISK_FREE = "durahub_disk_free_bytes", Gauge, [],
        "Free bytes of the file system that contains the data directory.";
    MEMORY_USED = "durahub_memory_used_bytes", Gauge, [],
        "Bytes of memory that this process uses, without cached files.";
    MEMORY_BUDGET = "durahub_memory_budget_bytes", Gauge, [],
        "Bytes of memory that this process may use.";
    PRESSURE = "durahub_pressure", Gauge, ["source"],
        "Pressure level of a resource: 0 normal, 1 low (no new instances), 2 critical (no events, no work items).";
    TIMER_LAG = "durahub_timer_lag_seconds", Histogram, [],
        "Time from the due time of a partition's earliest timer until it fired.";
    CONNECTIONS = "durahub_connections", Gauge, ["port"],
        "Open connections at a port (grpc, http or peer).";
    REQUEST_BYTES = "durahub_request_bytes", Gauge, [],
        "Bytes of requests that the gRPC port is receiving or processing.";
    REQUESTS_WAITING = "durahub_requests_waiting", Gauge, [],
        "Requests that wait for memory (limits.request_bytes, limits.connection_request_bytes).";
    CONNECTIONS_REFUSED = "durahub_connections_refused_total", Counter, ["port", "reason"],
        "Connections that were refused or closed, because the port or the client address had too many.";
    LOG_LINES_DROPPED = "durahub_log_lines_dropped_total", Counter, [],
        "Log lines that were dropped, because the log could not be written or was read too slowly.";
    CERTIFICATE_EXPIRY = "durahub_certificate_expiry_timestamp_seconds", Gauge, ["file"],
        "Time at which the first certificate in a file expires (Unix time); the label is the setting of the file.";
    BACKUP_TIMESTAMP = "durahub_backup_timestamp_seconds", Gauge, [],
        "Time of the newest scheduled backup that this node has seen as the leader of the metadata (Unix time), or 0.";
    BACKUP_FAILURES = "durahub_backup_failures_total", Counter, [],
        "Scheduled backups that this node could not store.";
    BACKUP_DELETE_FAILURES = "durahub_backup_delete_failures_total", Counter, [],
        "Attempts to delete an old scheduled backup that have failed.";
    BACKUP_RESTORE_POINT_AGE = "durahub_backup_moment_age_seconds", Gauge, [],
        "Age of the newest restore point of the continuous backup. Without one: time since this node began to try. 0 unless the node leads the metadata.";
    BACKUP_RESTORE_POINT_INTERVAL = "durahub_backup_moment_interval_seconds", Gauge, [],
        "The setting backup.continuous, or 0 if this node has never led the metadata with it.";
    BACKUP_GAPS = "durahub_backup_gaps_total", Counter, [],
        "How often the continuous backup had to begin again with a full backup.";
    BACKUP_LOG_BYTES = "durahub_backup_log_bytes_total", Counter, [],
        "Size of the files that this node has stored for the continuous backup.";
    BACKUP_LOG_FAILURES = "durahub_backup_log_failures_total", Counter, [],
        "Failed attempts of the continuous backup to store changes or to record a restore point.";
    BACKUP_CUT_SECONDS = "durahub_backup_cut_seconds", Histogram, [],
        "Time that the continuous backup needed to record a restore point. Commits pause for a part of it.";
    SPANS_SENT = "durahub_spans_sent_total", Counter, [],
        "Spans that the trace collector (tracing.endpoint) has accepted.";
    SPANS_DROPPED = "durahub_spans_dropped_total", Counter, ["reason"],
        "Spans that were lost: the queue was full, the collector was unreachable (unsent), or it refused them.";
}

/// Upper limits of the histogram buckets, in seconds. The buckets are narrow near the usual duration of a commit. Near
/// the duration of a lease, they are wide.
const BUCKETS: &[f64] = &[
    0.000_25, 0.000_5, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0,
    30.0, 60.0, 300.0,
];
/// Further buckets for instances and for waits, from 15 minutes to 90 days.
const LONG_BUCKETS: &[f64] =
    &[900.0, 3600.0, 21_600.0, 86_400.0, 604_800.0, 2_592_000.0, 7_776_000.0];
/// Each name has its own series, so runs get fewer buckets.
const RUN_BUCKETS: &[f64] =
    &[0.01, 0.03, 0.1, 0.3, 1.0, 3.0, 10.0, 30.0, 100.0, 300.0, 1000.0, 3600.0, 86_400.0];

/// Exports all metrics of the process. Clones share them.
#[derive(Clone)]
pub struct Metrics {
    handle: PrometheusHandle,
    collect_hook: Arc<OnceLock<CollectHook>>,
}

/// Function that sets gauges before each export.
type CollectHook = Box<dyn Fn() + Send + Sync>;

impl Metrics {
    /// Installs the recorder of the process, and registers the descriptions of all metrics.
    ///
    /// # Errors
    /// When the process has a recorder already.
    pub fn install(commit: &'static str) -> anyhow::Result<Metrics> {
        let recorder = builder().context("could not set up the metrics")?.build_recorder();
        let handle = recorder.handle();
        metrics::set_global_recorder(recorder).ok().context(
            "could not start the metrics: another recorder is installed in this process",
        )?;
        describe();
        let version = env!("CARGO_PKG_VERSION");
        metrics::gauge!(BUILD_INFO, "version" => version, "commit" => commit).set(1.0);
        // These counters exist from the start, because Prometheus needs a first value to compute how fast a counter
        // grows.
        drop(metrics::counter!(SPANS_SENT));
        drop((metrics::counter!(BACKUP_FAILURES), metrics::counter!(BACKUP_DELETE_FAILURES)));
        for name in [BACKUP_GAPS, BACKUP_LOG_BYTES, BACKUP_LOG_FAILURES] {
            drop(metrics::counter!(name));
        }
        for name in [BACKUP_TIMESTAMP, BACKUP_RESTORE_POINT_AGE, BACKUP_RESTORE_POINT_INTERVAL] {
            drop(metrics::gauge!(name));
        }
        drop(metrics::histogram!(BACKUP_CUT_SECONDS));
        for reason in ["full", "unsent", "refused"] {
            drop(metrics::counter!(SPANS_DROPPED, "reason" => reason));
        }
        Ok(Metrics { handle, collect_hook: Arc::default() })
    }

    /// Creates a recorder that is not installed, so it never contains a metric. For tests.
    ///
    /// # Errors
    /// None in practice, because all settings are constants.
    pub fn detached() -> anyhow::Result<Metrics> {
        Ok(Metrics { handle: builder()?.build_recorder().handle(), collect_hook: Arc::default() })
    }

    /// Sets the function that [`Metrics::render`] calls before each export. Only the first call of `set_collect_hook`
    /// has an effect.
    pub fn set_collect_hook(&self, hook: impl Fn() + Send + Sync + 'static) {
        let _ = self.collect_hook.set(Box::new(hook));
    }

    /// Returns all metrics in the text format of Prometheus.
    #[must_use]
    pub fn render(&self) -> String {
        if let Some(hook) = self.collect_hook.get() {
            hook();
        }
        self.handle.render()
    }

    /// Moves recorded values into their histogram buckets. Must be called every few seconds. Otherwise the recorded
    /// values fill the memory while nobody reads the metrics.
    pub fn run_upkeep(&self) {
        self.handle.run_upkeep();
    }
}

fn builder() -> Result<PrometheusBuilder, BuildError> {
    let long = [BUCKETS, LONG_BUCKETS].concat();
    PrometheusBuilder::new()
        .set_buckets_for_metric(Matcher::Full(INSTANCE_SECONDS.to_owned()), &long)?
        .set_buckets_for_metric(Matcher::Full(WORK_ITEM_WAIT.to_owned()), &long)?
        .set_buckets_for_metric(Matcher::Full(RUN_SECONDS.to_owned()), RUN_BUCKETS)?
        .set_buckets_for_metric(Matcher::Suffix("_seconds".to_owned()), BUCKETS)
}

fn describe() {
    for metric in METRICS {
        match metric.kind {
            MetricKind::Counter => metrics::describe_counter!(metric.name, metric.help),
            MetricKind::Gauge => metrics::describe_gauge!(metric.name, metric.help),
            MetricKind::Histogram => {
                metrics::describe_histogram!(metric.name, metrics::Unit::Seconds, metric.help)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_follow_the_conventions_of_prometheus() {
        for (i, metric) in METRICS.iter().enumerate() {
            assert!(metric.name.starts_with("durahub_"), "{}", metric.name);
            assert_eq!(
                metric.name.ends_with("_total"),
                metric.kind == MetricKind::Counter,
                "{}",
                metric.name
            );
            assert!(
                metric.name.ends_with("_seconds") || metric.kind != MetricKind::Histogram,
                "{}",
                metric.name
            );
            assert!(metric.help.ends_with('.'), "{}", metric.name);
            assert!(
                METRICS[..i].iter().all(|other| other.name != metric.name),
                "{} twice",
                metric.name
            );
        }
    }

    #[test]
    fn a_counted_metric_is_exported_with_its_description() {
        let recorder = builder().unwrap().build_recorder();
        let metrics = Metrics { handle: recorder.handle(), collect_hook: Arc::default() };
        metrics::with_local_recorder(&recorder, || {
            describe();
            metrics::counter!(REQUESTS, "rpc" => "Hello", "code" => "OK").increment(2);
            metrics::histogram!(REQUEST_SECONDS, "rpc" => "Hello").record(0.003);
        });
        metrics.run_upkeep();
        let text = metrics.render();
        for part in [
            "# HELP durahub_requests_total Calls that the gateway has answered, by gRPC code; \
             a streaming call is counted when it opens.",
            "# TYPE durahub_requests_total counter",
            "durahub_requests_total{rpc=\"Hello\",code=\"OK\"} 2",
            "durahub_request_duration_seconds_bucket{rpc=\"Hello\",le=\"0.005\"} 1",
        ] {
            assert!(text.contains(part), "{part:?} is missing in:\n{text}");
        }
    }
}
