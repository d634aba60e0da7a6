//! The preview of a repair, a rewind, a reset or a restart, as callers see it: "12 continue, 1 needs a person, `charge` runs again".

use std::collections::BTreeMap;

use durahub_engine::repair::{self, FamilyRequest, MemberDecision, Preview, Problem, StepGroup};
use durahub_proto::ErrorReason;
use serde::{Deserialize, Serialize};
use tonic::Status;
use utoipa::ToSchema;

use super::effects::{
    AffectedSteps, ENTRIES_MAX, EffectLine, StepEffect, affected_steps, effect_lines,
};
use super::reasons::{Obstacle, Reason, Remedy};
use super::warnings::{NAMED_MAX, warnings};

/// What a repair, a rewind, a reset or the change of a step would do, or what one pass of a repair has done.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct RepairPreview {
    /// Sentences for people about side effects that run a second time.
    #[serde(default)]
    #[schema(required)]
    pub repeats: Vec<String>,
    /// The affected steps and events, also those of descendants. Those that can repeat a side effect come first. The steps of an
    /// instance that a repair starts over are only in `repeats`. At most 1,000.
    pub steps: Vec<AffectedSteps>,
    /// Sentences for people about harm that the request can do.
    pub warnings: Vec<String>,

    /// Except for a repair: why the server would refuse the request, and what to do instead.
    pub refusal: Option<String>,
    /// Except for a repair: instance ids of the handlers that have run for the instance, or for an affected descendant. At most 1,000.
    #[serde(default)]
    pub handlers: Vec<String>,
    /// For a reset or a drop: pass it on, so that the request fails if the instance has changed since this preview.
    #[serde(default)]
    #[schema(required)]
    pub revision: String,
    /// For a reset: number of the step before which it continues.
    pub step: Option<u32>,
    /// The cause of the refusal, for the dashboard's buttons.
    #[serde(skip)]
    pub obstacle: Option<Obstacle>,

    /// For a repair: pass it to each further pass.
    #[serde(default)]
    #[schema(required)]
    pub attempt: String,
    /// For a repair: the instances by what happens to them. The changes come first.
    #[serde(default)]
    #[schema(required)]
    pub groups: Vec<RepairGroup>,
    /// For a repair: number of the instances that the pass changes. A handler counts for its instance.
    #[serde(default)]
    #[schema(required)]
    pub changes: u32,
    /// For a repair: whether a handler must finish first. Repeat the request until this is false.
    #[serde(default)]
    #[schema(required)]
    pub is_waiting: bool,
    /// In the preview of a repair without groups, for an instance that has not ended: what it waits for, such as a fix. For people.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<String>,
}

/// Instances that a repair treats alike.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct RepairGroup {
    pub treatment: Treatment,
    /// For `needsPerson`: why, as a word for programs, such as `parentWentOn`. Later versions may add words.
    pub reason: Option<String>,
    /// For `needsPerson`: what the person does.
    #[serde(default)]
    pub remedy: Option<Remedy>,
    pub count: u32,
    /// For people: continues a sentence that begins with the count. The wording can change.
    pub text: String,
    /// At most 1,000.
    pub instance_ids: Vec<String>,
}

/// `continues`: as in a rewind, or a running parent waits for its children again. `startsOver`: it gets a new first turn.
/// `handlerRunsAgain`: its compensation is unfinished. `startsOverAfterUndoing`: only in a preview; its handler runs, and a later pass lets it
/// start over. `waits`: a handler runs. `continuesAfterChildren`: a later pass continues it with its children. `isUndone`: only
/// `startOver` repairs it. `staysWithChildren`: the failure of a child stays. `stays`: it was cancelled or terminated.
/// `needsPerson`: see `reason`.
#[derive(Clone, Copy, Debug, Deserialize, Serialize, ToSchema, PartialEq, Eq, PartialOrd, Ord)]
#[serde(rename_all = "camelCase")]
pub enum Treatment {
    HandlerRunsAgain,
    Continues,
    StartsOver,
    #[serde(rename = "startsOverAfterUndoing")]
    StartsOverAfterCompensation,
    Waits,
    ContinuesAfterChildren,
    IsUndone,
    StaysWithChildren,
    Stays,
    NeedsPerson,
}

impl Treatment {
    /// Whether a pass does this, and does not only report it.
    pub fn is_change(self) -> bool {
        self <= Treatment::StartsOver
    }

    fn of(decision: &MemberDecision, is_preview: bool) -> (Treatment, Option<Problem>) {
        use repair::Treatment as Chosen;
        let treatment = match decision.treatment {
            _ if decision.has_handler_first() && is_preview && decision.goes_on_later => {
                Treatment::StartsOverAfterCompensation
            }
            Chosen::FollowsChildren if decision.goes_on_later => Treatment::ContinuesAfterChildren,
            Chosen::Continues | Chosen::StartsOver if !is_preview && decision.goes_on_later => {
                Treatment::Waits
            }
            Chosen::Continues => Treatment::Continues,
            Chosen::StartsOver => Treatment::StartsOver,
            Chosen::HandlerRunsAgain => Treatment::HandlerRunsAgain,
            Chosen::Waits => Treatment::Waits,
            Chosen::IsUndone => Treatment::IsUndone,
            Chosen::FollowsChildren => Treatment::StaysWithChildren,
            Chosen::Stays => Treatment::Stays,
            Chosen::NeedsPerson(problem) => return (Treatment::NeedsPerson, Some(problem)),
        };
        (treatment, None)
    }

    /// Continues a sentence that begins with this count.
    #[rustfmt::skip]
    pub fn text(self, count: u32) -> &'static str {
        let [one, many] = match self {
            Self::Continues => ["continues", "continue"],
            Self::StartsOver => ["starts over", "start over"],
            Self::HandlerRunsAgain => ["runs its handler again", "run their handlers again"],
            Self::StartsOverAfterCompensation => ["starts over after its compensation", "start over after their compensation"],
            Self::Waits => ["waits for a handler or a parent", "wait for a handler or a parent"],
            Self::ContinuesAfterChildren => ["continues after its children", "continue after their children"],
            Self::IsUndone => ["was undone and can only start over", "were undone and can only start over"],
            Self::StaysWithChildren => ["stays failed because a child does", "stay failed because a child does"],
            Self::Stays => ["stays cancelled or terminated", "stay cancelled or terminated"],
            Self::NeedsPerson => ["needs a person", "need a person"],
        };
        if count == 1 { one } else { many }
    }
}

impl RepairPreview {
    /// The parts that all requests share. `root` is the orchestration that needs no mention, or empty.
    pub(super) fn of(root: &str, preview: &Preview, shifts_timers: bool) -> RepairPreview {
        let mut shown = RepairPreview {
            warnings: warnings(preview, shifts_timers),
            handlers: preview.hazards.handlers.iter().take(ENTRIES_MAX).cloned().collect(),
            ..Default::default()
        };
        shown.set_steps(affected_steps(root, &preview.steps));
        shown.repeats.splice(..0, start_overs(preview));
        shown
    }

    /// Describes the plan of a repair. With `is_preview`, also says what the later passes will do.
    pub(crate) fn of_plan(
        plan: &Preview,
        request: &FamilyRequest,
        is_preview: bool,
    ) -> RepairPreview {
        let mut members: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for decision in &plan.decisions {
            let (treatment, problem) = Treatment::of(decision, is_preview);
            let reason = problem.map(|it| Reason::of(it, decision.may_be_reset));
            members.entry((treatment, reason)).or_default().push(decision);
        }
        let groups = members.iter().map(|(&(treatment, reason), decisions)| {
            let (count, ids) =
                (decisions.len() as u32, decisions.iter().map(|it| it.instance.clone()));
            let explanation = reason.map(|it| format!(": {}", it.explain(decisions)));
            RepairGroup {
                treatment,
                reason: reason.map(|it| it.word.to_owned()),
                remedy: reason.map(|it| it.remedy),
                count,
                text: format!("{}{}", treatment.text(count), explanation.unwrap_or_default()),
                instance_ids: ids.take(ENTRIES_MAX).collect(),
            }
        });
        RepairPreview {
            attempt: format!("{:016x}", request.attempt),
            groups: groups.collect(),
            changes: plan.changes() as u32,
            is_waiting: plan.decisions.iter().any(MemberDecision::has_handler_first),
            ..RepairPreview::of("", plan, request.options.shifts_timers)
        }
    }

    /// Also sets `repeats`.
    pub(crate) fn set_steps(&mut self, steps: Vec<AffectedSteps>) {
        let repeats = effect_lines(&steps).into_iter().filter(|it| it.is_repeat);
        self.repeats = repeats.map(|it| it.text.trim_end_matches('.').to_owned()).collect();
        self.steps = steps;
    }

    /// Also sets `refusal`. `verb` is a word such as `rewound`.
    pub(super) fn set_obstacle(&mut self, obstacle: Option<Obstacle>, hub: &str, verb: &str) {
        self.refusal = obstacle.as_ref().map(|it| it.message(hub, verb));
        self.obstacle = obstacle;
    }

    /// Fails if the request is refused.
    pub fn check(&self) -> Result<(), Status> {
        self.refusal.clone().map_or(Ok(()), |it| Err(ErrorReason::RepairRefused.error(it)))
    }

    /// Returns the sentences about `repeats` and `steps`. Those about repeated side effects come first.
    pub fn lines(&self) -> Vec<EffectLine> {
        let mut lines = effect_lines(&self.steps);
        let mut others = Vec::from_iter(self.repeats.iter().map(|it| format!("{it}.")));
        others.retain(|text| lines.iter().all(|it| it.text != *text));
        let line = |text| EffectLine { is_repeat: true, effect: StepEffect::RunsAgain, text };
        lines.splice(..0, others.into_iter().map(line));
        lines
    }

    pub fn has(&self, treatment: Treatment) -> bool {
        self.groups.iter().any(|it| it.treatment == treatment)
    }

    /// Returns a text such as `12 continue, 1 needs a person`.
    pub fn summary(&self) -> String {
        let mut counts: BTreeMap<_, u32> = BTreeMap::new();
        for group in &self.groups {
            *counts.entry(group.treatment).or_default() += group.count;
        }
        let parts = counts.into_iter().map(|(it, count)| format!("{count} {}", it.text(count)));
        Vec::from_iter(parts).join(", ")
    }
}

/// The sentences about the instances and handlers that start over.
fn start_overs(plan: &Preview) -> Vec<String> {
    let starts_over = |it: &&MemberDecision| {
        it.treatment == repair::Treatment::StartsOver
            || (it.has_handler_first() && it.goes_on_later)
    };
    let mut texts = Vec::new();
    if let count @ 1.. = plan.decisions.iter().filter(starts_over).count() {
        let instances = if count == 1 { "instance" } else { "instances" };
        texts.push(format!(
            "all steps of {count} undone {instances} run again{}; the events that were seen do not arrive again, and only generated \
             keys are new, so for a key from the input, a service could answer with the receipt that was refunded",
            such_as(&plan.undone_steps)
        ));
    }
    if !plan.handler_steps.is_empty() {
        texts.push(format!(
            "handlers start from their beginning, so their steps that may have taken effect run again{}",
            such_as(&plan.handler_steps)
        ));
    }
    texts
}

/// Returns a text such as `, such as hold (70 times)`.
fn such_as(steps: &[StepGroup]) -> String {
    let name = |it: &StepGroup| match it.count {
        1 => it.name.clone(),
        count => format!("{} ({count} times)", it.name),
    };
    let names: Vec<_> = steps.iter().take(NAMED_MAX).map(name).collect();
    if names.is_empty() { String::new() } else { format!(", such as {}", names.join(", ")) }
}
