//! What a repair, a rewind, a reset or a restart would do to an orchestration and its descendants.
//!
//! In a repair, the server chooses for each member ([`Family`](super::Family)). In the others, the operator has chosen for the
//! root, and the server checks that each member can follow ([`FamilyCheck`](super::FamilyCheck)). Both end in a [`Preview`].

use std::collections::{BTreeMap, BTreeSet};

use super::{Compensation, Hazards, History, MemberDecision, StepEffect, StepKind, UndoneBy};
use crate::command::RepairFamily;
use crate::read::excerpt;
use crate::state::SkipReason;

/// The effects on a family, or on all families of a job.
#[derive(Clone, Default)]
pub struct Preview {
    /// The effects on the steps and events of the orchestrations that go on.
    pub steps: Vec<StepGroup>,
    /// What can spoil the result.
    pub hazards: Hazards,

    // Only in a rewind, a reset or a restart.
    /// Set if the request is not safe. The preview then has no effects.
    pub refusal: Option<PreviewRefusal>,
    /// The compensation in the reset orchestration, or in the cause of the refusal.
    pub compensation: Option<Compensation>,

    // Only in a repair.
    /// What happens to each chosen orchestration that has not completed, and to the ancestors that go on.
    pub decisions: Vec<MemberDecision>,
    /// The commands that must come first: they tell running parents which children start over after their compensations.
    pub announcements: Vec<RepairFamily>,
    /// The other commands of the pass. None depends on another.
    pub commands: Vec<RepairFamily>,
    /// The steps that have run before, of the orchestrations that start over now or after their compensation.
    pub undone_steps: Vec<StepGroup>,
    /// The same for the handlers that start from their beginning. Nothing has undone these steps.
    pub handler_steps: Vec<StepGroup>,
    /// The timers and events that have arrived beside steps that run again.
    pub arrivals: Vec<StepGroup>,
    /// The failed steps that stay behind in the orchestrations that continue.
    pub handled_failures: Vec<StepGroup>,
    /// The orchestrations that continue, although no step runs again.
    pub without_steps: Vec<String>,
    /// The running parents that get the failure of a child as soon as its handler has completed.
    pub waiting_parents: BTreeSet<String>,
    /// Number of the parents that go on, but keep the failure of a child.
    pub parents_with_failure: u32,
    /// The matches of a job's filter, each with the reason if nothing happens for it.
    pub matches: BTreeMap<String, Option<SkipReason>>,
    /// Whether the family was too large or too deep to examine all its members.
    pub is_truncated: bool,
}

/// Why a rewind, a reset or a restart is refused.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PreviewRefusal {
    /// The orchestration that is the cause: the chosen one, or a relative.
    pub instance: String,
    /// The reason.
    pub reason: SkipReason,
    /// The steps that are the cause. For [`SkipReason::NewSteps`], the failed step and then the new steps.
    pub steps: Vec<StepGroup>,
    /// The handler or the ancestor that is the cause.
    pub undone: UndoneBy,
}

impl Preview {
    /// A refusal that has no step as its cause. `undone_by` is a handler, an ancestor, or empty.
    pub fn refused(instance: &str, reason: SkipReason, undone_by: &str) -> Preview {
        let undone = UndoneBy { instance: undone_by.to_owned(), ..Default::default() };
        let refusal =
            PreviewRefusal { instance: instance.to_owned(), reason, steps: Vec::new(), undone };
        Preview { refusal: Some(refusal), ..Default::default() }
    }

    /// Adds the effects on another family, and joins the steps with equal names. Leaves its commands out.
    pub fn include(&mut self, mut other: Preview) {
        for (own, other) in [
            (&mut self.steps, other.steps),
            (&mut self.undone_steps, other.undone_steps),
            (&mut self.handler_steps, other.handler_steps),
            (&mut self.arrivals, other.arrivals),
            (&mut self.handled_failures, other.handled_failures),
        ] {
            *own = merge(std::mem::take(own).into_iter().chain(other));
        }
        self.hazards.include(&other.hazards);
        self.compensation = self.compensation.take().or(other.compensation);
        self.decisions.append(&mut other.decisions);
        self.without_steps.append(&mut other.without_steps);
        self.waiting_parents.extend(other.waiting_parents);
        self.parents_with_failure += other.parents_with_failure;
        self.matches.extend(other.matches);
        self.is_truncated |= other.is_truncated;
    }

    /// Number of the orchestrations that the commands change. A handler counts for its instance.
    pub fn changes(&self) -> usize {
        self.decisions.iter().filter(|it| it.is_change()).count()
    }
}

/// Steps with the same kind and name, on which a repair has the same effect.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct StepGroup {
    /// The effect. It has no meaning in a refusal.
    #[prost(enumeration = "StepEffect", tag = "1")]
    pub effect: i32,
    /// Kind of the steps.
    #[prost(enumeration = "StepKind", tag = "2")]
    pub kind: i32,
    /// Beginning of the name.
    #[prost(string, tag = "3")]
    pub name: String,
    /// Number of steps.
    #[prost(uint32, tag = "4")]
    pub count: u32,
    /// Id of the orchestration that has the first of the steps.
    #[prost(string, tag = "5")]
    pub instance: String,
    /// Number of that step.
    #[prost(uint32, tag = "6")]
    pub number: u32,
    /// Number of further orchestrations that have such steps.
    #[prost(uint32, tag = "7")]
    pub further_instances: u32,
}

pub(super) fn group(history: &History, (number, effect): (usize, StepEffect)) -> StepGroup {
    StepGroup {
        effect: effect.into(),
        kind: history.steps[number].kind.into(),
        name: excerpt(history.name(&history.steps[number])).to_owned(),
        count: 1,
        instance: history.instance.clone(),
        number: number as u32,
        further_instances: 0,
    }
}

/// Joins steps whose effect has no meaning, such as the causes of a refusal.
pub(super) fn groups(history: &History, steps: impl IntoIterator<Item = usize>) -> Vec<StepGroup> {
    merge(steps.into_iter().map(|number| group(history, (number, StepEffect::RunsAgain))))
}

/// Joins the groups with the same effect, kind and name. The order is that of their first steps.
pub fn merge(groups: impl IntoIterator<Item = StepGroup>) -> Vec<StepGroup> {
    let (mut merged, mut places) = (Vec::<StepGroup>::new(), BTreeMap::new());
    for group in groups {
        let place =
            *places.entry((group.effect, group.kind, group.name.clone())).or_insert(merged.len());
        match merged.get_mut(place) {
            Some(known) => {
                known.count += group.count;
                known.further_instances +=
                    group.further_instances + u32::from(group.instance != known.instance);
            }
            None => merged.push(group),
        }
    }
    merged
}
