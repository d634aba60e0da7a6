//! The form for the handlers of one name.

use durahub_api::handlers::HandlerChange;
use durahub_api::hub_settings::DEFAULT;
use durahub_api::model::HubView;
use maud::{Markup, html};
use tonic::Status;

use super::change::Change;
use super::edits;
use super::fields::{choice, optional, required};
use crate::parameters::Parameters;

const FIELDS: [&str; 2] = ["on-cancel", "on-failure"];
const UNDOES: [(&str, &str); 3] = [
    ("", "Unchanged (a new handler needs yes or no)"),
    ("yes", "Yes: an instance ends only after its handler, and no rewind continues it"),
    ("no", "No: the handler starts after the end"),
];

pub(super) fn change_of(values: &Parameters) -> Change {
    let undoes = values.optional("undoes").map(|answer| answer == "yes");
    // The answer "no" for a new notification must not take the mark from the refund beside it.
    let marks_all = undoes.is_some() && !FIELDS.iter().any(|it| edits::is_edited(values, it));
    let [on_cancel, on_failure] = FIELDS.map(|field| {
        let is_marked = marks_all && values.optional(field).is_some();
        (is_marked || edits::is_edited(values, field))
            .then(|| values.optional(field).unwrap_or(DEFAULT).to_owned())
    });
    Change::Handlers(HandlerChange {
        orchestration: values.get("name").to_owned(),
        on_cancel,
        on_failure,
        undoes,
    })
}

/// `name` is empty in the form that adds handlers.
pub(super) async fn form(
    hub: &HubView,
    name: &str,
    values: &mut Parameters,
) -> Result<Markup, Status> {
    let mut settings = hub.settings()?.settings;
    let stored = FIELDS.into_iter().filter_map(|field| {
        let setting = settings.remove(&format!("{field}:{}", name.to_lowercase()))?;
        Some((field.to_owned(), setting.value))
    });
    let twins = edits::show(values, stored.collect());
    let names: Vec<_> = hub.counts().await.unwrap_or_default().by_name.into_keys().collect();
    let if_empty = if name.is_empty() { "unchanged" } else { "no rule" };
    Ok(html! {
        (twins)
        p { "A handler is an orchestration that starts once when an instance does not complete. Its input lists the steps of this instance." }
        @if name.is_empty() { (required(values, "name", "Orchestrator, in which * stands for any text", &names)) }
        div.columns {
            (optional(values, "on-cancel", "After a cancellation or a deadline", if_empty))
            (optional(values, "on-failure", "After a failure or a termination", if_empty))
        }
        (choice(values, "undoes", "Do these handlers undo steps? If you change only one, this is about that one", &UNDOES))
    })
}
