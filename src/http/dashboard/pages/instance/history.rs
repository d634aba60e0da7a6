//! The history as text: the steps with their results, or the raw events.

use durahub_api::model::{Execution, HubView, StepDetails, Time, excerpt};
use maud::{Markup, html};
use tonic::Status;

use super::states::{kind_name, state_class, state_name};
use crate::dashboard::page::Page;
use crate::dashboard::parts::payload::HIDDEN;
use crate::dashboard::parts::text::{count, duration, error_name, exact_time, name, shorten};
use crate::dashboard::parts::{PAGE_ROWS, pager, symbol, table};

/// A page of steps ends when their payloads have this size in bytes, because the node must read all of them.
const PAYLOAD_BYTES: usize = 4 << 20;

pub(super) async fn steps(page: &Page, hub: &HubView, run: &Execution) -> Result<Markup, Status> {
    let rest = run.steps().get(page.query.number("page")?..).unwrap_or_default();
    let mut bytes = 0;
    let fitting = rest.iter().take(PAGE_ROWS).take_while(|step| {
        let fits = bytes < PAYLOAD_BYTES;
        bytes += step.input_bytes.unwrap_or(0) + step.output_bytes.unwrap_or(0);
        fits
    });
    let (shown, rest) = rest.split_at(fitting.count());
    let rows = html! {
        @for StepDetails { step, input, output, failure } in hub.step_details(run, shown).await? {
            tr.selected[page.query.get("step") == step.number.to_string()] {
                td.muted { (exact_time(step.scheduled_at)) }
                td {
                    (symbol(state_class(&step)))
                    span.step-number title="Number of the step" { (step.number) } " "
                    a href=(page.here().with("step", step.number)) data-swap { (name(&step.name)) }
                    " " small { (kind_name(step.kind)) }
                }
                td.number { (duration(step.ended_at.unwrap_or_else(Time::now).since(step.scheduled_at))) }
                td.id.cut { (excerpt(&input.unwrap_or_default())) }
                td.id.cut {
                    @if let Some(failure) = failure {
                        span.bad { (error_name(&failure.error_type)) } " "
                        (excerpt(&failure.error_message.unwrap_or_default()))
                    } @else if let Some(output) = output {
                        (excerpt(&output))
                    } @else {
                        span.muted { (state_name(&step)) }
                    }
                }
            }
        }
    };
    Ok(html! {
        (table("Steps", &["Began", "Step", "#Duration", "Input", "Result"], rows))
        (pager(page, rest.first().map(|step| step.number.to_string()).as_deref(), ["Earlier", "Later"]))
    })
}

pub(super) async fn events(page: &Page, hub: &HubView, run: &Execution) -> Result<Markup, Status> {
    if !hub.shows_payloads {
        return Ok(html! { p.empty { (HIDDEN) } });
    }
    let events = hub.events(run, page.query.number("page")?, PAGE_ROWS).await?;
    let next = events.last().map(|last| last.index + 1).filter(|next| *next < run.event_count);
    let rows = html! {
        @for it in &events {
            tr {
                td.number { (it.index) }
                td.muted {
                    @if let Some(at) = it.event["timestamp"].as_str().and_then(Time::parse) { (exact_time(at)) }
                }
                @if let Some((kind, body)) = it.event.as_object().and_then(|it| it.iter().find(|it| it.1.is_object())) {
                    td { (kind) }
                    td.id.wrap { (shorten(body.to_string().trim_start_matches("{}"), 300)) }
                }
            }
        }
    };
    Ok(html! {
        p.muted {
            "The history has " (count(run.event_count, "event", "events")) ". "
            a href=(page.links.payload(run.instance_id(), "history").with("execution", page.query.get("execution"))) { "Download them as JSON lines" }
        }
        (table("Events", &["#Number", "Time", "Type", "Content"], rows))
        (pager(page, next.map(|next| next.to_string()).as_deref(), ["Earlier", "Later"]))
    })
}
