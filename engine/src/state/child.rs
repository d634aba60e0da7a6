//! Stored records of the children of an orchestration.
//!
//! The parent's partition stores a child record from the turn that starts the child until the parent's generation is
//! deleted. The record remains after the end of the child, because a recursive termination or purge must also reach the
//! children of ended children (R2.51, R2.89).
//!
//! The instance id of the child may later belong to another orchestration.
//! [`InstanceRecord::is_child`](super::InstanceRecord::is_child) detects this.

use durahub_proto::wire::TaskFailureDetails;

use super::message::{ChildRef, RewindMessage};
use super::{ActionKey, HandlerRef, InstanceKey};
use crate::command::RepairPlan;
use crate::report::Report;

/// A child that a generation of an orchestration has started.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ChildRecord {
    /// Format version of this record.
    #[prost(uint32, tag = "1")]
    pub(crate) format: u32,
    /// Instance id of the child. Parent and child are in the same task hub.
    #[prost(string, tag = "2")]
    pub(crate) instance: String,
    /// Id that the worker gave to the action. Several actions of an instance can have the same id (R4.19).
    #[prost(int32, tag = "3")]
    pub(crate) task_id: i32,
    /// Whether the parent has received the result of the child. There is only one result (invariant S9).
    #[prost(bool, tag = "4")]
    pub(crate) has_result: bool,
    /// The reference that the child still holds, if it no longer matches the key of this record. This happens when a
    /// rewind of the parent moves the record to a new key without notifying the child.
    #[prost(message, optional, tag = "5")]
    pub(crate) previous_link: Option<ChildRef>,
    /// The message that the child receives after the first turn of its repaired parent.
    #[prost(message, optional, boxed, tag = "6")]
    pub(crate) deferred: Option<Box<RewindMessage>>,
    /// Set if the child has not completed, in a task hub with rules for handlers.
    #[prost(message, optional, boxed, tag = "7")]
    pub(crate) report: Option<Box<Report>>,
    /// The failure that the parent's code gets when the compensation of the child has finished. `has_result` is already true.
    #[prost(message, optional, boxed, tag = "8")]
    pub(crate) delayed_failure: Option<Box<TaskFailureDetails>>,
    /// Set if an operator has asked that the child starts over after its compensation. The parent's code then gets no failure.
    #[prost(message, optional, boxed, tag = "9")]
    pub(crate) start_over: Option<Box<RepairPlan>>,
}

impl ChildRecord {
    /// Returns the reference that the child stores. `item` is the current key of this record.
    pub(crate) fn link(&self, item: &ActionKey) -> ChildRef {
        self.previous_link.unwrap_or_else(|| ChildRef::of(item))
    }

    /// The handler of the child, as the parent has last heard of it.
    pub(crate) fn handler(&self) -> Option<&HandlerRef> {
        self.report.as_ref()?.handler.as_ref()
    }

    pub(crate) fn has_running_handler(&self) -> bool {
        self.handler().is_some_and(HandlerRef::is_running)
    }

    /// Whether the code of the parent has yet to get the end of the child.
    pub(crate) fn is_open(&self) -> bool {
        !self.has_result || self.delayed_failure.is_some()
    }
}

/// State of the index of children by parent.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct ChildIndex {
    /// The last instance that the scan of existing instances has visited. Unset after the end of the scan.
    #[prost(message, optional, tag = "1")]
    pub(crate) through: Option<InstanceKey>,
    /// Number of partitions in the cluster. Each of them can have children of an orchestration.
    #[prost(uint32, tag = "2")]
    pub(crate) partitions: u32,
}

/// Counts the children that have outlasted a continue-as-new. The parent has no records of them, and so no reports.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct EarlierChildren {
    /// The first generation whose children are counted.
    #[prost(uint64, tag = "1")]
    pub(crate) since: u64,
    /// Number of those that had no result at the last continue-as-new.
    #[prost(uint32, tag = "2")]
    pub(crate) carried: u32,
    /// Number of those that still have none.
    #[prost(uint32, tag = "3")]
    pub(crate) open: u32,
}
