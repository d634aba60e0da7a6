//! The preview and the result of the repair of a family: "12 continue, 70 start over after their compensation, 1 needs a person".

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::advice::names;
use super::effects::{EffectLine, effect_lines};
use super::reasons::{Reason, Remedy};
use super::view::{AffectedSteps, affected_steps};
use crate::engine::repair::{
    self, FamilyPlan, FamilyRequest, MemberDecision, Problem, StepEffect, StepGroup,
};

/// Maximum number of instance ids in a group.
const IDS_MAX: usize = 1000;

/// Maximum number of names of steps in a sentence.
const NAMES_MAX: usize = 5;

/// What the repair of an orchestration and its descendants would do, or what one pass has done.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RepairReport {
    /// Pass it to each further pass of this repair.
    pub(crate) attempt: String,
    /// Sentences for people about side effects that run a second time.
    pub(crate) repeats: Vec<String>,
    /// The instances by what happens to them. The changes come first.
    pub(crate) groups: Vec<RepairGroup>,
    /// The steps that run again, the events that arrive or do not, and the overdue timers. Those of an instance that starts over are
    /// in `repeats`. At most 1,000.
    #[serde(default)]
    #[schema(required)]
    pub(crate) steps: Vec<AffectedSteps>,
    /// Further sentences for people.
    pub(crate) warnings: Vec<String>,
    /// Number of the instances that the pass changes. A handler counts for its instance.
    pub(crate) changes: u32,
    /// Whether a handler must finish first. Repeat the request until this is false.
    pub(crate) is_waiting: bool,
    /// Only in a preview without groups, for an instance that has not ended: what it waits for, such as a fix. For people.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) waits_for: Option<String>,
}

/// Instances that a repair treats alike.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RepairGroup {
    pub(crate) treatment: Treatment,
    /// For `needsPerson`: why, as a word for programs, such as `parentWentOn`. Later versions may add words.
    pub(crate) reason: Option<String>,
    /// For `needsPerson`: what the person does.
    #[serde(default)]
    pub(crate) remedy: Option<Remedy>,
    pub(crate) count: u32,
    /// For people: continues a sentence that begins with the count. The wording can change.
    pub(crate) text: String,
    /// At most 1,000.
    pub(crate) instance_ids: Vec<String>,
}

/// `continues`: as in a rewind, or a running parent waits for its children again. `startsOver`: it gets a new first turn.
/// `handlerRunsAgain`: its compensation is unfinished. `startsOverAfterUndoing`: only in a preview; its handler runs, and a later pass lets it
/// start over. `waits`: a handler runs. `continuesAfterChildren`: a later pass continues it with its children. `isUndone`: only
/// `startOver` repairs it. `staysWithChildren`: the failure of a child stays. `stays`: it was cancelled or terminated.
/// `needsPerson`: see `reason`.
#[derive(Clone, Copy, Debug, Deserialize, Serialize, ToSchema, PartialEq, Eq, PartialOrd, Ord)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Treatment {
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
    pub(crate) fn is_change(self) -> bool {
        self <= Treatment::StartsOver
    }

    fn of(decision: &MemberDecision, is_preview: bool) -> (Treatment, Option<Problem>) {
        use repair::Treatment as Chosen;
        let treatment = match decision.treatment {
            Chosen::HandlerRunsAgain | Chosen::Waits if is_preview && decision.goes_on_later => {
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
    pub(crate) fn text(self, count: u32) -> &'static str {
        let [one, many] = match self {
            Treatment::Continues => ["continues", "continue"],
            Treatment::StartsOver => ["starts over", "start over"],
            Treatment::HandlerRunsAgain => ["runs its handler again", "run their handlers again"],
            Treatment::StartsOverAfterCompensation => {
                ["starts over after its compensation", "start over after their compensation"]
            }
            Treatment::Waits => {
                ["waits for a handler or a parent", "wait for a handler or a parent"]
            }
            Treatment::ContinuesAfterChildren => {
                ["continues after its children", "continue after their children"]
            }
            Treatment::IsUndone => {
                ["was undone and can only start over", "were undone and can only start over"]
            }
            Treatment::StaysWithChildren => {
                ["stays failed because a child does", "stay failed because a child does"]
            }
            Treatment::Stays => ["stays cancelled or terminated", "stay cancelled or terminated"],
            Treatment::NeedsPerson => ["needs a person", "need a person"],
        };
        if count == 1 { one } else { many }
    }
}

impl RepairReport {
    /// Also says what the later passes will do.
    pub(crate) fn preview(plan: &FamilyPlan, request: &FamilyRequest) -> RepairReport {
        RepairReport::new(plan, request, true)
    }

    pub(crate) fn of_pass(plan: &FamilyPlan, request: &FamilyRequest) -> RepairReport {
        RepairReport::new(plan, request, false)
    }

    fn new(plan: &FamilyPlan, request: &FamilyRequest, is_preview: bool) -> RepairReport {
        let mut members: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for decision in &plan.decisions {
            let (treatment, problem) = Treatment::of(decision, is_preview);
            let reason = problem.map(|it| Reason::of(it, decision.may_be_reset));
            members.entry((treatment, reason)).or_default().push(decision);
        }
        let group = |((treatment, reason), decisions): (
            (Treatment, Option<Reason>),
            Vec<&MemberDecision>,
        )| {
            let count = decisions.len() as u32;
            let explanation =
                reason.map(|it| format!(": {}", it.explain(&decisions))).unwrap_or_default();
            RepairGroup {
                treatment,
                reason: reason.map(|it| it.word.to_owned()),
                remedy: reason.map(|it| it.remedy),
                count,
                text: format!("{}{explanation}", treatment.text(count)),
                instance_ids: decisions
                    .iter()
                    .take(IDS_MAX)
                    .map(|it| it.instance.clone())
                    .collect(),
            }
        };
        let steps = affected_steps("", plan.steps.clone());
        let is_waiting = plan.decisions.iter().any(|it| {
            matches!(it.treatment, repair::Treatment::HandlerRunsAgain | repair::Treatment::Waits)
        });
        RepairReport {
            waits_for: None,
            attempt: format!("{:016x}", request.attempt),
            repeats: repeats(plan, &steps),
            steps,
            groups: members.into_iter().map(group).collect(),
            warnings: warnings(plan, request),
            changes: plan.changes() as u32,
            is_waiting,
        }
    }

    /// Returns a sentence for each kind of effect in `steps`, without those that `repeats` has.
    pub(crate) fn notes(&self) -> impl Iterator<Item = String> {
        effect_lines(&self.steps).into_iter().filter(|it| !it.is_repeat).map(|it| it.text)
    }

    pub(crate) fn has(&self, treatment: Treatment) -> bool {
        self.groups.iter().any(|it| it.treatment == treatment)
    }

    /// Returns a text such as `12 continue, 1 needs a person`.
    pub(crate) fn summary(&self) -> String {
        let mut counts: BTreeMap<_, u32> = BTreeMap::new();
        for group in &self.groups {
            *counts.entry(group.treatment).or_default() += group.count;
        }
        let parts = counts.into_iter().map(|(it, count)| format!("{count} {}", it.text(count)));
        Vec::from_iter(parts).join(", ")
    }
}

fn repeats(plan: &FamilyPlan, steps: &[AffectedSteps]) -> Vec<String> {
    let starts_over = |it: &&MemberDecision| match it.treatment {
        repair::Treatment::HandlerRunsAgain | repair::Treatment::Waits => it.goes_on_later,
        treatment => treatment == repair::Treatment::StartsOver,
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
    let lines = effect_lines(steps).into_iter();
    texts.extend(
        lines
            .filter(|it| it.is_repeat)
            .map(|EffectLine { text, .. }| text.trim_end_matches('.').to_owned()),
    );
    texts
}

/// Returns a text such as `, such as hold (70 times)`.
fn such_as(steps: &[StepGroup]) -> String {
    let name = |it: &StepGroup| match it.count {
        1 => it.name.clone(),
        count => format!("{} ({count} times)", it.name),
    };
    let names: Vec<_> = steps.iter().take(NAMES_MAX).map(name).collect();
    if names.is_empty() { String::new() } else { format!(", such as {}", names.join(", ")) }
}

fn warnings(plan: &FamilyPlan, request: &FamilyRequest) -> Vec<String> {
    let count =
        |effect| plan.steps.iter().filter(|it| it.effect() == effect).map(|it| it.count).sum();
    let timer_advice = match request.options.shifts_timers {
        true => "",
        false => "; --shift-timers gives new time",
    };
    let lines: [(u32, [&str; 2], &str); 3] = [
        (
            plan.parents_with_failure,
            [
                "parent keeps the failure of a child, and may fail again",
                "parents keep the failure of a child, and may fail again",
            ],
            "",
        ),
        (
            count(StepEffect::StaysFailed),
            ["failed step does not run again", "failed steps do not run again"],
            ", because the orchestrator has ended with an error of its own; --repeat-failed changes that, also for a step that the code has given up",
        ),
        (
            count(StepEffect::FiresAtOnce),
            ["timer is overdue, and fires at once", "timers are overdue, and fire at once"],
            timer_advice,
        ),
    ];
    let mut texts: Vec<_> = (lines.into_iter().filter(|(count, ..)| *count > 0))
        .map(|(count, words, rest)| format!("{count} {}{rest}", words[usize::from(count > 1)]))
        .collect();
    if let Some(parents) = first_and_count(plan.waiting_parents.iter()) {
        texts.push(format!(
            "the code of {parents} gets a child's failure as soon as that compensation has completed; it may retry the child, or \
             fail and be compensated itself, and the child then does not start over"
        ));
    }
    if let Some(instances) = first_and_count(plan.without_steps.iter()) {
        texts.push(format!(
            "no step of {instances} runs again, only the orchestrator, so this helps only if its code was fixed or a limit was \
             raised; if a step has returned a wrong result, that step must run again"
        ));
    }
    if !plan.handled_failures.is_empty() {
        texts.push(format!(
            "the failure of {} stays, because the code has begun further steps since",
            names(&plan.handled_failures)
        ));
    }
    if !plan.arrivals.is_empty() {
        texts.push(format!(
            "beside the steps that run again, the code gets {}; if it then begins something, ends, or answers an event with a \
             custom status, they get their failures instead, but if it gives them up silently, they still run",
            names(&plan.arrivals)
        ));
    }
    if plan.is_truncated {
        texts.push(
            "the family is too large or too deep for one repair; repair its lower parents one by one"
                .to_owned(),
        );
    }
    texts
}

/// Returns a text such as `order-7 and 2 more`.
fn first_and_count<'a>(mut ids: impl ExactSizeIterator<Item = &'a String>) -> Option<String> {
    let first = ids.next()?;
    Some(if ids.len() == 0 { first.clone() } else { format!("{first} and {} more", ids.len()) })
}
