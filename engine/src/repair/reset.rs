//! A reset keeps the history before a step. Later results of the kept steps, and later external events, arrive again.

use std::collections::{BTreeMap, BTreeSet};

use durahub_proto::Text;
use durahub_proto::wire::history_event::EventType;

use super::renewal::renewed_timers;
use super::{
    ChildNeed, History, Mode, Refusal, Rewrite, Step, StepEffect, StepKind, StepRef, Subject,
};
use crate::command::RepairOptions;
use crate::state::{InstanceRecord, Request, SkipReason};

/// Decides what a reset to the step `wanted` does to each step. For example, a reset to `charge`:
///
/// | Step | State | Effect |
/// | --- | --- | --- |
/// | `reserve` | completed | stays |
/// | `charge` | completed | runs again |
/// | event `approved` | received | arrives again, unless the options drop it |
/// | `ship` | open or failed | is forgotten |
pub(super) fn reset(subject: Subject<'_>, wanted: &StepRef) -> Result<Rewrite, Refusal> {
    let Subject { history, record, options, .. } = subject;
    let target = find(history, wanted).ok_or((SkipReason::NoSuchStep, Vec::new()))?;
    // `Subject::check` has already refused an orchestration that is being cancelled.
    if !record.accepts(Request::Reset) {
        return Err((SkipReason::Terminating, Vec::new()));
    }
    let renewed = options.filter(|it| it.renews_timers).map(|_| renewed_timers(history, target));
    let (mode, end) = (Mode::Reset { step: target }, history.steps[target].first);
    let start =
        Rewrite { mode, end, renewed_timers: renewed.unwrap_or_default(), ..Default::default() };
    forget_from(subject, target, start)
}

/// Completes `start`, which says where the history ends. `target` is the first step that is forgotten.
pub(super) fn forget_from(
    subject: Subject<'_>,
    target: usize,
    start: Rewrite,
) -> Result<Rewrite, Refusal> {
    let Subject { history, record, options, .. } = subject;
    let is_open_call = |step: &Step| step.kind == StepKind::EntityCall && step.last.is_none();
    // A forgotten call and its repetition have the same request id, so their results could not be told apart.
    let keeps_calls =
        subject.knows_open_calls() && !history.steps[target..].iter().any(is_open_call);
    let mut rewrite = Rewrite { keeps_calls, ..start };
    let dropped =
        options.map_or_else(|| Ok(BTreeSet::new()), |it| dropped_events(history, target, it))?;
    // The orchestrator sends its events to itself again, so they must not also arrive from the old history.
    let mut own_events: BTreeMap<_, usize> = BTreeMap::new();
    for (number, step) in history.steps.iter().enumerate() {
        if is_open_call(step) && !keeps_calls && !record.is_terminal() {
            return Err((SkipReason::OpenEntityCall, vec![number]));
        }
        if number < target {
            keep(number, step, &mut rewrite)?;
            continue;
        }
        match history.event(step.first) {
            Some(EventType::EventSent(it)) if it.instance_id == history.instance => {
                *own_events.entry((&it.name, it.input.as_ref().map(Text::as_str))).or_default() +=
                    1;
            }
            Some(EventType::EventRaised(it)) => {
                match own_events.get_mut(&(&it.name, it.input.as_ref().map(Text::as_str))) {
                    Some(count @ 1..) => *count -= 1,
                    _ if dropped.contains(&number) => {
                        rewrite.effects.push((number, StepEffect::Dropped))
                    }
                    _ => {
                        rewrite.inbox.push(step.first);
                        rewrite.effects.push((number, StepEffect::ArrivesAgain));
                    }
                }
            }
            _ => {}
        }
        if !step.kind.is_request() {
            continue;
        }
        rewrite.effects.push((number, effect_on_request(history, record, step)));
        if step.child.is_some() {
            // The child may not exist yet, so only its parent knows that it has not ended.
            if step.last.is_none() && !record.is_terminal() {
                return Err((SkipReason::RunningChild, vec![number]));
            }
            rewrite.children.push((number, ChildNeed::Ended));
        }
    }
    rewrite.inbox.sort_unstable();
    Ok(rewrite)
}

/// Says what it means for the outside that the history loses a request.
fn effect_on_request(history: &History, record: &InstanceRecord, step: &Step) -> StepEffect {
    match step.kind {
        // The end of an orchestration has already released its locks.
        StepKind::Lock if step.unlock.is_none() && !record.is_terminal() => {
            StepEffect::ReleasesLocks
        }
        // These steps have no result, and had their effect at once.
        StepKind::EventSent | StepKind::Signal => StepEffect::RunsAgain,
        _ if history.has_succeeded(step) => StepEffect::RunsAgain,
        _ => StepEffect::Forgotten,
    }
}

/// Returns the external events from the step `target` on that must not arrive again.
fn dropped_events(
    history: &History,
    target: usize,
    options: &RepairOptions,
) -> Result<BTreeSet<usize>, Refusal> {
    let events = |is_wanted: &dyn Fn(usize, &Step) -> bool| {
        let is_event = |step: &Step| step.kind == StepKind::EventReceived;
        history.select(|number, step| number >= target && is_event(step) && is_wanted(number, step))
    };
    let senders: BTreeSet<_> = options.forgotten_senders.iter().collect();
    let mut dropped = BTreeSet::from_iter(events(&|_, it| senders.contains(&history.sender(it))));
    for wanted in &options.dropped_events {
        let matching = events(&|number, step| match wanted.number {
            Some(wanted) => wanted as usize == number,
            // The SDKs ignore the case of event names.
            None => history.name(step).eq_ignore_ascii_case(&wanted.name),
        });
        if matching.is_empty() {
            return Err((SkipReason::NoSuchEvent, Vec::new()));
        }
        dropped.extend(matching);
    }
    Ok(dropped)
}

/// Handles a step that began before the target of the reset.
fn keep(number: usize, step: &Step, rewrite: &mut Rewrite) -> Result<(), Refusal> {
    match step.last {
        // The replay would rely on locks that the new generation does not own.
        _ if step.kind == StepKind::Lock && step.unlock.is_none_or(|it| it >= rewrite.end) => {
            return Err((SkipReason::InCriticalSection, vec![number]));
        }
        _ if step.kind == StepKind::Lock || !step.kind.is_request() => {}
        _ if rewrite.renewed_timers.contains_key(&number) => {}
        Some(last) => rewrite.inbox.extend((last >= rewrite.end).then_some(last)),
        None => rewrite.continue_open(number, step, ChildNeed::AnyResult),
    }
    Ok(())
}

/// Returns the number of a step in the history. A name means the first attempt of the last step with this name.
fn find(history: &History, wanted: &StepRef) -> Option<usize> {
    let stored = &history.steps[..history.steps.partition_point(|it| it.first < history.stored)];
    if let Some(number) = wanted.number {
        return Some(number as usize).filter(|number| *number < stored.len());
    }
    let last = stored.iter().rposition(|step| history.name(step) == wanted.name);
    std::iter::successors(last, |number| stored[*number].retries).last()
}
