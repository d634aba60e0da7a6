//! Sorts and checks the actions that a worker returned for a turn (R4.16 to R4.21).

use bytes::Bytes;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use durahub_proto::wire::{self, OrchestrationStatus};

use crate::event::event_type;

/// The actions of a turn, in the order of execution.
#[derive(Default)]
pub(crate) struct SortedActions {
    /// All actions except those that end the generation.
    pub(crate) actions: Vec<(i32, Action)>,
    /// How the turn ends the generation. `None` if the generation continues.
    pub(crate) outcome: Option<GenerationEnd>,
}

impl SortedActions {
    /// The status with which the turn ends the orchestration.
    pub(crate) fn status(&self) -> Option<OrchestrationStatus> {
        match self.outcome.as_ref()? {
            GenerationEnd::End { action, .. } => Some(action.orchestration_status()),
            GenerationEnd::ContinueAsNew { .. } => None,
        }
    }
}

/// How a generation of an orchestration ends.
pub(crate) enum GenerationEnd {
    /// The orchestration ends.
    End { id: i32, action: wire::CompleteOrchestrationAction },
    /// The orchestration continues as new. The inbox of the new generation contains `executionStarted` and then the
    /// events in `carried`.
    ContinueAsNew { action: wire::CompleteOrchestrationAction, carried: Vec<Bytes> },
}

/// Sorts the actions by id, because one SDK sends them in random order (R4.17). Actions with the same id keep their
/// order (R4.18).
///
/// Only one action can end the generation. If a turn contains several such actions, the end of the orchestration has
/// priority over continue-as-new. Among actions of the same kind, the action with the lowest id has priority (R4.20).
///
/// # Errors
///
/// Returns an error if an action cannot be executed. The error text names the action. In this case the caller must not
/// execute any action of the turn (R4.21).
pub(crate) fn sort(mut actions: Vec<wire::OrchestratorAction>) -> Result<SortedActions, String> {
    actions.sort_by_key(|action| action.id);
    let mut sorted = SortedActions { actions: Vec::with_capacity(actions.len()), outcome: None };
    for wire::OrchestratorAction { id, orchestrator_action_type } in actions {
        match orchestrator_action_type {
            Some(Action::CompleteOrchestration(action)) => {
                let outcome = outcome(id, action)?;
                let beats = matches!(
                    (&sorted.outcome, &outcome),
                    (None, _)
                        | (Some(GenerationEnd::ContinueAsNew { .. }), GenerationEnd::End { .. })
                );
                if beats {
                    sorted.outcome = Some(outcome);
                }
            }
            Some(
                action @ (Action::ScheduleTask(_)
                | Action::CreateTimer(_)
                | Action::CreateSubOrchestration(_)
                | Action::SendEvent(_)
                | Action::TerminateOrchestration(_)
                | Action::SendEntityMessage(_)),
            ) => sorted.actions.push((id, action)),
            // This server rewrites the history of a rewound orchestration itself. Therefore it does not accept the
            // action `rewindOrchestration` from a worker (R4.84).
            Some(Action::RewindOrchestration(_)) => {
                return Err(format!(
                    "action {id}: rewindOrchestration was not asked for; this server rewrites histories itself"
                ));
            }
            None => return Err(format!("action {id} is of a kind that this server does not know")),
        }
    }
    Ok(sorted)
}

fn outcome(
    id: i32,
    mut action: wire::CompleteOrchestrationAction,
) -> Result<GenerationEnd, String> {
    use OrchestrationStatus::{Completed, ContinuedAsNew, Failed, Terminated};
    match action.orchestration_status() {
        Completed | Failed | Terminated => Ok(GenerationEnd::End { id, action }),
        ContinuedAsNew => {
            let carried = std::mem::take(&mut action.carryover_events);
            if carried.iter().any(|event| event_type(event).is_none()) {
                return Err(format!(
                    "action {id}: a carried-over event is of a kind that this server does not know"
                ));
            }
            Ok(GenerationEnd::ContinueAsNew { action, carried })
        }
        other => {
            Err(format!("action {id}: an orchestration cannot complete as {}", other.as_str_name()))
        }
    }
}
