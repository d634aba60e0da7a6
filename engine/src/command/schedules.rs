//! The commands for schedules. They contain planned times, because the engine knows no time zones.

use durahub_proto::own::{self, Overlap};

use crate::state::{InstanceKey, PlannedRun};

/// Creates a schedule, or replaces its settings.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PutSchedule {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
    /// The client's request.
    #[prost(message, required, tag = "2")]
    pub request: own::PutScheduleRequest,
}

/// Pauses or resumes a schedule.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PauseSchedule {
    /// Task hub and name of the schedule.
    #[prost(message, required, tag = "1")]
    pub at: InstanceKey,
    /// The new state.
    #[prost(bool, tag = "2")]
    pub is_paused: bool,
}

/// Deletes a schedule.
#[derive(Clone, PartialEq, prost::Message)]
pub struct DeleteSchedule {
    /// Task hub and name of the schedule.
    #[prost(message, required, tag = "1")]
    pub at: InstanceKey,
}

/// Handles the planned time of a due schedule, and stores the next one. The command changes nothing unless the schedule
/// still has `revision` and `planned`, so a repeated command starts no second run.
#[derive(Clone, PartialEq, prost::Message)]
pub struct AdvanceSchedule {
    /// Task hub and name of the schedule.
    #[prost(message, required, tag = "1")]
    pub(crate) at: InstanceKey,
    /// Revision of the settings from which the leader has computed the times.
    #[prost(uint64, tag = "2")]
    pub(crate) revision: u64,
    /// The stored next time. Unset after a change of the schedule.
    #[prost(int64, optional, tag = "3")]
    pub(crate) planned: Option<i64>,
    /// Number of planned times between `planned` and `next`. They are too old for a run.
    #[prost(uint32, tag = "4")]
    pub(crate) missed: u32,
    /// The new next time. Unset if the schedule has no further time.
    #[prost(int64, optional, tag = "5")]
    pub(crate) next: Option<i64>,
}

/// Adds the runs of a trigger or a backfill to a schedule.
#[derive(Clone, PartialEq, prost::Message)]
pub struct AddRuns {
    /// Task hub and name of the schedule.
    #[prost(message, required, tag = "1")]
    pub at: InstanceKey,
    /// The runs, oldest first.
    #[prost(message, repeated, tag = "2")]
    pub runs: Vec<PlannedRun>,
    /// Overrides the setting of the schedule for these runs.
    #[prost(enumeration = "Overlap", optional, tag = "3")]
    pub overlap: Option<i32>,
}

/// Lets a schedule continue at the time of the leader's clock, although it has passed this time.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ReplanSchedule {
    /// Task hub and name of the schedule.
    #[prost(message, required, tag = "1")]
    pub at: InstanceKey,
}
