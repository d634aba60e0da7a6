//! Decides about a member that has failed, or was cancelled or terminated. [`Facts::row`] is the table.

use super::compensation::CompensationState::{self, Complete, Due, Running, Unclear, Untouched};
use super::compensation::Readiness;
use super::walk::{Gate, Outcome, Walk};
use super::{Family, Member, Problem, Treatment};
use crate::command::{Feature, RepairWay};
use crate::repair::{StepEffect, StepGroup};
use crate::state::{InstanceRecord, Phase, SkipReason};

/// All that the table asks about a member.
struct Facts<'a> {
    compensation: CompensationState<'a>,
    has_failed: bool,
    /// Whether its compensation has neither completed, nor is waived.
    is_unfinished: bool,
    is_stopped_on_purpose: bool,
    /// Whether this attempt has already let it go on.
    is_repaired: bool,
    /// Whether its parent's retry or new first turn will replace it.
    is_unneeded: bool,
    /// Whether it is a candidate for starting over, now or after its compensation.
    is_compensated: bool,
    start_over: Result<Readiness, Problem>,
    /// Whether the operator has asked for that, and nothing forbids it.
    starts_over: bool,
    /// Whether the handlers of its descendants must complete first. Its own handler would let its parent get the failure.
    follows_descendants: bool,
}

/// What the table chooses.
enum Row<'a> {
    /// It continues, if its history allows that.
    Continues,
    RunsHandler(&'a Member),
    /// Its handler runs, and it does not start over afterwards.
    AwaitsHandler,
    NotListed,
    Gets(Treatment),
}

impl<'a> Facts<'a> {
    fn of(family: &'a Family, member: &Member, record: &InstanceRecord, gate: Gate) -> Facts<'a> {
        let is_stopped_on_purpose = record.is_stopped_on_purpose();
        let could_continue =
            member.found.refusal.is_none() && gate == Gate::Open && !is_stopped_on_purpose;
        let compensation = match family.compensation_of(member, record) {
            // After a rewind, a handler cannot know all attempts. If it refuses to begin for that reason, it never completes.
            Due(_) if record.is_rewound() && could_continue => Untouched,
            compensation => compensation,
        };
        let has_handler = !matches!(compensation, Untouched | Unclear(_));
        let undoes = has_handler && record.handler().is_some_and(|it| it.undoes);
        let is_compensated = member.is_chosen && !is_stopped_on_purpose && undoes;
        let is_repaired = family.is_repaired(record);
        let start_over = match gate {
            Gate::Closed(problem) => Err(problem),
            Gate::Soon | Gate::Unneeded => Err(Problem::ParentStays),
            Gate::Open if is_repaired => Err(Problem::FailedAgain),
            Gate::Open if record.kept().dropped() > 0 => {
                Err(Problem::Refused(SkipReason::EventsDropped))
            }
            Gate::Open => family.check_descendants(member),
        };
        let starts_over = family.request.starts_over && is_compensated && start_over.is_ok();
        Facts {
            compensation,
            has_failed: record.phase() == Phase::Failed,
            is_unfinished: record.due_handler().is_some(),
            is_stopped_on_purpose,
            is_repaired,
            is_unneeded: gate == Gate::Unneeded,
            is_compensated,
            start_over,
            starts_over,
            follows_descendants: starts_over
                && member.has_waiting_parent
                && start_over == Ok(Readiness::AfterHandlers),
        }
    }

    /// The first matching row counts.
    fn row(&self) -> Row<'a> {
        use Treatment::{IsUndone, NeedsPerson, StartsOver, Stays, Waits};
        match self.compensation {
            // An unfinished compensation comes first, whatever has stopped the instance.
            Running if self.starts_over => Row::Gets(Waits),
            Running => Row::AwaitsHandler,
            Due(_) if self.is_repaired => Row::Gets(NeedsPerson(Problem::FailedAgain)),
            Due(_) if self.follows_descendants => Row::Gets(Waits),
            Due(handler) => Row::RunsHandler(handler),
            Unclear(problem) if self.is_unfinished => Row::Gets(NeedsPerson(problem)),
            // Nobody wants it to go on.
            _ if self.is_unneeded => Row::NotListed,
            _ if self.is_stopped_on_purpose => Row::Gets(Stays),
            // No handler has begun a step.
            Untouched if self.has_failed => Row::Continues,
            Untouched => Row::Gets(NeedsPerson(Problem::CancelledByFailure)),
            // It was compensated.
            Complete => Row::Gets(match self.start_over {
                Err(problem) => NeedsPerson(problem),
                Ok(_) if !self.starts_over => IsUndone,
                Ok(Readiness::AfterHandlers) => Waits,
                Ok(Readiness::Now) => StartsOver,
            }),
            Unclear(problem) => Row::Gets(NeedsPerson(problem)),
        }
    }
}

impl<'a> Walk<'a> {
    pub(super) fn visit_stopped(
        &mut self,
        member: &'a Member,
        record: &InstanceRecord,
        gate: Gate,
    ) -> Outcome {
        let facts = Facts::of(self.family, member, record, gate);
        let row = facts.row();
        if matches!(row, Row::Continues) {
            return self.visit_failed(member, record, gate);
        }
        let replaces_children = facts.is_compensated || facts.is_unneeded;
        let gate =
            if replaces_children { Gate::Unneeded } else { Gate::Closed(Problem::ParentStays) };
        self.visit_children(member, gate);
        let treatment = match row {
            _ if !member.is_chosen => return Outcome::Unchanged,
            Row::Continues | Row::NotListed => return Outcome::Unchanged,
            Row::AwaitsHandler => return self.wait(member, record, Gate::Unneeded),
            Row::RunsHandler(handler) => self.rerun_handler(handler),
            Row::Gets(treatment) => treatment,
        };
        let starts_over = facts.starts_over && !matches!(treatment, Treatment::NeedsPerson(_));
        if starts_over {
            self.announce_start_over(member);
        }
        let is_now = treatment == Treatment::StartsOver;
        let outcome = self.note(member, treatment, starts_over && !is_now);
        if is_now { Outcome::Plan(self.plan(member, RepairWay::StartOver)) } else { outcome }
    }

    /// Tells the preview which steps run again, and which events arrive.
    pub(super) fn announce_start_over(&mut self, member: &Member) {
        self.result.undone_steps.extend(member.found.earlier_steps.iter().cloned());
        self.announce_events(member);
    }

    /// A new first turn replaces the descendants, which get their unseen events too.
    pub(super) fn announce_events(&mut self, member: &Member) {
        self.result.steps.extend(member.found.events.iter().cloned());
        let loses_all = !self.family.has(Feature::LateArrivals);
        for descendant in self.family.descendants(member) {
            let events = descendant.found.events.iter().cloned();
            self.result.steps.extend(events.map(|it| match loses_all {
                true => StepGroup { effect: StepEffect::Dropped.into(), ..it },
                false => it,
            }));
        }
    }
}
