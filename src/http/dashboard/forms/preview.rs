//! Shows a preview in a form: the repeated side effects, the plan for a family, the other effects, and the options that change them.

use durahub_api::model::{Action, RepairGroup, RepairPreview, StepEffect, Treatment};
use maud::{Markup, html};

use crate::dashboard::page::Page;
use crate::dashboard::parts::text::{number, shorten};
use crate::dashboard::parts::{form_button, instance_link, symbol, warnings};
use crate::parameters::Parameters;

/// Maximum length of a line in a preview.
const LINE_LENGTH: usize = 800;

/// Maximum number of events that a form offers to drop.
const OFFERS_MAX: usize = 5;

/// A sentence about a side effect that runs a second time.
pub(super) fn repeat(text: &str) -> Markup {
    html! { p.harm { b { "Runs again: " } (shorten(text, LINE_LENGTH)) } }
}

/// The lines about repeated side effects. A form begins with them.
pub(super) fn repeats(preview: &RepairPreview) -> Markup {
    html! { @for line in preview.lines().iter().filter(|it| it.is_repeat) { (repeat(&line.text)) } }
}

/// The rest of a preview.
pub(super) fn effects(page: &Page, preview: &RepairPreview) -> Markup {
    let class = |effect| match effect {
        StepEffect::FiresAtOnce => "warning",
        StepEffect::Repeats | StepEffect::StaysFailed => "failed",
        _ => "unneeded",
    };
    let lines: Vec<_> = preview.lines().into_iter().filter(|it| !it.is_repeat).collect();
    html! {
        @if !preview.groups.is_empty() {
            table.plan aria-label="What the repair does" {
                tbody { @for group in &preview.groups { (rows(page, group)) } }
            }
        } @else if preview.steps.is_empty() {
            p.muted { "No step runs again." }
        }
        @if !lines.is_empty() {
            ul.affected aria-label="Affected steps" {
                @for it in lines { li { (symbol(class(it.effect))) (shorten(&it.text, LINE_LENGTH)) } }
            }
        }
        @if let Some(text) = &preview.waits_for { p { (shorten(text, LINE_LENGTH)) } }
        (warnings(&preview.warnings))
    }
}

/// Offers the options that would change a preview. Each option opens a new one, so the user always sees what will happen.
pub(super) fn offers(
    page: &Page,
    action: Action,
    values: &Parameters,
    preview: &RepairPreview,
) -> Markup {
    let has = |effect| preview.steps.iter().any(|it| it.effect == effect);
    let is_advised = |option| preview.groups.iter().any(|it| it.text.contains(option));
    let has_compensation =
        preview.has(Treatment::IsUndone) || preview.has(Treatment::HandlerRunsAgain);
    let switches = [
        (
            "start-over",
            has_compensation || is_advised("--start-over"),
            "Let undone instances start over",
        ),
        ("repeat-failed", has(StepEffect::StaysFailed), "Repeat the failed steps"),
        (
            "shift-timers",
            has(StepEffect::FiresAtOnce) || is_advised("--shift-timers"),
            "Move the timers",
        ),
    ];
    let switches = switches.into_iter().filter(|(field, helps, _)| *helps && !values.has(field));
    let mut offers =
        Vec::from_iter(switches.map(|(field, _, label)| (field, "yes", label.to_owned())));
    let events = preview.steps.iter().filter(|it| {
        action == Action::Reset
            && matches!(it.effect, StepEffect::ArrivesAgain | StepEffect::Arrives)
    });
    for event in events.take(OFFERS_MAX) {
        offers.push(("drop-event", &event.name, format!("Drop {}", shorten(&event.name, 24))));
    }
    let form = |field, value| {
        page.here().with_all(field, Vec::from_iter(page.query.all(field).chain([value])))
    };
    html! {
        @if !offers.is_empty() {
            p.actions { @for (field, value, label) in &offers { (form_button(&form(field, value), &format!("{label}…"))) } }
        }
        @if values.has("shift-timers") { p { "The open timers move by the time since the end of the instance. A reset also gives expired ones new time." } }
    }
}

/// The number of a group leads to its one instance, or opens the list of its instances.
fn rows(page: &Page, group: &RepairGroup) -> Markup {
    let key = format!("{:?}{}", group.treatment, group.reason.as_deref().unwrap_or_default());
    let is_open = page.query.get("group") == key;
    let state = match group.treatment {
        Treatment::NeedsPerson => "warning",
        Treatment::Stays => "terminated",
        Treatment::IsUndone | Treatment::StaysWithChildren => "failed",
        Treatment::Waits | Treatment::ContinuesAfterChildren => "pending",
        _ => "running",
    };
    html! {
        tr {
            td.number {
                @if let [only] = &group.instance_ids[..] {
                    a href=(page.links.instance(only)) title=(only) { "1" }
                } @else {
                    a href=(page.here().with("group", if is_open { "" } else { &key })) data-dialog aria-expanded=(is_open) { (number(group.count)) }
                }
            }
            td { (symbol(state)) (group.text) }
        }
        @if is_open {
            tr {
                td colspan="2" {
                    ul.examples { @for id in &group.instance_ids { li { (instance_link(&page.links, id)) } } }
                    @if group.instance_ids.len() < group.count as usize { p.muted { "and more" } }
                }
            }
        }
    }
}
