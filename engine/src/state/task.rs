//! Stored records of activities without a result.

use std::collections::BTreeMap;

use durahub_proto::{Text, wire};

/// An activity that was scheduled and has no result yet.
#[derive(Clone, PartialEq, prost::Message)]
pub struct TaskRecord {
    /// Format version of this record.
    #[prost(uint32, tag = "1")]
    pub format: u32,
    /// Id that the worker gave to the action. Several actions of an instance can have the same id (R3.34).
    #[prost(int32, tag = "2")]
    pub task_id: i32,
    /// Name of the activity.
    #[prost(string, tag = "3")]
    pub name: String,
    /// Version of the activity. An unset version differs from an empty one.
    #[prost(message, optional, tag = "4")]
    pub version: Option<Text>,
    /// Input of the activity.
    #[prost(message, optional, tag = "5")]
    pub input: Option<Text>,
    /// Trace context of the action. If the action has none, the trace context of the orchestration (R6.3, R6.15).
    #[prost(message, optional, tag = "6")]
    pub trace: Option<wire::TraceContext>,
    /// Tags of the action.
    #[prost(btree_map = "string, string", tag = "7")]
    pub tags: BTreeMap<String, String>,
    /// Execution id of the generation that scheduled the activity.
    #[prost(string, tag = "8")]
    pub execution_id: String,
    /// Version by which workers can filter: the version of the action, or the version of the orchestration if the
    /// action has none (R3.13).
    #[prost(string, tag = "9")]
    pub filter_version: String,
    /// Time at which the activity was scheduled, in nanoseconds since the Unix epoch.
    #[prost(int64, tag = "10")]
    pub scheduled: i64,
    /// How often a worker received the activity and returned no result, because the worker was lost or its lease
    /// expired. The number is only counted if `limits.max_deliveries` is set.
    #[prost(uint32, tag = "70")]
    pub lost_deliveries: u32,
    /// Whether the orchestration is being cancelled. No worker gets the activity then, but a result still counts.
    #[doc(hidden)]
    #[prost(bool, tag = "71")]
    pub is_cancelled: bool,
    /// Whether `Unawaited::carried` counts the activity.
    #[doc(hidden)]
    #[prost(bool, tag = "72")]
    pub is_carried: bool,
}
