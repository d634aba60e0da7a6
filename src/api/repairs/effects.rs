//! Shortens the steps of a preview to one line for each kind of effect.
//!
//! The reset of a run repeats 112 payments among steps with 13 other names. A person must see the payments first.

use std::collections::BTreeMap;

use super::view::{AffectedSteps, StepEffect};
use crate::api::model::StepKind;

/// Maximum number of names in a line.
const NAMES_MAX: usize = 8;

pub(crate) struct EffectLine {
    /// Whether a side effect may run a second time.
    pub(crate) is_repeat: bool,
    pub(crate) effect: StepEffect,
    pub(crate) text: String,
}

/// Returns the lines. Those about repeated side effects come first.
pub(crate) fn effect_lines(steps: &[AffectedSteps]) -> Vec<EffectLine> {
    let mut kinds: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for it in steps {
        let only_waits = matches!(it.kind, StepKind::Timer | StepKind::Lock);
        let is_repeat = !only_waits
            && matches!(
                it.effect,
                StepEffect::RunsAgain
                    | StepEffect::StartsAgain
                    | StepEffect::SentAgain
                    | StepEffect::RepeatsUnknown
            );
        kinds.entry((!is_repeat, it.effect, only_waits)).or_default().push(it);
    }
    let lines = kinds.into_iter().map(|((is_note, effect, only_waits), steps)| {
        let count: u32 = steps.iter().map(|it| it.count).sum();
        let text = match steps[..] {
            [only] if count == 1 => only.text.clone(),
            _ => format!("{count} {}: {}.", plural(effect, only_waits), names(steps)),
        };
        EffectLine { is_repeat: !is_note, effect, text }
    });
    lines.collect()
}

fn plural(effect: StepEffect, only_waits: bool) -> &'static str {
    match effect {
        StepEffect::RunsAgain if only_waits => {
            "timers or locks begin again if the orchestrator reaches them"
        }
        StepEffect::Forgotten if only_waits => "timers or locks are forgotten",
        StepEffect::SentAgain if only_waits => "locks are requested again",
        StepEffect::RunsAgain => {
            "steps have completed, and run again if the orchestrator reaches them. Their first attempts stay in effect"
        }
        StepEffect::StartsAgain => {
            "children were purged or terminated, and start from their beginning"
        }
        StepEffect::SentAgain => {
            "steps have no result, and are sent again, although they may have run"
        }
        StepEffect::RepeatsUnknown => {
            "steps have failed, and run again, although an attempt may have taken effect"
        }
        StepEffect::Arrives => "events were kept, and arrive now",
        StepEffect::Repeats => "steps have failed, and run again",
        StepEffect::Forgotten => {
            "steps have not completed, and are forgotten, although they may have run"
        }
        StepEffect::ArrivesAgain => "events arrive again",
        StepEffect::ReleasesLocks => "locks are released",
        StepEffect::Dropped => "events are dropped, and do not arrive again",
        StepEffect::FiresAtOnce => "timers are overdue, and fire at once",
        StepEffect::StaysFailed => "steps have failed, and keep their failures",
    }
}

/// The most frequent names come first.
fn names(mut steps: Vec<&AffectedSteps>) -> String {
    steps.sort_by_key(|it| std::cmp::Reverse(it.count));
    let named: Vec<_> = steps.iter().take(NAMES_MAX).map(|it| it.label()).collect();
    named.join(", ") + if steps.len() > NAMES_MAX { " and more" } else { "" }
}
