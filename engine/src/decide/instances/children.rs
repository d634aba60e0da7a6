//! Handles the results of child orchestrations (invariant S9), and terminates all children of an orchestration (R2.51).

use durahub_proto::Text;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::{self, OrchestrationStatus, TaskFailureDetails};

use crate::command::Feature;
use crate::decide::Plan;
use crate::decide::endings::waiting_parent::forbid_retry;
use crate::event::{NO_ID, failure, history};
use crate::report::Report;
use crate::state::message::{ChildResultMessage, MessageBody, Parent, ParentRef, TerminateMessage};
use crate::state::tables::CHILDREN;
use crate::state::{
    ActionKey, ChildRecord, InstanceKey, InstanceRecord, Receipt, TerminationCascade,
};
use crate::{Event, read};

/// Puts the result of a child into the inbox of its parent. The result is dropped if another generation has begun, or if the
/// parent already has a result of this child (R4.40).
pub(crate) fn receive_child_result(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    ended: ChildResultMessage,
) {
    let Some(mut record) = read::active(plan.view, at, ended.link.generation) else {
        plan.close_earlier_child(at, ended.link);
        return keep_child_result(plan, at, ended);
    };
    let item = ended.link.item(at.clone());
    let child = CHILDREN.get(plan.view, &item).filter(|child| !child.has_result);
    let Some(mut child) = child else { return };

    note_end(&mut record, &mut child, ended.report);
    match ended.failure {
        Some(failure) => plan.receive_child_failure(&item, &mut record, &mut child, failure),
        None => plan.add_event(at, &mut record, answer(child.task_id, ended.result, None)),
    }
    if let Some(cancel) = record.open_cancel() {
        cancel.open_children = cancel.open_children.saturating_sub(1);
        cancel.open_handlers += u32::from(child.has_running_handler());
    }
    if record.is_cancelling() || child.report.is_some() {
        plan.write(at, record);
    }
    plan.push(Event::ChildWritten { item, child });
}

fn note_end(record: &mut InstanceRecord, child: &mut ChildRecord, report: Option<Box<Report>>) {
    child.has_result = true;
    child.report = report;
    if let Some(report) = &mut child.report {
        record.count_report(report.shrink(None, record.room_for_report()));
    }
}

/// A child may have won a race since its parent has failed, so the turn after a repair must see its result. A failure is not
/// kept: the repair asks the child, which it may continue.
fn keep_child_result(plan: &mut Plan<'_>, at: &InstanceKey, ended: ChildResultMessage) {
    if ended.failure.is_some() || !plan.has(Feature::LateRequests) {
        return;
    }
    let keeps =
        |it: &InstanceRecord| it.generation() == ended.link.generation && it.kept().keeps_results();
    let Some(mut record) = read::head(plan.view, at).filter(keeps) else { return };
    let item = ended.link.item(at.clone());
    let Some(mut child) = CHILDREN.get(plan.view, &item).filter(|it| !it.has_result) else {
        return;
    };
    let event = history(NO_ID, plan.stamp.now, answer(child.task_id, ended.result, None));
    if plan.has_room_to_keep(&record, &event) {
        plan.keep_event(at, &mut record, event);
        note_end(&mut record, &mut child, ended.report);
        plan.push(Event::InstanceWritten { at: at.clone(), record: Box::new(record) });
        plan.push(Event::ChildWritten { item, child });
    }
}

/// Creates the history event that contains the result of a child (R4.39).
pub(crate) fn answer(
    task_id: i32,
    result: Option<Text>,
    failure: Option<TaskFailureDetails>,
) -> EventType {
    match failure {
        Some(failure) => {
            EventType::SubOrchestrationInstanceFailed(wire::SubOrchestrationInstanceFailedEvent {
                task_scheduled_id: task_id,
                failure_details: Some(failure),
            })
        }
        None => EventType::SubOrchestrationInstanceCompleted(
            wire::SubOrchestrationInstanceCompletedEvent { task_scheduled_id: task_id, result },
        ),
    }
}

impl Plan<'_> {
    /// Sends the result of an orchestration to its parent, if it has one.
    pub(crate) fn send_result_to_parent(
        &mut self,
        at: &InstanceKey,
        record: &InstanceRecord,
        end: wire::ExecutionCompletedEvent,
        report: Option<Box<Report>>,
    ) {
        let Some(parent) = record.parent() else { return };
        let status = end.orchestration_status();
        let wire::ExecutionCompletedEvent { result, failure_details, .. } = end;
        if status == OrchestrationStatus::Completed {
            let ended = ChildResultMessage { link: parent.link, result, failure: None, report };
            return self.send(at.hub, parent.instance(), MessageBody::ChildEnded(ended));
        }
        // Two SDKs expect failure details for each child that did not complete (R4.39).
        let mut details = failure_details.unwrap_or_else(|| {
            let (kind, what) = match status {
                OrchestrationStatus::Terminated => ("SubOrchestrationTerminated", "was terminated"),
                _ => ("SubOrchestrationFailed", "failed and gave no details"),
            };
            let text = result.as_ref().map(Text::as_str).filter(|text| !text.is_empty());
            let made_up = || format!("sub-orchestration {} {what}", at.instance);
            failure(kind, text.map_or_else(made_up, str::to_owned))
        });
        if self.is_stopped_late(record) {
            forbid_retry(&mut details);
        }
        let ended =
            ChildResultMessage { link: parent.link, result: None, failure: Some(details), report };
        self.send(at.hub, parent.instance(), MessageBody::ChildEnded(ended));
    }

    /// Tells a parent that its child has failed, without a report.
    pub(crate) fn fail_child(&mut self, hub: u32, parent: &Parent, failure: TaskFailureDetails) {
        let ended =
            ChildResultMessage { link: parent.link, failure: Some(failure), ..Default::default() };
        self.send(hub, parent.instance(), MessageBody::ChildEnded(ended));
    }

    /// Terminates or cancels children and all their descendants (R2.51). An unrelated orchestration may have reused the
    /// id of a child. Each message therefore names the parent, and only a child of that parent obeys it.
    /// Each message takes a part of `receipt`.
    pub(crate) fn terminate_children<'a>(
        &mut self,
        at: &InstanceKey,
        record: &InstanceRecord,
        children: impl IntoIterator<Item = &'a (ActionKey, ChildRecord)>,
        cascade: &TerminationCascade,
        receipt: &mut Option<Receipt>,
    ) {
        self.terminate_earlier_children(at, record, cascade, receipt);
        // A child that a repair has moved still refers to an earlier generation.
        let is_reached = |child: &ChildRecord| {
            child.previous_link.is_some() && record.first_generation() > Some(0)
        };
        for (item, child) in children.into_iter().filter(|(_, child)| !is_reached(child)) {
            let from = ParentRef { instance: at.instance.clone(), link: child.link(item) };
            let is_for_open_child = !record.is_terminal() && !child.has_result;
            let message = TerminateMessage {
                output: cascade.output.clone(),
                recurse: true,
                from: Some(from),
                cancel: cascade.cancel.clone(),
                receipt: self.split_receipt(receipt).map(|it| Receipt { is_for_open_child, ..it }),
                no_handler: record.starts_no_handler(),
            };
            self.send(at.hub, child.instance.clone(), MessageBody::Terminate(message));
        }
    }
}
