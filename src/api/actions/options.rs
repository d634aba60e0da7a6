//! The options of each action. One type is the body of its REST request, and the options of its command. The comments on the
//! fields are the help texts of both. Version 1 of the REST API has exceptions: [`ReasonRequest`], the body of an event, and the
//! query of a purge.
//!
//! The command line checks the values that are named `JSON` or `DURATION` (`cli/values.rs`).

use clap::Args;
use durahub_base::input::payload;
use durahub_proto::{Text, wire};
use serde::{Deserialize, Serialize};
use tonic::Status;
use utoipa::ToSchema;

use super::Action;
use crate::model::RepairOptions;

/// An action with its options.
#[derive(Clone, Debug, Serialize)]
#[serde(untagged)]
pub enum ActionRequest {
    Raise(RaiseOptions),
    Suspend(SuspendOptions),
    Resume(ResumeOptions),
    Terminate(TerminateOptions),
    Rewind(RewindOptions),
    Restart(RestartOptions),
    Purge(PurgeOptions),
    Reset(ResetOptions),
    Cancel(CancelOptions),
    Repair(FamilyOptions),
}

impl ActionRequest {
    pub fn action(&self) -> Action {
        match self {
            ActionRequest::Raise(_) => Action::Raise,
            ActionRequest::Suspend(_) => Action::Suspend,
            ActionRequest::Resume(_) => Action::Resume,
            ActionRequest::Terminate(_) => Action::Terminate,
            ActionRequest::Rewind(_) => Action::Rewind,
            ActionRequest::Restart(_) => Action::Restart,
            ActionRequest::Purge(_) => Action::Purge,
            ActionRequest::Reset(_) => Action::Reset,
            ActionRequest::Cancel(_) => Action::Cancel,
            ActionRequest::Repair(_) => Action::Repair,
        }
    }
}

#[derive(Args, Clone, Debug, Serialize)]
pub struct RaiseOptions {
    /// Name of the event.
    // Only a job has it as an option. It is part of the route, and an argument of `instance raise`.
    #[arg(long)]
    #[serde(skip)]
    pub event: String,
    /// Data of the event, as JSON.
    #[arg(long, value_name = "JSON")]
    pub input: Option<String>,
}

impl RaiseOptions {
    pub(crate) fn into_wire(self, instance_id: String) -> wire::RaiseEventRequest {
        wire::RaiseEventRequest { instance_id, name: self.event, input: self.input.map(Text::from) }
    }
}

#[derive(Args, Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SuspendOptions {
    /// Reason that the history records.
    #[arg(long)]
    pub reason: Option<String>,
}

impl SuspendOptions {
    pub(crate) fn into_wire(self, instance_id: String) -> wire::SuspendRequest {
        wire::SuspendRequest { instance_id, reason: self.reason.map(Text::from) }
    }
}

#[derive(Args, Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ResumeOptions {
    /// Reason that the history records.
    #[arg(long)]
    pub reason: Option<String>,
}

impl ResumeOptions {
    pub(crate) fn into_wire(self, instance_id: String) -> wire::ResumeRequest {
        wire::ResumeRequest { instance_id, reason: self.reason.map(Text::from) }
    }
}

/// Options of the repair of an orchestration and its descendants.
#[derive(Args, Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schema(as = RepairRequest)]
pub struct FamilyOptions {
    /// Give each instance that its handler has undone a new first turn, and each handler that cannot continue. All their steps run again.
    #[arg(long)]
    #[serde(default)]
    pub start_over: bool,
    /// Repeat the last failed steps even if the orchestrator has ended with an error of its own.
    #[arg(long)]
    #[serde(default)]
    pub repeat_failed: bool,
    /// Move the open timers by the time since the failure, so that a deadline does not fire at once.
    #[arg(long)]
    #[serde(default)]
    pub shift_timers: bool,
    /// Reason that the history of each continued instance records.
    #[arg(long)]
    pub reason: Option<String>,
    /// The field `attempt` of the preview, or of the previous pass. The passes of one attempt try each instance only once.
    #[arg(skip)]
    pub attempt: Option<String>,
}

#[derive(Args, Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RewindOptions {
    /// Reason that the history records.
    #[arg(long)]
    pub reason: Option<String>,
    /// Repeat the last failed steps even if the orchestrator has ended with an error of its own.
    #[arg(long)]
    pub repeat_failed: bool,
    /// Move the open timers by the time since the failure, so that a deadline does not fire at once.
    #[arg(long)]
    pub shift_timers: bool,
    /// Repair a compensation handler, although its instance was started again. It may then undo the new steps too.
    #[arg(long)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub undo_anyway: bool,
}

impl RewindOptions {
    pub fn into_wire(self, instance_id: String) -> wire::RewindInstanceRequest {
        let RewindOptions { reason, repeat_failed, shift_timers, undo_anyway } = self;
        wire::RewindInstanceRequest {
            instance_id,
            reason: reason.map(Text::from),
            repeat_failed,
            shift_timers,
            undo_anyway,
        }
    }
}

/// The reason of an action, and the options of a rewind.
// Version 1 of the REST API has this one schema for three actions, and generated clients use its name.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ReasonRequest {
    /// The history stores this text.
    reason: Option<String>,
    /// For a rewind: repeats the last failed steps even if the orchestrator has ended with an error of its own.
    #[serde(default)]
    repeat_failed: bool,
    /// For a rewind: moves the open timers by the time since the failure.
    #[serde(default)]
    shift_timers: bool,
    /// For a rewind: repairs a compensation handler, although its instance was started again.
    #[serde(default)]
    undo_anyway: bool,
}

impl ReasonRequest {
    /// `action` is a suspension, a resumption or a rewind.
    pub fn for_action(self, action: Action) -> Result<ActionRequest, Status> {
        let ReasonRequest { reason, repeat_failed, shift_timers, undo_anyway } = self;
        let refusal = |field| {
            Status::invalid_argument(format!("{field}: only a rewind has this option; omit it"))
        };
        match action {
            Action::Rewind => Ok(ActionRequest::Rewind(RewindOptions {
                reason,
                repeat_failed,
                shift_timers,
                undo_anyway,
            })),
            _ if repeat_failed => Err(refusal("repeatFailed")),
            _ if shift_timers => Err(refusal("shiftTimers")),
            _ if undo_anyway => Err(refusal("undoAnyway")),
            Action::Suspend => Ok(ActionRequest::Suspend(SuspendOptions { reason })),
            _ => Ok(ActionRequest::Resume(ResumeOptions { reason })),
        }
    }
}

/// Options of a cancellation.
#[derive(Args, Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schema(as = CancelRequest)]
pub struct CancelOptions {
    /// Reason for the handler, as plain text. It also becomes the output.
    #[arg(long)]
    #[schema(max_length = 1000)]
    pub reason: Option<String>,
    /// Longest wait for the running steps, at most seven days. Default: five minutes.
    #[arg(long = "grace", value_name = "DURATION")]
    #[schema(maximum = 604_800_000)]
    pub grace_milliseconds: Option<u64>,
}

/// Options of a termination.
#[derive(Args, Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schema(as = TerminateRequest)]
pub struct TerminateOptions {
    /// Output of the terminated instance, as JSON.
    #[arg(long = "output-payload", value_name = "JSON")]
    #[serde(default, deserialize_with = "payload::text_or_json")]
    pub output: Option<String>,
    /// Terminate the child orchestrations too, even if the instance itself has ended.
    #[arg(long)]
    #[serde(default)]
    pub recursive: bool,
    /// Start no handler, also for the descendants that end too. Nothing is undone.
    #[arg(long)]
    #[serde(default)]
    pub no_handler: bool,
}

impl TerminateOptions {
    pub(crate) fn into_wire(self, instance_id: String) -> wire::TerminateRequest {
        let TerminateOptions { output, recursive, no_handler } = self;
        wire::TerminateRequest {
            instance_id,
            output: output.map(Text::from),
            recursive,
            no_handler,
        }
    }
}

/// Options of a restart.
#[derive(Args, Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schema(as = RestartRequest)]
pub struct RestartOptions {
    /// Start a new instance with a new id, and keep the old instance.
    #[arg(long)]
    #[serde(default)]
    pub new_id: bool,
    /// Repair a compensation handler, although its instance was started again. It may then undo the new steps too.
    #[arg(long)]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub undo_anyway: bool,
}

impl RestartOptions {
    pub fn into_wire(self, instance_id: String) -> wire::RestartInstanceRequest {
        wire::RestartInstanceRequest {
            instance_id,
            restart_with_new_instance_id: self.new_id,
            undo_anyway: self.undo_anyway,
            names_source: true,
        }
    }
}

#[derive(Args, Clone, Debug, Serialize)]
pub struct PurgeOptions {
    /// Delete the child orchestrations too.
    #[arg(long)]
    pub recursive: bool,
}

impl PurgeOptions {
    pub(crate) fn into_wire(self, instance_id: String) -> wire::PurgeInstancesRequest {
        let request = Some(wire::purge_instances_request::Request::InstanceId(instance_id));
        wire::PurgeInstancesRequest { request, recursive: self.recursive, ..Default::default() }
    }
}

/// A request to continue an orchestration from just before a step, or where a termination has stopped it.
#[derive(Args, Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schema(as = ResetRequest)]
pub struct ResetOptions {
    /// Number or name of the step. A name means the first attempt of the last step with this name.
    #[arg(
        long,
        value_name = "STEP",
        required_unless_present = "to_end",
        default_value = "",
        hide_default_value = true
    )]
    #[schema(example = "0", min_length = 1)]
    #[serde(default, deserialize_with = "payload::text_or_number")]
    pub to: String,
    /// Instead of a step: continue a terminated instance where it has stopped. No completed step runs again.
    #[arg(long, conflicts_with = "to")]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub to_end: bool,
    /// Reason that the history records.
    #[arg(long)]
    pub reason: Option<String>,
    /// The field `revision` of the preview.
    #[arg(skip)]
    pub revision: Option<String>,
    /// Move the open timers by the time since the end of the instance. An expired timer that began before or with the step gets new time.
    #[arg(long)]
    #[serde(default)]
    pub shift_timers: bool,
    /// External events that do not arrive again. A name means all events with this name from the step on, and a step number
    /// means one event. Can be repeated.
    #[arg(long = "drop-event", value_name = "EVENT")]
    #[serde(default)]
    pub drop_events: Vec<String>,
    /// Repair a compensation handler, although its instance was started again. It may then undo the new steps too.
    #[arg(long)]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub undo_anyway: bool,
}

impl ResetOptions {
    pub fn repair_options(&self) -> RepairOptions {
        let ResetOptions { shift_timers, ref drop_events, undo_anyway, to_end, .. } = *self;
        RepairOptions {
            repeat_failed: false,
            shift_timers,
            drop_events: drop_events.clone(),
            undo_anyway,
            to_end,
        }
    }
}
