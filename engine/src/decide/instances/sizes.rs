//! Checks the size limits of an instance when a worker commits a turn (R4.11). If the turn would exceed a limit, the
//! orchestration fails, and the error text names the limit.
//!
//! The check reads no additional rows, because the instance record contains all counters that it needs.

use bytes::Bytes;
use durahub_proto::Text;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use prost::Message as _;

use super::actions::SortedActions;
use crate::command::Feature;
use crate::decide::Plan;
use crate::event::{EventCategory, is_call_result};
use crate::sizes::InstanceSizes;
use crate::state::{InstanceRecord, entity_id_length, excess_id_bytes};

/// Updates the counters for an inbox event that a turn processes.
pub(crate) fn count_processed_event(record: &mut InstanceRecord, event: &Bytes) {
    match EventCategory::of(event) {
        EventCategory::Answer => record.steps_mut().answered(),
        EventCategory::Raised => record.events_mut().taken(),
        EventCategory::Other if record.steps().open_calls() > 0 && is_call_result(event) => {
            record.steps_mut().call_answered()
        }
        EventCategory::Other => {}
    }
}

/// Checks the limits and updates the counters for the actions of a turn. `appended` contains the events that the turn
/// has added to the history so far. A turn that ends the generation cannot exceed a limit.
///
/// # Errors
///
/// Returns an error if the instance would exceed a limit. The error text is for the user.
pub(crate) fn check(
    plan: &Plan<'_>,
    record: &mut InstanceRecord,
    appended: &[Bytes],
    sorted: SortedActions,
) -> Result<SortedActions, String> {
    if sorted.outcome.is_some() {
        return Ok(sorted);
    }
    let limits = &plan.limits;
    let started = sorted.actions.iter().filter(|(_, action)| returns_result(action)).count();
    record.steps_mut().begun(u32::try_from(started).unwrap_or(u32::MAX));
    let (pending, limit) = (record.steps().pending(), limits.pending);
    if InstanceSizes::exceeds(limit, pending.into()) {
        return Err(format!(
            "this orchestration waits for {pending} activities, timers and child orchestrations at once, \
             the limit is {limit} (limits.max_pending_per_instance); start fewer at once, or spread \
             them over child orchestrations"
        ));
    }
    let events =
        u64::from(record.history().events()) + (appended.len() + sorted.actions.len()) as u64;
    let limit = limits.history_events;
    if InstanceSizes::exceeds(limit, events) {
        return Err(format!(
            "the history of this orchestration would have {events} events, the limit is {limit} \
             (limits.max_history_events); {ADVICE}"
        ));
    }
    let appended_bytes: usize = appended.iter().map(Bytes::len).sum();
    let action_bytes: usize = sorted.actions.iter().map(|(_, action)| event_size(action)).sum();
    let bytes = record.history().bytes() + (appended_bytes + action_bytes) as u64;
    let limit = limits.history_bytes;
    if InstanceSizes::exceeds(limit, bytes) {
        let growth = match plan.has(Feature::HistoryGrowthInErrors) {
            false => String::new(),
            true => format!(
                "it stores the input and the result of each step, and the last turn alone adds {action_bytes} bytes of inputs \
                 and {appended_bytes} bytes of results and events; raise this limit, pass smaller values, "
            ),
        };
        return Err(format!(
            "the history of this orchestration would take {bytes} bytes, the limit is {limit} \
             (limits.max_history_bytes); {growth}{ADVICE}"
        ));
    }
    Ok(sorted)
}

const ADVICE: &str =
    "begin anew with continue-as-new, or spread the work over child orchestrations";

/// Whether the action starts something that later returns a result.
fn returns_result(action: &Action) -> bool {
    matches!(
        action,
        Action::ScheduleTask(_) | Action::CreateTimer(_) | Action::CreateSubOrchestration(_)
    )
}

/// Approximate size in bytes of the history event for an action.
fn event_size(action: &Action) -> usize {
    match action {
        Action::ScheduleTask(it) => it.encoded_len(),
        Action::CreateSubOrchestration(it) => it.encoded_len(),
        Action::CreateTimer(it) => it.encoded_len(),
        Action::SendEvent(it) => it.encoded_len(),
        Action::SendEntityMessage(it) => it.encoded_len(),
        Action::CompleteOrchestration(_)
        | Action::TerminateOrchestration(_)
        | Action::RewindOrchestration(_) => 0,
    }
}

/// The limit for the id of an instance that a command would create.
#[derive(Clone, Copy, Default)]
pub(crate) struct IdLimit {
    /// In characters. 0 means no limit.
    length: u32,
    names_setting: bool,
    limits_bytes: bool,
}

impl Plan<'_> {
    /// Counts the input of an activity or a child, which the history stores, but no later turn carries.
    pub(crate) fn count_input(&self, record: &mut InstanceRecord, input: Option<&Text>) {
        if self.has(Feature::SentSizes) {
            record.history_mut().count_inputs(input.map_or(0, Text::len) as u64);
        }
    }

    /// Returns the limit for the ids of orchestrations, from the fields of a command.
    pub(crate) fn id_limit(&self, length: u32, names_setting: bool) -> IdLimit {
        IdLimit { length, names_setting, limits_bytes: self.has(Feature::IdBytes) }
    }

    /// Returns the limit for the ids of entities, from that for the ids of orchestrations.
    pub(crate) fn entity_id_limit(&self, limit: IdLimit) -> IdLimit {
        if !self.has(Feature::LongEntityIds) {
            return limit;
        }
        IdLimit { length: entity_id_length(limit.length), ..limit }
    }
}

impl IdLimit {
    /// Returns the length and the limit as a part of an error, if the id is too long.
    pub(crate) fn excess(self, id: &str) -> Option<String> {
        let (length, limit) = (id.chars().count(), self.length as usize);
        if limit > 0 && length > limit {
            let setting = if self.names_setting { " (limits.max_instance_id_length)" } else { "" };
            return Some(format!("{length} characters, the limit is {limit}{setting}"));
        }
        self.excess_bytes(id)
    }

    pub(crate) fn excess_bytes(self, id: &str) -> Option<String> {
        if self.limits_bytes { excess_id_bytes(id) } else { None }
    }
}
