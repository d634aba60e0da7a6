//! The page "Rules": the limits of a task hub, with the work that runs and waits, and its handlers.

use std::sync::Arc;
use std::time::Duration;

use durahub_api::Call;
use durahub_api::handlers::Handlers;
use durahub_api::limit_options::{list_text, retry_time_text, time_or_never_text};
use durahub_api::model::{HubView, Limit};
use durahub_base::input::duration;
use maud::{Markup, html};

use crate::dashboard::page::{Page, PageResult};
use crate::dashboard::parts::text::{count, name, number};
use crate::dashboard::parts::{badge, form_button, table, warnings};

pub(crate) async fn show(page: Arc<Page>, hub: HubView) -> PageResult {
    let (limits, may_change) = (hub.limits().await?, page.may(Call::SetLimit));
    let handlers = hub.handlers()?;
    let mut notes: Vec<_> = limits.iter().filter_map(|it| it.warning.clone()).collect();
    // The form of a limit leads here.
    if let uncounted @ 1.. = page.query.number::<u64>("uncounted")? {
        let work = count(uncounted, "piece of work that was", "pieces of work that were");
        notes.push(format!("the limit that you have set does not count {work} already running"));
    }
    page.live("Rules", html! {
        div.title {
            h1 { "Rules" }
            @if may_change {
                div.actions {
                    (form_button(&page.links.page("limit-pause"), "Pause a name…"))
                    (form_button(&page.links.page("limit-set"), "Add a limit…"))
                }
            }
        }
        section #limits {
            (warnings(&notes))
            @if limits.is_empty() {
                p.empty {
                    "This task hub has no limits. A limit says how much work with a name may run at the same time, or "
                    "may start per second. A pause lets none start."
                }
            } @else {
                (limit_table(&page, &limits, None))
            }
        }
        section #handlers { (handler_section(&page, &handlers)) }
    })
}

/// On the page of one name, `subject` is this name. A button "Pause" there must not pause a whole pattern.
pub(super) fn limit_table(page: &Page, limits: &[Limit], subject: Option<&str>) -> Markup {
    let may_change = page.may(Call::SetLimit);
    let mut headings = vec!["State", "Name", "#Waiting", "#Running", "Limit", "Kind"];
    headings.extend(may_change.then_some("Actions"));
    let rows = html! {
        @for limit in limits {
            @let can_pause = subject.is_none_or(|name| name.to_lowercase() == limit.name);
            (row(page, limit, limits.iter().find(|it| it.pauses(limit)), may_change, can_pause))
        }
    };
    html! { div.limits { (table("Limits", &headings, rows)) } }
}

pub(super) fn handler_table(page: &Page, handlers: &[Handlers]) -> Markup {
    let form = page.may(Call::SetSettings).then(|| page.links.page("handler"));
    let mut headings = vec!["Orchestrator", "After a cancellation", "After a failure"];
    headings.extend(form.is_some().then_some("Actions"));
    let rows = html! {
        @for it in handlers {
            tr data-key=(it.orchestration) {
                @for text in it.cells() { td.id { (text) } }
                @if let Some(form) = form.clone() {
                    @let form = form.with("name", &it.orchestration);
                    td { (form_button(&form, "Change…")) }
                }
            }
        }
    };
    table("Handlers", &headings, rows)
}

fn handler_section(page: &Page, handlers: &[Handlers]) -> Markup {
    html! {
        div.title {
            h2 { "Handlers" }
            @if page.may(Call::SetSettings) { div.actions { (form_button(&page.links.page("handler"), "Add handlers…")) } }
        }
        @if handlers.is_empty() {
            p.muted { "No orchestration starts after a cancellation or a failure." }
        } @else {
            (handler_table(page, handlers))
        }
    }
}

/// `pause` is a paused limit that covers the name of this one.
fn row(
    page: &Page,
    limit: &Limit,
    pause: Option<&Limit>,
    may_change: bool,
    can_pause: bool,
) -> Markup {
    let per_tag = limit.per_tag.as_deref().unwrap_or_default();
    let button = |verb: &str, label: &str| {
        let link = page.links.page(&format!("limit-{verb}"));
        form_button(
            &link.with("kind", &limit.kind).with("name", &limit.name).with("per-tag", per_tag),
            label,
        )
    };
    html! {
        tr data-key={ (limit.kind) "/" (limit.name) "/" (per_tag) } {
            td {
                @match pause {
                    _ if limit.is_paused => (badge("suspended", "paused")),
                    Some(pattern) => (badge("suspended", &format!("paused by {}", name(&pattern.name)))),
                    None => (badge("running", "active")),
                }
            }
            td.id { (name(&limit.name)) }
            td.number data-label="waiting" { (number(limit.waiting)) }
            td.number data-label="running" { (limit.running.map_or_else(|| "–".to_owned(), number)) }
            td { (describe(limit)) }
            td { (limit.kind) }
            @if may_change {
                td { div.actions {
                    @if limit.is_paused { (button("resume", "Resume…")) } @else if can_pause { (button("pause", "Pause…")) }
                    (button("set", "Change…")) (button("lift", "Lift…"))
                } }
            }
        }
    }
}

/// The numbers of a limit. For a paused limit, they are those after a resume.
pub(crate) fn describe(limit: &Limit) -> String {
    let concurrent = if limit.is_paused { limit.resumes_with } else { limit.settings.concurrent };
    let time = |milliseconds| duration::format(Duration::from_millis(milliseconds));
    let parts = [
        concurrent.map(|count| format!("{} at a time", number(count))),
        limit.settings.per_second.map(|rate| format!("{rate} per second")),
        limit.settings.lease_milliseconds.map(|it| format!("lease {}", time(it))),
        limit.settings.timeout_milliseconds.map(|it| format!("timeout {}", time_or_never_text(it))),
        limit.settings.retry_for_milliseconds.map(|it| match it {
            1.. => format!("retried for {}", retry_time_text(it)),
            _ => format!("retried {}", retry_time_text(it)),
        }),
        limit
            .settings
            .once
            .map(|it| if it { "an id runs once" } else { "an id can run again" }.to_owned()),
        list_text(&limit.settings.retry_except)
            .map(|it| format!("not retried after {}", name(&it))),
        limit
            .settings
            .deadline_milliseconds
            .map(|it| format!("deadline {}", time_or_never_text(it))),
        limit.settings.batch.map(|size| format!("batches of {size}")),
    ];
    let mut parts: Vec<_> = parts.into_iter().flatten().collect();
    parts.extend(parts.is_empty().then(|| "no limit".to_owned()));
    parts.extend(limit.per_tag.as_ref().map(|tag| format!("for each {}", name(tag))));
    parts.join(", ")
}
