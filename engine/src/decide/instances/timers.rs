//! `FireTimers` fires the timers that are due (contract section 4.6).

use std::collections::BTreeMap;

use bytes::Bytes;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::{self};

use super::{backlog, request_keys};
use crate::command::{Feature, FireTimers};
use crate::decide::entities::entity_queue::EntityUpdate;
use crate::decide::entities::signal_entity::delete_request_ids;
use crate::decide::{Plan, legacy};
use crate::event::{EventExtension, NO_ID, extended, history};
use crate::reply::{CommandResult, Reply};
use crate::state::tables::{DUE_TIMERS, TIMERS};
use crate::state::{
    ActionKey, InstanceKey, InstanceRecord, Operation, TimerKind, TimerRecord, is_entity,
};
use crate::{Effect, Event, read};

/// Maximum number of timers that one command fires. The limit keeps commands short if many timers are due.
const BATCH: usize = 512;

pub(crate) fn fire_timers(plan: &mut Plan<'_>, command: FireTimers) -> CommandResult {
    // A timer never fires before its time, even if the leader requests it (R4.46).
    let due = DUE_TIMERS.with(()).through(command.up_to.min(plan.clock));
    #[cfg(feature = "testing")]
    let due = match durahub_proto::mistakes::Mistake::FireTimerEarly.is_on() {
        true => DUE_TIMERS.with(()).through(plan.clock + 100_000_000),
        false => due,
    };
    let due = due.limit(BATCH).keys(plan.view);
    let has_changed = match plan.has(Feature::TimerAnswers) {
        true => defer_retries(plan, &due),
        false => legacy::end_retries_before_timers(plan, &due),
    };
    // The rest of the command must see the changed rows.
    match has_changed {
        true => plan.afterwards(|plan| fire_all(plan, command, due)),
        false => fire_all(plan, command, due),
    }
    Ok(Reply::Done)
}

/// Defers the retries in the orchestrations whose own timers are due. Returns whether that has changed a row.
fn defer_retries(plan: &mut Plan<'_>, due: &[(i64, ActionKey)]) -> bool {
    let mut changed = BTreeMap::new();
    for (_, item) in due {
        let timer = TIMERS.get(plan.view, item).filter(|it| it.kind() == TimerKind::Timer);
        let Some(timer) = timer else { continue };
        let record = changed.get(&item.at).cloned().or_else(|| read::head(plan.view, &item.at));
        if let Some(mut record) =
            record.filter(|it| it.generation() == item.generation && !it.is_terminal())
            && plan.defer_retries(&item.at, &mut record, &timer)
        {
            changed.insert(item.at.clone(), record);
        }
    }
    let has_changed = !changed.is_empty();
    for (at, record) in changed {
        plan.push(Event::InstanceWritten { at, record: Box::new(record) });
    }
    has_changed
}

fn fire_all(plan: &mut Plan<'_>, command: FireTimers, due: Vec<(i64, ActionKey)>) {
    let more = due.len() == BATCH;
    let mut signals: BTreeMap<InstanceKey, Vec<Operation>> = BTreeMap::new();
    for (time, item) in due {
        if is_entity(&item.at.instance) {
            // A delayed operation of a deleted task hub is dropped.
            if read::hub_closed(plan.view, item.at.hub) {
                plan.push(Event::TimerCleared { item, due: time });
                continue;
            }
            let operation = TIMERS.get(plan.view, &item).and_then(|timer| timer.operation);
            signals.entry(item.at.clone()).or_default().extend(operation);
        } else if item.at.instance.is_empty() {
            // A deletion can store a new timer with the same key, so the old timer must be deleted first.
            plan.push(Event::TimerCleared { item: item.clone(), due: time });
            match item.number {
                _ if read::hub_closed(plan.view, item.at.hub) => {}
                request_keys::TIMER_NUMBER => request_keys::delete_expired(plan, item.at.hub),
                _ => delete_request_ids(plan, &item),
            }
            continue;
        } else if let Some(record) = read::head(plan.view, &item.at) {
            fire(plan, &item, record);
        }
        plan.push(Event::TimerCleared { item, due: time });
    }
    for (at, operations) in signals {
        let mut entity = EntityUpdate::load(plan, &at);
        operations.into_iter().for_each(|operation| entity.enqueue(plan, operation));
        entity.finish(plan);
    }
    plan.resume_restored_hubs();
    plan.handle_due_ends(command.up_to.min(plan.clock));
    if more {
        plan.emit(Effect::TimerSet { due: plan.clock });
    }
}

fn fire(plan: &mut Plan<'_>, item: &ActionKey, mut record: InstanceRecord) {
    let Some(timer) = TIMERS.get(plan.view, item) else { return };
    // A timer of an earlier generation has no effect (R4.48).
    if record.generation() != item.generation || record.is_terminal() {
        return;
    }
    match timer.kind() {
        // `fire_timers` itself handles the timers of entities and task hubs.
        TimerKind::Signal | TimerKind::Forget => {}
        TimerKind::Start => {
            record.end_wait_for_start();
            // The first turn must not begin before the scheduled start (R4.14), even if the clock of the next leader
            // is behind.
            record.advance_clock(plan.clock - 1);
            plan.emit(Effect::turn_ready(&item.at, &record));
            plan.write(&item.at, record);
        }
        TimerKind::Timer => {
            let event = timer.fired_event(plan.stamp.now);
            match backlog::is_overtaken_by(plan.view, &item.at, &record, &timer) {
                true => plan.add_before_backlog(&item.at, &mut record, event),
                false => plan.add_to_inbox(&item.at, &mut record, event),
            }
        }
        TimerKind::Retry => plan.end_backoff(item, record),
        TimerKind::Backlog => plan.end_backlog_pause(&item.at, record),
    }
}

impl TimerRecord {
    /// Encodes the history event with which the timer fires at the time `now`.
    pub(crate) fn fired_event(&self, now: i64) -> Bytes {
        let fired = wire::TimerFiredEvent { fire_at: self.fire_at, timer_id: self.timer_id };
        let event = history(NO_ID, now, EventType::TimerFired(fired));
        match self.may_be_part {
            true => {
                extended(&event, EventExtension { may_be_timer_part: true, ..Default::default() })
            }
            false => event,
        }
    }
}
