//! The panel beside the steps: the facts and payloads of the instance, or those of the selected step.

use durahub_api::model::{Execution, HubView, Instance, StepDetails, StepKind, StepState, Time};
use durahub_base::input::words::quote;
use maud::{Markup, html};
use tonic::Status;

use super::repairs;
use super::states::{NOT_FOLLOWED, UNUSED, kind_name, state_name};
use crate::dashboard::page::Page;
use crate::dashboard::parts::attention::retry_text;
use crate::dashboard::parts::instance_link;
use crate::dashboard::parts::payload::{failure, payload};
use crate::dashboard::parts::text::{bytes, count, duration, exact_time, name};

pub(super) fn of_instance(page: &Page, instance: &Instance, run: &Execution) -> Markup {
    let whole = |field| {
        page.links
            .payload(&instance.instance_id, field)
            .with("execution", page.query.get("execution"))
    };
    let [input, output, status] = instance.sizes;
    html! {
        h2 { "Instance" }
        dl.facts {
            dt { "Orchestrator" }
            dd { a href=(page.links.list(&format!("name:{}", quote(&instance.name)))) { (name(&instance.name)) } }
            (time_fact("Created", Some(instance.created_at)))
            (time_fact("Start time", instance.scheduled_start_at))
            (time_fact(if instance.status.has_ended() { "Ended" } else { "Updated" }, Some(instance.last_updated_at)))
            dt { "Execution" } dd.id { (instance.execution_id) }
            dt { "History" } dd { (count(run.event_count, "event", "events")) ", " (bytes(run.history_bytes)) }
            @if input.is_none() { dt { "Input" } dd { "none" } }
        }
        @if let Some(error) = instance.error() { (failure(error, &whole("error"))) }
        (payload("Input", instance.input.as_deref(), input, &whole("input")))
        (payload("Output", instance.output.as_deref(), output, &whole("output")))
        (payload("Custom status", instance.custom_status.as_deref(), status, &whole("status")))
    }
}

fn time_fact(label: &str, time: Option<Time>) -> Markup {
    html! { @if let Some(time) = time { dt { (label) } dd { (exact_time(time)) } } }
}

pub(super) async fn of_step(page: &Page, hub: &HubView) -> Result<Markup, Status> {
    // The step can belong to a descendant.
    let id = page.query.optional("of").unwrap_or_else(|| page.path.get("id"));
    let execution = if page.query.has("of") { "" } else { page.query.get("execution") };
    let run = hub.execution_with_leases(id, execution).await?;
    let StepDetails { step, input, output, failure: error } =
        hub.step(&run, page.query.number("step")?).await?;
    let has_next_attempt = step.state == StepState::Failed
        && hub.next_attempts(&run).await?.contains_key(&step.number);
    let worker_label = match &step.worker {
        Some(worker) => hub.report().await?.worker_label(worker),
        None => String::new(),
    };
    let whole = |field| {
        page.links.payload(id, field).with("step", step.number).with("execution", execution)
    };
    Ok(html! {
        div.title {
            h2 { (name(&step.name)) }
            span.muted { (kind_name(step.kind)) ", turn " (step.turn) ", step " (step.number) }
            a.end href=(page.here().with("step", "").with("of", "")) data-swap { "Close" }
        }
        p { (repairs::step_buttons(page, id, &step, has_next_attempt)) }
        @if state_name(&step) == UNUSED { p { "The orchestration went on without this result. The step may have run." } }
        @if state_name(&step) == NOT_FOLLOWED {
            p { "The event has arrived, but the orchestration has begun no step since. Its code may wait for another name." }
        }
        @if step.is_dropped { p { "The orchestration has not awaited this activity. It has run only if a worker had it before it was dropped." } }
        dl.facts {
            dt { "State" } dd { (state_name(&step)) " " (repairs::interventions(&step)) }
            @if let Some(attempts) = step.attempts { dt { "Attempts" } dd { (attempts) } }
            @if let Some(retries) = &step.server_retries { dt { "Retries" } dd { "It " (retry_text(page, retries)) } }
            @if let Some(text) = &step.retries_ended { dt { "Retries" } dd { "It has got " (text) "." } }
            @if let Some(worker) = &step.worker {
                dt { "Worker" }
                dd { (name(&worker_label)) @if worker_label != *worker { " " small.id { (name(worker)) } } }
            }
            @if let Some(task_id) = step.task_id() { dt { "Task in the SDK" } dd { "#" (task_id) } }
            @if let Some(target) = &step.instance_id { dt { "Instance" } dd { (instance_link(&page.links, target)) } }
            (time_fact("Began", Some(step.scheduled_at)))
            (time_fact("Due", step.due_at))
            @if let Some(started) = step.started_at {
                dt { @if step.attempts.is_some() || step.server_retries.is_some() { "Earlier attempts" } @else { "Waited" } } dd { (duration(started.since(step.scheduled_at))) }
                dt { @if step.kind == StepKind::Lock { "Held" } @else { "Ran" } }
                dd { (duration(step.ended_at.unwrap_or_else(Time::now).since(started))) }
            }
            (time_fact("Ended", step.ended_at.filter(|ended| *ended != step.scheduled_at)))
        }
        @if let Some(error) = &error { (failure(error, &whole("error"))) }
        (payload("Input", input.as_deref(), step.input_bytes, &whole("input")))
        (payload("Output", output.as_deref(), step.output_bytes, &whole("output")))
    })
}
