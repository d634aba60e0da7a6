//! The form "Repair". It shows the plan for a family as a short table, with a link behind each number.
//!
//! While handlers must finish first, the answer to the form is the form again, and the script sends it once more.

use maud::{Markup, html};
use tonic::Status;

use super::fields::optional;
use super::{Form, repair};
use crate::api::actions::FamilyOptions;
use crate::api::model::{Action, HubView, RepairGroup, RepairReport, Treatment};
use crate::http::dashboard::page::Page;
use crate::http::dashboard::parts::text::{name, number, sentence, shorten};
use crate::http::dashboard::parts::{form_button, instance_link, symbol, warnings};
use crate::http::parameters::Parameters;

pub(super) fn options_in(values: &Parameters) -> FamilyOptions {
    let text = |name| values.optional(name).map(str::to_owned);
    FamilyOptions {
        start_over: values.has("start-over"),
        repeat_failed: values.has("repeat-failed"),
        shift_timers: values.has("shift-timers"),
        reason: text("payload"),
        attempt: text("attempt"),
    }
}

pub(super) async fn form(
    page: &Page,
    hub: &HubView,
    id: &str,
    values: &Parameters,
) -> Result<Form, Status> {
    let report = Box::pin(hub.plan_repair(id, &options_in(values))).await?;
    let is_under_way = values.has("waiting");
    let has_work = report.changes > 0 || report.is_waiting;
    let body = html! {
        input type="hidden" name="attempt" value=(report.attempt);
        @if is_under_way {
            p.lead role="status" data-repeat { "The repair waits for handlers, and then goes on. If you close it, repair once more later." }
            p { (sentence(&report.summary())) }
            input type="hidden" name="payload" value=(values.get("payload"));
        } @else if report.groups.is_empty() {
            p { "Neither the instance nor a child that it awaits needs a repair." }
            @if let Some(text) = &report.waits_for { p { (shorten(text, repair::LINE_LENGTH)) } }
        } @else {
            (repeats(&report))
            p { (Action::Repair.effect("this instance and its descendants")) }
            (plan(page, values, &report))
            @if has_work { (optional(values, "payload", "Reason", "none")) }
        }
    };
    let submit = if is_under_way { Some("Go on") } else { has_work.then_some("Repair") };
    Ok(Form {
        title: format!("Repair {}", name(id)),
        body,
        submit: submit.map(str::to_owned),
        is_destructive: !report.repeats.is_empty() && !is_under_way,
    })
}

pub(super) fn repeats(report: &RepairReport) -> Markup {
    html! { @for text in &report.repeats { (repair::repeat(&sentence(text))) } }
}

/// The table, the warnings, and the options that would change them. Each option opens a new preview.
pub(super) fn plan(page: &Page, values: &Parameters, report: &RepairReport) -> Markup {
    let texts = || report.warnings.iter().chain(report.groups.iter().map(|it| &it.text));
    let names_option = |name: &str| texts().any(|it| it.contains(&format!("--{name}")));
    let can_start_over = report.has(Treatment::IsUndone) || report.has(Treatment::HandlerRunsAgain);
    let offers = [
        ("start-over", can_start_over, "Let undone instances start over…"),
        ("repeat-failed", names_option("repeat-failed"), "Repeat the failed steps…"),
        ("shift-timers", names_option("shift-timers"), "Move the timers…"),
    ];
    let offers = offers.into_iter().filter(|(field, helps, _)| *helps && !values.has(field));
    let offers: Vec<_> = offers.collect();
    html! {
        (table(page, report))
        @for note in report.notes() { p { (note) } }
        (warnings(&report.warnings))
        @if !offers.is_empty() {
            p.actions { @for (field, _, label) in offers { (form_button(&page.here().with(field, "yes"), label)) } }
        }
    }
}

fn table(page: &Page, report: &RepairReport) -> Markup {
    html! {
        table.plan aria-label="What the repair does" {
            tbody { @for group in &report.groups { (rows(page, group)) } }
        }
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
