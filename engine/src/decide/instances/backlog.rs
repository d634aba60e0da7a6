//! Decides which external events wait in the backlog of an orchestration, and when they arrive (R4.52a).
//!
//! An orchestrator reads one event, awaits an activity, and continues as new. Suppose that 100 events of 50 kB have queued
//! for it. If its first turn took all that fit, the result of the activity would no longer fit into a work item.
//!
//! So a generation takes only [`EVENT_BYTES`] at once. Further events arrive in portions while no step is open. The engine
//! cannot see whether the orchestrator also waits for an event during a step, so a timer limits this wait.
//!
//! An open timer often limits the wait for an event, so events do not wait for it. But the orchestrator may also sleep. So while
//! a timer is open, no event arrives that would make the turns too large for their worker.
//!
//! The numbers in this file decide the results of stored commands. Other numbers need a new [`Feature`].

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;

use crate::command::Feature;
use crate::decide::Plan;
use crate::event::{NO_ID, is_external, is_fired_timer};
use crate::state::keys::{Raw, Table, Value};
use crate::state::tables::{CHILDREN, INBOX, TASKS, TIMERS};
use crate::state::{
    ActionKey, Backlog, InstanceKey, InstanceRecord, Position, TimerKind, TimerRecord,
};
use crate::view::{Overlay, View, continue_if};
use crate::{Event, read};

/// Half of the work item that each SDK accepts.
const EVENT_BYTES: u64 = 2 << 20;
/// A history of this size leaves room for a large result, or for some retries.
const HISTORY_BYTES: u64 = 3 << 20;
/// The same for events with several names. One of them is more likely awaited, so this size leaves room only for small steps.
const MIXED_HISTORY_BYTES: u64 = (4 << 20) - PORTION_BYTES;
/// The smallest portion. A new generation gets no more, because its worker returns all unread events at continue-as-new.
const PORTION_BYTES: u64 = 256 << 10;
/// The room that a history keeps for a timer and a few small results, if it takes all events of a backlog.
const LAST_BYTES: u64 = 16 << 10;
/// A portion has at least this fraction of the generation's events. So a long history needs few turns.
const PORTION_DIVISOR: u64 = 16;

/// After this time, events that fit into the history no longer wait for a step. In nanoseconds.
const FIRST_PAUSE: i64 = 10 * 1_000_000_000;
/// After each further pause, one portion arrives even if it does not fit.
const LATER_PAUSE: i64 = 24 * 3600 * 1_000_000_000;
/// Number of the timer for these pauses. No step has it.
const TIMER_NUMBER: u64 = u64::MAX;

impl Plan<'_> {
    /// Whether a new event must go into the backlog. A timer follows the events that were in time for it.
    pub(crate) fn must_wait(&self, record: &InstanceRecord, event: &[u8]) -> bool {
        if record.events().in_backlog() > 0 {
            return is_external(event) || is_fired_timer(event);
        }
        if !self.has(Feature::Backlogs) {
            return false;
        }
        record.events().bytes() + event.len() as u64 > EVENT_BYTES && is_external(event)
    }

    /// After an external event, the caller must store `record`.
    pub(crate) fn add_to_backlog(
        &mut self,
        at: &InstanceKey,
        record: &mut InstanceRecord,
        event: Bytes,
    ) {
        if is_external(&event) {
            record.events_mut().joined_backlog(&event);
        }
        let position = self.next_position().in_backlog();
        self.push(Event::EventReceived { at: at.clone(), position, event });
    }

    /// Gives a backlog to the next generation. Its events stay in their rows, and its timers are deleted.
    pub(crate) fn inherit_backlog(
        &mut self,
        at: &InstanceKey,
        record: &mut InstanceRecord,
        old: &Backlog,
    ) {
        let Backlog { events, bytes, .. } = *old;
        for (position, _) in fired_timers(self.view, at, old) {
            self.push(Event::EventTaken { at: at.clone(), position });
        }
        record.events_mut().arrived(events);
        if record.events().unprocessed() > 0 {
            record.events_mut().inherit_backlog(Backlog {
                events,
                bytes,
                is_inherited: true,
                ..Default::default()
            });
        }
    }

    /// Handles the timer of a backlog. A pause does not count if it ends during a suspension or before a turn.
    pub(crate) fn end_backlog_pause(&mut self, at: &InstanceKey, mut record: InstanceRecord) {
        if is_idle(self.view, at, &record)
            && let Some(backlog) = record.events_mut().backlog_mut()
        {
            backlog.is_overdue = backlog.has_waited;
            backlog.has_waited = true;
            self.push(Event::InstanceWritten { at: at.clone(), record: Box::new(record) });
        }
    }

    /// The last step of each command: lets events arrive from the backlogs of the changed orchestrations. Unlike the other
    /// steps, it reads the rows as they are after the command.
    pub(crate) fn advance_backlogs(&mut self) {
        let changed = changed_backlogs(&self.events);
        if changed.is_empty() {
            return;
        }
        // `Suspend` reserves the position after its own for the resume, without taking it.
        self.positions += 1;
        let changes = self.changes();
        let rows = Overlay::new(self.view, &changes);
        for (at, has_new_timer) in changed {
            let Some(mut record) = read::head(&rows, &at) else { continue };
            let Some(mut backlog) = record.events().backlog().filter(|it| it.events > 0).cloned()
            else {
                continue;
            };
            if has_new_timer && backlog.first_timer == 0 {
                backlog.first_timer = self.next_position().in_backlog().sequence;
            }
            if has_new_timer && fits_completely(&record) {
                // Otherwise the result of a step could overtake its timeout.
                self.deliver_portion(&rows, &at, &mut record, &mut backlog, u64::MAX);
            } else {
                self.advance(&rows, &at, &mut record, &mut backlog);
            }
            if let Some(stored) = record.events_mut().backlog_mut() {
                *stored = backlog;
            }
            self.push(Event::InstanceWritten { at, record: Box::new(record) });
        }
    }

    fn advance(
        &mut self,
        rows: &dyn View,
        at: &InstanceKey,
        record: &mut InstanceRecord,
        backlog: &mut Backlog,
    ) {
        let is_due =
            std::mem::take(&mut backlog.is_overdue) || record.events().bytes() < PORTION_BYTES;
        if !is_due && !is_idle(rows, at, record) {
            return;
        }
        let item = pause_timer(at, record);
        let has_room = record.events().bytes() <= EVENT_BYTES || fits_completely(record);
        if is_due
            || (backlog.has_waited && has_room)
            || !has_open_step(rows, at, record, backlog.first_step)
        {
            let portion = PORTION_BYTES.max(record.events().bytes() / PORTION_DIVISOR);
            match room_beside_timer(rows, at, record, backlog, portion).filter(|_| !is_due) {
                None => self.deliver_portion(rows, at, record, backlog, portion),
                Some(0) => self.deliver_timers(rows, at, record, backlog),
                Some(room) => self.deliver_portion(rows, at, record, backlog, room),
            }
        } else if !TIMERS.contains(rows, &item) {
            let pause = if backlog.has_waited { LATER_PAUSE } else { FIRST_PAUSE };
            let timer = TimerRecord::new(TimerKind::Backlog, self.clock.saturating_add(pause));
            self.store_timer(item, TimerRecord { timer_id: NO_ID, ..timer });
        }
    }

    /// Lets the fired timers overtake the events for which the history has no room.
    fn deliver_timers(
        &mut self,
        rows: &dyn View,
        at: &InstanceKey,
        record: &mut InstanceRecord,
        backlog: &Backlog,
    ) {
        for (position, event) in fired_timers(rows, at, backlog) {
            self.push(Event::EventTaken { at: at.clone(), position });
            self.add_before_backlog(at, record, event);
        }
    }

    /// Moves `portion` bytes out of the backlog, but at least one event. The timers that directly follow move too.
    fn deliver_portion(
        &mut self,
        rows: &dyn View,
        at: &InstanceKey,
        record: &mut InstanceRecord,
        backlog: &mut Backlog,
        portion: u64,
    ) {
        let mut moved = 0;
        let waiting = INBOX.with(at).after(Some((at, Position::BEFORE_BACKLOG)));
        waiting.visit(rows, |(_, position), Raw(event)| {
            if !is_fired_timer(&event) {
                let bytes = event.len() as u64;
                if moved > 0 && moved + bytes > portion {
                    return ControlFlow::Break(());
                }
                moved += bytes;
                backlog.events = backlog.events.saturating_sub(1);
                backlog.bytes = backlog.bytes.saturating_sub(bytes);
                // `add_before_backlog` counts the event again.
                record.events_mut().taken();
            }
            self.push(Event::EventTaken { at: at.clone(), position });
            self.add_before_backlog(at, record, event);
            ControlFlow::Continue(())
        });
        let item = pause_timer(at, record);
        if backlog.events == 0
            && let Some(timer) = TIMERS.get(rows, &item)
        {
            self.push(Event::TimerCleared { item, due: timer.due });
        }
    }
}

/// Returns the part of the next `portion` that may arrive, if the rest must wait for a timer. 0 if the first event must wait.
fn room_beside_timer(
    rows: &dyn View,
    at: &InstanceKey,
    record: &InstanceRecord,
    backlog: &Backlog,
    portion: u64,
) -> Option<u64> {
    if record.message_bytes() == 0 {
        return None;
    }
    let history = record.history();
    let used = history.sent_bytes() + u64::from(history.events()) * read::EVENT_OVERHEAD;
    // The code may collect exactly these events against a deadline.
    let all = backlog.bytes + u64::from(backlog.events) * read::EVENT_OVERHEAD;
    if used + all + LAST_BYTES <= record.message_bytes() {
        return None;
    }
    // The last portion is left for the results of the next steps.
    let room = record.message_bytes().saturating_sub(used + PORTION_BYTES);
    let (_, Raw(first)) = INBOX.with(at).after(Some((at, Position::BEFORE_BACKLOG))).first(rows)?;
    let first = first.len() as u64;
    if portion.max(first) <= room {
        return None;
    }
    let timers = ActionKey { at: at.clone(), generation: record.generation(), number: 0 };
    let has_timer = has_row(rows, &TIMERS, &timers, |timer| timer.kind() == TimerKind::Timer)
        || !fired_timers(rows, at, backlog).is_empty();
    has_timer.then_some(if first <= room { room } else { 0 })
}

/// Returns the timers that have fired behind the events of a backlog.
fn fired_timers(rows: &dyn View, at: &InstanceKey, backlog: &Backlog) -> Vec<(Position, Bytes)> {
    let mut timers = Vec::new();
    if backlog.first_timer > 0 {
        INBOX.with(at).from((at, backlog.first_timer)).visit(rows, |(_, position), Raw(event)| {
            timers.extend(is_fired_timer(&event).then_some((position, event)));
            ControlFlow::Continue(())
        });
    }
    timers
}

fn pause_timer(at: &InstanceKey, record: &InstanceRecord) -> ActionKey {
    ActionKey { at: at.clone(), generation: record.generation(), number: TIMER_NUMBER }
}

/// Returns the orchestrations with a backlog that a command has changed, and whether a timer has joined each backlog.
fn changed_backlogs(events: &[Event]) -> BTreeMap<InstanceKey, bool> {
    let mut changed = BTreeMap::new();
    for event in events {
        match event {
            Event::InstanceWritten { at, record } if record.events().in_backlog() > 0 => {
                changed.entry(at.clone()).or_insert(false);
            }
            Event::EventReceived { at, position, event }
                if position.is_in_backlog() && is_fired_timer(event) =>
            {
                changed.insert(at.clone(), true);
            }
            _ => {}
        }
    }
    changed
}

/// Whether a timer counts as the result of a step: it is the backoff of a retry, or the timeout of a step that is still
/// open. Even such a timer follows the events if they fit.
pub(crate) fn is_overtaken_by(
    rows: &dyn View,
    at: &InstanceKey,
    record: &InstanceRecord,
    timer: &TimerRecord,
) -> bool {
    let is_timeout = || {
        timer
            .limited_steps
            .checked_sub(1)
            .is_some_and(|first| has_open_step(rows, at, record, first))
    };
    !fits_completely(record) && (timer.is_backoff || is_timeout())
}

/// Whether a timer that fires now gets no turn until the events before it have left the backlog.
pub(crate) fn delays(
    rows: &dyn View,
    at: &InstanceKey,
    record: &InstanceRecord,
    timer: &TimerRecord,
) -> bool {
    record.events().in_backlog() > 0
        && !fits_completely(record)
        && !is_overtaken_by(rows, at, record, timer)
}

/// Whether a history leaves room for results if it gets these external events without a backlog.
pub(crate) fn can_arrive_at_once(history_bytes: u64, event_bytes: u64) -> bool {
    event_bytes <= PORTION_BYTES || history_bytes + event_bytes <= HISTORY_BYTES
}

/// Whether the whole backlog can arrive during a step. An inherited one never does: it would fill the history in each
/// generation, and leave no room for a large result.
fn fits_completely(record: &InstanceRecord) -> bool {
    let used = record.history().sent_bytes().max(record.events().bytes());
    record.events().backlog().is_none_or(|backlog| {
        let framing = u64::from(record.history().events() + backlog.events) * read::EVENT_OVERHEAD;
        let limit = match backlog {
            Backlog { is_inherited: true, .. } => EVENT_BYTES,
            Backlog { has_other_name: true, .. } => MIXED_HISTORY_BYTES,
            _ => HISTORY_BYTES,
        };
        used + backlog.bytes + framing <= limit
    })
}

/// Notes a turn that has begun a step or changed the custom status. If it had only external events, the orchestrator does
/// not await its older steps. An example is a child that runs beside a loop over events.
pub(crate) fn note_reaction(record: &mut InstanceRecord, events: &[Bytes]) {
    let next_number = record.next_number();
    if let Some(backlog) =
        record.events_mut().backlog_mut().filter(|it| it.has_waited && !it.is_inherited)
        && events.iter().all(|event| is_external(event))
    {
        backlog.first_step = next_number;
        record.steps_mut().calls_left_behind();
    }
}

/// Whether the orchestration could run a turn, and has no event for it.
fn is_idle(rows: &dyn View, at: &InstanceKey, record: &InstanceRecord) -> bool {
    record.is_dispatchable() && read::first_position(rows, at, None).is_none()
}

/// A timer is no such step, because it often limits the wait for an event. The backoff of a retry is one.
fn has_open_step(rows: &dyn View, at: &InstanceKey, record: &InstanceRecord, number: u64) -> bool {
    let first = ActionKey { at: at.clone(), generation: record.generation(), number };
    record.steps().open_calls() > 0
        || record.steps().critical_section().is_some_and(|section| !section.granted)
        || has_row(rows, &TASKS, &first, |_| true)
        || has_row(rows, &CHILDREN, &first, |child| child.is_open())
        || has_row(rows, &TIMERS, &first, |timer| timer.is_backoff)
}

/// Searches the rows of one generation, from `first` on.
fn has_row<V: Value>(
    rows: &dyn View,
    table: &Table<ActionKey, V>,
    first: &ActionKey,
    is_wanted: fn(V) -> bool,
) -> bool {
    let mut is_found = false;
    table.with((&first.at, first.generation)).from(first).visit(rows, |item, row| {
        is_found = item.first_number() >= first.number && is_wanted(row);
        continue_if(!is_found)
    });
    is_found
}
