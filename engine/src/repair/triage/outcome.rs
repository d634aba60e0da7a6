//! What the repair of a family does, and what it leaves.

use std::collections::{BTreeMap, BTreeSet};

use crate::command::RepairFamily;
use crate::repair::StepGroup;
use crate::repair::preview::merge;
use crate::state::SkipReason;

/// One pass of the repair of a family.
#[derive(Clone, Default)]
pub struct FamilyPlan {
    /// The commands that must come first: they tell running parents which children start over after their compensations.
    pub announcements: Vec<RepairFamily>,
    /// The other commands of the pass. None depends on another.
    pub commands: Vec<RepairFamily>,
    /// What happens to each chosen orchestration that has not completed, and to the ancestors that go on.
    pub decisions: Vec<MemberDecision>,
    /// The effects on the own steps and events of the orchestrations and handlers that go on.
    pub steps: Vec<StepGroup>,
    /// The steps that have run before, of the orchestrations that start over now or after their compensation.
    pub undone_steps: Vec<StepGroup>,
    /// The same for the handlers that start from their beginning. Nothing has undone these steps.
    pub handler_steps: Vec<StepGroup>,
    /// The timers and events that have arrived beside steps that run again.
    pub arrivals: Vec<StepGroup>,
    /// The failed steps that stay behind in the orchestrations that continue.
    pub handled_failures: Vec<StepGroup>,
    /// The orchestrations that continue, although no step runs again.
    pub without_steps: Vec<String>,
    /// The running parents that get the failure of a child as soon as its handler has completed.
    pub waiting_parents: BTreeSet<String>,
    /// Number of the parents that go on, but keep the failure of a child.
    pub parents_with_failure: u32,
    /// The matches of a job's filter, each with the reason if nothing happens for it.
    pub matches: BTreeMap<String, Option<SkipReason>>,
    /// Whether the family was too large or too deep to examine all its members.
    pub is_truncated: bool,
}

impl FamilyPlan {
    /// Adds the plan of another family, for the dry run of a job. Leaves its commands out.
    pub fn include(&mut self, mut other: FamilyPlan) {
        self.decisions.append(&mut other.decisions);
        self.matches.append(&mut other.matches);
        self.is_truncated |= other.is_truncated;
        self.include_effects(other);
    }

    /// Adds what another plan says about steps and events.
    pub(super) fn include_effects(&mut self, other: FamilyPlan) {
        for (own, other) in [
            (&mut self.steps, other.steps),
            (&mut self.undone_steps, other.undone_steps),
            (&mut self.handler_steps, other.handler_steps),
            (&mut self.arrivals, other.arrivals),
            (&mut self.handled_failures, other.handled_failures),
        ] {
            *own = merge(std::mem::take(own).into_iter().chain(other));
        }
        self.parents_with_failure += other.parents_with_failure;
        self.without_steps.extend(other.without_steps);
        self.waiting_parents.extend(other.waiting_parents);
    }

    /// Number of the orchestrations that the commands change. A handler counts for its instance.
    pub fn changes(&self) -> usize {
        self.decisions.iter().filter(|it| it.is_change()).count()
    }
}

/// What happens to one orchestration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberDecision {
    /// Id of the orchestration.
    pub instance: String,
    /// What this pass does.
    pub treatment: Treatment,
    /// Whether a later pass lets it go on, if the handlers complete. If the treatment is to continue or to start over, only that
    /// pass does it.
    pub goes_on_later: bool,
    /// Index of the command that makes the change.
    pub command: Option<usize>,
    /// If it needs a person: the steps, timers or events that are the cause. They can be those of its parent.
    pub causes: Vec<StepGroup>,
    /// If its own history is the cause: the steps that it has begun after the first one that the repair leaves behind.
    pub later_steps: Vec<StepGroup>,
    /// Whether its own history is the cause, and has no child. Only then may the advice be a reset.
    pub may_be_reset: bool,
}

impl MemberDecision {
    /// Whether a command of this pass does something for the orchestration.
    pub fn is_change(&self) -> bool {
        self.treatment == Treatment::HandlerRunsAgain || self.goes_on_now()
    }

    pub(super) fn goes_on_now(&self) -> bool {
        matches!(self.treatment, Treatment::Continues | Treatment::StartsOver)
            && !self.goes_on_later
    }
}

/// What a pass does with an orchestration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Treatment {
    /// It continues as in a rewind, or waits for its failed children again.
    Continues,
    /// It gets a new first turn.
    StartsOver,
    /// Its compensation is due, so its handler runs again.
    HandlerRunsAgain,
    /// A handler runs, or a message is on its way.
    Waits,
    /// It was undone, and the operator has not chosen to start over.
    IsUndone,
    /// It has failed because of children that do not go on now.
    FollowsChildren,
    /// Somebody has cancelled or terminated it.
    Stays,
    /// Nothing that the server could do is known to be safe.
    NeedsPerson(Problem),
}

/// Why an orchestration needs a person.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Problem {
    /// An earlier pass of the same repair has let it go on.
    FailedAgain,
    /// An earlier pass of the same repair has run its handler.
    HandlerFailedAgain,
    /// The same, before the handler's first step.
    HandlerFailedBeforeStep,
    /// It has failed with the error of a step, after which its code has begun new ones.
    Compensated,
    /// See [`SkipReason::EarlierOpenStep`].
    EarlierOpenStep,
    /// See [`SkipReason::TimedOut`]. Like the next three, this can also hold for its running parent.
    TimedOut,
    /// See [`SkipReason::Overtaken`].
    Overtaken,
    /// See [`SkipReason::MixedSteps`].
    MixedSteps,
    /// See [`SkipReason::MayHaveEnded`].
    MayHaveEnded,
    /// See [`SkipReason::EventsDropped`].
    EventsDropped,
    /// See [`SkipReason::TooManyEvents`]. This can also hold for its running parent.
    TooManyEvents,
    /// See [`SkipReason::InterruptedRepair`].
    InterruptedRepair,
    /// It has failed inside a critical section.
    LocksLost,
    /// A rewind is refused for a rare reason.
    RewindRefused,
    /// A person has settled its compensation.
    Waived,
    /// The same, and the handler had begun no step.
    WaivedBeforeStep,
    /// A handler that is not marked as compensation has begun a step.
    OtherHandler,
    /// Somebody has terminated its handler.
    HandlerTerminated,
    /// Its compensation is due, but the handler no longer exists.
    HandlerLost,
    /// Its handler would have to start over, which would repeat a completed child.
    HandlerHasCompletedChild,
    /// The same for another completed step, and the operator has not asked for that.
    HandlerHasCompletedStep,
    /// It is a handler whose instance may have run again.
    OutdatedHandler,
    /// Starting over would repeat a completed descendant.
    CompletedChild,
    /// Starting over would meet a descendant that still runs.
    RunningChild,
    /// Starting over would repeat a descendant that was terminated, is unknown, or needs a person.
    UnsafeChild,
    /// It or a descendant has the rule `once`.
    RunsOnce,
    /// The failure of an ancestor has cancelled it, and no handler has undone it.
    CancelledByFailure,
    /// It was purged or replaced.
    Missing,
    /// It has not started, because its id was in use.
    IdInUse,
    /// Its parent has begun a step or a timer since it started this child.
    ParentWentOn,
    /// Its parent has since started a child with the same name and input, but another id.
    MayBeRetried,
    /// Its running parent has an open activity, entity call or lock, or is suspended or held.
    ParentIsBusy,
    /// Its parent has completed.
    ParentCompleted,
    /// Its parent has stopped, and does not go on.
    ParentStays,
    /// Its parent was purged, or no longer knows it.
    ParentGone,
}

impl Problem {
    /// The problem of an orchestration that cannot continue for this reason.
    pub(super) fn of(refusal: SkipReason) -> Problem {
        match refusal {
            SkipReason::NewSteps => Problem::Compensated,
            SkipReason::EarlierOpenStep => Problem::EarlierOpenStep,
            SkipReason::TimedOut => Problem::TimedOut,
            SkipReason::Overtaken => Problem::Overtaken,
            SkipReason::MixedSteps => Problem::MixedSteps,
            SkipReason::MayHaveEnded => Problem::MayHaveEnded,
            SkipReason::EventsDropped => Problem::EventsDropped,
            SkipReason::TooManyEvents => Problem::TooManyEvents,
            SkipReason::InterruptedRepair => Problem::InterruptedRepair,
            SkipReason::LocksLost => Problem::LocksLost,
            SkipReason::Waived => Problem::Waived,
            _ => Problem::RewindRefused,
        }
    }
}
