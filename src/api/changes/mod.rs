//! The changes that the dashboard, the REST API and Durahub's own gRPC services share.
//!
//! A port checks the role for [`Operation::call`], writes the audit line, and calls [`Operation::execute`]. An operation with a
//! result has a type of its own. [`Change`] has those without one, and can hold any operation that a form describes.

mod entities;
mod operations;

use std::collections::BTreeMap;

use durahub_proto::{Text, wire};
use futures::FutureExt as _;
use tonic::Status;

pub(crate) use self::entities::*;
pub(crate) use self::operations::*;
pub(crate) use super::actions::InstanceAction;
pub(crate) use super::instances::starts::{EventRequest, StartRequest};

use super::Api;
use super::actions::PurgeOptions;
use super::model::{
    ClusterChange, ClusterView, HubView, JobRequest, JobState, LimitChange, LimitTarget,
    SCHEDULE_PREFIX, ScheduleChange,
};
use crate::api::Call;
use crate::input::{duration, payload};
use crate::policy::handlers::HandlerChange;

pub(crate) trait Operation: Send + 'static {
    type Output: Send;

    /// Returns the call whose role applies, and the subject of the audit line.
    fn call(&self) -> (Call, String);

    /// The subject of the audit line, if only the result can name it.
    fn final_subject(_output: &Self::Output) -> &str {
        ""
    }

    /// Returns a sentence for each value that is valid, but probably not meant.
    fn warnings(&self) -> Vec<String> {
        Vec::new()
    }

    fn execute(
        self,
        actor: Actor<'_>,
    ) -> impl Future<Output = Result<Done<Self::Output>, Status>> + Send;
}

/// The user who makes a change, and what this user can reach.
pub(crate) struct Actor<'a> {
    pub(crate) api: &'a Api,
    pub(crate) name: &'a str,
    /// Empty for a change of the cluster.
    pub(crate) hub: &'a str,
    /// The error says why the user's connection may not change the cluster.
    pub(crate) cluster: &'a (dyn Fn() -> Result<&'a ClusterView, Status> + Sync),
}

impl Actor<'_> {
    /// Every role that may change instances may also read their payloads.
    pub(super) async fn view(&self) -> Result<HubView, Status> {
        self.api.view(self.hub, true).await
    }
}

/// The result of an operation, and what its user should know.
pub(crate) struct Done<T> {
    pub(crate) output: T,
    /// A sentence that says why nothing has changed.
    pub(crate) no_effect: Option<String>,
    /// Sentences about effects that the user may not expect.
    pub(crate) warnings: Vec<String>,
}

impl<T> Done<T> {
    pub(super) fn new(output: T) -> Done<T> {
        Done { output, no_effect: None, warnings: Vec::new() }
    }
}

pub(super) fn input_warnings(input: &Option<String>) -> Vec<String> {
    Vec::from_iter(input.as_ref().and_then(|it| payload::warning("input", it)))
}

#[derive(Clone, Debug)]
pub(crate) enum Change {
    Start(StartInstance),
    Instance(InstanceAction),
    Step(ControlStep),
    Resend(ResendActivities),
    Waive(WaiveHandler),
    Call(CallEntity),
    DeleteEntity(DeleteEntity),
    ServerSchedule(ChangeSchedule),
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
        call: Call,
        values: BTreeMap<String, String>,
    },
    Handlers(HandlerChange),
    Cluster(ClusterChange),
}

impl Operation for Change {
    type Output = ();

    fn call(&self) -> (Call, String) {
        match self {
            Change::Start(it) => it.call(),
            Change::Instance(it) => it.call(),
            Change::Step(it) => it.call(),
            Change::Resend(it) => it.call(),
            Change::Waive(it) => it.call(),
            Change::Call(it) => it.call(),
            Change::DeleteEntity(it) => it.call(),
            Change::ServerSchedule(it) => it.call(),
            Change::CreateJob(it) => it.call(),
            Change::Signal { id, .. } | Change::Schedule { id, .. } => {
                (Call::SignalEntity, id.clone())
            }
            Change::PurgeEntity { id } => (Call::PurgeInstances, id.clone()),
            Change::Limit { target, .. } => (Call::SetLimit, target.name().to_owned()),
            Change::JobState { number, state } => {
                (Call::ChangeJob, format!("job {number}, {state:?}"))
            }
            Change::Handlers(it) => (Call::SetSettings, it.orchestration.clone()),
            Change::CreateHub => (Call::CreateTaskHub, String::new()),
            Change::DeleteHub => (Call::DeleteTaskHub, String::new()),
            Change::Settings { call, .. } => (*call, String::new()),
            Change::Cluster(ClusterChange::Drain { node, undo }) => {
                (Call::Drain, format!("node {node}{}", if *undo { ", undo" } else { "" }))
            }
            Change::Cluster(ClusterChange::Lead { partition, node }) => {
                (Call::TransferLeader, format!("partition {partition} to node {node}"))
            }
        }
    }

    fn warnings(&self) -> Vec<String> {
        match self {
            Change::Start(it) => it.warnings(),
            Change::Instance(it) => it.warnings(),
            Change::Call(it) => it.warnings(),
            Change::ServerSchedule(it) => it.warnings(),
            Change::CreateJob(it) => it.warnings(),
            Change::Signal { request, .. } => input_warnings(&request.input),
            Change::Settings { values, .. } => {
                values.values().filter_map(|it| duration::warning(it)).collect()
            }
            _ => Vec::new(),
        }
    }

    async fn execute(self, actor: Actor<'_>) -> Result<Done<()>, Status> {
        let Actor { api, hub, .. } = actor;
        let mut done = Done::new(());
        match self {
            Change::Start(it) => return without_output(it, actor).await,
            Change::Instance(it) => return without_output(it, actor).await,
            Change::Step(it) => return without_output(it, actor).await,
            Change::Resend(it) => return without_output(it, actor).await,
            Change::Waive(it) => return without_output(it, actor).await,
            Change::Call(it) => return without_output(it, actor).await,
            Change::DeleteEntity(it) => return without_output(it, actor).await,
            Change::ServerSchedule(it) => return without_output(it, actor).await,
            Change::CreateJob(it) => return without_output(it, actor).await,
            Change::Signal { id, operation, request, request_id } => {
                let signal = wire::SignalEntityRequest {
                    instance_id: id,
                    name: operation,
                    input: request.input.map(Text::from),
                    request_id,
                    scheduled_time: request.scheduled_at.map(Into::into),
                    ..Default::default()
                };
                api.signal_entity(actor.view().await?.id, signal, None).await?;
            }
            Change::PurgeEntity { id } => {
                let view = actor.view().await?;
                let stored_id = view.entity(&id).await?.entity.entity_id;
                let request = PurgeOptions { recursive: false }.into_wire(stored_id);
                api.purge(view.id, request, None).boxed().await?;
            }
            // A schedule of the SDKs is an entity.
            Change::Schedule { id, change } => {
                let view = actor.view().await?;
                for operation in view.schedule_operations(&id, change).await? {
                    let signal = wire::SignalEntityRequest {
                        instance_id: format!("{SCHEDULE_PREFIX}{id}"),
                        name: operation.to_owned(),
                        ..Default::default()
                    };
                    api.signal_entity(view.id, signal, None).await?;
                }
            }
            Change::JobState { number, state } => {
                api.set_job_state(&actor.view().await?, number, state).await?
            }
            Change::Limit { target, change } => {
                let view = actor.view().await?;
                done.warnings = api.change_limit(&view, target, change).boxed().await?
            }
            Change::CreateHub => api.create_task_hub(hub, &Default::default()).await?,
            Change::DeleteHub => api.delete_task_hub(hub).await?,
            Change::Settings { values, .. } => {
                done.warnings = api.set_settings(hub, &values).await?.warnings
            }
            Change::Handlers(it) => {
                done.warnings = api.set_settings(hub, &it.into_settings()).await?.warnings
            }
            Change::Cluster(change) => (actor.cluster)()?.change(change).await?,
        }
        Ok(done)
    }
}

async fn without_output(operation: impl Operation, actor: Actor<'_>) -> Result<Done<()>, Status> {
    let Done { no_effect, warnings, .. } = operation.execute(actor).boxed().await?;
    Ok(Done { output: (), no_effect, warnings })
}
