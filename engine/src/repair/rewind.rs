//! A rewind repeats each failed step that was not retried, and that no new step has followed (R4.75).
//!
//! The orchestrator has not reacted to such a failure, so the rest of the history replays without it. An example:
//!
//! | Turn | Arrives | The orchestrator then | The rewind |
//! | --- | --- | --- | --- |
//! | 1 | the start | begins `coupon` | |
//! | 2 | `coupon` fails | begins `charge` and `mail` | keeps this failure, because new steps follow it |
//! | 3 | `charge` fails | begins a timer | keeps this failure, because it was retried |
//! | 4 | the timer fires | begins `charge` again | |
//! | 5 | `charge` fails | fails | removes this attempt and the end |
//!
//! `mail` has no result, so it is removed too. The next turn then requests `charge` and `mail` again. If turn 5 had begun a
//! refund, the rewind would be refused.

use std::collections::{BTreeMap, BTreeSet};

use durahub_proto::wire::TaskFailureDetails;
use durahub_proto::wire::history_event::EventType;

use super::failures::{is_nondeterminism, is_step_error, names_failed_step, quotes, quotes_a_step};
use super::retry_timers::{PendingRetries, closing_timers};
use super::{ChildNeed, History, Mode, Refusal, Rewrite, Step, StepEffect, StepKind, Subject};
use crate::command::RepairOptions;
use crate::state::{Request, SkipReason};

pub(crate) fn rewind(subject: Subject<'_>) -> Result<Rewrite, Refusal> {
    let Subject { history, record, options, .. } = subject;
    let end = history.stored.saturating_sub(1);
    let last_event = history.event(end).filter(|_| record.accepts(Request::Rewind));
    let Some(EventType::ExecutionCompleted(completed)) = last_event else {
        return Err((SkipReason::WrongStatus, Vec::new()));
    };
    check_allowed(subject)?;

    let mut rewrite =
        Rewrite { end, keeps_calls: subject.knows_open_calls(), ..Default::default() };
    let error = completed.failure_details.clone().unwrap_or_default();
    if is_nondeterminism(&error) {
        forget_last_turn(history, &mut rewrite);
    } else {
        let failures = Failures::of(history, options);
        if is_step_error(&error) {
            failures.check_cause(&error)?;
            failures.repeat(&mut rewrite);
        } else if quotes_a_step(&error, history) || options.is_some_and(|it| it.repeats_failed) {
            failures.repeat(&mut rewrite);
        } else {
            // The server cannot tell a reworded failure from an unrelated bug.
            let staying = failures.unhandled().map(|(_, step)| (*step, StepEffect::StaysFailed));
            rewrite.effects.extend(staying);
        }
    }

    let steps = || history.steps.iter().enumerate();
    let repeats_child = rewrite.children.iter().any(|(_, need)| *need == ChildNeed::NewResult);
    for (number, step) in steps().filter(|(_, step)| step.last.is_none()) {
        // An unlock has withdrawn a lock request without a grant.
        if rewrite.keeps(step.first) && step.unlock.is_none() {
            rewrite.continue_open(number, step, ChildNeed::NewResult);
        }
    }
    rewrite.inbox = rewrite.arrivals_since(history, history.stored);
    if repeats_child
        && steps().all(|(_, step)| rewrite.keeps(step.first))
        && !options.is_some_and(|it| it.defers_children)
    {
        rewrite.mode = Mode::RewindOfChildren;
    }
    Ok(rewrite)
}

/// Refuses a termination, and locks that the end has released.
pub(super) fn check_allowed(Subject { history, options, .. }: Subject<'_>) -> Result<(), Refusal> {
    let end = history.stored.saturating_sub(1);
    let termination = history.steps.iter().position(|step| step.kind == StepKind::Termination);
    if let Some(termination) = termination.filter(|_| options.is_some()) {
        return Err((SkipReason::Terminated, vec![termination]));
    }
    let is_held = |step: &Step| match step.unlock {
        // Python releases its locks in the turn in which the orchestrator fails.
        Some(unlock) => history.turns[unlock] == history.turns[end],
        None => step.last.is_some(),
    };
    match history.steps.iter().position(|step| step.kind == StepKind::Lock && is_held(step)) {
        Some(lock) => Err((SkipReason::LocksLost, vec![lock])),
        None => Ok(()),
    }
}

/// Refuses a compensated saga whose error [`is_step_error`] does not know, such as that of a Functions app. Only previews ask this.
pub(super) fn check_wrapped_cause(
    Subject { history, options, .. }: Subject<'_>,
) -> Result<(), Refusal> {
    match history.error().filter(|error| names_failed_step(error)) {
        Some(error) => Failures::of(history, options).check_cause(error),
        None => Ok(()),
    }
}

/// After a non-determinism error, older versions have stored the actions of the code that did not fit.
fn forget_last_turn(history: &History, rewrite: &mut Rewrite) {
    for (number, step) in history.steps.iter().enumerate() {
        if step.kind.is_request() && history.turns[step.first] == history.turns[rewrite.end] {
            rewrite.keeps_calls &= step.kind != StepKind::EntityCall;
            rewrite.removed.insert(step.first);
            rewrite.effects.push((number, StepEffect::Forgotten));
            rewrite.children.extend(step.child.as_ref().map(|_| (number, ChildNeed::Ended)));
        }
    }
}

/// Numbers of steps, each under the index of one of its events.
pub(super) type StepsByEvent = BTreeMap<usize, usize>;

/// Returns the failed steps that are not retried, by the events of their failures.
pub(super) fn failed_steps(
    history: &History,
    is_retried: impl Fn(usize, &Step) -> bool,
) -> StepsByEvent {
    let failed =
        history.select(|number, step| history.has_failed(step) && !is_retried(number, step));
    failed.into_iter().filter_map(|it| Some((history.steps[it].last?, it))).collect()
}

/// The failed steps of a history, and what the orchestrator has done after them.
struct Failures<'a> {
    history: &'a History,
    /// The steps whose last attempt has failed, by the event of the failure.
    failed: StepsByEvent,
    /// The requests that belong to no retry, by their first event. A lock is also here under its unlock.
    new_steps: StepsByEvent,
    /// The result of [`closing_timers`].
    closing_timers: BTreeMap<usize, u32>,
    /// See [`PendingRetries::last_timers`].
    last_timers: BTreeSet<usize>,
}

impl<'a> Failures<'a> {
    /// The SDKs retry with ordinary timers and calls, which must not count as a reaction to the failure. For example, in `charge`,
    /// timer, `charge`, `refund`, the second `charge` is the failed step, and only `refund` is a new step after it.
    fn of(history: &'a History, options: Option<&RepairOptions>) -> Failures<'a> {
        let mut failed = failed_steps(history, |_, step| step.is_retried);
        let closing_timers = options.map(|_| closing_timers(history, &failed)).unwrap_or_default();
        // A parallel step may have been waiting for its next attempt, so its failure was not final.
        let pending =
            PendingRetries::of(history, &closing_timers, &failed, |it| history.is_unanswered(it));
        failed.retain(|failure, _| !pending.kept_failures.contains(failure));

        let mut new_steps = StepsByEvent::new();
        for (number, step) in history.steps.iter().enumerate() {
            let belongs_to_retry = step.retries.is_some()
                || step.is_retry_timer
                || closing_timers.contains_key(&number)
                || pending.last_timers.contains(&number)
                || pending.kept_timers.contains(&number);
            if step.kind.is_request() && !belongs_to_retry {
                new_steps.insert(step.first, number);
                new_steps.extend(step.unlock.map(|unlock| (unlock, number)));
            }
        }
        Failures { history, failed, new_steps, closing_timers, last_timers: pending.last_timers }
    }

    /// The failures that no new step has followed.
    fn unhandled(&self) -> impl Iterator<Item = (&usize, &usize)> {
        let last_new_step = self.new_steps.last_key_value().map_or(0, |(event, _)| *event);
        self.failed.range(last_new_step..)
    }

    /// Refuses the rewind if new steps have followed the failure that has ended the orchestration with `error`.
    fn check_cause(&self, error: &TaskFailureDetails) -> Result<(), Refusal> {
        let history = self.history;
        let is_quoted = |step: usize| {
            history.failure(&history.steps[step]).flatten().is_some_and(|it| quotes(error, it))
        };
        let seen = || self.failed.range(..history.stored);
        let quoted = seen().rfind(|(_, step)| is_quoted(**step));
        let Some((failure, cause)) = quoted.or_else(|| seen().next_back()) else { return Ok(()) };
        let later: BTreeSet<usize> =
            self.new_steps.range(failure..).map(|(_, step)| *step).collect();
        if later.is_empty() {
            return Ok(());
        }
        Err((SkipReason::NewSteps, std::iter::once(*cause).chain(later).collect()))
    }

    /// Removes the unhandled failures, and the timers that the orchestrator has created because of them.
    fn repeat(&self, rewrite: &mut Rewrite) {
        let history = self.history;
        let mut repeated_turns = BTreeSet::new();
        for (&failure, &number) in self.unhandled() {
            let step = &history.steps[number];
            repeated_turns.insert(history.turns[failure]);
            rewrite.removed.insert(failure);
            rewrite.effects.push((number, StepEffect::Repeats));
            if step.child.is_some() {
                rewrite.children.push((number, ChildNeed::NewResult));
            } else {
                rewrite.removed.insert(step.first);
            }
        }
        rewrite.removed.extend(self.last_timers.iter().map(|timer| history.steps[*timer].first));
        for (number, turn) in &self.closing_timers {
            if repeated_turns.contains(turn) {
                rewrite.remove_timer(history, *number);
            }
        }
        rewrite.unused_ids.sort_unstable();
    }
}
