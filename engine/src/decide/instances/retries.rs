//! The server retries an activity (invariant S23).
//!
//! A bank is down, and `pay` fails. The leader finds a rule for this name, and says so in `CompleteActivity`. The engine then
//! keeps the failure from the orchestration. It stores the activity under the key of its next attempt, and a timer with the same
//! key ends the backoff. So an activity in its backoff needs no memory, and the history does not grow.
//!
//! No retry may outlive the interest of the code, or a charge could succeed hours after its order was given up. The protocol
//! does not say when the code has lost its interest. So the retries end with the generation, with a cancellation, and with a timer
//! or an event that may have won against the activity ([`super::lost_steps`]).

use bytes::Bytes;

use super::start::hash_seed;
use crate::command::{CompleteActivity, EndBackoffs, Feature, WithdrawAttempt};
use crate::decide::Plan;
use crate::event::{EarlyEnd, EventExtension, NO_ID, extended};
use crate::repair::{History, Rewrite, Step, StepKind};
use crate::reply::{CommandResult, Rejection, Reply};
use crate::state::{
    ActionKey, InstanceKey, InstanceRecord, Request, Retry, TaskRecord, TimerKind, TimerRecord,
};
use crate::{Effect, Event, WorkClass, read};

pub(crate) fn end_backoffs(plan: &mut Plan<'_>, command: &EndBackoffs) -> CommandResult {
    for item in command.tasks.iter().filter(|it| it.hub == command.hub).map(|it| it.key()) {
        if let Some(task) = read::task(plan.view, &item)
            && read::is_in_backoff(plan.view, &item, &task)
            && let Some(record) = read::active(plan.view, &item.at, item.generation)
            && record.accepts(Request::Retry)
        {
            plan.clear_backoff(&item, &task);
            // The operator wants it to run, even if earlier runs hang.
            plan.emit(Effect::ActivityGivenUp { item: item.clone() });
            let task = TaskRecord { scheduled: plan.stamp.now, ..task };
            plan.open_attempt(item, task, &record);
        }
    }
    Ok(Reply::Done)
}

/// The leader has not sent an attempt, because its retries have ended, or because a timer defers them.
pub(crate) fn withdraw_attempt(plan: &mut Plan<'_>, command: &WithdrawAttempt) -> CommandResult {
    let item = command.task.key();
    let may_be_held = |task: &TaskRecord| plan.has(Feature::TimerAnswers) && task.retry.is_some();
    let task = read::task(plan.view, &item).filter(|it| it.has_ended_retries() || may_be_held(it));
    let task = task.ok_or(Rejection::TaskNotOpen)?;
    let mut record =
        read::active(plan.view, &item.at, item.generation).ok_or(Rejection::TaskNotOpen)?;
    if task.has_ended_retries() || !record.accepts(Request::Retry) {
        plan.pass_failure_on(item, task, &mut record);
    } else {
        plan.defer_or_send(item, task, &record);
    }
    Ok(Reply::Done)
}

/// What becomes of the result of an attempt.
pub(super) enum AfterAttempt {
    /// The orchestration gets it.
    Result,
    /// The orchestration gets the failure, although the rule has time left.
    EarlyFailure,
    /// A further attempt is planned.
    Backoff,
}

impl Plan<'_> {
    /// Plans the next attempt after a failed one, if the command and the time allow it.
    pub(super) fn plan_next_attempt(
        &mut self,
        item: &ActionKey,
        task: &TaskRecord,
        record: &InstanceRecord,
        command: &CompleteActivity,
    ) -> AfterAttempt {
        let (Some(failure), Some(retry_for)) = (&command.failure, command.retry_for) else {
            return AfterAttempt::Result;
        };
        let since = task.retry.as_ref().map_or(self.clock, |it| it.since);
        let time_left = since.saturating_add(retry_for).saturating_sub(self.clock);
        if time_left <= 0 || !record.accepts(Request::Turn) {
            return AfterAttempt::Result;
        }
        let is_wanted = record.accepts(Request::Retry)
            && record.retries().allow(item.first_number(), task.task_id);
        if !is_wanted {
            return AfterAttempt::EarlyFailure;
        }
        let failures = task.failures().saturating_add(1);
        let jitter = hash_seed(self.stamp.seed) % Retry::longest_jitter(failures) as u64;
        let backoff = Retry::shortest_backoff(failures) + jitter as i64;
        let retry = Retry { failures, since, failure: failure.clone(), ..Default::default() };
        let task = TaskRecord { retry: Some(Box::new(retry)), ..task.clone() };
        self.begin_backoff(item, task, backoff.min(time_left).max(Retry::shortest_backoff(1)));
        AfterAttempt::Backoff
    }

    /// Stores the attempt after `item`, which becomes ready after `backoff` nanoseconds.
    fn begin_backoff(&mut self, item: &ActionKey, task: TaskRecord, backoff: i64) {
        let due = self.clock.saturating_add(backoff);
        let task = TaskRecord { scheduled: due, lost_deliveries: 0, ..task };
        let timer = TimerRecord { timer_id: NO_ID, ..TimerRecord::new(TimerKind::Retry, due) };
        self.push(Event::TaskOpened { item: item.next_attempt(), task: Box::new(task) });
        self.store_timer(item.next_attempt(), timer);
    }

    /// Handles the timer of a backoff.
    pub(super) fn end_backoff(&mut self, item: &ActionKey, mut record: InstanceRecord) {
        let Some(task) = read::task(self.view, item) else { return };
        if !record.accepts(Request::Retry) {
            self.pass_failure_on(item.clone(), task, &mut record);
        } else if record.retries().await_turn() {
            self.defer_or_send(item.clone(), task, &record);
        } else {
            let class = WorkClass::of_activity(&task, record.tags());
            self.emit(Effect::ActivityReady { item: item.clone(), class });
        }
    }

    /// Moves an attempt whose backoff is over to a new key. While a timer waits for its turn, the attempt waits too.
    pub(super) fn defer_or_send(
        &mut self,
        item: ActionKey,
        mut task: TaskRecord,
        record: &InstanceRecord,
    ) {
        self.clear_backoff(&item, &task);
        self.push(Event::TaskClosed { item: item.clone() });
        let is_held = record.retries().await_turn();
        task.retry.iter_mut().for_each(|retry| retry.is_held = is_held);
        if is_held {
            self.begin_backoff(&item, task, Retry::DEFERRAL);
        } else {
            let task = TaskRecord { scheduled: self.stamp.now, ..task };
            self.open_attempt(item.next_attempt(), task, record);
        }
    }

    /// Stores an attempt that a worker can get at once.
    pub(crate) fn open_attempt(
        &mut self,
        item: ActionKey,
        task: TaskRecord,
        record: &InstanceRecord,
    ) {
        let class = WorkClass::of_activity(&task, record.tags());
        self.push(Event::TaskOpened { item: item.clone(), task: Box::new(task) });
        self.emit(Effect::ActivityReady { item, class });
    }

    /// Deletes the timer of an activity's backoff, if it has one.
    pub(crate) fn clear_backoff(&mut self, item: &ActionKey, task: &TaskRecord) {
        if read::is_in_backoff(self.view, item, task) {
            self.push(Event::TimerCleared { item: item.clone(), due: task.scheduled });
        }
    }

    /// Ends the retries of the activities with numbers below `next`, because of `cause`. The caller must write `record`.
    ///
    /// An activity in its backoff gets its last failure now. An attempt that may be running still brings its own result: the code
    /// must not hear of a failure while the charge succeeds.
    pub(crate) fn end_retries(
        &mut self,
        at: &InstanceKey,
        record: &mut InstanceRecord,
        next: u64,
        cause: EarlyEnd,
    ) {
        if next <= record.retries().ended_below() {
            return;
        }
        let mut retried = read::retried_tasks(self.view, at, record);
        retried.retain(|(item, task)| item.first_number() < next && !task.has_ended_retries());
        if self.has(Feature::ServerRetries) || !retried.is_empty() {
            record.retries_mut().end_below(next, cause == EarlyEnd::Event);
        }
        for (item, mut task) in retried {
            if read::is_in_backoff(self.view, &item, &task) {
                self.pass_failure_on(item, task, record);
            } else {
                task.retry.get_or_insert_default().has_ended = true;
                self.push(Event::TaskOpened { item, task: Box::new(task) });
            }
        }
    }

    /// Closes a retried activity, and gives the orchestration its last failure.
    fn pass_failure_on(&mut self, item: ActionKey, task: TaskRecord, record: &mut InstanceRecord) {
        self.clear_backoff(&item, &task);
        let attempts = task.failures();
        let result =
            CompleteActivity { failure: task.retry.map(|it| it.failure), ..Default::default() };
        let event = result.event(task.task_id, attempts, self.stamp.now);
        self.add_to_inbox(&item.at, record, self.with_early_end(event, record));
        self.push(Event::TaskClosed { item });
    }

    /// Lets the last failure of an activity say why its retries have ended.
    pub(super) fn with_early_end(&self, failure: Bytes, record: &InstanceRecord) -> Bytes {
        if !self.has(Feature::TimerAnswers) {
            return failure;
        }
        let cause = match () {
            () if record.is_terminating() => EarlyEnd::Termination,
            () if record.retries().is_ended_by_event() => EarlyEnd::Event,
            () => EarlyEnd::Timer,
        };
        extended(&failure, EventExtension { early_end: cause.into(), ..Default::default() })
    }
}

/// Returns the task ids of the activities without a result that were open when a kept timer has fired.
pub(crate) fn overtaken_before_repair(past: &History, rewrite: &Rewrite) -> Vec<i32> {
    let timers = past.steps.iter().filter(|it| it.kind == StepKind::Timer);
    let last_fired = timers.filter_map(|it| it.last).filter(|it| rewrite.keeps(*it)).max();
    let is_overtaken = |step: &&Step| {
        step.kind == StepKind::Activity && step.last.is_none() && Some(step.first) < last_fired
    };
    past.steps.iter().filter(is_overtaken).map(|it| past.events[it.first].event_id).collect()
}
