//! The forms for the limits of a task hub.

use std::time::Duration;

use maud::{Markup, html};
use tonic::Status;

use super::fields::{choice, optional, required};
use crate::api::changes::Change;
use crate::api::model::{HubView, LimitChange, LimitSettings, LimitTarget};
use crate::http::dashboard::pages::limits::describe;
use crate::http::dashboard::parts::text::{count, name};
use crate::http::parameters::Parameters;
use crate::input::duration;

/// Returns the change of the form `limit-{verb}`.
pub(super) fn change_of(verb: &str, values: &Parameters) -> Result<Change, Status> {
    let invalid =
        |field: &str, remedy: &str| Status::invalid_argument(format!("{field}: {remedy}"));
    let milliseconds = |field| super::milliseconds(values, field);
    let set = if values.has("paused") { LimitChange::SetPaused } else { LimitChange::Set };
    let change = match verb {
        "set" => set(LimitSettings {
            concurrent: values
                .has("concurrent")
                .then(|| values.number("concurrent"))
                .transpose()?,
            per_second: (values.optional("per-second").map(str::parse).transpose())
                .map_err(|_| invalid("per-second", "write a number such as 10 or 0.5"))?,
            grace_milliseconds: milliseconds("grace")?,
            lease_milliseconds: milliseconds("lease")?,
            timeout_milliseconds: milliseconds("timeout")?,
            deadline_milliseconds: milliseconds("deadline")?,
            batch: values.has("batch").then(|| values.number("batch")).transpose()?,
        }),
        "pause" => LimitChange::Pause,
        "resume" => LimitChange::Resume,
        "lift" => LimitChange::Lift,
        _ => return Err(Status::not_found("this page does not exist")),
    };
    let kind = values.optional("kind").unwrap_or(LimitTarget::KINDS[0]);
    Ok(Change::Limit {
        target: LimitTarget::new(kind, values.get("name"), values.get("per-tag"))?,
        change,
    })
}

/// Returns the verb and the content of a form. Adds the first values of its fields to `values`.
pub(super) async fn form(
    hub: &HubView,
    target: &LimitTarget,
    change: LimitChange,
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
            let mut settings = stored.as_ref().map(|it| it.settings).unwrap_or_default();
            let paused = stored.filter(|it| it.is_paused);
            if let Some(paused) = &paused {
                settings.concurrent = paused.resumes_with;
                values.set("paused", "yes");
            }
            let time =
                |time: Option<u64>| time.map(|it| duration::format(Duration::from_millis(it)));
            for (field, value) in [
                ("concurrent", settings.concurrent.map(|it| it.to_string())),
                ("per-second", settings.per_second.map(|it| it.to_string())),
                ("grace", time(settings.grace_milliseconds)),
                ("lease", time(settings.lease_milliseconds)),
                ("timeout", time(settings.timeout_milliseconds)),
                ("deadline", time(settings.deadline_milliseconds)),
                ("batch", settings.batch.map(|it| it.to_string())),
            ] {
                values.0.insert(0, (field.to_owned(), value.unwrap_or_default()));
            }
            let body = html! {
                p { "The limit applies to the whole cluster, and counts only work that starts afterwards." }
                @if paused.is_some() {
                    p { "The work stays paused. These numbers apply when you resume it." }
                    input type="hidden" name="paused" value="yes";
                }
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
                    (optional(values, "timeout", "An activity times out after", "never"))
                    (optional(values, "batch", "Operations in an entity batch", "100"))
                }
                (optional(values, "deadline", "An orchestration is cancelled after", "never"))
            };
            (if is_new { "Add" } else { "Change" }, body)
        }
        (LimitChange::Resume, Some(limit)) => (
            "Resume",
            html! { p { "Lets " (waiting) " start. Afterwards: " (describe(&limit)) "." } },
        ),
        (LimitChange::Lift, Some(_)) => {
            ("Lift", html! { p { "Removes the limit, and lets " (waiting) " start at once." } })
        }
        (_, None) => {
            return Err(Status::not_found(format!(
                "there is no such limit for {}",
                name(target.name())
            )));
        }
    })
}
