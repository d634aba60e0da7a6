//! Decides how a failed compensation handler runs again.
//!
//! A handler is a family like any other, so it continues if that covers all its failures. But a handler often catches the failure of
//! one refund, goes on with the others, and fails at its end. That refund is not among its last steps, so such a handler starts over.
//! That repeats its other refunds, so the operator must ask for it.

use super::compensation::CompensationState;
use super::walk::{Gate, Outcome, Walk};
use super::{Member, Problem, Treatment};
use crate::command::{RepairOptions, RepairPlan, RepairWay};
use crate::repair::{Preview, StepEffect};
use crate::state::{InstanceRecord, Phase, SkipReason};

impl<'a> Walk<'a> {
    /// An operator has chosen the handler itself. Its instance stays as it is.
    pub(super) fn visit_handler(
        &mut self,
        handler: &'a Member,
        record: &InstanceRecord,
    ) -> Outcome {
        let treatment = match self.family.state_of_handler(handler) {
            _ if record.is_waived() => return Outcome::Unchanged,
            _ if self.family.request.is_outdated => {
                Treatment::NeedsPerson(Problem::Refused(SkipReason::OutdatedHandler))
            }
            CompensationState::Unclear(problem) => Treatment::NeedsPerson(problem),
            _ => self.rerun_handler(handler),
        };
        self.note(handler, treatment, false)
    }

    /// Returns the treatment of the handler's instance.
    pub(super) fn rerun_handler(&mut self, handler: &'a Member) -> Treatment {
        let descendants = self.family.descendants(handler);
        let records = || descendants.iter().filter_map(|it| it.record());
        let has_completed = records().any(|it| it.phase() == Phase::Completed)
            || descendants.iter().chain([&handler]).any(|it| it.found.has_completed_child);
        let plan = match self.continue_handler(handler) {
            Some(plan) => plan,
            None if records().any(|it| !it.is_terminal()) => {
                return Treatment::NeedsPerson(Problem::Refused(SkipReason::RunningChild));
            }
            // Its children would make new keys, so a completed refund would run again.
            None if has_completed => {
                self.visit_children(handler, Gate::Closed(Problem::ParentStays));
                return Treatment::NeedsPerson(Problem::HandlerHasCompletedChild);
            }
            None if handler.found.needs_request && !self.family.request.starts_over => {
                return Treatment::NeedsPerson(Problem::HandlerHasCompletedStep);
            }
            None => {
                for steps in handler.found.earlier_steps.iter().cloned() {
                    match steps.effect() {
                        StepEffect::Repeats => self.result.steps.push(steps),
                        _ => self.result.handler_steps.push(steps),
                    }
                }
                self.announce_events(handler);
                let is_requested = handler.found.needs_request;
                RepairPlan { is_requested, ..self.plan(handler, RepairWay::StartOver) }
            }
        };
        let options = self.family.request.options.clone();
        let options = RepairOptions { repeats_failed: true, defers_children: false, ..options };
        self.command(handler, plan, options);
        Treatment::HandlerRunsAgain
    }

    /// Returns `None` if a failure would stay.
    fn continue_handler(&mut self, handler: &'a Member) -> Option<RepairPlan> {
        let mut trial = Walk { family: self.family, result: Preview::default() };
        let Outcome::Plan(plan) = trial.visit_failed(handler, handler.record()?, Gate::Open) else {
            return None;
        };
        let covers_all = !handler.found.has_handled_failure
            && trial.result.parents_with_failure == 0
            && trial.result.decisions.iter().all(|it| it.treatment == Treatment::Continues);
        if covers_all {
            self.result.steps.append(&mut trial.result.steps);
            self.result.arrivals.append(&mut trial.result.arrivals);
        }
        covers_all.then_some(plan)
    }
}
