//! Finds the last steps of a history: those of the last turn that has begun any step or timer.
//!
//! An earlier step may have lost a race, and the code may have compensated it since. So a repair repeats only the last steps. The
//! attempts of a retry policy count as its first one, and its timers count as nothing:
//!
//! | Turn | Arrives | The orchestrator begins | Counts for turn |
//! | --- | --- | --- | --- |
//! | 1 | the start | `reserve` | 1 |
//! | 2 | the result of `reserve` | `charge` | 2 |
//! | 3 | `charge` fails | a timer | |
//! | 4 | the timer fires | `charge` | 2, the last steps |

use std::collections::{BTreeMap, BTreeSet};

use super::failures::has_error_of;
use super::retry_timers::{PendingRetries, closing_timers};
use super::rewind::{StepsByEvent, failed_steps};
use super::{History, Retry, Step, StepKind};

pub(super) struct LastSteps<'a> {
    history: &'a History,
    /// The turn that has begun them.
    pub(super) turn: u32,
    /// Their last attempts, and the timers of that turn.
    pub(super) steps: BTreeSet<usize>,
    /// The steps of all turns whose last attempt has failed.
    pub(super) failed: StepsByEvent,
    /// The result of [`closing_timers`].
    pub(super) closing_timers: BTreeMap<usize, u32>,
    /// The retries that were in their backoff when a sibling failed the orchestration.
    pub(super) pending: PendingRetries,
    /// All timers of retry policies.
    pub(super) policy_timers: BTreeSet<usize>,
}

impl<'a> LastSteps<'a> {
    pub(super) fn of(history: &'a History) -> LastSteps<'a> {
        let retries: Vec<_> =
            history.retries.iter().filter(|it| is_same_call(history, it)).collect();
        let mut first_turns: Vec<_> = history.steps.iter().map(|it| it.turn).collect();
        retries.iter().for_each(|it| first_turns[it.step] = first_turns[it.failed]);
        let retried: BTreeSet<_> = retries.iter().map(|it| it.failed).collect();

        let failed = failed_steps(history, |number, _| retried.contains(&number));
        let closing_timers = closing_timers(history, &failed);
        let pending = pending_retries(history, &closing_timers, &failed);
        let mut policy_timers: BTreeSet<_> = retries.iter().filter_map(|it| it.timer).collect();
        policy_timers
            .extend(closing_timers.keys().chain(&pending.last_timers).chain(&pending.kept_timers));

        let requests =
            history.select(|number, it| it.kind.is_request() && !policy_timers.contains(&number));
        let unlocks = history.steps.iter().filter_map(|it| it.unlock).map(|it| history.turns[it]);
        let turn = requests.iter().map(|it| first_turns[*it]).chain(unlocks).max().unwrap_or(0);
        let is_last = |it: &usize| first_turns[*it] == turn && !retried.contains(it);
        let steps = requests.into_iter().filter(is_last).collect();
        LastSteps { history, turn, steps, failed, closing_timers, pending, policy_timers }
    }

    /// The last steps that are no timers.
    fn work(&self) -> impl Iterator<Item = &Step> {
        self.steps.iter().map(|it| &self.history.steps[*it]).filter(|it| it.kind != StepKind::Timer)
    }

    /// Returns the timers and events from the turn `since` on, also the kept ones. An open timer counts if `is_overdue`.
    pub(super) fn arrivals(&self, since: u32, is_overdue: &dyn Fn(&Step) -> bool) -> Vec<usize> {
        let is_since = |event: usize| self.history.turns[event] >= since;
        self.history.select(|number, step| match step.kind {
            StepKind::EventReceived => is_since(step.first) && !self.history.is_dropped(step),
            StepKind::Timer if self.policy_timers.contains(&number) => false,
            StepKind::Timer => step.last.map_or_else(|| is_overdue(step), is_since),
            _ => false,
        })
    }

    /// Returns the events that the code has answered with a new custom status, while one of the last steps was open.
    pub(super) fn winning_events(&self) -> Vec<usize> {
        let history = self.history;
        let open_until = self.work().map(|it| it.last.unwrap_or(usize::MAX)).max().unwrap_or(0);
        let mut events = self.arrivals(self.turn + 1, &|_| false);
        events.retain(|it| {
            history.steps[*it].first < open_until && history.has_changed_status(&history.steps[*it])
        });
        events
    }

    /// Whether the last steps can be a loser and its compensation.
    ///
    /// Say that a timer has fired while `reserve` ran. The code calls `charge`, sees the timer, and calls `release` in the same turn.
    /// That cannot happen if each earlier turn had one input, and the code answered it at once.
    pub(super) fn may_be_mixed(&self) -> bool {
        let history = self.history;
        if BTreeSet::from_iter(self.work().map(|it| history.name(it))).len() <= 1 {
            return false;
        }
        // The start is the input of the first turn.
        let mut inputs = BTreeMap::from([(1, 1)]);
        let mut answered = BTreeSet::new();
        for step in &history.steps {
            step.arrival().inspect(|it| *inputs.entry(history.turns[*it]).or_default() += 1);
            answered.extend(step.kind.is_request().then_some(step.turn));
            answered.extend(step.unlock.map(|it| history.turns[it]));
        }
        inputs.range(..=self.turn).any(|(turn, count)| *count > 1 || !answered.contains(turn))
    }

    /// Returns the requests of the turns after `turn`, without retries.
    pub(super) fn steps_after(&self, turn: u32) -> Vec<usize> {
        let is_new = |step: &Step| step.turn > turn && step.kind.is_request();
        self.history.select(|number, step| is_new(step) && !self.policy_timers.contains(&number))
    }
}

/// The next child of a batch can have the same name and input as the failed one. A retry has its id, or follows a backoff.
fn is_same_call(history: &History, retry: &Retry) -> bool {
    let id = |step: usize| history.steps[step].child.as_ref().map(|(_, it)| &it.instance);
    retry.timer.is_some() || id(retry.step) == id(retry.failed)
}

/// An open timer after a failure can be a backoff, or the beginning of a compensation. It counts as a backoff only if another step
/// has failed the orchestration meanwhile, as in a fan-out that ends with its first error.
fn pending_retries(
    history: &History,
    closing_timers: &BTreeMap<usize, u32>,
    failed: &StepsByEvent,
) -> PendingRetries {
    // A timer that has fired only in the failing turn counts as open, unless that turn has begun something.
    let failing_turn = history.turns.get(history.stored.saturating_sub(1)).copied();
    let has_acted = (history.steps.iter())
        .any(|it| it.kind.is_request() && Some(history.turns[it.first]) == failing_turn);
    let is_open = |timer: &Step| {
        history.is_unanswered(timer)
            || (!has_acted && timer.last.map(|it| history.turns[it]) == failing_turn)
    };
    let pending = PendingRetries::of(history, closing_timers, failed, is_open);
    let timers: Vec<_> = pending.last_timers.union(&pending.kept_timers).collect();
    let first_turn = timers.first().map(|it| history.steps[**it].turn);
    let failures = failed
        .range(..history.stored)
        .filter(|(event, _)| Some(history.turns[**event]) >= first_turn);
    let has_other_cause =
        has_error_of(history, history.steps.iter()) && failures.count() > timers.len();
    if has_other_cause { pending } else { PendingRetries::default() }
}
