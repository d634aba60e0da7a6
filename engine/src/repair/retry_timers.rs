//! Finds the timers of retry policies that no further attempt has followed. A rewind must not take them for new steps.

use std::collections::{BTreeMap, BTreeSet};

use super::rewind::StepsByEvent;
use super::{History, Step, StepKind};

/// The unit of time in .NET, in nanoseconds.
const TICK: i64 = 100;

/// Returns the timers with which .NET ends a retry policy, each with the turn in which the last attempt has failed.
///
/// Such a timer is due at the time of this turn. It also begins in this turn, unless a reset has forgotten it.
pub(super) fn closing_timers(history: &History, failed: &StepsByEvent) -> BTreeMap<usize, u32> {
    // The number of failures that have no timer yet, by the time and the number of their turn.
    let mut unmatched: BTreeMap<(i64, u32), usize> = BTreeMap::new();
    for (failure, _) in failed.range(..history.stored) {
        let turn = history.turns[*failure];
        *unmatched.entry((history.time_of_turn(turn), turn)).or_default() += 1;
    }
    let mut timers = BTreeMap::new();
    for (number, step) in history.steps.iter().enumerate().filter(|(_, it)| !it.is_retry_timer) {
        let Some(due) = history.due(step) else { continue };
        let turns_at_due = unmatched.range_mut((due, 0)..(due.saturating_add(TICK), 0));
        for (&(_, turn), failures) in turns_at_due.rev() {
            if *failures > 0 && turn <= history.turns[step.first] {
                *failures -= 1;
                timers.insert(number, turn);
                break;
            }
        }
    }
    timers
}

/// The open timers that began in the turn of a failure. The history does not say for which failure each one waits.
#[derive(Default)]
pub(super) struct PendingRetries {
    /// Those that are the last requests of the history. A rewind removes them, and the orchestrator creates them again if it
    /// needs them.
    pub(super) last_timers: BTreeSet<usize>,
    /// The earlier ones, if their turn has one for each failure. They must keep their ids, so they stay.
    pub(super) kept_timers: BTreeSet<usize>,
    /// The events of the failures that stay together with these timers.
    pub(super) kept_failures: BTreeSet<usize>,
}

#[derive(Default)]
struct FailingTurn {
    failures: Vec<usize>,
    timers: Vec<usize>,
}

impl PendingRetries {
    pub(super) fn of(
        history: &History,
        closing_timers: &BTreeMap<usize, u32>,
        failed: &StepsByEvent,
        is_open: impl Fn(&Step) -> bool,
    ) -> PendingRetries {
        let mut turns: BTreeMap<u32, FailingTurn> = BTreeMap::new();
        for failure in failed.keys() {
            turns.entry(history.turns[*failure]).or_default().failures.push(*failure);
        }
        let mut pending = PendingRetries::default();
        let mut is_at_end = true;
        for (number, step) in history.steps.iter().enumerate().rev() {
            if !step.kind.is_request() || closing_timers.contains_key(&number) {
                continue;
            }
            let is_open_timer = step.kind == StepKind::Timer && is_open(step);
            let turn = if is_open_timer { turns.get_mut(&history.turns[step.first]) } else { None };
            match turn {
                Some(_) if is_at_end => {
                    pending.last_timers.insert(number);
                }
                Some(turn) => turn.timers.push(number),
                None => is_at_end = false,
            }
        }
        for turn in turns.into_values().filter(|it| it.failures.len() == it.timers.len()) {
            pending.kept_failures.extend(turn.failures);
            pending.kept_timers.extend(turn.timers);
        }
        pending
    }
}
