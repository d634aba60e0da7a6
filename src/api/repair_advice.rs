//! The texts of a repair: why it is refused, and what its user should know before it.
//!
//! No text contains a command that changes something. The server cannot know which steps a compensation has undone.

use crate::engine::Rejection;
use crate::engine::repair::{
    Compensation, Preview, PreviewRefusal, StepEffect, StepGroup, StepRef,
};
use crate::engine::state::SkipReason;
use crate::input::shell::instance_command;

/// Maximum number of steps in one list of a sentence.
const NAMED_STEPS: usize = 5;

/// Says why the repair of `root` is not safe, and what to do instead. Returns `None` if it is safe.
pub(super) fn refusal(
    hub: &str,
    root: &str,
    step: Option<&StepRef>,
    preview: &Preview,
) -> Option<String> {
    let PreviewRefusal { instance, reason, steps } = preview.refusal.as_ref()?;
    let first = steps.first().cloned().unwrap_or_default();
    let (cause, number) = (step_name(&first), first.number);
    let list_steps = instance_command("steps", instance, &format!("--task-hub {hub}"));
    let preview_reset =
        instance_command("reset", instance, &format!("--to {number} --dry-run --task-hub {hub}"));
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
                "an event to drop is not among the external events from this step on; see: {list_steps}"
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
        SkipReason::Terminating => "its termination was requested; wait for its end".to_owned(),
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
    let verb = if step.is_some() { "reset" } else { "rewound" };
    Some(format!("orchestration instance cannot be {verb}: {root}; {problem}"))
}

/// Returns the warnings that follow from the steps of a safe repair. `shifts_timers` is the repair's option.
pub(super) fn warnings(preview: &Preview, shifts_timers: bool) -> Vec<String> {
    let steps = preview.steps();
    let has = |effect| steps.iter().any(|it| it.effect() == effect);
    let mut warnings = Vec::from_iter(
        preview.compensation.as_ref().filter(|_| preview.refusal.is_none()).map(compensation),
    );
    if has(StepEffect::StaysFailed) {
        warnings.push(
            "a failed step does not run again, because the orchestrator has ended with an error of its own; --repeat-failed \
             repeats it"
                .to_owned(),
        );
    }
    if has(StepEffect::FiresAtOnce) {
        let advice = match shifts_timers {
            true => {
                "--shift-timers moves only the timers that were open at the end of the instance, and that a reset keeps"
            }
            false => {
                "--shift-timers moves the open timers by the time since the end of the instance"
            }
        };
        warnings.push(format!(
            "a timer fires at once, so a deadline can win against a step that runs again; {advice}"
        ));
    }
    warnings
}

fn compensation(Compensation { before, after }: &Compensation) -> String {
    let stays = if matches!(after[..], [StepGroup { count: 1, .. }]) { "stays" } else { "stay" };
    format!(
        "{} {stays} in effect, and {} will not run again; if a step was undone, reset to the first such step",
        names(after),
        names(before)
    )
}

fn names(groups: &[StepGroup]) -> String {
    let named: Vec<_> = groups.iter().take(NAMED_STEPS).map(step_name).collect();
    named.join(", ") + if groups.len() > NAMED_STEPS { " and more" } else { "" }
}

/// Returns a text such as `pay (step 3)`, or `ship (2 times, from step 4)`.
pub(super) fn step_name(group: &StepGroup) -> String {
    match group.count {
        1 => format!("{} (step {})", group.name, group.number),
        count => format!("{} ({count} times, from step {})", group.name, group.number),
    }
}
