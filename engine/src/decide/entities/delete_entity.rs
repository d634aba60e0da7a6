//! `DeleteEntity` deletes the state of one entity for an operator, and can end its operations.

use super::entity_queue::EntityUpdate;
use crate::command::DeleteEntity;
use crate::decide::Plan;
use crate::event::failure;
use crate::reply::{CommandResult, Rejection, Reply};
use crate::state::tables::{ENTITY_QUEUES, TIMERS};
use crate::state::{Operation, QueueLane, QueuedRequest};
use crate::view::continue_if;
use crate::{Effect, Event};

/// One command ends at most this many operations, and reads no further one after this many bytes.
const OPERATIONS: usize = 1000;
const BYTES: usize = 16 << 20;

pub(crate) fn delete_entity(plan: &mut Plan<'_>, command: &DeleteEntity) -> CommandResult {
    let at = &command.at;
    let mut entity = EntityUpdate::load(plan, at);
    if let Some(lock) = &entity.record.lock {
        let owner = lock.owner.orchestration.instance.clone();
        return Err(Rejection::EntityLocked { instance: at.instance.clone(), owner });
    }
    let had_state = entity.record.has_state;
    if had_state {
        entity.delete_state(plan);
    }
    let (mut ended, mut has_more) = (0, false);
    if command.ends_operations {
        (ended, has_more) = end_operations(plan, &mut entity);
        (entity.record.version, entity.record.failures) = (plan.stamp.sequence, 0);
        plan.emit(Effect::BatchGivenUp { at: at.clone() });
    }
    entity.record.failed_signals = None;
    entity.finish(plan);
    Ok(Reply::EntityDeleted { had_state, ended, has_more })
}

/// Fails the queued and the delayed operations. Returns their number, and whether more may remain. Lock requests stay,
/// because an orchestrator cannot handle the failure of a lock.
fn end_operations(plan: &mut Plan<'_>, entity: &mut EntityUpdate) -> (u32, bool) {
    let (view, at) = (plan.view, entity.at.clone());
    let text = format!("an operator has deleted the entity {} with its operations", at.instance);
    let details = failure("DurahubEntityDeleted", text);
    let (mut count, mut bytes, mut has_room) = (0, 0, true);
    let mut fail = |plan: &mut Plan<'_>, operation: Operation| {
        (count, bytes) = (count + 1, bytes + operation.event.len());
        plan.send_result_to_caller(&at, operation, None, Some(details.clone()));
        count < OPERATIONS && bytes < BYTES
    };
    for lane in [QueueLane::Priority, QueueLane::Main] {
        ENTITY_QUEUES.with((&at, lane)).visit(view, |(_, position), row| {
            if has_room && let Some(QueuedRequest::Operation(operation)) = row.request {
                entity.remove_operation(plan, position);
                has_room = fail(plan, operation);
            }
            continue_if(has_room)
        });
    }
    TIMERS.with(&at).visit(view, |item, timer| {
        if has_room && let Some(operation) = timer.operation {
            plan.push(Event::TimerCleared { item, due: timer.due });
            has_room = fail(plan, operation);
        }
        continue_if(has_room)
    });
    (count as u32, !has_room)
}
