//! `Cancel` ends an orchestration after its running steps, so that its handler can undo them.
//!
//! 1. The command marks the record and the open activities. No worker gets them any more, and a running turn is stale.
//!    The descendants are cancelled too.
//! 2. Results still arrive in the inbox. The leader withdraws the activities that it has never sent.
//! 3. The command after which nothing is open terminates the orchestration. So does the end of the grace.
//!
//! If the handler undoes, the end then waits for it too (`compensation.rs`).

use durahub_proto::wire;
use durahub_proto::wire::history_event::EventType;

use super::terminate::terminate_by_message;
use crate::command::{Cancel, Feature, WithdrawActivities};
use crate::decide::Plan;
use crate::decide::instances::turn::TurnCommit;
use crate::decide::refusals::refusal;
use crate::event::{event_type, is_call_result};
use crate::repair::ChildNeed;
use crate::reply::{CommandResult, Rejection, Reply};
use crate::state::message::TerminateMessage;
use crate::state::tables::TASKS;
use crate::state::{
    ActionKey, CancelRecord, CancelRequest, ChildRecord, InstanceKey, InstanceRecord, Phase,
    PostponedEnd, Receipt, Request, TaskRecord, TerminationCascade, Verdict,
};
use crate::{Effect, Event, View, read};

/// See [`CancelRecord::children_until`]. In nanoseconds.
const WAIT_FOR_CHILDREN: i64 = 60 * 1_000_000_000;

pub(crate) fn cancel(plan: &mut Plan<'_>, command: Cancel) -> CommandResult {
    let Cancel { at, reason, grace } = command;
    let mut record = plan.existing(&at)?;
    let until = plan.clock.saturating_add(grace);
    let request = CancelRequest { reason, until, ..Default::default() };
    if plan.has(Feature::LateRequests)
        && record.is_stopped_by_failure()
        && !plan.needs_handler_after_failure(&at, &record)
    {
        let message =
            TerminateMessage { recurse: true, cancel: Some(request), ..Default::default() };
        terminate_by_message(plan, &at, message);
        return Ok(Reply::Done);
    }
    if record.is_terminal() && plan.drop_unawaited(&at, &mut record) {
        plan.write(&at, record);
        return Ok(Reply::Done);
    }
    match record.phase().verdict(Request::Cancel) {
        Verdict::Refused => return Err(refusal(&at, record.phase())),
        Verdict::Ignored => return Ok(Reply::Done),
        Verdict::Accepted => {}
    }
    plan.begin_cancel(&at, record, request);
    Ok(Reply::Done)
}

pub(crate) fn withdraw_activities(
    plan: &mut Plan<'_>,
    command: WithdrawActivities,
) -> CommandResult {
    let WithdrawActivities { at, generation, activities } = command;
    let mut record = read::active(plan.view, &at, generation).ok_or(Rejection::TaskNotOpen)?;
    let cancel = record.open_cancel().ok_or(Rejection::TaskNotOpen)?;
    for number in activities {
        let item = ActionKey { at: at.clone(), generation, number };
        if let Some(task) = read::task(plan.view, &item) {
            // An earlier attempt may have had an effect, so the handler must learn of a retried step.
            cancel.unsent.extend(task.retry.is_none().then_some(task.task_id));
            plan.push(Event::TaskClosed { item });
        }
    }
    plan.write(&at, record);
    Ok(Reply::Done)
}

impl Plan<'_> {
    /// See [`EndRules::needs_handler_after_failure`](crate::state::EndRules::needs_handler_after_failure).
    pub(crate) fn needs_handler_after_failure(
        &self,
        at: &InstanceKey,
        record: &InstanceRecord,
    ) -> bool {
        read::end_rules_of(self.view, at.hub)
            .is_some_and(|it| it.needs_handler_after_failure(record))
    }

    /// Cancels an active orchestration. If it is already being cancelled, only a shorter grace counts.
    pub(crate) fn begin_cancel(
        &mut self,
        at: &InstanceKey,
        mut record: InstanceRecord,
        request: CancelRequest,
    ) {
        let ends_earlier = record.cancel().is_some_and(|it| it.request.until <= request.until);
        if !record.accepts(Request::Cancel) || ends_earlier {
            return;
        }
        if record.phase() == Phase::Active {
            self.postpone_verdict(&mut record);
            self.drop_unawaited(at, &mut record);
            self.stop_activities(at, record.generation());
        }
        self.await_steps(at, record, request, None);
    }

    /// Cancels the descendants, and writes the record with all that it waits for. `end` is set after a failure or a
    /// termination, whose last turn is already in the history.
    pub(crate) fn await_steps(
        &mut self,
        at: &InstanceKey,
        mut record: InstanceRecord,
        request: CancelRequest,
        end: Option<PostponedEnd>,
    ) {
        let mut receipt =
            (record.cancel().is_none() && self.has(Feature::AllDescendants)).then(|| Receipt {
                instance: at.instance.clone(),
                generation: record.generation(),
                ..Default::default()
            });
        let mut children = self.attach_deferred_children(at, &mut record);
        self.release_delayed_failures(&mut record, &mut children);
        let count = |is_open: fn(&ChildRecord) -> bool| {
            children.iter().filter(|(_, it)| is_open(it)).count() as u32
        };
        let mut request = match record.open_cancel() {
            Some(earlier) => {
                earlier.request.until = request.until;
                earlier.request.clone()
            }
            None => {
                let cancel = CancelRecord {
                    request: request.clone(),
                    since: self.stamp.now,
                    open_children: count(|child| !child.has_result),
                    open_handlers: count(ChildRecord::has_running_handler),
                    open_calls: count_open_calls(self.view, at, &record),
                    ..Default::default()
                };
                match end {
                    Some(end) => record.begin_stopping(cancel, end),
                    None => record.begin_cancelling(cancel),
                }
                request
            }
        };
        if request.undone_with.is_empty() && self.needs_compensation(at, &record) {
            request.undone_with.clone_from(&at.instance);
        }
        let cascade = TerminationCascade { output: None, cancel: Some(request) };
        self.terminate_children(at, &record, &children, &cascade, &mut receipt);
        if let (Some(cancel), Some(receipt)) = (record.open_cancel(), receipt) {
            cancel.open_receipts = receipt.share;
        }
        self.write_with_new_end(at, record);
    }

    /// Returns all children. Those that wait for the first turn after a repair now report to this generation, without a rewind.
    fn attach_deferred_children(
        &mut self,
        at: &InstanceKey,
        record: &mut InstanceRecord,
    ) -> Vec<(ActionKey, ChildRecord)> {
        record.repair_mut().take_deferred_children();
        let mut children = read::children(self.view, at, record.generation());
        for (item, child) in &mut children {
            if let Some(message) = &mut child.deferred {
                message.need = Some(ChildNeed::AnyResult.into());
                if self.has(Feature::RepairTurns) {
                    message.drop_plan();
                }
                self.continue_child(item.clone(), child.clone());
                child.previous_link = None;
            }
        }
        children
    }

    /// Lets no worker get the open activities. One in its backoff is closed without a result, so the handler sees it as unknown.
    pub(crate) fn stop_activities(&mut self, at: &InstanceKey, generation: u64) {
        let mut activities = Vec::new();
        for (item, task) in TASKS.with((at, generation)).rows(self.view) {
            if read::is_in_backoff(self.view, &item, &task) {
                self.clear_backoff(&item, &task);
                self.push(Event::TaskClosed { item });
                continue;
            }
            activities.push(item.number);
            self.push(Event::TaskOpened {
                item,
                task: Box::new(TaskRecord { is_cancelled: true, ..task }),
            });
        }
        if !activities.is_empty() {
            self.emit(Effect::CancelBegan { at: at.clone(), generation, activities });
        }
    }

    /// Handles a cancel whose [`InstanceRecord::end_due`] has passed.
    pub(crate) fn end_grace(&mut self, at: &InstanceKey, mut record: InstanceRecord) {
        let Some(cancel) = record.open_cancel() else { return };
        if cancel.children_until.replace(self.clock.saturating_add(WAIT_FOR_CHILDREN)).is_some() {
            cancel.unreported += u32::from(std::mem::take(&mut cancel.open_receipts) != 0);
            cancel.has_no_time_limit = self.has_compensation_rule(at);
            if !cancel.has_no_time_limit {
                cancel.open_children = 0;
            }
        }
        self.write_with_new_end(at, record);
    }

    /// Handles a termination during a cancel. It ends the grace, or else the wait for children that has followed it.
    ///
    /// A terminated order stays running during its compensation, which invites a second termination. That one must not end the grace, or
    /// the refund would come before the running charge.
    pub(crate) fn cut_cancel_short(&mut self, at: &InstanceKey, mut record: InstanceRecord) {
        // A job that finds the order by its id also finds its children, whose steps the same compensation awaits.
        let awaits_ancestor = !record.undone_with().is_empty()
            && record.requested_cancel().is_some_and(|it| it.request.follows_failure);
        let is_repeated =
            (record.is_being_terminated() || awaits_ancestor) && self.has(Feature::Waivers);
        match record.open_cancel().filter(|it| it.has_no_time_limit) {
            Some(cancel) => {
                cancel.open_children = 0;
                self.write(at, record);
            }
            None if is_repeated => {}
            None => self.begin_cancel(
                at,
                record,
                CancelRequest { until: self.clock, ..Default::default() },
            ),
        }
    }

    /// Terminates the orchestrations whose cancels have nothing to wait for after this command.
    pub(crate) fn finish_cancels(&mut self) {
        let changed = std::mem::take(&mut self.changed_cancels);
        if !changed.is_empty() {
            self.afterwards(|plan| changed.into_iter().for_each(|at| finish_if_ready(plan, at)));
        }
    }
}

fn finish_if_ready(plan: &mut Plan<'_>, at: InstanceKey) {
    let Some(mut record) = read::head(plan.view, &at).filter(InstanceRecord::is_cancelling) else {
        return;
    };
    let Some(cancel) = record.cancel() else { return };
    if record.awaits_handler() {
        if !record.has_running_handler() {
            plan.advance_compensation(at, record);
        }
        return;
    }
    let has_grace = cancel.children_until.is_none();
    if has_grace
        && (cancel.open_calls > 0 || !TASKS.with((&at, record.generation())).is_empty(plan.view))
    {
        return;
    }
    if cancel.open_children > 0
        || cancel.open_receipts != 0
        || (has_grace && cancel.open_handlers > 0)
    {
        // The compensation of a descendant may need the same entities.
        if record.steps().critical_section().is_some() && plan.has_compensation_rule(&at) {
            plan.release_locks(&at, &mut record);
            plan.write(&at, record);
        }
        return;
    }
    if record.phase() == Phase::Stopping {
        return plan.advance_compensation(at, record);
    }
    // The SDKs read an output as JSON.
    let reason = cancel.request.reason.as_deref().unwrap_or_else(|| cancel.request.cause());
    let input = Some(serde_json::Value::from(reason).to_string().into());
    TurnCommit::terminate_without_worker(
        plan,
        at,
        record,
        wire::ExecutionTerminatedEvent { input, recurse: false },
    );
}

/// An entity call has no row in the partition of its caller, so only the events show it.
fn count_open_calls(view: &dyn View, at: &InstanceKey, record: &InstanceRecord) -> u32 {
    let history = read::events(view, at, record.generation(), record.history().events());
    let calls = history
        .iter()
        .filter(|it| matches!(event_type(it), Some(EventType::EntityOperationCalled(_))))
        .count();
    let inbox = read::inbox_one_by_one(view, at, None).map(|(_, event)| event);
    let results = history.into_iter().chain(inbox).filter(is_call_result).take(calls).count();
    (calls - results) as u32
}
