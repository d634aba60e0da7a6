//! Reads an orchestration as clients see it (contract section 2.2).

use bytes::Bytes;
use durahub_proto::Text;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::{self};

use super::history::last_row;
use super::inbox::first_event;
use crate::event::event_type;
use crate::state::tables::INSTANCES;
use crate::state::{ChunkEvents, HistoryRows, InstanceKey, InstanceRecord};
use crate::time::timestamp;
use crate::view::View;

/// Returns the record of an orchestration.
pub fn head(view: &dyn View, at: &InstanceKey) -> Option<InstanceRecord> {
    INSTANCES.get(view, at)
}

/// Returns the record of an orchestration. Returns `None` if the orchestration has ended, or if `generation` is not its
/// current generation.
pub(crate) fn active(view: &dyn View, at: &InstanceKey, generation: u64) -> Option<InstanceRecord> {
    head(view, at).filter(|record| record.generation() == generation && !record.is_terminal())
}

/// Returns the state of an orchestration. If `payloads` is `true`, the state contains the input, output, custom status
/// and failure details (R2.26).
pub fn state(
    view: &dyn View,
    at: &InstanceKey,
    payloads: bool,
) -> Option<wire::OrchestrationState> {
    Some(state_of(view, at, head(view, at)?, payloads))
}

/// Converts the record of an orchestration to the state that clients see.
pub(super) fn state_of(
    view: &dyn View,
    at: &InstanceKey,
    record: InstanceRecord,
    payloads: bool,
) -> wire::OrchestrationState {
    let mut state = wire::OrchestrationState {
        instance_id: at.instance.clone(),
        name: record.name().to_owned(),
        version: record.version().cloned(),
        orchestration_status: record.status().into(),
        scheduled_start_timestamp: record.scheduled_start(),
        created_timestamp: Some(timestamp(record.created())),
        last_updated_timestamp: Some(timestamp(record.updated())),
        execution_id: Some(record.execution_id().into()),
        completed_timestamp: record.completed().map(timestamp),
        parent_instance_id: record.parent_instance().map(Text::from),
        tags: record.tags().clone(),
        ..Default::default()
    };
    if payloads {
        state.input = input(view, at, &record);
        state.custom_status = record.custom_status().cloned();
        if let Some(suspension) = record.suspension()
            && let Some(EventType::ExecutionSuspended(event)) = event_type(&suspension.event)
        {
            state.suspension_reason = event.input;
        }
        if record.is_terminal()
            && let Some(completed) = completion(view, at, &record)
        {
            (state.output, state.failure_details) = (completed.result, completed.failure_details);
        }
    }
    state
}

/// Returns the input of the current generation. Only the `executionStarted` event contains it (R2.28).
pub(crate) fn input(view: &dyn View, at: &InstanceKey, record: &InstanceRecord) -> Option<Text> {
    let events: Vec<Bytes> = if record.history().events() == 0 {
        first_event(view, at).into_iter().collect()
    } else {
        // The first event of a history is `orchestratorStarted`, the second is `executionStarted`.
        let row = HistoryRows::of(at, record.generation()).row(view, 0)?;
        ChunkEvents::of(row).take(2).collect()
    };
    events.into_iter().find_map(|event| match event_type(&event)? {
        EventType::ExecutionStarted(started) => Some(started.input),
        _ => None,
    })?
}

/// Returns `executionCompleted`, the last event of an ended orchestration. It contains the output and the failure
/// details.
pub(crate) fn completion(
    view: &dyn View,
    at: &InstanceKey,
    record: &InstanceRecord,
) -> Option<wire::ExecutionCompletedEvent> {
    match event_type(&last_row(view, at, record).last()?)? {
        EventType::ExecutionCompleted(completed) => Some(completed),
        _ => None,
    }
}

/// Maximum length of an excerpt, in characters.
pub const EXCERPT_LENGTH: usize = 200;

/// Number of events at the end of a history that can contain the cause of a failure.
const CAUSE_EVENTS: usize = 16;

/// Whether an SDK uses this error type to pass on the error of a step.
pub fn wraps_step_error(error_type: &str) -> bool {
    error_type.contains("TaskFailed")
}

/// Removes the module from an error type, so that `builtins.KeyError` becomes `KeyError`.
pub fn short_error_type(error_type: &str) -> &str {
    excerpt(error_type).rsplit('.').find(|part| !part.is_empty()).unwrap_or_default()
}

/// Returns the beginning of a text of any length, for a list.
pub fn excerpt(text: &str) -> &str {
    text.char_indices().nth(EXCERPT_LENGTH).map_or(text, |(end, _)| &text[..end])
}

/// Returns the error of a failed orchestration, followed by the errors that it wraps. Each has only the beginning of its
/// type and of its message.
///
/// The SDKs wrap the error of a step in a type such as `TaskFailedError`, which would make all failures look the same.
/// The wrapped error is the inner one, or else the error of the last step that has failed in the last turn.
pub(super) fn failure_chain(
    view: &dyn View,
    at: &InstanceKey,
    record: &InstanceRecord,
    has_inner_errors: bool,
) -> Vec<wire::TaskFailureDetails> {
    if record.status() != wire::OrchestrationStatus::Failed {
        return Vec::new();
    }
    let events: Vec<_> = last_row(view, at, record).collect();
    let failures =
        events.iter().rev().take(CAUSE_EVENTS).filter_map(|event| match event_type(event)? {
            EventType::ExecutionCompleted(it) => Some(it.failure_details.unwrap_or_default()),
            EventType::TaskFailed(it) => it.failure_details,
            EventType::SubOrchestrationInstanceFailed(it) => it.failure_details,
            EventType::EntityOperationFailed(it) => it.failure_details,
            _ => None,
        });
    cause_chain(failures, has_inner_errors)
}

/// Returns the beginnings of the first failure, and of its causes. The further failures stand in for a missing cause.
/// Without `has_inner_errors`, the chain ends at the first error that is no wrapper of an SDK.
pub(super) fn cause_chain(
    mut failures: impl Iterator<Item = wire::TaskFailureDetails>,
    has_inner_errors: bool,
) -> Vec<wire::TaskFailureDetails> {
    let (mut chain, mut next) = (Vec::new(), failures.next());
    while let Some(failure) = next {
        chain.push(beginning_of(&failure));
        let inner = failure.inner_failure.map(|inner| *inner);
        next = match wraps_step_error(&failure.error_type) {
            true => inner.or_else(|| failures.next()),
            false if has_inner_errors => inner,
            false => None,
        };
    }
    chain
}

/// Returns the beginning of the innermost error. `fetch failed` says little, but its cause `ECONNREFUSED` names the problem.
pub(crate) fn root_cause(mut failure: &wire::TaskFailureDetails) -> wire::TaskFailureDetails {
    while let Some(inner) = &failure.inner_failure {
        failure = inner;
    }
    beginning_of(failure)
}

pub(crate) fn beginning_of(failure: &wire::TaskFailureDetails) -> wire::TaskFailureDetails {
    wire::TaskFailureDetails {
        error_type: excerpt(&failure.error_type).to_owned(),
        error_message: excerpt(&failure.error_message).to_owned(),
        is_non_retriable: failure.is_non_retriable,
        ..Default::default()
    }
}
