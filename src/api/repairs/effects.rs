//! The steps in a preview, and the words for what happens to them.
//!
//! The reset of a run repeats 112 payments among steps with 13 other names. A person must see the payments first, so there is one
//! line for each kind of effect.

use std::collections::BTreeMap;

use durahub_engine::repair::{self, StepGroup};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::model::StepKind;

/// Maximum number of entries in a list of a preview.
pub(super) const ENTRIES_MAX: usize = 1000;

/// Maximum number of names in a line.
const NAMES_MAX: usize = 8;

/// Steps with the same name, on which a repair has the same effect.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct AffectedSteps {
    pub effect: StepEffect,
    pub kind: StepKind,
    pub name: String,
    pub count: u32,
    /// The orchestration that has the first of these steps.
    pub instance_id: String,
    /// Number of that step.
    pub step: u32,
    /// Explanation for people. The wording can change.
    pub text: String,
    /// The beginning of `text`, which names the steps. The wording can change.
    #[serde(default)]
    pub label: String,
}

/// `runsAgain`: a completed step runs again if the orchestrator reaches it. `startsAgain`: a purged or terminated child
/// starts from its beginning. `sentAgain`: the step has no result. `repeatsUnknown`: the step has failed, but may have taken effect.
/// `repeats`: the step has failed. `forgotten`: the step leaves the history without having completed. `arrivesAgain`: an external
/// event. `arrives`: an event that no code has seen. `releasesLocks`: a lock. `dropped`: an external event does not arrive again.
/// `firesAtOnce`: a timer is overdue. `staysFailed`: only the option `repeatFailed` repeats this step.
#[derive(Clone, Copy, Debug, Deserialize, Serialize, ToSchema, PartialEq, Eq, PartialOrd, Ord)]
#[serde(rename_all = "camelCase")]
pub enum StepEffect {
    RunsAgain,
    StartsAgain,
    SentAgain,
    RepeatsUnknown,
    Repeats,
    Forgotten,
    ArrivesAgain,
    Arrives,
    ReleasesLocks,
    Dropped,
    FiresAtOnce,
    StaysFailed,
}

impl StepEffect {
    fn of(stored: repair::StepEffect) -> StepEffect {
        use repair::StepEffect as Stored;
        match stored {
            Stored::RunsAgain => Self::RunsAgain,
            Stored::StartsAgain => Self::StartsAgain,
            Stored::SentAgain => Self::SentAgain,
            Stored::RepeatsUnknown => Self::RepeatsUnknown,
            Stored::Repeats | Stored::BeginsNextAttempt => Self::Repeats,
            Stored::Forgotten => Self::Forgotten,
            Stored::ArrivesAgain => Self::ArrivesAgain,
            Stored::Arrives => Self::Arrives,
            Stored::ReleasesLocks => Self::ReleasesLocks,
            Stored::Dropped => Self::Dropped,
            Stored::FiresAtOnce => Self::FiresAtOnce,
            Stored::StaysFailed => Self::StaysFailed,
        }
    }

    /// The words after the name of one step, and those after the number of several steps.
    #[rustfmt::skip]
    fn words(self, only_waits: bool) -> [&'static str; 2] {
        match self {
            Self::RunsAgain if only_waits => ["begins again if the orchestrator reaches it",
                "timers or locks begin again if the orchestrator reaches them"],
            Self::Forgotten if only_waits => ["is forgotten", "timers or locks are forgotten"],
            Self::SentAgain if only_waits => ["is requested again", "locks are requested again"],
            Self::RunsAgain => ["has completed, and runs again if the orchestrator reaches it. Its first attempt stays in effect",
                "steps have completed, and run again if the orchestrator reaches them. Their first attempts stay in effect"],
            Self::StartsAgain => ["was purged or terminated, and starts from its beginning",
                "children were purged or terminated, and start from their beginning"],
            Self::SentAgain => ["has no result, and is sent again, although it may have run",
                "steps have no result, and are sent again, although they may have run"],
            Self::RepeatsUnknown => ["has failed, and runs again, although an attempt may have taken effect",
                "steps have failed, and run again, although an attempt may have taken effect"],
            Self::Repeats => ["has failed, and runs again", "steps have failed, and run again"],
            Self::Forgotten => ["has not completed, and is forgotten, although it may have run",
                "steps have not completed, and are forgotten, although they may have run"],
            Self::ArrivesAgain => ["arrives again", "events arrive again"],
            Self::Arrives => ["was kept, and arrives now", "events were kept, and arrive now"],
            Self::ReleasesLocks => ["is released", "locks are released"],
            Self::Dropped => ["is dropped, and does not arrive again", "events are dropped, and do not arrive again"],
            Self::FiresAtOnce => ["is overdue, and fires at once", "timers are overdue, and fire at once"],
            Self::StaysFailed => ["has failed, and keeps its failure", "steps have failed, and keep their failures"],
        }
    }
}

/// Whether a step of this kind has no side effect.
pub(super) fn only_waits(kind: StepKind) -> bool {
    matches!(kind, StepKind::Timer | StepKind::Lock)
}

/// Describes the steps of a preview. `root` is the orchestration that needs no mention, or empty.
pub(crate) fn affected_steps(root: &str, groups: &[StepGroup]) -> Vec<AffectedSteps> {
    let describe = |group: &StepGroup| {
        let StepGroup { name, number: step, instance: instance_id, count, .. } = group.clone();
        let (effect, kind) = (StepEffect::of(group.effect()), group.kind().into());
        let words = match group.effect() {
            repair::StepEffect::BeginsNextAttempt => "has failed, and its retry policy goes on",
            _ => effect.words(only_waits(kind))[0],
        };
        let label = match group.further_instances + 1 {
            1 if instance_id == root => step_name(group),
            1 => format!("{} of {instance_id}", step_name(group)),
            all => format!("{name} (in {all} instances, such as step {step} of {instance_id})"),
        };
        let text = format!("{label} {words}.");
        AffectedSteps { effect, kind, name, count, instance_id, step, text, label }
    };
    let mut groups = Vec::from_iter(groups);
    groups.sort_by_key(|it| StepEffect::of(it.effect()));
    groups.into_iter().take(ENTRIES_MAX).map(describe).collect()
}

/// A sentence about all steps with one effect.
pub struct EffectLine {
    /// Whether a side effect may run a second time.
    pub is_repeat: bool,
    pub effect: StepEffect,
    pub text: String,
}

/// Returns the lines. Those about repeated side effects come first, and in each the most frequent names.
pub(super) fn effect_lines(steps: &[AffectedSteps]) -> Vec<EffectLine> {
    let mut kinds: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for it in steps {
        let is_repeat = !only_waits(it.kind) && it.effect <= StepEffect::RepeatsUnknown;
        kinds.entry((!is_repeat, it.effect, only_waits(it.kind))).or_default().push(it);
    }
    let lines = kinds.into_iter().map(|((is_note, effect, only_waits), mut steps)| {
        steps.sort_by_key(|it| std::cmp::Reverse(it.count));
        let names = first_of(steps.iter().map(|it| it.label.clone()), NAMES_MAX);
        let text = match steps.iter().map(|it| it.count).sum::<u32>() {
            1 => steps[0].text.clone(),
            count => format!("{count} {}: {names}.", effect.words(only_waits)[1]),
        };
        EffectLine { is_repeat: !is_note, effect, text }
    });
    lines.collect()
}

/// Returns a text such as `a, b and more`.
pub(super) fn first_of(texts: impl ExactSizeIterator<Item = String>, count: usize) -> String {
    let rest = if texts.len() > count { " and more" } else { "" };
    Vec::from_iter(texts.take(count)).join(", ") + rest
}

/// Returns a text such as `pay (step 3)`, or `ship (2 times, from step 4)`.
pub(super) fn step_name(group: &StepGroup) -> String {
    match (group.kind(), group.count) {
        (repair::StepKind::Timer, 1) => format!("the timer of step {}", group.number),
        (repair::StepKind::Timer, count) => format!("{count} timers from step {} on", group.number),
        (_, 1) => format!("{} (step {})", group.name, group.number),
        (_, count) => format!("{} ({count} times, from step {})", group.name, group.number),
    }
}
