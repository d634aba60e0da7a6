//! Stored records of schedules. The hash of a schedule's name selects its partition, as for an instance.

use durahub_proto::own::{self, InstanceStatus};

use crate::time::timestamp;

/// Maximum number of runs of a schedule that wait for the previous run.
pub const WAITING_RUNS_MAX: usize = 1000;

/// Record of a schedule. All times are in nanoseconds since the Unix epoch.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ScheduleRecord {
    /// Sequence number of the command that has created the schedule. A later schedule with the same name has another id.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// Sequence number of the last change by a user, or of the last correction after a wrong clock.
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    /// The settings.
    #[prost(message, required, tag = "3")]
    pub spec: own::ScheduleSpec,
    /// Whether a user has paused the schedule.
    #[prost(bool, tag = "4")]
    pub is_paused: bool,
    /// Time of the creation.
    #[prost(int64, tag = "5")]
    pub created: i64,
    /// The schedule is done with all planned times up to this one, except for `next`.
    #[prost(int64, tag = "6")]
    pub cursor: i64,
    /// The next planned time. Unset if there is none, or if the leader has yet to compute it.
    #[prost(int64, optional, tag = "7")]
    pub next: Option<i64>,
    /// Time at which the leader must advance the schedule: `next` plus jitter, or the time of a change.
    #[prost(int64, optional, tag = "8")]
    pub due: Option<i64>,
    /// Runs that wait for the previous run, oldest first.
    #[prost(message, repeated, tag = "9")]
    pub waiting: Vec<PlannedRun>,
    /// The last runs and the oldest active run, oldest first.
    #[prost(message, repeated, tag = "10")]
    pub runs: Vec<own::ScheduleRun>,
    /// Number of the last run.
    #[prost(uint64, tag = "11")]
    pub last_run: u64,
    /// Numbers of planned times without a run.
    #[prost(message, required, tag = "12")]
    pub omitted: own::OmittedRuns,
    /// The planned times without a run since the last start of a run.
    #[prost(message, optional, tag = "13")]
    pub gap: Option<own::ScheduleGap>,
    /// The last gap that was long enough to tell people. While it is open, it equals `gap`.
    #[prost(message, optional, tag = "14")]
    pub long_gap: Option<own::ScheduleGap>,
}

impl ScheduleRecord {
    /// Returns the runs that have not ended, oldest first.
    pub(crate) fn active_runs(&self) -> impl Iterator<Item = &own::ScheduleRun> {
        self.runs.iter().filter(|run| run.status() == InstanceStatus::Running)
    }
}

/// A run that has not started.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct PlannedRun {
    /// The planned time, or the time of a trigger.
    #[prost(int64, tag = "1")]
    pub time: i64,
    /// Whether a user has triggered the run.
    #[prost(bool, tag = "2")]
    pub is_manual: bool,
}

impl PlannedRun {
    /// Returns the id of the run's orchestration, such as `nightly-2030-01-31T03:00:00Z`.
    pub fn instance_id(self, schedule: &str) -> String {
        let marker = if self.is_manual { "-manual" } else { "" };
        format!("{schedule}{marker}-{}", timestamp(self.time))
    }
}

/// Identifies a run of a schedule. The orchestration of the run stores this value.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct RunRef {
    /// Name of the schedule.
    #[prost(string, tag = "1")]
    pub(crate) schedule: String,
    /// [`ScheduleRecord::id`] of the schedule.
    #[prost(uint64, tag = "2")]
    pub(crate) schedule_id: u64,
    /// Number of the run.
    #[prost(uint64, tag = "3")]
    pub(crate) number: u64,
}
