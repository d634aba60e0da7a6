//! Shows why a rewind, a reset or a restart is refused: the cause, and the button that leads on.

use durahub_api::model::{Obstacle, RepairPreview, See, SkipReason};
use maud::{Markup, html};

use crate::dashboard::page::Page;
use crate::dashboard::parts::text::sentence;
use crate::dashboard::parts::{form_button, instance_link};

/// `id` is the instance that the user wants to repair.
pub(super) fn show(page: &Page, id: &str, preview: &RepairPreview) -> Markup {
    let (Some(Obstacle { reason, instance, see, text, .. }), Some(refusal)) =
        (&preview.obstacle, &preview.refusal)
    else {
        return html! {};
    };
    let form = |name: &str, id: &str| page.links.page(name).with("id", id);
    let repair =
        |id: &str| html! { a.button.primary href=(form("repair", id)) data-dialog { "Repair…" } };
    let way_out = match reason {
        SkipReason::DueCompensation => {
            html! { (repair(id)) (form_button(&form("waive", instance), "Waive…")) }
        }
        SkipReason::UndoneAncestor => repair(instance),
        SkipReason::OutdatedHandler => {
            form_button(&page.here().with("undo-anyway", "yes"), "Undo anyway…")
        }
        _ if instance == id && matches!(see, See::Steps | See::Reset) => {
            form_button(&form("reset", id), "Choose a step for a reset…")
        }
        // The repair leaves a descendant that it cannot help, and goes on with the others.
        _ if instance != id || *see == See::RepairOfRoot => repair(id),
        _ => html! { a.button href=(page.links.instance(id)) { "Show its steps" } },
    };
    html! {
        p.problem {
            @if instance != id { "Because of " (instance_link(&page.links, instance)) ": " }
            (sentence(text))
        }
        p.actions { (way_out) }
        details { summary { "Details" } p { (sentence(refusal)) } }
    }
}
