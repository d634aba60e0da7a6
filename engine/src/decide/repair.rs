//! `Repair` continues an orchestration in a new generation, with the history that [`crate::repair`] computes. The old
//! history stays readable.

use std::collections::BTreeMap;

use durahub_proto::Text;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::{self, OrchestrationStatus};

use super::Plan;
use super::new_history::{ExecutionIds, append_all, replace_execution_ids};
use super::outgoing::start_child;
use super::start::{create, new_execution_id, start_by_message};
use super::turn::reserve_suspension;
use crate::command::{Repair, Revision};
use crate::event::{EventCategory, NO_ID, history};
use crate::repair::{ChildNeed, History, RESET_TAG, Rewrite, StepRef};
use crate::reply::{CommandResult, Rejection, Reply};
use crate::state::message::{ChildRef, MessageBody, Parent, RewindMessage};
use crate::state::{
    ActionKey, ChildRecord, EARLIER_EXECUTIONS_MAX, EarlierExecution, FORMAT, InstanceKey,
    InstanceRecord, SkipReason, TimerKind, TimerRecord,
};
use crate::time::nanos;
use crate::{Effect, Event, read};

pub(super) fn repair(plan: &mut Plan<'_>, command: Repair) -> CommandResult {
    let at = InstanceKey::new(command.hub, command.instance);
    let record = plan.existing(&at)?;
    let is_done = Revision::of(&record) == command.revision
        && apply(plan, &at, record, command.step.as_ref(), command.reason).is_ok();
    is_done.then_some(Reply::Done).ok_or(Rejection::InstanceChanged { instance: at.instance })
}

/// Handles the message of a repaired parent that needs a result from its child (R4.77).
pub(super) fn repair_by_parent(plan: &mut Plan<'_>, at: &InstanceKey, message: RewindMessage) {
    use OrchestrationStatus::{Canceled, Failed, Terminated};
    let is_repeated = message.need() == ChildNeed::NewResult;
    let RewindMessage { start, previous_link, reason, .. } = message;
    let Some(Parent { info, link }) = start.parent.clone() else { return };
    let parent = start.parent.as_ref().map_or("", Parent::instance);
    let Some(old) = read::head(plan.view, at).filter(|it| it.is_child(parent, previous_link))
    else {
        return start_by_message(plan, at, start);
    };
    if is_repeated && matches!(old.status(), Terminated | Canceled) {
        return create(plan, at, Some(&old), start.request, start.parent);
    }
    let record = InstanceRecord { parent: Some(info), link: Some(link), ..old };
    // A child can fail after its parent was checked. If its rewind is not safe, the parent gets the failure.
    if is_repeated
        && record.status() == Failed
        && apply(plan, at, record.clone(), None, reason).is_ok()
    {
        return;
    }
    if let Some(end) = read::completion(plan.view, at, &record).filter(|_| record.is_terminal()) {
        plan.send_result_to_parent(at, &record, end);
    }
    plan.write(at, record);
}

/// Resets an orchestration to `step`, or without `step` rewinds it. A refusal adds nothing to `plan`.
pub(super) fn apply(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    old: InstanceRecord,
    step: Option<&StepRef>,
    reason: Option<Text>,
) -> Result<(), SkipReason> {
    let past = History::read(plan.view, at, &old);
    let rewrite = Rewrite::of(&past, &old, step).map_err(|(reason, _)| reason)?;
    let mut record = next_generation(plan, at, old);
    let parent = record.parent.as_ref().and_then(|it| it.orchestration_instance.as_ref());
    let parent_execution = parent.and_then(|it| it.execution_id.clone());
    let ids = ExecutionIds {
        execution: &record.execution_id,
        parent: parent_execution.as_ref().map(Text::as_str),
    };
    let mut events = Vec::with_capacity(rewrite.end);
    for (index, event) in past.events.iter().enumerate().filter(|(index, _)| rewrite.keeps(*index))
    {
        if let Some(EventType::ExecutionRewound(_)) = event.event_type {
            record.hidden.push(events.len() as u32);
        }
        events.push(match &event.event_type {
            Some(EventType::ExecutionStarted(started)) => {
                replace_execution_ids(event.event_id, event.timestamp, started.clone(), &ids)
            }
            _ => past.encoded[index].clone(),
        });
    }
    append_all(plan, at, &mut record, events);
    continue_steps(plan, at, &mut record, &past, &rewrite, reason.as_ref());

    let rewound = wire::ExecutionRewoundEvent {
        reason,
        parent_execution_id: parent_execution,
        instance_id: Some(at.instance.as_str().into()),
        tags: rewrite.step.iter().map(|step| (RESET_TAG.to_owned(), step.to_string())).collect(),
        ..Default::default()
    };
    let rewound = history(NO_ID, plan.stamp.now, EventType::ExecutionRewound(rewound));
    if record.suspension.is_some() {
        record.status = OrchestrationStatus::Suspended.into();
        reserve_suspension(plan, &mut record, false);
    }
    if rewrite.only_waits {
        record.hidden.push(record.history_events);
        plan.append(at, &mut record, vec![rewound]);
    } else {
        record.rewinding = true;
        plan.add_to_inbox(at, &mut record, rewound);
    }
    for event in rewrite.inbox.iter().map(|index| past.encoded[*index].clone()) {
        record.pending += u32::from(EventCategory::of(&event) == EventCategory::Answer);
        plan.add_to_inbox(at, &mut record, event);
    }
    plan.write(at, record);
    Ok(())
}

/// Ends the current generation, and returns the record of a new one with an empty history.
fn next_generation(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    mut old: InstanceRecord,
) -> InstanceRecord {
    plan.clear_inbox(at);
    plan.release_locks(at, &mut old);
    plan.emit(old.hold.is_some().then(|| Effect::HoldEnded { at: at.clone() }));
    // The sweeper skips the histories in `earlier`.
    plan.discard_all(at, &old);
    let ended = EarlierExecution::of(&old, plan.stamp.now);
    if old.earlier.len() >= EARLIER_EXECUTIONS_MAX {
        // The first execution contains the original error.
        old.earlier.remove(1);
    }
    old.earlier.push(ended);
    InstanceRecord {
        status: OrchestrationStatus::Running.into(),
        updated: plan.stamp.now,
        completed: None,
        execution_id: new_execution_id(plan.stamp.seed),
        generation: plan.stamp.sequence,
        first_generation: read::first_generation(plan.view, at, &old),
        history_events: 0,
        history_bytes: 0,
        last_chunk: 0,
        // The new generation gets its own tracing span (R6.8).
        span: None,
        hidden: Vec::new(),
        rewinding: false,
        raised_events: 0,
        pending: 0,
        hold: None,
        interventions: Vec::new(),
        ..old
    }
}

/// Moves the children and the open timers of the new history to the new generation.
fn continue_steps(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    record: &mut InstanceRecord,
    past: &History,
    rewrite: &Rewrite,
    reason: Option<&Text>,
) {
    let needs: BTreeMap<_, _> = rewrite.children.iter().copied().collect();
    for (number, step) in past.steps.iter().enumerate().filter(|(_, it)| rewrite.keeps(it.first)) {
        match (past.event(step.first), &step.child) {
            (Some(EventType::TimerCreated(created)), _) if step.last.is_none() => {
                let timer = TimerRecord {
                    format: FORMAT,
                    kind: TimerKind::Timer.into(),
                    due: created.fire_at.as_ref().map_or(plan.stamp.now, nanos),
                    timer_id: past.events[step.first].event_id,
                    fire_at: created.fire_at,
                    operation: None,
                };
                plan.store_timer(record.next_key(at), timer);
                record.pending += 1;
            }
            (Some(EventType::SubOrchestrationInstanceCreated(created)), Some((old, child))) => {
                let item = ActionKey { generation: record.generation, ..old.clone() };
                let (need, previous_link) = (needs.get(&number), child.link(old));
                if let Some(need) = need {
                    let message = RewindMessage {
                        start: start_child(
                            at,
                            record,
                            child.task_id,
                            ChildRef::of(&item),
                            created.clone(),
                        ),
                        previous_link,
                        reason: reason.cloned(),
                        need: Some((*need).into()),
                    };
                    plan.send(at.hub, child.instance.clone(), MessageBody::Rewind(message));
                    record.pending += 1;
                }
                let previous_link = need.is_none().then_some(previous_link);
                let child =
                    ChildRecord { has_result: need.is_none(), previous_link, ..child.clone() };
                plan.push(Event::ChildWritten { item, child });
            }
            _ => {}
        }
    }
}
