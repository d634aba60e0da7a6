//! The commands with which operators repair orchestrations.

use durahub_proto::{Text, wire};

use super::TurnId;
use crate::repair::StepRef;
use crate::state::{InstanceKey, InstanceRecord};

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
    /// Unset until all nodes know the options. The repair then works as in older versions.
    #[prost(message, optional, tag = "6")]
    pub options: Option<RepairOptions>,
    /// For a rewind: a failed activity that gets this result instead of a further run.
    #[prost(message, optional, tag = "7")]
    pub completes: Option<StepResult>,
}

/// Repairs an orchestration and some of its descendants, as [`Family::plan`](crate::repair::Family::plan) has chosen.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RepairFamily {
    /// The orchestration. No parent delays its failure.
    #[prost(message, required, tag = "1")]
    pub at: InstanceKey,
    /// What happens to it and its descendants.
    #[prost(message, required, tag = "2")]
    pub plan: RepairPlan,
    /// The options for each orchestration that continues.
    #[prost(message, required, tag = "3")]
    pub options: RepairOptions,
    /// Reason that the histories record.
    #[prost(message, optional, tag = "4")]
    pub reason: Option<Text>,
}

/// What a repair does to one orchestration. Its parent passes it on in a message.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct RepairPlan {
    /// The way in which it goes on.
    #[prost(enumeration = "RepairWay", tag = "1")]
    pub(crate) way: i32,
    /// The generation that the sender has examined. Any other one stays as it is.
    #[prost(uint64, tag = "2")]
    pub(crate) generation: u64,
    /// The children whose failures it takes back. All others give their failures again, or it keeps them.
    #[prost(message, repeated, tag = "3")]
    pub(crate) children: Vec<PlannedChild>,
    /// The new value of [`InstanceRecord::last_repair`].
    #[prost(int64, tag = "4")]
    pub(crate) time: i64,
    /// Number of the job that makes the repair, or 0.
    #[prost(uint32, tag = "5")]
    pub(crate) job: u32,
    /// Whether the operator has asked that a handler starts over, even if that repeats a completed step.
    #[prost(bool, tag = "6")]
    pub(crate) is_requested: bool,
}

/// A child in the plan of its parent.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct PlannedChild {
    /// Number of the parent's record for the step that gets the new result.
    #[prost(uint64, tag = "1")]
    pub(crate) number: u64,
    /// What happens to the child.
    #[prost(message, required, tag = "2")]
    pub(crate) plan: RepairPlan,
}

/// The way in which an orchestration goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum RepairWay {
    /// It stays as it is, and gives its parent the result that it has or will have.
    Report = 0,
    /// It has failed, and continues as in a rewind.
    Continue = 1,
    /// It has ended, and gets a new first turn.
    StartOver = 2,
    /// It runs, and waits for its failed children again.
    TakeBack = 3,
    /// It runs, and waits for the compensations of these children. Each then follows its plan, instead of giving its failure.
    AwaitStartOver = 4,
}

/// The options of a rewind or a reset. They also apply to the descendants that the repair rewinds.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct RepairOptions {
    /// A rewind repeats the last failed steps even if the orchestrator has ended with an error of its own.
    #[prost(bool, tag = "1")]
    pub repeats_failed: bool,
    /// The open timers move by the time since the end of the orchestration.
    #[prost(bool, tag = "2")]
    pub shifts_timers: bool,
    /// The external events that do not arrive again after a reset. A name means all events with this name.
    #[prost(message, repeated, tag = "3")]
    pub dropped_events: Vec<StepRef>,
    /// The descendants that a reset forgets. Their events do not arrive again, because they will send new ones.
    #[prost(string, repeated, tag = "4")]
    pub forgotten_senders: Vec<String>,
    /// The children continue only after the first turn, so that a limit can hold back the whole orchestration.
    #[prost(bool, tag = "5")]
    pub defers_children: bool,
    /// The engine sets this time if it defers children. No preview has shown a child that ends later, so that end stays.
    #[prost(int64, optional, tag = "6")]
    pub deferred_at: Option<i64>,
    /// A reset gives timers the time again that they had at its step.
    #[prost(bool, tag = "7")]
    pub renews_timers: bool,
    /// The repair of a family repeats only the last steps, and only after a turn in which the code has still waited for them.
    #[prost(bool, tag = "8")]
    pub has_repair_turn: bool,
    /// A reset ignores its step, and continues a terminated orchestration where it has stopped.
    #[prost(bool, tag = "9")]
    pub to_end: bool,
}

impl RepairOptions {
    /// Returns the options without those that refer to the parent's history.
    pub(crate) fn of_child(&self) -> RepairOptions {
        RepairOptions { dropped_events: Vec::new(), forgotten_senders: Vec::new(), ..*self }
    }
}

/// The result that an operator gives to an activity.
#[derive(Clone, PartialEq, prost::Message)]
pub struct StepResult {
    /// Number of the step, from 0.
    #[prost(uint32, tag = "1")]
    pub step: u32,
    /// The result.
    #[prost(message, optional, tag = "2")]
    pub result: Option<Text>,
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
    pub(crate) fn of(record: &InstanceRecord) -> Revision {
        Revision { generation: record.generation(), history_events: record.history().events() }
    }
}

/// Changes one open activity or timer, the next attempt of an activity that waits for its retry, or an external event.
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
    /// Set if the step is an activity whose generation has ended. `generation` and `step` then have no meaning.
    #[prost(message, optional, tag = "8")]
    pub unawaited: Option<super::TaskId>,
    /// For [`StepControl::Drop`]: the hash of the event and its position. Each turn can change the number of a queued event.
    #[prost(fixed64, tag = "9")]
    pub event_hash: u64,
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
    /// Deletes a queued external event, or hides one in the history from the workers.
    Drop = 4,
}

/// Records that a worker cannot replay an orchestration, or has met a bug. The turn is discarded, and its events stay in the inbox.
#[derive(Clone, PartialEq, prost::Message)]
pub struct HoldTurn {
    /// The turn that has failed.
    #[prost(message, required, tag = "1")]
    pub turn: TurnId,
    /// The worker's error.
    #[prost(message, required, tag = "2")]
    pub failure: wire::TaskFailureDetails,
    /// Whether the setting `hold-on` lists the type of the error.
    #[prost(bool, tag = "3")]
    pub is_bug: bool,
}
