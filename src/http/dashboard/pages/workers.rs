//! The workers of a task hub, and the work that they do not accept or do not know.

use std::collections::BTreeMap;
use std::sync::Arc;

use durahub_api::model::{HubReport, HubView, ItemKind, Time, Worker};
use maud::{Markup, html};

use super::welcome::how_to_connect;
use crate::dashboard::links::Links;
use crate::dashboard::page::{Page, PageResult};
use crate::dashboard::parts::attention::refusal;
use crate::dashboard::parts::text::{count, name, number, relative_time, rough_duration, sentence};
use crate::dashboard::parts::{PAGE_ROWS, badge, instance_link, meter, pager, table};

/// Maximum number of rows in the table of names, and of different labels of workers in each row.
const NAMES_MAX: usize = 150;
const WORKERS_PER_NAME: usize = 4;

pub(crate) async fn show(page: Arc<Page>, hub: HubView) -> PageResult {
    let report = hub.report().await?;
    let first = page.query.number::<usize>("page")?.min(report.workers.len());
    let next = Some(first + PAGE_ROWS)
        .filter(|next| *next < report.workers.len())
        .map(|next| next.to_string());
    page.live("Workers", html! {
        div.title { h1 { "Workers" } }
        section #headline {
            div.headline.warning[report.workers.is_empty()] {
                p {
                    @match report.workers.len() {
                        0 => "No worker is",
                        workers => (count(workers, "worker is", "workers are")),
                    }
                    " connected to task hub " (hub.name) "."
                }
                @for node in &report.missing_nodes { p { "Node " (node) " does not answer. Its workers are missing." } }
            }
        }
        section #unclaimed { @if !report.unclaimed.is_empty() { (unclaimed(&page.links, &report)) } }
        section #refused { (refused(&page.links, &report)) }
        section #rejected { (rejected(&hub, &report)) }
        section #workers {
            @if report.workers.is_empty() {
                h2 { "Start a worker" } (how_to_connect(&page))
            } @else {
                h2 { "Connected workers" } (workers(&report.workers[first..]))
                (pager(&page, next.as_deref(), ["Previous", "Next"]))
            }
        }
        section #names .handled { (names(&report.workers)) }
    })
}

fn unclaimed(links: &Links, report: &HubReport) -> Markup {
    html! {
        h2 { "Names without a worker" }
        (table("Names without a worker", &["Name", "Kind", "#Waiting", "#Oldest", "Instance", "Hint"], html! {
            @for it in report.unclaimed.iter().take(PAGE_ROWS) {
                tr {
                    td {
                        (badge("warning", &name(&it.name)))
                        @if !it.version.is_empty() { span.muted { " version " (name(&it.version)) } }
                    }
                    td { (it.kind.name()) }
                    td.number { (number(it.waiting)) }
                    td.number { (rough_duration(it.since.age())) }
                    td { @if !it.instance_id.is_empty() { (instance_link(links, &it.instance_id)) } }
                    td {
                        @match &it.similar_name {
                            Some(same) if same.eq_ignore_ascii_case(&it.name) => "No worker accepts this version.",
                            Some(similar) => { "Similar name: " b { (name(similar)) } },
                            None => "Start a worker that has registered this name.",
                        }
                    }
                }
            }
        }))
        (omitted(report.unclaimed.len(), PAGE_ROWS))
    }
}

fn refused(links: &Links, report: &HubReport) -> Markup {
    let Some(newest) = report.refused.first() else { return html! {} };
    html! {
        h2 { "Refused names" }
        p { (refusal(newest)) " Use one task hub per application, or " (newest.remedy) "." }
        (table("Refused names", &["Name", "Kind", "#Refused", "Last", "Instance", "Worker"], html! {
            @for it in report.refused.iter().take(PAGE_ROWS) {
                tr {
                    td { (badge("warning", &name(&it.name))) }
                    td { (it.kind.name()) }
                    td.number { (number(it.count)) }
                    td { (relative_time(it.last_at)) }
                    td { (instance_link(links, &it.instance_id)) }
                    td {
                        span title=(it.worker) { (name(&report.worker_label(&it.worker))) }
                        @if report.workers.iter().all(|worker| worker.name != it.worker) { ", disconnected" }
                    }
                }
            }
        }))
        (omitted(report.refused.len(), PAGE_ROWS))
    }
}

fn rejected(hub: &HubView, report: &HubReport) -> Markup {
    let rejected: Vec<_> =
        report.rejected.iter().filter(|it| it.hub == hub.name && !it.is_hub_missing).collect();
    html! {
        @if !rejected.is_empty() {
            h2 { "Rejected workers" }
            (table("Rejected workers", &["Address", "Last attempt", "Reason"], html! {
                @for it in rejected {
                    tr {
                        td.id { (it.address) } td { (relative_time(Time(it.time))) } td.wrap { (sentence(&it.reason)) }
                    }
                }
            }))
        }
    }
}

fn workers(workers: &[Worker]) -> Markup {
    let headings = [
        "Worker",
        "Address",
        "SDK",
        "Identity",
        "#Node",
        "Connected",
        "Orchestrators",
        "Activities",
        "Entities",
        "#Names",
    ];
    table(
        "Connected workers",
        &headings,
        html! {
            @for it in workers.iter().take(PAGE_ROWS) {
                tr {
                    td.strong.wrap title=(it.name) { (name(&it.label())) @if it.is_silent { " " (badge("warning", "silent")) } }
                    td.id { (it.address) }
                    td title=(it.sdk) { (name(it.sdk.split(' ').next().unwrap_or_default())) }
                    td { (name(&it.identity)) }
                    td.number { (it.node) }
                    td { (relative_time(it.connected_at)) }
                    @for slots in it.slots.values() {
                        td {
                            (meter(slots.used.into(), slots.total.into()))
                            (number(slots.used)) "/" (number(slots.total))
                        }
                    }
                    @let names: Option<usize> = it.slots.values().map(|slots| slots.names.as_ref().map(Vec::len)).sum();
                    td.number { @if let Some(names) = names { (names) } @else { "all" } }
                }
            }
        },
    )
}

/// Shows which workers handle each name. Only workers with work item filters tell their names.
fn names(workers: &[Worker]) -> Markup {
    let mut names: BTreeMap<(ItemKind, &str), Vec<&Worker>> = BTreeMap::new();
    for worker in workers {
        for (kind, slots) in &worker.slots {
            slots
                .names
                .iter()
                .flatten()
                .for_each(|it| names.entry((*kind, it)).or_default().push(worker));
        }
    }
    let unfiltered = workers
        .iter()
        .filter(|worker| worker.slots.values().any(|slots| slots.names.is_none()))
        .count();
    html! {
        @if !workers.is_empty() { h2 { "Names and their workers" } }
        @if unfiltered > 0 {
            p.muted {
                (count(unfiltered, "worker has", "workers have")) " no work item filters. "
                "Such a worker receives all work of the task hub, and does not tell its names."
            }
        }
        @if !names.is_empty() {
            (table("Names and their workers", &["Name", "Kind", "#Workers", "Handled by"], html! {
                @for ((kind, handled), workers) in names.iter().take(NAMES_MAX) {
                    tr {
                        td { (name(handled)) } td { (kind.name()) } td.number { (workers.len()) }
                        td.muted.wrap { (handled_by(workers)) }
                    }
                }
            }))
        }
        (omitted(names.len(), NAMES_MAX))
    }
}

/// Lists workers. Those with the same label share an entry, such as `Go worker at 10.0.0.5 ×3`.
fn handled_by(workers: &[&Worker]) -> String {
    let mut labels: BTreeMap<String, usize> = BTreeMap::new();
    for worker in workers {
        *labels.entry(worker.label()).or_default() += 1;
    }
    let mut entries = Vec::new();
    for (label, times) in labels.iter().take(WORKERS_PER_NAME) {
        entries.push(match *times {
            1 => name(label),
            times => format!("{} ×{}", name(label), number(times)),
        });
    }
    if labels.len() > WORKERS_PER_NAME {
        entries.push("…".to_owned());
    }
    entries.join(", ")
}

fn omitted(total: usize, shown: usize) -> Markup {
    html! { @if total > shown { p.muted { (number(total - shown)) " more." } } }
}
