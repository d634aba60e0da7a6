//! `HoldTurn` discards a turn, so that the orchestration waits for other code. An operator can drop an event that no code can read.
//!
//! A deploy makes a subscription throw a `KeyError`. Its events stay in the inbox, and the leader sends the same turn again and
//! again. The first turn that a fixed worker commits ends the hold.

use crate::command::{ControlStep, Feature, HoldTurn};
use crate::decide::Plan;
use crate::event::{is_external, orchestrator_started};
use crate::repair::History;
use crate::reply::{CommandResult, Rejection, Reply};
use crate::state::{Hold, InstanceKey, InstanceRecord};
use crate::{Effect, Event, read};

/// Marks an orchestration as held. The next committed turn removes the mark.
pub(crate) fn hold_turn(plan: &mut Plan<'_>, command: HoldTurn) -> CommandResult {
    let HoldTurn { turn, failure, is_bug } = command;
    let (mut record, _) = read::current_turn(plan.view, &turn).ok_or(Rejection::StaleTurn)?;
    let old = record.end_hold();
    let hold = Hold {
        since: old.as_ref().map_or(plan.stamp.now, |it| it.since),
        failure,
        is_bug,
        is_indexed: plan.has(Feature::HeldBugs) || old.as_ref().is_some_and(|it| it.is_indexed),
    };
    if old.as_deref() != Some(&hold) {
        if hold.is_indexed {
            // The error may have another type.
            record.invalidate_index();
        }
        record.begin_hold(hold);
        plan.write(&turn.at(), record);
    }
    Ok(Reply::Held)
}

/// Deletes the queued external event with this hash. Returns `None` if there is none. The caller must write `record`.
///
/// The hold ends too. Otherwise it would stay for ever after its only event is gone. If the bug remains, the next turn holds the
/// orchestration again.
pub(crate) fn drop_event(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    record: &mut InstanceRecord,
    hash: u64,
) -> Option<()> {
    let mut inbox = read::inbox(plan.view, at, None);
    let index = inbox.iter().position(|(position, event)| {
        is_external(event) && read::hash_queued_event(*position, event) == hash
    })?;
    let (position, event) = inbox.remove(index);
    plan.push(Event::EventTaken { at: at.clone(), position });
    record.events_mut().dropped(&event);
    plan.emit(record.end_hold().map(|_| Effect::HoldEnded { at: at.clone() }));

    let first_position = inbox.first().map(|(position, _)| *position);
    plan.record_suspension(at, record, first_position);
    if first_position.is_some() {
        plan.emit(Effect::turn_ready(at, record));
    }
    Some(())
}

/// Hides an external event in the history from all later turns. Returns `None` if the command means no such event.
///
/// A wrong address arrives while an order reserves, so the SDK keeps it for later. The code reads it only after the charge, and
/// throws. Without the event, the same history replays, and the order waits for an address again.
pub(crate) fn drop_stored_event(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    command: &ControlStep,
) -> Option<()> {
    let mut record =
        read::head(plan.view, at).filter(|it| it.generation() == command.generation)?;
    let history = History::read(plan.view, at, &record);
    let step = history.steps.get(command.step as usize)?;
    if read::stored_event_hash(&history, &record, step)? != command.event_hash
        || history.has_answered(step)
    {
        return None;
    }
    record.history_mut().event_dropped(step.first as u32);
    if !record.is_terminal() {
        // A new row makes a running turn stale, and a worker's cached orchestrator too.
        record.advance_clock(plan.clock.max(record.clock().saturating_add(1)));
        let started = orchestrator_started(record.clock());
        plan.append(at, &mut record, vec![started]);
        plan.emit(record.end_hold().map(|_| Effect::HoldEnded { at: at.clone() }));
        plan.emit(Effect::turn_ready(at, &record));
    }
    plan.write(at, record);
    Some(())
}
