//! The timeline: a table of steps with bars on one time axis.

use durahub_api::model::{Execution, HubView, Step, StepKind, StepState, Time};
use maud::{Markup, html};
use tonic::Status;

use super::axis::Axis;
use super::rows::{self, RowContent, StepRow};
use super::states::{kind_name, state_class, state_name};
use super::{entries, repairs};
use crate::dashboard::page::Page;
use crate::dashboard::parts::attention::retry_text;
use crate::dashboard::parts::symbol;
use crate::dashboard::parts::text::{
    count, duration, error_name, name, relative_time, rough_duration, shorten,
};

/// Minimum width of a bar, in percent of the axis.
const BAR_MIN: f64 = 0.6;

/// A row mentions a wait that is longer than this time in nanoseconds, and longer than the work itself.
const NOTABLE_WAIT: i64 = 100_000_000;

pub(super) async fn show(page: &Page, hub: &HubView, run: &Execution) -> Result<Markup, Status> {
    let rows = rows::collect(page, hub, run).await;
    if rows.is_empty() && entries::has_filter(page) {
        return Ok(
            html! { p.empty { "No step of this instance matches. The filter does not look into its children." } },
        );
    }
    if rows.is_empty() {
        return Ok(
            html! { p.empty { "This execution has no steps" @if run.ended_at.is_none() { " yet" } "." } },
        );
    }
    let now = Time::now();
    let steps = || {
        rows.iter().filter_map(|row| {
            if let RowContent::Step(row) = &row.content { Some(&**row) } else { None }
        })
    };
    let mut busy = Vec::new();
    // The pause between two attempts is idle time.
    let drawn = steps().flat_map(|row| {
        if row.parts.is_empty() { std::slice::from_ref(&row.step) } else { row.parts.as_slice() }
    });
    for step in drawn {
        let end = step.ended_at.unwrap_or(now);
        let is_work = match step.kind {
            StepKind::Activity | StepKind::EntityCall => {
                step.started_at.is_some() || step.ended_at.is_some()
            }
            StepKind::Child => true,
            _ => false,
        };
        // A shortened wait for a worker would look faster than the work itself.
        let granted = step.started_at.unwrap_or(end);
        busy.extend([
            (step.scheduled_at, if is_work { end } else { step.scheduled_at }),
            (granted, granted),
            (end, end),
        ]);
    }
    // With all steps on one page, the axis covers the whole execution.
    if !entries::has_filter(page)
        && !rows.iter().any(|row| row.depth == 0 && matches!(row.content, RowContent::More(..)))
    {
        busy.extend([run.began_at(), run.ended_at.unwrap_or(now)].map(|time| (time, time)));
    }
    let is_own_suspension =
        |row: &&StepRow| row.step.kind == StepKind::Suspension && !row.link.query.has("of");
    let axis = Axis::new(busy);
    let offset = |time: Time| match time.since(run.began_at()) {
        0 => "start".to_owned(),
        nanos => format!("+{}", duration(nanos)),
    };
    Ok(html! {
        div.timeline {
            svg.bands aria-hidden="true" {
                pattern #stripes width="6" height="6" patternUnits="userSpaceOnUse" patternTransform="rotate(45)" {
                    rect.pale width="6" height="6" {} rect.blue width="3" height="6" {}
                }
                text x="0" y="20" { (offset(axis.start)) }
                text.last x="100%" y="20" { (offset(axis.end)) }
                @for (from, to) in &axis.idle {
                    (band(&axis, "idle", *from, *to))
                    text.gap x=(percent(axis.position(*from).midpoint(axis.position(*to)))) y="100%" dy="-6" {
                        "⋯ " (rough_duration(to.since(*from))) " ⋯"
                    }
                }
                @for StepRow { step, .. } in steps().filter(is_own_suspension) {
                    (band(&axis, "suspension", step.scheduled_at, step.ended_at.unwrap_or(now)))
                }
            }
            table {
                thead { tr { th { "Step" } th { span.unseen { "Time" } } th.number { "Duration" } } }
                tbody {
                    @for row in &rows {
                        @let indent = html! { @for _ in 0..row.depth { u {} } };
                        @match &row.content {
                            RowContent::Step(row) => (step_row(page, row, &indent, &axis, now)),
                            RowContent::More(text, link) => tr {
                                td colspan="3" { (indent) u {} a.more href=(link) data-swap { (text) } }
                            },
                        }
                    }
                }
            }
        }
        p.legend {
            span {
                i.waited {} "waited" i.completed {} "ran" i.failed {} "failed" i.running {} "still open"
                @if !axis.idle.is_empty() { i.idle {} "idle, shortened" }
            }
        }
    })
}

fn percent(value: f64) -> String {
    format!("{:.1}%", value.abs())
}

fn band(axis: &Axis, class: &str, from: Time, to: Time) -> Markup {
    let (left, right) = (axis.position(from), axis.position(to));
    html! { rect class=(class) x=(percent(left)) width=(percent(right - left)) y="32" height="100%" {} }
}

fn step_row(page: &Page, row: &StepRow, indent: &Markup, axis: &Axis, now: Time) -> Markup {
    let (step, end) = (&row.step, row.step.ended_at.unwrap_or(now));
    let is_moment = end == step.scheduled_at;
    let bar = |class: &str, from: Time, to: Time| {
        let left = axis.position(from).min(100.0 - BAR_MIN);
        let width = (axis.position(to) - left).max(BAR_MIN);
        html! { rect class=(class) x=(percent(left)) width=(percent(width)) height="100%" {} }
    };
    html! {
        tr.selected[row.is_selected] {
            td {
                (indent)
                @match &row.toggle {
                    Some((is_open, link)) => a.toggle href=(link) aria-label="Steps"
                        aria-expanded=(is_open) data-swap {},
                    None => u {},
                }
                (symbol(row.class))
                span.step-number title="Number of the step" { (step.number) } " "
                a.step href=(row.link) data-swap { (name(&step.name)) } " "
                small { @if let Some(summary) = &row.summary { (summary) } @else { (repairs::interventions(step)) (note(page, step, end)) } }
            }
            td {
                svg.thin[step.kind == StepKind::Timer] aria-hidden="true" {
                    @if !row.parts.is_empty() {
                        (bar("waited", step.scheduled_at, end))
                        @for attempt in row.parts.iter().filter(|it| it.kind == step.kind) {
                            (bar(state_class(attempt), attempt.started_at.unwrap_or(attempt.scheduled_at), attempt.ended_at.unwrap_or(now)))
                        }
                    } @else if is_moment {
                        circle class=(row.class) cx=(percent(axis.position(end))) cy="50%" r="4" {}
                    } @else if let Some(started) = step.started_at {
                        (bar("waited", step.scheduled_at, started)) (bar(row.class, started, end))
                    } @else {
                        (bar(row.class, step.scheduled_at, end))
                    }
                }
            }
            td.number {
                @if !is_moment { (duration(end.since(step.scheduled_at))) }
                @if row.summary.is_none() || !row.parts.is_empty() { span.repairs { (repairs::step_buttons(page, &row.owner, step, false)) } }
            }
        }
    }
}

/// The most important fact about a step besides its name.
fn note(page: &Page, step: &Step, end: Time) -> Markup {
    // Before its last attempt, a retried activity has not only waited.
    let started = step.started_at.filter(|_| step.attempts.is_none());
    let wait = started.map(|started| (started.since(step.scheduled_at), end.since(started)));
    html! {
        @if let Some(id) = &step.instance_id { a.id href=(page.links.instance(id)) { (shorten(id, 24)) } " " }
        @if let Some(attempts @ 2..) = step.attempts { (count(attempts, "attempt", "attempts")) " " }
        @if let Some(retries) = &step.server_retries {
            span.bad.wraps { (retry_text(page, retries)) }
        } @else if let Some(error) = &step.error_type {
            span.bad { (error_name(error)) }
        } @else if let Some(worker) = &step.worker {
            "on " (name(worker))
        } @else if let (StepState::Open, Some(due)) = (step.state, step.due_at) {
            "due " (relative_time(due))
        } @else if step.state != StepState::Completed && step.kind != StepKind::Child {
            (state_name(step))
        } @else if let Some((waited, _)) = wait.filter(|(waited, ran)| *waited > NOTABLE_WAIT.max(*ran)) {
            "waited " (duration(waited))
        } @else if step.kind == StepKind::EventReceived {
            "event, " (state_name(step))
        } @else if matches!(step.kind, StepKind::EventSent | StepKind::Signal) {
            (kind_name(step.kind))
        }
    }
}
