//! The parts of an instance's page that offer repairs, and that show earlier ones.

use durahub_api::Call;
use durahub_api::model::{
    Execution, Instance, InstanceStatus, Step, StepAction, StepKind, StepState,
};
use maud::{Markup, html};

use super::children::Children;
use crate::dashboard::links::Link;
use crate::dashboard::page::Page;
use crate::dashboard::parts::text::{name, relative_time};
use crate::dashboard::parts::{badge, form_button, instance_link, status_badge};

/// The headline of a held instance links to this many events.
const EVENTS_MAX: usize = 5;

/// Whether the page offers "Repair". A completed parent cannot take the failure of a child back, so it gets no such offer.
pub(super) fn needs_repair(instance: &Instance, children: &Children) -> bool {
    let has_failed_compensation = instance.ending.as_ref().is_some_and(|it| {
        it.handler_undoes && it.handler_status == Some(InstanceStatus::Failed) && !it.is_waived
    });
    instance.status == InstanceStatus::Failed
        || has_failed_compensation
        || (!instance.status.has_ended() && children.have_failure())
}

/// The form of "Repair". `None` if the user may not repair, or looks at an earlier execution.
pub(super) fn form_link(page: &Page, id: &str) -> Option<Link> {
    (page.may(Call::RepairInstance) && !page.query.has("execution"))
        .then(|| page.links.page("repair").with("id", id))
}

/// The buttons of a step. `id` is the instance that has the step.
pub(super) fn step_buttons(page: &Page, id: &str, step: &Step, has_next_attempt: bool) -> Markup {
    let form = |name: &str| page.links.page(name).with("id", id);
    let control = match (step.state, step.kind) {
        (StepState::Open, StepKind::Activity) => Some("Change…"),
        (StepState::Open, StepKind::Timer) => Some("Fire…"),
        (StepState::Queued, StepKind::EventReceived) => Some("Drop…"),
        _ => has_next_attempt.then_some("Change…"),
    };
    html! {
        @if !page.query.has("execution") {
            @if let Some(label) = control && page.may(Call::ControlStep) {
                (form_button(&form("step").with("step", step.number), label)) " "
            }
            @if step.state != StepState::Queued && step.turn > 0 && page.may(Call::ResetInstance) {
                (form_button(&form("reset").with("to", step.number), "Reset here…"))
            }
        }
    }
}

/// Says what operators have done to a step.
pub(super) fn interventions(step: &Step) -> Markup {
    html! {
        @for it in &step.interventions {
            span.mark {
                @match it.action {
                    StepAction::Resend => "sent again",
                    StepAction::Complete => "completed",
                    StepAction::Fail => "failed",
                    StepAction::Fire => "fired",
                    StepAction::Drop => "dropped",
                }
                " by an operator " (relative_time(it.at))
            } " "
        }
    }
}

/// Links to the other stored executions.
pub(super) fn executions(page: &Page, run: &Execution) -> Markup {
    let link = page.links.instance(run.instance_id());
    let has_runs = run.executions.iter().any(|it| it.is_run || it.continued_as_new);
    html! {
        @if page.query.has("execution") {
            p.muted {
                @if has_runs { "This is an earlier execution. " } @else { "A repair has replaced this execution. " }
                a href=(link) { "Current execution ›" }
            }
        } @else if run.executions.len() > 1 {
            p.muted {
                @if has_runs { "Earlier executions: " } @else { "Before the repair: " }
                @for it in run.executions.iter().filter(|it| !it.is_current) {
                    a href=(link.clone().with("execution", &it.execution_id)) {
                        @if it.continued_as_new { (badge("completed", it.status_word())) } @else { (status_badge(it.status)) }
                        @if let Some(at) = it.ended_at { ", " (relative_time(at)) }
                    } " "
                }
            }
        }
    }
}

/// Links to the first events that wait for a held instance. No fix helps if one of them has wrong data.
pub(super) fn queued_events(page: &Page, run: &Execution) -> Markup {
    let is_queued =
        |it: &&Step| it.kind == StepKind::EventReceived && it.state == StepState::Queued;
    let events: Vec<_> = run.steps().iter().filter(is_queued).take(EVENTS_MAX).collect();
    html! {
        @if !events.is_empty() {
            p {
                "If an event has wrong data, open it and drop it: "
                @for it in events {
                    a href=(page.here().with("step", it.number).with("of", "")) data-swap { (name(&it.name)) " ›" } " "
                }
            }
        }
    }
}

/// The advice for an instance whose code does not fit its history.
pub(super) fn nondeterminism_advice(page: &Page, instance: &Instance, is_held: bool) -> Markup {
    let (id, ending) = (&instance.instance_id, instance.ending.clone().unwrap_or_default());
    let handler = ending.handler_instance_id.as_ref().map(|it| instance_link(&page.links, it));
    let then_repair = match form_link(page, id) {
        Some(link) => {
            html! { ", and then " a href=(link) data-dialog { "repair the instance" } ". " }
        }
        None => html! { ", and then repair the instance. " },
    };
    html! {
        @if is_held {
            p {
                "If the instance stays held after the rollback, it has run steps of the faulty version. Reset it to the "
                "first of these steps. "
                @if page.may(Call::ResetInstance) { (form_button(&page.links.page("reset").with("id", id), "Reset…")) }
            }
        } @else {
            p {
                "The worker's code does not fit the history. Roll the deploy back"
                @match (handler, ending.is_undone) {
                    (None, false) => (then_repair),
                    (None, true) => ". The instance was undone with its ancestor, so it cannot continue alone. ",
                    (Some(handler), false) => { (then_repair) "It continues only if its handler " (handler) " has begun no step. " }
                    (Some(handler), true) => { (then_repair) "Its handler " (handler) " has undone steps, so it must start over. " }
                }
                "Consider " code { "durahub hub set " (page.links.hub) " --on-nondeterminism hold" } ": such instances "
                "then wait for the rollback."
            }
        }
    }
}
