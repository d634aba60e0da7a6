//! Metrics of instances, work items and worker streams, for each task hub.
//!
//! The metric handles of a task hub are created once. Then each event costs only one atomic addition. Gauges, for
//! example the number of waiting items, are computed only when the metrics are read ([`HubMetrics::update_gauges`]).
//! Metric labels contain the names of task hubs. The node sets a function that finds these names
//! ([`HubMetrics::set_name_lookup`]).

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use durahub_base::collections::HashMap;
use durahub_base::telemetry::metrics as names;
use durahub_engine::read::{HoldGroup, excerpt};
use durahub_engine::{EndedRuns, HubId, InstanceKey, RunKind};
use durahub_proto::peer::Sample;
use durahub_proto::peer::{HarmfulItems, Isolation};
use durahub_proto::wire::OrchestrationStatus;
use metrics::{Counter, Gauge, Histogram, counter, gauge, histogram};
use parking_lot::{Mutex, RwLock};

use crate::dispatch::queue::WorkKind;
use crate::dispatch::queue::time::duration;
use crate::dispatch::reporting::names::{NameTables, OTHER_NAMES};
use crate::dispatch::reporting::schedule_gaps::ScheduleGaps;
use crate::dispatch::reporting::time_series::TimeSeries;
use crate::dispatch::work_queues::HubLoad;

/// Maximum number of task hubs with time series of their own. All other task hubs share one series. Otherwise a client
/// could fill the memory of Prometheus by creating many task hubs.
const NAMED_HUBS: usize = 200;
/// Value of the label `hub` for all task hubs beyond `NAMED_HUBS`.
const OTHER_HUBS: &str = "(other)";
/// In each task hub, this many names of harmful items get their own series. All further names share one.
const HARMFUL_NAMES: usize = 20;
/// The same for the pairs of a name and an error with which orchestrations are held.
const HELD_GROUPS: usize = 20;
/// Label values for the kinds of work, in the order of [`WorkKind`].
const KINDS: [&str; WorkKind::COUNT] = ["turn", "activity", "entity"];

/// Metric handles of one task hub, or of all task hubs that share a series.
pub(crate) struct HubMeter {
    name: Arc<str>,
    /// Instances that were created.
    pub(crate) started: Counter,
    /// Instances that were purged at the end of their retention time.
    pub(crate) removed: Counter,
    pub(crate) expired_entities: Counter,
    pub(crate) failed_signals: Counter,
    pub(crate) failed_handlers: Counter,
    /// In the order of `KeyKind::EVICTABLE`.
    pub(crate) evicted_keys: [Counter; 3],
    pub(crate) dropped_actions: Counter,
    pub(crate) session_turns: Counter,
    pub(crate) dropped_activities: Counter,
    pub(crate) timeouts: Counter,
    pub(crate) skipped_runs: Counter,
    pub(crate) missed_runs: Counter,
    completed: FinishedMeter,
    failed: FinishedMeter,
    terminated: FinishedMeter,
    streams: Gauge,
    silent_streams: Gauge,
    /// By the values of the labels `name` and `reason`.
    harmful: Mutex<BTreeMap<(String, &'static str), Gauge>>,
    overdue: Gauge,
    held: Gauge,
    /// By the values of the labels `name` and `error`.
    held_by_error: Mutex<BTreeMap<[String; 2], Gauge>>,
    longest_compensation: Gauge,
    longest_retry: Gauge,
    schedules_with_gaps: Gauge,
    /// Metric handles for each kind of work.
    pub(crate) kinds: [KindMeter; WorkKind::COUNT],
    /// Recent measurements, for the dashboard.
    pub(crate) recent: Mutex<TimeSeries>,
}

struct FinishedMeter {
    count: Counter,
    seconds: Histogram,
}

/// Metric handles for one kind of work.
pub(crate) struct KindMeter {
    ready: Gauge,
    limited: Gauge,
    oldest: Gauge,
    leases: Gauge,
    /// Work items that were sent to a worker.
    pub(crate) sent: Counter,
    /// Time in seconds from when an item became ready until it was sent.
    pub(crate) wait: Histogram,
    /// Work items that a worker has abandoned.
    pub(crate) abandoned: Counter,
    /// Work items whose lease has expired.
    pub(crate) expired: Counter,
    /// Results of workers that were committed.
    pub(crate) actions: Counter,
    /// Results of workers that were ignored.
    pub(crate) ignored: Counter,
}

impl HubMeter {
    fn new(hub: &str) -> HubMeter {
        let hub: Arc<str> = hub.into();
        let ended = |status: &'static str| FinishedMeter {
            count: counter!(names::INSTANCES_FINISHED, "hub" => hub.clone(), "status" => status),
            seconds: histogram!(names::INSTANCE_SECONDS, "hub" => hub.clone(), "status" => status),
        };
        let returned = |kind, reason: &'static str| {
            let hub = hub.clone();
            counter!(names::WORK_ITEMS_RETURNED, "hub" => hub, "kind" => kind, "reason" => reason)
        };
        let omitted = |reason: &'static str| {
            let hub = hub.clone();
            counter!(names::SCHEDULE_RUNS_OMITTED, "hub" => hub, "reason" => reason)
        };
        let of_kind = |kind: &'static str| KindMeter {
            ready: gauge!(names::READY_ITEMS, "hub" => hub.clone(), "kind" => kind),
            limited: gauge!(names::LIMITED_ITEMS, "hub" => hub.clone(), "kind" => kind),
            oldest: gauge!(names::OLDEST_READY, "hub" => hub.clone(), "kind" => kind),
            leases: gauge!(names::LEASES, "hub" => hub.clone(), "kind" => kind),
            sent: counter!(names::WORK_ITEMS_SENT, "hub" => hub.clone(), "kind" => kind),
            wait: histogram!(names::WORK_ITEM_WAIT, "hub" => hub.clone(), "kind" => kind),
            abandoned: returned(kind, "abandoned"),
            expired: returned(kind, "lease_ended"),
            actions: counter!(names::ACTIONS, "hub" => hub.clone(), "kind" => kind),
            ignored: counter!(names::ANSWERS_IGNORED, "hub" => hub.clone(), "kind" => kind),
        };
        HubMeter {
            name: hub.clone(),
            started: counter!(names::INSTANCES_STARTED, "hub" => hub.clone()),
            removed: counter!(names::INSTANCES_REMOVED, "hub" => hub.clone()),
            expired_entities: counter!(names::ENTITIES_EXPIRED, "hub" => hub.clone()),
            failed_handlers: counter!(names::HANDLERS_FAILED, "hub" => hub.clone()),
            failed_signals: counter!(names::SIGNALS_FAILED, "hub" => hub.clone()),
            evicted_keys: ["answer", "start", "old"]
                .map(|kind| counter!(names::KEYS_EVICTED, "hub" => hub.clone(), "kind" => kind)),
            session_turns: counter!(names::SESSION_TURNS, "hub" => hub.clone()),
            dropped_actions: counter!(names::ACTIONS_DROPPED, "hub" => hub.clone()),
            timeouts: counter!(names::ACTIVITY_TIMEOUTS, "hub" => hub.clone()),
            silent_streams: gauge!(names::SILENT_WORKERS, "hub" => hub.clone()),
            harmful: Mutex::default(),
            overdue: gauge!(names::OVERDUE_ACTIVITIES, "hub" => hub.clone()),
            dropped_activities: counter!(names::ACTIVITIES_DROPPED, "hub" => hub.clone()),
            longest_compensation: gauge!(names::LONGEST_COMPENSATION, "hub" => hub.clone()),
            longest_retry: gauge!(names::LONGEST_RETRY, "hub" => hub.clone()),
            held: gauge!(names::HELD_ORCHESTRATIONS, "hub" => hub.clone()),
            held_by_error: Mutex::default(),
            skipped_runs: omitted("skipped"),
            missed_runs: omitted("missed"),
            schedules_with_gaps: gauge!(names::SCHEDULES_WITH_GAPS, "hub" => hub.clone()),
            completed: ended("completed"),
            failed: ended("failed"),
            terminated: ended("terminated"),
            streams: gauge!(names::WORKER_STREAMS, "hub" => hub.clone()),
            kinds: KINDS.map(of_kind),
            recent: Mutex::default(),
        }
    }

    /// Counts an instance that has ended. `nanos` is the time since its creation in nanoseconds.
    pub(crate) fn record_end(&self, status: OrchestrationStatus, nanos: i64, now: i64) {
        let (ended, outcome) = match status {
            OrchestrationStatus::Completed => (&self.completed, 0),
            OrchestrationStatus::Failed => (&self.failed, 1),
            _ => (&self.terminated, 2),
        };
        self.recent.lock().record_end(now, outcome, nanos);
        ended.count.increment(1);
        ended.seconds.record(seconds(nanos));
    }

    fn set_harmful(&self, groups: &[HarmfulItems]) {
        let (mut gauges, mut counts) = (self.harmful.lock(), BTreeMap::<_, u64>::new());
        // The empty group creates a series, so that a query finds the metric before the first incident.
        let empty = HarmfulItems { name: OTHER_NAMES.to_owned(), ..Default::default() };
        for group in [&empty].into_iter().chain(groups) {
            let reason = match group.isolation() {
                Isolation::TooManyCopies => "hangs",
                Isolation::Returned => "given_back",
                _ => "ends_worker",
            };
            let mut labels = (excerpt(&group.name).to_owned(), reason);
            if gauges.len() > HARMFUL_NAMES && !gauges.contains_key(&labels) {
                labels.0 = OTHER_NAMES.to_owned();
            }
            gauges.entry(labels.clone()).or_insert_with(|| {
                gauge!(names::HARMFUL_ITEMS, "hub" => self.name.clone(), "name" => labels.0.clone(), "reason" => reason)
            });
            *counts.entry(labels).or_default() += group.count;
        }
        for (labels, gauge) in &*gauges {
            gauge.set(counts.get(labels).map_or(0.0, |count| *count as f64));
        }
    }

    /// The series add up to `total`, because the one for other names also has the orchestrations that no group lists.
    fn set_held(&self, total: u64, groups: &[HoldGroup]) {
        let (mut gauges, mut counts) = (self.held_by_error.lock(), BTreeMap::<_, u64>::new());
        let others = [OTHER_NAMES; 2].map(str::to_owned);
        let unlisted = total.saturating_sub(groups.iter().map(|it| it.count).sum());
        let listed = groups.iter().map(|it| ([it.name.clone(), it.error_type.clone()], it.count));
        for (mut labels, count) in [(others.clone(), unlisted)].into_iter().chain(listed) {
            if gauges.len() > HELD_GROUPS && !gauges.contains_key(&labels) {
                labels.clone_from(&others);
            }
            let (hub, [name, error]) = (self.name.clone(), labels.clone());
            let new =
                || gauge!(names::HELD_BY_ERROR, "hub" => hub, "name" => name, "error" => error);
            gauges.entry(labels.clone()).or_insert_with(new);
            *counts.entry(labels).or_default() += count;
        }
        for (labels, gauge) in &*gauges {
            gauge.set(counts.get(labels).map_or(0.0, |count| *count as f64));
        }
        self.held.set(total as f64);
    }

    /// Sets the gauges. `now` is the current time in nanoseconds since the Unix epoch.
    fn set(&self, load: &HubLoad, now: i64) {
        self.streams.set(load.streams as f64);
        self.silent_streams.set(load.silent_streams as f64);
        self.set_harmful(&load.harmful);
        self.overdue.set(load.overdue as f64);
        self.longest_compensation.set(seconds(load.longest_compensation));
        self.longest_retry.set(seconds(load.longest_retry));
        self.set_held(load.held, &load.hold_groups);
        self.schedules_with_gaps.set(load.schedules_with_gaps as f64);
        for (kind, meter) in self.kinds.iter().enumerate() {
            let (ready, leased) = load.items[kind];
            meter.ready.set(ready as f64);
            meter.limited.set(load.limited[kind] as f64);
            meter.leases.set(leased as f64);
            let waiting = load.oldest[kind].map_or(0, |since| now.saturating_sub(since));
            meter.oldest.set(seconds(waiting));
        }
    }
}

/// Metric handles of all task hubs.
#[derive(Default)]
pub struct HubMetrics {
    name_of: OnceLock<HubNameLookup>,
    series: RwLock<MeterTable>,
    pub(crate) names: Mutex<NameTables>,
    pub(crate) gaps: ScheduleGaps,
}

type HubNameLookup = Box<dyn Fn(HubId) -> Option<String> + Send + Sync>;

#[derive(Default)]
struct MeterTable {
    by_hub: HashMap<HubId, Arc<HubMeter>>,
    other: Option<Arc<HubMeter>>,
}

impl HubMetrics {
    /// Sets the function that finds the name of a task hub. The function returns `None` if this node does not know the
    /// name.
    pub fn set_name_lookup(
        &self,
        name_of: impl Fn(HubId) -> Option<String> + Send + Sync + 'static,
    ) {
        let _ = self.name_of.set(Box::new(name_of));
    }

    /// Returns the metric handles of a task hub. Creates them at the first call.
    pub(crate) fn for_hub(&self, hub: HubId) -> Arc<HubMeter> {
        {
            let series = self.series.read();
            if let Some(meter) = series.by_hub.get(&hub) {
                return meter.clone();
            }
            // Beyond `NAMED_HUBS`, task hubs share one time series and need no name. Skip the slow name lookup, because
            // this function runs for every work item.
            if let (Some(other), true) = (&series.other, series.by_hub.len() >= NAMED_HUBS) {
                return other.clone();
            }
        }
        // The lookup reads rows, so it must run before the lock is taken.
        let name = self.name_of.get().and_then(|name_of| name_of(hub));
        let series = &mut *self.series.write();
        let has_capacity = series.by_hub.len() < NAMED_HUBS;
        match (series.by_hub.get(&hub), name) {
            (Some(meter), _) => meter.clone(),
            (None, Some(name)) if has_capacity => {
                let meter = Arc::new(HubMeter::new(&name));
                series.by_hub.insert(hub, meter.clone());
                meter
            }
            // The task hub uses the shared series if there are too many task hubs, or while this node does not know its
            // name.
            _ => series.other.get_or_insert_with(|| Arc::new(HubMeter::new(OTHER_HUBS))).clone(),
        }
    }

    pub(crate) fn record_runs(&self, runs: &EndedRuns, now: i64) {
        let meter = self.for_hub(runs.at.hub);
        self.names.lock().record(runs, now, &meter.name);
    }

    /// Counts a continue-as-new as a success. Otherwise all runs that an endless orchestration ends would be failures.
    pub(crate) fn record_continuation(&self, at: InstanceKey, name: String, now: i64) {
        self.for_hub(at.hub).recent.lock().record_continuation(now);
        let kind = RunKind::Orchestration;
        self.record_runs(
            &EndedRuns { at, kind, name, count: 1, nanos: None, errors: Vec::new() },
            now,
        );
    }

    /// Returns recent measurements of a task hub. A task hub that shares its metrics with others has none.
    pub(crate) fn samples(&self, hub: HubId, period: i64, from: i64) -> Vec<Sample> {
        let meter = self.series.read().by_hub.get(&hub).cloned();
        meter.map_or_else(Vec::new, |meter| meter.recent.lock().samples(period, from))
    }

    /// Name of a task hub for log messages, or `#` and the number of the task hub if this node does not know the name.
    /// Do not call this function for every work item, because it may read rows.
    pub(crate) fn hub_name(&self, hub: HubId) -> Arc<str> {
        if let Some(meter) = self.series.read().by_hub.get(&hub) {
            return meter.name.clone();
        }
        let name = self.name_of.get().and_then(|name_of| name_of(hub));
        name.unwrap_or_else(|| format!("#{hub}")).into()
    }

    /// Removes the metric handles of a deleted task hub. Then another task hub can have its own time series.
    pub(crate) fn forget(&self, hub: HubId) {
        self.names.lock().forget(hub);
        if let Some(meter) = self.series.write().by_hub.remove(&hub) {
            meter.set(&HubLoad::default(), 0);
        }
    }

    /// Sets the gauges of all task hubs. `now` is the current time in nanoseconds since the Unix epoch.
    pub(crate) fn update_gauges(&self, loads: &[(HubId, HubLoad)], now: i64) {
        // Create missing metric handles. Otherwise a task hub would have no gauges until one of its counters is used.
        loads
            .iter()
            .filter(|(_, load)| load.has_any())
            .for_each(|(hub, _)| drop(self.for_hub(*hub)));
        let series = self.series.read();
        let mut other = HubLoad::default();
        for (hub, load) in loads {
            match series.by_hub.get(hub) {
                Some(meter) => meter.set(load, now),
                None => other.add(load),
            }
        }
        if let Some(meter) = &series.other {
            meter.set(&other, now);
        }
    }
}

/// Converts a duration from nanoseconds to seconds. Returns 0 for a negative duration, which can occur if the clock was
/// set back.
pub(crate) fn seconds(nanos: i64) -> f64 {
    duration(nanos).as_secs_f64()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    /// The lookup of a name reads rows. It must run once for each task hub with its own series, not for every work
    /// item.
    #[test]
    fn each_hub_name_is_looked_up_once() {
        let meters = HubMetrics::default();
        let lookups = Arc::new(AtomicUsize::new(0));
        let counter = lookups.clone();
        let name_of = move |hub: u32| {
            counter.fetch_add(1, Ordering::Relaxed);
            Some(format!("hub{hub}"))
        };
        assert!(meters.name_of.set(Box::new(name_of)).is_ok());
        let hubs = NAMED_HUBS as u32;
        for _ in 0..3 {
            (0..hubs + 5).for_each(|hub| drop(meters.for_hub(hub)));
        }
        // Each task hub with its own time series needs one lookup. The first task hub above the limit needs one too.
        // All later task hubs use the shared series without a lookup.
        assert_eq!(lookups.load(Ordering::Relaxed), NAMED_HUBS + 1);
        assert!(Arc::ptr_eq(&meters.for_hub(hubs), &meters.for_hub(hubs + 1)));
        assert_eq!(&*meters.hub_name(3), "hub3");
        assert_eq!(
            lookups.load(Ordering::Relaxed),
            NAMED_HUBS + 1,
            "the first lookup of hub3 was enough"
        );
        assert_eq!(meters.hub_name(hubs + 1), format!("hub{}", hubs + 1).into());

        meters.forget(7);
        assert!(
            !Arc::ptr_eq(&meters.for_hub(hubs), &meters.for_hub(hubs + 1)),
            "the first hub above the limit now has its own series"
        );
        assert_eq!(lookups.load(Ordering::Relaxed), NAMED_HUBS + 3);
    }

    /// The times come from stored records, so the difference to the current time can overflow.
    #[test]
    fn an_item_from_the_distant_past_has_the_largest_age() {
        let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
        let oldest = [Some(i64::MIN); WorkKind::COUNT];
        let load = HubLoad { oldest, streams: 1, ..HubLoad::default() };
        metrics::with_local_recorder(&recorder, || HubMeter::new("orders").set(&load, 1));
        let page = recorder.handle().render();
        let series = r#"durahub_oldest_ready_item_seconds{hub="orders",kind="turn"} 9223372036."#;
        assert!(page.contains(series), "{page}");
    }
}
