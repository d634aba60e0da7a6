//! Checks that the descendants of an orchestration can follow its rewind, its reset or its restart.

use std::collections::{BTreeSet, VecDeque};

use super::{
    ChildCheck, ChildNeed, GetRepair, Preview, PreviewRefusal, RepairAnswer, StepEffect, StepGroup,
    merge,
};
use crate::command::Repair;
use crate::read::{EarlierGenerations, TreeNodeRef};
use crate::state::InstanceKey;
use crate::state::message::ParentRef;

/// Collects the answers of a family, whose members can be in different partitions. The caller passes the answers to
/// [`FamilyCheck::queries`] to [`FamilyCheck::add`], in their order, and then runs the searches, until there are no more queries.
#[derive(Default)]
pub struct FamilyCheck {
    query: GetRepair,
    /// The answer of the chosen orchestration.
    pub root: RepairAnswer,
    /// The children that no longer exist, each with a handler that may still be due. The caller must ask these handlers.
    pub lost_handlers: Vec<(String, String)>,
    /// The members that have not answered yet.
    open: VecDeque<ChildCheck>,
    searches: Vec<EarlierGenerations>,
    /// The descendants that must have ended, each with the generation and the number of its reference.
    forgotten: BTreeSet<(String, u64, u64)>,
    /// The effects on the descendants, or the refusal of any member.
    found: Preview,
}

impl FamilyCheck {
    /// Begins with the query for the chosen orchestration.
    pub fn new(mut query: GetRepair) -> FamilyCheck {
        query.is_reset =
            query.step.is_some() && !query.options.as_ref().is_some_and(|it| it.to_end);
        let root = ChildCheck { query: query.clone(), ..Default::default() };
        FamilyCheck { query, open: VecDeque::from([root]), ..Default::default() }
    }

    /// Returns the queries that have no answer yet. After a refusal there are none.
    pub fn queries(&mut self) -> Vec<GetRepair> {
        if self.open.is_empty() {
            self.drop_events_of_forgotten();
        }
        let GetRepair { is_restart, is_copy, is_reset, command_set, .. } = self.query;
        let complete = |it: &ChildCheck| GetRepair {
            has_obstacles: true,
            is_restart,
            is_copy,
            is_reset,
            command_set,
            ..it.query.clone()
        };
        self.open.iter().filter(|_| self.found.refusal.is_none()).map(complete).collect()
    }

    /// A child has sent `price`, and a reset starts this child over. The child will send `price` again, so the old event must not arrive.
    /// The check knows these senders only after all descendants have answered, and then asks the root a second time.
    fn drop_events_of_forgotten(&mut self) {
        let forgotten: BTreeSet<_> = self.forgotten.iter().map(|(instance, ..)| instance).collect();
        let mut senders = std::mem::take(&mut self.root.senders);
        senders.retain(|it| forgotten.contains(it));
        if let Some(options) = self.query.options.as_mut().filter(|_| !senders.is_empty()) {
            options.forgotten_senders = senders;
            self.open.push_back(ChildCheck { query: self.query.clone(), ..Default::default() });
        }
    }

    /// Adds the answer to the first open query.
    pub fn add(&mut self, mut answer: RepairAnswer) {
        let Some(ChildCheck { query, step }) = self.open.pop_front() else { return };
        // No code waits for such a child, so it just stays as it is.
        let stays = query.need() == ChildNeed::ContinuationIfSafe
            && (answer.refusal.is_some() || answer.keeps_failure);
        let is_missing = query.parent.is_none() && answer.revision.is_none();
        if stays || is_missing || self.found.refusal.is_some() {
            return;
        }
        let instance = query.at.instance;
        if answer.refusal.is_some() {
            let (reason, undone) = (answer.refusal(), answer.undone.take().unwrap_or_default());
            let (instance, steps) = (instance.clone(), answer.steps.clone());
            self.found.refusal = Some(PreviewRefusal { instance, reason, steps, undone });
            self.found.compensation = answer.compensation.clone();
        }
        // The command must keep the revision for which the descendants have answered.
        if query.parent.is_none() && self.root.revision.is_some() {
            self.root.steps = answer.steps;
            return;
        }
        self.lost_handlers.extend(answer.lost_handler.take().map(|it| (instance, it)));
        self.searches.extend(answer.further_children.take());
        answer.children.drain(..).for_each(|check| self.add_check(check));
        if query.parent.is_none() {
            self.root = answer;
            return;
        }
        self.found.hazards.kept_failures.extend(answer.keeps_failure.then(|| step.clone()));
        self.found.hazards.include(&answer.hazards.unwrap_or_default());
        self.found.steps.extend(answer.starts_again.then_some(step));
        self.found.steps.extend(answer.steps);
    }

    /// Returns the orchestrations whose children the caller must pass to [`FamilyCheck::add_found`].
    pub fn take_searches(&mut self) -> Vec<EarlierGenerations> {
        std::mem::take(&mut self.searches)
    }

    /// Adds the children that a search has found.
    pub fn add_found(&mut self, children: Vec<TreeNodeRef>) {
        for TreeNodeRef { instance, parent, link } in children {
            let query = GetRepair {
                at: InstanceKey::new(self.query.at.hub, instance),
                parent: Some(ParentRef { instance: parent.unwrap_or_default(), link }),
                need: ChildNeed::Ended.into(),
                ..Default::default()
            };
            self.add_check(ChildCheck { query, step: StepGroup::default() });
        }
    }

    /// A search can find a child that a history has named too.
    fn add_check(&mut self, check: ChildCheck) {
        let GetRepair { at, parent, .. } = &check.query;
        let link = parent.as_ref().map(|it| it.link).unwrap_or_default();
        if check.query.need() != ChildNeed::Ended
            || self.forgotten.insert((at.instance.clone(), link.generation, link.number))
        {
            self.open.push_back(check);
        }
    }

    /// Returns what the request would do. Each overdue timer has its own entry.
    pub fn preview(&self) -> Preview {
        let Preview { refusal, compensation, steps, hazards, .. } = self.found.clone();
        if refusal.is_some() {
            return Preview { refusal, compensation, ..Default::default() };
        }
        let all = self.root.steps.iter().cloned().chain(steps);
        let (timers, others): (Vec<_>, Vec<_>) =
            all.partition(|it| it.effect() == StepEffect::FiresAtOnce);
        let mut preview = Preview {
            steps: [merge(others), timers].concat(),
            hazards: self.root.hazards.clone().unwrap_or_default(),
            compensation: self.root.compensation.clone(),
            ..Default::default()
        };
        preview.steps.sort_by_key(|group| group.effect);
        preview.hazards.include(&hazards);
        preview
    }

    /// Returns the command of a rewind or a reset. `None` if the orchestration does not exist.
    pub fn command(&self) -> Option<Repair> {
        let GetRepair { at: InstanceKey { hub, instance }, step, options, .. } = self.query.clone();
        let revision = self.root.revision?;
        Some(Repair { hub, instance, step, revision, options, ..Default::default() })
    }
}
