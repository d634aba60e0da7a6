//! The lists of schedules: those that the server runs, and those of the SDKs.

use std::sync::Arc;

use durahub_api::Call;
use durahub_api::model::{HubView, ItemKind, SCHEDULE_PREFIX, Schedule, ScheduleState};
use durahub_base::input::words::quote;
use maud::{Markup, html};

use super::server_schedules;
use crate::dashboard::page::{Page, PageResult};
use crate::dashboard::parts::attention::refusal;
use crate::dashboard::parts::text::{name, relative_time};
use crate::dashboard::parts::{PAGE_ROWS, badge, form_button, pager, table};

pub(crate) async fn list(page: Arc<Page>, hub: HubView) -> PageResult {
    let (schedules, report) =
        (hub.schedules("", page.query.get("page"), PAGE_ROWS).await?, hub.report().await?);
    let after = page.query.get("after");
    let of_server = hub.server_schedules(after, PAGE_ROWS).await?;
    let refused =
        report.refused.iter().find(|it| it.kind == ItemKind::Entity && it.name == "schedule");
    let headings = ["State", "Id", "Orchestrator", "Interval", "Last run", "Next run", "Actions"];
    page.live("Schedules", html! {
        div.title {
            h1 { "Schedules" }
            @if page.may(Call::PutSchedule) { div.actions { (form_button(&page.links.page("schedule-create"), "Create…")) } }
        }
        section #server-schedules {
            @if !of_server.items.is_empty() { (server_schedules::list(&page, &of_server.items)) }
            p.pager {
                @if !after.is_empty() { a href=(page.here().with("after", "")) { "‹ First" } }
                @if let Some(next) = &of_server.next { a href=(page.here().with("after", next)) { "Next ›" } }
            }
        }
        section #schedules {
            @if schedules.items.iter().any(|schedule| schedule.state == ScheduleState::Overdue) {
                div.headline.warning { p {
                    "A schedule is overdue. "
                    @match refused {
                        Some(it) => { (refusal(it)) " Remove that worker, then pause and resume the schedule." },
                        None => "A schedule runs only while a worker with scheduled tasks is connected.",
                    }
                } }
            }
            @if !schedules.items.is_empty() {
                h2 { "Schedules of the SDKs" }
                (table("Schedules", &headings, html! { @for it in &schedules.items { (row(&page, it)) } }))
            } @else if of_server.items.is_empty() {
                p.empty {
                    "This task hub has no schedules. A schedule starts an orchestration at planned times. The "
                    "scheduled tasks of the .NET and Python SDKs appear here too."
                }
            }
            (pager(&page, schedules.next.as_deref(), ["Previous", "Next"]))
        }
    })
}

fn row(page: &Page, schedule: &Schedule) -> Markup {
    let (links, id) = (&page.links, &schedule.schedule_id);
    let action =
        |form, label| html! { a href=(links.page(form).with("id", id)) data-dialog { (label) } };
    let (state, toggle) = match schedule.state {
        ScheduleState::Active => (badge("running", "active"), action("pause-schedule", "Pause…")),
        ScheduleState::Overdue => (badge("warning", "overdue"), action("pause-schedule", "Pause…")),
        ScheduleState::Paused => {
            (badge("suspended", "paused"), action("resume-schedule", "Resume…"))
        }
        ScheduleState::Unknown => (badge("pending", "unknown"), html! {}),
    };
    html! {
        tr data-key=(id) {
            td { (state) }
            td { a.id href=(links.instance(&format!("{SCHEDULE_PREFIX}{id}"))) { (name(id)) } }
            td { @if let Some(orchestrator) = &schedule.orchestration_name { (name(orchestrator)) } }
            td { (schedule.interval.as_deref().unwrap_or_default()) }
            @for time in [schedule.last_run_at, schedule.next_run_at] {
                td { @if let Some(time) = time { (relative_time(time)) } @else { "–" } }
            }
            td.links {
                @if let Some(orchestrator) = &schedule.orchestration_name {
                    a href=(links.list(&format!("name:{}", quote(orchestrator)))) { "Runs" }
                    @if page.may(Call::SignalEntity) {
                        a href=(links.page("start").with("schedule", id)) data-dialog { "Run now…" }
                        (toggle) (action("delete-schedule", "Delete…"))
                    }
                }
            }
        }
    }
}
