//! The fields of each form, and the sentence that states its effect.

use durahub_api::changes::{
    CallEntity, ChangeJob, ChangeLimit, ChangeSchedule, ChangeSdkSchedule, ControlStep,
    DeleteEntity, InstanceAction, SignalEntity,
};
use durahub_api::hub_settings::{DEFAULT, FROZEN, HUB_SETTINGS};
use durahub_api::model::{Action, ClusterChange, HubView, ItemKind, LimitChange, ScheduleChange};
use durahub_base::input::payload;
use durahub_base::input::time::TimeReader;
use maud::{Markup, html};
use tonic::Status;

use super::change::Change;
use super::commands::job_verb;
use super::{Form, action, edits, handler, job, limit, repair, schedule, step};
use crate::dashboard::page::Page;
use crate::dashboard::parts::text::{bytes, capitalize, count, instances, name};
use crate::dashboard::parts::warnings;
use crate::parameters::Parameters;

/// Maximum number of names that a field suggests.
const SUGGESTIONS_MAX: usize = 100;

/// Returns the form for a change. Adds the first values of its fields to `values`.
pub(super) async fn form(
    page: &Page,
    change: &Change,
    values: &mut Parameters,
) -> Result<Form, Status> {
    let new = |verb: &str, object: &str, body| Form {
        title: format!("{verb} {}", name(object)),
        body,
        submit: Some(verb.to_owned()),
        is_destructive: matches!(verb, "Delete" | "Stop"),
    };
    let effect = |text: &str| html! { p { (text) } };
    Ok(match change {
        Change::Start(_) => {
            new("Start", "an orchestration", start(&page.hub().await?, values, &page.times).await?)
        }
        Change::Instance(InstanceAction { id, request }) => match request.action() {
            action @ (Action::Repair | Action::Rewind | Action::Reset | Action::Restart) => {
                repair::form(page, &page.hub().await?, id, action, values).await?
            }
            action => action::form(&page.hub().await?, id, action, values).await?,
        },
        Change::Step(ControlStep { id, .. }) => {
            step::form(page, &page.hub().await?, id, values.number("step")?, values).await?
        }
        Change::Call(CallEntity { id, .. }) => new("Call", id, call(values)),
        Change::CreateJob(request) => job::form(page, &page.hub().await?, request, values).await?,
        Change::Signal(SignalEntity { id, .. }) => new(
            "Signal",
            if id.is_empty() { "an entity" } else { id },
            signal(id, values, &page.times),
        ),
        Change::DeleteEntity(DeleteEntity { id, .. }) => {
            new("Delete", id, delete_entity(&page.hub().await?, id, values).await?)
        }
        Change::Schedule(ChangeSdkSchedule { id, change }) => match change {
            ScheduleChange::Pause => {
                new("Pause", id, effect("The schedule starts nothing until you resume it."))
            }
            ScheduleChange::Resume => {
                new("Resume", id, effect("The schedule starts its orchestration again."))
            }
            ScheduleChange::Delete => {
                new("Delete", id, effect("Deletes the schedule. Its earlier runs remain."))
            }
        },
        Change::ServerSchedule(ChangeSchedule { name, change }) => {
            let (verb, body) =
                schedule::form(&page.hub().await?, name, change, values, &page.times).await?;
            new(verb, if name.is_empty() { "a schedule" } else { name }, body)
        }
        Change::JobState(ChangeJob { number, state }) => {
            let body = effect("The changes that the job has already made remain.");
            new(&capitalize(job_verb(*state)), &format!("job {number}"), body)
        }
        Change::Limit(ChangeLimit { target, change }) => {
            let (verb, body) = limit::form(&page.hub().await?, target, change, values).await?;
            let object = match (target.name(), change) {
                ("", LimitChange::Pause) => "a name".to_owned(),
                ("", _) => "a limit".to_owned(),
                (name, LimitChange::Pause | LimitChange::Resume) => name.to_owned(),
                (name, _) => format!("the limit of {name}"),
            };
            new(verb, &object, body)
        }
        Change::Waive(it) => {
            let text = "Says that a person has settled what this handler has left undone. Its instance can then be restarted \
                        or reset, and no repair runs the handler again. You cannot undo this.";
            let hub = page.hub().await?;
            // The waiver itself says why it is refused.
            let warning = Vec::from_iter(hub.api.waiver_warning(&hub, &it.id).await.ok().flatten());
            let body = html! { (effect(text)) (warnings(&warning)) };
            Form { is_destructive: true, ..new("Waive", &it.id, body) }
        }
        Change::Resend(it) => {
            let text = "Each activity with this name that waits for its next attempt runs now. Limits still apply.";
            new("Resend", &it.name, effect(text))
        }
        Change::Handlers(it) => {
            let body = handler::form(&page.hub().await?, &it.orchestration, values).await?;
            match it.orchestration.as_str() {
                "" => new("Set", "handlers", body),
                name => new("Set", &format!("the handlers of {name}"), body),
            }
        }
        Change::CreateHub(_) => new("Create", "a task hub", required(values, "name", "Name", &[])),
        Change::DeleteHub(_) => {
            let all = instances(page.hub().await?.counts().await?.total.total());
            new(
                "Delete",
                &format!("task hub {}", page.links.hub),
                html! {
                    p { "Deletes the task hub with " (all) " and all entities. You cannot undo this." }
                    label { "Type the name of the task hub" input name="confirm" required autocomplete="off"; }
                },
            )
        }
        Change::Settings(_) => new("Change", "the settings", settings(&page.hub().await?, values)?),
        Change::Cluster(ClusterChange::Drain { node, undo: true }) => {
            new("Undrain", &format!("node {node}"), effect("The node may lead partitions again."))
        }
        Change::Cluster(ClusterChange::Drain { node, undo: false }) => {
            let leaders = page
                .caller
                .cluster()
                .await?
                .nodes
                .iter()
                .find(|it| it.node == *node)
                .map_or(0, |it| it.leaders);
            let text = format!(
                "Moves {} to other nodes. The node keeps its replicas.",
                count(leaders, "leader", "leaders")
            );
            new("Drain", &format!("node {node}"), effect(&text))
        }
        Change::Cluster(ClusterChange::Lead { partition, node }) => {
            let text = format!(
                "Node {node} becomes the leader. The cluster can move the leader again to balance the nodes."
            );
            new("Move", &format!("the leader of partition {partition}"), effect(&text))
        }
    })
}

async fn start(
    hub: &HubView,
    values: &mut Parameters,
    times: &TimeReader,
) -> Result<Markup, Status> {
    let mut first = Parameters::default();
    if let Some(id) = values.optional("like") {
        let run = hub.execution_by_id(id, values.get("execution")).await?;
        let model = hub.instance_in(&run).await?;
        first.set("name", model.name);
        first.set("payload", model.input.unwrap_or_default());
        first.set("version", model.version.unwrap_or_default());
        first.set(
            "tags",
            model.tags.iter().map(|(key, value)| format!("{key}={value}\n")).collect::<String>(),
        );
    } else if let Some(id) = values.optional("schedule")
        && let Some(schedule) =
            hub.schedules(id, "", 1).await?.items.pop().filter(|it| it.schedule_id == id)
    {
        first.set("name", schedule.orchestration_name.unwrap_or_default());
        first.set("payload", schedule.input.unwrap_or_default());
    }
    values.0.splice(0..0, first.0);
    let mut names: Vec<_> = hub.counts().await.unwrap_or_default().by_name.into_keys().collect();
    names.extend(
        hub.report()
            .await?
            .workers
            .iter()
            .filter_map(|it| it.slots[&ItemKind::Orchestrator].names.clone())
            .flatten(),
    );
    names.sort();
    names.dedup();
    let replace = [
        ("none", "Start nothing"),
        ("ended", "Replace an ended instance"),
        ("any", "Replace any instance"),
    ];
    Ok(html! {
        (required(values, "name", "Orchestrator", &names))
        (json(values, "Input"))
        div.columns {
            (optional(values, "instance", "Instance id", "random"))
            (optional(values, "version", "Version", "none"))
            (time_field(values, "at", "Start time", times, "10m; 2030-01-31 08:00"))
        }
        label { "Tags" textarea name="tags" rows="2" placeholder="one KEY=VALUE per line" { (values.get("tags")) } }
        (choice(values, "replace", "If the id is in use", &replace))
    })
}

fn signal(id: &str, values: &Parameters, times: &TimeReader) -> Markup {
    html! {
        p { "Adds one operation to the queue of the entity." }
        @if id.is_empty() { (required(values, "entity", "Entity id, as @name@key", &[])) }
        (required(values, "operation", "Operation", &[]))
        (json(values, "Input"))
        (time_field(values, "at", "Start time", times, "10m; 2030-01-31 08:00"))
    }
}

async fn delete_entity(hub: &HubView, id: &str, values: &mut Parameters) -> Result<Markup, Status> {
    let entity = hub.entity(id).await?.entity;
    let options = [
        ("keep", "Keep them: they run with an empty state"),
        ("end", "End them: their callers get a failure"),
    ];
    Ok(html! {
        p {
            @if let Some(size) = entity.state_bytes {
                "Deletes the entity's state (" (bytes(size as u64)) "). "
            } @else {
                "The entity has no state. "
            }
            (count(entity.waiting_operations, "operation is", "operations are")) " waiting or running."
        }
        (choice(values, "waiting", "Waiting, running and delayed operations", &options))
    })
}

fn call(values: &Parameters) -> Markup {
    html! {
        p { "Adds one operation to the queue of the entity, and shows its answer." }
        (required(values, "operation", "Operation", &[]))
        (json(values, "Input"))
    }
}

fn settings(hub: &HubView, values: &mut Parameters) -> Result<Markup, Status> {
    let mut stored = Vec::new();
    for (name, it) in hub.settings()?.settings {
        // A freeze that has failed halfway must be repeated, so its field begins empty.
        if HUB_SETTINGS.iter().any(|setting| setting.name == name) && name != FROZEN {
            stored.push((name, if it.is_default { DEFAULT.to_owned() } else { it.value }));
        }
    }
    Ok(html! {
        (edits::show(values, stored))
        p { "Write " code { (DEFAULT) } " for the setting of the server. A retention also purges instances that have already ended." }
        @for it in HUB_SETTINGS {
            (optional(values, it.name, &capitalize(&it.name.replace('-', " ")), "unchanged"))
            p.muted { (it.help) }
        }
    })
}

pub(super) fn required(
    values: &Parameters,
    field: &str,
    label: &str,
    suggestions: &[String],
) -> Markup {
    html! {
        label { (label) input name=(field) value=(values.get(field)) required autocomplete="off" list={ (field) "s" }; }
        datalist id={ (field) "s" } { @for name in suggestions.iter().take(SUGGESTIONS_MAX) { option value=(name) {} } }
    }
}

pub(super) fn optional(values: &Parameters, field: &str, label: &str, default: &str) -> Markup {
    html! { label { (label) input name=(field) value=(values.get(field)) placeholder=(default) autocomplete="off"; } }
}

pub(super) fn time_field(
    values: &Parameters,
    field: &str,
    label: &str,
    times: &TimeReader,
    default: &str,
) -> Markup {
    optional(values, field, &time_label(label, times), default)
}

/// Adds the zone in which the server reads a time that names none.
pub(super) fn time_label(label: &str, times: &TimeReader) -> String {
    format!("{label} ({})", times.zone.iana_name().unwrap_or("UTC"))
}

pub(super) fn json(values: &Parameters, label: &str) -> Markup {
    html! {
        label {
            (label)
            // Browsers drop the first line break of a text area.
            textarea name="payload" rows="4" placeholder="JSON, or empty" spellcheck="false" data-json {
                "\n" (values.get("payload"))
            }
        }
        label #not-json hidden[payload::is_json(values.optional("payload").unwrap_or("null"))] {
            input type="checkbox" name="raw" value="yes" checked[values.has("raw")];
            "This text is not JSON. Send it as raw text, although most SDKs cannot read it"
        }
    }
}

/// Radio buttons. The first option is the default.
pub(super) fn choice(
    values: &mut Parameters,
    field: &str,
    label: &str,
    options: &[(&str, &str)],
) -> Markup {
    values.0.insert(0, (field.to_owned(), options[0].0.to_owned()));
    html! {
        fieldset {
            legend { (label) }
            @for (value, text) in options {
                label { input type="radio" name=(field) value=(value) checked[values.get(field) == *value]; (text) }
            }
        }
    }
}
