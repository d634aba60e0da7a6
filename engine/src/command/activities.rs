//! The commands for open activities.

use durahub_proto::{Text, wire};

/// Stores the result of an activity, unless the activity already has a result.
#[derive(Clone, PartialEq, prost::Message)]
pub struct CompleteActivity {
    /// The activity.
    #[prost(message, required, tag = "1")]
    pub task: TaskId,
    /// Result of the activity. An unset result differs from an empty one (R3.59).
    #[prost(message, optional, tag = "2")]
    pub result: Option<Text>,
    /// Failure details. They are set only if the activity failed.
    #[prost(message, optional, tag = "3")]
    pub failure: Option<wire::TaskFailureDetails>,
    /// Time for which the worker had the activity, in microseconds. Unset if another leader sent the activity.
    #[prost(uint64, optional, tag = "4")]
    pub run_micros: Option<u64>,
    /// Time of the result's event, in nanoseconds since the Unix epoch, if a speculative turn already contains the event.
    /// Otherwise the event gets the time of the command.
    #[prost(int64, optional, tag = "5")]
    pub time: Option<i64>,
    /// Set if a rule retries this failure: for how long after the first failure, in nanoseconds. A rule exists only when all
    /// nodes know this field.
    #[prost(int64, optional, tag = "6")]
    pub retry_for: Option<i64>,
    /// Id of the action that has scheduled the activity. With it, an orchestration that has stopped meanwhile keeps the result.
    #[prost(int32, optional, tag = "7")]
    pub task_id: Option<i32>,
}

/// Records how often an activity was sent to a worker that returned no result. Changes nothing once the activity has a
/// result. A leader proposes this command only if `limits.max_deliveries` is set.
#[derive(Clone, Eq, PartialEq, prost::Message)]
pub struct RecordLostDelivery {
    /// The activity.
    #[prost(message, required, tag = "1")]
    pub task: TaskId,
    /// Total number of lost deliveries. It is a total, not an increment, so that the command is idempotent.
    #[prost(uint32, tag = "2")]
    pub lost_deliveries: u32,
}

/// Identifies a scheduled activity.
#[derive(Clone, Eq, PartialEq, prost::Message)]
pub struct TaskId {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
    /// Id of the instance that scheduled the activity.
    #[prost(string, tag = "2")]
    pub instance: String,
    /// Generation of the instance that scheduled the activity.
    #[prost(uint64, tag = "3")]
    pub generation: u64,
    /// Number of the activity within its generation.
    #[prost(uint64, tag = "4")]
    pub number: u64,
}

/// Begins the next attempts of retried activities now. Skips those that are not in a backoff.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct EndBackoffs {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
    /// Activities of this task hub.
    #[prost(message, repeated, tag = "2")]
    pub tasks: Vec<TaskId>,
}

/// Gives an orchestration the last failure of an activity whose retries have ended, instead of a further attempt.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct WithdrawAttempt {
    /// The attempt that the leader will not send.
    #[prost(message, required, tag = "1")]
    pub task: TaskId,
}
