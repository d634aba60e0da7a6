//! A running parent gets the failure of its child only when the child's compensation has completed, or is waived (invariant S28).
//!
//! A payout has paid and then failed, and so has its refund. If the parent heard of that now, its retry policy would pay again, under
//! whatever id its SDK generates. So the parent stores the failure in its record of the child, and its code waits.
//!
//! A parent that no longer runs its code cannot retry, and its own compensation must start. So it does not wait.

use durahub_proto::wire::TaskFailureDetails;

use crate::command::Feature;
use crate::decide::Plan;
use crate::decide::instances::children::answer;
use crate::state::message::{ChildRef, MessageBody};
use crate::state::tables::CHILDREN;
use crate::state::{ActionKey, ChildRecord, HandlerRef, InstanceKey, InstanceRecord, Phase};
use crate::{Event, read};

impl Plan<'_> {
    /// Gives a parent the failure of a child, now or later. `child` must have its report, and the caller must write it.
    pub(crate) fn receive_child_failure(
        &mut self,
        at: &InstanceKey,
        record: &mut InstanceRecord,
        child: &mut ChildRecord,
        failure: TaskFailureDetails,
    ) {
        if !self.predates(Feature::AwaitedCompensations) {
            child.held_failure = Some(Box::new(failure));
            self.release_if_settled(at, record, child);
        } else {
            self.add_event(at, record, answer(child.task_id, None, Some(failure)));
        }
    }

    /// Passes a held failure on, unless the parent must still wait. The caller must write `child`.
    pub(crate) fn release_if_settled(
        &mut self,
        at: &InstanceKey,
        record: &mut InstanceRecord,
        child: &mut ChildRecord,
    ) {
        let must_wait =
            record.phase() == Phase::Active && child.handler().is_some_and(HandlerRef::is_due);
        if !must_wait && !record.is_terminal() {
            self.release(at, record, child);
        }
    }

    /// Passes all held failures on, because the code of the parent runs no more.
    pub(crate) fn release_held_failures(
        &mut self,
        record: &mut InstanceRecord,
        children: &mut [(ActionKey, ChildRecord)],
    ) {
        for (item, child) in children.iter_mut().filter(|(_, it)| it.held_failure.is_some()) {
            self.release(&item.at, record, child);
            self.push(Event::ChildWritten { item: item.clone(), child: child.clone() });
        }
    }

    fn release(&mut self, at: &InstanceKey, record: &mut InstanceRecord, child: &mut ChildRecord) {
        let Some(mut failure) = child.held_failure.take().map(|it| *it) else { return };
        // The person may have kept the payment. DTFx ignores the mark in a failure that has the properties of the provider.
        if child.handler().is_some_and(|it| it.undoes && it.is_waived) {
            let TaskFailureDetails { error_type, error_message, stack_trace, .. } = failure;
            failure = TaskFailureDetails {
                error_type,
                error_message,
                stack_trace,
                is_non_retriable: true,
                ..Default::default()
            };
        }
        self.add_event(at, record, answer(child.task_id, None, Some(failure)));
    }

    /// Tells the parent of a rewound child that no compensation will finish.
    pub(crate) fn reopen_in_parent(&mut self, at: &InstanceKey, record: &InstanceRecord) {
        if let Some(parent) = record.parent_ref()
            && !self.predates(Feature::AwaitedCompensations)
        {
            self.send(at.hub, parent.instance, MessageBody::ChildContinues(parent.link));
        }
    }
}

/// Forgets the held failure of a child that runs again.
pub(crate) fn reopen_child(plan: &mut Plan<'_>, at: &InstanceKey, link: ChildRef) {
    let Some(record) = read::active(plan.view, at, link.generation) else { return };
    let item = link.item(at.clone());
    if let Some(child) = CHILDREN.get(plan.view, &item).filter(|it| it.held_failure.is_some()) {
        let child = ChildRecord { has_result: false, report: None, held_failure: None, ..child };
        plan.push(Event::ChildWritten { item, child });
        plan.write(at, record);
    }
}
