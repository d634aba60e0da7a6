//! The form of an action on an orchestration. The form of a job has the same fields.

use durahub_api::actions::{
    Action, ActionRequest, CancelOptions, LATE_STOP_NOTE, PurgeOptions, RaiseOptions, ResetOptions,
    RestartOptions, ResumeOptions, RewindOptions, SuspendOptions, TerminateOptions,
};
use durahub_api::model::{HubView, RepairOptions};
use maud::{Markup, html};
use tonic::Status;

use super::fields::{choice, json, optional, required};
use super::{Form, milliseconds, repair};
use crate::dashboard::parts::text::{count, name};
use crate::dashboard::parts::warnings;
use crate::parameters::Parameters;

/// A form counts at most this many descendants of an instance.
const DESCENDANTS_MAX: usize = 1000;

/// The fields of an action. `children` describes the descendants, and is `None` if there are none.
pub(super) fn options(
    action: Action,
    values: &mut Parameters,
    events: &[String],
    children: Option<&str>,
) -> Markup {
    let ids = [
        ("same", "Keep the id, and replace the old history"),
        ("new", "Use a new id, and keep the old history"),
    ];
    html! {
        @match action {
            Action::Raise => { (required(values, "event", "Event name", events)) (json(values, "Data")) }
            Action::Suspend | Action::Resume | Action::Repair | Action::Rewind | Action::Reset => (optional(values, "payload", "Reason", "none")),
            Action::Cancel => {
                (optional(values, "payload", "Reason", "none"))
                (optional(values, "grace", "Longest wait for running steps", "5m"))
            }
            Action::Terminate => (json(values, "Output")),
            Action::Restart => (choice(values, "ids", "Instance id", &ids)),
            Action::Purge => {}
        }
        @if let (Some(children), Action::Terminate | Action::Purge) = (children, action) {
            @let include = format!("Also {} {children}", action.name());
            (choice(values, "children", "Children", &[("include", &include), ("keep", "Do not change the children")]))
        }
    }
}

pub(super) fn handler_choice(values: &mut Parameters) -> Markup {
    choice(
        values,
        "handler",
        "Handlers",
        &[("start", "Start them as the rules say"), ("none", "Start no handler")],
    )
}

/// Reads the fields of the action with this name.
pub(super) fn request(name: &str, values: &Parameters) -> Result<ActionRequest, Status> {
    let action =
        Action::named(name).ok_or_else(|| Status::not_found("this page does not exist"))?;
    let text = values.optional("payload").map(str::to_owned);
    let recursive = values.get("children") == "include";
    let RepairOptions { repeat_failed, shift_timers, drop_events, undo_anyway, to_end } =
        repair::options_in(values);
    Ok(match action {
        Action::Raise => ActionRequest::Raise(RaiseOptions {
            event: values.get("event").to_owned(),
            input: text,
        }),
        Action::Suspend => ActionRequest::Suspend(SuspendOptions { reason: text }),
        Action::Resume => ActionRequest::Resume(ResumeOptions { reason: text }),
        Action::Cancel => ActionRequest::Cancel(CancelOptions {
            reason: text,
            grace_milliseconds: milliseconds(values, "grace")?,
        }),
        Action::Terminate => ActionRequest::Terminate(TerminateOptions {
            output: text,
            recursive,
            no_handler: values.get("handler") == "none",
        }),
        Action::Repair => ActionRequest::Repair(repair::family_options_in(values)),
        Action::Rewind => ActionRequest::Rewind(RewindOptions {
            reason: text,
            repeat_failed,
            shift_timers,
            undo_anyway,
        }),
        Action::Reset => ActionRequest::Reset(ResetOptions {
            to: values.get("to").to_owned(),
            to_end,
            reason: text,
            revision: values.optional("revision").map(str::to_owned),
            shift_timers,
            drop_events,
            undo_anyway,
        }),
        Action::Restart => ActionRequest::Restart(RestartOptions {
            new_id: values.get("ids") == "new",
            undo_anyway,
        }),
        Action::Purge => ActionRequest::Purge(PurgeOptions { recursive }),
    })
}

/// The form for one instance. The repairs have [their own](repair::form).
pub(super) async fn form(
    hub: &HubView,
    id: &str,
    action: Action,
    values: &mut Parameters,
) -> Result<Form, Status> {
    let instance = hub.find_instance(id).await?.ok_or_else(|| hub.no_instance(id))?;
    let children = describe_children(hub, id, action).await?;
    let mut title = format!("{} {}", action.info().label, name(id));
    let mut submit = action.info().label;
    let (mut events, mut handlers, mut notes) = (Vec::new(), Vec::new(), Vec::new());
    match action {
        Action::Raise => {
            title = format!("Raise an event for {}", name(id));
            events = hub.event_names(&instance).await.unwrap_or_default();
        }
        Action::Resume => {
            notes.extend(instance.ending.and_then(|it| it.resume_warning()).map(str::to_owned))
        }
        Action::Cancel => {
            submit = "Cancel the instance";
            notes = hub.cancel_warnings(id).await?;
        }
        _ => {}
    }
    if hub.api.takes_late_stop(hub.id, id, action).await? {
        notes.push(LATE_STOP_NOTE.to_owned());
    } else if matches!(action, Action::Cancel | Action::Terminate) {
        handlers.extend(hub.coming_handler(id, action).await?);
        if action == Action::Terminate && handlers.is_empty() {
            notes.push("this termination starts no handler for the instance".to_owned());
        }
        if children.is_some() {
            handlers.extend(hub.handlers_of_descendants(&[instance.name].into()));
        }
    }
    notes.splice(..0, handlers.clone());
    let body = html! {
        p { (action.effect("this instance")) }
        (warnings(&notes))
        (options(action, values, &events, children.as_deref()))
        @if action == Action::Terminate && !handlers.is_empty() { (handler_choice(values)) }
    };
    Ok(Form {
        title,
        body,
        submit: Some(submit.to_owned()),
        is_destructive: action.info().is_destructive,
    })
}

/// `None` if the instance has no descendants, or if the action cannot reach them.
async fn describe_children(
    hub: &HubView,
    id: &str,
    action: Action,
) -> Result<Option<String>, Status> {
    if !matches!(action, Action::Cancel | Action::Terminate | Action::Purge) {
        return Ok(None);
    }
    let (active, ended) = hub.api.count_descendants(hub.id, id, DESCENDANTS_MAX).await?;
    let at_least = if active + ended == DESCENDANTS_MAX { "at least " } else { "" };
    let children = match action {
        Action::Terminate => count(active, "running child", "running children"),
        _ => count(active + ended, "child", "children"),
    };
    Ok((active + ended > 0).then(|| format!("{at_least}{children}")))
}
