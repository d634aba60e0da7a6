//! The parts of an instance's page that offer repairs, and that show earlier ones.

use maud::{Markup, html};

use crate::api::Call;
use crate::api::model::{Execution, Instance, Step, StepAction, StepKind, StepState};
use crate::http::dashboard::page::Page;
use crate::http::dashboard::parts::text::relative_time;
use crate::http::dashboard::parts::{form_button, instance_link, status_badge};

/// The buttons of a step. `id` is the instance that has the step.
pub(super) fn step_buttons(page: &Page, id: &str, step: &Step, has_next_attempt: bool) -> Markup {
    let form = |name: &str| page.links.page(name).with("id", id);
    let control = match (step.state, step.kind) {
        (StepState::Open, StepKind::Activity) => Some("Change…"),
        (StepState::Open, StepKind::Timer) => Some("Fire…"),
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
                }
                " by an operator " (relative_time(it.at))
            } " "
        }
    }
}

/// Links to the other stored executions.
pub(super) fn executions(page: &Page, run: &Execution) -> Markup {
    let link = page.links.instance(run.instance_id());
    let has_runs = run.executions.iter().any(|it| it.is_run);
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
                        (status_badge(it.status)) @if let Some(at) = it.ended_at { ", " (relative_time(at)) }
                    } " "
                }
            }
        }
    }
}

/// The advice for an instance whose code does not fit its history.
pub(super) fn nondeterminism_advice(page: &Page, instance: &Instance, is_held: bool) -> Markup {
    let (id, ending) = (&instance.instance_id, instance.ending.clone().unwrap_or_default());
    let handler = ending.handler_instance_id.as_ref().map(|it| instance_link(&page.links, it));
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
                    (None, false) => ", and then rewind the instance. ",
                    (None, true) => ". The instance was undone with its ancestor, so it cannot continue alone. ",
                    (Some(handler), false) => { ". Rewind the instance only if its handler " (handler) " has undone nothing. " }
                    (Some(handler), true) => { ". The handler " (handler) " has undone steps, so the instance must begin anew. " }
                }
                "Consider " code { "durahub hub set " (page.links.hub) " --on-nondeterminism hold" } ": such instances "
                "then wait for the rollback."
            }
        }
    }
}
