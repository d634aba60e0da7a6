//! `Terminate` requests the termination of an orchestration (contract section 2.5). `ForceTerminate` terminates
//! orchestrations immediately, without a worker (R2.98).
//!
//! If user code of the orchestration has already run, a worker receives the termination in the next turn and ends the
//! orchestration. Otherwise, and if the orchestration is held, `Terminate` ends it immediately (R2.48a).
//!
//! Whatever the worker answers, that turn starts nothing, and ends the orchestration as terminated (R2.53).

use std::collections::BTreeSet;

use bytes::Bytes;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use durahub_proto::wire::send_entity_message_action::EntityMessageType;
use durahub_proto::wire::{self, OrchestrationStatus};

use crate::command::{Feature, ForceTerminate, Terminate};
use crate::decide::Plan;
use crate::decide::instances::actions::{GenerationEnd, SortedActions};
use crate::decide::instances::turn::TurnCommit;
use crate::event::{EarlyEnd, NO_ID, event_type};
use crate::read;
use crate::reply::{CommandResult, Reply};
use crate::state::message::TerminateMessage;
use crate::state::tables::END_RULES;
use crate::state::{
    CancelRequest, InstanceKey, InstanceRecord, LateStop, Phase, Receipt, Request,
    TerminationCascade,
};

pub(crate) fn terminate(plan: &mut Plan<'_>, command: Terminate) -> CommandResult {
    let wire::TerminateRequest { instance_id, output, recursive, no_handler } = command.request;
    let at = InstanceKey::new(command.hub, instance_id);
    let message = TerminateMessage { output, recurse: recursive, no_handler, ..Default::default() };
    terminate_or_cancel(plan, &at, message, Requester::Client);
    Ok(Reply::Done)
}

/// Terminates all listed orchestrations that are active. The reply lists the instances that were not terminated.
///
/// An orchestration with a critical section is not terminated, because its worker may be using the locked entities. Nor is
/// one that needs a compensation, although this compensation begins.
pub(crate) fn force_terminate(plan: &mut Plan<'_>, command: ForceTerminate) -> CommandResult {
    let mut not_terminated = Vec::new();
    let mut seen = BTreeSet::new();
    for instance in command.instances {
        // A repeated id would start a second handler, and return its receipts twice.
        if !seen.insert(instance.clone())
            && (plan.has(Feature::AllDescendants) || END_RULES.contains(plan.view, command.hub))
        {
            continue;
        }
        let at = InstanceKey::new(command.hub, instance);
        let record = read::head(plan.view, &at).filter(|record| !record.is_terminal());
        let record =
            record.filter(|record| command.generation.is_none_or(|it| it == record.generation()));
        let Some(record) =
            record.filter(|record| !at.is_entity() && record.steps().critical_section().is_none())
        else {
            not_terminated.push(at.instance);
            continue;
        };
        let is_being_undone = record.phase().is_being_undone();
        if is_being_undone || plan.needs_compensation(&at, &record) {
            not_terminated.push(at.instance.clone());
        }
        if is_being_undone {
            plan.cut_cancel_short(&at, record);
            continue;
        }
        let input = command.reason.clone();
        let event = wire::ExecutionTerminatedEvent { input, recurse: false };
        TurnCommit::terminate_without_worker(plan, at, record, event);
    }
    Ok(Reply::NotTerminated { instances: not_terminated })
}

/// Handles a message that terminates an orchestration. If the sender is a parent, the message applies only to its own
/// child. If the orchestration has already ended, a recursive termination still reaches its children (R2.51).
///
/// Returns the part of the receipt for which no descendant must end.
pub(crate) fn terminate_by_message(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    message: TerminateMessage,
) -> Option<Receipt> {
    terminate_or_cancel(plan, at, message, Requester::Engine)
}

/// Who wants an orchestration to end.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Requester {
    Client,
    /// Another orchestration or a schedule, through a message.
    Engine,
}

/// Applies a termination or a cancel to an orchestration in any state.
///
/// For example, an operator cancels an order, and terminates it a minute later because a step hangs. The first request begins the
/// grace, and the second one ends it.
fn terminate_or_cancel(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    message: TerminateMessage,
    requester: Requester,
) -> Option<Receipt> {
    let TerminateMessage { output, recurse, from, cancel, mut receipt, no_handler } = message;
    // A new start may have taken the id of the sender's child.
    let is_meant = |record: &InstanceRecord| record.fits_parent(from.as_ref());
    let Some(old) = read::head(plan.view, at).filter(is_meant) else { return receipt };

    // These changes count even if the orchestration has already accepted its end.
    let mut record = old.clone();
    if let Some(request) = cancel.as_ref().filter(|it| !it.undone_with.is_empty())
        && record.phase() != Phase::Completed
    {
        record.join_compensation_of(&request.undone_with);
    }
    plan.store_late_stop(&mut record, cancel.as_ref(), from.is_some());
    if record.is_terminal() {
        plan.drop_unawaited(at, &mut record);
    } else {
        if no_handler {
            record.skip_handler();
        }
        if let Some(receipt) = receipt.take_if(|it| !it.is_for_open_child) {
            record.keep_receipt(receipt);
        }
    }
    if record != old {
        plan.write(at, record.clone());
    }
    if record.is_cancelling() && record.undone_with() != old.undone_with() {
        // The earlier cancel has reached the descendants without this mark.
        let children = read::children(plan.view, at, record.generation());
        let cascade = TerminationCascade { output: None, cancel: cancel.clone() };
        plan.terminate_children(at, &record, &children, &cascade, &mut None);
    }

    if record.is_terminal() {
        // The children may still run.
        if recurse && (plan.has(Feature::Families) || from.is_some()) {
            let children = read::children(plan.view, at, record.generation());
            // Only the messages to the children use this mark, because the record is not written again.
            if no_handler {
                record.skip_handler();
            }
            let cascade = TerminationCascade { output, cancel };
            plan.terminate_children(at, &record, &children, &cascade, &mut receipt);
        }
    } else if let Some(request) = cancel {
        plan.begin_cancel(at, record, request);
    } else if record.accepts(Request::Turn) {
        let event = wire::ExecutionTerminatedEvent { input: output, recurse };
        request_termination(plan, at, record, event);
    } else if requester == Requester::Client || !plan.needs_compensation(at, &record) {
        // A schedule repeats its termination for each planned time, which must not start a compensation beside a running step.
        plan.cut_cancel_short(at, record);
    }
    receipt
}

/// Requests the termination of an active orchestration.
fn request_termination(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    mut record: InstanceRecord,
    event: wire::ExecutionTerminatedEvent,
) {
    if record.is_held() {
        record.cascade_termination(
            event.recurse.then(|| TerminationCascade { output: event.input.clone(), cancel: None }),
        );
    }
    if !record.has_run() || record.is_held() {
        return TurnCommit::terminate_without_worker(plan, at.clone(), record, event);
    }
    record.begin_terminating();
    if !read::retried_tasks(plan.view, at, &record).is_empty() {
        let next = record.next_number();
        plan.end_retries(at, &mut record, next, EarlyEnd::Termination);
    }
    // The worker must receive the suspension before the termination. Otherwise the worker would process events that
    // have to wait for the resume (R4.70).
    if let Some((position, suspended)) = record.take_unrecorded_suspension() {
        plan.insert_into_inbox(at, &mut record, position, suspended);
    }
    plan.add_event(at, &mut record, EventType::ExecutionTerminated(event));
    plan.write(at, record);
}

impl Plan<'_> {
    /// Notes a cancellation, or without `cancel` a termination, if a failure has come first. The caller must write `record`.
    fn store_late_stop(
        &self,
        record: &mut InstanceRecord,
        cancel: Option<&CancelRequest>,
        is_from_parent: bool,
    ) {
        let is_cancellation = cancel.is_some_and(|it| !it.is_deadline);
        let is_from_ancestor = is_from_parent && cancel.is_none() && self.has(Feature::FinalStops);
        let is_deadline = cancel.is_some_and(|it| it.is_deadline) && self.has(Feature::FinalStops);
        let is_wanted = cancel.is_none_or(|it| !it.follows_failure)
            && !(is_deadline && record.late_stop().is_some());
        if is_wanted && self.has(Feature::LateRequests) && record.takes_late_stop(is_cancellation) {
            let time = self.stamp.now;
            record.stop_late(LateStop { time, is_cancellation, is_from_ancestor, is_deadline });
        }
    }

    /// Commits the termination that `existing` has accepted, if there is one. Then calls `replace` with the current record.
    ///
    /// A replacement deletes the inbox. A termination that still waits there would reach neither the children nor the handler.
    /// An orchestration that needs a compensation cannot end at once, so it stays active.
    pub(crate) fn after_accepted_termination(
        &mut self,
        at: &InstanceKey,
        existing: Option<InstanceRecord>,
        replace: impl FnOnce(&mut Plan<'_>, Option<InstanceRecord>),
    ) {
        match existing {
            Some(old)
                if old.is_terminating()
                    && self.has(Feature::TerminationBeforeReplacement)
                    && !self.needs_compensation(at, &old) =>
            {
                let mut inbox = read::inbox_one_by_one(self.view, at, None);
                // Before `Feature::FinalTerminations`, a turn could take the event without an end.
                let event = inbox.find_map(|(_, event)| termination_in(&event)).unwrap_or_default();
                TurnCommit::terminate_without_worker(self, at.clone(), old, event);
                self.afterwards(|plan| {
                    let ended = read::head(plan.view, at);
                    // A command deletes only the rows that existed before it, so the sweeper must delete the last turn.
                    if let Some(ended) = &ended {
                        plan.discard_all(at, ended);
                    }
                    replace(plan, ended);
                });
            }
            existing => replace(self, existing),
        }
    }
}

impl TurnCommit {
    /// Returns the answer that the engine commits instead of `answer`, if a termination decides the turn.
    ///
    /// A termination decides the turn that carries it. It also decides a failing turn during which it has arrived, because a
    /// rewind could otherwise continue the orchestration.
    pub(crate) fn apply_termination(
        &mut self,
        plan: &Plan<'_>,
        answer: Result<SortedActions, String>,
    ) -> Result<SortedActions, String> {
        if !plan.has(Feature::FinalTerminations) {
            return answer;
        }
        if !self.record.is_terminating() {
            return answer;
        }
        let status =
            answer.as_ref().map_or(Some(OrchestrationStatus::Failed), SortedActions::status);
        let mut termination = self.appended.iter().find_map(termination_in);
        if termination.is_none() && status == Some(OrchestrationStatus::Failed) {
            let mut later = read::inbox_one_by_one(plan.view, &self.at, self.processed);
            let event = later.find(|(_, event)| termination_in(event).is_some());
            termination = event.as_ref().and_then(|(_, event)| termination_in(event));
            self.appended.extend(event.map(|(_, event)| event));
        }
        let Some(termination) = termination else { return answer };
        let SortedActions { mut actions, mut outcome } = answer.unwrap_or_default();
        actions.retain(|(_, action)| only_ends_work(action));
        if status != Some(OrchestrationStatus::Terminated) {
            let action = wire::CompleteOrchestrationAction {
                orchestration_status: OrchestrationStatus::Terminated.into(),
                result: termination.input,
                ..Default::default()
            };
            outcome = Some(GenerationEnd::End { id: NO_ID, action });
        }
        Ok(SortedActions { actions, outcome })
    }
}

fn termination_in(event: &Bytes) -> Option<wire::ExecutionTerminatedEvent> {
    match event_type(event)? {
        EventType::ExecutionTerminated(termination) => Some(termination),
        _ => None,
    }
}

/// Returns the cascade of the first recursive termination among some events.
pub(crate) fn cascade_in<'a>(
    events: impl IntoIterator<Item = &'a Bytes>,
) -> Option<TerminationCascade> {
    let termination = events.into_iter().filter_map(termination_in).find(|it| it.recurse)?;
    Some(TerminationCascade { output: termination.input, cancel: None })
}

/// Whether an action is an unlock or a termination.
fn only_ends_work(action: &Action) -> bool {
    match action {
        Action::SendEntityMessage(it) => {
            matches!(it.entity_message_type, Some(EntityMessageType::EntityUnlockSent(_)))
        }
        action => matches!(action, Action::TerminateOrchestration(_)),
    }
}
