//! Decides whether a timer ends the retries of the activities beside it (invariant S23).
//!
//! An order races `pay` against a timeout. Another one has cancelled the time limit of its approval, and pays afterwards. No SDK
//! reports a cancelled timer, so both timers fire, but only the first order has lost its interest in `pay`.
//!
//! 1. A fired timer holds all retries of its orchestration until its turn is stored.
//! 2. That turn ends the retries of the activities that began with the timer or before it, because it may be their timeout.
//! 3. The retries of later activities end when the code next begins something, or changes its custom status. An SDK that does not
//!    report its end may have ended with an empty answer, so each of its answers counts.
//!
//! The last failure follows the timer's turn. So a compensation that this turn begins gets its own retries.

use bytes::Bytes;
use durahub_proto::wire::history_event::EventType;

use super::backlog;
use super::turn::TurnCommit;
use crate::decide::Plan;
use crate::event::{event_type, is_fired_timer};
use crate::read;
use crate::state::tables::TASKS;
use crate::state::{InstanceKey, InstanceRecord, TimerRecord};

/// What the code has done in a turn.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Reaction {
    /// It certainly waits for the same steps as before.
    #[default]
    None,
    /// It has changed its custom status, or may have ended.
    Unclear,
    /// It has begun a step or a timer, or has ended.
    NewAction,
}

impl Plan<'_> {
    /// Holds the retries of an orchestration whose timer fires. Returns whether the caller must write `record`.
    pub(crate) fn hold_retries(
        &self,
        at: &InstanceKey,
        record: &mut InstanceRecord,
        timer: &TimerRecord,
    ) -> bool {
        // The timer itself is a pending step.
        if record.steps().pending() <= 1
            || TASKS.with((at, record.generation())).is_empty(self.view)
        {
            return false;
        }
        // The backlog waits for the activity, so the activity must not wait for this timer.
        if backlog::delays(self.view, at, record, timer) {
            return false;
        }
        let ends_below =
            if timer.later_steps > 0 { timer.later_steps } else { record.next_number() };
        record.retries_mut().timer_fired(ends_below);
        true
    }
}

impl TurnCommit {
    /// Ends or continues the retries, in a turn after which the generation continues.
    ///
    /// The first `received` events of the turn came from the inbox, and its steps have the numbers from `first_step` on.
    pub(super) fn answer_timers(&mut self, plan: &mut Plan<'_>, received: usize, first_step: u64) {
        let TurnCommit { at, record, reaction, .. } = self;
        // The first event is `orchestratorStarted`.
        let events = &self.appended[1..received];
        let overtaken = overtaken_by_timer(events, first_step, record.next_number());
        // Without a new action, the steps of the turn are those that a repair repeats. They are as old as the others.
        if *reaction != Reaction::NewAction && (overtaken.is_some() || self.repair.is_overtaken) {
            let next = record.next_number();
            record.retries_mut().overtaken(next);
        }
        let mut ends_below = match reaction {
            Reaction::None => 0,
            Reaction::Unclear => record.retries().overtaken_below(),
            Reaction::NewAction => record.retries().overtaken_below().max(overtaken.unwrap_or(0)),
        };
        let held = record.retries().unanswered_timer().filter(|_| overtaken.is_some());
        ends_below = ends_below.max(held.unwrap_or(0));
        plan.end_retries(at, record, ends_below);

        let waiting = || {
            read::inbox_one_by_one(plan.view, at, self.processed)
                .take_while(|(it, _)| !it.is_in_backlog())
        };
        if held.is_some() && !waiting().any(|(_, event)| is_fired_timer(&event)) {
            record.retries_mut().timer_answered();
            send_held_attempts(plan, at, record);
        }
    }
}

fn send_held_attempts(plan: &mut Plan<'_>, at: &InstanceKey, record: &InstanceRecord) {
    for (item, task) in read::retried_tasks(plan.view, at, record) {
        let is_held = task.retry.as_ref().is_some_and(|it| it.is_held);
        if is_held
            && item.first_number() >= record.retries().ended_below()
            && read::is_in_backoff(plan.view, &item, &task)
        {
            plan.hold_or_send(item, task, record);
        }
    }
}

/// Returns the number below which the steps of a turn may have lost a race. `None` if the turn has no timer among its `events`.
/// The steps that it has begun have the numbers from `first` up to `next`.
///
/// These steps usually answer the timer, like the charge after a wait. But say that one timer limits a whole order, and arrives in
/// one turn with the result of `reserve`. The code calls `charge`, sees the timer, and calls `release`. Any earlier event can have
/// begun a step in this way, so only the last step is taken as the answer to the timer.
pub(crate) fn overtaken_by_timer(events: &[Bytes], first: u64, next: u64) -> Option<u64> {
    let timer = events.iter().rposition(|it| is_fired_timer(it))?;
    let follows_progress = events[..timer].iter().any(can_begin_step);
    Some(if follows_progress { first.max(next.saturating_sub(1)) } else { first })
}

/// Whether the code of an orchestrator sees an event.
fn can_begin_step(event: &Bytes) -> bool {
    use EventType::{ExecutionResumed, ExecutionRewound, ExecutionSuspended};
    !matches!(
        event_type(event),
        Some(ExecutionSuspended(_) | ExecutionResumed(_) | ExecutionRewound(_))
    )
}
