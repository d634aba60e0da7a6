//! When an action on an orchestration changes nothing. The protocol of the SDKs answers these cases with success, but a
//! person needs to know. The command line, the REST API and the dashboard all use this rule.

use durahub_proto::ErrorReason;

use super::Action;
use crate::model::{Ending, InstanceStatus};

/// What a cancellation or a termination does after a failure.
pub const LATE_STOP_NOTE: &str = "the instance has already failed, and keeps this status; from now on, no repair or rewind continues it, and no retry under its id; \
     if it is a child whose parent has already got the failure, that parent may still repeat the work under a new id";

/// A suspension stops only the code of the orchestrator.
pub(crate) const SUSPENSION_NOTE: &str = "the server's retries go on during the suspension, so a failed activity can still succeed; to stop them, pause its name, or cancel the instance";

/// The reason why an action changes nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NoEffect {
    /// Completes the sentence "instance ID …".
    pub reason: String,
    /// Whether the instance already has the state that the action leads to.
    pub is_wanted_state: bool,
    /// The reason for programs.
    pub error_reason: ErrorReason,
}

/// Like [`no_effect`], and also knows compensations and unawaited activities.
pub fn no_effect_with(action: Action, status: InstanceStatus, ending: &Ending) -> Option<NoEffect> {
    if ending.has_unawaited_activities
        && matches!(action, Action::Cancel | Action::Terminate)
        && status.has_ended()
    {
        return None;
    }
    let phase = ending.phase(status);
    if !phase.is_being_undone() || phase.accepts(action.info().in_job.request()) {
        return no_effect(action, status);
    }
    let reason = match (action, &ending.handler_instance_id) {
        (Action::Terminate, Some(handler)) => {
            format!("is being undone; to end this wait, terminate its handler {handler}")
        }
        (Action::Raise | Action::Suspend, _) => {
            "is being undone, and its code runs no more".to_owned()
        }
        _ => return no_effect(action, status),
    };
    let error_reason =
        if action == Action::Raise { ErrorReason::InstanceEnded } else { ErrorReason::WrongState };
    Some(NoEffect { reason, is_wanted_state: action == Action::Terminate, error_reason })
}

/// Returns `None` if the action changes the instance, or if the server refuses it with its own error.
pub fn no_effect(action: Action, status: InstanceStatus) -> Option<NoEffect> {
    let name = status.name()[..1].to_uppercase() + &status.name()[1..];
    let (reason, is_wanted_state) = match action {
        _ if action.applies_to(status) => return None,
        Action::Repair | Action::Rewind | Action::Reset | Action::Restart => return None,
        Action::Purge => (format!("has the status {name} and must end first"), false),
        _ if status.has_ended() => {
            (format!("has already ended with status {name}"), action == Action::Terminate)
        }
        Action::Suspend => ("is already suspended".to_owned(), true),
        Action::Resume => ("is not suspended".to_owned(), true),
        Action::Raise | Action::Terminate | Action::Cancel => return None,
    };
    let error_reason = match action {
        Action::Purge => ErrorReason::InstanceNotEnded,
        _ if status.has_ended() => ErrorReason::InstanceEnded,
        _ => ErrorReason::WrongState,
    };
    Some(NoEffect { reason, is_wanted_state, error_reason })
}
