//! Answers one question from all that a turn contains: may the code have given up the steps that were open (invariant S23)?
//!
//! An order races `pay` against a timeout and against the event `withdrawn`. No SDK reports which one won. So the timer and the event
//! count as *rivals* of `pay`, and the answer of the code shows whether it has gone on without it.
//!
//! | The turn has | and the code | Older activities | Steps that a repair repeats |
//! | --- | --- | --- | --- |
//! | an event | begins something, or changes its custom status | get no retry | do not run |
//! | an event | does nothing | go on | run, if the SDK would report an end |
//! | a timer from their turn, or a later one | does anything or nothing | get no retry | do not run |
//! | an older timer | begins something | get no retry | do not run |
//! | an older timer | does nothing | get no retry after its next reaction | run, if the SDK would report an end |
//! | a timer | completes | are dropped | do not run |
//! | a part of a long timer | begins only the next part | go on | do not run |
//!
//! An SDK that does not report its end may have ended with an empty answer, so that counts as its reaction to a timer.
//!
//! A fired timer defers all retries of its orchestration until its turn is stored. The last failure follows that turn, so a
//! compensation that the turn begins gets its own retries.

use bytes::Bytes;
use durahub_proto::Text;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use durahub_proto::wire::{self, OrchestrationStatus};
use prost::Message as _;

use super::actions::SortedActions;
use super::backlog;
use super::turn::TurnCommit;
use crate::command::Feature;
use crate::decide::Plan;
use crate::decide::repairs::step_control::hash_input;
use crate::event::{EarlyEnd, EventExtension, event_type, extended, is_external, is_fired_timer};
use crate::read;
use crate::state::tables::TASKS;
use crate::state::{InstanceKey, InstanceRecord, TimerRecord};
use crate::time::nanos;

/// The SDKs cut a longer timer into parts of this length, in nanoseconds.
const TIMER_PART: i64 = 72 * 3600 * 1_000_000_000;
/// JavaScript and Java round their times to milliseconds.
const ROUNDING: u64 = 1_000_000;

/// What the code has done in a turn.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Reaction {
    /// The code certainly still waits for the same steps.
    #[default]
    None,
    /// It has changed its custom status, or may have ended.
    Unclear,
    /// It has begun a step or a timer, or has ended.
    NewAction,
}

/// What a turn contains that can win a race against a step. Empty if no step was open, and before [`Feature::LostSteps`].
#[derive(Default)]
pub(crate) struct Rivals {
    /// Index of the first external event among the events of the turn.
    event: Option<usize>,
    /// The ids of the fired timers.
    pub(crate) timers: Vec<i32>,
    /// Whether the code has only gone on with a long timer.
    continues_long_timer: bool,
    /// Whether it has changed its custom status.
    has_new_status: bool,
}

impl Rivals {
    pub(crate) fn has_event(&self) -> bool {
        self.event.is_some()
    }

    /// Whether the code has answered an event with a new custom status.
    pub(crate) fn has_event_with_status(&self) -> bool {
        self.has_event() && self.has_new_status
    }
}

impl Plan<'_> {
    /// Whether a timer or an event may already have won a race, although no turn has shown that yet.
    pub(crate) fn has_unanswered_rival(&self, at: &InstanceKey, record: &InstanceRecord) -> bool {
        let is_rival = |event: &Bytes| is_fired_timer(event) || is_external(event);
        record.is_suspended()
            || read::inbox_one_by_one(self.view, at, None).any(|(_, event)| is_rival(&event))
    }

    /// Defers the retries of an orchestration whose timer fires. Returns whether the caller must write `record`.
    pub(crate) fn defer_retries(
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
    /// Stores the custom status of a turn. Returns whether the code has set a new one.
    ///
    /// An order shows `charging`, and `failed` when `charge` fails. A repair removes that failure, so the next turn reports `charging`
    /// again. That is no answer to an event.
    pub(super) fn take_custom_status(
        &mut self,
        plan: &Plan<'_>,
        reported: Option<Text>,
        actions: &[wire::OrchestratorAction],
    ) -> bool {
        let is_failure = plan.has(Feature::LostSteps) && actions.iter().any(is_failure);
        let record = &mut self.record;
        let old = is_failure.then(|| hash_input(record.custom_status()));
        let is_changed = record.report_custom_status(reported);
        let earlier = record.status_before_failure();
        record.note_status_before_failure(if is_changed { old } else { old.and(earlier) });
        is_changed && earlier.is_none_or(|it| it != hash_input(record.custom_status()))
    }

    /// Looks at the events of the turn, before any action has joined them.
    pub(super) fn find_rivals(
        &mut self,
        plan: &Plan<'_>,
        sorted: &SortedActions,
        has_new_status: bool,
    ) {
        if !self.had_open_steps || !plan.has(Feature::LostSteps) {
            return;
        }
        let event = self.appended.iter().position(|it| is_external(it));
        let fired: Vec<_> = self.appended.iter().filter(|it| is_fired_timer(it)).collect();
        let is_part =
            |event: &Bytes| EventExtension::decode(&event[..]).is_ok_and(|it| it.may_be_timer_part);
        let continues_long_timer = !has_new_status
            && matches!(fired[..], [only] if is_part(only))
            && matches!(sorted.actions[..], [(_, Action::CreateTimer(_))]);
        let timers = fired.into_iter().filter_map(|event| match event_type(event)? {
            EventType::TimerFired(fired) => Some(fired.timer_id),
            _ => None,
        });
        self.rivals =
            Rivals { event, timers: timers.collect(), continues_long_timer, has_new_status };
        // A history has no custom status, so a later repair needs this mark.
        if let Some(index) = event.filter(|_| has_new_status) {
            let mark = EventExtension { has_changed_status: true, ..Default::default() };
            self.appended[index] = extended(&self.appended[index], mark);
        }
    }

    /// Whether a new timer has the length of a part. An SDK counts from the time of the turn, or from the end of the last part.
    pub(super) fn may_be_timer_part(&self, due: i64) -> bool {
        let begins_at = |time: i64| due.saturating_sub(TIMER_PART).abs_diff(time) < ROUNDING;
        let end_of_last_part =
            || match event_type(self.appended.iter().find(|it| is_fired_timer(it))?)? {
                EventType::TimerFired(fired) => fired.fire_at.as_ref().map(nanos),
                _ => None,
            };
        begins_at(self.record.clock())
            || (self.rivals.continues_long_timer && end_of_last_part().is_some_and(begins_at))
    }

    /// Ends or continues the retries, in a turn after which the generation continues.
    ///
    /// The first `received` events of the turn came from the inbox, and its steps have the numbers from `first_step` on.
    pub(super) fn answer_rivals(&mut self, plan: &mut Plan<'_>, received: usize, first_step: u64) {
        let TurnCommit { at, record, reaction, rivals, .. } = self;
        // The first event is `orchestratorStarted`.
        let events = &self.appended[1..received];
        let overtaken = overtaken_by_timer(events, first_step, record.next_number());
        let deferred = record.retries().unanswered_timer().filter(|_| overtaken.is_some());
        if !rivals.continues_long_timer {
            // Without a new action, the steps of the turn are those that a repair repeats. They are as old as the others.
            if *reaction != Reaction::NewAction && (overtaken.is_some() || self.repair.is_overtaken)
            {
                let next = record.next_number();
                record.retries_mut().overtaken(next);
            }
            let ends_below = match reaction {
                Reaction::None => 0,
                Reaction::Unclear => record.retries().overtaken_below(),
                Reaction::NewAction => {
                    record.retries().overtaken_below().max(overtaken.unwrap_or(0))
                }
            };
            let ends_below = ends_below.max(deferred.unwrap_or(0));
            let has_answered_event = rivals.has_event_with_status()
                || (rivals.has_event() && *reaction == Reaction::NewAction);
            match has_answered_event && first_step > ends_below {
                true => plan.end_retries(at, record, first_step, EarlyEnd::Event),
                false => plan.end_retries(at, record, ends_below, EarlyEnd::Timer),
            }
        }

        let waiting = || {
            read::inbox_one_by_one(plan.view, at, self.processed)
                .take_while(|(it, _)| !it.is_in_backlog())
        };
        if deferred.is_some() && !waiting().any(|(_, event)| is_fired_timer(&event)) {
            record.retries_mut().timer_answered();
            send_deferred_attempts(plan, at, record);
        }
    }
}

fn is_failure(action: &wire::OrchestratorAction) -> bool {
    matches!(
        &action.orchestrator_action_type,
        Some(Action::CompleteOrchestration(end)) if end.orchestration_status() == OrchestrationStatus::Failed
    )
}

fn send_deferred_attempts(plan: &mut Plan<'_>, at: &InstanceKey, record: &InstanceRecord) {
    for (item, task) in read::retried_tasks(plan.view, at, record) {
        let is_held = task.retry.as_ref().is_some_and(|it| it.is_held);
        if is_held
            && item.first_number() >= record.retries().ended_below()
            && read::is_in_backoff(plan.view, &item, &task)
        {
            plan.defer_or_send(item, task, record);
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
