//! Reads schedules.

use std::ops::ControlFlow;

use durahub_proto::own;

use crate::state::tables::{DUE_SCHEDULES, SCHEDULES};
use crate::state::{InstanceKey, ScheduleRecord};
use crate::view::{View, continue_if};

const SHOWN_RUNS: usize = 10;

/// Returns the time at which the next schedule of the partition is due, in nanoseconds since the Unix epoch.
pub fn next_schedule_due(view: &dyn View) -> Option<i64> {
    DUE_SCHEDULES.with(()).first_key(view).map(|(due, _)| due)
}

/// Returns at most `count` schedules that are due at the time `now`.
pub fn due_schedules(
    view: &dyn View,
    now: i64,
    count: usize,
) -> Vec<(InstanceKey, ScheduleRecord)> {
    let due = DUE_SCHEDULES.with(()).through(now).limit(count).keys(view).into_iter();
    due.filter_map(|(_, at)| Some((at.clone(), SCHEDULES.get(view, at)?))).collect()
}

/// Returns at most `count` schedules of all task hubs, in the order of their keys.
pub fn schedules_after(
    view: &dyn View,
    after: Option<InstanceKey>,
    count: usize,
) -> Vec<(InstanceKey, ScheduleRecord)> {
    SCHEDULES.with(()).after(after).limit(count).rows(view)
}

/// Requests one schedule, or a part of the list of schedules. Each schedule of the response has at most one next time,
/// and its last long gap, however old.
#[derive(Clone, PartialEq, prost::Message)]
pub struct GetSchedules {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
    /// Name of the one schedule, or the name after which the list continues.
    #[prost(string, tag = "2")]
    pub name: String,
    /// Maximum number of schedules in the list. Unset for one schedule.
    #[prost(uint32, optional, tag = "3")]
    pub limit: Option<u32>,
}

impl GetSchedules {
    pub(super) fn answer(&self, view: &dyn View) -> own::ListSchedulesResponse {
        let (at, mut schedules) = (InstanceKey::new(self.hub, &self.name), Vec::new());
        let mut add = |at: InstanceKey, mut record: ScheduleRecord| -> ControlFlow<()> {
            let wait = wait_of(&record);
            if self.limit.is_some() {
                (record.spec.input, record.spec.tags) = Default::default();
                record.runs = Vec::from_iter(record.runs.pop());
            }
            schedules.push(own::Schedule { wait, ..describe(at.instance, record) });
            continue_if(Some(schedules.len() as u32) < self.limit)
        };
        match self.limit {
            None => drop(SCHEDULES.get(view, &at).map(|record| add(at, record))),
            Some(_) => SCHEDULES.with(self.hub).after(Some(at)).visit(view, add),
        }
        own::ListSchedulesResponse { schedules }
    }
}

fn describe(name: String, record: ScheduleRecord) -> own::Schedule {
    own::Schedule {
        name,
        spec: Some(record.spec),
        is_paused: record.is_paused,
        revision: record.revision,
        created: record.created,
        next_times: Vec::from_iter(record.next),
        runs: record.runs.into_iter().rev().take(SHOWN_RUNS).collect(),
        waiting: record.waiting.len() as u32,
        omitted: Some(record.omitted),
        gap: record.long_gap,
        wait: None,
    }
}

/// Describes the waiting runs. They have waited since the first of them was planned, or since the queue has last moved.
fn wait_of(record: &ScheduleRecord) -> Option<own::ScheduleGap> {
    let (first, previous) = (record.waiting.first()?, record.active_runs().next()?);
    let since = first.time.max(record.runs.last()?.started);
    Some(own::ScheduleGap {
        waiting: record.waiting.len() as u64,
        since,
        last: since,
        is_open: true,
        blocking_instance_id: previous.instance_id.clone(),
        ..Default::default()
    })
}
