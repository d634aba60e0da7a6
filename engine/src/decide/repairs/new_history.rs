//! Writes the history with which a repaired orchestration continues.

use bytes::Bytes;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::{self, HistoryEvent};
use prost::Message as _;
use prost_types::Timestamp;

use crate::decide::Plan;
use crate::state::{InstanceKey, InstanceRecord};

/// Approximate size of each row of a rewritten history, in bytes.
const ROW_BYTES: usize = 256 * 1024;

/// Execution ids of the new generations after a rewind.
pub(crate) struct ExecutionIds<'a> {
    /// Execution id of the orchestration.
    pub(crate) execution: &'a str,
    /// Execution id of the parent, if the parent was rewound too.
    pub(crate) parent: Option<&'a str>,
}

/// Returns `executionStarted` with the execution ids of the new generations (R4.76).
pub(crate) fn replace_execution_ids(
    event_id: i32,
    timestamp: Option<Timestamp>,
    mut started: wire::ExecutionStartedEvent,
    execution_ids: &ExecutionIds<'_>,
) -> Bytes {
    if let Some(own) = &mut started.orchestration_instance {
        own.execution_id = Some(execution_ids.execution.into());
    }
    let parent = started.parent_instance.as_mut().and_then(|it| it.orchestration_instance.as_mut());
    if let (Some(parent), Some(execution)) = (parent, execution_ids.parent) {
        parent.execution_id = Some(execution.into());
    }
    let event_type = Some(EventType::ExecutionStarted(started));
    HistoryEvent { event_id, timestamp, event_type }.encode_to_vec().into()
}

/// Appends a whole history in rows of about [`ROW_BYTES`].
pub(crate) fn append_all(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    record: &mut InstanceRecord,
    events: Vec<Bytes>,
) {
    let (mut row, mut bytes) = (Vec::new(), 0);
    for event in events {
        bytes += event.len();
        row.push(event);
        if bytes >= ROW_BYTES {
            plan.append(at, record, std::mem::take(&mut row));
            bytes = 0;
        }
    }
    if !row.is_empty() {
        plan.append(at, record, row);
    }
}
