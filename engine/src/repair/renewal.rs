//! Gives timers new time: the open ones of an orchestration that has stood still, and those around the step of a reset.
//!
//! An orchestrator races `ship` against a timer of five minutes, and the timer wins. After a reset to `ship`, the code computes
//! the same due time, because its clock continues at the old turn. That clock must not move: generated ids derive from it, and
//! serve as payment keys. So only the timer moves.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::{History, Rewrite, StepKind, Subject};
use crate::command::Feature;

/// How a repair moves the open timers.
pub(crate) struct TimerShift {
    /// The time since the end of the orchestration in nanoseconds, or 0 if no timer moves.
    pub(super) time: i64,
    /// The due times that move.
    due_times: RangeInclusive<i64>,
}

impl TimerShift {
    /// With the option, all timers move. A reset to the end moves those that have become due since the termination: a review must
    /// not expire because nobody could answer it.
    pub(crate) fn of(Subject { gate, record, options, now, .. }: Subject<'_>) -> TimerShift {
        let ended = record.completed().unwrap_or(now);
        let time = now.saturating_sub(ended).max(0);
        match options {
            Some(it) if it.shifts_timers => TimerShift { time, due_times: i64::MIN..=i64::MAX },
            Some(it) if it.to_end && gate.has(Feature::FinalStops) => {
                TimerShift { time, due_times: ended.saturating_add(1)..=now }
            }
            _ => TimerShift { time: 0, due_times: i64::MIN..=i64::MAX },
        }
    }

    pub(crate) fn moved(&self, due: i64) -> i64 {
        if self.due_times.contains(&due) { due.saturating_add(self.time) } else { due }
    }
}

/// Returns the timers that would end the repeated step `target` early, each with the time that it had left at this step.
pub(super) fn renewed_timers(history: &History, target: usize) -> BTreeMap<usize, i64> {
    let end = history.steps[target].first;
    let turn_time = history.time_of_turn(history.turns[end]);
    let replayed_time = history.time_of_turn(turn_before_repairs(history, target));
    let mut timers = BTreeMap::new();
    for (number, step) in history.steps.iter().enumerate() {
        let Some(due) = history.due(step) else { continue };
        let has_fired_since = number < target && step.last.is_some_and(|fired| fired >= end);
        // An earlier reset without the option has left a due time from before its turn.
        let left = due.saturating_sub(if due > turn_time { turn_time } else { replayed_time });
        if left > 0 && (has_fired_since || is_created_with_old_clock(history, target, number)) {
            timers.insert(number, left);
        }
    }
    timers
}

/// Returns the timers that fire at once after a repair.
pub(super) fn overdue_timers(subject: Subject<'_>, rewrite: &Rewrite) -> Vec<usize> {
    let (Subject { history, now, .. }, shift) = (subject, TimerShift::of(subject));
    history.select(|number, step| {
        let Some(due) = history.due(step) else { return false };
        let has_old_clock = |target| is_created_with_old_clock(history, target, number);
        match step.last {
            _ if rewrite.renewed_timers.contains_key(&number) => false,
            _ if !rewrite.keeps(step.first) => {
                due <= now && rewrite.mode.reset_step().is_some_and(has_old_clock)
            }
            Some(fired) => rewrite.inbox.binary_search(&fired).is_ok(),
            None => shift.moved(due) <= now,
        }
    })
}

/// Whether the replay after a reset reaches a forgotten step without any new event. An event would bring a new time.
fn is_created_with_old_clock(history: &History, target: usize, step: usize) -> bool {
    let turn_of = |step: usize| history.turns[history.steps[step].first];
    step >= target && history.steps[target].kind.is_request() && turn_of(step) == turn_of(target)
}

/// The first turn after a repair repeats the requests of the turn before it, with the clock of that turn.
fn turn_before_repairs(history: &History, target: usize) -> u32 {
    let mut turn = history.turns[history.steps[target].first];
    for repair in history.steps[..target].iter().rev() {
        if repair.kind == StepKind::Rewind && history.turns[repair.first] == turn {
            turn = turn.saturating_sub(1);
        }
    }
    turn
}
