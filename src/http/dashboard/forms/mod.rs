//! The forms that change something. Each form is a page; the script shows the same page in a dialog.
//!
//! [`change_of`] turns the values of a form into a [`Change`]. [`fields`] shows the form with its effect, and
//! [`commands`] shows the same change for the command line. The values come from the query and then from the submitted
//! fields, so a link can fill a form, and a rejected form keeps its input.

mod action;
mod change;
mod checks;
mod commands;
mod edits;
mod fields;
mod handler;
mod hints;
mod job;
mod limit;
mod preview;
mod refusal;
mod repair;
mod rule_commands;
mod schedule;
mod step;

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::http::StatusCode;
use durahub_api::Call;
use durahub_api::actions::ActionRequest;
use durahub_api::changes::{
    CallEntity, CallRequest, ChangeJob, ChangeLimit, ChangeSchedule, ChangeSdkSchedule,
    ChangeSettings, ControlStep, CreateHub, DeleteEntity, DeleteHub, InstanceAction,
    Operation as _, RepairInstance, ResendActivities, SignalEntity, SignalRequest, StartInstance,
    StartRequest, WaiveHandler,
};
use durahub_api::handlers::HandlerChange;
use durahub_api::hub_settings::HUB_SETTINGS;
use durahub_api::model::{
    Action, ClusterChange, InstanceStatus, ItemKind, JobRequest, JobState, LimitChange,
    ScheduleChange, ServerScheduleChange, StepAction, StepRequest, Time,
};
use durahub_base::input::duration;
use durahub_base::input::time::{Direction, TimeReader};
use durahub_base::input::words::words;
use maud::{Markup, html};
use tonic::Status;

use self::change::Change;
use self::checks::Confirmation;
use super::links::{Link, Section};
use super::page::{Content, Page, PageResult, Reply, redirect};
use super::parts::frame;
use super::parts::text::sentence;
use crate::parameters::Parameters;
use crate::rest::ProblemType;

/// The visible parts of a form.
struct Form {
    title: String,
    /// The effect of the form, and its fields.
    body: Markup,
    /// Label of the button that submits the form. `None` if the form would change nothing.
    submit: Option<String>,
    /// Whether the change destroys data or work.
    is_destructive: bool,
}

/// What follows a form that has succeeded.
enum Next {
    /// The page to which the form belongs.
    Origin,
    Page(Link),
    /// The form is shown again, because its change needs a further pass.
    Again,
    /// The form is shown again with a question. Nothing has changed.
    Ask(Confirmation),
}

pub(super) async fn handle(page: Arc<Page>) -> PageResult {
    let (name, mut values) = (page.path.get("form"), page.query.clone());
    // Browsers send each line break of a text area as CR LF. Only a payload keeps its outer spaces.
    let typed = |name, text: &str| {
        (if name == "payload" { text } else { text.trim() }).replace("\r\n", "\n")
    };
    let submitted = page.form.iter().flat_map(|form| &form.0);
    values.0.extend(submitted.map(|(name, text)| (name.clone(), typed(name.as_str(), text))));
    // The values of the query say which form this is, even if the submitted fields are invalid.
    let blank = change_of(name, &page.query, &page.times)?;
    let hub = match blank {
        Change::CreateHub(_) => values.get("name").to_owned(),
        _ => page.path.get("hub").to_owned(),
    };
    if values.has("preview") {
        let change = requested_change(&page, name, &values).await;
        let preview = html! {
            (hints::show(&page, &change).await)
            @if let Ok(change) = &change { (commands::show(&page, &hub, change).await) }
        };
        return Ok(Reply::Raw(frame::fragment(StatusCode::OK, preview)));
    }
    // The first page of a reset only asks for the step.
    if page.form.as_ref().is_some_and(|form| form.has("show")) {
        return redirect(&page.here().with("to", values.get("to")));
    }
    let origin = origin(&page, &hub, &blank);
    let (mut problem, mut question) = (None, None);
    if page.form.is_some() {
        match submit(&page, &hub, name, &values).await {
            Ok(Next::Origin) => return redirect(&origin.with("done", name)),
            Ok(Next::Page(next)) => return redirect(&next.with("done", name)),
            Ok(Next::Again) => values.set("waiting", "yes"),
            Ok(Next::Ask(confirmation)) => question = Some(confirmation),
            Err(status) => problem = Some(status),
        }
    }
    let call = blank.call().0;
    if !page.caller.may(call, &hub) && !matches!(blank, Change::CreateHub(_)) {
        return Err(problem.unwrap_or_else(|| {
            Status::permission_denied(format!("your roles do not allow the call {}", call.name()))
        }));
    }
    let form = match fields::form(&page, &blank, &mut values).await {
        Ok(form) => form,
        Err(status) => return Err(problem.unwrap_or(status)),
    };
    let change = requested_change(&page, name, &values).await.unwrap_or_else(|_| blank.clone());
    let hints = match problem.is_some() || question.is_some() {
        true => html! { div #hints role="status" {} },
        false => hints::show(&page, &Ok(change.clone())).await,
    };
    let needs_click = form.is_destructive || checks::repeats_steps(&blank);
    // In these forms, a button "Cancel" would seem to cancel the instance, or a repair that is under way.
    let close = if ["Cancel", "Terminate", "Repair"].iter().any(|verb| form.title.starts_with(verb))
    {
        "Close"
    } else {
        "Cancel"
    };
    let body = html! {
        form #action .fields method="post" action=(page.here()) {
            // Enter in a field presses the first button of a form, and this one sends nothing. A disabled button would not do,
            // because Chromium skips it in a radio button or a checkbox.
            @if needs_click || question.is_some() { input type="submit" formmethod="dialog" hidden; }
            h1 { (form.title) }
            @if let Some(problem) = &problem { p.problem role="alert" { (sentence(problem.message())) } }
            @if let Some(Confirmation { text, button, subject }) = &question {
                div #question .harm role="alert" {
                    p { "Nothing has changed yet. " (text) }
                    p.buttons { button.destructive name="confirmed" value=(subject) { (button) } }
                }
            }
            (form.body)
            (hints)
            p.buttons {
                @if let Some(label) = &form.submit { button.primary.destructive[form.is_destructive] { (label) } }
                a.button href=(origin) data-close { (close) }
            }
            details {
                summary { "The same from a terminal" }
                div #commands { (commands::show(&page, &hub, &change).await) }
            }
        }
    };
    let status = problem.map_or(StatusCode::OK, |problem| ProblemType::of(&problem).status);
    Ok(Content { status, ..Content::new(&form.title, body) }.into())
}

async fn submit(page: &Page, hub: &str, name: &str, values: &Parameters) -> Result<Next, Status> {
    let change = requested_change(page, name, values).await?;
    if let Change::Handlers(HandlerChange { on_cancel: None, on_failure: None, .. }) = change {
        return Err(Status::invalid_argument(
            "nothing has changed: write or remove at least one handler",
        ));
    }
    if matches!(change, Change::DeleteHub(_))
        && page.form.as_ref().is_none_or(|form| form.get("confirm") != hub)
    {
        return Err(Status::invalid_argument("the name differs from the name of the task hub"));
    }
    // A link can fill the fields of a form, but it can neither choose raw text nor confirm.
    if !page.form.as_ref().is_some_and(|form| form.has("raw")) {
        checks::check_payload(&change, values)?;
    }
    let confirmed = page.form.as_ref().map(|form| form.get("confirmed"));
    if let Some(question) = Box::pin(checks::confirmation(page, &change)).await?
        && confirmed != Some(&question.subject)
    {
        return Ok(Next::Ask(question));
    }
    if let Change::Instance(InstanceAction { id, request: ActionRequest::Repair(options) }) = change
    {
        let report = page.caller.apply(RepairInstance { id, options }, hub).await?.output;
        return Ok(if report.is_waiting { Next::Again } else { Next::Origin });
    }
    apply(page, hub, change).await
}

/// Makes a change, and fails if it has changed nothing.
async fn apply(page: &Page, hub: &str, change: Change) -> Result<Next, Status> {
    let (caller, links) = (&page.caller, &page.links);
    Ok(Next::Page(match change {
        Change::Start(start) => {
            let started = caller.apply(start, hub).await?.output;
            if started.is_repeated {
                let text =
                    format!("orchestration instance already exists: {}", started.instance_id);
                return Err(Status::already_exists(text));
            }
            links.instance(&started.instance_id)
        }
        Change::Instance(action) => {
            let is_purge = action.request.action() == Action::Purge;
            let done = caller.apply(action, hub).await?;
            match done.no_effect {
                Some(reason) => return Err(Status::failed_precondition(reason)),
                None if is_purge => links.section(Section::Orchestrations),
                None => links.instance(&done.output),
            }
        }
        Change::Call(call) => {
            let entity = links.instance(&call.id);
            entity.with("call", caller.apply(call, hub).await?.output)
        }
        Change::Resend(resend) => match caller.apply(resend, hub).await?.no_effect {
            Some(reason) => return Err(Status::failed_precondition(reason)),
            None => return Ok(Next::Origin),
        },
        Change::CreateJob(job) => {
            links.section(Section::Jobs).join(caller.apply(job, hub).await?.output.number)
        }
        Change::ServerSchedule(schedule) => {
            let runs = caller.apply(schedule.clone(), hub).await?.output;
            if runs.skipped > 0 {
                let text = "the previous run has not ended, so the schedule has skipped this run";
                return Err(Status::failed_precondition(text));
            }
            match schedule.change {
                ServerScheduleChange::Backfill(_) if runs.started + runs.waiting == 0 => {
                    let text = match runs.existing {
                        0 => "the schedule has no planned time in this period",
                        _ => "each planned time of this period has a run already",
                    };
                    return Err(Status::invalid_argument(text));
                }
                ServerScheduleChange::Delete => links.section(Section::Schedules),
                _ => return Ok(Next::Origin),
            }
        }
        Change::Limit(ChangeLimit { target, change }) => {
            let preview = async {
                caller.open(Call::ViewTaskHub, hub).await?.preview_limit(&target, &change).await
            };
            // The change itself reports each error.
            let uncounted = Box::pin(preview).await.unwrap_or_default();
            caller.apply(ChangeLimit { target, change }, hub).await?;
            match uncounted.filter(|it| it.count > 0) {
                Some(work) => links.section(Section::Limits).with("uncounted", work.count),
                None => return Ok(Next::Origin),
            }
        }
        change => {
            caller.apply(change.clone(), hub).await?;
            match change {
                Change::DeleteEntity(_) => links.section(Section::Entities),
                Change::CreateHub(_) => links.of_hub(hub).overview(),
                Change::DeleteHub(_) => links.root("/hubs"),
                _ => return Ok(Next::Origin),
            }
        }
    }))
}

/// Like [`change_of`], for a change that replaces a whole record. The fields that the user has not edited keep their stored values.
async fn requested_change(page: &Page, name: &str, values: &Parameters) -> Result<Change, Status> {
    let mut requested = change_of(name, values, &page.times)?;
    if !page.may(requested.call().0) {
        return Ok(requested);
    }
    match &mut requested {
        Change::Limit(ChangeLimit { target, change: change @ LimitChange::Set(_) }) => {
            if let Some(stored) = page.hub().await?.limit(target).await? {
                *change = limit::edited(&stored, values)?;
            }
        }
        Change::ServerSchedule(ChangeSchedule {
            name,
            change: ServerScheduleChange::Put { settings, revision: Some(1..), .. },
        }) => {
            schedule::keep_exact_texts(
                settings,
                page.hub().await?.server_schedule(name).await?.settings,
            );
        }
        _ => {}
    }
    Ok(requested)
}

/// Returns the change that the form with this name describes.
fn change_of(name: &str, values: &Parameters, times: &TimeReader) -> Result<Change, Status> {
    let text = |name| values.get(name).to_owned();
    let optional = |name| values.optional(name).map(str::to_owned);
    let (id, payload) = (text("id"), optional("payload"));
    let of_schedule = |change| Change::Schedule(ChangeSdkSchedule { id: text("id"), change });
    let of_job =
        |state| values.number("job").map(|number| Change::JobState(ChangeJob { number, state }));
    if let Some(verb) = name.strip_prefix("schedule-") {
        return Ok(Change::ServerSchedule(ChangeSchedule {
            name: text("schedule"),
            change: schedule::change_of(verb, values, times)?,
        }));
    }
    if let Some(verb) = name.strip_prefix("limit-") {
        return limit::change_of(verb, values);
    }
    Ok(match name {
        "start" => Change::Start(StartInstance {
            id: text("instance"),
            request: start_request(values, times)?,
            key: None,
        }),
        "signal" => {
            let request =
                SignalRequest { input: payload, scheduled_at: start_time(values, times)? };
            Change::Signal(SignalEntity {
                id: optional("entity").unwrap_or(id),
                operation: text("operation"),
                request,
                request_id: String::new(),
            })
        }
        "call" => {
            let (operation, request) = (text("operation"), CallRequest { input: payload });
            Change::Call(CallEntity { id, operation, request, key: None })
        }
        "step" => {
            let action = StepAction::from_name(values.optional("do").unwrap_or("resend"))?;
            let request = StepRequest {
                action,
                result: if action == StepAction::Complete { payload } else { None },
                error: if action == StepAction::Fail { optional("error") } else { None },
                no_retry: action == StepAction::Fail && values.get("retry") == "never",
                execution_id: optional("execution"),
                revision: optional("revision"),
                dry_run: false,
            };
            Change::Step(ControlStep {
                id,
                step: values.number::<usize>("step")?.to_string(),
                request,
            })
        }
        "delete-entity" | "purge-entity" => {
            Change::DeleteEntity(DeleteEntity { id, waiting: values.get("waiting") == "end" })
        }
        "pause-schedule" => of_schedule(ScheduleChange::Pause),
        "resume-schedule" => of_schedule(ScheduleChange::Resume),
        "delete-schedule" => of_schedule(ScheduleChange::Delete),
        "create-job" => Change::CreateJob(JobRequest {
            as_of: Time::parse(values.get("as-of")),
            rate: values.has("rate").then(|| values.number("rate")).transpose()?,
            ..JobRequest::new(action::request(values.get("do"), values)?, job_filter(values))
        }),
        "pause-job" => of_job(JobState::Paused)?,
        "resume-job" => of_job(JobState::Running)?,
        "stop-job" => of_job(JobState::Stopped)?,
        "waive" => Change::Waive(WaiveHandler { id }),
        "resend" => Change::Resend(ResendActivities { name: text("name") }),
        "handler" => handler::change_of(values),
        "create-hub" => Change::CreateHub(CreateHub),
        "delete-hub" => Change::DeleteHub(DeleteHub),
        "settings" | "retention" => {
            let edited = HUB_SETTINGS.iter().filter(|it| edits::is_edited(values, it.name));
            let values = edited.filter_map(|it| Some((it.name.to_owned(), optional(it.name)?)));
            Change::Settings(ChangeSettings { call: Call::SetSettings, values: values.collect() })
        }
        "drain" | "undrain" => Change::Cluster(ClusterChange::Drain {
            node: values.number("node")?,
            undo: name == "undrain",
        }),
        "lead" => Change::Cluster(ClusterChange::Lead {
            partition: values.number("partition")?,
            node: values.number("node")?,
        }),
        _ => Change::Instance(InstanceAction { id, request: action::request(name, values)? }),
    })
}

/// Returns the filter for the selected rows of a list, or the filter of the whole list.
fn job_filter(values: &Parameters) -> String {
    let (filter, quoted_ids) = (values.get("q"), values.all("selected").collect::<Vec<_>>());
    if quoted_ids.is_empty() {
        return filter.to_owned();
    }
    // A restart, a rewind or a cancel skips children, unless the filter asks for them.
    let is_of_children =
        words(filter).iter().any(|word| *word == "root:no" || word.starts_with("parent:"));
    format!("id:{}{}", quoted_ids.join(","), if is_of_children { " root:no" } else { "" })
}

/// Reads a field that can have a duration.
fn milliseconds(values: &Parameters, field: &str) -> Result<Option<u64>, Status> {
    let time = values.optional(field).map(|text| duration::parse(text).map(duration::milliseconds));
    time.transpose().map_err(|remedy| Status::invalid_argument(format!("{field}: {remedy}")))
}

fn parse_tags(values: &Parameters) -> Result<BTreeMap<String, String>, Status> {
    let tag = |line: &str| {
        line.split_once('=').map(|(key, value)| (key.trim().to_owned(), value.trim().to_owned()))
    };
    let lines = values.get("tags").lines().filter(|line| !line.trim().is_empty());
    let tags: Option<_> = lines.map(tag).collect();
    tags.ok_or_else(|| Status::invalid_argument("tags: write one KEY=VALUE on each line"))
}

fn start_request(values: &Parameters, times: &TimeReader) -> Result<StartRequest, Status> {
    let is_replaced = |status: &InstanceStatus| match values.get("replace") {
        "ended" => status.has_ended(),
        replace => replace == "any",
    };
    Ok(StartRequest {
        name: values.get("name").to_owned(),
        input: values.optional("payload").map(str::to_owned),
        version: values.optional("version").map(str::to_owned),
        scheduled_start_at: start_time(values, times)?,
        tags: parse_tags(values)?,
        replace: InstanceStatus::ALL.into_iter().filter(is_replaced).collect(),
        only_if_missing: false,
    })
}

fn start_time(values: &Parameters, times: &TimeReader) -> Result<Option<Time>, Status> {
    let time = values.optional("at").map(|text| times.time(text, Direction::Future).map(Time));
    time.transpose().map_err(|remedy| Status::invalid_argument(format!("start time: {remedy}")))
}

/// Returns the page to which a form belongs.
fn origin(page: &Page, hub: &str, change: &Change) -> Link {
    let links = &page.links;
    match change {
        Change::Start(_) => links.section(Section::Orchestrations),
        Change::Signal(SignalEntity { id, .. }) if id.is_empty() => {
            links.section(Section::Entities)
        }
        Change::Instance(InstanceAction { id, .. })
        | Change::Step(ControlStep { id, .. })
        | Change::Waive(WaiveHandler { id })
        | Change::Call(CallEntity { id, .. })
        | Change::Signal(SignalEntity { id, .. })
        | Change::DeleteEntity(DeleteEntity { id, .. }) => links.instance(id),
        Change::Schedule(_) => links.section(Section::Schedules),
        Change::ServerSchedule(schedule) => match schedule.change {
            ServerScheduleChange::Put { revision: Some(0), .. } => {
                links.section(Section::Schedules)
            }
            _ => links.section(Section::Schedules).join(&schedule.name),
        },
        Change::CreateJob(_) => links.list(page.query.get("q")),
        Change::JobState(ChangeJob { number, .. }) => links.section(Section::Jobs).join(number),
        Change::Limit(_) | Change::Handlers(_) => links.section(Section::Limits),
        Change::CreateHub(_) => links.root("/hubs"),
        Change::DeleteHub(_) | Change::Settings(_) => links.of_hub(hub).overview(),
        Change::Resend(it) => links.health_of(ItemKind::Activity, &it.name),
        Change::Cluster(_) => links.section(Section::Cluster),
    }
}

/// Returns the message that follows the form with this name. Empty if the next page shows the result by itself.
pub(super) fn confirmation(form: &str) -> &'static str {
    match form {
        "handler" => "The handlers were set.",
        "step" => "The step was changed.",
        "waive" => "The handler is waived.",
        "resend" => "The activities run again now.",
        "delete-entity" | "purge-entity" => "The entity was deleted.",
        "signal" | "pause-schedule" | "resume-schedule" | "delete-schedule" => {
            "The signal was sent to the entity."
        }
        "schedule-create" => "The schedule was created.",
        "schedule-update" => "The schedule was changed.",
        "schedule-delete" => "The schedule was deleted.",
        "settings" | "retention" => "The settings were changed.",
        "limit-set" => "The limit was set.",
        "limit-lift" => "The limit was lifted.",
        "delete-hub" => "The task hub was deleted.",
        _ => Action::named(form).map_or("", |action| action.info().confirmation),
    }
}
