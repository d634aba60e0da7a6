//! Collects what a repair would do to an orchestration and its descendants. Each of them can be in another partition.

use std::collections::BTreeSet;

use super::preview::merge;
use super::{
    ChildCheck, ChildNeed, Compensation, GetRepair, Hazards, RepairAnswer, StepEffect, StepGroup,
    UndoneBy,
};
use crate::read::{EarlierGenerations, TreeNodeRef};
use crate::state::message::ParentRef;
use crate::state::{InstanceKey, SkipReason};

/// Why a repair is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PreviewRefusal {
    /// The orchestration that is the cause: the repaired one, or a descendant.
    pub instance: String,
    /// The reason.
    pub reason: SkipReason,
    /// The steps that are the cause. For [`SkipReason::NewSteps`], the failed step and then the new steps.
    pub steps: Vec<StepGroup>,
}

/// Collects the answers of an orchestration and of its descendants. The caller runs the queries of
/// [`Preview::take_checks`] and the searches of [`Preview::take_searches`], until there are none.
#[derive(Clone, Debug, Default)]
pub struct Preview {
    steps: Vec<StepGroup>,
    checks: Vec<ChildCheck>,
    searches: Vec<EarlierGenerations>,
    /// The descendants that must have ended, each with the generation and the number of its reference.
    forgotten: BTreeSet<(String, u64, u64)>,
    /// The orchestrations whose events would arrive again.
    senders: Vec<String>,
    /// The compensation in the repaired orchestration, or in the cause of the refusal.
    pub compensation: Option<Compensation>,
    /// Those of all examined orchestrations.
    pub hazards: Hazards,
    /// Set if the repair is not safe.
    pub refusal: Option<PreviewRefusal>,
    /// Set if the cause of the refusal was undone.
    pub undone: Option<UndoneBy>,
    /// The children that no longer exist, each with a handler that may still be due. The caller must ask these handlers.
    pub lost_handlers: Vec<(String, String)>,
}

impl Preview {
    /// Begins with the answer for the repaired orchestration.
    pub fn new(instance: &str, answer: RepairAnswer) -> Preview {
        let mut preview = Preview::default();
        preview.add_answer(instance, answer);
        preview
    }

    /// Returns the children that are not examined yet. After a refusal there are none.
    pub fn take_checks(&mut self) -> Vec<ChildCheck> {
        let checks = std::mem::take(&mut self.checks);
        if self.refusal.is_some() { Vec::new() } else { checks }
    }

    /// Returns the orchestrations whose children the caller must pass to [`Preview::add_found`].
    pub fn take_searches(&mut self) -> Vec<EarlierGenerations> {
        std::mem::take(&mut self.searches)
    }

    /// Adds the children that a search has found in the task hub `hub`.
    pub fn add_found(&mut self, hub: u32, children: Vec<TreeNodeRef>) {
        for TreeNodeRef { instance, parent, link } in children {
            let query = GetRepair {
                at: InstanceKey::new(hub, instance),
                parent: parent.map(|instance| ParentRef { instance, link }),
                need: ChildNeed::Ended.into(),
                ..Default::default()
            };
            self.add_check(ChildCheck { query, step: StepGroup::default() });
        }
    }

    /// Returns the forgotten descendants whose events would arrive again.
    pub fn forgotten_senders(&self) -> Vec<String> {
        let forgotten: BTreeSet<_> = self.forgotten.iter().map(|(instance, ..)| instance).collect();
        self.senders.iter().filter(|it| forgotten.contains(it)).cloned().collect()
    }

    /// A search can find a child that a history has named too.
    fn add_check(&mut self, check: ChildCheck) {
        let GetRepair { at, parent, .. } = &check.query;
        let link = parent.as_ref().map(|it| it.link).unwrap_or_default();
        if check.query.need() != ChildNeed::Ended
            || self.forgotten.insert((at.instance.clone(), link.generation, link.number))
        {
            self.checks.push(check);
        }
    }

    /// Adds the answer for a child.
    pub fn add(&mut self, check: ChildCheck, answer: RepairAnswer) {
        if check.query.need() == ChildNeed::ContinuationIfSafe
            && (answer.refusal.is_some() || answer.keeps_failure)
        {
            // No code waits for this child, so it just stays as it is.
            return;
        }
        let kept_failures = Vec::from_iter(answer.keeps_failure.then(|| check.step.clone()));
        self.hazards.include(Hazards { kept_failures, ..Default::default() });
        self.steps.extend(answer.starts_again.then_some(check.step));
        self.add_answer(&check.query.at.instance, answer);
    }

    fn add_answer(&mut self, instance: &str, answer: RepairAnswer) {
        if self.refusal.is_some() {
            return;
        }
        if answer.refusal.is_some() {
            let (instance, reason) = (instance.to_owned(), answer.refusal());
            self.refusal = Some(PreviewRefusal { instance, reason, steps: answer.steps });
            self.compensation = answer.compensation;
            self.undone = answer.undone;
            return;
        }
        self.compensation = self.compensation.take().or(answer.compensation);
        self.hazards.include(answer.hazards.unwrap_or_default());
        self.steps.extend(answer.steps);
        self.senders.extend(answer.senders);
        self.lost_handlers.extend(answer.lost_handler.map(|it| (instance.to_owned(), it)));
        self.searches.extend(answer.further_children);
        answer.children.into_iter().for_each(|check| self.add_check(check));
    }

    /// Adds the steps of the same repair of another orchestration.
    pub fn include(&mut self, other: &Preview) {
        self.compensation = self.compensation.take().or_else(|| other.compensation.clone());
        self.hazards.include(other.hazards.clone());
        self.steps = merge([std::mem::take(&mut self.steps), merge(other.steps())].concat());
    }

    /// Returns the affected steps. Those that can repeat a side effect come first. Each overdue timer has its own entry.
    pub fn steps(&self) -> Vec<StepGroup> {
        if self.refusal.is_some() {
            return Vec::new();
        }
        let all = self.steps.iter().cloned();
        let (timers, others): (Vec<_>, Vec<_>) =
            all.partition(|it| it.effect() == StepEffect::FiresAtOnce);
        let mut steps = [merge(others), timers].concat();
        steps.sort_by_key(|group| group.effect);
        steps
    }
}
