//! All changes that a form of the dashboard or a request to the REST API can make.
//!
//! [`Change::apply`] checks the role, writes the audit line, and calls the same function of `api` as the gRPC port.

use std::collections::BTreeMap;

use durahub_proto::wire::purge_instances_request::Request as PurgeSelection;
use durahub_proto::{Text, wire};
use futures::FutureExt as _;
use serde::{Deserialize, Serialize};
use tonic::{Code, Status};
use utoipa::ToSchema;

use super::caller::Caller;
use crate::api::effect::no_effect;
use crate::api::filter;
use crate::api::model::{
    Action, AddedRuns, ClusterChange, HubView, InstanceStatus, JobRequest, JobState, LimitChange,
    LimitTarget, RepairOptions, ResetRequest, SCHEDULE_PREFIX, ScheduleChange,
    ServerScheduleChange, StepRequest, Time,
};
use crate::input::{duration, payload};

/// A change.
#[derive(Clone, Debug)]
pub(super) enum Change {
    /// Starts an orchestration. With an empty id, the server chooses the id.
    Start {
        id: String,
        request: StartRequest,
    },
    Instance {
        id: String,
        action: Action,
        options: ActionOptions,
    },
    Step {
        id: String,
        step: usize,
        request: StepRequest,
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
    Cluster(ClusterChange),
}

/// The options of all actions on an orchestration. Each action uses some of them.
#[derive(Clone, Debug, Default)]
pub(super) struct ActionOptions {
    pub(super) event: String,
    /// Data of an event, output of a termination, or reason of another action.
    pub(super) payload: Option<String>,
    pub(super) recursive: bool,
    pub(super) new_id: bool,
    /// Number or name of the step of a reset.
    pub(super) step: String,
    /// The revision of the preview of a reset.
    pub(super) revision: Option<String>,
    pub(super) repair: RepairOptions,
}

/// The result of a change. Each change sets some of the fields.
#[derive(Default)]
pub(super) struct Outcome {
    /// The orchestration that was started or restarted.
    pub(super) instance_id: String,
    /// Whether an earlier, equal request has already started this orchestration.
    pub(super) is_repeated: bool,
    /// Number of the new job.
    pub(super) job: u32,
    /// The runs of a schedule's trigger or backfill.
    pub(super) runs: AddedRuns,
    /// A sentence that says why the change has changed nothing.
    pub(super) no_effect: Option<String>,
    /// Sentences about effects that the user may not expect.
    pub(super) warnings: Vec<String>,
}

/// A request to start an orchestration.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct StartRequest {
    /// Name of the orchestrator.
    #[schema(example = "OrderFlow", min_length = 1)]
    pub(super) name: String,
    /// The input as text. The SDKs expect JSON in this text. A value that is no string stands for its own JSON.
    #[serde(default, deserialize_with = "payload::text_or_json")]
    pub(super) input: Option<String>,
    pub(super) version: Option<String>,
    /// The orchestration does not run before this time.
    pub(super) scheduled_start_at: Option<Time>,
    #[serde(default)]
    pub(super) tags: BTreeMap<String, String>,
    /// Replaces an existing instance with the same id if it has one of these statuses. Default: none.
    #[serde(default)]
    pub(super) replace: Vec<InstanceStatus>,
}

/// A signal for an entity.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct SignalRequest {
    /// The input as text. The SDKs expect JSON in this text. A value that is no string stands for its own JSON.
    #[serde(default, deserialize_with = "payload::text_or_json")]
    pub(super) input: Option<String>,
    /// The operation does not run before this time.
    pub(super) scheduled_at: Option<Time>,
}

/// Returns the call of `auth/calls.rs` for an action on an orchestration.
pub(super) fn call_of(action: Action) -> &'static str {
    match action {
        Action::Raise => "RaiseEvent",
        Action::Suspend => "SuspendInstance",
        Action::Resume => "ResumeInstance",
        Action::Terminate => "TerminateInstance",
        Action::Rewind => "RewindInstance",
        Action::Reset => "ResetInstance",
        Action::Restart => "RestartInstance",
        Action::Purge => "PurgeInstances",
    }
}

impl Change {
    /// Returns the call whose rule applies to this change, and the subject of the audit line.
    pub(super) fn call(&self) -> (&'static str, String) {
        match self {
            Change::Start { id, .. } => ("StartInstance", id.clone()),
            Change::Instance { id, action, .. } => (call_of(*action), id.clone()),
            Change::Step { id, step, request } => {
                ("ControlStep", format!("{id}, step {step}, {}", request.action.name()))
            }
            Change::Signal { id, .. } | Change::Schedule { id, .. } => ("SignalEntity", id.clone()),
            Change::PurgeEntity { id } => ("PurgeInstances", id.clone()),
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
    pub(super) fn warnings(&self) -> Vec<String> {
        let of_input = |input: &Option<String>| {
            Vec::from_iter(input.as_ref().and_then(|it| payload::warning("input", it)))
        };
        match self {
            Change::Start { request, .. } => of_input(&request.input),
            Change::Signal { request, .. } => of_input(&request.input),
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

    /// Makes the change if the caller may make it. `hub` is empty for a change of the cluster.
    pub(super) async fn apply(self, caller: &Caller, hub: &str) -> Result<Outcome, Status> {
        let (call, subject) = self.call();
        let mut audit_line = caller.authorize(call, hub)?;
        audit_line.set_subject(&subject);
        let result = self.execute(caller, hub).boxed().await;
        audit_line.set_subject(result.as_ref().map_or("", |outcome| &outcome.instance_id));
        audit_line.set_code(result.as_ref().map_or_else(Status::code, |_| Code::Ok));
        result
    }

    async fn execute(self, caller: &Caller, hub: &str) -> Result<Outcome, Status> {
        caller.count_call(hub)?;
        let api = &caller.backend.api;
        // Every role that may change instances may also read their payloads.
        let view = || api.view(hub, true);
        match self {
            Change::Start { id, request } => return start(&view().await?, id, request).await,
            Change::Instance { id, action, options } => {
                return act(&view().await?, id, action, options).await;
            }
            Change::Step { id, step, request } => {
                let warnings = view()
                    .await?
                    .control_step(&id, &step.to_string(), request)
                    .boxed()
                    .await?
                    .notes;
                return Ok(Outcome { warnings, ..Default::default() });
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
                api.signal_entity(view().await?.id, signal).await?;
            }
            Change::PurgeEntity { id } => {
                let view = view().await?;
                purge(&view, view.entity(&id).await?.entity.entity_id, false).await?;
            }
            Change::Schedule { id, change } => {
                let view = view().await?;
                for operation in view.schedule_operations(&id, change).await? {
                    let (instance_id, name) =
                        (format!("{SCHEDULE_PREFIX}{id}"), operation.to_owned());
                    api.signal_entity(
                        view.id,
                        wire::SignalEntityRequest { instance_id, name, ..Default::default() },
                    )
                    .await?;
                }
            }
            Change::ServerSchedule { name, change } => {
                let runs = view().await?.change_server_schedule(name, change).boxed().await?;
                return Ok(Outcome { runs, ..Default::default() });
            }
            Change::CreateJob(request) => {
                let job = view().await?.create_job(request, &caller.identity.name).await?;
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
            Change::Settings { values, .. } => drop(api.set_settings(hub, &values).await?),
            Change::Cluster(change) => {
                caller.check_operator_connection()?;
                caller.backend.cluster.change(change).await?;
            }
        }
        Ok(Outcome::default())
    }
}

async fn start(hub: &HubView, id: String, request: StartRequest) -> Result<Outcome, Status> {
    let StartRequest { name, input, version, scheduled_start_at, tags, replace } = request;
    let version = version.filter(|version| !version.is_empty());
    let start = wire::CreateInstanceRequest {
        instance_id: id.clone(),
        name: name.clone(),
        version: version.clone().map(Text::from),
        input: input.clone().map(Text::from),
        scheduled_start_timestamp: scheduled_start_at.map(Into::into),
        tags: tags.clone(),
        orchestration_id_reuse_policy: Some(wire::OrchestrationIdReusePolicy {
            replaceable_status: replace.iter().map(|status| status.wire().into()).collect(),
            ..Default::default()
        }),
        ..Default::default()
    };
    match hub.api.start(hub.id, start).await {
        Ok(started) => Ok(Outcome { instance_id: started.instance_id, ..Default::default() }),
        Err(status) if status.code() == Code::AlreadyExists => {
            let old = hub.instance(&id).await?;
            let is_repeated = (old.name, old.version, old.input, old.tags, old.scheduled_start_at)
                == (name, version, input, tags, scheduled_start_at);
            if is_repeated {
                Ok(Outcome { instance_id: id, is_repeated, ..Default::default() })
            } else {
                Err(status)
            }
        }
        Err(status) => Err(status),
    }
}

async fn act(
    hub: &HubView,
    instance_id: String,
    action: Action,
    options: ActionOptions,
) -> Result<Outcome, Status> {
    let ActionOptions { event, payload, recursive, new_id, step, revision, repair } = options;
    let RepairOptions { repeat_failed, shift_timers, drop_events } = repair;
    let status =
        hub.find_instance(&instance_id).await?.ok_or_else(|| hub.no_instance(&instance_id))?.status;
    let reaches_children = action == Action::Terminate
        && recursive
        && status.has_ended()
        && hub.api.terminates_descendants(hub.id, &instance_id).await?;
    let no_effect = no_effect(action, status)
        .filter(|_| !reaches_children)
        .map(|it| format!("nothing has changed: instance {instance_id} {}", it.reason));
    // Version 1 of the REST API answers the other actions with success.
    if let (Some(text), Action::Raise | Action::Purge) = (&no_effect, action) {
        return Err(Status::failed_precondition(text));
    }
    let (api, reason) = (&hub.api, payload.as_deref().map(Text::from));
    let mut warnings = Vec::new();
    match action {
        Action::Raise => {
            api.raise(hub.id, wire::RaiseEventRequest { instance_id, name: event, input: reason })
                .await?
        }
        Action::Suspend => {
            api.suspend(hub.id, wire::SuspendRequest { instance_id, reason }).await?
        }
        Action::Resume => api.resume(hub.id, wire::ResumeRequest { instance_id, reason }).await?,
        Action::Terminate => {
            api.terminate(hub.id, wire::TerminateRequest { instance_id, output: reason, recursive })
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

async fn purge(hub: &HubView, id: String, recursive: bool) -> Result<(), Status> {
    let request = wire::PurgeInstancesRequest {
        request: Some(PurgeSelection::InstanceId(id)),
        recursive,
        is_orchestration: false,
    };
    hub.api.purge(hub.id, request).boxed().await.map(drop)
}
