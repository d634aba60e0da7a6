//! What a person should know before a repair, a rewind or a reset.
//!
//! No text contains a command that changes something. The server cannot know which steps a compensation has undone.

use std::collections::BTreeSet;

use durahub_engine::repair::{Compensation, Preview, StepEffect, StepGroup, StepKind, merge};

use super::effects::{first_of, only_waits, step_name};

/// Maximum number of steps or ids in one list of a sentence.
pub(super) const NAMED_MAX: usize = 5;

/// Returns the warnings that follow from a preview. `shifts_timers` is the option of the request.
#[rustfmt::skip]
pub(crate) fn warnings(preview: &Preview, shifts_timers: bool) -> Vec<String> {
    let (hazards, mut texts) = (&preview.hazards, Vec::new());
    let with = |effect| Vec::from_iter(preview.steps.iter().filter(|it| it.effect() == effect).cloned());
    let mut forgotten = with(StepEffect::RunsAgain);
    forgotten.retain(|it| !only_waits(it.kind().into()) && preview.compensation.is_none());
    let timer_advice = match shifts_timers {
        true => "--shift-timers does not move a timer that had no time left",
        false => "--shift-timers gives it new time",
    };

    // What stays in effect, or may have been undone.
    texts.extend(about_id(&hazards.late_stop, |id| format!(
        "{id} was cancelled or terminated after its failure, and continues all the same; `durahub instance repair` leaves such instances stopped")));
    texts.extend(preview.compensation.as_ref().map(compensation));
    texts.extend(about(&forgotten, |Steps { names, s, .. }| format!(
        "{names} stay{s} in effect, because no repair undoes a step")));
    texts.extend(about(&with(StepEffect::ArrivesAgain), |Steps { names, s, .. }| format!(
        "{names} arrive{s} again; if an event no longer holds, such as a refunded payment, add --drop-event with its name")));
    texts.extend(about(&hazards.kept_events, |Steps { names, s, .. }| format!(
        "{names} stay{s} in the history; if an event no longer holds, such as a refunded payment, reset to its step with --drop-event")));
    texts.extend(when(!hazards.earlier_repairs.is_empty(),
        "an earlier repair may have forgotten steps that stay in effect, such as a refund; read the earlier executions"));
    texts.extend(about_id(&hazards.undone_with, |id| format!(
        "the handler of its ancestor {id} may have undone the steps that the reset keeps, such as a charge")));
    texts.extend(about(&hazards.old_keys, |Steps { names, s, .. }| format!(
        "{names} keep{s} the old input, also a generated idempotency key; if a handler has undone such a step, its service may ignore the new request")));

    // The failures that the code gets.
    texts.extend(about(&hazards.kept_failures, |Steps { names, first, .. }| {
        let advice = match first.kind() {
            // A reset to a child would repeat its later siblings too.
            StepKind::Child => "to continue a failed child, use `durahub instance repair`".to_owned(),
            _ => format!("to repeat that step, reset to step {}", first.number),
        };
        format!("the orchestrator gets the failure or the termination of {names}, and may undo its work; {advice}")
    }));
    texts.extend(match preview.parents_with_failure {
        0 => None,
        1 => Some("1 parent keeps the failure of a child, and may fail again".to_owned()),
        count => Some(format!("{count} parents keep the failure of a child, and may fail again")),
    });
    texts.extend(about_ids(&preview.waiting_parents, |ids| format!(
        "the code of {ids} gets a child's failure as soon as that compensation has completed; it may retry the child, or fail and be \
         compensated itself, and the child then does not start over")));
    texts.extend(when(!with(StepEffect::StaysFailed).is_empty(),
        "a failed step does not run again, because the orchestrator has ended with an error of its own; --repeat-failed repeats it, \
         even if the code has given it up"));
    texts.extend(about_ids(&preview.without_steps, |ids| format!(
        "no step of {ids} runs again, only the orchestrator, so this helps only if its code was fixed or a limit was raised; if a step \
         has returned a wrong result, that step must run again")));
    texts.extend(about(&preview.handled_failures, |Steps { names, .. }| format!(
        "the failure of {names} stays, because the code has begun further steps since")));

    // The events and timers that can win against a step.
    texts.extend(about(&hazards.late_events, |Steps { names, .. }| format!(
        "the code now gets {names}, and a step runs again even if the code gives it up for that reason")));
    texts.extend(about(&preview.arrivals, |Steps { names, .. }| format!(
        "beside the steps that run again, the code gets {names}; if it then begins something, ends, or answers an event with a custom \
         status, they get their failures instead, but if it gives them up silently, they still run")));
    texts.extend(about(&hazards.timed_out, |Steps { names, first, .. }| format!(
        "a timer beside {names} has already fired, so the orchestrator may ignore the new result; for a new timeout, reset {} to step {} \
         with --shift-timers", first.instance, first.number)));
    texts.extend(about(&hazards.forgotten_timers, |Steps { names, first, .. }| format!(
        "--shift-timers does not move {names}; if the code has computed its deadline earlier, it fires at once, so reset to step {} instead",
        first.number)).filter(|_| shifts_timers));
    texts.extend(about(&with(StepEffect::FiresAtOnce), |_| format!(
        "a timer fires at once, so a deadline can win against a step that runs again; {timer_advice}")));
    texts.extend(when(hazards.has_deadline, "the time until the deadline begins anew"));

    // How far the request reaches.
    texts.extend(about_ids(&hazards.continued_children, |ids| format!(
        "these terminated descendants continue too, even if somebody has terminated them on purpose: {ids}")));
    texts.extend(about_ids(&hazards.released, |ids| format!(
        "these failed instances only forget their termination, so that a repair can continue them: {ids}")));
    texts.extend((hazards.dropped_activities > 0).then(|| format!(
        "activities from before a continue-as-new were dropped ({}), and do not run again", hazards.dropped_activities)));
    texts.extend(when(preview.is_truncated,
        "the family is too large or too deep for one repair; repair its lower parents one by one"));
    texts
}

/// The words for some steps in a sentence.
struct Steps {
    names: String,
    /// The ending of a verb that follows the names.
    s: &'static str,
    first: StepGroup,
}

impl Steps {
    fn of(groups: &[StepGroup]) -> Steps {
        let groups = merge(groups.iter().cloned());
        let s = if matches!(groups[..], [StepGroup { count: 1, .. }]) { "s" } else { "" };
        Steps { names: names(&groups), s, first: groups.into_iter().next().unwrap_or_default() }
    }
}

fn when(applies: bool, text: &str) -> Option<String> {
    applies.then(|| text.to_owned())
}

fn about(steps: &[StepGroup], text: impl Fn(Steps) -> String) -> Option<String> {
    (!steps.is_empty()).then(|| text(Steps::of(steps)))
}

fn about_id(id: &str, text: impl Fn(&str) -> String) -> Option<String> {
    (!id.is_empty()).then(|| text(id))
}

fn about_ids<'a>(
    ids: impl IntoIterator<Item = &'a String>,
    text: impl Fn(&str) -> String,
) -> Option<String> {
    about_id(&first_of(BTreeSet::from_iter(ids).into_iter().cloned(), NAMED_MAX), text)
}

pub(super) fn names(groups: &[StepGroup]) -> String {
    first_of(groups.iter().map(step_name), NAMED_MAX)
}

pub(super) fn compensation(Compensation { before, after }: &Compensation) -> String {
    let (Steps { names: after, s, .. }, before) = (Steps::of(after), names(before));
    format!(
        "{after} stay{s} in effect, and {before} will not run again; if a step was undone, reset to the first such step"
    )
}
