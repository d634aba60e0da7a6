//! The form that creates a job. It begins with a dry run, so that the user sees the targets before anything changes.

use durahub_api::model::{Action, DEFAULT_RATE, HubView, InstanceStatus, JobRequest, Time};
use maud::html;
use tonic::Status;

use super::action::{handler_choice, options};
use super::fields::optional;
use super::{Form, preview, repair};
use crate::dashboard::page::Page;
use crate::dashboard::parts::text::{count, instances, name, number, shorten};
use crate::dashboard::parts::{instance_link, status_badge, symbol, table, warnings};
use crate::parameters::Parameters;

pub(super) async fn form(
    page: &Page,
    hub: &HubView,
    request: &JobRequest,
    values: &mut Parameters,
) -> Result<Form, Status> {
    let action = request.action;
    let step = values.optional("to").map(str::to_owned);
    if action == Action::Reset && step.is_none() && !request.to_end {
        return Ok(repair::ask_for_step(
            page,
            "Reset instances".to_owned(),
            values,
            "Name of the activity",
            &[],
        ));
    }
    let as_of = Time::parse(values.get("as-of"));
    let found = hub.dry_run(&JobRequest { as_of, step: step.clone(), ..request.clone() }).await?;
    let at_least = if found.is_exact { "" } else { "at least " };
    let targets = format!("{at_least}{}", instances(found.affected));
    let may_change = found.affected > 0 || !found.is_exact;
    let drops_work = |status: InstanceStatus| found.with_work_to_drop.contains(&status);
    let shown = found.preview();
    let body = html! {
        (preview::repeats(&shown))
        @if action == Action::Restart && may_change { (preview::repeat("Each restart repeats all steps, also those that have completed.")) }
        p.muted {
            "This is a dry run, and nothing has changed yet. "
            @if request.q.is_empty() { "No filter is set." } @else { "Filter: " code { (shorten(&request.q, 200)) } }
        }
        (warnings(&found.notes))
        p.lead {
            @if !may_change { "No matching instance allows this action." }
            @else if request.to_end { (repair::TO_END.replace("{}", &targets)) }
            @else { (action.effect(&targets)) }
        }
        @if found.repair.is_some() {
            (preview::effects(page, &shown))
        } @else {
            (table("Effect", &["Status", "#Matches", "Effect"], html! {
                @for status in InstanceStatus::ALL.into_iter().filter(|status| found.matches.of(*status) > 0) {
                    tr {
                        td { (status_badge(status)) }
                        td.number { (at_least) (number(found.matches.of(status))) }
                        td {
                            @if action.applies_to(status) { (action.info().label) }
                            @else if found.stores_late_stops && status == InstanceStatus::Failed { "Keep repairs from continuing them" }
                            @else if drops_work(status) { "Drop what still runs" }
                            @else { span.muted { "Skip" } }
                        }
                    }
                }
            }))
        }
        @if found.skipped_children > 0 {
            p {
                "The job skips " (count(found.skipped_children, "child", "children"))
                @if action == Action::Cancel {
                    ", because a parent cancels its children. To cancel"
                } @else {
                    ", because a parent runs its children again. To run"
                }
                " children without their parents, add " code { "root:no" } " to the filter."
            }
        }
        @if found.skipped_handlers > 0 {
            p { "The job skips " (instances(found.skipped_handlers)) " that belong to handlers." }
        }
        @if found.checked > found.refused && matches!(action, Action::Rewind | Action::Reset) { (preview::effects(page, &shown)) }
        (preview::offers(page, action, values, &shown))
        @if found.repair.is_none() && found.checked > 0 && found.checked < found.affected + found.refused {
            p.muted { "The dry run has checked the first " (instances(found.checked)) ". The job checks all." }
        }
        @if found.refused > 0 {
            p { "The job skips " (instances(found.refused)) ", because this is not safe for them:" }
            ul.affected aria-label="The first skipped instances" {
                @for it in &found.refused_instances { li { (instance_link(&page.links, &it.instance_id)) " " (it.reason) } }
            }
        }
        @if !found.examples.is_empty() {
            ul.examples aria-label="The first matches" {
                @for it in &found.examples {
                    li title=(name(&it.name)) {
                        (symbol(it.status.name())) (instance_link(&page.links, &it.instance_id))
                    }
                }
            }
        }
        @if may_change {
            input type="hidden" name="as-of" value=(found.as_of);
            @if let Some(step) = &step { input type="hidden" name="to" value=(step); }
            (options(action, values, &[], Some("their children")))
            @if action == Action::Terminate { (handler_choice(values)) }
            div.columns { (optional(values, "rate", "Instances per second", &DEFAULT_RATE.to_string())) }
            p.muted { "The job starts after ten seconds. Until then, you can undo it." }
        }
    };
    let label = format!(
        "{}{} {targets}",
        action.info().label,
        if action == Action::Raise { " for" } else { "" }
    );
    Ok(Form {
        title: label.clone(),
        body,
        submit: may_change.then_some(label),
        is_destructive: action.info().is_destructive,
    })
}
