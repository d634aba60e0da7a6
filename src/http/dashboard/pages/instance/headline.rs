//! The first sentences of an instance's page: why the instance waits, or how it has ended.

use durahub_api::Call;
use durahub_api::model::{
    Execution, Failure, HubView, Instance, InstanceStatus, StepState, Time, WaitingFor,
    WaitingReason, entity_name, excerpt, is_nondeterminism, wraps_step_error,
};
use durahub_proto::wire;
use maud::{Markup, html};
use tonic::Status;

use super::children::Children;
use super::states::failed_step;
use super::{ending, repairs};
use crate::dashboard::links::Section;
use crate::dashboard::page::Page;
use crate::dashboard::parts::attention::refusal;
use crate::dashboard::parts::form_button;
use crate::dashboard::parts::payload::causes;
use crate::dashboard::parts::text::{capitalize, duration, error_name, exact_time, name, shorten};

/// Maximum length of a sentence in the headline. It fits a complete non-determinism error.
const TEXT_LENGTH: usize = 2500;

/// The words with which the SDKs wrap the message of a failed step: those before the number of its task, and those after.
const WRAPPERS: [(&str, &str); 2] =
    [(" task #", " failed: "), ("' (#", ") failed with an unhandled exception: ")];

/// Each ancestor of a failed child wraps the message again. The headline removes at most this many layers.
const WRAPPERS_MAX: usize = 16;

pub(super) async fn show(
    page: &Page,
    hub: &HubView,
    instance: &Instance,
    run: &Execution,
    children: &Children,
) -> Result<Markup, Status> {
    let time = duration(instance.completed_at.unwrap_or_else(Time::now).since(instance.created_at));
    let (class, sentences) = match instance.status {
        _ if run.has_continued_as_new() => {
            let time = duration(run.ended_at.unwrap_or_default().since(run.began_at()));
            (
                "completed",
                html! { p { "Continued as new after " (time) ". The output is the input of the next generation." } },
            )
        }
        InstanceStatus::Failed => ("failed", why_it_failed(page, hub, instance, run, &time).await?),
        InstanceStatus::Completed | InstanceStatus::Terminated => {
            let word = capitalize(instance.status_word());
            (instance.status.name(), html! { p { (word) " after " (time) "." } })
        }
        _ if run.ended_at.is_some() => ("terminated", html! { p { "Reset after " (time) "." } }),
        _ => why_it_waits(page, hub, instance, run).await?,
    };
    let class = match class {
        "failed" | "terminated" => class,
        _ if children.have_failure() => "warning",
        _ => class,
    };
    let failed_children = children.failures(page, &instance.instance_id);
    let retention = match instance.status.has_ended() && instance.parent_instance_id.is_some() {
        true => hub.retention_note(&instance.instance_id).await,
        false => None,
    };
    Ok(html! {
        div class={ "headline " (class) } {
            @if run.ended_at.is_some() {
                (sentences) (failed_children)
            } @else {
                (failed_children) (sentences)
            }
            @if let Some(it) = &instance.ending { (ending::show(page, it)) }
            @if let Some(note) = retention { p { (shorten(&note, TEXT_LENGTH)) } }
        }
    })
}

async fn why_it_failed(
    page: &Page,
    hub: &HubView,
    instance: &Instance,
    run: &Execution,
    time: &str,
) -> Result<Markup, Status> {
    let report = hub.report().await?;
    let cause =
        instance.failure.iter().flat_map(causes).find(|it| !wraps_step_error(&it.error_type));
    let step = run.steps().iter().rfind(|step| step.state == StepState::Failed).map(|step| {
        let entity = step.instance_id.as_deref().and_then(entity_name);
        (entity.unwrap_or(&step.name), step.is_refused)
    });
    let is_misfit = instance.failure.as_ref().is_some_and(|it| {
        let (error_type, error_message) =
            (it.error_type.clone(), it.error_message.clone().unwrap_or_default());
        is_nondeterminism(&wire::TaskFailureDetails {
            error_type,
            error_message,
            ..Default::default()
        })
    });
    Ok(html! {
        @if let Some(refused) = report.refusal_of(instance, step) {
            p {
                "Failed. " (refusal(refused)) " "
                a href=(page.links.section(Section::Workers)) { "Workers ›" }
            }
        }
        p {
            "Failed after " (time)
            @if let Some(failure) = cause.or(instance.failure.as_ref()) {
                " with " b { (error_name(&failure.error_type)) }
                @if let Some(message) = message_of(failure) {
                    ": " @if is_misfit { (shorten(message, TEXT_LENGTH)) } @else { (excerpt(message)) }
                }
            }
        }
        @if let Some(step) = failed_step(run) && !is_misfit {
            p {
                "The last failed step is "
                a href=(page.here().with("step", step.number).with("of", "")) data-swap { (name(&step.name)) " ›" }
            }
        }
        @if is_misfit { (repairs::nondeterminism_advice(page, instance, false)) }
    })
}

/// `None` if the user may not see the message.
fn message_of(failure: &Failure) -> Option<&str> {
    let message = failure.error_message.as_deref()?;
    Some(if wraps_step_error(&failure.error_type) { unwrapped(message) } else { message })
}

/// Turns `Activity task #5 failed: no credit` into `no credit`.
///
/// The SDK counts its tasks in its own way, so a reader would look for step 5 in vain. The panel keeps the whole message.
fn unwrapped(mut message: &str) -> &str {
    for _ in 0..WRAPPERS_MAX {
        let Some(inner) = without_one_wrapper(message) else { break };
        message = inner;
    }
    message
}

fn without_one_wrapper(message: &str) -> Option<&str> {
    WRAPPERS.into_iter().find_map(|(before, after)| {
        let (_, rest) = message.split_once(before)?;
        let inner = rest.trim_start_matches(|c: char| c.is_ascii_digit()).strip_prefix(after)?;
        (!inner.is_empty()).then_some(inner)
    })
}

/// Returns the class of the headline, and its sentences.
async fn why_it_waits(
    page: &Page,
    hub: &HubView,
    instance: &Instance,
    run: &Execution,
) -> Result<(&'static str, Markup), Status> {
    let mut reasons = hub.waiting_reasons(&instance.instance_id).await?;
    for reason in &mut reasons {
        reason.text = hub.with_worker_label(&reason.text).await;
    }
    // The activities of a fan-out often have the same sentence.
    reasons.dedup_by(|a, b| a.text == b.text);
    let first = reasons.first().map(|reason| reason.kind);
    let events = match first {
        Some(WaitingFor::Event | WaitingFor::Timer) => {
            hub.event_names(instance).await.unwrap_or_default()
        }
        _ => Vec::new(),
    };
    let class = match first {
        Some(WaitingFor::Worker | WaitingFor::Rollback | WaitingFor::Retry) => "warning",
        _ => instance.status.name(),
    };
    let sentences = html! {
        @if run.is_terminating { p { "The termination was requested." } }
        @for reason in &reasons { (waiting_reason(page, reason)) }
        @if instance.hold.as_ref().is_some_and(|it| it.is_bug) {
            (repairs::queued_events(page, run))
        } @else if first == Some(WaitingFor::Rollback) {
            (repairs::nondeterminism_advice(page, instance, true))
        }
        @if !events.is_empty() { (known_events(page, instance, &events)) }
    };
    Ok((class, sentences))
}

fn waiting_reason(page: &Page, reason: &WaitingReason) -> Markup {
    let reason = WaitingReason { text: shorten(&reason.text, TEXT_LENGTH), ..reason.clone() };
    let target = match reason.kind {
        WaitingFor::Child => "Child ›",
        WaitingFor::Cancel => "Handler ›",
        _ => "Entity ›",
    };
    html! {
        p {
            // The browser shows the due time in the time zone of the user.
            @if let Some((before, due, after)) = reason.parts() { (before) (exact_time(due)) (after) } @else { (reason.text) } " "
            @if let Some(id) = &reason.instance_id {
                a href=(page.links.instance(id)) { (target) }
            } @else if matches!(reason.kind, WaitingFor::Worker | WaitingFor::Result) {
                a href=(page.links.section(Section::Workers)) { "Workers ›" }
            }
        }
    }
}

fn known_events(page: &Page, instance: &Instance, events: &[String]) -> Markup {
    let raise = page.links.page("raise").with("id", &instance.instance_id);
    html! {
        p {
            (name(&instance.name)) " has received " b { (shorten(&events.join(", "), 200)) } " before. "
            @if page.may(Call::RaiseEvent) {
                @for event in events.iter().take(3) {
                    (form_button(&raise.clone().with("event", event), &format!("Raise {}…", shorten(event, 24)))) " "
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_loses_the_task_numbers_of_each_sdk() {
        for message in [
            "no credit",
            "Activity task #14 failed: no credit",
            "Sub-orchestration task #5 failed: order-7:ship: Activity task #2 failed: no credit",
            "Task 'pay' (#3) failed with an unhandled exception: no credit",
        ] {
            assert_eq!(unwrapped(message), "no credit");
        }
        for message in ["order #5 failed: no credit", "Activity task #1 failed: "] {
            assert_eq!(unwrapped(message), message);
        }
    }
}
