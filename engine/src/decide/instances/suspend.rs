//! `Suspend` and `Resume` (contract sections 2.6 and 4.9).
//!
//! A suspension takes effect immediately and needs no worker. It reserves two positions in the inbox. Workers can still
//! process events before these positions. Later events must wait until the orchestration is resumed.
//!
//! The first position is for `executionSuspended`. The engine adds this event to the history as soon as all earlier
//! inbox events have been processed. The second position is for `executionResumed`. The next turn after the resume
//! contains this event and then all events that had to wait.

use bytes::Bytes;
use durahub_proto::wire;
use durahub_proto::wire::history_event::EventType;

use crate::command::{Resume, Suspend};
use crate::decide::Plan;
use crate::event::{NO_ID, event_type, history};
use crate::read;
use crate::reply::{CommandResult, Reply};
use crate::state::{InstanceKey, InstanceRecord, Request, Suspension};

pub(crate) fn suspend(plan: &mut Plan<'_>, command: Suspend) -> CommandResult {
    let wire::SuspendRequest { instance_id, reason } = command.request;
    let at = InstanceKey::new(command.hub, instance_id);
    let mut record = plan.existing(&at)?;
    if !record.accepts(Request::Suspend) || record.is_suspended() {
        return Ok(Reply::Done);
    }
    let event = EventType::ExecutionSuspended(wire::ExecutionSuspendedEvent { input: reason });
    let position = plan.next_position();
    record.touch(plan.stamp.now);
    record.suspend(Suspension {
        sequence: position.sequence,
        sub: position.sub,
        recorded: false,
        event: history(NO_ID, plan.stamp.now, event),
    });
    let first_position = read::first_position(plan.view, &at, None);
    plan.record_suspension(&at, &mut record, first_position);
    plan.write(&at, record);
    Ok(Reply::Done)
}

pub(crate) fn resume(plan: &mut Plan<'_>, command: Resume) -> CommandResult {
    let wire::ResumeRequest { instance_id, reason } = command.request;
    let at = InstanceKey::new(command.hub, instance_id);
    let mut record = plan.existing(&at)?;
    if !record.accepts(Request::Resume) {
        return Ok(Reply::Done);
    }
    let Some(suspension) = record.resume() else { return Ok(Reply::Done) };

    record.touch(plan.stamp.now);
    if !suspension.recorded {
        let position = suspension.position();
        plan.insert_into_inbox(&at, &mut record, position, suspension.event.clone());
    }
    let event = EventType::ExecutionResumed(wire::ExecutionResumedEvent { input: reason });
    let event = history(NO_ID, plan.stamp.now, event);
    plan.insert_into_inbox(&at, &mut record, suspension.resume_position(), event);
    plan.write(&at, record);
    Ok(Reply::Done)
}

/// Returns the suspensions and their ends that no turn has stored. A reset to the end finds them only in the history.
pub(super) fn unrecorded_events(
    plan: &Plan<'_>,
    at: &InstanceKey,
    record: &InstanceRecord,
) -> Vec<Bytes> {
    let queued =
        read::inbox_one_by_one(plan.view, at, None).map(|(_, event)| event).filter(|event| {
            matches!(
                event_type(event),
                Some(EventType::ExecutionSuspended(_) | EventType::ExecutionResumed(_))
            )
        });
    let current = record.suspension().filter(|it| !it.recorded);
    queued.chain(current.map(|it| it.event.clone())).collect()
}
