//! The page of one activity, orchestration or entity name.

use std::sync::Arc;

use durahub_api::Call;
use durahub_api::model::{HubView, ItemKind, NameHealth, RunPoint};
use durahub_base::input::words::quote;
use maud::{Markup, html};
use tonic::Status;

use super::{badges, chart_of_runs, error, footnote};
use crate::dashboard::links::{Link, Links, Section};
use crate::dashboard::page::{Page, PageResult};
use crate::dashboard::pages::limits::{handler_table, limit_table};
use crate::dashboard::parts::attention::{held_text, pause_link, resend_link, trouble};
use crate::dashboard::parts::chart::{Chart, percentiles};
use crate::dashboard::parts::text::{count, duration, minute, name, number, relative_time};
use crate::dashboard::parts::{
    PAGE_ROWS, badge, form_button, instance_link, meter, part, tab, table,
};

pub(crate) async fn show(page: Arc<Page>, hub: HubView) -> PageResult {
    let wanted = page.query.get("name");
    let kind = ItemKind::ALL.into_iter().find(|it| it.limit_name() == page.path.get("kind"));
    let kind = kind.ok_or_else(|| Status::not_found("this page does not exist"))?;
    let health = hub.health(Some(wanted)).await?;
    let back = html! { nav.ancestors aria-label="Parents" { a href=(page.links.section(Section::Health)) { "Health" } } };
    let Some(it) = health.names.iter().find(|it| it.kind == kind) else {
        return page.live(
            wanted,
            html! {
                section #head { (back) h1 { (name(wanted)) } }
                p.empty { "No " (kind.limit_name()) " with this name has run in this time." }
                (footnote(&health))
            },
        );
    };
    let (workers, rules) = (workers(&page, &hub, it).await, rules(&page, &hub, it).await);
    let may_be_retried = kind == ItemKind::Activity && it.is_exact() && hub.has_retry_rule();
    let resend = resend_link(&page, &it.name).filter(|_| may_be_retried);
    page.live(&it.name, html! {
        section #head {
            (back)
            div.title {
                h1 { (name(&it.name)) } span.muted { (kind.limit_name()) } (badges(it))
                div.actions {
                    @if let Some(link) = resend { (form_button(&link, "Resend…")) }
                    @if let Some(link) = pause_link(&page, it) { (form_button(&link, "Pause…")) }
                }
            }
        }
        section #headline { (headline(&page, it)) }
        section #charts { (charts(&page, it)) }
        section #causes { (causes(&page.links, it)) }
        @if it.is_exact() { (part("rules", rules)) (part("workers", workers)) }
        (footnote(&health))
    })
}

fn headline(page: &Page, it: &NameHealth) -> Markup {
    html! {
        div.headline.failed[it.failing.is_some()].warning[it.failing.is_none() && (it.slowdown.is_some() || !it.held.is_empty())] {
            @if let Some(text) = trouble(page, it) { p { (text) } }
            @for held in &it.held {
                p {
                    (held_text(held)) " For example, " (instance_link(&page.links, &held.instance_id))
                    @if let Some(message) = &held.error_message { ": " (message) }
                }
            }
            p { (count(it.running, "is", "are")) " running, and " (count(it.waiting, "is", "are")) " waiting." }
            @if it.is_exact() {
                p.links { @for (label, link) in affected(&page.links, it) { a href=(link) { (label) " ›" } " " } }
            }
        }
    }
}

fn affected(links: &Links, it: &NameHealth) -> Vec<(&'static str, Link)> {
    let (key, active) = match it.kind {
        ItemKind::Orchestrator => ("name", "Active instances"),
        ItemKind::Activity => ("step", "Instances at this step"),
        ItemKind::Entity => {
            return vec![(
                "Entities",
                links.section(Section::Entities).with("prefix", format!("@{}@", it.name)),
            )];
        }
    };
    let list = |words: &str| links.list(&format!("{key}:{} {words}", quote(&it.name)));
    vec![
        ("Retrying instances", list("retrying:yes")),
        ("Failed instances", list("status:failed ended:-1h")),
        (active, list("status:pending,running,suspended")),
    ]
}

fn charts(page: &Page, it: &NameHealth) -> Markup {
    let is_table = page.query.has("table");
    let durations = Chart::<RunPoint> {
        title: "Duration",
        summary: percentiles(it.duration),
        layers: &[
            ("p50", "blue", |it| it.duration.map_or(0, |it| it.p50_nanos as u64)),
            ("p95", "pale", |it| it.duration.map_or(0, |it| it.p95_nanos as u64)),
        ],
        is_stacked: false,
        format: |nanos| duration(nanos as i64),
        link: None,
    };
    let rows = html! {
        @for point in it.points.iter().rev().filter(|point| point.runs > 0) {
            tr {
                td { (minute(point.start)) }
                td.number { (number(point.runs)) }
                td.number { (number(point.failed)) }
                td { (percentiles(point.duration)) }
            }
        }
    };
    html! {
        div.title {
            h2 { "Last hour" }
            div.switch {
                (tab(&page.here().with("table", ""), "Charts", !is_table))
                (tab(&page.here().with("table", 1), "Table", is_table))
            }
        }
        @if is_table {
            (table("Runs", &["From", "#Runs", "#Failed", "Duration"], rows))
        } @else {
            div.charts { @for chart in [chart_of_runs(it), durations] { (chart.render(&it.points, |it| it.start)) } }
        }
    }
}

fn causes(links: &Links, it: &NameHealth) -> Markup {
    let rows = html! {
        @for cause in &it.causes {
            tr {
                td.number { b { (number(cause.count)) } }
                td.wrap { (error(&cause.last)) }
                td.muted { (relative_time(cause.first_at)) }
                td.muted { (relative_time(cause.last.at)) }
                td { (instance_link(links, &cause.last.instance_id)) }
            }
        }
    };
    html! {
        h2 { "Errors by cause" }
        @if it.causes.is_empty() {
            p.muted { "Nothing has failed." }
        } @else {
            (table("Errors", &["#Count", "Last error with this cause", "First", "Last", "Last instance"], rows))
        }
    }
}

async fn rules(page: &Page, hub: &HubView, it: &NameHealth) -> Result<Markup, Status> {
    let mut limits = hub.limits().await?;
    limits.retain(|limit| limit.kind == it.kind.limit_name() && it.matches(&limit.name));
    let mut handlers = hub.handlers()?;
    handlers.retain(|rule| it.kind == ItemKind::Orchestrator && it.matches(&rule.orchestration));
    let add =
        page.links.page("limit-set").with("kind", it.kind.limit_name()).with("name", &it.name);
    Ok(html! {
        h2 { "Rules" }
        @if limits.is_empty() {
            p.muted {
                "No limit applies to this name. "
                @if page.may(Call::SetLimit) && it.can_have_own_rule() { a href=(add) data-dialog { "Add a limit…" } }
            }
        } @else {
            (limit_table(page, &limits, Some(&it.name)))
        }
        @if !handlers.is_empty() { (handler_table(page, &handlers)) }
    })
}

async fn workers(page: &Page, hub: &HubView, it: &NameHealth) -> Result<Markup, Status> {
    let report = hub.report().await?;
    let workers: Vec<_> =
        report.workers.iter().filter(|worker| worker.accepts(it.kind, &it.name)).collect();
    let rows = html! {
        @for worker in workers.iter().take(PAGE_ROWS) {
            @let slots = &worker.slots[&it.kind];
            tr {
                td { (name(&worker.name)) @if worker.is_silent { " " (badge("warning", "silent")) } }
                td { (name(&worker.sdk)) }
                td { (meter(slots.used.into(), slots.total.into())) (number(slots.used)) " of " (number(slots.total)) }
                td.muted { (relative_time(worker.connected_at)) }
            }
        }
    };
    Ok(html! {
        h2 { "Workers" }
        @if workers.is_empty() {
            p { (badge("warning", "No connected worker accepts this name.")) }
        } @else {
            (table("Workers", &["Name", "SDK", "Slots in use, for all names", "Connected"], rows))
        }
        @if workers.len() > PAGE_ROWS {
            p { a href=(page.links.section(Section::Workers)) { (number(workers.len() - PAGE_ROWS)) " more" } }
        }
    })
}
