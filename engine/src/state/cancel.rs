//! The parts of an instance record for its cancel, its deadline and its handler.

use durahub_proto::wire::OrchestrationStatus;

use super::{InstanceRecord, is_terminal};

/// The tag of a handler and of its descendants. Its value is the id of the instance that has ended.
pub const HANDLER_TAG: &str = "durahub.handler-of";

/// The grace of a deadline, and of a cancel that names none. In nanoseconds.
pub const DEFAULT_GRACE: i64 = 300 * 1_000_000_000;

/// What a cancel passes on to all descendants.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct CancelRequest {
    /// Plain text.
    #[prost(string, optional, tag = "1")]
    pub reason: Option<String>,
    /// Whether a deadline is the cause.
    #[prost(bool, tag = "2")]
    pub is_deadline: bool,
    /// End of the grace, in nanoseconds since the Unix epoch.
    #[prost(int64, tag = "3")]
    pub until: i64,
    /// Whether the failure or the termination of an ancestor is the cause.
    #[prost(bool, tag = "4")]
    pub follows_failure: bool,
    /// Id of the highest ancestor whose handler will undo the steps. Empty if there is none.
    #[prost(string, tag = "5")]
    pub undone_with: String,
}

/// Travels with a cancel to the descendants, and returns when they have ended (`decide/endings/receipts.rs`).
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Receipt {
    /// Id of the orchestration that waits.
    #[prost(string, tag = "1")]
    pub(crate) instance: String,
    /// Its generation.
    #[prost(uint64, tag = "2")]
    pub(crate) generation: u64,
    /// A part of [`CancelRecord::open_receipts`].
    #[prost(fixed64, tag = "3")]
    pub(crate) share: u64,
    /// Whether the receiver is a child that [`CancelRecord::open_children`] counts.
    #[prost(bool, tag = "4")]
    pub(crate) is_for_open_child: bool,
    /// Whether a running descendant has kept the receipt until its end.
    #[prost(bool, tag = "5")]
    pub(crate) was_kept: bool,
}

impl CancelRequest {
    /// The field `cause` of a handler's input.
    pub fn cause(&self) -> &'static str {
        if self.is_deadline { "deadline" } else { "cancelled" }
    }
}

/// The cancel of an orchestration. It stays in the record after the end.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct CancelRecord {
    /// The first request, with the shortest grace of all requests.
    #[prost(message, required, tag = "1")]
    pub request: CancelRequest,
    /// Time of the first request, in nanoseconds since the Unix epoch.
    #[prost(int64, tag = "2")]
    pub since: i64,
    /// Number of children without a result.
    #[prost(uint32, tag = "3")]
    pub open_children: u32,
    /// Number of children whose handlers run.
    #[prost(uint32, tag = "4")]
    pub open_handlers: u32,
    /// Number of entity calls without a result.
    #[prost(uint32, tag = "5")]
    pub open_calls: u32,
    /// Set after the grace. The children have the same grace, so their results may take until this time.
    #[prost(int64, optional, tag = "6")]
    pub children_until: Option<i64>,
    /// Task ids of the activities that no worker has received.
    #[prost(int32, repeated, tag = "7")]
    pub unsent: Vec<i32>,
    /// The XOR of the shares of all receipts that have not returned. 0 if there are none.
    #[prost(fixed64, tag = "8")]
    pub open_receipts: u64,
    /// Number of the descendants that were running, and that have sent no report to this orchestration.
    #[prost(uint32, tag = "9")]
    pub unreported: u32,
    /// Set after `children_until` if the children may be undone, which takes any time.
    #[prost(bool, tag = "10")]
    pub has_no_time_limit: bool,
}

/// The period that an orchestration may take. Both times are in nanoseconds since the Unix epoch.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Deadline {
    /// The planned start, the last repair, or the first run after a restore.
    #[prost(int64, tag = "1")]
    pub since: i64,
    /// The end of the period.
    #[prost(int64, tag = "2")]
    pub due: i64,
}

/// The handler that the end of an orchestration has started.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct HandlerRef {
    /// Instance id of the handler.
    #[prost(string, tag = "1")]
    pub instance: String,
    /// `Running` until the handler reports its end.
    #[prost(enumeration = "OrchestrationStatus", tag = "2")]
    pub status: i32,
    /// Whether the rule has said that the handler undoes.
    #[prost(bool, tag = "3")]
    pub undoes: bool,
    /// Whether a run of the handler that has ended has begun a step with a side effect.
    #[prost(bool, tag = "4")]
    pub has_begun_step: bool,
    /// See [`InstanceRecord::is_waived`].
    #[prost(bool, tag = "5")]
    pub is_waived: bool,
}

impl HandlerRef {
    pub(crate) fn is_running(&self) -> bool {
        !is_terminal(self.status())
    }

    /// A compensation is due until it has completed, or is waived.
    pub fn is_due(&self) -> bool {
        self.undoes && self.status() != OrchestrationStatus::Completed && !self.is_waived
    }
}

impl InstanceRecord {
    pub(crate) fn has_running_handler(&self) -> bool {
        self.handler().is_some_and(HandlerRef::is_running)
    }
}
