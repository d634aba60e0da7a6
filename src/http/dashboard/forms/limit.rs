//! The forms for the limits of a task hub.

use durahub_api::changes::ChangeLimit;
use durahub_api::limit_options::{LIMIT_OPTIONS, OFF};
use durahub_api::model::{HubView, Limit, LimitChange, LimitSettings, LimitTarget};
use durahub_proto::own;
use maud::{Markup, html};
use tonic::Status;

use super::change::Change;
use super::edits;
use super::fields::{choice, optional, required};
use crate::dashboard::pages::limits::describe;
use crate::dashboard::parts::text::{count, name};
use crate::dashboard::parts::warnings;
use crate::parameters::Parameters;

/// Returns the change of the form `limit-{verb}`.
pub(super) fn change_of(verb: &str, values: &Parameters) -> Result<Change, Status> {
    let change = match verb {
        "set" => LimitChange::Set(settings_in(values)?),
        "pause" => LimitChange::Pause,
        "resume" => LimitChange::Resume,
        "lift" => LimitChange::Lift,
        _ => return Err(Status::not_found("this page does not exist")),
    };
    let kind = values.optional("kind").unwrap_or(LimitTarget::KINDS[0]);
    Ok(Change::Limit(ChangeLimit {
        target: LimitTarget::new(kind, values.get("name"), values.get("per-tag"))?,
        change,
    }))
}

fn settings_in(values: &Parameters) -> Result<LimitSettings, Status> {
    let mut limit = own::Limit::default();
    for option in LIMIT_OPTIONS {
        (option.set)(&mut limit, values.optional(option.name).unwrap_or(OFF))
            .map_err(|remedy| Status::invalid_argument(format!("{}: {remedy}", option.name)))?;
    }
    Ok(LimitSettings::from(&limit))
}

/// Returns the text of each field. A paused limit shows the number for its resume.
fn fields_of(limit: &Limit) -> Vec<(String, String)> {
    let target = own::Limit { resumes_with: limit.resumes_with, ..Default::default() };
    let resumed = limit.settings.of(target).with_pause(false);
    LIMIT_OPTIONS
        .iter()
        .map(|it| (it.name.to_owned(), (it.get)(&resumed).unwrap_or_default()))
        .collect()
}

/// Applies the edited fields to a limit.
pub(super) fn edited(stored: &Limit, values: &Parameters) -> Result<LimitChange, Status> {
    let mut fields = fields_of(stored);
    for (field, text) in fields.iter_mut().filter(|(field, _)| edits::is_edited(values, field)) {
        *text = values.get(field).to_owned();
    }
    Ok(LimitChange::Set(settings_in(&Parameters(fields))?))
}

/// Returns the verb and the content of a form. Adds the first values of its fields to `values`.
pub(super) async fn form(
    hub: &HubView,
    target: &LimitTarget,
    change: &LimitChange,
    values: &mut Parameters,
) -> Result<(&'static str, Markup), Status> {
    let (stored, is_new) = (hub.limit(target).await?, target.name().is_empty());
    let waiting = count(
        stored.as_ref().map_or(0, |it| it.waiting),
        "waiting work item",
        "waiting work items",
    );
    let mut names = hub.report().await?.known_names.clone();
    names.extend(hub.counts().await.unwrap_or_default().by_name.into_keys());
    let which = html! {
        @if is_new {
            (required(values, "name", "Name, in which * stands for any text", &names))
            (choice(values, "kind", "Kind of work", &[("activity", "Activity"), ("orchestration", "Orchestration"), ("entity", "Entity")]))
        }
    };
    Ok(match (change, stored) {
        (LimitChange::Pause, _) => (
            "Pause",
            html! { p { "No further work with this name starts until you resume it. Running work continues." } (which) },
        ),
        (LimitChange::Set(_) | LimitChange::SetPaused(_), stored) => {
            let body = html! {
                (edits::show(values, stored.as_ref().map(fields_of).unwrap_or_default()))
                p { "The limit applies to the whole cluster, and counts only work that starts afterwards." }
                @if stored.is_some_and(|it| it.is_paused) {
                    p { "The work stays paused. These numbers apply when you resume it." }
                }
                @if is_new { p { "If the name already has a limit, each empty field keeps its value, and a pause stays." } }
                (which)
                div.columns {
                    (optional(values, "concurrent", "At the same time", "any number"))
                    (optional(values, "per-second", "Starts per second", "any number"))
                    @if is_new { (optional(values, "per-tag", "For each value of the tag", "none")) }
                }
                div.columns {
                    (optional(values, "grace", "Lost work counts for", "30s"))
                    (optional(values, "lease", "Send an activity again after", "the server's setting"))
                }
                div.columns {
                    (optional(values, "timeout", "An activity times out after", "that of a pattern, or never"))
                    (optional(values, "batch", "Operations in an entity batch", "100"))
                }
                div.columns {
                    (optional(values, "retry-for", "A failed activity is retried for", "that of a pattern, or never"))
                    (optional(values, "retry-except", "Except errors that contain", "such as CardDeclined"))
                }
                div.columns {
                    (optional(values, "deadline", "An orchestration is cancelled after", "that of a pattern, or never"))
                    (optional(values, "once", "An id runs only once", "yes or no"))
                }
            };
            (if is_new { "Add" } else { "Change" }, body)
        }
        (LimitChange::Resume, Some(limit)) => (
            "Resume",
            html! { p { "Lets " (waiting) " start. Afterwards: " (describe(&limit)) "." } },
        ),
        (LimitChange::Lift, Some(limit)) => {
            let body = html! {
                p { "Removes the limit" @if !limit.is_paused { ", and lets " (waiting) " start at once" } "." }
                (warnings(&hub.preview_lift(target).await?))
            };
            ("Lift", body)
        }
        (_, None) => {
            return Err(Status::not_found(format!(
                "there is no such limit for {}",
                name(target.name())
            )));
        }
    })
}
