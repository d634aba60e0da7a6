//! The data of the charts: recent measurements of a task hub, added up over all nodes.

use durahub_proto::peer::{Sample, WorkersOf};
use durahub_runtime::dispatch::reporting::time_series::{
    CONTINUED, PERIODS, SAMPLES, add_sample, percentile,
};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::model::{HubView, SECOND, Time};

/// Time that a chart covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SeriesRange {
    Hour,
    Day,
}

impl SeriesRange {
    /// The filter for the instances that have ended in this time.
    pub fn ended_filter(self) -> &'static str {
        match self {
            SeriesRange::Hour => "ended:-1h",
            SeriesRange::Day => "ended:-24h",
        }
    }
}

/// Measurements in 60 periods of equal length. The nodes keep them in memory, for their first 200 active task hubs.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Series {
    pub period_seconds: i64,
    /// The last start of a node. Earlier periods lack the measurements of this node.
    pub complete_since: Time,
    /// The oldest period comes first.
    pub points: Vec<Point>,
    /// All periods together.
    #[serde(skip)]
    pub whole: Point,
}

/// Measurements of one period. Percentiles are up to 10 % wrong.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Point {
    pub start: Time,
    pub completed: u64,
    pub failed: u64,
    pub terminated: u64,
    #[serde(skip)]
    pub continued: u64,
    /// Time for which work items have waited for a worker.
    pub wait: Option<Percentiles>,
    /// Time from the creation to the end of the orchestrations that have ended.
    pub duration: Option<Percentiles>,
    /// Highest number of waiting turns. The nodes measure this number and the next three every ten seconds.
    pub waiting_orchestrators: u64,
    pub waiting_activities: u64,
    pub waiting_entities: u64,
    pub slots_used: u64,
}

/// The median and the 95th percentile of a duration.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema, Copy)]
#[serde(rename_all = "camelCase")]
pub struct Percentiles {
    pub p50_nanos: i64,
    pub p95_nanos: i64,
}

impl Percentiles {
    pub(crate) fn of(histogram: &[u64]) -> Option<Percentiles> {
        Some(Percentiles {
            p50_nanos: percentile(histogram, 50)?,
            p95_nanos: percentile(histogram, 95)?,
        })
    }
}

impl Point {
    pub fn ended(&self) -> u64 {
        self.completed + self.failed + self.terminated
    }

    pub(crate) fn sum<'a>(start: i64, samples: impl Iterator<Item = &'a Sample>) -> Point {
        let mut sum = Sample::default();
        samples.for_each(|sample| add_sample(&mut sum, sample));
        let at = |counts: &[u64], index: usize| counts.get(index).copied().unwrap_or(0);
        Point {
            start: Time(start),
            completed: at(&sum.ended, 0),
            failed: at(&sum.ended, 1),
            terminated: at(&sum.ended, 2),
            continued: at(&sum.ended, CONTINUED),
            wait: Percentiles::of(&sum.waits),
            duration: Percentiles::of(&sum.durations),
            waiting_orchestrators: at(&sum.waiting, 0),
            waiting_activities: at(&sum.waiting, 1),
            waiting_entities: at(&sum.waiting, 2),
            slots_used: sum.leased,
        }
    }
}

impl HubView {
    pub async fn series(&self, range: SeriesRange) -> Series {
        let period = PERIODS[range as usize];
        let from = (Time::now().0 / period + 1 - SAMPLES as i64) * period;
        let reports =
            self.api.0.dispatch.leaders().worker_reports(self.id, WorkersOf { period, from }).await;
        let reports = || reports.iter().filter_map(|(_, report)| report.as_ref());
        let samples = || reports().flat_map(|report| &report.samples);
        let starts = (0..SAMPLES as i64).map(|index| from + index * period);
        Series {
            period_seconds: period / SECOND,
            complete_since: Time(
                reports().filter_map(|it| Some(it.node.as_ref()?.started)).max().unwrap_or(0),
            ),
            points: starts
                .map(|start| Point::sum(start, samples().filter(|it| it.start == start)))
                .collect(),
            whole: Point::sum(from, samples()),
        }
    }
}
