//! The overview of a task hub: counts, charts, recent failures and names.

use std::cmp::Reverse;
use std::sync::Arc;

use durahub_api::Call;
use durahub_api::idle_entities;
use durahub_api::model::{
    FailureGroup, Failures, HubCounts, HubReport, HubView, InstanceStatus, ItemKind, Point, SECOND,
    Series, SeriesRange, TaskHub, Time,
};
use durahub_base::input::words::quote;
use maud::{Markup, html};

use super::welcome::how_to_connect;
use crate::dashboard::links::{Link, Links, Section};
use crate::dashboard::page::{Page, PageResult};
use crate::dashboard::parts::chart::{Chart, percentiles};
use crate::dashboard::parts::text::{
    count, duration, error_name, minute, name, number, relative_time, rough_duration, shorten,
};
use crate::dashboard::parts::{badge, form_button, part, status_badge, tab, table};

/// Number of rows in the tables of failures and names, before and after a click on "Show more".
const ROWS: [usize; 2] = [12, 250];

/// Number of characters that the table of failures shows of a message.
const MESSAGE_LENGTH: usize = 140;

pub(crate) async fn show(page: Arc<Page>, hub: HubView) -> PageResult {
    let range = if page.query.get("range") == "24h" { SeriesRange::Day } else { SeriesRange::Hour };
    let (counts, report, series) =
        (hub.counts().await, hub.report().await?, hub.series(range).await);
    let is_empty = counts.as_ref().is_ok_and(|it| it.is_complete && it.total.total() == 0)
        && series.whole.wait.is_none();
    let failures = hub.recent_failures(range).await;
    page.live("Overview", html! {
        div.title {
            h1 { "Task hub " (hub.name) }
            a href=(page.links.section(Section::Workers)) {
                (count(report.workers.len(), "worker is connected", "workers are connected"))
            }
            @if page.may(Call::StartInstance) { div.actions { (form_button(&page.links.page("start"), "Start…")) } }
        }
        @if is_empty {
            section #welcome {
                p.lead { "This task hub has no orchestrations yet. Connect a worker, and start one." }
                p { "To look around first, run " code { "durahub demo" } ". It starts a second, temporary server with a small shop." }
                (how_to_connect(&page))
            }
        } @else {
            (part("counts", counts.as_ref().map(|it| totals(&page.links, it)).map_err(Clone::clone)))
            section #charts {
                (chart_title(&page, &series, range))
                @if page.query.has("table") {
                    (chart_table(&page.links, &series))
                } @else {
                    (charts(&page.links, &series, &report))
                }
            }
            div.halves {
                (part("failures", failures.map(|it| failure_table(&page, &it, range))))
                (part("names", counts.map(|it| name_table(&page, &it, &report))))
            }
        }
        (part("settings", hub.settings().map(|it| settings(&page, &it))))
    })
}

fn totals(links: &Links, counts: &HubCounts) -> Markup {
    html! {
        div.totals {
            @for status in InstanceStatus::ALL {
                @let total = counts.total.of(status);
                a href=(links.list(&format!("status:{}", status.name()))) {
                    b.bad[status == InstanceStatus::Failed && total > 0].muted[total == 0] { (number(total)) }
                    " " (status_badge(status))
                }
            }
        }
        @if !counts.is_complete {
            p.muted { "These numbers are incomplete. The server counts older instances once all nodes are upgraded." }
        }
    }
}

fn chart_title(page: &Page, series: &Series, range: SeriesRange) -> Markup {
    let is_table = page.query.has("table");
    html! {
        div.title {
            h2 { "Activity" }
            @if series.complete_since > series.whole.start {
                span.muted { "Measured since the last start of a node, " (relative_time(series.complete_since)) "." }
            }
            div.switch {
                (tab(&page.here().with("table", ""), "Charts", !is_table))
                (tab(&page.here().with("table", 1), "Table", is_table))
            }
            div.switch {
                (tab(&page.here().with("range", ""), "1 h", range == SeriesRange::Hour))
                (tab(&page.here().with("range", "24h"), "24 h", range == SeriesRange::Day))
            }
        }
    }
}

/// The list of the instances that have ended in one period.
fn ended_in(links: &Links, series: &Series, point: &Point) -> Link {
    links.list(&format!(
        "ended:{}..{}",
        point.start,
        Time(point.start.0 + series.period_seconds * SECOND)
    ))
}

fn charts(links: &Links, series: &Series, report: &HubReport) -> Markup {
    let (whole, backlog) = (&series.whole, &report.backlog);
    let link = |point: &Point| ended_in(links, series, point);
    let ended_title =
        format!("Ended per {}", if series.period_seconds == 60 { "minute" } else { "24 min" });
    let of_counts = |title, summary, layers| Chart::<Point> {
        title,
        summary,
        layers,
        is_stacked: true,
        format: number,
        link: None,
    };
    let of_times = |title, values, layers| Chart {
        is_stacked: false,
        format: |nanos| duration(nanos as i64),
        ..of_counts(title, percentiles(values), layers)
    };
    let (waiting, used, slots) = backlog.iter().fold((0, 0, 0), |sum, it| {
        (sum.0 + it.waiting, sum.1 + it.slots_used, sum.2 + it.slots_total)
    });
    let limited: u64 = backlog.iter().map(|it| it.limited).sum();
    let oldest =
        backlog.iter().filter_map(|it| it.since).min().map(|since| rough_duration(since.age()));
    let charts = [
        Chart {
            link: Some(&link),
            ..of_counts(
                &ended_title,
                html! { b { (number(whole.ended())) } " ended · " b { (number(whole.failed)) } " failed" },
                &[
                    ("failed", "red", |it| it.failed),
                    ("terminated", "grey", |it| it.terminated),
                    ("completed", "pale", |it| it.completed),
                ],
            )
        },
        Chart {
            link: Some(&link),
            ..of_times(
                "Duration",
                whole.duration,
                &[
                    ("p50", "blue", |it| it.duration.map_or(0, |it| it.p50_nanos as u64)),
                    ("p95", "pale", |it| it.duration.map_or(0, |it| it.p95_nanos as u64)),
                ],
            )
        },
        of_times(
            "Wait for a worker",
            whole.wait,
            &[
                ("p50", "blue", |it| it.wait.map_or(0, |it| it.p50_nanos as u64)),
                ("p95", "pale", |it| it.wait.map_or(0, |it| it.p95_nanos as u64)),
            ],
        ),
        of_counts(
            "Waiting work items",
            html! {
                b { (number(waiting + limited)) } " now"
                @if limited > 0 { " · " a href=(links.section(Section::Limits)) { (number(limited)) " for a limit" } }
                @if let Some(age) = oldest { " · oldest " b { (age) } }
            },
            &[
                ("turn", "blue", |it| it.waiting_orchestrators),
                ("activity", "pale", |it| it.waiting_activities),
                ("entity", "grey", |it| it.waiting_entities),
            ],
        ),
        of_counts(
            "Slots in use",
            html! { b { (number(used)) } " of " (number(slots)) " now" },
            &[("slots", "pale", |it| it.slots_used)],
        ),
    ];
    html! { div.charts { @for chart in charts { (chart.render(&series.points, |it| it.start)) } } }
}

fn chart_table(links: &Links, series: &Series) -> Markup {
    let headings = [
        "From",
        "#Ended",
        "#Failed",
        "#Terminated",
        "Duration",
        "Wait for a worker",
        "#Waiting turns",
        "#Waiting activities",
        "#Waiting entities",
        "#Slots in use",
    ];
    table(
        "Activity",
        &headings,
        html! {
            @for it in series.points.iter().rev() {
                tr {
                    td { (minute(it.start)) }
                    td.number { a href=(ended_in(links, series, it)) { (number(it.ended())) } }
                    @for value in [it.failed, it.terminated] { td.number { (number(value)) } }
                    td { (percentiles(it.duration)) }
                    td { (percentiles(it.wait)) }
                    @for n in [it.waiting_orchestrators, it.waiting_activities, it.waiting_entities, it.slots_used] {
                        td.number { (number(n)) }
                    }
                }
            }
        },
    )
}

/// Returns how many of `total` rows the table `id` shows, and the link to more rows.
fn row_limit(page: &Page, id: &str, total: usize) -> (usize, Markup) {
    let is_long = page.query.get("more") == id;
    let shown = ROWS[usize::from(is_long)];
    (
        shown,
        html! {
            @if total > shown {
                p.muted {
                    (number(total - shown)) " more. "
                    @if !is_long { a href=(page.here().with("more", id)) data-swap { "Show more" } }
                }
            }
        },
    )
}

fn failure_table(page: &Page, failures: &Failures, range: SeriesRange) -> Markup {
    let period = if range == SeriesRange::Day { "the last 24 hours" } else { "the last hour" };
    let ended = range.ended_filter();
    let (shown, more) = row_limit(page, "failures", failures.groups.len());
    let rows = html! {
        @for group in failures.groups.iter().take(shown) {
            @let error = group.error_type.as_ref().map(|it| format!(" error:{}", quote(it))).unwrap_or_default();
            @let filter = format!("status:{} {ended} name:{}{error}", group.status.name(), quote(&group.name));
            tr {
                td.number { b { (number(group.count)) @if !failures.is_complete { "+" } } }
                td {
                    a href=(page.links.list(&filter)) {
                        @match &group.error_type {
                            Some(error) => (error_name(error)),
                            None => { "(" (group.status.name()) ")" },
                        }
                    }
                }
                td { (name(&group.name)) }
                td.muted { (relative_time(group.last_at)) }
            }
            (message_rows(&page.links, group, &filter))
        }
    };
    html! {
        h2 { "Failed in " (period) }
        @if failures.groups.is_empty() {
            p.muted { "No instance has failed in " (period) "." }
        } @else {
            (table("Failures", &["#Count", "Error", "Orchestrator", "Last"], rows)) (more)
        }
    }
}

/// The rows below an error. Its type can say little: in Go, most errors are called `errorString`.
fn message_rows(links: &Links, group: &FailureGroup, filter: &str) -> Markup {
    let others = group.count - group.messages.iter().map(|it| it.count).sum::<u64>();
    html! {
        @for message in &group.messages {
            @let is_only = message.count == group.count;
            @let text = shorten(&message.text, MESSAGE_LENGTH);
            tr {
                td.number.muted { @if !is_only { (number(message.count)) } }
                td.wrap colspan="3" {
                    @match message.filter_word().filter(|_| !is_only) {
                        Some(word) => { a href=(links.list(&format!("{filter} {word}"))) { (text) } },
                        None => { (text) },
                    }
                }
            }
        }
        @if others > 0 && !group.messages.is_empty() {
            tr { td.number.muted { (number(others)) } td.muted colspan="3" { "with other messages" } }
        }
    }
}

fn name_table(page: &Page, counts: &HubCounts, report: &HubReport) -> Markup {
    let mut names: Vec<_> = counts.by_name.iter().collect();
    names.sort_by_key(|(_, counts)| {
        Reverse((counts.active() + counts.of(InstanceStatus::Failed), counts.total()))
    });
    let (shown, more) = row_limit(page, "names", names.len());
    let others =
        counts.total.total().saturating_sub(names.iter().map(|(_, counts)| counts.total()).sum());
    let rows = html! {
        @for (orchestrator, counts) in names.into_iter().take(shown) {
            @let list = |status: &str| page.links.list(&format!("name:{}{status}", quote(orchestrator)));
            tr {
                td { a href=(list("")) { (name(orchestrator)) } }
                @for (value, status) in [
                    (counts.active(), " status:pending,running,suspended"),
                    (counts.of(InstanceStatus::Failed), " status:failed"),
                    (counts.of(InstanceStatus::Completed), " status:completed"),
                ] {
                    td.number.muted { @if value == 0 { "–" } @else { a href=(list(status)) { (number(value)) } } }
                }
                td.number {
                    @match report.workers.iter().filter(|it| it.accepts(ItemKind::Orchestrator, orchestrator)).count() {
                        0 if counts.active() > 0 => (badge("warning", "none")),
                        workers => (workers),
                    }
                }
            }
        }
    };
    html! {
        h2 { "Orchestrators" }
        (table("Orchestrators", &["Name", "#Active", "#Failed", "#Completed", "#Workers"], rows)) (more)
        @if others > 0 { p.muted { (count(others, "instance has", "instances have")) " other names." } }
    }
}

fn settings(page: &Page, hub: &TaskHub) -> Markup {
    let times: Vec<_> = hub
        .retention
        .iter()
        .map(|(status, time)| match time.milliseconds {
            0 => format!("{} instances forever", status.name()),
            millis => {
                format!("{} instances for {}", status.name(), duration(millis as i64 * 1_000_000))
            }
        })
        .collect();
    let keeps_all = hub.retention.values().all(|time| time.milliseconds == 0);
    html! {
        p.footnote {
            span { "This task hub keeps " @if keeps_all { "all instances forever" } @else { (times.join(", ")) } "." }
            @for (setting, time) in hub.settings.iter().filter(|(_, it)| it.value != "off") {
                @if let Some(entities) = setting.strip_prefix(idle_entities::PREFIX) {
                    span { "Idle entities " code { (name(entities)) } " expire after " (time.value) "." }
                }
            }
            @if page.may(Call::SetSettings) { a href=(page.links.page("settings")) data-dialog { "Change settings…" } }
            @if page.may(Call::DeleteTaskHub) && page.caller.backend.api.allows_hub_calls() {
                a href=(page.links.page("delete-hub")) data-dialog { "Delete task hub…" }
            }
        }
    }
}
