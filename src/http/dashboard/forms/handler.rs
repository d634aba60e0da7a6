//! The form for the handlers of one name.

use maud::{Markup, html};

use super::fields::{optional, required};
use crate::api::changes::Change;
use crate::api::handlers::Handlers;
use crate::api::hub_settings::DEFAULT;
use crate::api::model::HubView;
use crate::http::parameters::Parameters;

pub(super) fn change_of(values: &Parameters) -> Change {
    let [on_cancel, on_failure] = ["on-cancel", "on-failure"]
        .map(|field| Some(values.optional(field).unwrap_or(DEFAULT).to_owned()));
    Change::Handlers(Handlers {
        orchestration: values.get("name").to_owned(),
        on_cancel,
        on_failure,
    })
}

pub(super) async fn form(hub: &HubView, values: &Parameters) -> Markup {
    let names: Vec<_> = hub.counts().await.unwrap_or_default().by_name.into_keys().collect();
    html! {
        p { "A handler is an orchestration that starts once when an instance does not complete. Its input lists the steps of this instance." }
        (required(values, "name", "Orchestrator, in which * stands for any text", &names))
        div.columns {
            (optional(values, "on-cancel", "After a cancel or a deadline", "no rule"))
            (optional(values, "on-failure", "After a failure or a termination", "no rule"))
        }
    }
}
