//! The list of task hubs, and the URLs that lead to another page.

use std::sync::Arc;

use durahub_api::Call;
use durahub_api::model::InstanceStatus;
use maud::html;
use tonic::Status;

use crate::dashboard::links::Section;
use crate::dashboard::page::{Page, PageResult, redirect};
use crate::dashboard::parts::text::{number, relative_time};
use crate::dashboard::parts::{PAGE_ROWS, form_button, pager, table};

pub(crate) async fn landing(page: Arc<Page>) -> PageResult {
    redirect(&if page.links.hub.is_empty() {
        page.links.root("/hubs")
    } else {
        page.links.overview()
    })
}

pub(crate) async fn from_emulator(page: Arc<Page>) -> PageResult {
    let links = page.links.of_hub(page.path.get("taskhub"));
    redirect(&match (page.path.get("section"), page.path.optional("id")) {
        ("orchestrations" | "entities", Some(id)) => links.instance(id),
        ("orchestrations", None) => links.section(Section::Orchestrations),
        (section @ ("entities" | "schedules" | "workers"), _) => links.page(section),
        _ => links.overview(),
    })
}

pub(crate) async fn unknown_path(_: Arc<Page>) -> PageResult {
    Err(Status::not_found("this page does not exist"))
}

pub(crate) async fn list(page: Arc<Page>) -> PageResult {
    page.caller.count_call("")?;
    let (api, mut hubs) = (&page.caller.backend.api, page.caller.hubs());
    hubs.retain(|hub| hub.name.as_str() > page.query.get("page"));
    let next = (hubs.len() > PAGE_ROWS).then(|| hubs[PAGE_ROWS - 1].name.clone());
    let mut rows = Vec::new();
    for hub in hubs.iter().take(PAGE_ROWS) {
        let links = page.links.of_hub(&hub.name);
        let counts = async {
            api.known_view(&hub.name)?.counts().await.ok().filter(|counts| counts.is_complete)
        }
        .await;
        rows.push(html! {
            tr data-key=(hub.name) {
                td { a.strong href=(links.overview()) { (hub.name) } }
                @for status in InstanceStatus::ALL {
                    td.number {
                        @match counts.as_ref().map(|counts| counts.total.of(status)) {
                            Some(0) => span.muted { "0" },
                            Some(n) => a href=(links.list(&format!("status:{}", status.name()))) { (number(n)) },
                            None => span.muted { "unknown" },
                        }
                    }
                }
                td { (relative_time(hub.created_at)) }
            }
        });
    }
    let headings = [
        "Name",
        "#Pending",
        "#Running",
        "#Suspended",
        "#Completed",
        "#Failed",
        "#Terminated",
        "Created",
    ];
    page.live("Task hubs", html! {
        div.title {
            h1 { "Task hubs" }
            @if page.caller.may(Call::CreateTaskHub, "") && api.allows_hub_calls() {
                div.actions { (form_button(&page.links.root("/forms/create-hub"), "Create…")) }
            }
        }
        section #hubs {
            @if rows.is_empty() {
                p.empty { "You can see no task hub. Create one, or ask an operator for a role in one." }
            } @else {
                (table("Task hubs", &headings, html! { @for row in rows { (row) } }))
            }
            (pager(&page, next.as_deref(), ["Previous", "Next"]))
        }
    })
}
