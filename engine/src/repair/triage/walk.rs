//! Visits the members of a family, and collects the commands of one pass.
//!
//! A child goes on only if its parent takes the failure back. So the question whether the parent could do this goes down the
//! family, as a [`Gate`], and the plans of the children come up.

use super::{ChildState, DiagnosedChild, Family, Member, MemberDecision, Problem, Treatment};
use crate::command::{PlannedChild, RepairFamily, RepairOptions, RepairPlan, RepairWay};
use crate::repair::{Preview, StepEffect};
use crate::state::{InstanceKey, InstanceRecord, Phase, SkipReason};

/// Whether the parent of a member would take its failure back.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Gate {
    Open,
    Closed(Problem),
    /// The parent has yet to get a message, or to take a turn.
    Soon,
    /// The parent's own retry or its new first turn starts the child anew, so only the child's compensation matters.
    Unneeded,
}

/// What the children of a member need from it.
#[derive(Default)]
pub(super) struct Children {
    planned: Vec<PlannedChild>,
    /// Whether a later pass will take a failure back.
    have_later_repair: bool,
    /// Whether a failure stays after all passes.
    have_lasting_failure: bool,
}

/// What becomes of a member.
pub(super) enum Outcome {
    Plan(RepairPlan),
    Later,
    Unchanged,
}

pub(super) struct Walk<'a> {
    pub(super) family: &'a Family,
    pub(super) result: Preview,
}

pub(super) fn decide(family: &Family) -> Preview {
    let mut walk = Walk { family, result: Preview::default() };
    if let Some(top) = family.members.first() {
        let has_parent = top.record().is_some_and(|it| it.parent().is_some());
        let gate = if has_parent { Gate::Closed(Problem::ParentGone) } else { Gate::Open };
        if let Outcome::Plan(plan) = walk.visit(top, gate) {
            let options = RepairOptions { defers_children: true, ..family.request.options.clone() };
            walk.command(top, plan, options);
            walk.assign_last_command(0);
        }
    }
    let mut result = walk.result;
    // This joins the steps with equal names.
    result.include(Preview::default());
    result
}

impl<'a> Walk<'a> {
    fn visit(&mut self, member: &'a Member, gate: Gate) -> Outcome {
        let Some(record) = member.record() else {
            if matches!(gate, Gate::Open | Gate::Closed(_)) {
                self.note(member, Treatment::NeedsPerson(Problem::Missing), false);
            }
            return Outcome::Unchanged;
        };
        let (commands, decisions) = (self.result.commands.len(), self.result.decisions.len());
        let outcome = match record.phase() {
            Phase::Active => self.visit_running(member, record),
            Phase::Completed => {
                self.visit_children(member, Gate::Closed(Problem::ParentCompleted));
                Outcome::Unchanged
            }
            Phase::Terminating | Phase::Cancelling => Outcome::Unchanged,
            _ if member.found.is_compensation_handler => self.visit_handler(member, record),
            Phase::Stopping | Phase::Compensating => self.wait(member, record, gate),
            // Its end, or the repair of an earlier pass, is on its way.
            _ if gate == Gate::Soon => self.wait(member, record, gate),
            Phase::Failed | Phase::Terminated | Phase::Cancelled => {
                self.visit_stopped(member, record, gate)
            }
        };
        if !matches!(outcome, Outcome::Plan(_)) {
            self.assign_last_command(decisions);
        }
        if member.found.is_match {
            let has_effect =
                matches!(outcome, Outcome::Plan(_)) || self.result.commands.len() > commands;
            let reason = skip_reason(&self.result.decisions[decisions..]);
            self.result.matches.insert(member.id.clone(), (!has_effect).then_some(reason));
        }
        outcome
    }

    fn visit_running(&mut self, member: &'a Member, record: &InstanceRecord) -> Outcome {
        use SkipReason::{MayHaveEnded, MixedSteps, OpenStep, Overtaken, TimedOut, TooManyEvents};
        let gate = match member.refusal(true) {
            None => Gate::Open,
            Some(SkipReason::WrongStatus) => Gate::Soon,
            Some(
                it @ (OpenStep | TimedOut | Overtaken | MixedSteps | MayHaveEnded | TooManyEvents),
            ) => Gate::Closed(Problem::Refused(it)),
            Some(_) => Gate::Closed(Problem::ParentStays),
        };
        if member.found.is_compensation_handler && self.family.is_repaired(record) {
            self.note(member, Treatment::Waits, false);
        }
        let first = self.result.decisions.len();
        let children = self.visit_children(member, gate);
        self.await_start_overs(member, gate, first);
        if !children.planned.is_empty() {
            let plan = self.continue_with(member, RepairWay::TakeBack, children);
            let options = self.family.request.options.clone();
            self.command(member, plan, RepairOptions { defers_children: false, ..options });
        }
        Outcome::Unchanged
    }

    pub(super) fn wait(
        &mut self,
        member: &'a Member,
        record: &InstanceRecord,
        gate: Gate,
    ) -> Outcome {
        if self.family.is_repaired(record) && member.children.is_empty() {
            return self.note(member, Treatment::NeedsPerson(Problem::FailedAgain), false);
        }
        let may_go_on = member.is_chosen && !record.is_stopped_on_purpose();
        let is_undone =
            record.phase().is_being_undone() || record.handler().is_some_and(|it| it.undoes);
        let may_start_over = may_go_on
            && is_undone
            && self.family.request.starts_over
            && matches!(gate, Gate::Open | Gate::Soon);
        if may_start_over {
            self.announce_start_over(member);
        }
        self.note(member, Treatment::Waits, may_start_over);
        if may_go_on { Outcome::Later } else { Outcome::Unchanged }
    }

    /// Decides about a failed member of which no handler has undone anything.
    pub(super) fn visit_failed(
        &mut self,
        member: &'a Member,
        record: &InstanceRecord,
        gate: Gate,
    ) -> Outcome {
        if gate == Gate::Unneeded {
            self.visit_children(member, gate);
            return Outcome::Unchanged;
        }
        if let Some(refusal) = member.refusal(self.has_failed_last_child(member)) {
            self.visit_children(member, Gate::Closed(Problem::ParentStays));
            return self.leave_to_person(member, Problem::of(refusal));
        }
        if let Gate::Closed(problem) = gate {
            self.visit_children(member, Gate::Closed(Problem::ParentStays));
            return self.note(member, Treatment::NeedsPerson(problem), false);
        }
        let (first, first_step) = (self.result.decisions.len(), self.result.steps.len());
        let children = self.visit_children(member, Gate::Open);
        // A parent that continued now could end again, or complete, before its other children are ready.
        if children.have_later_repair {
            self.planned_since(first).for_each(|it| it.goes_on_later = true);
            self.result.steps.extend(member.found.steps.iter().cloned());
            self.note(member, Treatment::FollowsChildren, true);
            return Outcome::Later;
        }
        // Its next failure would cancel the children that have just gone on.
        if children.have_lasting_failure
            && !children.planned.is_empty()
            && record.handler().is_some_and(|it| it.undoes)
        {
            let mut stopped = Vec::new();
            for decision in self.planned_since(first) {
                decision.treatment = Treatment::NeedsPerson(Problem::ParentStays);
                stopped.push(decision.instance.clone());
            }
            self.result.steps.extract_if(first_step.., |it| stopped.contains(&it.instance)).count();
            return self.note(member, Treatment::FollowsChildren, false);
        }
        if children.planned.is_empty() {
            let repeats_step =
                member.has_effect(&[StepEffect::Repeats, StepEffect::RepeatsUnknown]);
            if children.have_lasting_failure && (!repeats_step || self.family.is_repaired(record)) {
                return self.note(member, Treatment::FollowsChildren, false);
            }
            if self.family.is_repaired(record) || !member.is_chosen {
                return self.note(member, Treatment::NeedsPerson(Problem::FailedAgain), false);
            }
        }
        Outcome::Plan(self.continue_with(member, RepairWay::Continue, children))
    }

    /// Whether one of the last steps is a child that could go on.
    fn has_failed_last_child(&self, parent: &Member) -> bool {
        parent.found.children.iter().zip(&parent.children).any(|(child, member)| {
            let phase =
                member.and_then(|it| self.family.members[it].record()).map(InstanceRecord::phase);
            match child.state() {
                ChildState::Open => !child.is_earlier && phase > Some(Phase::Completed),
                state => state == ChildState::Failed,
            }
        })
    }

    pub(super) fn visit_children(&mut self, parent: &'a Member, gate: Gate) -> Children {
        let is_running = parent.record().is_some_and(|it| !it.is_terminal());
        let mut result = Children::default();
        for (child, member) in parent.found.children.iter().zip(&parent.children) {
            let state = child.state();
            if state == ChildState::Refused && parent.is_chosen && gate != Gate::Unneeded {
                let treatment = Treatment::NeedsPerson(Problem::IdInUse);
                self.push(&child.instance, treatment, false);
            }
            let Some(member) = member.map(|it| &self.family.members[it]) else {
                result.have_lasting_failure |=
                    matches!(state, ChildState::Failed | ChildState::Refused);
                continue;
            };
            if child.has_message && member.record().is_none() {
                self.push(&member.id, Treatment::Waits, false);
                result.have_later_repair = true;
                continue;
            }
            let own_gate = gate_of_child(child, gate, is_running);
            let phase = member.record().map(InstanceRecord::phase);
            let is_well = matches!(phase, Some(Phase::Active | Phase::Completed));
            let outcome = self.visit(member, own_gate);
            self.name_causes_in_parent(member, parent, own_gate);
            let plan = match outcome {
                Outcome::Plan(plan) => plan,
                _ if own_gate != Gate::Open => continue,
                // Somebody has repaired this child alone.
                _ if is_well && state == ChildState::Failed && member.is_chosen => {
                    RepairPlan::default()
                }
                Outcome::Later => {
                    result.have_later_repair = true;
                    continue;
                }
                Outcome::Unchanged => {
                    result.have_lasting_failure |= !is_well || state == ChildState::Failed;
                    continue;
                }
            };
            result.planned.push(PlannedChild { number: child.number, plan });
        }
        result
    }

    /// If the gate has kept the child that was just visited, adds the parent's steps that have closed it.
    fn name_causes_in_parent(&mut self, child: &Member, parent: &Member, gate: Gate) {
        let Gate::Closed(problem) = gate else { return };
        let causes = match problem {
            Problem::ParentWentOn => &parent.found.later_steps,
            Problem::Refused(_) => &parent.found.causes,
            _ => return,
        };
        let is_kept = |it: &&mut MemberDecision| {
            it.instance == child.id && it.treatment == Treatment::NeedsPerson(problem)
        };
        if let Some(decision) = self.result.decisions.last_mut().filter(is_kept) {
            decision.causes.extend(causes.iter().cloned());
        }
    }

    pub(super) fn plan(&self, member: &Member, way: RepairWay) -> RepairPlan {
        RepairPlan {
            way: way.into(),
            generation: member.record().map_or(0, |it| it.generation()),
            time: self.family.request.now.max(self.family.request.attempt),
            job: self.family.request.job,
            ..Default::default()
        }
    }

    fn continue_with(&mut self, member: &Member, way: RepairWay, children: Children) -> RepairPlan {
        use StepEffect::{BeginsNextAttempt, Repeats, RepeatsUnknown, SentAgain};
        let (found, result) = (&member.found, &mut self.result);
        result.parents_with_failure += u32::from(children.have_lasting_failure);
        result.steps.extend(found.steps.iter().cloned());
        if !children.planned.is_empty()
            || member.has_effect(&[Repeats, RepeatsUnknown, SentAgain, BeginsNextAttempt])
        {
            result.arrivals.extend(found.arrivals.iter().cloned());
        } else {
            result.without_steps.push(member.id.clone());
            result.handled_failures.extend(found.handled_failures.iter().cloned());
        }
        self.push(&member.id, Treatment::Continues, false);
        RepairPlan { children: children.planned, ..self.plan(member, way) }
    }

    pub(super) fn command(&mut self, member: &Member, plan: RepairPlan, options: RepairOptions) {
        let at = InstanceKey::new(self.family.request.hub, &member.id);
        self.result.commands.push(RepairFamily { at, plan, options, reason: None });
    }

    /// The decisions from `first` on whose orchestrations go on only if an ancestor does.
    fn planned_since(&mut self, first: usize) -> impl Iterator<Item = &mut MemberDecision> {
        let decisions = self.result.decisions[first..].iter_mut();
        decisions.filter(|it| it.goes_on_now() && it.command.is_none())
    }

    /// The last command makes those changes from the decision `first` on that have no command yet.
    fn assign_last_command(&mut self, first: usize) {
        let command = self.result.commands.len().checked_sub(1);
        for decision in self.result.decisions[first..].iter_mut().filter(|it| it.is_change()) {
            decision.command = decision.command.or(command);
        }
    }

    /// Lists a member, if the operator has chosen it.
    pub(super) fn note(
        &mut self,
        member: &Member,
        treatment: Treatment,
        goes_on_later: bool,
    ) -> Outcome {
        if member.is_chosen {
            self.push(&member.id, treatment, goes_on_later);
        }
        if goes_on_later { Outcome::Later } else { Outcome::Unchanged }
    }

    fn leave_to_person(&mut self, member: &Member, problem: Problem) -> Outcome {
        let outcome = self.note(member, Treatment::NeedsPerson(problem), false);
        if let Some(decision) = self.result.decisions.last_mut().filter(|_| member.is_chosen) {
            decision.causes.clone_from(&member.found.causes);
            decision.later_steps.clone_from(&member.found.later_steps);
            decision.may_be_reset = member.children.is_empty() && !member.found.has_completed_child;
        }
        outcome
    }

    fn push(&mut self, instance: &str, treatment: Treatment, goes_on_later: bool) {
        let instance = instance.to_owned();
        let decision = MemberDecision { instance, treatment, goes_on_later, ..Default::default() };
        self.result.decisions.push(decision);
    }
}

/// `gate` says whether the parent could take back the failure of one of its last steps.
fn gate_of_child(child: &DiagnosedChild, gate: Gate, is_parent_running: bool) -> Gate {
    let has_gone_on = child.is_earlier || child.state() == ChildState::Handled;
    match child.state() {
        _ if gate == Gate::Unneeded => gate,
        ChildState::Retried => Gate::Unneeded,
        ChildState::Open if is_parent_running && !child.has_delayed_failure => Gate::Soon,
        _ if child.may_be_retried => Gate::Closed(Problem::MayBeRetried),
        _ if has_gone_on && gate != Gate::Closed(Problem::ParentCompleted) => {
            Gate::Closed(Problem::ParentWentOn)
        }
        _ => gate,
    }
}

/// Says why a job has done nothing for a match. `decisions` are those of the match and its descendants.
fn skip_reason(decisions: &[MemberDecision]) -> SkipReason {
    let reasons = decisions.iter().filter_map(|it| match it.treatment {
        Treatment::Waits => Some(SkipReason::RunningHandler),
        Treatment::IsUndone => Some(SkipReason::NeedsStartOver),
        Treatment::NeedsPerson(_) => Some(SkipReason::NeedsPerson),
        _ => None,
    });
    reasons.max().unwrap_or(SkipReason::WrongStatus)
}
