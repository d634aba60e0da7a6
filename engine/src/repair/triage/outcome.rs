//! What the repair of a family does with one member, or why it leaves that member.

use crate::repair::StepGroup;
use crate::state::SkipReason;

/// What happens to one orchestration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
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
    pub(crate) fn is_change(&self) -> bool {
        self.treatment == Treatment::HandlerRunsAgain || self.goes_on_now()
    }

    /// Whether a handler or a message must finish before the next pass.
    pub fn has_handler_first(&self) -> bool {
        matches!(self.treatment, Treatment::HandlerRunsAgain | Treatment::Waits)
    }

    pub(super) fn goes_on_now(&self) -> bool {
        matches!(self.treatment, Treatment::Continues | Treatment::StartsOver)
            && !self.goes_on_later
    }
}

/// What a pass does with an orchestration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Treatment {
    /// It continues as in a rewind, or waits for its failed children again.
    Continues,
    /// It gets a new first turn.
    StartsOver,
    /// Its compensation is due, so its handler runs again.
    HandlerRunsAgain,
    /// A handler runs, or a message is on its way.
    #[default]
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
    /// The reason forbids that it goes on, or that its running parent takes its failure back.
    Refused(SkipReason),
    /// Its last turn has stored the requests of code that did not fit the history.
    Misfit,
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
    /// Starting over would repeat a completed descendant.
    CompletedChild,
    /// Starting over would repeat a descendant that was terminated, is unknown, or needs a person.
    UnsafeChild,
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
            SkipReason::NoSuchStep => Problem::Misfit,
            SkipReason::Waived => Problem::Waived,
            other => Problem::Refused(other),
        }
    }
}
