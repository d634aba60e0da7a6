//! The health of all names as one table. [`name`] is the page of one name.

pub(in crate::dashboard) mod name;

use std::cmp::Ordering;
use std::sync::Arc;

use durahub_api::model::{
    HubHealth, HubView, ItemKind, NameHealth, OTHER_NAMES, RunError, RunPoint,
};
use maud::{Markup, html};

use crate::dashboard::page::{Page, PageResult};
use crate::dashboard::parts::chart::Chart;
use crate::dashboard::parts::text::{self, duration, error_name, number, relative_time};
use crate::dashboard::parts::{badge, pager, tab};

const ROWS: usize = 100;

struct Column {
    /// Value of the parameter `sort`. A `-` before it reverses the order.
    key: &'static str,
    heading: &'static str,
    /// The highest value comes first. `None` sorts by name.
    value: Option<fn(&NameHealth) -> i64>,
}

const NAME: Column = Column { key: "name", heading: "Name", value: None };
const NUMBERS: [Column; 7] = [
    Column { key: "runs", heading: "Runs", value: Some(|it| it.runs as i64) },
    Column { key: "failed", heading: "Failed", value: Some(|it| it.failed as i64) },
    Column {
        key: "share",
        heading: "Share",
        value: Some(|it| (it.failed * 1_000_000).div_ceil(it.runs.max(1)) as i64),
    },
    Column {
        key: "p50",
        heading: "p50",
        value: Some(|it| it.duration.map_or(0, |it| it.p50_nanos)),
    },
    Column {
        key: "p95",
        heading: "p95",
        value: Some(|it| it.duration.map_or(0, |it| it.p95_nanos)),
    },
    Column { key: "running", heading: "Running", value: Some(|it| it.running as i64) },
    Column { key: "waiting", heading: "Waiting", value: Some(|it| it.waiting as i64) },
];
const LAST_ERROR: Column = Column {
    key: "error",
    heading: "Last error",
    value: Some(|it| it.last_error.as_ref().map_or(0, |it| it.at.0)),
};

impl Column {
    fn compare(&self, a: &NameHealth, b: &NameHealth) -> Ordering {
        match self.value {
            Some(value) => value(b).cmp(&value(a)),
            None => a.name.to_lowercase().cmp(&b.name.to_lowercase()),
        }
    }

    fn heading(&self, page: &Page, is_number: bool) -> Markup {
        let sort = page.query.get("sort");
        let next = if sort == self.key { format!("-{}", self.key) } else { self.key.to_owned() };
        let order =
            if sort.starts_with('-') == self.value.is_some() { "ascending" } else { "descending" };
        html! {
            th.number[is_number] aria-sort=[(sort.trim_start_matches('-') == self.key).then_some(order)] {
                a href=(page.here().with("sort", next).with("page", "")) data-swap { (self.heading) }
            }
        }
    }
}

pub(crate) async fn show(page: Arc<Page>, hub: HubView) -> PageResult {
    let (health, kind, sort) =
        (hub.health(None).await?, page.query.get("kind"), page.query.get("sort"));
    let mut names: Vec<_> =
        health.names.iter().filter(|it| ["", it.kind.limit_name()].contains(&kind)).collect();
    if let Some(column) =
        NUMBERS.iter().chain([&NAME, &LAST_ERROR]).find(|it| it.key == sort.trim_start_matches('-'))
    {
        names.sort_by(|a, b| {
            if sort.starts_with('-') { column.compare(b, a) } else { column.compare(a, b) }
        });
    }
    let first = page.query.number::<usize>("page")?.min(names.len());
    let next = (first + ROWS < names.len()).then(|| (first + ROWS).to_string());
    let views = [
        ("All", ""),
        ("Activities", "activity"),
        ("Orchestrations", "orchestration"),
        ("Entities", "entity"),
    ];
    page.live("Health", html! {
        div.title {
            h1 { "Health" }
            nav.tabs aria-label="Kinds of names" {
                @for (label, view) in views { (tab(&page.here().with("kind", view).with("page", ""), label, view == kind)) }
            }
        }
        section #health {
            @if names.is_empty() {
                p.empty { "Nothing has run in this time. Each activity, orchestration and entity appears here with its first work." }
            } @else {
                div.scroll.health role="group" aria-label="Names" tabindex="0" {
                    table {
                        thead { tr {
                            (NAME.heading(&page, false))
                            @for column in &NUMBERS { (column.heading(&page, true)) }
                            th.trend { "Last hour" }
                            (LAST_ERROR.heading(&page, false))
                        } }
                        tbody { @for it in names.iter().skip(first).take(ROWS) { (row(&page, it)) } }
                    }
                }
                (pager(&page, next.as_deref(), ["Previous", "Next"]))
            }
            (footnote(&health))
        }
    })
}

fn row(page: &Page, it: &NameHealth) -> Markup {
    let count = |value: u64| (value > 0).then(|| number(value));
    let cells = [
        ("runs", count(it.runs), false),
        ("failed", count(it.failed), it.failing.is_some()),
        ("", (it.failed > 0).then(|| it.failed_share()), it.failing.is_some()),
        ("p50", it.duration.map(|it| duration(it.p50_nanos)), false),
        ("p95", it.duration.map(|it| duration(it.p95_nanos)), false),
        ("running", count(it.running), false),
        ("waiting", count(it.waiting), false),
    ];
    html! {
        tr data-key={ (it.kind.name()) "/" (it.name) } {
            td.name {
                a.strong href=(page.links.health_of(it.kind, &it.name)) { (text::name(&it.name)) } " "
                small { (it.kind.limit_name()) } (badges(it))
            }
            @for (label, text, is_bad) in cells {
                td.number.bad[is_bad].muted[text.is_none()] data-label=(label) { (text.as_deref().unwrap_or("–")) }
            }
            td.trend { (chart_of_runs(it).render_small(&it.points)) }
            td.cut {
                @if let Some(held) = it.held.first() {
                    (number(held.count)) " held by " span.bad { (text::name(&held.error_type)) }
                    @if let Some(message) = &held.error_message { ": " (message) }
                } @else if let Some(last) = &it.last_error { span.muted { (relative_time(last.at)) } " " (error(last)) }
            }
        }
    }
}

fn badges(it: &NameHealth) -> Markup {
    html! {
        @if it.failing.is_some() { " " (badge("failed", "failing")) }
        @if !it.held.is_empty() { " " (badge("warning", "held")) }
        @if it.slowdown.is_some() { " " (badge("warning", "slow")) }
        @if it.is_paused { " " (badge("suspended", "paused")) }
    }
}

fn error(error: &RunError) -> Markup {
    html! {
        span.bad { (error_name(&error.error_type)) }
        @if let Some(message) = &error.error_message { ": " (message) }
    }
}

fn chart_of_runs(it: &NameHealth) -> Chart<'static, RunPoint> {
    Chart {
        title: match it.kind {
            ItemKind::Orchestrator => "Ended per minute",
            ItemKind::Activity => "Attempts per minute",
            ItemKind::Entity => "Operations per minute",
        },
        summary: html! { b { (number(it.runs)) } " " (it.noun()) " · " b { (number(it.failed)) } " failed (" (it.failed_share()) ")" },
        layers: &[("failed", "red", |it| it.failed), ("other", "pale", |it| it.runs - it.failed)],
        is_stacked: true,
        format: number,
        link: None,
    }
}

fn footnote(health: &HubHealth) -> Markup {
    html! {
        p.footnote {
            span {
                "The column Runs counts the attempts of an activity, the ended generations of an orchestration, or the operations of an entity. "
                "The figures cover the last hour, and the durations only successes."
                @if health.complete_since > health.since {
                    " A node started " (relative_time(health.complete_since)) ", and has no earlier figures."
                }
                @for node in &health.missing_nodes { " The figures of node " (node) " are missing." }
                @if health.names.iter().any(|it| it.name == OTHER_NAMES) {
                    " There are too many names to show each, so " (OTHER_NAMES) " sums up the rarest ones."
                }
            }
        }
    }
}
