//! The changes that the dashboard, the REST API and Durahub's own gRPC services share.
//!
//! A port checks the role for [`Change::call`], writes the audit line, and calls [`Change::execute`].

use std::collections::BTreeMap;

use durahub_proto::wire::purge_instances_request::Request as PurgeSelection;
use durahub_proto::{Text, wire};
use futures::FutureExt as _;
use serde::{Deserialize, Serialize};
use tonic::Status;
use utoipa::ToSchema;

use super::Api;
use super::keyed_requests::IdempotencyKey;
use super::started_run::StartedRun;
pub(crate) use super::starts::{EventRequest, StartRequest};
use super::starts::{send_event, start};
use crate::api::effect::no_effect_with;
use crate::api::filter;
use crate::api::model::{
    Action, AddedRuns, ClusterChange, ClusterView, HubView, Instance, JobRequest, JobState,
    LimitChange, LimitTarget, RepairOptions, ResetRequest, SCHEDULE_PREFIX, ScheduleChange,
    ServerScheduleChange, StepRequest, Time,
};
use crate::input::{duration, payload};
use crate::policy::handlers::HandlerChange;

/// A change.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    /// Starts an orchestration. With an empty id, the server chooses the id.
    Start {
        id: String,
        request: StartRequest,
        key: Option<IdempotencyKey>,
    },
    Instance {
        id: String,
        action: Action,
        options: ActionOptions,
    },
    Step {
        id: String,
        /// Number or name of the step.
        step: String,
        request: StepRequest,
    },
    /// Raises an event that has a key or a start.
    Event {
        id: String,
        name: String,
        request: EventRequest,
        key: Option<IdempotencyKey>,
    },
    /// Queues an operation whose answer the entity stores.
    Call {
        id: String,
        operation: String,
        request: CallRequest,
        key: Option<IdempotencyKey>,
    },
    /// Signals an entity. The entity ignores a second signal with the same `request_id`, unless the id is empty.
    Signal {
        id: String,
        operation: String,
        request: SignalRequest,
        request_id: String,
    },
    PurgeEntity {
        id: String,
    },
    /// Unlike a purge, this refuses a locked entity. With `waiting`, it also ends the operations.
    DeleteEntity {
        id: String,
        waiting: bool,
    },
    Schedule {
        id: String,
        change: ScheduleChange,
    },
    ServerSchedule {
        name: String,
        change: ServerScheduleChange,
    },
    CreateJob(JobRequest),
    JobState {
        number: u32,
        state: JobState,
    },
    Limit {
        target: LimitTarget,
        change: LimitChange,
    },
    CreateHub,
    DeleteHub,
    /// Changes settings of a task hub. `call` is the name in the audit line.
    Settings {
        call: &'static str,
        values: BTreeMap<String, String>,
    },
    Handlers(HandlerChange),
    Cluster(ClusterChange),
}

/// The user who makes a change, and what this user can reach.
pub(crate) struct Actor<'a> {
    pub(crate) api: &'a Api,
    pub(crate) name: &'a str,
    /// `None` if the user's connection may not change the cluster.
    pub(crate) cluster: Option<&'a ClusterView>,
}

/// The options of all actions on an orchestration. Each action uses some of them.
#[derive(Clone, Debug, Default)]
pub(crate) struct ActionOptions {
    pub(crate) event: String,
    /// Data of an event, output of a termination, or reason of another action.
    pub(crate) payload: Option<String>,
    pub(crate) recursive: bool,
    pub(crate) no_handler: bool,
    pub(crate) new_id: bool,
    /// Number or name of the step of a reset.
    pub(crate) step: String,
    /// The revision of the preview of a reset.
    pub(crate) revision: Option<String>,
    pub(crate) repair: RepairOptions,
    pub(crate) grace_milliseconds: Option<u64>,
}

/// The result of a change. Each change sets some of the fields.
#[derive(Default)]
pub(crate) struct Outcome {
    /// The orchestration that was started or restarted.
    pub(crate) instance_id: String,
    /// Whether an earlier, equal request has already started this orchestration.
    pub(crate) is_repeated: bool,
    /// The orchestration of a start. `None` if it was deleted or replaced after that earlier request.
    pub(crate) run: Option<StartedRun>,
    /// Whether an event has started its orchestration.
    pub(crate) has_started: bool,
    /// Id of the call of an entity.
    pub(crate) call_id: String,
    pub(crate) step: durahub_proto::own::ControlStepResponse,
    /// Number of the new job.
    pub(crate) job: u32,
    /// The runs of a schedule's trigger or backfill.
    pub(crate) runs: AddedRuns,
    pub(crate) deleted_entity: durahub_proto::own::DeleteEntityResponse,
    /// A sentence that says why the change has changed nothing.
    pub(crate) no_effect: Option<String>,
    /// Sentences about effects that the user may not expect.
    pub(crate) warnings: Vec<String>,
}

/// A call of an entity.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct CallRequest {
    /// The input as text. The SDKs expect JSON in this text. A value that is no string stands for its own JSON.
    #[serde(default, deserialize_with = "payload::text_or_json")]
    pub(crate) input: Option<String>,
}

/// A signal for an entity.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct SignalRequest {
    /// The input as text. The SDKs expect JSON in this text. A value that is no string stands for its own JSON.
    #[serde(default, deserialize_with = "payload::text_or_json")]
    pub(crate) input: Option<String>,
    /// The operation does not run before this time.
    pub(crate) scheduled_at: Option<Time>,
}

/// Returns the call of `auth/calls.rs` for an action on an orchestration.
pub(crate) fn call_of(action: Action) -> &'static str {
    match action {
        Action::Raise => "RaiseEvent",
        Action::Suspend => "SuspendInstance",
        Action::Resume => "ResumeInstance",
        Action::Terminate => "TerminateInstance",
        Action::Cancel => "CancelInstance",
        Action::Rewind => "RewindInstance",
        Action::Reset => "ResetInstance",
        Action::Restart => "RestartInstance",
        Action::Purge => "PurgeInstances",
    }
}

/// The subject of the audit line for an action on a step.
pub(crate) fn step_subject(id: &str, step: &str, action: &str) -> String {
    format!("{id}, step {step:.200}, {action:.20}")
}

impl Change {
    /// Returns the call whose rule applies to this change, and the subject of the audit line.
    pub(crate) fn call(&self) -> (&'static str, String) {
        match self {
            Change::Start { id, .. } => ("StartInstance", id.clone()),
            Change::Instance { id, action, .. } => (call_of(*action), id.clone()),
            Change::Step { id, step, request } => {
                ("ControlStep", step_subject(id, step, request.action.name()))
            }
            Change::Signal { id, .. } | Change::Schedule { id, .. } => ("SignalEntity", id.clone()),
            Change::Event { id, request: EventRequest { start: None, .. }, .. } => {
                ("RaiseEvent", id.clone())
            }
            Change::Event { id, .. } => ("SendEvent", id.clone()),
            Change::Call { id, operation, .. } => ("CallEntity", format!("{id}, {operation}")),
            Change::PurgeEntity { id } => ("PurgeInstances", id.clone()),
            Change::DeleteEntity { id, waiting: false } => ("DeleteEntity", id.clone()),
            Change::DeleteEntity { id, waiting: true } => {
                ("DeleteEntity", format!("{id}, waiting"))
            }
            Change::ServerSchedule { name, change } => {
                let call = match change {
                    ServerScheduleChange::Put { .. } => "PutSchedule",
                    ServerScheduleChange::Pause => "PauseSchedule",
                    ServerScheduleChange::Resume => "ResumeSchedule",
                    ServerScheduleChange::Trigger(_) => "TriggerSchedule",
                    ServerScheduleChange::Backfill(_) => "BackfillSchedule",
                    ServerScheduleChange::Delete => "DeleteSchedule",
                };
                (call, name.clone())
            }
            Change::CreateJob(job) => ("CreateJob", job.subject()),
            Change::Limit { target, .. } => ("SetLimit", target.name().to_owned()),
            Change::JobState { number, state } => ("ChangeJob", format!("job {number}, {state:?}")),
            Change::Handlers(it) => ("SetSettings", it.orchestration.clone()),
            Change::CreateHub => ("CreateTaskHub", String::new()),
            Change::DeleteHub => ("DeleteTaskHub", String::new()),
            Change::Settings { call, .. } => (call, String::new()),
            Change::Cluster(ClusterChange::Drain { node, undo }) => {
                ("Drain", format!("node {node}{}", if *undo { ", undo" } else { "" }))
            }
            Change::Cluster(ClusterChange::Lead { partition, node }) => {
                ("TransferLeader", format!("partition {partition} to node {node}"))
            }
        }
    }

    /// Returns a sentence for each value that is valid, but probably not meant.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let of_input = |input: &Option<String>| {
            Vec::from_iter(input.as_ref().and_then(|it| payload::warning("input", it)))
        };
        match self {
            Change::Start { request, .. } => of_input(&request.input),
            Change::Signal { request, .. } => of_input(&request.input),
            Change::Call { request, .. } => of_input(&request.input),
            Change::Event { request: EventRequest { input, start }, .. } => {
                let start_input = start.as_ref().and_then(|it| it.input.as_ref());
                let of_start = start_input.and_then(|it| payload::warning("start.input", it));
                of_input(input).into_iter().chain(of_start).collect()
            }
            Change::Instance { action: Action::Raise, options, .. } => of_input(&options.payload),
            Change::CreateJob(job) => filter::warnings(&job.q),
            Change::ServerSchedule {
                change: ServerScheduleChange::Put { settings, .. }, ..
            } => [
                settings.preview().map(|it| it.warnings).unwrap_or_default(),
                of_input(&settings.input),
            ]
            .concat(),
            Change::Settings { values, .. } => {
                values.values().filter_map(|it| duration::warning(it)).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Makes the change. `hub` is empty for a change of the cluster.
    pub(crate) async fn execute(self, actor: Actor<'_>, hub: &str) -> Result<Outcome, Status> {
        let api = actor.api;
        // Every role that may change instances may also read their payloads.
        let view = || api.view(hub, true);
        match self {
            Change::Start { id, request, key } => {
                return start(&view().await?, id, request, key).boxed().await;
            }
            Change::Instance { id, action, options } => {
                return act(&view().await?, id, action, options).await;
            }
            Change::Step { id, step, request } => {
                let done = view().await?.control_step(&id, &step, request).boxed().await?;
                return Ok(Outcome {
                    warnings: done.notes.clone(),
                    step: done,
                    ..Default::default()
                });
            }
            Change::Event { id, name, request, key } => {
                return send_event(&view().await?, id, name, request, key).boxed().await;
            }
            Change::Call { id, operation, request, key } => {
                let (hub, input) = (view().await?.id, request.input.map(Text::from));
                let call_id = api.call_entity(hub, &id, operation, input, key).boxed().await?;
                return Ok(Outcome { call_id, ..Default::default() });
            }
            Change::Signal { id, operation, request, request_id } => {
                let (input, scheduled_time) =
                    (request.input.map(Text::from), request.scheduled_at.map(Into::into));
                let signal = wire::SignalEntityRequest {
                    instance_id: id,
                    name: operation,
                    input,
                    request_id,
                    scheduled_time,
                    ..Default::default()
                };
                api.signal_entity(view().await?.id, signal, None).await?;
            }
            Change::PurgeEntity { id } => {
                let view = view().await?;
                purge(&view, view.entity(&id).await?.entity.entity_id, false).await?;
            }
            Change::DeleteEntity { id, waiting } => {
                return delete_entity(&view().await?, &id, waiting).boxed().await;
            }
            Change::Schedule { id, change } => {
                let view = view().await?;
                for operation in view.schedule_operations(&id, change).await? {
                    let (instance_id, name) =
                        (format!("{SCHEDULE_PREFIX}{id}"), operation.to_owned());
                    api.signal_entity(
                        view.id,
                        wire::SignalEntityRequest { instance_id, name, ..Default::default() },
                        None,
                    )
                    .await?;
                }
            }
            Change::ServerSchedule { name, change } => {
                let runs = view().await?.change_server_schedule(name, change).boxed().await?;
                return Ok(Outcome { runs, ..Default::default() });
            }
            Change::CreateJob(request) => {
                let job = view().await?.create_job(request, actor.name).await?;
                return Ok(Outcome { job, ..Default::default() });
            }
            Change::JobState { number, state } => {
                view().await?.set_job_state(number, state).await?
            }
            Change::Limit { target, change } => {
                let warnings = view().await?.change_limit(target, change).boxed().await?;
                return Ok(Outcome { warnings, ..Default::default() });
            }
            Change::CreateHub => api.create_task_hub(hub, &Default::default()).await?,
            Change::DeleteHub => api.delete_task_hub(hub).await?,
            Change::Settings { values, .. } => return set_settings(api, hub, &values).await,
            Change::Handlers(it) => return set_settings(api, hub, &it.into_settings()).await,
            Change::Cluster(change) => {
                let refused =
                    || Status::permission_denied("this connection cannot change the cluster");
                actor.cluster.ok_or_else(refused)?.change(change).await?;
            }
        }
        Ok(Outcome::default())
    }
}

async fn act(
    hub: &HubView,
    instance_id: String,
    action: Action,
    options: ActionOptions,
) -> Result<Outcome, Status> {
    let ActionOptions {
        event,
        payload,
        recursive,
        no_handler,
        new_id,
        step,
        revision,
        repair,
        grace_milliseconds,
    } = options;
    let RepairOptions { repeat_failed, shift_timers, drop_events } = repair;
    let Instance { status, ending, .. } =
        hub.find_instance(&instance_id).await?.ok_or_else(|| hub.no_instance(&instance_id))?;
    let reaches_children = action == Action::Terminate
        && recursive
        && status.has_ended()
        && hub.api.terminates_descendants(hub.id, &instance_id).await?;
    let ending = ending.unwrap_or_default();
    let no_effect =
        no_effect_with(action, status, &ending).filter(|_| !reaches_children).map(|it| {
            (it.error_reason, format!("nothing has changed: instance {instance_id} {}", it.reason))
        });
    // Version 1 of the REST API answers the other actions with success.
    if let (Some((reason, text)), Action::Raise | Action::Purge) = (&no_effect, action) {
        return Err(reason.error(text));
    }
    let no_effect = no_effect.map(|(_, text)| text);
    let (api, reason) = (&hub.api, payload.as_deref().map(Text::from));
    let mut warnings = Vec::new();
    match action {
        Action::Raise => {
            api.raise(hub.id, wire::RaiseEventRequest { instance_id, name: event, input: reason })
                .await?
        }
        Action::Suspend => {
            api.suspend(hub.id, wire::SuspendRequest { instance_id, reason }, None).await?
        }
        Action::Cancel => {
            warnings = hub.cancel(&instance_id, payload, grace_milliseconds).boxed().await?;
            if status.has_ended() && ending.has_unawaited_activities {
                warnings.push(
                    "the instance has ended, so the cancel only drops its unawaited activities"
                        .to_owned(),
                );
            }
        }
        Action::Resume => {
            warnings
                .extend(ending.resume_warning().filter(|_| no_effect.is_none()).map(str::to_owned));
            api.resume(hub.id, wire::ResumeRequest { instance_id, reason }, None).await?
        }
        Action::Terminate => {
            if !no_handler {
                warnings.extend(hub.coming_handler(&instance_id, action).boxed().await?);
            }
            api.terminate(
                hub.id,
                wire::TerminateRequest { instance_id, output: reason, recursive, no_handler },
                None,
            )
            .await?
        }
        Action::Rewind => {
            let request =
                wire::RewindInstanceRequest { instance_id, reason, repeat_failed, shift_timers };
            warnings = api.rewind(hub.id, request).await?;
        }
        Action::Reset => {
            let request =
                ResetRequest { to: step, reason: payload, revision, shift_timers, drop_events };
            warnings = hub.reset(instance_id, request).await?;
        }
        Action::Purge => purge(hub, instance_id, recursive).await?,
        Action::Restart => {
            let request =
                wire::RestartInstanceRequest { instance_id, restart_with_new_instance_id: new_id };
            return Ok(Outcome {
                instance_id: api.restart(hub.id, request).await?.instance_id,
                ..Default::default()
            });
        }
    }
    Ok(Outcome { no_effect, warnings, ..Default::default() })
}

async fn set_settings(
    api: &Api,
    hub: &str,
    values: &BTreeMap<String, String>,
) -> Result<Outcome, Status> {
    Ok(Outcome { warnings: api.set_settings(hub, values).await?.warnings, ..Default::default() })
}

async fn delete_entity(hub: &HubView, id: &str, waiting: bool) -> Result<Outcome, Status> {
    let found = hub.entity(&hub.api.check_entity(id)?).await?;
    let mut deleted = hub.api.delete_entity(hub.id, &found.entity.entity_id, waiting).await?;
    deleted.has_operations |= !waiting && !found.operations.is_empty();
    let warning = "operations still wait, and can create a new state; waiting=true ends them";
    let warnings = Vec::from_iter(deleted.has_operations.then(|| warning.to_owned()));
    Ok(Outcome { deleted_entity: deleted, warnings, ..Default::default() })
}

async fn purge(hub: &HubView, id: String, recursive: bool) -> Result<(), Status> {
    let request = wire::PurgeInstancesRequest {
        request: Some(PurgeSelection::InstanceId(id)),
        recursive,
        ..Default::default()
    };
    hub.api.purge(hub.id, request, None).boxed().await.map(drop)
}
