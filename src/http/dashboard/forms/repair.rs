//! The forms for a rewind, a reset and the control of one step. They show the effect before anything changes.

use maud::{Markup, html};
use tonic::Status;

use super::Form;
use super::fields::{choice, effect, json, label_of, optional, options, required};
use crate::api::model::{
    Action, AffectedSteps, HubView, StepAction, StepEffect, StepKind, StepState,
};
use crate::http::dashboard::parts::symbol;
use crate::http::dashboard::parts::text::{name, sentence, shorten};
use crate::http::parameters::Parameters;

/// Maximum number of lines in a preview.
const LINES_MAX: usize = 50;

pub(super) async fn form(
    hub: &HubView,
    id: &str,
    action: Action,
    values: &mut Parameters,
) -> Result<Form, Status> {
    let (title, to) = (format!("{} {}", label_of(action), name(id)), values.optional("to"));
    let is_reset = action == Action::Reset;
    if is_reset && to.is_none() {
        let run = hub.execution(id).await?;
        let mut names: Vec<_> = run.steps().iter().map(|step| step.name.clone()).collect();
        names.sort();
        names.dedup();
        return Ok(ask_for_step(title, values, "Step: a number or a name", &names));
    }
    // During an upgrade, a rewind has no preview.
    let preview = match hub.preview(id, to.filter(|_| is_reset)).await {
        Err(status) if !is_reset && status.code() == tonic::Code::FailedPrecondition => None,
        preview => Some(preview?),
    };
    let refusal = preview.as_ref().and_then(|it| it.refusal.as_deref());
    let body = html! {
        @if let Some(refusal) = refusal { p.problem { (sentence(refusal)) } } @else {
            p { (effect(action, "this instance")) }
            @if let Some(preview) = &preview {
                (affected(&preview.steps))
                @if let Some(step) = preview.step {
                    input type="hidden" name="to" value=(step);
                    input type="hidden" name="revision" value=(preview.revision);
                }
            }
            (options(action, values, &[], None))
        }
    };
    Ok(Form {
        title,
        body,
        submit: refusal.is_none().then(|| label_of(action)),
        is_destructive: is_reset,
    })
}

/// The first page of a reset. Its button only shows the preview.
pub(super) fn ask_for_step(
    title: String,
    values: &Parameters,
    label: &str,
    names: &[String],
) -> Form {
    let body = html! {
        p { "A reset continues from just before a step. The next page shows which steps run again." }
        (required(values, "to", label, names))
        input type="hidden" name="show" value="preview";
    };
    Form { title, body, submit: Some("Show the preview".to_owned()), is_destructive: false }
}

pub(super) fn affected(steps: &[AffectedSteps]) -> Markup {
    let class = |effect| match effect {
        StepEffect::RunsAgain | StepEffect::StartsAgain | StepEffect::SentAgain => "warning",
        StepEffect::Repeats => "failed",
        _ => "unneeded",
    };
    html! {
        @if steps.is_empty() { p.muted { "No step runs again." } } @else {
            ul.affected aria-label="Affected steps" {
                @for it in steps.iter().take(LINES_MAX) { li { (symbol(class(it.effect))) (shorten(&it.text, 400)) } }
                @if steps.len() > LINES_MAX { li.muted { (steps.len() - LINES_MAX) " more names" } }
            }
        }
    }
}

pub(super) async fn step_form(
    hub: &HubView,
    id: &str,
    number: usize,
    values: &mut Parameters,
) -> Result<Form, Status> {
    let run = hub.execution(id).await?;
    let step = run.steps().get(number).filter(|step| step.state == StepState::Open);
    let step =
        step.ok_or_else(|| Status::not_found(format!("the instance has no open step {number}")))?;
    let is_timer = step.kind == StepKind::Timer;
    if is_timer {
        values.set("do", StepAction::Fire.name());
    }
    let actions = [
        (
            StepAction::Resend.name(),
            "Send it again now. It may run twice, and only the new result counts",
        ),
        (StepAction::Complete.name(), "Complete it with the result below"),
        (StepAction::Fail.name(), "Fail it with the error below"),
    ];
    let retry = [("allow", "Its retry policy applies"), ("never", "Do not retry it")];
    let body = html! {
        input type="hidden" name="execution" value=(run.execution_id);
        @if is_timer {
            p { "The timer fires now instead of at its due time." }
            input type="hidden" name="do" value=(StepAction::Fire.name());
        } @else {
            p { "A worker that is executing the activity is not stopped." }
            (choice(values, "do", "Action", &actions))
            (json(values, "Result"))
            (optional(values, "error", "Error message", "an operator has failed this activity"))
            (choice(values, "retry", "After the failure", &retry))
        }
    };
    let verb = if is_timer { "Fire" } else { "Change" };
    let title = format!("{verb} {}, step {number} of {}", name(&step.name), name(id));
    Ok(Form { title, body, submit: Some(verb.to_owned()), is_destructive: false })
}
