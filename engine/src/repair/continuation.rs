//! Computes the history with which a member of a family continues. The rules err towards a refusal, and none knows a shape of program.
//!
//! 1. Only the [last steps](super::last_steps) run again, if they have failed or have no result.
//! 2. The repair is refused if something can have overtaken them ([`Continuation::check`]).
//! 3. The failing turn runs again, at the present time, with all that has arrived since. Its answer decides whether the steps
//!    run (`decide/repairs/repair_turn.rs`).
//!
//! .NET and Functions report no end while a step is open. Their empty answer proves nothing, so they have stricter rules.

use std::collections::BTreeMap;

use super::failures::{has_error_of, is_nondeterminism};
use super::last_steps::LastSteps;
use super::rewind::check_allowed;
use super::{
    ChildNeed, History, Mode, Refusal, Rewrite, Step, StepEffect, StepKind, Subject, TimerShift,
};
use crate::command::Feature;
use crate::decide::instances::backlog;
use crate::state::{InstanceRecord, Phase, RepairTurn, SkipReason};

/// What the turn after the repair must know.
#[derive(Default)]
pub(crate) struct ExpectedTurn {
    /// The steps that the code requests again, and that run only if it does nothing else.
    pub(crate) repeated: Vec<usize>,
    /// The steps whose requests are no reaction of the code: locks, and the next attempts of retry policies.
    pub(crate) harmless: Vec<usize>,
    /// See [`LastSteps::turn`].
    pub(crate) last_turn: u32,
    /// The timers and events since the last steps began.
    pub(crate) arrivals: Vec<usize>,
    /// Whether a step runs again, so that no event may wait in a backlog.
    pub(crate) needs_all_events: bool,
    /// The flags of the stored turn. Its lists are empty.
    pub(crate) flags: RepairTurn,
    /// See [`RepairTurn::timeouts`] and [`RepairTurn::backoffs`].
    pub(crate) timeouts: Vec<usize>,
    pub(crate) backoffs: Vec<usize>,
}

pub(super) fn rewrite(
    subject: Subject<'_>,
    is_planned: &dyn Fn(u64) -> bool,
) -> Result<Rewrite, Refusal> {
    let Subject { history, record, options, now, .. } = subject;
    check_state(subject)?;
    let last = LastSteps::of(history);
    let mut continuation = Continuation {
        history,
        record,
        overdue_until: now.saturating_sub(TimerShift::of(subject).time),
        sent_bytes: sent_bytes(subject),
        has_step_error: has_error_of(history, last.steps.iter().map(|it| &history.steps[*it])),
        last,
        rewrite: Rewrite { keeps_calls: subject.knows_open_calls(), ..Default::default() },
        turn: ExpectedTurn::default(),
    };
    continuation.take_failures_back(options.is_some_and(|it| it.repeats_failed));
    continuation.continue_open_steps()?;
    continuation.check(is_planned)?;
    Ok(continuation.finish())
}

/// The record has not counted the inputs from before an upgrade, so this reads them.
fn sent_bytes(Subject { gate, history, record, .. }: Subject<'_>) -> u64 {
    let inputs = (0..history.stored).filter_map(|index| history.omitted_input(index));
    let omitted =
        if gate.has(Feature::SentSizes) { inputs.map(|it| it.len() as u64).sum() } else { 0 };
    record.history().bytes().saturating_sub(omitted)
}

fn check_state(subject: Subject<'_>) -> Result<(), Refusal> {
    let Subject { history, record, .. } = subject;
    let refuse = |reason| Err((reason, Vec::new()));
    match record.phase() {
        Phase::Failed if record.kept().dropped() > 0 => refuse(SkipReason::EventsDropped),
        // Nothing says any more which step has failed, so the code could begin it like a new one.
        Phase::Failed if record.repair().lacks_requests() => refuse(SkipReason::InterruptedRepair),
        Phase::Failed => check_allowed(subject),
        // Its children would have to wait for a turn that does not come.
        Phase::Active if record.is_suspended() || record.is_held() => refuse(SkipReason::OpenStep),
        // The repair begins a new generation, which the result of an activity or an entity call would not reach.
        Phase::Active if !record.repair().is_rewinding() && !record.awaits_repair_turn() => {
            let open = history.steps.iter().position(Step::is_open_work);
            open.map_or(Ok(()), |number| Err((SkipReason::OpenStep, vec![number])))
        }
        _ => refuse(SkipReason::WrongStatus),
    }
}

struct Continuation<'a> {
    history: &'a History,
    record: &'a InstanceRecord,
    last: LastSteps<'a>,
    has_step_error: bool,
    /// An open timer with a due time up to this one fires at once.
    overdue_until: i64,
    /// Size of the history in a turn.
    sent_bytes: u64,
    rewrite: Rewrite,
    turn: ExpectedTurn,
}

impl Continuation<'_> {
    /// Removes the failures of the last steps. A child that is in no plan gives its failure again.
    fn take_failures_back(&mut self, repeats_failed: bool) {
        let history = self.history;
        // Otherwise the code may have given the step up, and has only waited for its end.
        let repeats_own = self.record.reports_ends() || self.has_step_error || repeats_failed;
        for (&failure, &number) in &self.last.failed {
            let step = &history.steps[number];
            if self.last.pending.kept_failures.contains(&failure) {
                self.turn.harmless.push(number);
                self.rewrite.effects.push((number, StepEffect::BeginsNextAttempt));
            } else if !self.last.steps.contains(&number) {
                continue;
            } else if step.child.is_some() {
                self.rewrite.removed.insert(failure);
                self.rewrite.children.push((number, ChildNeed::NewResult));
                self.rewrite.effects.push((number, StepEffect::Repeats));
            } else if self.record.is_terminal() && repeats_own {
                self.rewrite.removed.extend([step.first, failure]);
                self.rewrite.effects.push((number, StepEffect::Repeats));
                self.turn.repeated.push(number);
            } else {
                self.rewrite.effects.push((number, StepEffect::StaysFailed));
            }
        }
        self.remove_policy_timers();
    }

    /// Removes the timers with which retry policies have answered the removed failures.
    fn remove_policy_timers(&mut self) {
        let (history, rewrite) = (self.history, &mut self.rewrite);
        let last_timers = self.last.pending.last_timers.iter();
        rewrite.removed.extend(last_timers.map(|it| history.steps[*it].first));
        // For each turn, the number of its closing timers that stay with their failures.
        let mut staying: BTreeMap<u32, usize> = BTreeMap::new();
        let mut has_removal = BTreeMap::new();
        for (failure, number) in &self.last.failed {
            let (turn, is_removed) = (history.turns[*failure], rewrite.removed.contains(failure));
            *has_removal.entry(turn).or_default() |= is_removed;
            *staying.entry(turn).or_default() +=
                usize::from(!is_removed && history.steps[*number].retries.is_some());
        }
        for (number, turn) in self.last.closing_timers.iter().filter(|(_, turn)| has_removal[*turn])
        {
            match staying.get_mut(turn) {
                Some(count @ 1..) => *count -= 1,
                _ => rewrite.remove_timer(history, *number),
            }
        }
        rewrite.unused_ids.sort_unstable();
    }

    fn continue_open_steps(&mut self) -> Result<(), Refusal> {
        let mut earlier = Vec::new();
        for (number, step) in self.history.steps.iter().enumerate() {
            // An unlock has withdrawn a lock request without a grant.
            if step.last.is_some() || step.unlock.is_some() || step.kind == StepKind::Timer {
                continue;
            }
            let is_last = self.last.steps.contains(&number);
            let need = if is_last { ChildNeed::NewResult } else { ChildNeed::AnyResult };
            self.rewrite.continue_open(number, step, need);
            match step.kind {
                _ if !self.rewrite.removed.contains(&step.first) => {}
                StepKind::Lock => self.turn.harmless.push(number),
                _ if is_last => self.turn.repeated.push(number),
                // It may have lost a race, but the code may also still await it.
                _ => earlier.push(number),
            }
        }
        if earlier.is_empty() { Ok(()) } else { Err((SkipReason::EarlierOpenStep, earlier)) }
    }

    /// Refuses to run steps again that something can have overtaken.
    fn check(&mut self, is_planned: &dyn Fn(u64) -> bool) -> Result<(), Refusal> {
        let (history, last) = (self.history, &self.last);
        let is_overdue =
            |step: &Step| history.due(step).is_some_and(|due| due <= self.overdue_until);
        let last_steps = || last.steps.iter().map(|it| (*it, &history.steps[*it]));
        let repeats_child = last_steps()
            .any(|(_, step)| step.child.as_ref().is_some_and(|(item, _)| is_planned(item.number)));
        let has_failure = last_steps().any(|(_, step)| history.has_failed(step));
        let arrivals = last.arrivals(last.turn + 1, &is_overdue);
        self.turn.last_turn = last.turn;
        self.turn.flags.is_after_bug = !has_failure && !repeats_child && arrivals.is_empty();
        self.turn.flags.is_overtaken =
            arrivals.iter().any(|it| history.steps[*it].kind == StepKind::Timer);
        self.turn.arrivals.clone_from(&arrivals);
        if self.turn.repeated.is_empty() && !repeats_child {
            return self.check_old_code();
        }

        let unread = arrivals.iter().map(|it| &history.steps[*it]);
        let unread =
            unread.filter(|it| it.kind == StepKind::EventReceived && it.first >= history.stored);
        let unread_bytes = unread.map(|it| history.encoded[it.first].len() as u64).sum();
        if !backlog::can_arrive_at_once(self.sent_bytes, unread_bytes) {
            return Err((SkipReason::TooManyEvents, Vec::new()));
        }
        self.turn.needs_all_events = true;

        let timers = Vec::from_iter(last_steps().filter(|(_, it)| it.kind == StepKind::Timer));
        let fired = timers.iter().filter(|(_, it)| it.last.is_some() || is_overdue(it));
        let timeouts = Vec::from_iter(fired.map(|(number, _)| *number));
        if !timeouts.is_empty() {
            return Err((SkipReason::TimedOut, timeouts));
        }
        let winners = last.winning_events();
        if !winners.is_empty() {
            return Err((SkipReason::Overtaken, winners));
        }
        self.turn.timeouts = timers.iter().map(|(number, _)| *number).collect();
        if last.may_be_mixed() {
            return Err((SkipReason::MixedSteps, last.steps.iter().copied().collect()));
        }
        // Code that has passed a step's error on was still waiting for that step when it failed.
        let is_passed_on = |it: &&usize| self.has_step_error && self.rewrite.removed.contains(it);
        let failures = last.failed.keys().filter(is_passed_on);
        let unseen = match failures.map(|it| history.turns[*it]).min() {
            Some(turn) => last.arrivals(turn, &is_overdue),
            None => arrivals,
        };
        self.turn.flags.needs_reported_end = !unseen.is_empty();
        if self.turn.flags.needs_reported_end && !self.record.reports_ends() {
            return Err((SkipReason::MayHaveEnded, unseen));
        }
        self.check_old_code()
    }

    /// After a non-determinism error, older versions have stored the requests of the code that did not fit. A rewind forgets them.
    fn check_old_code(&self) -> Result<(), Refusal> {
        let has_misfit = self.history.error().is_some_and(is_nondeterminism);
        if has_misfit && self.has_failing_turn_begun_steps() {
            return Err((SkipReason::NoSuchStep, Vec::new()));
        }
        Ok(())
    }

    fn has_failing_turn_begun_steps(&self) -> bool {
        let history = self.history;
        let turn = history.turns[history.stored.saturating_sub(1)];
        let stays = |step: &Step| {
            step.kind.is_request()
                && history.turns[step.first] == turn
                && !self.rewrite.removed.contains(&step.first)
        };
        self.last.turn == turn || history.steps.iter().any(stays)
    }

    fn finish(mut self) -> Rewrite {
        let history = self.history;
        let last_event = history.stored.saturating_sub(1);
        self.rewrite.end = match self.record.is_terminal() {
            false => history.stored,
            // Generated ids derive from the time of this turn, and its steps may have used them.
            true if self.has_failing_turn_begun_steps() => last_event,
            true => history.turns.partition_point(|it| *it < history.turns[last_event]),
        };
        let mut rewrite = self.rewrite;
        rewrite.inbox = rewrite.arrivals_since(history, rewrite.end);
        let can_fire = |timer: &Step| {
            rewrite.keeps(timer.first) && timer.last.is_none_or(|it| it >= rewrite.end)
        };
        let backoffs = self.last.policy_timers.into_iter();
        self.turn.backoffs = backoffs.filter(|it| can_fire(&history.steps[*it])).collect();
        rewrite.mode = Mode::Continuation(Box::new(self.turn));
        rewrite
    }
}
