//! `SendEvent` raises an event that counts once, or that starts its orchestration.
//!
//! While a starting event waits in an inbox, it carries the request of its start. If the orchestration completes before a
//! worker has received the event, the same command starts the next run with this request.

use bytes::Bytes;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::{self, OrchestrationStatus};

use super::Plan;
use super::raise_event::check_room;
use super::start::next_run;
use crate::command::SendEvent;
use crate::event::{EventCategory, NO_ID, history, start_of, with_start};
use crate::reply::{CommandResult, Rejection, Reply};
use crate::state::tables::TASKS;
use crate::state::{InstanceKey, InstanceRecord, KeyRecord, Position};
use crate::{Effect, Event, read};

pub(super) fn send_event(plan: &mut Plan<'_>, command: SendEvent) -> CommandResult {
    let SendEvent { hub, request, key, start } = command;
    let at = InstanceKey::new(hub, request.instance_id);
    if let Some(key) = &key
        && let Some(earlier) = plan.earlier_request(&at, key)?
    {
        return Ok(Reply::EventSent { has_started: earlier.has_started });
    }
    let raised = wire::EventRaisedEvent { name: request.name, input: request.input };
    let event = history(NO_ID, plan.stamp.now, EventType::EventRaised(raised));
    let has_started = match start {
        Some(start) => raise_or_start(plan, &at, event, *start)?,
        None => {
            raise(plan, &at, plan.existing(&at)?, event)?;
            false
        }
    };
    if let Some(key) = key {
        let record = KeyRecord { has_started, ..key.record() };
        plan.store_answer(&at, key.id, record);
    }
    Ok(Reply::EventSent { has_started })
}

/// Returns whether the event has started the orchestration.
fn raise_or_start(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    event: Bytes,
    start: wire::CreateInstanceRequest,
) -> Result<bool, Rejection> {
    if read::hub_closed(plan.view, at.hub) {
        return Err(Rejection::HubDeleted);
    }
    match read::head(plan.view, at) {
        // No run would see the event, because a termination starts no next run.
        Some(record) if record.terminating => {
            Err(Rejection::Terminating { instance: at.instance.clone() })
        }
        Some(record) if !is_replaced(&record, &start) => {
            raise(plan, at, record, with_start(&event, start))?;
            Ok(false)
        }
        ended => {
            // The activities that the last turn has scheduled are still executed (R4.26).
            let tasks = ended.as_ref().map(|it| TASKS.with((at, it.generation)).rows(plan.view));
            let position = plan.next_position();
            let mut record = next_run(plan, at, ended, start.clone(), position);
            for (item, task) in tasks.into_iter().flatten() {
                plan.push(Event::TaskOpened { item, task: Box::new(task) });
            }
            plan.add_to_inbox(at, &mut record, with_start(&event, start));
            plan.write(at, record);
            Ok(true)
        }
    }
}

fn is_replaced(record: &InstanceRecord, start: &wire::CreateInstanceRequest) -> bool {
    let policy = start.orchestration_id_reuse_policy.as_ref();
    let is_listed = policy.is_some_and(|it| it.replaceable_status.contains(&record.status));
    record.status() == OrchestrationStatus::Completed || (record.is_terminal() && is_listed)
}

fn raise(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    mut record: InstanceRecord,
    event: Bytes,
) -> Result<(), Rejection> {
    if record.is_terminal() {
        let status = match record.status() {
            OrchestrationStatus::Completed => "Completed",
            OrchestrationStatus::Failed => "Failed",
            _ => "Terminated",
        };
        return Err(Rejection::Ended { instance: at.instance.clone(), status: status.into() });
    }
    check_room(plan, at, &record)?;
    plan.add_to_inbox(at, &mut record, event);
    plan.push(Event::InstanceWritten { at: at.clone(), record: Box::new(record) });
    Ok(())
}

/// The run that follows a completed one. It takes over the external events of the inbox, from the first starting event on.
/// They stay in their rows, because an inbox can be larger than the memory of a command.
pub(super) struct NextRun {
    request: wire::CreateInstanceRequest,
    /// Position of the last event that the worker has received. `executionStarted` takes its place.
    received: Position,
    first_event: Position,
    events: u32,
}

impl NextRun {
    /// Looks for a starting event that no worker has received.
    pub(super) fn find(plan: &Plan<'_>, at: &InstanceKey, received: Position) -> Option<NextRun> {
        let mut unseen = read::inbox_one_by_one(plan.view, at, Some(received));
        unseen.find_map(|(first_event, event)| {
            Some(NextRun { request: start_of(&event)?, received, first_event, events: 0 })
        })
    }

    /// Returns whether an event stays in the inbox for this run.
    pub(super) fn takes(&mut self, position: Position, event: &Bytes) -> bool {
        let is_taken =
            position >= self.first_event && EventCategory::of(event) == EventCategory::Raised;
        self.events += u32::from(is_taken);
        is_taken
    }

    pub(super) fn start(self, plan: &mut Plan<'_>, at: &InstanceKey, completed: InstanceRecord) {
        plan.emit(Effect::InstanceChanged { at: at.clone(), status: completed.status() });
        let record = next_run(plan, at, Some(completed), self.request, self.received);
        plan.write(at, InstanceRecord { raised_events: self.events, ..record });
    }
}
