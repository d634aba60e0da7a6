//! The sentences about the cancel, the deadline and the handler of an orchestration.

use durahub_api::model::Ending;
use maud::{Markup, html};

use crate::dashboard::page::Page;
use crate::dashboard::parts::text::{exact_time, relative_time};
use crate::dashboard::parts::{instance_link, status_badge};

pub(super) fn show(page: &Page, ending: &Ending) -> Markup {
    html! {
        @if let Some(time) = ending.cancelled_at {
            p { "The cancellation began " (relative_time(time)) @if let Some(reason) = ending.explanation() { ": " (reason) } @else { "." } }
        }
        @if let Some(text) = ending.late_stop_text() { p { "It was " (text) "." } }
        @if let Some(time) = ending.deadline_at { p { "Its deadline is " (exact_time(time)) "." } }
        @if let (Some(id), Some(status)) = (&ending.handler_instance_id, ending.handler_status) {
            p { "Handler: " (instance_link(&page.links, id)) " " (status_badge(status)) }
        }
        @if !ending.earlier_handler_instance_ids.is_empty() {
            p { "Handlers before the repair:" @for id in &ending.earlier_handler_instance_ids { " " (instance_link(&page.links, id)) } }
        }
        @if ending.is_waived { p { "The handler is waived, so no repair runs it again." } }
        @if let Some(id) = &ending.undone_with { p { "The compensation of " (instance_link(&page.links, id)) " includes its steps." } }
        @if let Some(text) = ending.unawaited_text() { p { "Activities that it has not awaited: " (text) "." } }
        @if let Some(id) = &ending.handler_of { p { "It handles the end of " (instance_link(&page.links, id)) "." } }
    }
}
