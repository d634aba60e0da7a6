//! Repair, rewind and reset: computes the history with which an orchestration continues (contract section 4.10).
//!
//! Every prefix of a history replays. So each of them keeps a prefix, and removes from it only requests that the
//! orchestrator then makes again. The functions here read no rows. The command `Repair` and the query [`GetRepair`] both
//! call them, so a preview shows what the command does. The log contains the command, so their results must never change.
//!
//! A repair without [`RepairOptions`] is that of older versions. [`triage`] chooses the repairs for a whole family. It only
//! makes commands, so its rules may change.

mod continuation;
mod failures;
mod family;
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

use crate::command::RepairOptions;
use crate::decide::legacy::take_back;
use crate::state::{InstanceRecord, Request, Rerun, SkipReason};

pub(crate) use continuation::ExpectedTurn;
pub use failures::comes_from_step;
pub use failures::{is_nondeterminism, nondeterminism_in};
pub use family::{Preview, PreviewRefusal};
pub use hazards::Hazards;
pub use last_turn::{FilteredTurn, check_last_turn, filter_last_turn};
pub use last_turn::{ends_generation, listed_error, misplaced_action};
pub use next_attempts::{GetNextAttempts, NextAttemptsAnswer};
pub use pairing::{Pairing, StepChange, StepKind};
pub use preview::UndoneBy;
pub use preview::{ChildCheck, Compensation, GetRepair, RepairAnswer, StepGroup, StepRef};
pub use retries::{Retry, StepOutline, find_retries, waiting_retries};
pub(crate) use rewind::rewind;
pub(crate) use steps::{History, Step};
pub(crate) use to_end::TERMINATED;
pub use triage::{
    ChildState, DiagnosedChild, Diagnosis, Family, FamilyPlan, FamilyRequest, GetDiagnosis,
    MemberDecision, Problem, Treatment,
};

/// The tag of `executionRewound` that marks a reset. Its value is the number of the step.
pub const RESET_TAG: &str = "durahub.reset";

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
pub enum ChildNeed {
    /// A result. A failed child is rewound, and a terminated child starts from its beginning.
    NewResult = 0,
    /// The result that the child has or will have, even a failure.
    AnyResult = 1,
    /// Nothing, because the parent forgets the child. The child and its descendants must have ended, because the next
    /// start may use their ids again.
    Ended = 2,
    /// Like `AnyResult`, but a terminated child continues where it has stopped.
    Continuation = 3,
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
    Continuation(ExpectedTurn),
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
}

/// Why a repair is not safe, and the steps that are the cause.
pub(crate) type Refusal = (SkipReason, Vec<usize>);

impl Rewrite {
    /// Computes a reset to `step`, or without `step` a rewind.
    pub(crate) fn of(
        history: &History,
        record: &InstanceRecord,
        step: Option<&StepRef>,
        options: Option<&RepairOptions>,
    ) -> Result<Rewrite, Refusal> {
        // The sender of the command may not have noticed the end of the upgrade yet. An older repair would lose the events.
        let default = (record.kept().count() > 0).then(RepairOptions::default);
        let options = options.or(default.as_ref());
        match step {
            Some(_) if options.is_some_and(|it| it.to_end) => {
                Rewrite::checked(history, record, Request::Reset, || {
                    to_end::rewrite(history, record, options)
                })
            }
            Some(step) => Rewrite::checked(history, record, Request::Reset, || {
                reset::reset(history, record, step, options)
            }),
            None => Rewrite::checked(history, record, Request::Rewind, || {
                rewind::rewind(history, record, options)
            }),
        }
    }

    /// Computes how a member of a family continues, or takes back the failures of children while it runs. `is_planned` gets the
    /// number of a child's record, and says whether that child goes on.
    pub(crate) fn of_parent(
        history: &History,
        record: &InstanceRecord,
        options: &RepairOptions,
        now: i64,
        is_planned: &dyn Fn(u64) -> bool,
    ) -> Result<Rewrite, Refusal> {
        Rewrite::checked(history, record, Request::Rewind, || match () {
            () if options.has_repair_turn => {
                continuation::rewrite(history, record, options, now, is_planned)
            }
            () if record.is_terminal() => take_back::after_failure(history, record, options),
            () => take_back::while_running(history, record, is_planned),
        })
    }

    /// Adds the rules that all repairs share.
    fn checked(
        history: &History,
        record: &InstanceRecord,
        request: Request,
        compute: impl FnOnce() -> Result<Rewrite, Refusal>,
    ) -> Result<Rewrite, Refusal> {
        if record.is_cancelling() && !record.accepts(request) {
            return Err((SkipReason::Cancelling, Vec::new()));
        }
        if request == Request::Rewind && record.accepts(request) {
            if !record.undone_with().is_empty() {
                return Err((SkipReason::UndoneAncestor, Vec::new()));
            }
            if record.is_undone() {
                return Err((SkipReason::Undone, Vec::new()));
            }
        }
        let mut rewrite = compute()?;
        // This refusal comes last, so that nobody terminates a handler for a repair that is refused anyway.
        if record.has_running_handler() {
            return Err((SkipReason::RunningHandler, Vec::new()));
        }
        // These events would stop the replay: a termination, and a suspension without its end.
        for step in history.steps.iter().filter(|step| step.first < rewrite.end) {
            let has_ended = step.last.is_some_and(|last| last < rewrite.end);
            if step.kind == StepKind::Termination
                || (step.kind == StepKind::Suspension && !has_ended)
            {
                rewrite.removed.insert(step.first);
            }
        }
        Ok(rewrite)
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

    /// The row in the table of obstacles. A reset to the end repeats no completed step, so it counts as a rewind.
    pub(crate) fn rerun(&self) -> Rerun {
        if matches!(self.mode, Mode::Reset { .. }) { Rerun::Reset } else { Rerun::Rewind }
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

/// Whether each entity call without a result will still get one. Otherwise the end may have dropped the result.
fn knows_open_calls(record: &InstanceRecord, options: Option<&RepairOptions>) -> bool {
    options.is_some() && (!record.is_terminal() || record.kept().keeps_results())
}

/// Returns the time by which a repair moves the open timers, in nanoseconds.
pub(crate) fn timer_shift(
    record: &InstanceRecord,
    options: Option<&RepairOptions>,
    now: i64,
) -> i64 {
    if !options.is_some_and(|it| it.shifts_timers) {
        return 0;
    }
    record.completed().map_or(0, |ended| now.saturating_sub(ended).max(0))
}
