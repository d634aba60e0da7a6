//! Chooses the steps of a timeline: the user's filter, the groups of a fan-out, and the place at which a long timeline begins.

use std::collections::HashMap;

use durahub_api::model::{InstanceStatus, JoinedStep, Step, StepKind, StepState};
use maud::{Markup, html};

use crate::dashboard::page::Page;
use crate::dashboard::parts::tab;

/// More steps with the same name in one turn share a row.
const UNGROUPED_MAX: usize = 20;

/// This many entries fit on a screen.
const SCREEN_ENTRIES: usize = 14;
/// Number of entries above the one that matters.
const CONTEXT_ENTRIES: usize = 3;

/// One step, or all steps of a group.
pub(super) type Entry<'a> = Vec<&'a JoinedStep<'a>>;

pub(super) fn has_filter(page: &Page) -> bool {
    page.query.has("find") || page.query.has("only")
}

pub(super) fn matches_filter(page: &Page, step: &JoinedStep<'_>) -> bool {
    let has_state = match page.query.get("only") {
        "failed" => step.last_failure().is_some() || step.is_retried(),
        "open" => matches!(step.whole.state, StepState::Open | StepState::Queued),
        _ => true,
    };
    let has_name =
        |text: &str| step.whole.name.to_lowercase().contains(&text.trim().to_lowercase());
    has_state && page.query.optional("find").is_none_or(has_name)
}

pub(super) fn filter_controls(page: &Page) -> Markup {
    // The positions in `open` mean nothing with another filter.
    let here = page.here().with("open", "");
    html! {
        div #step-filter .line {
            div.switch {
                @for (label, only) in [("All", ""), ("Failed", "failed"), ("Open", "open")] {
                    (tab(&here.clone().with("only", only), label, page.query.get("only") == only))
                }
            }
            form.line data-keep {
                @for key in ["id", "execution", "only"] {
                    @if let Some(value) = page.query.optional(key) { input type="hidden" name=(key) value=(value); }
                }
                input type="search" name="find" value=(page.query.get("find")) aria-label="Part of a step's name" placeholder="Part of a step's name";
                button { "Find" }
            }
        }
    }
}

/// Returns the entries in the order of their first steps.
pub(super) fn group<'a>(steps: &'a [JoinedStep<'a>]) -> Vec<Entry<'a>> {
    let mut groups: HashMap<_, Vec<_>> = HashMap::new();
    for step in steps {
        groups.entry((step.whole.turn, step.whole.kind, &step.whole.name)).or_default().push(step);
    }
    let (mut entries, small): (Vec<_>, Vec<_>) =
        groups.into_values().partition(|group| group.len() > UNGROUPED_MAX);
    entries.extend(small.into_iter().flatten().map(|step| vec![step]));
    entries.sort_unstable_by_key(|entry| entry[0].parts[0].number);
    entries
}

/// Returns the first entry that a timeline shows at first, so that the failure or the open work is on the screen.
pub(super) fn first_shown(
    entries: &[Entry<'_>],
    status: InstanceStatus,
    failed_step: Option<usize>,
) -> usize {
    let matters = |step: &Step| match status {
        InstanceStatus::Completed => true,
        InstanceStatus::Failed => Some(step.number) == failed_step,
        // The timer of a timeout, or a lock, can stay open during all later steps.
        _ => {
            step.state == StepState::Open && !matches!(step.kind, StepKind::Timer | StepKind::Lock)
        }
    };
    let focus = entries.iter().position(|entry| entry.iter().any(|it| matters(&it.whole)));
    match focus.unwrap_or(entries.len()) {
        ..SCREEN_ENTRIES => 0,
        focus => (focus - CONTEXT_ENTRIES).min(entries.len() - SCREEN_ENTRIES),
    }
}
