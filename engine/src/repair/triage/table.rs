//! Decides about each member of a family. For one that has stopped, the first matching row counts:
//!
//! | The orchestration | What happens |
//! | --- | --- |
//! | has an undoing that is due | its handler runs again |
//! | was cancelled or terminated | it stays |
//! | was undone | it starts over, if the operator has chosen that |
//! | has failed, and no handler has begun a step | it continues |
//! | anything else | it needs a person |
//!
//! A child goes on only if its parent takes the failure back. So the question whether the parent could do this goes down the
//! family, as a [`Gate`], and the plans of the children come up.

use super::undoing::{Readiness, Undoing, is_stopped_on_purpose};
use super::{ChildState, Family, FamilyPlan, Member, Problem, Treatment, Verdict};
use crate::command::{PlannedChild, RepairFamily, RepairOptions, RepairPlan, RepairWay};
use crate::repair::StepEffect;
use crate::repair::preview::merge;
use crate::state::{InstanceKey, InstanceRecord, Phase, SkipReason};

/// Whether the parent of a member would take its failure back.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Gate {
    Open,
    Closed(Problem),
    /// The parent has yet to get a message, or to take a turn.
    Soon,
    /// The parent's own retry or its new first turn starts the child anew, so only the child's undoing matters.
    Unneeded,
}

/// What the children of a member need from it.
#[derive(Default)]
struct Children {
    planned: Vec<PlannedChild>,
    /// Whether a later pass will take a failure back.
    have_later_repair: bool,
    /// Whether a failure stays after all passes.
    have_lasting_failure: bool,
}

/// What becomes of a member.
enum Outcome {
    Plan(RepairPlan),
    Later,
    Unchanged,
}

struct Table<'a> {
    family: &'a Family,
    result: FamilyPlan,
    /// Whether a parent repeats a step of its own, and gets the failure of a child again.
    must_defer: bool,
}

pub(super) fn decide(family: &Family) -> FamilyPlan {
    let mut table = Table { family, result: FamilyPlan::default(), must_defer: false };
    if let Some(top) = family.members.first() {
        let has_parent = top.record().is_some_and(|it| it.parent.is_some());
        let gate = if has_parent { Gate::Closed(Problem::ParentGone) } else { Gate::Open };
        if let Outcome::Plan(plan) = table.visit(top, gate) {
            // Such a parent must begin its step first. Otherwise a later repair would take that step for a compensation.
            let options = &family.request.options;
            let defers_children = options.defers_children || table.must_defer;
            table.command(top, plan, RepairOptions { defers_children, ..options.clone() });
            table.assign_last_command(0);
        }
    }
    let mut result = table.result;
    for steps in [&mut result.steps, &mut result.undone_steps, &mut result.handler_steps] {
        *steps = merge(std::mem::take(steps));
    }
    result
}

impl<'a> Table<'a> {
    fn visit(&mut self, member: &'a Member, gate: Gate) -> Outcome {
        let Some(record) = member.record() else {
            if matches!(gate, Gate::Open | Gate::Closed(_)) {
                self.note(member, Treatment::NeedsPerson(Problem::Missing), false);
            }
            return Outcome::Unchanged;
        };
        let (commands, verdicts) = (self.result.commands.len(), self.result.verdicts.len());
        let outcome = match record.phase() {
            Phase::Active => self.visit_running(member, record),
            Phase::Completed => {
                self.visit_children(member, Gate::Closed(Problem::ParentCompleted));
                Outcome::Unchanged
            }
            Phase::Terminating | Phase::Cancelling => Outcome::Unchanged,
            _ if member.found.is_undoing_handler => self.visit_handler(member, record),
            Phase::Stopping | Phase::Undoing => self.wait(member, record, gate),
            // Its end, or the repair of an earlier pass, is on its way.
            _ if gate == Gate::Soon => self.wait(member, record, gate),
            Phase::Failed | Phase::Terminated | Phase::Cancelled => {
                self.visit_stopped(member, record, gate)
            }
        };
        if !matches!(outcome, Outcome::Plan(_)) {
            self.assign_last_command(verdicts);
        }
        if member.found.is_match {
            let has_effect =
                matches!(outcome, Outcome::Plan(_)) || self.result.commands.len() > commands;
            let reason = skip_reason(&self.result.verdicts[verdicts..]);
            self.result.matches.insert(member.id.clone(), (!has_effect).then_some(reason));
        }
        outcome
    }

    fn visit_running(&mut self, member: &'a Member, record: &InstanceRecord) -> Outcome {
        let gate = match member.found.refusal.map(|_| member.found.refusal()) {
            None => Gate::Open,
            Some(SkipReason::WrongStatus) => Gate::Soon,
            Some(SkipReason::OpenStep) => Gate::Closed(Problem::ParentIsBusy),
            Some(_) => Gate::Closed(Problem::ParentStays),
        };
        if member.found.is_undoing_handler && self.family.is_repaired(record) {
            self.note(member, Treatment::Waits, false);
        }
        let children = self.visit_children(member, gate);
        if !children.planned.is_empty() {
            let plan = self.continue_with(member, RepairWay::TakeBack, children);
            let options = self.family.request.options.clone();
            self.command(member, plan, RepairOptions { defers_children: false, ..options });
        }
        Outcome::Unchanged
    }

    /// An operator has chosen the handler itself. Its instance stays as it is.
    fn visit_handler(&mut self, handler: &'a Member, record: &InstanceRecord) -> Outcome {
        let result = match self.family.state_of_handler(handler) {
            _ if record.is_waived => return Outcome::Unchanged,
            _ if self.family.request.is_outdated => Err(Problem::OutdatedHandler),
            Undoing::Unclear(problem) => Err(problem),
            _ => self.rerun_handler(handler),
        };
        let treatment =
            result.map_or_else(Treatment::NeedsPerson, |()| Treatment::HandlerRunsAgain);
        self.note(handler, treatment, false)
    }

    fn wait(&mut self, member: &'a Member, record: &InstanceRecord, gate: Gate) -> Outcome {
        if self.family.is_repaired(record) && member.children.is_empty() {
            return self.note(member, Treatment::NeedsPerson(Problem::FailedAgain), false);
        }
        let may_go_on = member.is_chosen && !is_stopped_on_purpose(record);
        let is_undone =
            record.phase().is_being_undone() || record.handler.as_ref().is_some_and(|it| it.undoes);
        let may_start_over = may_go_on
            && is_undone
            && self.family.request.starts_over
            && matches!(gate, Gate::Open | Gate::Soon);
        if may_start_over {
            self.result.undone_steps.extend(member.found.earlier_steps.iter().cloned());
        }
        self.note(member, Treatment::Waits, may_start_over);
        if may_go_on { Outcome::Later } else { Outcome::Unchanged }
    }

    fn visit_stopped(
        &mut self,
        member: &'a Member,
        record: &InstanceRecord,
        gate: Gate,
    ) -> Outcome {
        let undoing = match self.family.undoing_of(member, record) {
            // After a rewind, a handler cannot know all attempts. If it refuses to begin for that reason, it never completes.
            Undoing::Due(_)
                if record.is_rewound() && member.found.refusal.is_none() && gate == Gate::Open =>
            {
                Undoing::Untouched
            }
            undoing => undoing,
        };
        let is_wanted_end = is_stopped_on_purpose(record);
        if matches!(undoing, Undoing::Untouched) && record.phase() == Phase::Failed {
            return self.visit_failed(member, record, gate);
        }
        let may_start_over = member.is_chosen
            && !is_wanted_end
            && record.handler.as_ref().is_some_and(|it| it.undoes)
            && matches!(undoing, Undoing::Running | Undoing::Due(_) | Undoing::Complete);
        let below =
            if may_start_over { Gate::Unneeded } else { Gate::Closed(Problem::ParentStays) };
        self.visit_children(member, if gate == Gate::Unneeded { gate } else { below });
        if !member.is_chosen {
            return Outcome::Unchanged;
        }
        let start_over = self.check_start_over(member, record, gate);
        let is_wanted = self.family.request.starts_over && may_start_over && start_over.is_ok();
        let treatment = match undoing {
            Undoing::Running if !is_wanted => return self.wait(member, record, Gate::Unneeded),
            Undoing::Running => Treatment::Waits,
            Undoing::Due(_) if self.family.is_repaired(record) => {
                Treatment::NeedsPerson(Problem::FailedAgain)
            }
            Undoing::Due(handler) => (self.rerun_handler(handler))
                .map_or_else(Treatment::NeedsPerson, |()| Treatment::HandlerRunsAgain),
            Undoing::Unclear(problem) if record.due_handler().is_some() => {
                Treatment::NeedsPerson(problem)
            }
            _ if gate == Gate::Unneeded => return Outcome::Unchanged,
            _ if is_wanted_end => Treatment::Stays,
            Undoing::Unclear(problem) => Treatment::NeedsPerson(problem),
            Undoing::Untouched => Treatment::NeedsPerson(Problem::CancelledByFailure),
            Undoing::Complete => match start_over {
                Err(problem) => Treatment::NeedsPerson(problem),
                Ok(_) if !is_wanted => Treatment::IsUndone,
                Ok(Readiness::AfterHandlers) => Treatment::Waits,
                Ok(Readiness::Now) => Treatment::StartsOver,
            },
        };
        let starts_over = is_wanted && !matches!(treatment, Treatment::NeedsPerson(_));
        if starts_over {
            self.result.undone_steps.extend(member.found.earlier_steps.iter().cloned());
        }
        let is_now = treatment == Treatment::StartsOver;
        let outcome = self.note(member, treatment, starts_over && !is_now);
        if is_now { Outcome::Plan(self.plan(member, RepairWay::StartOver)) } else { outcome }
    }

    /// Decides about a failed member of which no handler has undone anything.
    fn visit_failed(&mut self, member: &'a Member, record: &InstanceRecord, gate: Gate) -> Outcome {
        let problem = match (member.found.refusal.map(|_| member.found.refusal()), gate) {
            (_, Gate::Unneeded) => {
                self.visit_children(member, gate);
                return Outcome::Unchanged;
            }
            (Some(SkipReason::NewSteps), _) => Some(Problem::Compensated),
            (Some(SkipReason::LocksLost), _) => Some(Problem::LocksLost),
            (Some(SkipReason::Waived), _) => Some(Problem::Waived),
            (Some(_), _) => Some(Problem::RewindRefused),
            (None, Gate::Closed(problem)) => Some(problem),
            (None, _) => None,
        };
        if let Some(problem) = problem {
            self.visit_children(member, Gate::Closed(Problem::ParentStays));
            return self.note(member, Treatment::NeedsPerson(problem), false);
        }
        let first = self.result.verdicts.len();
        let children = self.visit_children(member, Gate::Open);
        // A parent that continued now could end again, or complete, before its other children are ready.
        if children.have_later_repair {
            self.planned_since(first).for_each(|it| it.goes_on_later = true);
            self.note(member, Treatment::FollowsChildren, true);
            return Outcome::Later;
        }
        // Its next failure would cancel the children that have just gone on.
        if children.have_lasting_failure
            && !children.planned.is_empty()
            && record.handler.as_ref().is_some_and(|it| it.undoes)
        {
            let treatment = Treatment::NeedsPerson(Problem::ParentStays);
            self.planned_since(first).for_each(|it| it.treatment = treatment);
            return self.note(member, Treatment::FollowsChildren, false);
        }
        if children.planned.is_empty() {
            let repeats_step =
                member.found.steps.iter().any(|it| it.effect() == StepEffect::Repeats);
            if children.have_lasting_failure && (!repeats_step || self.family.is_repaired(record)) {
                return self.note(member, Treatment::FollowsChildren, false);
            }
            if self.family.is_repaired(record) || !member.is_chosen {
                return self.note(member, Treatment::NeedsPerson(Problem::FailedAgain), false);
            }
        }
        self.must_defer |= children.have_lasting_failure && !member.found.steps.is_empty();
        self.result.steps.extend(member.found.steps.iter().cloned());
        Outcome::Plan(self.continue_with(member, RepairWay::Continue, children))
    }

    fn visit_children(&mut self, parent: &'a Member, gate: Gate) -> Children {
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
            let own_gate = match (state, gate) {
                (ChildState::Retried, _) | (_, Gate::Unneeded) => Gate::Unneeded,
                (ChildState::Open, _) if is_running => Gate::Soon,
                (ChildState::Handled, _) if is_running || gate == Gate::Open => {
                    Gate::Closed(Problem::ParentWentOn)
                }
                _ => gate,
            };
            let phase = member.record().map(InstanceRecord::phase);
            let is_well = matches!(phase, Some(Phase::Active | Phase::Completed));
            let plan = match self.visit(member, own_gate) {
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

    /// A handler often catches the failure of one refund, goes on with the others, and fails at its end. A rewind would not repeat
    /// that refund, so such a handler starts from its beginning.
    fn rerun_handler(&mut self, handler: &'a Member) -> Result<(), Problem> {
        let found = &handler.found;
        let way =
            if found.refusal.is_none() && !found.has_handled_failure && found.children.is_empty() {
                self.result.steps.extend(found.steps.iter().cloned());
                RepairWay::Continue
            } else if self.family.has_running_descendant(handler) {
                return Err(Problem::RunningChild);
            } else {
                self.result.handler_steps.extend(found.earlier_steps.iter().cloned());
                RepairWay::StartOver
            };
        let options = self.family.request.options.clone();
        let options = RepairOptions { repeats_failed: true, defers_children: false, ..options };
        self.command(handler, self.plan(handler, way), options);
        Ok(())
    }

    fn check_start_over(
        &self,
        member: &Member,
        record: &InstanceRecord,
        gate: Gate,
    ) -> Result<Readiness, Problem> {
        match gate {
            Gate::Closed(problem) => Err(problem),
            Gate::Soon | Gate::Unneeded => Err(Problem::ParentStays),
            Gate::Open if self.family.is_repaired(record) => Err(Problem::FailedAgain),
            Gate::Open => self.family.check_descendants(member),
        }
    }

    fn plan(&self, member: &Member, way: RepairWay) -> RepairPlan {
        RepairPlan {
            way: way.into(),
            generation: member.record().map_or(0, |it| it.generation),
            children: Vec::new(),
            time: self.family.request.now.max(self.family.request.attempt),
            job: self.family.request.job,
        }
    }

    fn continue_with(&mut self, member: &Member, way: RepairWay, children: Children) -> RepairPlan {
        self.result.parents_with_failure += u32::from(children.have_lasting_failure);
        self.push(&member.id, Treatment::Continues, false);
        RepairPlan { children: children.planned, ..self.plan(member, way) }
    }

    fn command(&mut self, member: &Member, plan: RepairPlan, options: RepairOptions) {
        let at = InstanceKey::new(self.family.request.hub, &member.id);
        self.result.commands.push(RepairFamily { at, plan, options, reason: None });
    }

    /// The verdicts from `first` on whose orchestrations go on only if an ancestor does.
    fn planned_since(&mut self, first: usize) -> impl Iterator<Item = &mut Verdict> {
        self.result.verdicts[first..]
            .iter_mut()
            .filter(|it| it.goes_on_now() && it.command.is_none())
    }

    /// The last command makes those changes from the verdict `first` on that have no command yet.
    fn assign_last_command(&mut self, first: usize) {
        let command = self.result.commands.len().checked_sub(1);
        for verdict in self.result.verdicts[first..].iter_mut().filter(|it| it.is_change()) {
            verdict.command = verdict.command.or(command);
        }
    }

    /// Lists a member, if the operator has chosen it.
    fn note(&mut self, member: &Member, treatment: Treatment, goes_on_later: bool) -> Outcome {
        if member.is_chosen {
            self.push(&member.id, treatment, goes_on_later);
        }
        if goes_on_later { Outcome::Later } else { Outcome::Unchanged }
    }

    fn push(&mut self, instance: &str, treatment: Treatment, goes_on_later: bool) {
        let instance = instance.to_owned();
        self.result.verdicts.push(Verdict { instance, treatment, goes_on_later, command: None });
    }
}

/// Says why a job has done nothing for a match. `verdicts` are those of the match and its descendants.
fn skip_reason(verdicts: &[Verdict]) -> SkipReason {
    let reasons = verdicts.iter().filter_map(|it| match it.treatment {
        Treatment::Waits => Some(SkipReason::RunningHandler),
        Treatment::IsUndone => Some(SkipReason::NeedsStartOver),
        Treatment::NeedsPerson(_) => Some(SkipReason::NeedsPerson),
        _ => None,
    });
    reasons.max().unwrap_or(SkipReason::WrongStatus)
}
