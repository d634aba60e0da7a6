//! A running parent gets the failure of its child only when the child's compensation has completed, or is waived (invariant S28).
//!
//! A payout has paid and then failed, and so has its refund. If the parent heard of that now, its retry policy would pay again, under
//! whatever id its SDK generates. So the parent stores the failure in its record of the child, and its code waits.
//!
//! A parent that no longer runs its code cannot retry, and its own compensation must start. So it does not wait. If a reset lets its code
//! go on, it waits again (`Rewrite::await_compensations`).
//!
//! An operator can ask that the payout starts over after its refund. The parent then sends this plan instead of getting the failure.

use durahub_proto::wire::TaskFailureDetails;

use crate::command::{Feature, PlannedChild, RepairOptions, RepairWay};
use crate::decide::Plan;
use crate::decide::instances::children::answer;
use crate::decide::instances::outgoing::start_child;
use crate::state::message::{ChildRef, MessageBody, RewindMessage};
use crate::state::tables::CHILDREN;
use crate::state::{ActionKey, ChildRecord, HandlerRef, InstanceKey, InstanceRecord, Phase};
use crate::{Event, read};

impl Plan<'_> {
    /// Gives a parent the failure of a child, now or later. `child` must have its report, and the caller must write it.
    pub(crate) fn receive_child_failure(
        &mut self,
        item: &ActionKey,
        record: &mut InstanceRecord,
        child: &mut ChildRecord,
        failure: TaskFailureDetails,
    ) {
        if self.has(Feature::AwaitedCompensations) {
            child.delayed_failure = Some(Box::new(failure));
            self.release_if_settled(item, record, child);
        } else {
            self.add_event(&item.at, record, answer(child.task_id, None, Some(failure)));
        }
    }

    /// Passes a delayed failure on, unless the parent must still wait. The caller must write `child`.
    pub(crate) fn release_if_settled(
        &mut self,
        item: &ActionKey,
        record: &mut InstanceRecord,
        child: &mut ChildRecord,
    ) {
        // The turn of a termination goes into the history, and a reset can keep its beginning.
        let may_run_code = record.phase() == Phase::Active
            || (record.is_terminating() && self.has(Feature::CompensationsFirst));
        let must_wait = may_run_code && child.handler().is_some_and(HandlerRef::is_due);
        if !must_wait && !record.is_terminal() && !self.start_child_over(item, record, child) {
            self.release(&item.at, record, child);
        }
    }

    /// Stores the plans of the children that start over after their compensations. An empty plan removes an earlier one.
    pub(crate) fn await_start_over(
        &mut self,
        at: &InstanceKey,
        record: &InstanceRecord,
        children: Vec<PlannedChild>,
    ) {
        for PlannedChild { number, plan } in children {
            let item = ActionKey { at: at.clone(), generation: record.generation(), number };
            if let Some(child) = CHILDREN.get(self.view, &item).filter(ChildRecord::is_open) {
                let start_over = (plan.way() == RepairWay::StartOver).then(|| Box::new(plan));
                self.push(Event::ChildWritten { item, child: ChildRecord { start_over, ..child } });
            }
        }
    }

    /// Sends a compensated child its stored plan, unless the code may have given it up. Returns whether it did.
    ///
    /// If the gate refuses, the child gives its failure again.
    fn start_child_over(
        &mut self,
        item: &ActionKey,
        record: &InstanceRecord,
        child: &mut ChildRecord,
    ) -> bool {
        let Some(plan) = child.start_over.take_if(|_| child.delayed_failure.is_some()) else {
            return false;
        };
        let is_awaited = record.phase() == Phase::Active
            && record.retries().allow(item.number, child.task_id)
            && !self.has_unanswered_rival(&item.at, record);
        if !is_awaited {
            return false;
        }
        let link = ChildRef::of(item);
        child.deferred = Some(Box::new(RewindMessage {
            start: start_child(self, &item.at, record, child.task_id, link, Default::default()),
            previous_link: child.link(item),
            options: Some(RepairOptions { has_repair_turn: true, ..Default::default() }),
            plan: Some(plan),
            failure: child.delayed_failure.take(),
            ..Default::default()
        }));
        (child.has_result, child.report) = (false, None);
        self.send_deferred_message(item, child);
        true
    }

    /// Whether the parent of `record` must hear that a client has stopped it since its failure.
    pub(crate) fn is_stopped_late(&self, record: &InstanceRecord) -> bool {
        record.late_stop().is_some_and(|it| !it.is_deadline) && self.has(Feature::FinalStops)
    }

    /// Passes all delayed failures on, because the code of the parent runs no more.
    pub(crate) fn release_delayed_failures(
        &mut self,
        record: &mut InstanceRecord,
        children: &mut [(ActionKey, ChildRecord)],
    ) {
        for (item, child) in children.iter_mut().filter(|(_, it)| it.delayed_failure.is_some()) {
            self.release(&item.at, record, child);
            self.push(Event::ChildWritten { item: item.clone(), child: child.clone() });
        }
    }

    fn release(&mut self, at: &InstanceKey, record: &mut InstanceRecord, child: &mut ChildRecord) {
        let Some(mut failure) = child.delayed_failure.take().map(|it| *it) else { return };
        // The person may have kept the payment.
        if child.handler().is_some_and(|it| it.undoes && it.is_waived) {
            forbid_retry(&mut failure);
        }
        self.add_event(at, record, answer(child.task_id, None, Some(failure)));
    }

    /// Tells the parent of a rewound child that no compensation will finish.
    pub(crate) fn reopen_in_parent(&mut self, at: &InstanceKey, record: &InstanceRecord) {
        if let Some(parent) = record.parent_ref()
            && self.has(Feature::AwaitedCompensations)
        {
            self.send(at.hub, parent.instance, MessageBody::ChildContinues(parent.link));
        }
    }
}

/// Marks a failure as not retriable. DTFx ignores this mark in a failure that has the properties of the provider, so they go.
pub(crate) fn forbid_retry(failure: &mut TaskFailureDetails) {
    let TaskFailureDetails { error_type, error_message, stack_trace, .. } = std::mem::take(failure);
    *failure = TaskFailureDetails {
        error_type,
        error_message,
        stack_trace,
        is_non_retriable: true,
        ..Default::default()
    };
}

/// Forgets the delayed failure of a child that runs again.
pub(crate) fn reopen_child(plan: &mut Plan<'_>, at: &InstanceKey, link: ChildRef) {
    let Some(record) = read::active(plan.view, at, link.generation) else { return };
    let item = link.item(at.clone());
    if let Some(child) = CHILDREN.get(plan.view, &item).filter(|it| it.delayed_failure.is_some()) {
        let child = ChildRecord { has_result: false, report: None, delayed_failure: None, ..child };
        plan.push(Event::ChildWritten { item, child });
        plan.write(at, record);
    }
}
