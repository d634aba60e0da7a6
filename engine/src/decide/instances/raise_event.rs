//! `RaiseEvent` puts an external event into the inbox of an orchestration (contract section 2.4).

use bytes::Bytes;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::{self};
use prost::Message as _;

use crate::command::{Feature, RaiseEvent};
use crate::decide::Plan;
use crate::event::{NO_ID, SenderExtension, history};
use crate::reply::{CommandResult, Rejection, Reply};
use crate::sizes::InstanceSizes;
use crate::state::{InstanceKey, InstanceRecord, Request};
use crate::{Event, read};

pub(crate) fn raise_event(plan: &mut Plan<'_>, command: RaiseEvent) -> CommandResult {
    let wire::RaiseEventRequest { instance_id, name, input } = command.request;
    let at = InstanceKey::new(command.hub, instance_id);
    let record = plan.existing(&at)?;
    if record.accepts(Request::Event) || plan.has(Feature::LateRequests) {
        let raised = EventType::EventRaised(wire::EventRaisedEvent { name, input });
        add_or_keep(plan, &at, record, history(NO_ID, plan.stamp.now, raised))?;
    }
    Ok(Reply::Done)
}

/// Puts the event of a client into the inbox. After the end, keeps it for a repair (R2.43).
pub(super) fn add_or_keep(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    mut record: InstanceRecord,
    event: Bytes,
) -> Result<(), Rejection> {
    if !record.accepts(Request::Event) {
        plan.keep_late_event(at, record, event);
        return Ok(());
    }
    check_room(plan, at, &record)?;
    plan.add_to_inbox(at, &mut record, event);
    // An external event changes only a counter in the instance record. The time of the last update stays the same,
    // and calls that wait for a change of the instance are not notified.
    plan.push(Event::InstanceWritten { at: at.clone(), record: Box::new(record) });
    Ok(())
}

/// Fails if the inbox of an orchestration has no room for the event of a client.
fn check_room(plan: &Plan<'_>, at: &InstanceKey, record: &InstanceRecord) -> Result<(), Rejection> {
    let limit = plan.limits.waiting_events;
    if InstanceSizes::exceeds(limit, u64::from(record.events().unprocessed()) + 1) {
        return Err(Rejection::InboxFull { instance: at.instance.clone(), limit });
    }
    Ok(())
}

/// Puts an external event from the orchestration `sender` into an inbox. The event is dropped if the receiver does not
/// exist, or has completed (R4.24).
pub(crate) fn raise_by_message(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    raised: wire::EventRaisedEvent,
    sender: String,
) {
    let Some(mut record) = read::head(plan.view, at) else { return };
    let event = history(NO_ID, plan.stamp.now, EventType::EventRaised(raised));
    let event = [&event[..], &SenderExtension { sender }.encode_to_vec()].concat().into();
    if record.accepts(Request::Event) {
        // The limit for waiting external events applies only to events from clients. A client can repeat a rejected
        // event later, but an orchestration cannot.
        plan.add_to_inbox(at, &mut record, event);
        plan.push(Event::InstanceWritten { at: at.clone(), record: Box::new(record) });
    } else if plan.has(Feature::LateRequests) {
        plan.keep_late_event(at, record, event);
    } else {
        plan.receive_result(at, record, event);
    }
}
