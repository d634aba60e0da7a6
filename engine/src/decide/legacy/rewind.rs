//! `Rewind` is the rewind of older versions. Each node that can join a cluster knows `Repair`, so only old logs
//! need this command. It removes handled failures too, so the replay can fail.

use durahub_proto::Text;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::{self, OrchestrationStatus};

use super::rewrite::{Rewritten, rewrite};
use crate::command::Rewind;
use crate::decide::Plan;
use crate::decide::entities::entity_calls;
use crate::decide::instances::outgoing::start_child;
use crate::decide::instances::start::{create, start_by_message};
use crate::decide::repairs::new_history::{ExecutionIds, append_all};
use crate::event::{NO_ID, history};
use crate::reply::{CommandResult, Rejection, Reply};
use crate::rerun::Clearance;
use crate::state::message::{ChildRef, MessageBody, Parent, RewindMessage};
use crate::state::{
    ActionKey, ChildRecord, InstanceKey, InstanceRecord, Request, TimerKind, TimerRecord,
};
use crate::time::nanos;
use crate::{Event, read};

pub(crate) fn rewind(plan: &mut Plan<'_>, command: Rewind) -> CommandResult {
    let wire::RewindInstanceRequest { instance_id, reason, .. } = command.request;
    let at = InstanceKey::new(command.hub, instance_id);
    let record = plan.existing(&at)?;
    if !record.accepts(Request::Rewind) {
        return Err(Rejection::NotFailed { instance: at.instance });
    }
    // Only a node that has not yet learned the cluster's command set sends this command for such an orchestration.
    if record.kept().keeps_results() || record.kept().count() > 0 {
        return Err(Rejection::InstanceChanged { instance: at.instance });
    }
    if failed_in_critical_section(plan, &at, &record) {
        return Err(Rejection::LocksLost { instance: at.instance });
    }
    begin_rewound_generation(plan, &at, record, reason, None);
    Ok(Reply::Done)
}

/// Whether an orchestration failed inside a critical section. Its locks were released at that time (R2.65).
fn failed_in_critical_section(plan: &Plan<'_>, at: &InstanceKey, record: &InstanceRecord) -> bool {
    let events = read::events(plan.view, at, record.generation(), record.history().events());
    entity_calls::ends_in_critical_section(events)
}

/// Handles the message that a rewound parent sends to its child. The child must send a new result.
pub(crate) fn rewind_by_parent(plan: &mut Plan<'_>, at: &InstanceKey, message: RewindMessage) {
    let RewindMessage { start, previous_link, reason, .. } = message;
    let Some(parent) = &start.parent else { return };
    let own = read::head(plan.view, at)
        .filter(|record| record.is_child(parent.instance(), previous_link));
    let Some(mut record) = own else {
        // If the child was purged, or if another orchestration uses its id, the message is handled like the first start
        // of the child (R2.64).
        return start_by_message(plan, at, start);
    };
    match record.status() {
        // If a child failed inside a critical section, its history says that it still owns the locks. But the engine
        // has released them. Therefore the child starts from the beginning.
        OrchestrationStatus::Failed if failed_in_critical_section(plan, at, &record) => {
            create(plan, at, &record, start.request, start.parent, Clearance::of_old_command());
        }
        OrchestrationStatus::Failed => {
            let parent = parent.clone();
            begin_rewound_generation(plan, at, record, reason, Some(parent));
        }
        // The history of a terminated child contains the termination, which would end the child again. Therefore the
        // child starts from the beginning.
        OrchestrationStatus::Terminated | OrchestrationStatus::Canceled => {
            create(plan, at, &record, start.request, start.parent, Clearance::of_old_command());
        }
        status => {
            record.follow_parent(parent.clone());
            if status == OrchestrationStatus::Completed
                && let Some(end) = read::completion(plan.view, at, &record)
            {
                plan.send_result_to_parent(at, &record, end, None);
            }
            plan.write(at, record);
        }
    }
}

/// Starts a new generation from the history of the failed one. `parent` is set if the parent was rewound too.
fn begin_rewound_generation(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    mut old: InstanceRecord,
    reason: Option<Text>,
    parent: Option<Parent>,
) {
    let next = plan.next_generation(plan.stamp.now);
    let events = read::events(plan.view, at, old.generation(), old.history().events());
    let children = read::children(plan.view, at, old.generation());
    let parent_execution = parent.as_ref().and_then(|parent| {
        let instance = parent.info.orchestration_instance.as_ref()?;
        instance.execution_id.clone()
    });
    let names = ExecutionIds {
        execution: &next.execution_id,
        parent: parent_execution.as_ref().map(Text::as_str),
    };
    let Rewritten { events, hidden, children, timers, is_due } = rewrite(&events, children, &names);

    plan.discard(at, &old);
    old.note_first_generation(read::first_generation(plan.view, at, &old));
    let mut record =
        old.rewound_by_old_command(next, hidden, (children.len() + timers.len()) as u32);
    if let Some(parent) = parent {
        record.follow_parent(parent);
    }
    append_all(plan, at, &mut record, events);
    for (item, child, start_event) in children {
        move_child(plan, at, &record, (item, child), start_event, reason.as_ref());
    }
    for (timer_id, fire_at) in timers {
        let due = fire_at.as_ref().map_or(plan.stamp.now, nanos);
        let timer = TimerRecord { timer_id, fire_at, ..TimerRecord::new(TimerKind::Timer, due) };
        plan.store_timer(record.next_key(at), timer);
    }
    let rewound = wire::ExecutionRewoundEvent {
        reason,
        parent_execution_id: parent_execution,
        instance_id: Some(at.instance.as_str().into()),
        ..Default::default()
    };
    let rewound = history(NO_ID, plan.stamp.now, EventType::ExecutionRewound(rewound));
    if is_due {
        record.repair_mut().begin_rewinding();
        plan.add_to_inbox(at, &mut record, rewound);
    } else {
        // If the orchestration only waits for its children, it needs no turn (R4.80). Therefore `executionRewound` goes
        // directly into the history and not into the inbox.
        record.history_mut().hide_next(0);
        plan.append(at, &mut record, vec![rewound]);
    }
    plan.write(at, record);
}

/// Moves the record of a child to the new generation of its parent. If the parent needs a new result, this function
/// also sends a message to the child.
fn move_child(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    record: &InstanceRecord,
    (old, child): (ActionKey, ChildRecord),
    start_event: Option<wire::SubOrchestrationInstanceCreatedEvent>,
    reason: Option<&Text>,
) {
    let old_link = child.link(&old);
    let item = ActionKey { generation: record.generation(), ..old };
    let previous_link = if start_event.is_some() { None } else { Some(old_link) };
    let moved = ChildRecord { has_result: start_event.is_none(), previous_link, ..child };
    if let Some(created) = start_event {
        let start = start_child(plan, at, record, moved.task_id, ChildRef::of(&item), created);
        let message = RewindMessage {
            start,
            previous_link: old_link,
            reason: reason.cloned(),
            ..Default::default()
        };
        plan.send(at.hub, moved.instance.clone(), MessageBody::Rewind(message));
    }
    plan.push(Event::ChildWritten { item, child: moved });
}
