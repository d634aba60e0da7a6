//! The server retries an activity (invariant S23).
//!
//! A bank is down, and `pay` fails. The leader finds a rule for this name, and says so in `CompleteActivity`. The engine then
//! keeps the failure from the orchestration. It stores the activity under the key of its next attempt, and a timer with the same
//! key ends the pause. So a paused activity needs no memory, and the history does not grow.
//!
//! No retry may outlive the interest of the code, or a charge could succeed hours after its order was given up. The protocol
//! does not say when the code has lost its interest. So the retries end with the generation, with a cancel, and with each timer.

use bytes::Bytes;
use durahub_proto::wire::history_event::EventType;

use super::start::hash_seed;
use crate::command::{CompleteActivity, EndPauses, Feature, WithdrawAttempt};
use crate::decide::Plan;
use crate::event::{NO_ID, event_type, is_fired_timer};
use crate::repair::{History, Rewrite, Step, StepKind};
use crate::reply::{CommandResult, Rejection, Reply};
use crate::state::{
    ActionKey, FORMAT, InstanceKey, InstanceRecord, Request, Retry, TaskRecord, TimerKind,
    TimerRecord,
};
use crate::{Effect, Event, WorkClass, read};

pub(crate) fn end_pauses(plan: &mut Plan<'_>, command: &EndPauses) -> CommandResult {
    for item in command.tasks.iter().filter(|it| it.hub == command.hub).map(|it| it.key()) {
        if let Some(task) = read::task(plan.view, &item)
            && read::is_paused(plan.view, &item, &task)
            && let Some(record) = read::active(plan.view, &item.at, item.generation)
            && record.accepts(Request::Retry)
        {
            plan.clear_pause(&item, &task);
            // The operator wants it to run, even if earlier runs hang.
            plan.emit(Effect::ActivityGivenUp { item: item.clone() });
            let task = TaskRecord { scheduled: plan.stamp.now, ..task };
            plan.open_attempt(item, task, &record);
        }
    }
    Ok(Reply::Done)
}

pub(crate) fn withdraw_attempt(plan: &mut Plan<'_>, command: &WithdrawAttempt) -> CommandResult {
    let item = command.task.key();
    let task = read::task(plan.view, &item).filter(TaskRecord::has_ended_retries);
    let task = task.ok_or(Rejection::TaskNotOpen)?;
    let mut record =
        read::active(plan.view, &item.at, item.generation).ok_or(Rejection::TaskNotOpen)?;
    plan.pass_failure_on(item, task, &mut record);
    Ok(Reply::Done)
}

impl Plan<'_> {
    /// Plans the next attempt after a failed one, if the command and the time allow it. Returns whether it did.
    pub(super) fn hold_failure_back(
        &mut self,
        item: &ActionKey,
        task: &TaskRecord,
        record: &InstanceRecord,
        command: &CompleteActivity,
    ) -> bool {
        let (Some(failure), Some(retry_for)) = (&command.failure, command.retry_for) else {
            return false;
        };
        let since = task.retry.as_ref().map_or(self.clock, |it| it.since);
        let time_left = since.saturating_add(retry_for).saturating_sub(self.clock);
        let is_wanted = record.accepts(Request::Retry)
            && item.first_number() >= record.retries_from
            && !record.overtaken_tasks.contains(&task.task_id);
        if time_left <= 0 || !is_wanted {
            return false;
        }
        let failures = task.failures().saturating_add(1);
        let jitter = hash_seed(self.stamp.seed) % Retry::longest_jitter(failures) as u64;
        let pause = Retry::shortest_pause(failures) + jitter as i64;
        let due = self.clock.saturating_add(pause.min(time_left).max(Retry::shortest_pause(1)));
        let retry = Retry { failures, since, failure: failure.clone(), has_ended: false };
        let task = TaskRecord {
            scheduled: due,
            lost_deliveries: 0,
            retry: Some(Box::new(retry)),
            ..task.clone()
        };
        let timer = TimerRecord {
            format: FORMAT,
            kind: TimerKind::Retry.into(),
            due,
            timer_id: NO_ID,
            ..Default::default()
        };
        self.push(Event::TaskOpened { item: item.next_attempt(), task: Box::new(task) });
        self.store_timer(item.next_attempt(), timer);
        true
    }

    /// Handles the timer of a pause.
    pub(super) fn end_pause(&mut self, item: &ActionKey, mut record: InstanceRecord) {
        let Some(task) = read::task(self.view, item) else { return };
        if record.accepts(Request::Retry) {
            let class = WorkClass::of_activity(&task, &record.tags);
            self.emit(Effect::ActivityReady { item: item.clone(), class });
        } else {
            self.pass_failure_on(item.clone(), task, &mut record);
        }
    }

    /// Stores an attempt that a worker can get at once.
    pub(crate) fn open_attempt(
        &mut self,
        item: ActionKey,
        task: TaskRecord,
        record: &InstanceRecord,
    ) {
        let class = WorkClass::of_activity(&task, &record.tags);
        self.push(Event::TaskOpened { item: item.clone(), task: Box::new(task) });
        self.emit(Effect::ActivityReady { item, class });
    }

    /// Deletes the timer of an activity's pause, if it has one.
    pub(crate) fn clear_pause(&mut self, item: &ActionKey, task: &TaskRecord) {
        if read::is_paused(self.view, item, task) {
            self.push(Event::TimerCleared { item: item.clone(), due: task.scheduled });
        }
    }

    /// Ends the retries of the activities with numbers below `next`, because of a timer or a termination. The caller must write `record`.
    ///
    /// An activity in its pause gets its last failure now. An attempt that may be running still brings its own result: the code
    /// must not hear of a failure while the charge succeeds.
    pub(crate) fn end_retries(&mut self, at: &InstanceKey, record: &mut InstanceRecord, next: u64) {
        if next <= record.retries_from {
            return;
        }
        let mut retried = read::retried_tasks(self.view, at, record);
        retried.retain(|(item, task)| item.first_number() < next && !task.has_ended_retries());
        if !self.predates(Feature::ServerRetries) || !retried.is_empty() {
            record.retries_from = next;
        }
        for (item, mut task) in retried {
            if read::is_paused(self.view, &item, &task) {
                self.pass_failure_on(item, task, record);
            } else {
                task.retry.get_or_insert_default().has_ended = true;
                self.push(Event::TaskOpened { item, task: Box::new(task) });
            }
        }
    }

    /// Closes a retried activity, and gives the orchestration its last failure.
    fn pass_failure_on(&mut self, item: ActionKey, task: TaskRecord, record: &mut InstanceRecord) {
        self.clear_pause(&item, &task);
        let attempts = task.failures();
        let result =
            CompleteActivity { failure: task.retry.map(|it| it.failure), ..Default::default() };
        self.add_to_inbox(&item.at, record, result.event(task.task_id, attempts, self.stamp.now));
        self.push(Event::TaskClosed { item });
    }
}

/// Returns [`InstanceRecord::overtaken_tasks`]: the activities without a result that were open when a kept timer has fired.
pub(crate) fn overtaken_before_repair(past: &History, rewrite: &Rewrite) -> Vec<i32> {
    let timers = past.steps.iter().filter(|it| it.kind == StepKind::Timer);
    let last_fired = timers.filter_map(|it| it.last).filter(|it| rewrite.keeps(*it)).max();
    let is_overtaken = |step: &&Step| {
        step.kind == StepKind::Activity && step.last.is_none() && Some(step.first) < last_fired
    };
    past.steps.iter().filter(is_overtaken).map(|it| past.events[it.first].event_id).collect()
}

/// Returns the number below which the steps of a turn may have lost a race. `None` if the turn has no timer among its `events`.
/// The steps that it has begun have the numbers from `first` up to `next`.
///
/// These steps usually answer the timer, like the charge after a wait. But say that one timer limits a whole order, and arrives in
/// one turn with the result of `reserve`. The code calls `charge`, sees the timer, and calls `release`. Any earlier event can have
/// begun a step in this way, so only the last step is taken as the answer to the timer.
pub(super) fn overtaken_by_timer(events: &[Bytes], first: u64, next: u64) -> Option<u64> {
    let timer = events.iter().rposition(|it| is_fired_timer(it))?;
    let follows_progress = events[..timer].iter().any(can_begin_step);
    Some(if follows_progress { first.max(next.saturating_sub(1)) } else { first })
}

/// Whether the code of an orchestrator sees an event.
fn can_begin_step(event: &Bytes) -> bool {
    use EventType::{ExecutionResumed, ExecutionRewound, ExecutionSuspended};
    !matches!(
        event_type(event),
        Some(ExecutionSuspended(_) | ExecutionResumed(_) | ExecutionRewound(_))
    )
}
