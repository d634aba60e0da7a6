//! `ControlStep` lets an operator change one open activity or timer.

use durahub_proto::wire;
use durahub_proto::wire::history_event::EventType;

use super::Plan;
use crate::command::{CompleteActivity, ControlStep, StepControl};
use crate::repair::{History, StepKind};
use crate::reply::{CommandResult, Rejection, Reply};
use crate::state::tables::{TASKS, TIMERS};
use crate::state::{INTERVENTIONS_MAX, InstanceKey, Intervention, TaskRecord, TimerKind};
use crate::{Effect, Event, WorkClass, read};

pub(super) fn control_step(plan: &mut Plan<'_>, command: ControlStep) -> CommandResult {
    let at = InstanceKey::new(command.hub, command.instance.clone());
    let changed = || Rejection::InstanceChanged { instance: command.instance.clone() };
    let mut record = read::active(plan.view, &at, command.generation).ok_or_else(changed)?;
    let history = History::read(plan.view, &at, &record);
    let step = history.steps.get(command.step as usize).filter(|step| step.last.is_none());
    let step = step.ok_or_else(changed)?;
    let (id, rows) = (history.events[step.first].event_id, (&at, record.generation));
    match (command.control(), step.kind) {
        (StepControl::Fire, StepKind::Timer) => {
            let mut timers = TIMERS.with(rows).rows(plan.view).into_iter();
            let found = timers.find(|(_, it)| it.kind() == TimerKind::Timer && it.timer_id == id);
            let (item, timer) = found.ok_or_else(changed)?;
            plan.push(Event::TimerCleared { item, due: timer.due });
            let fired = wire::TimerFiredEvent { fire_at: timer.fire_at, timer_id: id };
            plan.add_event(&at, &mut record, EventType::TimerFired(fired));
        }
        (StepControl::Resend | StepControl::Complete | StepControl::Fail, StepKind::Activity) => {
            let mut tasks = TASKS.with(rows).rows(plan.view).into_iter();
            let (item, task) = tasks.find(|(_, task)| task.task_id == id).ok_or_else(changed)?;
            plan.push(Event::TaskClosed { item });
            if command.control() == StepControl::Resend {
                // With a new key, the activity is a new work item, to which no lease and no pause applies.
                let (item, class) =
                    (record.next_key(&at), WorkClass::of_activity(&task, &record.tags));
                let task = TaskRecord { scheduled: plan.stamp.now, lost_deliveries: 0, ..task };
                plan.push(Event::TaskOpened { item: item.clone(), task: Box::new(task) });
                plan.emit(Effect::ActivityReady { item, class });
            } else {
                let (result, failure) = (command.result.clone(), command.failure.clone());
                let result = CompleteActivity { result, failure, ..Default::default() };
                plan.add_to_inbox(&at, &mut record, result.event(id, plan.stamp.now));
            }
        }
        _ => return Err(changed()),
    }
    if record.interventions.len() >= INTERVENTIONS_MAX {
        record.interventions.remove(0);
    }
    let (step, control, time) = (command.step, command.control, plan.stamp.now);
    record.interventions.push(Intervention { step, control, time });
    plan.write(&at, record);
    Ok(Reply::Done)
}
