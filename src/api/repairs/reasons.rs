//! The one table of reasons: why a repair leaves an instance to a person, why a rewind, a reset or a restart is refused, and why a job
//! skips an instance.
//!
//! No text advises a way that repeats a completed sibling. So a repair names a reset only for an instance without children.

use durahub_base::input::shell::instance_command;
use durahub_engine::Rejection;
use durahub_engine::repair::{MemberDecision, Preview, PreviewRefusal, Problem};
use durahub_engine::state::SkipReason;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::warnings::{compensation, names};

/// `tryAgain`: remove the cause, and repair again. `wait`: repair again later. `settleHandler`: finish the compensation in another
/// way, or waive it. `decide`: find out what is in effect, and choose a rewind or a reset.
#[derive(Clone, Copy, Debug, Deserialize, Serialize, ToSchema, PartialEq, Eq, PartialOrd, Ord)]
#[serde(rename_all = "camelCase")]
pub enum Remedy {
    TryAgain,
    Wait,
    SettleHandler,
    Decide,
}

/// Where a refusal sends its user: to the instance that is the cause, to its steps, or to the preview of another way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum See {
    Nothing,
    Instance,
    Steps,
    StepsOfRoot,
    Reset,
    ResetToEnd,
    RepairOfRoot,
}

/// A row of the table. Reasons with the same remedy are listed together. [`Case`] has the words that the texts have in braces.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Reason {
    pub(super) remedy: Remedy,
    /// The word for programs.
    pub(super) word: &'static str,
    see: See,
    cause: &'static str,
    advice: &'static str,
}

/// The advice if only the user knows whether the code still waits for a step.
const REWIND: &str =
    "if your code still waits for the step, rewind the instance, or a failed child alone";
const REWIND_CHILD: &str =
    "if its work is still missing, rewind this child alone; the parent does not get its result";

impl Reason {
    #[rustfmt::skip]
    #[allow(clippy::enum_glob_use, reason = "it must read as a table")]
    pub(super) fn of(problem: Problem, may_be_reset: bool) -> Reason {
        use {Problem::Refused, SkipReason::*};
        let with = |remedy| move |word, cause, advice| Reason { remedy, word, see: See::Nothing, cause, advice };
        let [try_again, wait, settle, decide] = [Remedy::TryAgain, Remedy::Wait, Remedy::SettleHandler, Remedy::Decide].map(with);
        let refuse = |see, cause, advice| Reason { see, ..decide("rewindRefused", cause, advice) };
        match problem {
            Problem::FailedAgain => try_again("failedAgain", "failed again",
                "remove the cause, and repair once more"),
            Problem::HandlerFailedAgain => try_again("handlerFailedAgain", "the handler has failed again",
                "remove the cause and repair once more, or waive it"),
            Problem::HandlerFailedBeforeStep => try_again("handlerFailedAgain", "the handler has failed again before its first step, so nothing was compensated",
                "remove the cause and repair once more, or rewind the instance to continue it instead"),

            Refused(RunningChild) => wait("runningChild", "{child} is still running, and could start a second time",
                "wait for it, or terminate it"),
            Refused(OpenStep) => wait("parentIsBusy", "the parent has an open activity, entity call or lock, or is suspended or held",
                "try again when that has ended"),

            Problem::HandlerTerminated => settle("handlerTerminated", "the handler was terminated",
                "restart or waive it"),
            Problem::HandlerLost => settle("handlerLost", "the compensation is unfinished, but the handler was deleted",
                "settle and waive it"),
            Problem::HandlerHasCompletedChild => settle("handlerHasCompletedChild",
                "the handler cannot continue, and starting it over would repeat a completed child",
                "rewind its failed children one by one, do its remaining steps by hand, and waive it"),
            Problem::HandlerHasCompletedStep => settle("handlerHasCompletedStep",
                "the handler cannot continue, and starting it over would repeat a completed step, such as a refund",
                "if its steps have idempotency keys from its input, add --start-over; otherwise do the rest by hand, and waive it"),
            Refused(OutdatedHandler) => settle("outdatedHandler", "the instance that it undoes may have run again, so it could undo the new steps too",
                "if its steps are still right, rewind, reset or restart it with --undo-anyway, and otherwise waive it"),

            // The code may have given the step up.
            Refused(EarlierOpenStep) => decide("earlierOpenStep", "{steps} had no result when the code began {later}, so the code may have given it up",
                "if that was no compensation, and your code still waits for the step, rewind the instance, or a failed child alone"),
            Refused(TimedOut) if may_be_reset => decide("timedOut", "a timeout may have passed for the step, because this has fired or is overdue: {steps}",
                "--shift-timers gives an overdue timer new time; for a fired one, reset to the step with --shift-timers, unless a later step has completed"),
            Refused(TimedOut) => decide("timedOut", "a timeout may have passed for the step, because this has fired or is overdue: {steps}",
                "--shift-timers gives an overdue timer new time; otherwise, if your code still waits for the step, rewind the instance, or a failed child alone"),
            Refused(Overtaken) => decide("overtaken", "the code has answered {steps} with a new custom status, so it may have given up the step that was open",
                REWIND),
            Refused(MixedSteps) => decide("mixedSteps", "one of the last steps may be the compensation of another: {steps}",
                REWIND),
            Refused(MayHaveEnded) => decide("mayHaveEnded",
                "the code gets {steps}, and its SDK reports no end while a step is open, so the step would run even if the code has given it up for that reason",
                "if it has not, add --shift-timers for an overdue timer, which also extends a real deadline, or rewind the instance"),
            Refused(EventsDropped) => decide("eventsDropped", "more events have arrived since the failure than a history can hold, so some are lost",
                "find out what they said, and rewind the instance"),
            Refused(TooManyEvents) => decide("tooManyEvents", "too many events are unread for the code to get them all before the step runs again",
                "if none of them gives the step up, rewind the instance, or a failed child alone"),
            Refused(InterruptedRepair) => decide("interruptedRepair", "after the last repair, the code has failed before it reached the step that was to run again",
                "fix the code, and if no event or timer has given that step up, rewind the instance, which runs it"),

            // Steps may have been compensated.
            Problem::Compensated if may_be_reset => decide("compensated", "after the failure, the code has begun {steps}",
                "if that was a compensation, reset to the first compensated step; otherwise do the failed step by hand"),
            Problem::Compensated => decide("compensated", "after the failure, the code has begun {steps}",
                "unless that was a compensation, rewind the failed children one by one"),
            Problem::Waived => decide("waived", "the compensation was waived",
                "only you know what is in effect"),
            Problem::WaivedBeforeStep => decide("waived", "the compensation was waived before its first step",
                "if nobody has compensated anything by hand, rewind the instance"),
            Problem::OtherHandler => decide("otherHandler", "a handler without --undoes has run",
                "if it has compensated nothing, rewind the instance"),
            Problem::CancelledByFailure => decide("cancelledByFailure", "cancelled by the failure of an ancestor, and not compensated by a handler of its own",
                "check what the ancestor's handler has done"),
            Refused(NewSteps) => refuse(See::Steps, "after the failure of {steps}, {subject} has begun {later}",
                "{compensation}"),
            Refused(Undone) => refuse(See::RepairOfRoot, "{subject} was undone by {handler}, and a rewind would take the undone steps as done",
                "{after_handler}"),
            Refused(UndoneAncestor) => refuse(See::Instance, "the compensation of {ancestor} includes its steps",
                "it cannot continue alone"),
            Refused(HandlerHasBegun) => refuse(See::Instance, "{subject} has a handler that has begun a step, such as a refund",
                "it cannot simply go on"),
            Refused(RunningHandler) => refuse(See::Instance, "{subject} has a handler that is still running",
                "wait for the handler, or terminate it"),
            Refused(DueCompensation) => refuse(See::RepairOfRoot, "{subject} is not undone, because {handler} has not completed, so a step could take effect twice",
                "repair the handler, or waive it if a person has settled the matter (the id of its instance works for that too)"),
            Refused(Waived) => refuse(See::Nothing, "its compensation was waived, by a person or by a rewind of its instance, so nothing may be undone",
                "if due:yes still lists its handler, waive that"),
            Refused(CopyOfHandler) => refuse(See::Nothing, "it belongs to a compensation, and its instance would not hear of a copy",
                "repair the handler, or restart the handler with its own id"),

            // Starting over would repeat too much.
            Problem::CompletedChild => decide("completedChild", "compensated, but starting over would repeat a completed child",
                "restart it only if the handler has compensated that child too"),
            Problem::UnsafeChild => decide("unsafeChild", "starting over would repeat a child that was terminated or purged, or that needs a person",
                "find out what that child has done"),
            Refused(RunsOnce) => decide("runsOnce", "it would start {instance} from its beginning, but that name has the rule once",
                "only if its steps should run a second time, reset or purge the instance that has this name"),
            Refused(ChildPurged) => refuse(See::StepsOfRoot, "{subject} was purged, and could only start from its beginning",
                "if it may, reset to the step of that child"),
            Refused(ChildReplaced) => refuse(See::Nothing, "a new start has replaced {subject}, and the repair would overwrite that instance",
                "if the child should run once more, purge it first"),

            // The parent cannot wait for this child again.
            Problem::ParentWentOn => decide("parentWentOn", "after this child, the parent has begun {steps}",
                "if the parent neither retries nor compensates it, rewind this child alone; the parent does not get its result"),
            Problem::MayBeRetried => decide("mayBeRetried", "the parent has since started a child with the same name and input, but another id",
                "if that was a retry, nothing is left to do; otherwise rewind this child alone"),
            Problem::ParentCompleted => decide("parentCompleted", "the parent has completed without this result", REWIND_CHILD),
            Problem::ParentStays => decide("parentStays", "the parent has stopped, and does not go on", REWIND_CHILD),
            Problem::ParentGone => decide("parentGone", "the parent was purged, or has forgotten this child", REWIND_CHILD),
            Refused(ParentHasFailure) => refuse(See::ResetToEnd, "{parent} has got its failure, or no longer knows this child, and would not get its result",
                "if the parent was terminated while it awaited this child, its reset continues both; otherwise, unless the parent has \
                 compensated, reset this child to its step Termination, and then repair a failed parent"),

            // The history does not allow it.
            Refused(LocksLost) => Reason { see: See::Reset, ..decide("locksLost", "{subject} failed inside a critical section, and its locks were released",
                "reset it to its lock, which repeats the steps of the section") },
            Problem::Missing => decide("missing", "purged or replaced",
                "find out what it has done"),
            Problem::IdInUse => decide("idInUse", "never started, because another instance had the id",
                "check whether that instance has done the work; the preview of the parent's rewind says how the child can start"),
            Problem::Misfit => refuse(See::Nothing, "the history does not allow a repair",
                "the preview of a rewind says more"),
            Refused(NoSuchStep) => refuse(See::Steps, "its history has no step {wanted}",
                "choose another one"),
            Refused(NoSuchEvent) => refuse(See::Steps, "an event to drop is not among the external events from this step on",
                "for an earlier event, reset to its step"),
            Refused(InCriticalSection) => refuse(See::Reset, "the step is inside a critical section",
                "continue before its lock"),
            Refused(OpenEntityCall) => refuse(See::Nothing, "an entity has not answered {steps} yet, and would execute it twice",
                "wait for the answer"),

            // It was stopped, or has not stopped.
            Refused(Stopped) => refuse(See::Instance, "{subject} was cancelled or terminated, so only a reset lets it go on",
                "`durahub instance reset --to-end` takes a termination back"),
            Refused(Cancelled) => refuse(See::Steps, "{subject} was cancelled, so its work may be compensated or unwanted",
                "if it must go on, choose the step for a reset"),
            Refused(Terminated) => refuse(See::Steps, "{subject} was terminated, although its status is Failed",
                "only a reset continues it"),
            Refused(Terminating) => refuse(See::Nothing, "{subject} is being stopped", "wait for its end"),
            Refused(Cancelling) => refuse(See::Nothing, "{subject} is being cancelled or undone", "wait for its end"),
            Refused(NotTerminated) => refuse(See::Nothing, "--to-end only takes a termination back, and it is not terminated, or has continued with its parent",
                "a failed instance needs `durahub instance repair`"),

            // Only a job skips an instance for these reasons.
            Refused(WrongStatus) => refuse(See::Nothing, "the status of the instance does not allow this action", ""),
            Refused(InboxFull) => refuse(See::Nothing, "too many events wait for the instance", "raise limits.max_waiting_events, or wait"),
            Refused(Child) => refuse(See::Nothing, "the instance is a child", "its parent runs it again, or cancels it"),
            Refused(Handler) => refuse(See::Nothing, "the instance is a handler, or a descendant of one", ""),
            Refused(ActiveDescendant) => refuse(See::Nothing, "a descendant of the instance has not ended", "wait for its end"),
            Refused(UnsafeDescendant) => refuse(See::Nothing, "a descendant cannot continue safely", "the preview of the instance says why"),
            Refused(NeedsPerson) => refuse(See::Nothing, "{subject} needs a person", "the preview of its repair says why"),
            Refused(NeedsStartOver) => refuse(See::Nothing, "{subject} was undone, and can only start over", "add --start-over"),
            Refused(NeedsHandler) => refuse(See::Nothing, "the instance has failed, so its handler can no longer start", "terminate it instead"),
        }
    }

    /// Returns the text for a group of instances that need a person. It names the steps of the first one.
    pub(super) fn explain(&self, decisions: &[&MemberDecision]) -> String {
        let mut case = Case { subject: Some("it".to_owned()), ..Default::default() };
        if let Some(example) = decisions.iter().find(|it| !it.causes.is_empty()) {
            let steps = names(&example.causes);
            case.steps = Some(match decisions.len() {
                1 => steps,
                _ => format!("{steps} (for example in {})", example.causes[0].instance),
            });
            case.later = Some(names(&example.later_steps)).filter(|it| !it.is_empty());
        }
        case.text(self)
    }
}

/// What is known about one case. For all else, the text has general words.
#[derive(Default)]
struct Case<'a> {
    subject: Option<String>,
    steps: Option<String>,
    later: Option<String>,
    compensation: Option<String>,
    /// The step of a reset, as its user has written it.
    wanted: Option<&'a str>,
    refusal: Option<&'a PreviewRefusal>,
}

impl Case<'_> {
    fn text(&self, reason: &Reason) -> String {
        let parts = [reason.cause, reason.advice].into_iter().filter(|it| !it.is_empty());
        Vec::from_iter(parts.map(|it| self.fill(it))).join("; ")
    }

    fn fill(&self, text: &str) -> String {
        let parts = text.split(['{', '}']).enumerate();
        parts
            .map(|(index, it)| if index % 2 == 0 { it.to_owned() } else { self.word(it) })
            .collect()
    }

    #[rustfmt::skip]
    fn word(&self, name: &str) -> String {
        let instance = self.refusal.map(|it| &it.instance);
        let undone = self.refusal.map(|it| &it.undone).filter(|it| !it.instance.is_empty());
        let (known, general) = match name {
            "subject" => (self.subject.clone(), "the instance or a descendant"),
            "steps" => (self.steps.clone(), "a step"),
            "later" => (self.later.clone(), "further steps"),
            "compensation" => (self.compensation.clone(), "no repair undoes these steps; choose the step for a reset"),
            "wanted" => (self.wanted.map(|it| format!("{it:.200}")), "with this name"),
            "instance" => (instance.cloned(), "the instance or a descendant"),
            "parent" => (instance.map(|it| format!("its parent {it}")), "its parent"),
            "child" if self.steps.is_some() => (self.steps.as_ref().map(|it| format!("its child {it}")), ""),
            "child" => (instance.map(|it| format!("its descendant {it}")), "a child"),
            "handler" => (undone.map(|it| format!("its handler {}", it.instance)), "its handler"),
            "ancestor" => (undone.map(|it| format!("its ancestor {}", it.instance)), "an ancestor"),
            "after_handler" if undone.is_none_or(|it| it.is_complete) => (None, "let it start over instead"),
            "after_handler" => (None, "the handler has not completed, so repair the handler first, or waive it"),
            other => (None, other),
        };
        known.unwrap_or_else(|| general.to_owned())
    }
}

/// Says why a job has skipped an instance. The text has no ids.
pub(crate) fn skip_text(reason: SkipReason) -> String {
    // A purge also skips the handler, and the ancestors.
    let subject =
        (reason == SkipReason::DueCompensation).then(|| "the instance or a relative".to_owned());
    let text =
        Case { subject, ..Default::default() }.text(&Reason::of(Problem::Refused(reason), false));
    format!("{}{}.", text[..1].to_uppercase(), &text[1..])
}

/// Why a rewind, a reset or a restart is refused.
#[derive(Clone, Debug)]
pub struct Obstacle {
    pub reason: SkipReason,
    /// The chosen orchestration, or the relative that is the cause.
    pub instance: String,
    pub see: See,
    /// The cause of the refusal and the advice, as one sentence.
    pub text: String,
    /// The chosen orchestration.
    root: String,
    /// The number of the first step that is the cause.
    step: u32,
}

impl Obstacle {
    /// `wanted` is the step of a reset. The cause can be a descendant of `root`, such as a failed child that has sent a refund.
    pub(super) fn of(root: &str, wanted: Option<&str>, preview: &Preview) -> Option<Obstacle> {
        let refusal @ PreviewRefusal { instance, reason, steps, undone } =
            preview.refusal.as_ref()?;
        let subject =
            if instance == root { "it".to_owned() } else { format!("its descendant {instance}") };
        let case = Case {
            subject: Some(subject),
            steps: steps.get(..1).map(names),
            later: steps.get(1..).map(names),
            compensation: preview.compensation.as_ref().map(compensation),
            wanted,
            refusal: Some(refusal),
        };
        let (reason, root) = (*reason, root.to_owned());
        let row = Reason::of(Problem::Refused(reason), false);
        let cause = if reason == SkipReason::UndoneAncestor { &undone.instance } else { instance };
        let (text, step) = (case.text(&row), steps.first().map_or(0, |it| it.number));
        Some(Obstacle { reason, instance: cause.clone(), see: row.see, text, root, step })
    }

    /// The whole error, with a command that shows more. `verb` is a word such as `rewound`.
    pub(super) fn message(&self, hub: &str, verb: &str) -> String {
        let Obstacle { root, instance, text, step, .. } = self;
        if self.reason == SkipReason::WrongStatus {
            return Rejection::NotFailed { instance: instance.clone() }.to_string();
        }
        let message = format!("orchestration instance cannot be {verb}: {root}; {text}");
        let (command, id, options) = match self.see {
            See::Nothing => return message,
            See::Instance => ("get", instance, String::new()),
            See::Steps => ("steps", instance, String::new()),
            See::StepsOfRoot => ("steps", root, String::new()),
            See::Reset => ("reset", instance, format!("--to {step} --dry-run ")),
            See::ResetToEnd => ("reset", instance, "--to-end --dry-run ".to_owned()),
            See::RepairOfRoot => ("repair", root, "--start-over --dry-run ".to_owned()),
        };
        let command = instance_command(command, id, &format!("{options}--task-hub {hub}"));
        format!("{message}; see: {command}")
    }
}
