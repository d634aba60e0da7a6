//! Repair, rewind and reset: computes the history with which an orchestration continues (contract section 4.10).
//!
//! Every prefix of a history replays. So each of them keeps a prefix, and removes from it only requests that the
//! orchestrator then makes again. The functions here read no rows. The command `Repair` and the query [`GetRepair`] both
//! call them, so a preview shows what the command does. The log contains the command, so their results must never change.
//!
//! A repair without [`RepairOptions`] is that of older versions. [`triage`] chooses the repairs for a whole family. It only
//! makes commands, so its rules may change.

mod check;
mod continuation;
mod failures;
mod family_check;
mod hazards;
mod last_steps;
mod last_turn;
mod next_attempts;
mod pairing;
mod preview;
mod renewal;
mod reset;
mod retries;
mod retry_timers;
mod rewind;
mod steps;
mod to_end;
mod triage;

use std::collections::{BTreeMap, BTreeSet};

use crate::command::{Feature, RepairOptions};
use crate::decide::legacy::take_back;
use crate::rerun::{Clearance, Gate, Rerun};
use crate::state::{ChildRecord, HandlerRef, InstanceRecord, RepairTurn, Request, SkipReason};

pub(crate) use check::ChildCheck;
pub use check::{Compensation, GetRepair, RepairAnswer, StepRef, UndoneBy};
pub(crate) use continuation::ExpectedTurn;
pub use failures::{comes_from_step, is_nondeterminism};
pub use family_check::FamilyCheck;
pub use hazards::Hazards;
pub(crate) use last_turn::request_of;
pub use last_turn::{
    FilteredTurn, ends_generation, filter_last_turn, listed_error, misplaced_action,
};
pub use next_attempts::GetNextAttempts;
pub(crate) use next_attempts::NextAttemptsAnswer;
pub use pairing::{Pairing, StepChange, StepKind};
pub use preview::{Preview, PreviewRefusal, StepGroup, merge};
pub(crate) use renewal::TimerShift;
pub use retries::{Retry, StepOutline, find_retries, waiting_retries};
pub(crate) use rewind::rewind;
pub(crate) use steps::{History, Step};
pub(crate) use to_end::{TERMINATED, needs_of_failed_parent};

#[cfg(test)]
pub(crate) use triage::DiagnosedChild;
pub use triage::{
    Diagnosis, Family, FamilyRequest, GetDiagnosis, MemberDecision, Problem, Treatment,
};

/// The tag of `executionRewound` that marks a reset. Its value is the number of the step.
pub(crate) const RESET_TAG: &str = "durahub.reset";

/// What a repair does to a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum StepEffect {
    /// The step has completed. It runs again if the orchestrator reaches it.
    RunsAgain = 0,
    /// The child was purged or terminated, and starts from its beginning.
    StartsAgain = 1,
    /// The step has no result, and is sent again.
    SentAgain = 2,
    /// The step has failed, and runs again.
    Repeats = 3,
    /// The step leaves the history without having completed.
    Forgotten = 4,
    /// The orchestration receives the event again.
    ArrivesAgain = 5,
    /// The locks of the step are released.
    ReleasesLocks = 6,
    /// The event does not arrive again.
    Dropped = 7,
    /// The timer is overdue.
    FiresAtOnce = 8,
    /// The step keeps its failure. [`RepairOptions::repeats_failed`] would repeat it.
    StaysFailed = 9,
    /// The step has failed, but may have taken effect. It runs again.
    RepeatsUnknown = 10,
    /// The step has failed, and its retry policy makes the next attempt.
    BeginsNextAttempt = 11,
    /// The event was kept, and no code has seen it. It arrives now.
    Arrives = 12,
}

/// What a repaired parent needs from a child.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum ChildNeed {
    /// A result. A failed child is rewound, and a terminated child starts from its beginning.
    NewResult = 0,
    /// The result that the child has or will have, even a failure.
    AnyResult = 1,
    /// Nothing, because the parent forgets the child. The child and its descendants must have ended, because the next
    /// start may use their ids again.
    Ended = 2,
    /// Like `AnyResult`, but a terminated child continues where it has stopped.
    Continuation = 3,
    /// No result. The child forgets a termination that has reached it from an ancestor after its failure.
    NoStop = 4,
    /// Like `NoStop`, and a terminated child continues if it can. Its parent has failed before it had a result.
    ContinuationIfSafe = 5,
}

/// The way in which a repair lets an orchestration continue. Steps are indices in [`History::steps`].
#[derive(Default)]
pub(crate) enum Mode {
    /// The failed steps run again after the next turn.
    #[default]
    Rewind,
    /// A rewind after which the orchestration only waits for failed children, and so needs no turn (R4.80).
    RewindOfChildren,
    /// The history ends before this step.
    Reset { step: usize },
    /// Only the turn of a termination is forgotten. It begins with this step.
    ResetToEnd { step: usize },
    /// The repair of a family. The next turn decides whether the removed requests run.
    Continuation(Box<ExpectedTurn>),
}

impl Mode {
    /// The first step that a reset forgets.
    pub(crate) fn reset_step(&self) -> Option<usize> {
        match self {
            Mode::Reset { step } | Mode::ResetToEnd { step } => Some(*step),
            Mode::Rewind | Mode::RewindOfChildren | Mode::Continuation(_) => None,
        }
    }

    pub(crate) fn is_to_end(&self) -> bool {
        matches!(self, Mode::ResetToEnd { .. })
    }

    pub(crate) fn expected_turn(&self) -> Option<&ExpectedTurn> {
        match self {
            Mode::Continuation(turn) => Some(turn),
            _ => None,
        }
    }

    /// Whether the new history can lack a whole turn, whose events then arrive again together with the overdue timers.
    pub(crate) fn ends_between_turns(&self) -> bool {
        matches!(self, Mode::ResetToEnd { .. } | Mode::Continuation(_))
    }
}

/// The changes of a repair. Events are indices in [`History::events`], and steps are indices in [`History::steps`].
#[derive(Default)]
pub(crate) struct Rewrite {
    pub(crate) mode: Mode,
    /// The new history consists of the events before this one, without those in `removed`.
    pub(crate) end: usize,
    pub(crate) removed: BTreeSet<usize>,
    /// Events for the new inbox, in order.
    pub(crate) inbox: Vec<usize>,
    pub(crate) children: Vec<(usize, ChildNeed)>,
    pub(crate) effects: Vec<(usize, StepEffect)>,
    /// Whether the entity calls without a result stay open. Otherwise they are sent again.
    pub(crate) keeps_calls: bool,
    /// The ids of removed timers that the orchestrator does not create again, in ascending order. Later ids move down.
    pub(crate) unused_ids: Vec<i32>,
    /// The timers that get new time, each with this time in nanoseconds.
    pub(crate) renewed_timers: BTreeMap<usize, i64>,
    /// For a reset to the end: the children that have given their failures.
    pub(crate) failed_children: Vec<(usize, ChildNeed)>,
    /// For a reset: what an earlier repair expects of the next turn, because no turn has given its verdict.
    pub(crate) due_turn: Option<RepairTurn>,
}

/// Why a repair is not safe, and the steps that are the cause.
pub(crate) type Refusal = (SkipReason, Vec<usize>);

/// An orchestration to repair, and the circumstances.
#[derive(Clone, Copy)]
pub(crate) struct Subject<'a> {
    pub(crate) gate: Gate<'a>,
    pub(crate) history: &'a History,
    pub(crate) record: &'a InstanceRecord,
    pub(crate) options: Option<&'a RepairOptions>,
    /// The current time, in nanoseconds since the Unix epoch.
    pub(crate) now: i64,
}

/// A safe rewrite, with its row in the table of the gate.
pub(crate) type Cleared = (Rewrite, Rerun, Clearance);

impl Subject<'_> {
    /// Computes a reset to `step`, or without `step` a rewind.
    pub(crate) fn reset_or_rewind(self, step: Option<&StepRef>) -> Result<Cleared, Refusal> {
        // The sender of the command may not have noticed the end of the upgrade yet. An older repair would lose the events.
        let default = (self.record.kept().count() > 0).then(RepairOptions::default);
        let subject = Subject { options: self.options.or(default.as_ref()), ..self };
        let is_to_end = self.options.is_some_and(|it| it.to_end);
        match step {
            Some(_) if is_to_end => self.check(Rerun::ResetToEnd, || to_end::rewrite(subject)),
            Some(step) => self.check(Rerun::Reset, || reset::reset(subject, step)),
            None => self.check(Rerun::Rewind, || rewind::rewind(subject)),
        }
    }

    /// Computes how a member of a family continues, or takes back the failures of children while it runs. `is_planned` gets the
    /// number of a child's record, and says whether that child goes on.
    pub(crate) fn go_on(self, is_planned: &dyn Fn(u64) -> bool) -> Result<Cleared, Refusal> {
        self.check(Rerun::Repair, || match self.options {
            Some(it) if it.has_repair_turn => continuation::rewrite(self, is_planned),
            _ if self.record.is_terminal() => take_back::after_failure(self),
            _ => take_back::while_running(self.history, self.record, is_planned),
        })
    }

    /// Whether each entity call without a result will still get one. Otherwise the end may have dropped the result.
    fn knows_open_calls(self) -> bool {
        self.options.is_some() && (!self.record.is_terminal() || self.record.kept().keeps_results())
    }

    /// Asks the gate, and adds the rules that all repairs share.
    fn check(
        self,
        rerun: Rerun,
        compute: impl FnOnce() -> Result<Rewrite, Refusal>,
    ) -> Result<Cleared, Refusal> {
        use SkipReason::{DueCompensation, RunningHandler, Waived};
        let Subject { gate, history, record, .. } = self;
        let refusal = |reason| (reason, Vec::new());
        match rerun {
            _ if record.is_cancelling() => return Err(refusal(SkipReason::Cancelling)),
            Rerun::ResetToEnd => to_end::check_phase(record).map_err(refusal)?,
            Rerun::Rewind if !record.accepts(Request::Rewind) => {
                return Err(refusal(SkipReason::WrongStatus));
            }
            _ => {}
        }
        let (mut rewrite, clearance) = match gate.pass(record, rerun) {
            Ok(clearance) => (compute()?, clearance),
            // If the history forbids the repair too, report that reason. Terminating or waiving the handler would not help.
            Err(reason @ (RunningHandler | DueCompensation | Waived)) => {
                return Err(compute().err().unwrap_or_else(|| refusal(reason)));
            }
            Err(reason) => return Err(refusal(reason)),
        };
        rewrite.remove_hidden_events(history);
        if gate.has(Feature::CompensationsFirst) {
            rewrite.await_compensations(history);
        }
        if let Some(target) = rewrite.mode.reset_step().filter(|_| gate.has(Feature::LostSteps))
            && !history.steps[target..].iter().any(|step| step.kind.is_request())
        {
            rewrite.due_turn = record.due_repair_turn().cloned();
        }
        Ok((rewrite, rerun, clearance))
    }
}

impl Rewrite {
    /// Returns the external events from the event `first` on, and the results of the steps that stay.
    fn arrivals_since(&self, history: &History, first: usize) -> Vec<usize> {
        let stays = |step: &&Step| step.kind == StepKind::EventReceived || self.keeps(step.first);
        let events = history.steps.iter().filter(stays).filter_map(Step::arrival);
        let events = events.filter(|it| *it >= first && !self.removed.contains(it));
        BTreeSet::from_iter(events).into_iter().collect()
    }

    /// Removes a timer that the orchestrator does not create again.
    fn remove_timer(&mut self, history: &History, number: usize) {
        let timer = &history.steps[number];
        self.removed.extend([timer.first].into_iter().chain(timer.last));
        self.unused_ids.push(history.events[timer.first].event_id);
    }

    /// Removes what would stop the replay: a termination, a suspension without its end, and the events that an operator has dropped.
    fn remove_hidden_events(&mut self, history: &History) {
        for step in history.steps.iter().filter(|step| step.first < self.end) {
            let has_ended = step.last.is_some_and(|last| last < self.end);
            let is_suspended = step.kind == StepKind::Suspension && !has_ended;
            if step.kind == StepKind::Termination || is_suspended {
                self.removed.insert(step.first);
            }
        }
        self.removed.extend(&history.dropped);
        self.inbox.retain(|event| !history.dropped.contains(event));
        self.effects.retain(|(step, _)| !history.is_dropped(&history.steps[*step]));
    }

    /// Keeps the failure of a child from the code, if the compensation of that child is unfinished (invariant S28).
    ///
    /// A parent that was cancelled has got such a failure at once. Now it asks the child again, and waits.
    fn await_compensations(&mut self, history: &History) {
        for (number, step) in history.steps.iter().enumerate() {
            let handler = step.child.as_ref().and_then(|(_, child)| child.handler());
            let failure = step.last.filter(|_| handler.is_some_and(HandlerRef::is_due));
            if let Some(index) = failure.and_then(|it| self.inbox.binary_search(&it).ok()) {
                self.inbox.remove(index);
                self.children.push((number, ChildNeed::AnyResult));
            }
        }
    }

    /// Describes a forgotten child. If its parent starts it again, all its steps run again.
    pub(crate) fn of_forgotten(history: &History) -> Rewrite {
        let mut rewrite = Rewrite::default();
        for (number, step) in history.steps.iter().enumerate() {
            if step.kind.has_side_effects() && history.failure(step).is_none() {
                rewrite.effects.push((number, StepEffect::RunsAgain));
            }
            rewrite.children.extend(step.child.as_ref().map(|_| (number, ChildNeed::Ended)));
        }
        rewrite
    }

    /// Returns what the repaired parent needs from a child. The rewind of a child whose message is still deferred counts too,
    /// unless it needs the verdict of a turn.
    pub(crate) fn need_of(&self, child: &ChildRecord, need: ChildNeed) -> ChildNeed {
        match &child.deferred {
            Some(message) if need == ChildNeed::AnyResult && self.due_turn.is_none() => {
                message.need()
            }
            _ => need,
        }
    }

    pub(crate) fn steps_with(&self, effect: StepEffect) -> BTreeSet<usize> {
        self.effects.iter().filter(|(_, it)| *it == effect).map(|(number, _)| *number).collect()
    }

    pub(crate) fn keeps(&self, event: usize) -> bool {
        event < self.end && !self.removed.contains(&event)
    }

    /// Returns the id that a request and its result have in the new history.
    pub(crate) fn new_id(&self, id: i32) -> i32 {
        id - self.unused_ids.partition_point(|unused| *unused < id) as i32
    }

    /// Handles a step without a result. A timer continues, because the new history still contains it.
    fn continue_open(&mut self, number: usize, step: &Step, need: ChildNeed) {
        match step.kind {
            StepKind::Child if step.child.is_some() => self.children.push((number, need)),
            StepKind::EntityCall if self.keeps_calls => {}
            StepKind::Activity | StepKind::Child | StepKind::EntityCall | StepKind::Lock => {
                self.removed.insert(step.first);
                self.effects.push((number, StepEffect::SentAgain));
            }
            _ => {}
        }
    }
}
