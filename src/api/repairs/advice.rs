//! The texts of a repair: why it is refused, and what its user should know before it.
//!
//! No text contains a command that changes something. The server cannot know which steps a compensation has undone.

use crate::engine::Rejection;
use crate::engine::repair::{
    Compensation, Preview, PreviewRefusal, StepEffect, StepGroup, StepKind, StepRef,
};
use crate::engine::state::SkipReason;
use crate::input::shell::instance_command;

/// The callers that retry a failure although it is marked as not retriable.
pub(crate) const RETRIES_ANYWAY: &str = "a handwritten retry, and a retry policy of Go or of a Functions app for in-process .NET, Node or Python 1.x,";

/// Maximum number of steps in one list of a sentence.
const NAMED_STEPS: usize = 5;

/// The repair that a user has tried.
#[derive(Clone, Copy)]
pub(crate) enum Attempt<'a> {
    Rewind,
    Reset(&'a StepRef),
    Restart,
}

impl<'a> Attempt<'a> {
    /// A reset to `step`, or without it a rewind.
    pub(crate) fn of(step: Option<&'a StepRef>) -> Attempt<'a> {
        step.map_or(Attempt::Rewind, Attempt::Reset)
    }
}

/// Says why the repair of `root` is not safe, and what to do instead. Returns `None` if it is safe.
///
/// The obstacle can be in a descendant. For example, an order cannot be rewound if its failed child has already sent a refund. The
/// suggested command then names this child.
pub(crate) fn refusal(
    hub: &str,
    root: &str,
    attempt: Attempt<'_>,
    preview: &Preview,
) -> Option<String> {
    let (verb, step) = match attempt {
        Attempt::Rewind => ("rewound", None),
        Attempt::Reset(step) => ("reset", Some(step)),
        Attempt::Restart => ("restarted", None),
    };
    let PreviewRefusal { instance, reason, steps } = preview.refusal.as_ref()?;
    let first = steps.first().cloned().unwrap_or_default();
    let (cause, number) = (step_name(&first), first.number);
    let list_steps = instance_command("steps", instance, &format!("--task-hub {hub}"));
    let preview_reset =
        instance_command("reset", instance, &format!("--to {number} --dry-run --task-hub {hub}"));
    let preview_repair =
        instance_command("repair", root, &format!("--start-over --dry-run --task-hub {hub}"));
    let subject =
        if instance == root { "it".to_owned() } else { format!("its descendant {instance}") };
    let problem = match reason {
        SkipReason::NewSteps => {
            let advice = preview.compensation.as_ref().map_or_else(
                || "no repair undoes these steps; choose the step for a reset".to_owned(),
                compensation,
            );
            format!(
                "after the failure of {cause}, {subject} has begun {}; {advice}; see: {list_steps}",
                names(&steps[1..])
            )
        }
        SkipReason::LocksLost => format!(
            "{subject} failed inside a critical section, and its locks were released; restart it instead, or reset it to its \
             lock, which repeats the steps of the section; see: {preview_reset}"
        ),
        SkipReason::NoSuchStep => {
            let wanted =
                step.map(|it| it.number.map_or_else(|| it.name.clone(), |it| it.to_string()));
            format!(
                "its history has no step {:.200}; see: {list_steps}",
                wanted.unwrap_or_default()
            )
        }
        SkipReason::NoSuchEvent => {
            format!(
                "an event to drop is not among the external events from this step on; for an earlier event, reset to its step; see: {list_steps}"
            )
        }
        SkipReason::InCriticalSection => {
            format!(
                "the step is inside a critical section, so continue before its lock; see: {preview_reset}"
            )
        }
        SkipReason::OpenEntityCall => {
            format!(
                "an entity has not answered {cause} yet, and would execute it twice; wait for the answer"
            )
        }
        SkipReason::Terminating if instance != root => format!("{subject} is being stopped; wait for its end"),
        SkipReason::Terminating => "its termination was requested; wait for its end".to_owned(),
        SkipReason::NotTerminated => {
            "--to-end only takes a termination back, and it is not terminated; a failed instance needs `durahub instance repair`".to_owned()
        }
        SkipReason::Stopped => format!(
            "{subject} was cancelled or terminated, so only a reset lets it go on; `durahub instance reset --to-end` takes a termination \
             back; see: {}",
            instance_command("get", instance, &format!("--task-hub {hub}"))
        ),
        SkipReason::Cancelled => format!(
            "{subject} was cancelled, so its work may be compensated or unwanted; if it must go on, choose the step for a reset; see: {list_steps}"
        ),
        SkipReason::HandlerHasBegun => format!(
            "{subject} has a handler that has begun a step, such as a refund, so it cannot simply go on; see: {}",
            instance_command("get", instance, &format!("--task-hub {hub}"))
        ),
        SkipReason::ParentHasFailure => format!(
            "its parent {instance} has got its failure, or no longer knows this child, and would not get its result; if the parent \
             was terminated while it awaited this child, its reset continues both; otherwise, unless the parent has compensated, reset \
             this child to its step Termination, and then repair a failed parent; see: {}",
            instance_command("reset", instance, &format!("--to-end --dry-run --task-hub {hub}"))
        ),
        SkipReason::ChildPurged => format!(
            "{subject} was purged, and could only start from its beginning; if it may, reset to the step of that child; see: {}",
            instance_command("steps", root, &format!("--task-hub {hub}"))
        ),
        SkipReason::Cancelling => "it is being cancelled or undone; wait for its end".to_owned(),
        SkipReason::Undone => {
            let undone = preview.undone.clone().unwrap_or_default();
            let advice = match undone.is_complete {
                true => "let it start over instead",
                false => "the handler has not completed, so repair the handler first, or waive it",
            };
            format!(
                "{subject} was undone by its handler {}, and a rewind would take the undone steps as done; {advice}; see: \
                 {preview_repair}",
                undone.instance
            )
        }
        SkipReason::UndoneAncestor => {
            let ancestor = preview.undone.clone().unwrap_or_default().instance;
            format!(
                "the compensation of its ancestor {ancestor} includes its steps, so it cannot continue alone; see: {}",
                instance_command("get", &ancestor, &format!("--task-hub {hub}"))
            )
        }
        SkipReason::RunningHandler => format!(
            "{subject} has a handler that is still running; wait for the handler, or terminate it; see: {}",
            instance_command("get", instance, &format!("--task-hub {hub}"))
        ),
        SkipReason::DueCompensation => {
            let handler = preview.undone.clone().unwrap_or_default().instance;
            format!(
                "{subject} is not undone, because its handler {handler} has not completed, so a step could take effect twice; \
                 repair the handler, or waive it if a person has settled the matter (the id {instance} works for that too); see: \
                 {preview_repair}"
            )
        }
        SkipReason::Waived => {
            "its compensation was waived, by a person or by a rewind of its instance, so nothing may be undone; if due:yes still lists its handler, waive that".to_owned()
        }
        SkipReason::CopyOfHandler => {
            "it belongs to a compensation, and its instance would not hear of a copy; repair the handler, or restart the handler with its own id".to_owned()
        }
        SkipReason::OutdatedHandler => {
            "the instance that it undoes may have run again, so it could undo the new steps too; if its steps are still right, \
             rewind, reset or restart it with --undo-anyway, and otherwise waive it"
                .to_owned()
        }
        SkipReason::RunsOnce => format!(
            "it would start {instance} from its beginning, but that name has the rule once; only if its steps should run a second \
             time, reset or purge {instance} itself"
        ),
        SkipReason::Terminated => format!(
            "{subject} was terminated, although its status is Failed; only a reset continues it"
        ),
        SkipReason::RunningChild if instance == root => {
            format!(
                "it would forget its child {cause}, which is still running; wait for the child, or terminate it"
            )
        }
        SkipReason::RunningChild => format!(
            "it would start a child from its beginning while {subject} is still running; wait for that instance, or terminate it"
        ),
        SkipReason::ChildReplaced => format!(
            "a new start has replaced {subject}, and the repair would overwrite that instance; if the child should run once \
             more, purge it first"
        ),
        _ => return Some(Rejection::NotFailed { instance: instance.clone() }.to_string()),
    };
    Some(format!("orchestration instance cannot be {verb}: {root}; {problem}"))
}

/// Returns the warnings that follow from the steps of a safe repair. `shifts_timers` is the repair's option.
pub(crate) fn warnings(preview: &Preview, shifts_timers: bool) -> Vec<String> {
    if preview.refusal.is_some() {
        return Vec::new();
    }
    let steps = preview.steps();
    let has = |effect| steps.iter().any(|it| it.effect() == effect);
    let mut warnings = lasting_effects(preview, &steps);
    if !preview.hazards.late_stop.is_empty() {
        warnings.insert(0, format!(
            "{} was cancelled or terminated after its failure, and continues all the same; `durahub instance repair` leaves such \
             instances stopped",
            preview.hazards.late_stop
        ));
    }
    if !preview.hazards.late_events.is_empty() {
        warnings.push(format!(
            "the code now gets {}, and a step runs again even if the code gives it up for that reason",
            names(&preview.hazards.late_events)
        ));
    }
    if !preview.hazards.undone_with.is_empty() {
        warnings.push(format!(
            "the handler of its ancestor {} may have undone the steps that the reset keeps, such as a charge",
            preview.hazards.undone_with
        ));
    }
    if !preview.hazards.old_keys.is_empty() {
        warnings.push(format!(
            "{} the old input, also a generated idempotency key; if a handler has undone such a step, its service may ignore the new request",
            with_verb(&preview.hazards.old_keys, "keep")
        ));
    }
    if let failed @ [first, ..] = &preview.hazards.kept_failures[..] {
        let advice = match first.kind() {
            // A reset to a child would repeat its later siblings too.
            StepKind::Child => {
                "to continue a failed child, use `durahub instance repair`".to_owned()
            }
            _ => format!("to repeat that step, reset to step {}", first.number),
        };
        warnings.push(format!(
            "the orchestrator gets the failure or the termination of {}, and may undo its work; {advice}",
            names(failed)
        ));
    }
    if let late @ [first, ..] = &preview.hazards.timed_out[..] {
        warnings.push(format!(
            "a timer beside {} has already fired, so the orchestrator may ignore the new result; for a new timeout, reset {} to step {} with --shift-timers",
            names(late), first.instance, first.number
        ));
    }
    if let (true, timers @ [first, ..]) = (shifts_timers, &preview.hazards.forgotten_timers[..]) {
        warnings.push(format!(
            "--shift-timers does not move {}; if the code has computed its deadline earlier, it fires at once, so reset to step {} instead",
            names(timers), first.number
        ));
    }
    warnings.extend(warnings_of_reset_to_end(preview));
    if preview.hazards.has_deadline {
        warnings.push("the time until the deadline begins anew".to_owned());
    }
    if has(StepEffect::StaysFailed) {
        warnings.push(
            "a failed step does not run again, because the orchestrator has ended with an error of its own; --repeat-failed \
             repeats it"
                .to_owned(),
        );
    }
    if has(StepEffect::FiresAtOnce) {
        let advice = match shifts_timers {
            true => "--shift-timers does not move a timer that had no time left",
            false => "--shift-timers gives it new time",
        };
        warnings.push(format!(
            "a timer fires at once, so a deadline can win against a step that runs again; {advice}"
        ));
    }
    warnings
}

/// Warns of the completed steps that the repair forgets, and of the steps and events that these may have undone.
fn lasting_effects(preview: &Preview, steps: &[StepGroup]) -> Vec<String> {
    let with = |effect| steps.iter().filter(move |it| it.effect() == effect).cloned();
    let forgotten: Vec<_> = with(StepEffect::RunsAgain)
        .filter(|it| !matches!(it.kind(), StepKind::Timer | StepKind::Lock))
        .collect();
    let mut warnings = Vec::new();
    match &preview.compensation {
        Some(found) => warnings.push(compensation(found)),
        None if forgotten.is_empty() => {}
        None => warnings.push(format!(
            "{} in effect, because no repair undoes a step",
            with_verb(&forgotten, "stay")
        )),
    }
    let arriving: Vec<_> = with(StepEffect::ArrivesAgain).collect();
    if !arriving.is_empty() {
        warnings.push(format!(
            "{} again; if an event no longer holds, such as a refunded payment, add --drop-event with its name",
            with_verb(&arriving, "arrive")
        ));
    }
    let kept = &preview.hazards.kept_events;
    if !kept.is_empty() {
        warnings.push(format!(
            "{} in the history; if an event no longer holds, such as a refunded payment, reset to its step with --drop-event",
            with_verb(kept, "stay")
        ));
    }
    if !preview.hazards.earlier_repairs.is_empty() {
        warnings.push(
            "an earlier repair may have forgotten steps that stay in effect, such as a refund; read the earlier executions".to_owned(),
        );
    }
    warnings
}

fn compensation(Compensation { before, after }: &Compensation) -> String {
    format!(
        "{} in effect, and {} will not run again; if a step was undone, reset to the first such step",
        with_verb(after, "stay"),
        names(before)
    )
}

/// Returns a text such as `refund (step 3) stays`.
fn with_verb(groups: &[StepGroup], verb: &str) -> String {
    let ending = if matches!(groups, [StepGroup { count: 1, .. }]) { "s" } else { "" };
    format!("{} {verb}{ending}", names(groups))
}

fn warnings_of_reset_to_end(preview: &Preview) -> Vec<String> {
    let (hazards, mut warnings) = (&preview.hazards, Vec::new());
    if let children @ [_, ..] = &hazards.continued_children[..] {
        warnings.push(format!(
            "these terminated descendants continue too, even if somebody has terminated them on purpose: {}", first_ids(children)
        ));
    }
    if let released @ [_, ..] = &hazards.released[..] {
        warnings.push(format!(
            "these failed instances only forget their termination, so that a repair can continue them: {}", first_ids(released)
        ));
    }
    if hazards.dropped_activities > 0 {
        warnings.push(format!(
            "activities from before a continue-as-new were dropped ({}), and do not run again",
            hazards.dropped_activities
        ));
    }
    warnings
}

fn first_ids(ids: &[String]) -> String {
    ids[..ids.len().min(NAMED_STEPS)].join(", ")
        + if ids.len() > NAMED_STEPS { " and more" } else { "" }
}

pub(super) fn names(groups: &[StepGroup]) -> String {
    let named: Vec<_> = groups.iter().take(NAMED_STEPS).map(step_name).collect();
    named.join(", ") + if groups.len() > NAMED_STEPS { " and more" } else { "" }
}

/// Returns a text such as `pay (step 3)`, or `ship (2 times, from step 4)`.
pub(crate) fn step_name(group: &StepGroup) -> String {
    match (group.kind(), group.count) {
        (StepKind::Timer, 1) => format!("the timer of step {}", group.number),
        (StepKind::Timer, count) => format!("{count} timers from step {} on", group.number),
        (_, 1) => format!("{} (step {})", group.name, group.number),
        (_, count) => format!("{} ({count} times, from step {})", group.name, group.number),
    }
}
