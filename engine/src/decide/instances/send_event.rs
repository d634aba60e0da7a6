//! `SendEvent` raises an event that counts once, or that starts its orchestration.
//!
//! While a starting event waits in an inbox, it carries the request of its start. If the orchestration completes before a
//! worker has received the event, the same command starts the next run with this request.

use bytes::Bytes;
use durahub_proto::wire;
use durahub_proto::wire::history_event::EventType;

use super::continue_as_new::reserve_suspension;
use super::raise_event::add_or_keep;
use super::start::{has_family, next_run};
use crate::command::{Feature, SendEvent};
use crate::decide::Plan;
use crate::decide::refusals::refusal;
use crate::event::{NO_ID, history, is_external, start_of, with_start};
use crate::reply::{CommandResult, Rejection, Reply};
use crate::rerun::{Clearance, Rerun};
use crate::state::keys::Raw;
use crate::state::tables::{KEPT_EVENTS, TASKS};
use crate::state::{
    Backlog, InstanceKey, InstanceRecord, KeyRecord, Origin, Phase, Position, Request, SkipReason,
    Suspension,
};
use crate::{Effect, Event, read};

/// Raises an event, and starts its orchestration first if the command has a start and no run is active.
///
/// For example, a shop sends `add` to the cart of a customer. The first event starts the cart, the next ones join this run, and
/// one after the checkout starts the next run.
pub(crate) fn send_event(plan: &mut Plan<'_>, command: SendEvent) -> CommandResult {
    let SendEvent {
        hub,
        request,
        key,
        start,
        only_if_missing,
        start_hash,
        is_kept_after_end,
        checks_family,
    } = command;
    let at = InstanceKey::new(hub, request.instance_id);
    if let Some(key) = &key
        && let Some((_, earlier)) = plan.earlier_request(&at, key)?
    {
        // The client has repeated its request.
        return Ok(reply(earlier.has_started, earlier.dropped_events));
    }
    let raised = wire::EventRaisedEvent { name: request.name, input: request.input };
    let mut event = history(NO_ID, plan.stamp.now, EventType::EventRaised(raised));
    if let Some(start) = start.as_deref()
        && !only_if_missing
    {
        // If the run completes before it has seen the event, this start begins the next run.
        event = with_start(&event, start.clone());
    }
    let (mut has_started, mut dropped_events) = (false, 0);
    match (start, read::head(plan.view, &at)) {
        (None, None) => return Err(Rejection::NotFound { instance: at.instance }),
        (None, Some(record)) if is_kept_after_end => add_or_keep(plan, &at, record, event)?,
        (None, Some(record)) => raise(plan, &at, record, event)?,
        _ if read::hub_closed(plan.view, hub) => return Err(Rejection::HubDeleted),
        // No run would see the event, because a termination and a cancel start no next run.
        (_, Some(record)) if !record.accepts(Request::StartingEvent) => {
            return Err(match record.phase() {
                Phase::Cancelled => Rejection::Cancelled { instance: at.instance },
                phase => refusal(&at, phase),
            });
        }
        // The orchestration is active, or the request does not allow a next run after this end.
        (Some(start), Some(record)) if only_if_missing || !is_replaced(&record, &start) => {
            raise(plan, &at, record, event)?
        }
        // The id is new, or its last run has ended.
        (Some(start), ended) => {
            let clearance = match (plan.gate(&at).pass(ended.as_ref(), Rerun::NewStart), &ended) {
                (Ok(clearance), _) => clearance,
                (Err(SkipReason::RunsOnce), Some(record)) => {
                    return Err(refusal(&at, record.phase()));
                }
                (Err(_), _) => {
                    return Err(Rejection::UnfinishedCompensation { instance: at.instance });
                }
            };
            if checks_family && ended.as_ref().is_some_and(|old| has_family(plan, &at, old)) {
                return Err(Rejection::UncheckedFamily { instance: at.instance });
            }
            has_started = true;
            dropped_events = ended.as_ref().map_or(0, |it| undelivered_events(plan, &at, it));
            let mut record = begin_run(plan, &at, ended, *start, start_hash, clearance);
            plan.add_to_inbox(&at, &mut record, event);
            plan.write(&at, record);
        }
    }
    if let Some(key) = key {
        let record = KeyRecord { has_started, dropped_events, ..key.record() };
        plan.store_answer(&at, key.id, record);
    }
    Ok(reply(has_started, dropped_events))
}

fn reply(has_started: bool, dropped_events: u32) -> Reply {
    match dropped_events {
        0 => Reply::EventSent { has_started },
        count => Reply::EventsDropped { count },
    }
}

/// The caller must write the returned record.
fn begin_run(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    ended: Option<InstanceRecord>,
    start: wire::CreateInstanceRequest,
    start_hash: Bytes,
    clearance: Clearance,
) -> InstanceRecord {
    // The activities that the last turn has scheduled are still executed (R4.26).
    let tasks = ended.as_ref().map(|it| TASKS.with((at, it.generation())).rows(plan.view));
    let position = plan.next_position();
    let origin = Origin { start_hash, ..Default::default() };
    let record = next_run(plan, at, ended, start, origin, position, clearance);
    for (item, task) in tasks.into_iter().flatten() {
        plan.push(Event::TaskOpened { item, task: Box::new(task) });
    }
    record
}

/// Counts the external events that an ended orchestration has accepted, and that no worker has received.
fn undelivered_events(plan: &Plan<'_>, at: &InstanceKey, ended: &InstanceRecord) -> u32 {
    if !plan.has(Feature::SeparateRuns) {
        return 0;
    }
    let kept =
        (0..ended.kept().count()).filter_map(|number| KEPT_EVENTS.get(plan.view, (at, number)));
    let external = kept.filter(|Raw(event)| is_external(event));
    ended.kept().dropped().saturating_add(external.count() as u32)
}

fn is_replaced(record: &InstanceRecord, start: &wire::CreateInstanceRequest) -> bool {
    let policy = start.orchestration_id_reuse_policy.as_ref();
    let is_listed =
        policy.is_some_and(|it| it.replaceable_status.contains(&record.status().into()));
    record.phase() == Phase::Completed || (record.is_terminal() && is_listed)
}

fn raise(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    record: InstanceRecord,
    event: Bytes,
) -> Result<(), Rejection> {
    if !record.accepts(Request::CheckedEvent) {
        return Err(refusal(at, record.phase()));
    }
    add_or_keep(plan, at, record, event)
}

/// The run that follows a completed one. It takes over the external events of the inbox, from the first starting event on.
/// They stay in their rows, because an inbox can be larger than the memory of a command.
pub(crate) struct NextRun {
    request: wire::CreateInstanceRequest,
    clearance: Clearance,
    /// Position of the last event that the worker has received. `executionStarted` takes its place.
    received: Position,
    first_event: Position,
    events: u32,
    /// Size of those events that are not in the backlog.
    event_bytes: u64,
    backlog: Backlog,
    /// A suspension that has begun during the last turn.
    suspension: Option<Suspension>,
}

impl NextRun {
    /// Looks for a starting event that no worker has received.
    pub(crate) fn find(
        plan: &Plan<'_>,
        at: &InstanceKey,
        record: &InstanceRecord,
        received: Position,
    ) -> Option<NextRun> {
        let clearance = plan.gate(at).pass(record, Rerun::NewStart).ok()?;
        let mut unseen = read::inbox_one_by_one(plan.view, at, Some(received));
        let (first_event, request) =
            unseen.find_map(|(position, event)| Some((position, start_of(&event)?)))?;
        Some(NextRun {
            request,
            clearance,
            received,
            first_event,
            events: 0,
            event_bytes: 0,
            backlog: Backlog { is_inherited: true, ..Default::default() },
            suspension: record.suspension().filter(|_| plan.has(Feature::SeparateRuns)).cloned(),
        })
    }

    /// Returns whether an event stays in the inbox for this run.
    pub(crate) fn takes(&mut self, position: Position, event: &Bytes) -> bool {
        if position < self.first_event || !is_external(event) {
            return false;
        }
        self.events += 1;
        match position.is_in_backlog() {
            true => self.backlog.add(event),
            false => self.event_bytes += event.len() as u64,
        }
        true
    }

    pub(crate) fn start(self, plan: &mut Plan<'_>, at: &InstanceKey, completed: InstanceRecord) {
        plan.emit(Effect::InstanceChanged { at: at.clone(), status: completed.status() });
        let mut record = next_run(
            plan,
            at,
            Some(completed),
            self.request,
            Origin::default(),
            self.received,
            self.clearance,
        );
        let events = record.events_mut();
        events.arrived(self.events);
        if plan.has(Feature::Backlogs) {
            events.count_bytes(self.event_bytes);
        }
        if self.backlog.events > 0 {
            events.inherit_backlog(self.backlog);
        }
        if let Some(suspension) = self.suspension {
            record.suspend(suspension);
            reserve_suspension(plan, &mut record, false);
        }
        plan.write(at, record);
    }
}
