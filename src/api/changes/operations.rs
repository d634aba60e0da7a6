//! Operations on orchestrations, steps, schedules and jobs.

use durahub_base::input::payload;
use durahub_proto::own;
use serde::{Deserialize, Serialize};
use tonic::Status;
use utoipa::ToSchema;

use super::{Actor, Done, Operation, input_warnings};
use crate::Call;
use crate::actions::FamilyOptions;
use crate::endings::waivers::Waiver;
use crate::instances::keyed_requests::IdempotencyKey;
use crate::instances::starts::{EventRequest, StartRequest, StartedInstance, send_event, start};
use crate::model::{
    AddedRuns, ChangedStep, CreatedJob, JobRequest, JobState, Overlap, RepairPreview, SentEvent,
    ServerScheduleChange, StepRequest,
};
use crate::status::unless_missing;

#[derive(Clone, Debug)]
pub struct StartInstance {
    /// If it is empty, the server chooses the id.
    pub id: String,
    pub request: StartRequest,
    pub key: Option<IdempotencyKey>,
}

impl Operation for StartInstance {
    type Output = StartedInstance;

    fn call(&self) -> (Call, String) {
        (Call::StartInstance, self.id.clone())
    }

    fn warnings(&self) -> Vec<String> {
        input_warnings(&self.request.input)
    }

    fn final_subject(output: &StartedInstance) -> &str {
        &output.instance_id
    }

    async fn execute(self, actor: Actor<'_>) -> Result<Done<StartedInstance>, Status> {
        start(&actor.view().await?, self.id, self.request, self.key).await
    }
}

/// Raises an event that has a key or a start.
pub struct SendEvent {
    /// Decides whether the event gets an audit line.
    pub call: Call,
    pub id: String,
    pub name: String,
    pub request: EventRequest,
    pub key: Option<IdempotencyKey>,
}

impl Operation for SendEvent {
    type Output = SentEvent;

    fn call(&self) -> (Call, String) {
        (self.call, self.id.clone())
    }

    fn warnings(&self) -> Vec<String> {
        let mut warnings = input_warnings(&self.request.input);
        if let Some(StartRequest { input: Some(input), .. }) = &self.request.start {
            warnings.extend(payload::warning("start.input", input));
        }
        warnings
    }

    async fn execute(self, actor: Actor<'_>) -> Result<Done<SentEvent>, Status> {
        let sent =
            send_event(&actor.view().await?, self.id, self.name, self.request, self.key).await?;
        Ok(Done { warnings: sent.warnings.clone(), ..Done::new(sent) })
    }
}

#[derive(Clone, Debug)]
pub struct ControlStep {
    pub id: String,
    /// Number or name of the step.
    pub step: String,
    pub request: StepRequest,
}

impl Operation for ControlStep {
    type Output = ChangedStep;

    fn call(&self) -> (Call, String) {
        (
            Call::ControlStep,
            format!("{}, step {:.200}, {}", self.id, self.step, self.request.action.name()),
        )
    }

    async fn execute(self, actor: Actor<'_>) -> Result<Done<Self::Output>, Status> {
        let hub = actor.view().await?;
        let changed = actor.api.control_step(&hub, &self.id, &self.step, self.request).await?;
        Ok(Done { warnings: changed.notes.clone(), ..Done::new(changed) })
    }
}

/// Ends the pauses of all retried activities with a name.
#[derive(Clone, Debug)]
pub struct ResendActivities {
    pub name: String,
}

/// The result of a resend.
#[derive(Clone, Copy, Debug, Deserialize, Serialize, ToSchema)]
pub struct ResentActivities {
    /// Number of the activities that were in backoff.
    pub count: u64,
}

impl Operation for ResendActivities {
    type Output = ResentActivities;

    fn call(&self) -> (Call, String) {
        (Call::ResendActivities, format!("{:.200}", self.name))
    }

    async fn execute(self, actor: Actor<'_>) -> Result<Done<ResentActivities>, Status> {
        let count = actor.api.resend_activities(actor.view().await?.id, &self.name).await?;
        let no_effect = (count == 0)
            .then(|| format!("no activity with the name {} waits for its next attempt", self.name));
        Ok(Done { no_effect, ..Done::new(ResentActivities { count }) })
    }
}

/// One pass of the repair of a family.
pub struct RepairInstance {
    pub id: String,
    pub options: FamilyOptions,
}

impl Operation for RepairInstance {
    type Output = RepairPreview;

    fn call(&self) -> (Call, String) {
        (Call::RepairInstance, self.id.clone())
    }

    async fn execute(self, actor: Actor<'_>) -> Result<Done<RepairPreview>, Status> {
        let hub = actor.view().await?;
        Box::pin(actor.api.repair_family(&hub, &self.id, &self.options)).await.map(Done::new)
    }
}

/// Waives a handler. `id` is that of the handler, or of its instance.
#[derive(Clone, Debug)]
pub struct WaiveHandler {
    pub id: String,
}

/// The result of a waiver.
#[derive(Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct WaivedHandler {
    /// Id of the handler.
    pub instance_id: String,
}

impl Operation for WaiveHandler {
    type Output = WaivedHandler;

    fn call(&self) -> (Call, String) {
        (Call::WaiveHandler, self.id.clone())
    }

    async fn execute(self, actor: Actor<'_>) -> Result<Done<WaivedHandler>, Status> {
        let Waiver { handler, was_waived, warning } =
            actor.api.waive(&actor.view().await?, &self.id).await?;
        let no_effect = was_waived
            .then(|| format!("nothing has changed: the handler {handler} is already waived"));
        Ok(Done {
            output: WaivedHandler { instance_id: handler },
            no_effect,
            warnings: Vec::from_iter(warning),
        })
    }
}

/// Changes a schedule that the server runs.
#[derive(Clone, Debug)]
pub struct ChangeSchedule {
    pub name: String,
    pub change: ServerScheduleChange,
}

impl Operation for ChangeSchedule {
    type Output = AddedRuns;

    fn call(&self) -> (Call, String) {
        let call = match self.change {
            ServerScheduleChange::Put { .. } => Call::PutSchedule,
            ServerScheduleChange::Pause => Call::PauseSchedule,
            ServerScheduleChange::Resume => Call::ResumeSchedule,
            ServerScheduleChange::Trigger(_) => Call::TriggerSchedule,
            ServerScheduleChange::Backfill(_) => Call::BackfillSchedule,
            ServerScheduleChange::Delete => Call::DeleteSchedule,
        };
        (call, self.name.clone())
    }

    fn warnings(&self) -> Vec<String> {
        let ServerScheduleChange::Put { settings, .. } = &self.change else { return Vec::new() };
        let of_times = settings.preview().map(|it| it.warnings).unwrap_or_default();
        [of_times, input_warnings(&settings.input)].concat()
    }

    /// Only a trigger and a backfill return runs.
    async fn execute(self, actor: Actor<'_>) -> Result<Done<AddedRuns>, Status> {
        let (api, hub, name) = (actor.api, actor.view().await?, self.name);
        let mut runs = AddedRuns::default();
        match self.change {
            ServerScheduleChange::Put { mut settings, revision, is_paused } => {
                if settings.overlap.is_none() {
                    let stored = unless_missing(hub.server_schedule(&name).await)?;
                    settings.overlap = stored.and_then(|it| it.settings.overlap);
                }
                let spec = Some((*settings).into());
                let request = own::PutScheduleRequest { name, spec, revision, is_paused };
                api.put_schedule(hub.id, request).await?;
            }
            ServerScheduleChange::Pause => api.pause_schedule(hub.id, &name, true).await?,
            ServerScheduleChange::Resume => api.pause_schedule(hub.id, &name, false).await?,
            ServerScheduleChange::Delete => api.delete_schedule(hub.id, &name).await?,
            ServerScheduleChange::Trigger(overlap) => {
                runs = api.trigger_schedule(hub.id, &name, overlap.map(Overlap::stored)).await?;
            }
            ServerScheduleChange::Backfill(request) => {
                runs = api.backfill_schedule(hub.id, &name, &request).await?;
            }
        }
        Ok(Done::new(runs))
    }
}

impl Operation for JobRequest {
    type Output = CreatedJob;

    fn call(&self) -> (Call, String) {
        (Call::CreateJob, self.subject())
    }

    async fn execute(self, actor: Actor<'_>) -> Result<Done<CreatedJob>, Status> {
        let hub = actor.view().await?;
        let number = actor.api.create_job(&hub, self, actor.name).await?;
        Ok(Done::new(CreatedJob { number }))
    }
}

#[derive(Clone, Debug)]
pub struct ChangeJob {
    pub number: u32,
    pub state: JobState,
}

impl Operation for ChangeJob {
    type Output = ();

    fn call(&self) -> (Call, String) {
        (Call::ChangeJob, format!("job {}, {:?}", self.number, self.state))
    }

    async fn execute(self, actor: Actor<'_>) -> Result<Done<()>, Status> {
        actor.api.set_job_state(&actor.view().await?, self.number, self.state).await.map(Done::new)
    }
}
