//! The forms for a rewind, a reset and the control of one step. They show the effect before anything changes.

use maud::{Markup, html};
use tonic::Status;

use super::action::options;
use super::fields::{choice, json, optional, required};
use super::{Form, refusal};
use crate::api::model::{
    Action, AffectedSteps, Execution, HubView, InstanceStatus, RepairOptions, RepairPreview, Step,
    StepAction, StepEffect, StepKind, StepRequest, StepState, effect_lines,
};
use crate::http::dashboard::page::Page;
use crate::http::dashboard::parts::text::{name, shorten};
use crate::http::dashboard::parts::{form_button, symbol, warnings};
use crate::http::parameters::Parameters;

/// Maximum length of a line in a preview.
pub(super) const LINE_LENGTH: usize = 800;

/// Maximum number of events that a form offers to drop.
const OFFERS_MAX: usize = 5;

/// The effect of a reset to the end. `{}` stands for its targets.
pub(super) const TO_END: &str =
    "Continues {} from the moment of the termination. No completed step runs again.";

pub(super) async fn form(
    page: &Page,
    hub: &HubView,
    id: &str,
    action: Action,
    values: &mut Parameters,
) -> Result<Form, Status> {
    let (title, to) = (format!("{} {}", action.info().label, name(id)), values.optional("to"));
    let is_reset = action == Action::Reset;
    let to_end = values.has("to-end");
    if is_reset && to.is_none() && !to_end {
        let run = hub.execution(id).await?;
        let mut names: Vec<_> = run.steps().iter().map(|step| step.name.clone()).collect();
        names.sort();
        names.dedup();
        return Ok(ask_for_step(page, title, values, "Step: a number or a name", &names));
    }
    let step = if is_reset { to } else { None };
    let preview = hub.preview(id, step, &options_in(values)).await?;
    let mut summary = action.effect("this instance");
    if to_end {
        summary = TO_END.replace("{}", "this instance");
    } else if let Some(number) = preview.step
        && let Some(step) = hub.execution(id).await?.steps().get(number as usize)
    {
        let step = format!("{} (step {number})", name(&step.name));
        summary = action.effect_at("this instance", &step);
    }
    let body = html! {
        @if preview.refusal.is_some() {
            (refusal::show(page, id, &preview))
        } @else {
            (repeats(&preview.steps))
            p { (summary) }
            (affected(&preview.steps))
            (warnings(&preview.warnings))
            (option_fields(page, action, values, &preview.steps))
            @if let Some(step) = preview.step {
                @if !to_end { input type="hidden" name="to" value=(step); }
                input type="hidden" name="revision" value=(preview.revision);
            }
            (options(action, values, &[], None))
        }
    };
    Ok(Form {
        title,
        body,
        submit: preview.refusal.is_none().then(|| action.info().label.to_owned()),
        is_destructive: action.info().is_destructive,
    })
}

/// Reads the options of a repair from its form.
pub(super) fn options_in(values: &Parameters) -> RepairOptions {
    RepairOptions {
        repeat_failed: values.has("repeat-failed"),
        shift_timers: values.has("shift-timers"),
        undo_anyway: values.has("undo-anyway"),
        to_end: values.has("to-end"),
        drop_events: values
            .all("drop-event")
            .filter(|it| !it.is_empty())
            .map(str::to_owned)
            .collect(),
    }
}

/// Offers the options that would change `steps`. Each option opens a new preview, so the user always sees what will happen.
pub(super) fn option_fields(
    page: &Page,
    action: Action,
    values: &Parameters,
    steps: &[AffectedSteps],
) -> Markup {
    let (chosen, mut offers) = (options_in(values), Vec::new());
    let has = |effect| steps.iter().any(|it| it.effect == effect);
    if has(StepEffect::StaysFailed) {
        offers.push(("repeat-failed", "yes", "Repeat the failed steps".to_owned()));
    }
    if has(StepEffect::FiresAtOnce) && !chosen.shift_timers {
        offers.push(("shift-timers", "yes", "Move the timers".to_owned()));
    }
    let events = steps.iter().filter(|it| {
        action == Action::Reset
            && matches!(it.effect, StepEffect::ArrivesAgain | StepEffect::Arrives)
    });
    offers.extend(
        events
            .take(OFFERS_MAX)
            .map(|it| ("drop-event", it.name.as_str(), format!("Drop {}", shorten(&it.name, 24)))),
    );
    let form = |field: &str, value: &str| {
        let values: Vec<_> = page.query.all(field).chain([value]).collect();
        page.here().with_all(field, values)
    };
    html! {
        @if !offers.is_empty() {
            p.actions { @for (field, value, label) in &offers { (form_button(&form(field, value), &format!("{label}…"))) } }
        }
        @if chosen.shift_timers { p { "The open timers move by the time since the end of the instance. A reset also gives expired ones new time." } }
    }
}

/// The first page of a reset. Its button only shows the preview.
pub(super) fn ask_for_step(
    page: &Page,
    title: String,
    values: &Parameters,
    label: &str,
    names: &[String],
) -> Form {
    let body = html! {
        p { "A reset continues from just before a step. The next page shows which steps run again." }
        (required(values, "to", label, names))
        input type="hidden" name="show" value="preview";
        p { "A termination by mistake needs no step. " (form_button(&page.here().with("to-end", "yes"), "Take it back…")) }
    };
    Form { title, body, submit: Some("Show the preview".to_owned()), is_destructive: false }
}

/// A sentence about a side effect that runs a second time.
pub(super) fn repeat(text: &str) -> Markup {
    html! { p.harm { b { "Runs again: " } (shorten(text, LINE_LENGTH)) } }
}

/// The lines about repeated side effects. A preview begins with them.
pub(super) fn repeats(steps: &[AffectedSteps]) -> Markup {
    html! { @for line in effect_lines(steps).iter().filter(|it| it.is_repeat) { (repeat(&line.text)) } }
}

/// The other lines of a preview.
pub(super) fn affected(steps: &[AffectedSteps]) -> Markup {
    let class = |effect| match effect {
        StepEffect::FiresAtOnce => "warning",
        StepEffect::Repeats | StepEffect::StaysFailed => "failed",
        _ => "unneeded",
    };
    let lines: Vec<_> = effect_lines(steps).into_iter().filter(|it| !it.is_repeat).collect();
    html! {
        @if steps.is_empty() { p.muted { "No step runs again." } }
        @if !lines.is_empty() {
            ul.affected aria-label="Affected steps" {
                @for it in lines { li { (symbol(class(it.effect))) (shorten(&it.text, LINE_LENGTH)) } }
            }
        }
    }
}

pub(super) async fn step_form(
    page: &Page,
    hub: &HubView,
    id: &str,
    number: usize,
    values: &mut Parameters,
) -> Result<Form, Status> {
    let run = hub.execution(id).await?;
    if let Some(event) = run.steps().get(number).filter(|it| it.kind == StepKind::EventReceived) {
        return drop_form(hub, &run, event).await;
    }
    let next_attempt = hub.next_attempts(&run).await?.remove(&number);
    let step = run
        .steps()
        .get(number)
        .filter(|step| step.state == StepState::Open || next_attempt.is_some());
    let step =
        step.ok_or_else(|| Status::not_found(format!("the instance has no open step {number}")))?;
    let is_timer = step.kind == StepKind::Timer;
    if is_timer {
        values.set("do", StepAction::Fire.name());
    }
    let has_failed = run.status == InstanceStatus::Failed && !step.is_unawaited;
    let mut preview = RepairPreview::default();
    if has_failed {
        values.set("do", StepAction::Complete.name());
        let request = StepRequest::of(StepAction::Complete);
        preview = Box::pin(hub.preview_step(id, &number.to_string(), &request)).await?;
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
        } @else if preview.refusal.is_some() {
            (refusal::show(page, id, &preview))
        } @else if has_failed {
            (repeats(&preview.steps))
            p { "Rewinds the instance. This step gets the result below, and other failed and unfinished steps run again." }
            (affected(&preview.steps))
            (warnings(&preview.warnings))
            input type="hidden" name="do" value=(StepAction::Complete.name());
            (json(values, "Result"))
        } @else {
            @if let Some(timer) = next_attempt.flatten() {
                p { "The action applies to the next attempt. To begin that attempt now, fire its timer, which is step " (timer) "." }
            } @else {
                p { "A worker that is executing the activity is not stopped." }
            }
            (choice(values, "do", "Action", &actions[usize::from(next_attempt.is_some())..]))
            (json(values, "Result"))
            (optional(values, "error", "Error message", "an operator has failed this activity"))
            (choice(values, "retry", "After the failure", &retry))
        }
    };
    let verb = if is_timer { "Fire" } else { "Change" };
    let title = format!("{verb} {}, step {number} of {}", name(&step.name), name(id));
    Ok(Form {
        title,
        body,
        submit: preview.refusal.is_none().then(|| verb.to_owned()),
        is_destructive: false,
    })
}

async fn drop_form(hub: &HubView, run: &Execution, event: &Step) -> Result<Form, Status> {
    let (id, request) = (run.instance_id(), StepRequest::of(StepAction::Drop));
    let preview = Box::pin(hub.preview_step(id, &event.number.to_string(), &request)).await?;
    let body = html! {
        input type="hidden" name="execution" value=(run.execution_id);
        input type="hidden" name="revision" value=(preview.revision);
        input type="hidden" name="do" value=(StepAction::Drop.name());
        p { "The orchestrator does not get this event. A held instance tries its turn again at once." }
        (warnings(&preview.warnings))
    };
    Ok(Form {
        title: format!("Drop {}, step {} of {}", name(&event.name), event.number, name(id)),
        body,
        submit: Some("Drop".to_owned()),
        is_destructive: true,
    })
}
