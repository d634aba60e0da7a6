//! The commands with which operators repair orchestrations.

use durahub_proto::{Text, wire};

use super::TurnId;
use crate::repair::StepRef;
use crate::state::InstanceRecord;

/// Rewinds a failed orchestration, or resets an orchestration to a step (contract section 4.10).
#[derive(Clone, PartialEq, prost::Message)]
pub struct Repair {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
    /// Id of the instance.
    #[prost(string, tag = "2")]
    pub instance: String,
    /// The step of a reset. Unset for a rewind.
    #[prost(message, optional, tag = "3")]
    pub step: Option<StepRef>,
    /// Reason that the history records.
    #[prost(message, optional, tag = "4")]
    pub reason: Option<Text>,
    /// The state for which the caller has checked the descendants. The engine rejects the command in another state.
    #[prost(message, required, tag = "5")]
    pub revision: Revision,
}

/// Identifies the history of an orchestration at one moment.
#[derive(Clone, Copy, Eq, PartialEq, prost::Message)]
pub struct Revision {
    /// Generation of the orchestration.
    #[prost(uint64, tag = "1")]
    pub generation: u64,
    /// Number of events in the history.
    #[prost(uint32, tag = "2")]
    pub history_events: u32,
}

impl Revision {
    /// Returns the current revision of an orchestration.
    pub fn of(record: &InstanceRecord) -> Revision {
        Revision { generation: record.generation, history_events: record.history_events }
    }
}

/// Changes one open activity or timer.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ControlStep {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
    /// Id of the instance.
    #[prost(string, tag = "2")]
    pub instance: String,
    /// The generation to which the number of the step refers.
    #[prost(uint64, tag = "3")]
    pub generation: u64,
    /// Number of the step, from 0.
    #[prost(uint32, tag = "4")]
    pub step: u32,
    /// The change.
    #[prost(enumeration = "StepControl", tag = "5")]
    pub control: i32,
    /// For [`StepControl::Complete`]: the result.
    #[prost(message, optional, tag = "6")]
    pub result: Option<Text>,
    /// For [`StepControl::Fail`]: the error.
    #[prost(message, optional, tag = "7")]
    pub failure: Option<wire::TaskFailureDetails>,
}

/// A change of one open step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum StepControl {
    /// Sends an activity again. The result of the earlier delivery no longer counts.
    Resend = 0,
    /// Gives an activity its result.
    Complete = 1,
    /// Fails an activity.
    Fail = 2,
    /// Fires a timer.
    Fire = 3,
}

/// Records that a worker cannot replay an orchestration. The turn is discarded, and its events stay in the inbox.
#[derive(Clone, PartialEq, prost::Message)]
pub struct HoldTurn {
    /// The turn that has failed.
    #[prost(message, required, tag = "1")]
    pub turn: TurnId,
    /// The worker's error.
    #[prost(message, required, tag = "2")]
    pub failure: wire::TaskFailureDetails,
}
