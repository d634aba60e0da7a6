//! The table of the schedules that the server runs, and the page of one such schedule.

use std::sync::Arc;

use durahub_api::Call;
use durahub_api::model::{HubView, ScheduleGap, ServerSchedule};
use durahub_base::clock::exact_duration;
use maud::{Markup, html};

use crate::dashboard::links::Section;
use crate::dashboard::page::{Page, PageResult};
use crate::dashboard::parts::attention::gap_text;
use crate::dashboard::parts::text::{exact_time, in_zone, name, number, relative_time, shorten};
use crate::dashboard::parts::{badge, form_button, instance_link, status_badge, table, warnings};

pub(super) fn list(page: &Page, schedules: &[ServerSchedule]) -> Markup {
    table(
        "Schedules of the server",
        &["State", "Name", "Orchestrator", "Times", "Last run", "Next run"],
        html! {
            @for schedule in schedules {
                tr data-key=(schedule.name) {
                    td { (state(schedule)) }
                    td { a.id href=(page.links.schedule(&schedule.name)) { (schedule.name) } }
                    td { (name(&schedule.settings.orchestration)) }
                    td { (schedule.settings.times()) }
                    td {
                        @if let Some(run) = schedule.runs.first() { (status_badge(run.status)) " " (relative_time(run.started_at)) }
                        @else { "–" }
                    }
                    td { @if let Some(time) = schedule.next_times.first() { (relative_time(*time)) } @else { "–" } }
                }
            }
        },
    )
}

pub(crate) async fn show(page: Arc<Page>, hub: HubView) -> PageResult {
    let (schedule, links) = (hub.server_schedule(page.path.get("schedule")).await?, &page.links);
    let toggle = if schedule.is_paused { ("resume", "Resume…") } else { ("pause", "Pause…") };
    let forms = [
        ("trigger", "Trigger…"),
        toggle,
        ("update", "Change…"),
        ("backfill", "Backfill…"),
        ("delete", "Delete…"),
    ];
    page.live(&schedule.name, html! {
        nav.ancestors aria-label="Parents" { a href=(links.section(Section::Schedules)) { "Schedules" } }
        div.title {
            h1 { (schedule.name) }
            div.actions {
                @if page.may(Call::PutSchedule) {
                    @for (verb, label) in forms {
                        (form_button(&links.page(&format!("schedule-{verb}")).with("schedule", &schedule.name), label))
                    }
                }
            }
        }
        section #gap { @if let Some(gap) = &schedule.gap { (gap_headline(&page, &schedule, gap)) } }
        section #facts { (warnings(&schedule.warnings)) (facts(&schedule)) }
        section #next {
            @if !schedule.next_times.is_empty() {
                h2 { "Next times" }
                @let zone = schedule.settings.zone.as_deref().unwrap_or_default();
                (table("Next times", &["Planned", &format!("In {zone}"), "From now"], html! {
                    @for time in &schedule.next_times {
                        tr { td { (exact_time(*time)) } td { (in_zone(*time, zone)) } td { (relative_time(*time)) } }
                    }
                }))
            }
        }
        section #runs {
            h2 { "Last runs" }
            @if schedule.runs.is_empty() {
                p.empty { "The schedule has not started an orchestration yet." }
            } @else {
                (table("Last runs", &["Status", "Id", "Planned", "Started", "Ended"], html! {
                    @for run in &schedule.runs {
                        tr data-key=(run.instance_id) {
                            td { (status_badge(run.status)) }
                            td { (instance_link(links, &run.instance_id)) }
                            td { (exact_time(run.planned_at)) }
                            td { (relative_time(run.started_at)) }
                            td { @if let Some(time) = run.ended_at { (relative_time(time)) } @else { "–" } }
                        }
                    }
                }))
                p { a href=(links.list(&format!("tag:durahub.schedule={}", schedule.name))) { "All runs ›" } }
            }
        }
    })
}

fn gap_headline(page: &Page, schedule: &ServerSchedule, gap: &ScheduleGap) -> Markup {
    html! {
        div.headline.warning {
            p { (gap_text(page, &schedule.name, gap)) }
            p {
                @if let Some(run) = &gap.blocking_instance_id {
                    "See " (instance_link(&page.links, run)) ". "
                }
                @if !gap.is_open { "The gap has ended. " }
                @if gap.waiting > 0 {
                    "The runs start one after the other when it has ended. A pause drops them."
                } @else {
                    "The lost runs do not start by themselves. A backfill adds them."
                }
            }
        }
    }
}

fn facts(schedule: &ServerSchedule) -> Markup {
    let settings = &schedule.settings;
    let counts = [
        ("Waiting", schedule.waiting.into(), "for the previous run"),
        ("Skipped", schedule.skipped, "because of an overlap or a pause"),
        ("Missed", schedule.missed, "during an outage"),
        ("Existing", schedule.existing, "not started, because the instance existed"),
    ];
    html! {
        dl.facts {
            dt { "State" } dd { (state(schedule)) }
            dt { "Times" } dd { (settings.times()) }
            @if let Some(time) = settings.first_at { dt { "First" } dd { (exact_time(time)) } }
            @if let Some(time) = settings.last_at { dt { "Last" } dd { (exact_time(time)) } }
            @if let Some(seconds @ 1..) = settings.jitter_seconds { dt { "Jitter" } dd { (exact_duration(seconds)) } }
            @if let Some(overlap) = settings.overlap { dt { "Overlap" } dd { (overlap.name()) } }
            @if let Some(seconds) = settings.catch_up_seconds { dt { "Catch up" } dd { (exact_duration(seconds)) } }
            dt { "Orchestrator" } dd { (name(&settings.orchestration)) }
            @if let Some(version) = &settings.version { dt { "Version" } dd { (name(version)) } }
            @if let Some(input) = &settings.input { dt { "Input" } dd { code { (shorten(input, 300)) } } }
            @for (key, value) in settings.tags.iter().take(20) { dt { "Tag" } dd { (name(key)) "=" (name(value)) } }
            @for (label, count, reason) in counts {
                @if count > 0 { dt { (label) } dd { (number(count)) " " (reason) } }
            }
        }
    }
}

fn state(schedule: &ServerSchedule) -> Markup {
    let (symbol, word) = match schedule.is_paused {
        true => ("suspended", "paused"),
        false if schedule.next_times.is_empty() => ("completed", "finished"),
        false => ("running", "active"),
    };
    match &schedule.gap {
        Some(gap) => badge("warning", &format!("{word}, {}", gap.summary)),
        None => badge(symbol, word),
    }
}
