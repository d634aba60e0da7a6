//! Why the repair of a family leaves an instance to a person, and what this person can do.
//!
//! No text advises a way that repeats a completed sibling. So a reset is named only for an instance without children.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::advice::names;
use crate::engine::repair::{MemberDecision, Problem};

/// `tryAgain`: remove the cause, and repair again. `wait`: repair again later. `settleHandler`: finish the compensation in another
/// way, or waive it. `decide`: find out what is in effect, and choose a rewind or a reset.
#[derive(Clone, Copy, Debug, Deserialize, Serialize, ToSchema, PartialEq, Eq, PartialOrd, Ord)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Remedy {
    TryAgain,
    Wait,
    SettleHandler,
    Decide,
}

/// Reasons with the same remedy are listed together.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Reason {
    pub(super) remedy: Remedy,
    /// The word for programs.
    pub(super) word: &'static str,
    /// What has happened. `{}` stands for the steps that are the cause, and `{later}` for those after them.
    cause: &'static str,
    advice: &'static str,
}

/// The advice if only the user knows whether the code still waits for a step.
const REWIND: &str =
    "if your code still waits for the step, rewind the instance, or a failed child alone";
const REWIND_CHILD: &str =
    "if its work is still missing, rewind this child alone; the parent does not get its result";

impl Reason {
    pub(super) fn of(problem: Problem, may_be_reset: bool) -> Reason {
        use Remedy::{Decide, SettleHandler, TryAgain, Wait};
        #[rustfmt::skip]
        let (remedy, word, cause, advice) = match problem {
            Problem::FailedAgain => (TryAgain, "failedAgain",
                "failed again",
                "remove the cause, and repair once more"),
            Problem::HandlerFailedAgain => (TryAgain, "handlerFailedAgain",
                "the handler has failed again",
                "remove the cause and repair once more, or waive it"),
            Problem::HandlerFailedBeforeStep => (TryAgain, "handlerFailedAgain",
                "the handler has failed again before its first step, so nothing was compensated",
                "remove the cause and repair once more, or rewind the instance to continue it instead"),

            Problem::RunningChild => (Wait, "runningChild",
                "a child still runs",
                "wait for it, or terminate it"),
            Problem::ParentIsBusy => (Wait, "parentIsBusy",
                "the parent has an open activity, entity call or lock, or is suspended or held",
                "try again when that has ended"),

            Problem::HandlerTerminated => (SettleHandler, "handlerTerminated",
                "the handler was terminated",
                "restart or waive it"),
            Problem::HandlerLost => (SettleHandler, "handlerLost",
                "the compensation is unfinished, but the handler was deleted",
                "settle and waive it"),
            Problem::HandlerHasCompletedChild => (SettleHandler, "handlerHasCompletedChild",
                "the handler cannot continue, and starting it over would repeat a completed child",
                "rewind its failed children one by one, do its remaining steps by hand, and waive it"),
            Problem::HandlerHasCompletedStep => (SettleHandler, "handlerHasCompletedStep",
                "the handler cannot continue, and starting it over would repeat a completed step, such as a refund",
                "if its steps have idempotency keys from its input, add --start-over; otherwise do the rest by hand, and waive it"),
            Problem::OutdatedHandler => (SettleHandler, "outdatedHandler",
                "the instance of this handler may have run again",
                "restart it with --undo-anyway, or waive it"),

            Problem::Compensated if may_be_reset => (Decide, "compensated",
                "after the failure, the code has begun {}",
                "if that was a compensation, reset to the first compensated step; otherwise do the failed step by hand"),
            Problem::Compensated => (Decide, "compensated",
                "after the failure, the code has begun {}",
                "unless that was a compensation, rewind the failed children one by one"),
            Problem::EarlierOpenStep => (Decide, "earlierOpenStep",
                "{} had no result when the code began {later}, so the code may have given it up",
                "if that was no compensation, and your code still waits for the step, rewind the instance, or a failed child alone"),
            Problem::TimedOut if may_be_reset => (Decide, "timedOut",
                "a timeout may have passed for the step, because this has fired or is overdue: {}",
                "--shift-timers gives an overdue timer new time; for a fired one, reset to the step with --shift-timers, unless a \
                 later step has completed"),
            Problem::TimedOut => (Decide, "timedOut",
                "a timeout may have passed for the step, because this has fired or is overdue: {}",
                "--shift-timers gives an overdue timer new time; otherwise, if your code still waits for the step, rewind the \
                 instance, or a failed child alone"),
            Problem::Overtaken => (Decide, "overtaken",
                "the code has answered {} with a new custom status, so it may have given up the step that was open",
                REWIND),
            Problem::MixedSteps => (Decide, "mixedSteps",
                "one of the last steps may be the compensation of another: {}",
                REWIND),
            Problem::MayHaveEnded => (Decide, "mayHaveEnded",
                "the code gets {}, and its SDK reports no end while a step is open, so the step would run even if the code has \
                 given it up for that reason",
                "if it has not, add --shift-timers for an overdue timer, which also extends a real deadline, or rewind the instance"),
            Problem::EventsDropped => (Decide, "eventsDropped",
                "more events have arrived since the failure than a history can hold, so some are lost",
                "find out what they said, and rewind the instance"),
            Problem::TooManyEvents => (Decide, "tooManyEvents",
                "too many events are unread for the code to get them all before the step runs again",
                "if none of them gives the step up, rewind the instance, or a failed child alone"),
            Problem::InterruptedRepair => (Decide, "interruptedRepair",
                "after the last repair, the code has failed before it reached the step that was to run again",
                "fix the code, and if no event or timer has given that step up, rewind the instance, which runs it"),
            Problem::LocksLost => (Decide, "locksLost",
                "failed inside a critical section",
                "reset to the lock"),
            Problem::RewindRefused => (Decide, "rewindRefused",
                "the history does not allow a repair",
                "the preview of a rewind says more"),
            Problem::Waived => (Decide, "waived",
                "the compensation was waived",
                "only you know what is in effect"),
            Problem::WaivedBeforeStep => (Decide, "waived",
                "the compensation was waived before its first step",
                "if nobody has compensated anything by hand, rewind the instance"),
            Problem::OtherHandler => (Decide, "otherHandler",
                "a handler without --undoes has run",
                "if it has compensated nothing, rewind the instance"),
            Problem::CompletedChild => (Decide, "completedChild",
                "compensated, but starting over would repeat a completed child",
                "restart it only if the handler has compensated that child too"),
            Problem::UnsafeChild => (Decide, "unsafeChild",
                "starting over would repeat a child that was terminated or purged, or that needs a person",
                "find out what that child has done"),
            Problem::RunsOnce => (Decide, "runsOnce",
                "starting over would repeat a name with the rule once",
                "purge that instance if it may run again"),
            Problem::CancelledByFailure => (Decide, "cancelledByFailure",
                "cancelled by the failure of an ancestor, and not compensated by a handler of its own",
                "check what the ancestor's handler has done"),
            Problem::Missing => (Decide, "missing",
                "purged or replaced",
                "find out what it has done"),
            Problem::IdInUse => (Decide, "idInUse",
                "never started, because another instance had the id",
                "check whether that instance has done the work; the preview of the parent's rewind says how the child can start"),
            Problem::ParentWentOn => (Decide, "parentWentOn",
                "after this child, the parent has begun {}",
                "if the parent neither retries nor compensates it, rewind this child alone; the parent does not get its result"),
            Problem::MayBeRetried => (Decide, "mayBeRetried",
                "the parent has since started a child with the same name and input, but another id",
                "if that was a retry, nothing is left to do; otherwise rewind this child alone"),
            Problem::ParentCompleted => (Decide, "parentCompleted",
                "the parent has completed without this result",
                REWIND_CHILD),
            Problem::ParentStays => (Decide, "parentStays",
                "the parent has stopped, and does not go on",
                REWIND_CHILD),
            Problem::ParentGone => (Decide, "parentGone",
                "the parent was purged, or has forgotten this child",
                REWIND_CHILD),
        };
        Reason { remedy, word, cause, advice }
    }

    /// Returns the text for a group of instances. It names the steps of the first one.
    pub(super) fn explain(&self, decisions: &[&MemberDecision]) -> String {
        let example = decisions.iter().find(|it| !it.causes.is_empty());
        let (causes, later) =
            example.map_or((&[][..], &[][..]), |it| (&it.causes, &it.later_steps));
        // A node of version 0.1.2 names no steps.
        let names =
            |steps: &[_]| if steps.is_empty() { "further steps".to_owned() } else { names(steps) };
        let steps = match causes.first().filter(|_| decisions.len() > 1) {
            Some(first) => format!("{} (for example in {})", names(causes), first.instance),
            None => names(causes),
        };
        let parts = self.cause.split("{}").map(|it| it.replace("{later}", &names(later)));
        format!("{}; {}", Vec::from_iter(parts).join(&steps), self.advice)
    }
}
