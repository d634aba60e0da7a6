//! The commands for jobs.

use crate::state::{JobRecord, JobSpec, JobState, ListCursor, SkippedInstance};

/// Stores a new job in the metadata group.
#[derive(Clone, PartialEq, prost::Message)]
pub struct CreateJob {
    /// Name of the task hub.
    #[prost(string, tag = "1")]
    pub hub_name: String,
    /// The job. The engine sets its number and its times.
    #[prost(message, required, tag = "2")]
    pub job: JobRecord,
}

/// Pauses, resumes or ends a job.
#[derive(Clone, Copy, Eq, PartialEq, prost::Message)]
pub struct SetJobState {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
    /// Number of the job.
    #[prost(uint32, tag = "2")]
    pub number: u32,
    /// The new state.
    #[prost(enumeration = "JobState", tag = "3")]
    pub state: i32,
}

/// Applies the action of a job to one slice of its list. The reply says whether the partition has finished the job.
#[derive(Clone, PartialEq, prost::Message)]
pub struct AdvanceJob {
    /// Number of the job.
    #[prost(uint32, tag = "1")]
    pub number: u32,
    /// The action and the filter. Partitions do not store them.
    #[prost(message, required, tag = "2")]
    pub spec: JobSpec,
    /// The slice begins after this cursor. The command changes nothing if the job has another cursor.
    #[prost(message, optional, tag = "3")]
    pub after: Option<ListCursor>,
    /// The orchestrations of the slice, in the order of the list. The engine checks the filter again.
    #[prost(message, repeated, tag = "4")]
    pub targets: Vec<ListCursor>,
    /// The next slice begins after this cursor. Unset for the last slice.
    #[prost(message, optional, tag = "5")]
    pub reached: Option<ListCursor>,
    /// Ids of the targets that a recursive purge must skip.
    #[prost(string, repeated, tag = "6")]
    pub with_active_descendants: Vec<String>,
    /// Maximum length of a new instance id, in characters.
    #[prost(uint32, tag = "7")]
    pub id_length: u32,
    /// Whether a rewind or a reset works like [`Repair`](super::Repair).
    #[prost(bool, tag = "8")]
    pub repairs: bool,
    /// Targets whose rewind or reset is not safe. Only the sender can check their descendants.
    #[prost(message, repeated, tag = "9")]
    pub refused: Vec<SkippedInstance>,
    /// Whether each changed orchestration stores the number of the job.
    #[prost(bool, tag = "10")]
    pub marks_instances: bool,
    /// For a job that repairs families: number of the orchestrations that the sender has changed for this slice.
    #[prost(uint32, tag = "11")]
    pub repaired: u32,
}
