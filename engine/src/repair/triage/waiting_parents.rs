//! Keeps the failure of a child from a running parent, if the operator wants that child to start over.
//!
//! A run waits for the refund of a payout, and sends a cheque if the payout fails. The next pass would come too late, because the run
//! gets the failure as soon as the refund has completed. So this pass already gives the run the plan for that moment.

use std::collections::BTreeMap;

use super::compensation::Readiness;
use super::walk::{Gate, Walk};
use super::{ChildState, DiagnosedChild, Member, Problem, Treatment};
use crate::command::{Feature, PlannedChild, RepairFamily, RepairPlan, RepairWay};
use crate::state::{InstanceKey, SkipReason};

impl Walk<'_> {
    /// Plans for the children of a running parent whose handlers run. Their decisions begin at the index `first`.
    pub(super) fn await_start_overs(&mut self, parent: &Member, gate: Gate, first: usize) {
        let family = self.family;
        let decisions = self.result.decisions.iter().enumerate().skip(first);
        let waiting = decisions.filter(|(_, it)| it.has_handler_first());
        let decisions: BTreeMap<_, _> =
            waiting.map(|(index, it)| (it.instance.clone(), index)).collect();
        let mut planned = Vec::new();
        for (child, member) in parent.found.children.iter().zip(&parent.children) {
            let Some(member) = member.map(|it| &family.members[it]) else { continue };
            let index = decisions.get(&member.id).filter(|_| child.state() == ChildState::Open);
            let Some(&index) = index else { continue };
            let number = child.number;
            if self.may_start_over(child, member, gate) {
                if !std::mem::replace(&mut self.result.decisions[index].goes_on_later, true) {
                    self.announce_start_over(member);
                }
                let plan = self.plan(member, RepairWay::StartOver);
                planned.extend((!child.awaits_start_over).then_some(PlannedChild { number, plan }));
                continue;
            }
            if child.has_delayed_failure
                && self.result.decisions[index].treatment == Treatment::HandlerRunsAgain
            {
                self.result.waiting_parents.insert(parent.id.clone());
            }
            // The preview of this repair has not shown a start-over.
            let plan = RepairPlan::default();
            planned.extend(child.awaits_start_over.then_some(PlannedChild { number, plan }));
        }
        if !planned.is_empty() {
            let at = InstanceKey::new(family.request.hub, &parent.id);
            let plan =
                RepairPlan { children: planned, ..self.plan(parent, RepairWay::AwaitStartOver) };
            self.result.announcements.push(RepairFamily { at, plan, ..Default::default() });
        }
    }

    /// The parent needs no new generation for this, so it may be busy.
    fn may_start_over(&self, child: &DiagnosedChild, member: &Member, gate: Gate) -> bool {
        let (family, request) = (self.family, &self.family.request);
        let Some(record) = member.record() else { return false };
        let is_wanted = request.starts_over
            && family.has(Feature::CompensationsFirst)
            && !record.is_stopped_on_purpose();
        let is_awaited = !child.is_earlier
            && matches!(
                gate,
                Gate::Open | Gate::Soon | Gate::Closed(Problem::Refused(SkipReason::OpenStep))
            );
        let has_compensation = record.phase().is_being_undone() || record.due_handler().is_some();
        is_wanted
            && is_awaited
            && has_compensation
            && !family.is_repaired(record)
            && record.kept().dropped() == 0
            && family.check_descendants(member) == Ok(Readiness::Now)
    }
}
