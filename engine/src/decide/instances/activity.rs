//! `CompleteActivity` stores the first result of an activity. Later results are rejected. `RecordLostDelivery` stores
//! how many deliveries of the activity have ended without a result.

use bytes::Bytes;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::{self};

use super::retries::AfterAttempt;
use crate::command::{CompleteActivity, RecordLostDelivery, TaskId};
use crate::decide::Plan;
use crate::event::{EventExtension, activity_result};
use crate::reply::{CommandResult, Rejection, Reply};
use crate::state::{ActionKey, InstanceKey, Phase, TaskRecord};
use crate::{EndedRuns, Event, read};

pub(crate) fn complete_activity(plan: &mut Plan<'_>, command: CompleteActivity) -> CommandResult {
    let item = command.task.key();
    let Some(task) = read::task(plan.view, &item) else {
        return keep_late_result(plan, &item, &command).ok_or(Rejection::TaskNotOpen);
    };
    let (at, generation) = (item.at.clone(), item.generation);
    if task.is_carried {
        plan.close_carried(&item);
    }
    plan.push(Event::TaskClosed { item: item.clone() });

    // The result of an activity can arrive after the end of the generation that scheduled the activity (R4.29).
    if let Some(record) = read::head(plan.view, &at).filter(|it| it.generation() == generation) {
        let now = plan.stamp.now;
        let event = || command.event(task.task_id, task.attempts(), now);
        match plan.plan_next_attempt(&item, &task, &record, &command) {
            AfterAttempt::Backoff => {}
            AfterAttempt::Result => plan.receive_result(&at, record, event()),
            AfterAttempt::EarlyFailure => {
                let event = plan.with_early_end(event(), &record);
                plan.receive_result(&at, record, event);
            }
        }
    }
    plan.emit(EndedRuns::of_activity(at, task.name, command.run_micros, command.failure.as_ref()));
    Ok(Reply::Done)
}

/// Handles the result of an activity that the end of its orchestration has closed while a worker had it.
///
/// `reserve` fails an order, and then `charge` succeeds. The order keeps this result, so that no repair charges again. A failure is
/// not kept, because a repair may repeat that step. If the step has a result already, a repair ignores the second one.
fn keep_late_result(
    plan: &mut Plan<'_>,
    item: &ActionKey,
    command: &CompleteActivity,
) -> Option<Reply> {
    let task_id = command.task_id?;
    let record = read::head(plan.view, &item.at).filter(|it| it.generation() == item.generation)?;
    if record.phase() == Phase::Completed {
        plan.note_run_of_dropped(&item.at, record, task_id);
    } else if record.kept().keeps_results() && command.failure.is_none() {
        plan.receive_result(&item.at, record, command.event(task_id, 0, plan.stamp.now));
    }
    plan.has_events().then_some(Reply::Done)
}

pub(crate) fn record_lost_delivery(
    plan: &mut Plan<'_>,
    command: RecordLostDelivery,
) -> CommandResult {
    let item = command.task.key();
    let task = read::task(plan.view, &item).ok_or(Rejection::TaskNotOpen)?;
    let task = TaskRecord { lost_deliveries: command.lost_deliveries, ..task };
    plan.push(Event::DeliveryLost { item, task: Box::new(task) });
    Ok(Reply::Done)
}

impl CompleteActivity {
    /// Encodes the history event of the result. `now` is the time of the command. See [`EventExtension::attempts`].
    pub(crate) fn event(&self, task_scheduled_id: i32, attempts: u32, now: i64) -> Bytes {
        let event = match self.failure.clone() {
            None => EventType::TaskCompleted(wire::TaskCompletedEvent {
                task_scheduled_id,
                result: self.result.clone(),
            }),
            failure_details => {
                EventType::TaskFailed(wire::TaskFailedEvent { task_scheduled_id, failure_details })
            }
        };
        activity_result(
            self.time.unwrap_or(now),
            event,
            EventExtension { run_micros: self.run_micros, attempts, ..Default::default() },
        )
    }
}

impl TaskId {
    pub(crate) fn key(&self) -> ActionKey {
        ActionKey {
            at: InstanceKey::new(self.hub, self.instance.clone()),
            generation: self.generation,
            number: self.number,
        }
    }
}
