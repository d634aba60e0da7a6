//! The page of one orchestration: why it waits or has failed, its steps, and its payloads.

mod axis;
mod ending;
mod entries;
mod history;
mod repairs;
mod rows;
mod timeline;

use std::cmp::Reverse;
use std::sync::Arc;

use durahub_proto::own::WaitingFor;
use durahub_proto::wire;
use maud::{Markup, html};
use tonic::Status;

use super::list::display_name;
use crate::api::Call;
use crate::api::model::{
    Action, Execution, HubView, Instance, InstanceStatus, Step, StepDetails, StepKind, StepState,
    Time, WaitingReason, entity_name, excerpt, is_nondeterminism, wraps_step_error,
};
use crate::http::dashboard::links::Section;
use crate::http::dashboard::page::{Page, PageResult, redirect};
use crate::http::dashboard::parts::attention::{refusal, retry_text};
use crate::http::dashboard::parts::payload::{causes, failure, payload};
use crate::http::dashboard::parts::text::{
    bytes, count, duration, error_name, exact_time, name, relative_time, shorten,
};
use crate::http::dashboard::parts::{
    copy_button, form_button, instance_link, part, status_badge, tab,
};
use crate::input::words::quote;

/// Maximum number of ancestors above the title.
const ANCESTORS_MAX: usize = 8;

/// Maximum number of tags below the title. A longer tag than `LINKED_TAG_BYTES` has no link.
const TAGS_MAX: usize = 20;
const LINKED_TAG_BYTES: usize = 200;

/// Maximum length of a sentence in the headline. It fits a complete non-determinism error.
const TEXT_LENGTH: usize = 2500;

/// The state of a step that was sent, but whose result the orchestration has not received.
const UNUSED: &str = "result unused";

pub(crate) async fn show(page: Arc<Page>, hub: HubView) -> PageResult {
    let id = page.path.get("id");
    if entity_name(id).is_some() {
        return redirect(&page.links.instance(id));
    }
    let execution = page.query.get("execution");
    let run = hub.execution_with_leases(id, execution).await?;
    let instance = hub.instance_in(&run).await?;
    let current = page.query.get("tab");
    let steps = match current {
        "history" => history::steps(&page, &hub, &run).await,
        "events" => history::events(&page, &hub, &run).await,
        _ => timeline::show(&page, &hub, &run).await,
    };
    let panel = match page.query.has("step") {
        true => step_panel(&page, &hub).await,
        false => Ok(instance_panel(&page, &instance, &run)),
    };
    let (ancestors, headline) =
        (ancestors(&page, &hub, &instance).await, headline(&page, &hub, &instance, &run).await);
    page.live(id, html! {
        section #head { (ancestors) (title(&page, &instance)) }
        (part("headline", headline))
        div #details .with-panel.has-step[page.query.has("step")] {
            div {
                nav.tabs aria-label="Views of the steps" {
                    @for (label, key) in [("Timeline", ""), ("History", "history"), ("Events", "events")] {
                        (tab(&page.links.instance(id).with("execution", execution).with("tab", key), label, key == current))
                    }
                }
                @if current.is_empty() && !run.steps().is_empty() { (entries::filter_controls(&page)) }
                (part("steps", steps.map(|steps| html! { (repairs::executions(&page, &run)) (missing_steps(&instance, &run)) (steps) })))
            }
            (part("panel", panel))
        }
    })
}

/// Says which steps or results the page cannot show.
fn missing_steps(instance: &Instance, run: &Execution) -> Markup {
    html! {
        @if run.began_at() > instance.created_at.max(instance.scheduled_start_at.unwrap_or_default()) {
            p.muted { "This execution began " (relative_time(run.began_at())) ". The history before continue-as-new is not stored." }
        }
        @if run.has_long_inbox {
            p.muted { "Many events wait for the next turn. Some steps that look open may have ended." }
        }
    }
}

async fn ancestors(page: &Page, hub: &HubView, instance: &Instance) -> Markup {
    let (mut ancestors, mut next) = (Vec::new(), instance.parent_instance_id.clone());
    while let Some(id) = next
        && ancestors.len() < ANCESTORS_MAX
    {
        let parent = hub.find_instance(&id).await.ok().flatten();
        ancestors.push((parent.as_ref().map(display_name).unwrap_or_default(), id));
        next = parent.and_then(|parent| parent.parent_instance_id);
    }
    html! {
        nav.ancestors aria-label="Parents" {
            a href=(page.links.section(Section::Orchestrations)) { "Orchestrations" }
            @for (orchestrator, id) in ancestors.iter().rev() {
                " › " a href=(page.links.instance(id)) { (orchestrator) " " span.id { (shorten(id, 40)) } }
            }
        }
    }
}

fn title(page: &Page, instance: &Instance) -> Markup {
    let (links, id) = (&page.links, &instance.instance_id);
    let actions = Action::ALL.into_iter().filter(|it| {
        it.applies_to(instance.status) && !page.query.has("execution") && page.may(it.info().call)
    });
    let tags = instance.tags.iter().filter(|(key, _)| !key.starts_with("durabletask."));
    html! {
        div.title {
            h1 { (display_name(instance)) " " span.id { (id) } }
            (copy_button(id))
            div.actions {
                @for action in actions {
                    (form_button(&links.page(action.name()).with("id", id), &format!("{}…", action.info().label)))
                }
                @if instance.ending.as_ref().is_some_and(|it| it.is_due) && page.may(Call::WaiveHandler) {
                    (form_button(&links.page("waive").with("id", id), "Waive…"))
                }
                @if instance.status.has_ended() && page.may(Call::StartInstance) {
                    (form_button(&links.page("start").with("like", id), "Start similar…"))
                }
            }
        }
        p.chips {
            (status_badge(instance.status))
            span.muted { "created " (relative_time(instance.created_at)) }
            @if let Some(version) = &instance.version { span.muted { "version " (name(version)) } }
            @for tag in tags.clone().take(TAGS_MAX).map(|(key, value)| format!("{key}={value}")) {
                @let link = (tag.len() <= LINKED_TAG_BYTES).then(|| links.list(&format!("tag:{}", quote(&tag))));
                a href=[link] { (name(&tag)) }
            }
            @if tags.count() > TAGS_MAX { span.muted { "and more tags" } }
        }
    }
}

/// The first sentences of the page: why the instance waits, or how it has ended.
async fn headline(
    page: &Page,
    hub: &HubView,
    instance: &Instance,
    run: &Execution,
) -> Result<Markup, Status> {
    let time = duration(instance.completed_at.unwrap_or_else(Time::now).since(instance.created_at));
    let (class, sentences) = match instance.status {
        InstanceStatus::Completed => ("completed", html! { p { "Completed after " (time) "." } }),
        InstanceStatus::Terminated => {
            ("terminated", html! { p { "Terminated after " (time) "." } })
        }
        InstanceStatus::Failed => {
            let cause = instance
                .failure
                .iter()
                .flat_map(causes)
                .find(|it| !wraps_step_error(&it.error_type));
            let step =
                run.steps().iter().rfind(|step| step.state == StepState::Failed).map(|step| {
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
            (
                "failed",
                html! {
                    @if let Some(refused) = hub.report().await?.refusal_of(instance, step) {
                        p {
                            "Failed. " (refusal(refused)) " "
                            a href=(page.links.section(Section::Workers)) { "Workers ›" }
                        }
                    }
                    p {
                        "Failed after " (time)
                        @if let Some(failure) = cause.or(instance.failure.as_ref()) {
                            " with " b { (error_name(&failure.error_type)) }
                            @if let Some(message) = &failure.error_message {
                                ": " @if is_misfit { (shorten(message, TEXT_LENGTH)) } @else { (excerpt(message)) }
                            }
                        }
                    }
                    @if let Some(step) = failed_step(run) && !is_misfit {
                        p {
                            "The last failed step is number " (step.number) ", "
                            a href=(page.here().with("step", step.number).with("of", "")) data-swap { (name(&step.name)) " ›" }
                        }
                    }
                    @if is_misfit { (repairs::nondeterminism_advice(page, instance, false)) }
                },
            )
        }
        _ if run.ended_at.is_some() => ("terminated", html! { p { "Reset after " (time) "." } }),
        _ => {
            let mut reasons = hub.waiting_reasons(&instance.instance_id).await?;
            // The activities of a fan-out often have the same sentence.
            reasons.dedup_by(|a, b| a.text == b.text);
            let first = reasons.first().map(|reason| reason.kind);
            let events = match first {
                Some(WaitingFor::Event | WaitingFor::Timer) => {
                    hub.event_names(instance).await.unwrap_or_default()
                }
                _ => Vec::new(),
            };
            (
                if matches!(
                    first,
                    Some(WaitingFor::Worker | WaitingFor::Rollback | WaitingFor::Retry)
                ) {
                    "warning"
                } else {
                    instance.status.name()
                },
                html! {
                    @if run.is_terminating { p { "The termination was requested." } }
                    @for reason in &reasons { (waiting_reason(page, reason)) }
                    @if first == Some(WaitingFor::Rollback) { (repairs::nondeterminism_advice(page, instance, true)) }
                    @if !events.is_empty() { (known_events(page, instance, &events)) }
                },
            )
        }
    };
    let retention = match instance.status.has_ended() && instance.parent_instance_id.is_some() {
        true => hub.retention_note(&instance.instance_id).await,
        false => None,
    };
    Ok(html! {
        div class={ "headline " (class) } {
            (sentences)
            @if let Some(ending) = &instance.ending { (ending::show(page, ending)) }
            @if let Some(note) = retention { p { (shorten(&note, TEXT_LENGTH)) } }
        }
    })
}

/// The step that most likely explains the failure of an instance. A failure that a retry has followed does not.
fn failed_step(run: &Execution) -> Option<&Step> {
    let last_attempts = run.joined_steps().into_iter().map(|it| &run.steps()[it.whole.number]);
    let failed = last_attempts.filter(|step| step.state == StepState::Failed);
    failed.min_by_key(|step| (Reverse(step.turn), step.ended_at))
}

fn waiting_reason(page: &Page, reason: &WaitingReason) -> Markup {
    let reason = WaitingReason { text: shorten(&reason.text, TEXT_LENGTH), ..reason.clone() };
    html! {
        p {
            // The browser shows the due time in the time zone of the user.
            @if let Some((before, due, after)) = reason.parts() { (before) (exact_time(due)) (after) } @else { (reason.text) } " "
            @if let Some(id) = &reason.instance_id {
                a href=(page.links.instance(id)) {
                    @if reason.kind == WaitingFor::Child { "Child" } @else { "Entity" } " ›"
                }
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

fn instance_panel(page: &Page, instance: &Instance, run: &Execution) -> Markup {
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
        @if let Some(error) = &instance.failure { (failure(error, &whole("error"))) }
        (payload("Input", instance.input.as_deref(), input, &whole("input")))
        (payload("Output", instance.output.as_deref(), output, &whole("output")))
        (payload("Custom status", instance.custom_status.as_deref(), status, &whole("status")))
    }
}

fn time_fact(label: &str, time: Option<Time>) -> Markup {
    html! { @if let Some(time) = time { dt { (label) } dd { (exact_time(time)) } } }
}

async fn step_panel(page: &Page, hub: &HubView) -> Result<Markup, Status> {
    // The step can belong to a descendant.
    let id = page.query.optional("of").unwrap_or_else(|| page.path.get("id"));
    let execution = if page.query.has("of") { "" } else { page.query.get("execution") };
    let run = hub.execution_with_leases(id, execution).await?;
    let StepDetails { step, input, output, failure: error } =
        hub.step(&run, page.query.number("step")?).await?;
    let has_next_attempt = step.state == StepState::Failed
        && hub.next_attempts(&run).await?.contains_key(&step.number);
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
        @if step.is_dropped { p { "The orchestration has not awaited this activity. It has run only if a worker had it before it was dropped." } }
        dl.facts {
            dt { "State" } dd { (state_name(&step)) " " (repairs::interventions(&step)) }
            @if let Some(attempts) = step.attempts { dt { "Attempts" } dd { (attempts) } }
            @if let Some(retries) = &step.server_retries { dt { "Retries" } dd { "It " (retry_text(page, retries)) } }
            @if let Some(worker) = &step.worker { dt { "Worker" } dd { (name(worker)) } }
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

fn kind_name(kind: StepKind) -> &'static str {
    match kind {
        StepKind::Activity => "activity",
        StepKind::Child => "child",
        StepKind::Timer => "timer",
        StepKind::EntityCall => "entity call",
        StepKind::Lock => "lock",
        StepKind::Suspension => "suspension",
        StepKind::EventReceived => "event",
        StepKind::EventSent => "sent event",
        StepKind::Signal => "signal",
        StepKind::Rewind => "rewind",
        StepKind::Termination => "termination",
    }
}

/// What an open step is doing.
#[derive(Clone, Copy)]
enum OpenState {
    WaitsForRetry,
    WaitsForLimit,
    WaitsForWorker,
    /// A timer, or a lock that is not granted yet.
    Waits,
    HoldsLock,
    Runs,
    Unknown,
}

impl OpenState {
    fn of(step: &Step) -> OpenState {
        match step.kind {
            _ if step.server_retries.as_ref().is_some_and(|it| it.next_attempt_at.is_some()) => {
                OpenState::WaitsForRetry
            }
            _ if step.waits_for_limit => OpenState::WaitsForLimit,
            _ if step.waits_for_worker => OpenState::WaitsForWorker,
            StepKind::Lock if step.started_at.is_some() => OpenState::HoldsLock,
            StepKind::Lock | StepKind::Timer => OpenState::Waits,
            _ if step.started_at.is_some() => OpenState::Runs,
            _ => OpenState::Unknown,
        }
    }

    fn name(self) -> &'static str {
        match self {
            OpenState::WaitsForRetry => "waiting for its next attempt",
            OpenState::WaitsForLimit => "waiting for a limit",
            OpenState::WaitsForWorker => "waiting for a worker",
            OpenState::Waits => "waiting",
            OpenState::HoldsLock => "held",
            OpenState::Runs => "running",
            OpenState::Unknown => "open",
        }
    }

    fn class(self) -> &'static str {
        match self {
            OpenState::WaitsForRetry
            | OpenState::WaitsForLimit
            | OpenState::WaitsForWorker
            | OpenState::Waits => "pending",
            OpenState::HoldsLock | OpenState::Runs | OpenState::Unknown => "running",
        }
    }
}

fn state_name(step: &Step) -> &'static str {
    match (step.state, step.kind) {
        (StepState::Open, _) => OpenState::of(step).name(),
        (StepState::Queued, _) => "in the inbox",
        (StepState::Completed, StepKind::EventReceived) => "delivered",
        (StepState::Completed, _) => "completed",
        (StepState::Failed, _) => "failed",
        (StepState::Unneeded, _) if step.is_dropped => "dropped",
        (StepState::Unneeded, StepKind::Activity | StepKind::Child | StepKind::EntityCall) => {
            UNUSED
        }
        (StepState::Unneeded, _) => "not needed",
    }
}

/// Returns the class of the symbol and the bar of a step.
fn state_class(step: &Step) -> &'static str {
    match (step.state, step.kind) {
        (_, StepKind::Suspension) => "suspended",
        (_, StepKind::Termination) => "terminated",
        (StepState::Open, _) => OpenState::of(step).class(),
        (StepState::Queued, _) => "pending",
        (StepState::Completed, _) => "completed",
        (StepState::Failed, _) => "failed",
        (StepState::Unneeded, _) => "unneeded",
    }
}
