//! Shows what a repair would do to an orchestration and its descendants. Each of them can be in another partition.

use std::collections::BTreeMap;

use durahub_proto::wire::OrchestrationStatus;

use super::{ChildNeed, History, Rewrite, StepEffect, StepKind};
use crate::command::Revision;
use crate::read::{self, excerpt};
use crate::state::message::ParentRef;
use crate::state::{InstanceKey, SkipReason};
use crate::view::View;

/// Identifies the step of a reset.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct StepRef {
    /// Number of the step, from 0.
    #[prost(uint32, optional, tag = "1")]
    pub number: Option<u32>,
    /// Without a number: the last step with this name. If that step was retried, its first attempt.
    #[prost(string, tag = "2")]
    pub name: String,
}

/// Asks what a repair would do to one orchestration.
#[derive(Clone, PartialEq, prost::Message)]
pub struct GetRepair {
    /// The orchestration.
    #[prost(message, required, tag = "1")]
    pub at: InstanceKey,
    /// The step of a reset. Unset for a rewind.
    #[prost(message, optional, tag = "2")]
    pub step: Option<StepRef>,
    /// Set if the repair of this parent reaches the orchestration.
    #[prost(message, optional, tag = "3")]
    pub parent: Option<ParentRef>,
    /// What the parent needs.
    #[prost(enumeration = "ChildNeed", tag = "4")]
    pub need: i32,
}

/// Response to [`GetRepair`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct RepairAnswer {
    /// The state to which the answer applies. Unset if the orchestration does not exist.
    #[prost(message, optional, tag = "1")]
    pub revision: Option<Revision>,
    /// Set if the repair is not safe.
    #[prost(enumeration = "SkipReason", optional, tag = "2")]
    pub refusal: Option<i32>,
    /// The affected steps. For a refusal, the steps that are its cause.
    #[prost(message, repeated, tag = "3")]
    pub steps: Vec<StepGroup>,
    /// The children that the caller must ask too.
    #[prost(message, repeated, tag = "4")]
    pub children: Vec<ChildCheck>,
    /// Whether this child starts from its beginning.
    #[prost(bool, tag = "5")]
    pub starts_again: bool,
    /// Number of the step of a reset.
    #[prost(uint32, optional, tag = "6")]
    pub step: Option<u32>,
    /// Execution id of the orchestration.
    #[prost(string, tag = "7")]
    pub execution_id: String,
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
}

/// A child whose state decides what the repair of its parent does.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ChildCheck {
    /// The query for the child.
    #[prost(message, required, tag = "1")]
    pub query: GetRepair,
    /// The step of the parent that has started the child.
    #[prost(message, required, tag = "2")]
    pub step: StepGroup,
}

impl GetRepair {
    pub(crate) fn answer(&self, view: &dyn View) -> RepairAnswer {
        use OrchestrationStatus::{Canceled, Failed, Terminated};
        let record = read::head(view, &self.at).filter(|record| {
            self.parent.as_ref().is_none_or(|it| record.is_child(&it.instance, it.link))
        });
        let mut answer =
            RepairAnswer { revision: record.as_ref().map(Revision::of), ..Default::default() };
        let Some(record) = record else {
            return RepairAnswer { starts_again: self.need() != ChildNeed::Ended, ..answer };
        };
        match (self.need(), record.status()) {
            _ if self.parent.is_none() => {}
            (ChildNeed::NewResult, Failed) => {}
            (ChildNeed::NewResult, Terminated | Canceled) => {
                return RepairAnswer { starts_again: true, ..answer };
            }
            (ChildNeed::Ended, _) if !record.is_terminal() => {
                return RepairAnswer { refusal: Some(SkipReason::RunningChild.into()), ..answer };
            }
            (ChildNeed::Ended, _) => {}
            _ => return answer,
        }
        answer.execution_id.clone_from(&record.execution_id);
        let history = History::read(view, &self.at, &record);
        let group = |(number, effect): (usize, StepEffect)| StepGroup {
            effect: effect.into(),
            kind: history.steps[number].kind.into(),
            name: excerpt(history.name(&history.steps[number])).to_owned(),
            count: 1,
            instance: self.at.instance.clone(),
            number: number as u32,
        };
        let rewrite = match self.need() {
            ChildNeed::Ended => Ok(Rewrite::of_forgotten(&history)),
            _ => Rewrite::of(&history, &record, self.step.as_ref()),
        };
        match rewrite {
            Err((reason, steps)) => {
                answer.refusal = Some(reason.into());
                let mut steps =
                    steps.into_iter().map(|number| group((number, StepEffect::Forgotten)));
                // The first step has another meaning than the others.
                answer.steps = steps.next().into_iter().chain(merge(steps)).collect();
            }
            Ok(rewrite) => {
                answer.step = rewrite.step.map(|step| step as u32);
                answer.steps = merge(rewrite.effects.into_iter().map(group));
                let checks = rewrite.children.into_iter().filter_map(|(number, need)| {
                    let (item, child) = history.steps[number].child.as_ref()?;
                    let query = GetRepair {
                        at: InstanceKey::new(self.at.hub, child.instance.clone()),
                        step: None,
                        parent: Some(ParentRef {
                            instance: self.at.instance.clone(),
                            link: child.link(item),
                        }),
                        need: need.into(),
                    };
                    Some(ChildCheck { query, step: group((number, StepEffect::StartsAgain)) })
                });
                answer.children = checks.collect();
            }
        }
        answer
    }
}

/// Joins the groups with the same effect, kind and name. The order is that of their first steps.
fn merge(groups: impl IntoIterator<Item = StepGroup>) -> Vec<StepGroup> {
    let (mut merged, mut places) = (Vec::<StepGroup>::new(), BTreeMap::new());
    for group in groups {
        let place =
            *places.entry((group.effect, group.kind, group.name.clone())).or_insert(merged.len());
        match merged.get_mut(place) {
            Some(known) => known.count += group.count,
            None => merged.push(group),
        }
    }
    merged
}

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
/// [`Preview::take_checks`], until there are none.
#[derive(Clone, Debug, Default)]
pub struct Preview {
    steps: Vec<StepGroup>,
    checks: Vec<ChildCheck>,
    /// Set if the repair is not safe.
    pub refusal: Option<PreviewRefusal>,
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

    /// Adds the answer for a child.
    pub fn add(&mut self, check: ChildCheck, answer: RepairAnswer) {
        self.steps.extend(answer.starts_again.then_some(check.step));
        self.add_answer(&check.query.at.instance, answer);
    }

    fn add_answer(&mut self, instance: &str, answer: RepairAnswer) {
        if answer.refusal.is_some() {
            let (instance, reason) = (instance.to_owned(), answer.refusal());
            self.refusal.get_or_insert(PreviewRefusal { instance, reason, steps: answer.steps });
        } else {
            self.steps.extend(answer.steps);
            self.checks.extend(answer.children);
        }
    }

    /// Adds the steps of the same repair of another orchestration.
    pub fn include(&mut self, other: &Preview) {
        self.steps.extend(other.steps());
    }

    /// Returns the affected steps. Those that can repeat a side effect come first.
    pub fn steps(&self) -> Vec<StepGroup> {
        let mut steps = merge(self.steps.iter().filter(|_| self.refusal.is_none()).cloned());
        steps.sort_by_key(|group| group.effect);
        steps
    }
}
