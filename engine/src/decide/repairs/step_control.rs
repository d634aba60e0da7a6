//! `ControlStep` lets an operator change one open activity or timer, or drop an external event.
//!
//! An activity that waits for a retry of its code has no open attempt. So the command stores the result for the attempt that the
//! orchestrator requests when the timer of the retry fires. It never fires this timer, because a history cannot tell it from
//! any other timer that follows a caught error.

use durahub_proto::wire::history_event::EventType;
use durahub_proto::{Text, wire};

use crate::command::{CompleteActivity, ControlStep, Feature, StepControl};
use crate::decide::Plan;
use crate::decide::instances::holds::{drop_event, drop_stored_event};
use crate::decide::instances::turn::TurnCommit;
use crate::decide::refusals::refusal;
use crate::event::{EarlyEnd, event_type};
use crate::repair::{History, Step, StepKind};
use crate::reply::{CommandResult, Rejection, Reply};
use crate::rerun::Rerun;
use crate::state::tables::{TASKS, TIMERS};
use crate::state::{
    ActionKey, InstanceKey, InstanceRecord, Intervention, NextAttempt, Request, TaskRecord,
    TimerKind,
};
use crate::{Effect, Event, read};

pub(crate) fn control_step(plan: &mut Plan<'_>, command: ControlStep) -> CommandResult {
    let at = InstanceKey::new(command.hub, command.instance.clone());
    let changed = || Rejection::InstanceChanged { instance: command.instance.clone() };
    if let Some(task) = &command.unawaited {
        change_unawaited(plan, task.key(), &command).ok_or_else(changed)?;
        return Ok(Reply::Done);
    }
    if command.control() == StepControl::Drop
        && plan.has(Feature::DroppedEvents)
        && drop_stored_event(plan, &at, &command).is_some()
    {
        return Ok(Reply::Done);
    }
    let mut record = read::active(plan.view, &at, command.generation).ok_or_else(changed)?;
    let request = match command.control() {
        StepControl::Resend | StepControl::Fire => Request::RunStep,
        StepControl::Complete | StepControl::Fail => Request::AnswerStep,
        StepControl::Drop => Request::Turn,
    };
    let is_refused = command.control() == StepControl::Resend
        && plan.gate(&at).pass(&record, Rerun::Resend).is_err();
    if !record.accepts(request) || is_refused {
        return Err(refusal(&at, record.phase()));
    }
    match command.control() {
        StepControl::Drop => drop_event(plan, &at, &mut record, command.event_hash),
        _ => change_step(plan, &at, &mut record, &command),
    }
    .ok_or_else(changed)?;
    plan.write(&at, record);
    Ok(Reply::Done)
}

/// Changes an activity whose generation has ended. Its result goes where that of a worker would go.
fn change_unawaited(plan: &mut Plan<'_>, item: ActionKey, command: &ControlStep) -> Option<()> {
    let (record, task) = (read::head(plan.view, &item.at)?, read::task(plan.view, &item)?);
    let is_own = item.generation == record.generation();
    if (is_own && !record.is_terminal()) || command.control() == StepControl::Fire {
        return None;
    }
    plan.emit(Effect::ActivityGivenUp { item: item.clone() });
    plan.push(Event::TaskClosed { item: item.clone() });
    if command.control() == StepControl::Resend {
        let task = TaskRecord { scheduled: plan.stamp.now, lost_deliveries: 0, ..task };
        plan.open_attempt(item.next_attempt(), task, &record);
    } else if task.is_carried {
        plan.close_carried(&item);
    } else if is_own {
        let result = outcome(command).event(task.task_id, 0, plan.stamp.now);
        plan.receive_result(&item.at, record, result);
    }
    Some(())
}

/// Returns `None` if the step does not allow the change.
fn change_step(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    record: &mut InstanceRecord,
    command: &ControlStep,
) -> Option<()> {
    let history = History::read(plan.view, at, record);
    let step = history.steps.get(command.step as usize)?;
    let id_of = |step: &Step| history.events[step.first].event_id;
    match (command.control(), step.kind, step.last) {
        (StepControl::Fire, StepKind::Timer, None) => fire_timer(plan, at, record, id_of(step))?,
        (StepControl::Fire, ..) => return None,
        (_, StepKind::Activity, None) => change_activity(plan, at, record, id_of(step), command)?,
        (StepControl::Complete | StepControl::Fail, StepKind::Activity, Some(_)) => {
            if !plan.has(Feature::Retries) {
                return None;
            }
            let timer = *history.waiting_retries().get(&(command.step as usize))?;
            let timer_id = Some(id_of(&history.steps[timer]));
            let (result, failure) = (command.result.clone(), command.failure.clone());
            let attempt =
                NextAttempt { result, failure, timer_id, ..next_attempt(&history, step)? };
            record.interventions_mut().answer_next_attempt(attempt);
            return Some(());
        }
        _ => return None,
    }
    let (step, control, time) = (command.step, command.control, plan.stamp.now);
    record.interventions_mut().remember(Intervention { step, control, time });
    Some(())
}

fn fire_timer(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    record: &mut InstanceRecord,
    id: i32,
) -> Option<()> {
    let mut timers = TIMERS.with((at, record.generation())).rows(plan.view).into_iter();
    let (item, timer) =
        timers.find(|(_, it)| it.kind() == TimerKind::Timer && it.timer_id == id)?;
    plan.push(Event::TimerCleared { item, due: timer.due });
    if plan.has(Feature::TimerAnswers) {
        plan.defer_retries(at, record, &timer);
    } else {
        plan.end_retries(at, record, record.next_number(), EarlyEnd::Timer);
    }
    plan.add_to_inbox(at, record, timer.fired_event(plan.stamp.now));
    Some(())
}

fn change_activity(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    record: &mut InstanceRecord,
    id: i32,
    command: &ControlStep,
) -> Option<()> {
    let mut tasks = TASKS.with((at, record.generation())).rows(plan.view).into_iter();
    let (item, mut task) = tasks.find(|(_, task)| task.task_id == id)?;
    plan.emit(Effect::ActivityGivenUp { item: item.clone() });
    plan.push(Event::TaskClosed { item: item.clone() });
    plan.clear_backoff(&item, &task);
    if command.control() == StepControl::Resend {
        // With a new key, the activity is a new work item, to which no lease and no backoff applies.
        let item = match plan.has(Feature::ServerRetries) || item.is_later_attempt() {
            true => item.next_attempt(),
            false => record.next_key(at),
        };
        task.retry.iter_mut().for_each(|retry| retry.has_ended = false);
        let task = TaskRecord { scheduled: plan.stamp.now, lost_deliveries: 0, ..task };
        plan.open_attempt(item, task, record);
    } else {
        plan.add_to_inbox(at, record, outcome(command).event(id, task.failures(), plan.stamp.now));
    }
    Some(())
}

fn outcome(ControlStep { result, failure, .. }: &ControlStep) -> CompleteActivity {
    CompleteActivity { result: result.clone(), failure: failure.clone(), ..Default::default() }
}

/// Identifies the next attempt of an activity. Returns `None` for another kind of step.
pub(crate) fn next_attempt(history: &History, step: &Step) -> Option<NextAttempt> {
    let EventType::TaskScheduled(task) = history.event(step.first)? else { return None };
    let (name, input_hash) = (task.name.clone(), hash_input(task.input.as_ref()));
    let task_id = history.events[step.first].event_id;
    Some(NextAttempt { name, input_hash, task_id, ..Default::default() })
}

/// Python repeats an unset input as an empty one.
pub(crate) fn hash_input(input: Option<&Text>) -> u64 {
    read::hash_event(input.map_or("", Text::as_str).as_bytes())
}

impl TurnCommit {
    /// Takes the results that this turn can use. Those that it does not use are dropped.
    pub(crate) fn take_due_attempts(&mut self) {
        let has_fired = |id| {
            let mut events = self.appended.iter().filter_map(event_type);
            events.any(|event| matches!(event, EventType::TimerFired(it) if it.timer_id == id))
        };
        self.due_attempts = self.record.interventions_mut().take_due_attempts(has_fired);
    }

    /// Answers the activity that the turn has just appended, if an operator has given it a result. Returns whether it did.
    pub(crate) fn answer_attempt(
        &mut self,
        plan: &Plan<'_>,
        id: i32,
        task: &wire::ScheduleTaskAction,
    ) -> bool {
        let is_meant = |it: &NextAttempt| {
            it.name == task.name
                && (it.task_id == id || it.input_hash == hash_input(task.input.as_ref()))
        };
        let Some(index) = self.due_attempts.iter().position(is_meant) else { return false };
        let NextAttempt { result, failure, .. } = self.due_attempts.remove(index);
        let control = if failure.is_some() { StepControl::Fail } else { StepControl::Complete };
        let result = CompleteActivity { result, failure, ..Default::default() };
        self.results.push(result.event(id, 0, self.now));

        let (generation, count) = (self.record.generation(), self.record.history().events());
        let stored = read::events(plan.view, &self.at, generation, count);
        let events = stored.iter().chain(&self.appended).filter_map(event_type);
        let step = events.filter(|event| StepKind::of(event).is_some()).count() as u32 - 1;
        let intervention = Intervention { step, control: control.into(), time: self.now };
        self.record.interventions_mut().remember(intervention);
        true
    }
}
