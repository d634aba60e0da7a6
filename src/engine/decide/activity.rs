//! `CompleteActivity` stores the first result of an activity. Later results are rejected. `RecordLostDelivery` stores
//! how many deliveries of the activity have ended without a result.

use durahub_proto::wire::{self, history_event::EventType};

use super::Plan;
use crate::engine::command::{CompleteActivity, RecordLostDelivery, TaskId};
use crate::engine::event::{EventExtension, activity_result};
use crate::engine::reply::{CommandResult, Rejection, Reply};
use crate::engine::state::{ActionKey, InstanceKey, TaskRecord};
use crate::engine::{Event, read};

pub(crate) fn complete_activity(plan: &mut Plan<'_>, command: CompleteActivity) -> CommandResult {
    let item = action_key(command.task);
    let task = read::task(plan.view, &item).ok_or(Rejection::TaskNotOpen)?;
    let (at, generation) = (item.at.clone(), item.generation);
    plan.push(Event::TaskClosed { item });

    // The result of an activity can arrive after the end of the generation that scheduled the activity. In this case
    // the result is dropped (R4.29).
    if let Some(mut record) = read::active(plan.view, &at, generation) {
        let event = match command.failure {
            Some(failure) => EventType::TaskFailed(wire::TaskFailedEvent {
                task_scheduled_id: task.task_id,
                failure_details: Some(failure),
            }),
            None => EventType::TaskCompleted(wire::TaskCompletedEvent {
                task_scheduled_id: task.task_id,
                result: command.result,
            }),
        };
        let extension = EventExtension { run_micros: command.run_micros };
        plan.add_to_inbox(&at, &mut record, activity_result(plan.stamp.now, event, extension));
    }
    Ok(Reply::Done)
}

pub(crate) fn record_lost_delivery(
    plan: &mut Plan<'_>,
    command: RecordLostDelivery,
) -> CommandResult {
    let item = action_key(command.task);
    let task = read::task(plan.view, &item).ok_or(Rejection::TaskNotOpen)?;
    let task = TaskRecord { lost_deliveries: command.lost_deliveries, ..task };
    plan.push(Event::DeliveryLost { item, task: Box::new(task) });
    Ok(Reply::Done)
}

fn action_key(task: TaskId) -> ActionKey {
    let TaskId { hub, instance, generation, number } = task;
    ActionKey { at: InstanceKey::new(hub, instance), generation, number }
}
