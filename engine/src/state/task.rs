//! Stored records of activities without a result.

use std::collections::BTreeMap;

use durahub_proto::{Text, wire};

use super::Retry;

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
    /// Time at which the activity was scheduled, or at which its backoff ends. In nanoseconds since the Unix epoch.
    #[prost(int64, tag = "10")]
    pub scheduled: i64,
    /// How often a worker received the activity and returned no result, because the worker was lost or its lease
    /// expired. The number is only counted if `limits.max_deliveries` is set.
    #[prost(uint32, tag = "70")]
    pub lost_deliveries: u32,
    /// Whether the orchestration is being cancelled. No worker gets the activity then, but a result still counts.
    #[prost(bool, tag = "71")]
    pub is_cancelled: bool,
    /// Whether `Unawaited::carried` counts the activity.
    #[prost(bool, tag = "72")]
    pub is_carried: bool,
    /// Set if an attempt has failed, and the server retries the activity.
    #[prost(message, optional, boxed, tag = "73")]
    pub retry: Option<Box<Retry>>,
}

impl TaskRecord {
    /// Number of the failed attempts that the server has kept from the code.
    pub(crate) fn failures(&self) -> u32 {
        self.retry.as_ref().map_or(0, |it| it.failures)
    }

    /// The value of `EventExtension::attempts` for the result of the current attempt.
    pub(crate) fn attempts(&self) -> u32 {
        self.retry.as_ref().map_or(0, |it| it.failures.saturating_add(1))
    }

    /// See [`Retry::has_ended`].
    pub(crate) fn has_ended_retries(&self) -> bool {
        self.retry.as_ref().is_some_and(|it| it.has_ended)
    }
}
