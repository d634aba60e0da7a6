//! The one form for a repair, a rewind, a reset and a restart. It shows the effect before anything changes.
//!
//! While the handlers of a repair must finish first, the answer to the form is the form again, and the script sends it once more.

use std::collections::BTreeSet;

use durahub_api::actions::FamilyOptions;
use durahub_api::model::{Action, HubView, RepairOptions, SkipReason};
use maud::html;
use tonic::Status;

use super::action::options;
use super::fields::required;
use super::{Form, preview, refusal};
use crate::dashboard::page::Page;
use crate::dashboard::parts::form_button;
use crate::dashboard::parts::text::{name, sentence};
use crate::parameters::Parameters;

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
    let (info, chosen) = (action.info(), options_in(values));
    let (title, to) = (format!("{} {}", info.label, name(id)), values.optional("to"));
    let mut shown = match action {
        Action::Reset if to.is_none() && !chosen.to_end => {
            let run = hub.execution(id).await?;
            let names = BTreeSet::from_iter(run.steps().iter().map(|step| step.name.clone()));
            let label = "Step: a number or a name";
            return Ok(ask_for_step(page, title, values, label, &Vec::from_iter(names)));
        }
        Action::Repair => Box::pin(hub.plan_repair(id, &family_options_in(values))).await?,
        Action::Restart => Box::pin(hub.preview_restart(id, chosen.undo_anyway)).await?,
        _ => hub.preview(id, to.filter(|_| action == Action::Reset), &chosen).await?,
    };
    // The rule `once` still allows a restart with a new id.
    shown.obstacle.take_if(|it| action == Action::Restart && it.reason == SkipReason::RunsOnce);
    if shown.obstacle.is_some() {
        let body = refusal::show(page, id, &shown);
        return Ok(Form { title, body, submit: None, is_destructive: false });
    }
    let summary = match (action, shown.step) {
        _ if chosen.to_end => TO_END.replace("{}", "this instance"),
        (_, Some(number)) => {
            let run = hub.execution(id).await?;
            let step = run.steps().get(number as usize).map_or("", |it| &it.name);
            action.effect_at("this instance", &format!("{} (step {number})", name(step)))
        }
        (Action::Repair, _) if shown.groups.is_empty() => {
            "Neither the instance nor a child that it awaits needs a repair.".to_owned()
        }
        (Action::Repair, _) => action.effect("this instance and its descendants"),
        _ => action.effect("this instance"),
    };
    let is_under_way = values.has("waiting");
    let has_work = action != Action::Repair || shown.changes > 0 || shown.is_waiting;
    let body = html! {
        @if action == Action::Repair { input type="hidden" name="attempt" value=(shown.attempt); }
        @if let Some(step) = shown.step {
            @if !chosen.to_end { input type="hidden" name="to" value=(step); }
            input type="hidden" name="revision" value=(shown.revision);
        }
        @if is_under_way {
            p.lead role="status" data-repeat { "The repair waits for handlers, and then goes on. If you close it, repair once more later." }
            p { (sentence(&shown.summary())) }
            input type="hidden" name="payload" value=(values.get("payload"));
        } @else {
            @if action == Action::Restart { (preview::repeat(&summary)) }
            (preview::repeats(&shown))
            @if action != Action::Restart { p { (summary) } (preview::effects(page, &shown)) }
            (preview::offers(page, action, values, &shown))
            @if has_work { (options(action, values, &[], None)) }
        }
    };
    let submit = if is_under_way { Some("Go on") } else { has_work.then_some(info.label) };
    let is_destructive = !is_under_way && (info.is_destructive || !shown.repeats.is_empty());
    Ok(Form { title, body, submit: submit.map(str::to_owned), is_destructive })
}

/// Reads the options of a rewind or a reset from its form.
pub(super) fn options_in(values: &Parameters) -> RepairOptions {
    let events = values.all("drop-event").filter(|it| !it.is_empty());
    RepairOptions {
        repeat_failed: values.has("repeat-failed"),
        shift_timers: values.has("shift-timers"),
        undo_anyway: values.has("undo-anyway"),
        to_end: values.has("to-end"),
        drop_events: events.map(str::to_owned).collect(),
    }
}

pub(super) fn family_options_in(values: &Parameters) -> FamilyOptions {
    let text = |name| values.optional(name).map(str::to_owned);
    FamilyOptions {
        start_over: values.has("start-over"),
        repeat_failed: values.has("repeat-failed"),
        shift_timers: values.has("shift-timers"),
        reason: text("payload"),
        attempt: text("attempt"),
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
