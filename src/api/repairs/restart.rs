//! Restarts ended orchestrations (contract section 2.8).

use durahub_engine::command::{Feature, RepairOptions, RequestKey, Restart, Start};
use durahub_engine::functions::SOURCE_TAG;
use durahub_engine::read::GetState;
use durahub_engine::repair::{GetRepair, Preview};
use durahub_engine::state::{HANDLER_TAG, SkipReason, SkippedInstance, is_entity};
use durahub_engine::{Command, CommandResult, HubId, InstanceKey, Rejection, Reply};
use durahub_proto::{ErrorReason, wire};
use tonic::Status;

use crate::instances::keyed_requests::with_key;
use crate::model::{HubView, Obstacle, RepairPreview};
use crate::status::{from_rejection, unless_missing};
use crate::{Api, read_partition};

impl HubView {
    /// Shows which steps a restart would repeat, or why it is refused.
    pub async fn preview_restart(
        &self,
        id: &str,
        undoes_anyway: bool,
    ) -> Result<RepairPreview, Status> {
        let check = self.api.check_family(query(self.id, id, false), undoes_anyway);
        let preview = Box::pin(check).await?.preview;
        // The warnings concern a history that goes on, and a restart keeps none.
        let mut shown =
            RepairPreview { warnings: Vec::new(), ..RepairPreview::of(id, &preview, false) };
        shown.set_obstacle(Obstacle::of(id, None, &preview), &self.name, "restarted");
        Ok(shown)
    }
}

fn query(hub: HubId, id: &str, is_copy: bool) -> GetRepair {
    let (at, options) = (InstanceKey::new(hub, id), Some(RepairOptions::default()));
    GetRepair { at, options, is_restart: true, is_copy, ..Default::default() }
}

impl Api {
    pub async fn restart(
        &self,
        hub: HubId,
        request: wire::RestartInstanceRequest,
        is_retry: bool,
    ) -> Result<wire::RestartInstanceResponse, Status> {
        let (instance_id, is_copy) = (request.instance_id, request.restart_with_new_instance_id);
        let check = self.check_restart(hub, &instance_id, is_copy, request.undo_anyway);
        self.refuse_restart(hub, &instance_id, &check.await?)?;
        let (target, command) = if is_copy {
            let mut copy = self.build_copy_request(hub, &instance_id).await?;
            if request.names_source {
                copy.tags.insert(SOURCE_TAG.to_owned(), instance_id.clone());
            }
            let id = copy.instance_id.clone();
            (id, Command::Start(Start { hub, request: copy, ..Default::default() }))
        } else {
            let instance = instance_id.clone();
            let is_retry = is_retry && self.supports(Feature::RetriedStarts);
            (instance.clone(), Command::Restart(Restart { hub, instance, is_retry }))
        };
        match self.propose(hub, &target, command).await? {
            Reply::Started { instance } => {
                tracing::info!(
                    hub = %self.0.dispatch.hub_name(hub),
                    partition = %self.0.partitions.of(hub, &instance).id(),
                    instance,
                    of = instance_id,
                    "instance restarted"
                );
                Ok(wire::RestartInstanceResponse { instance_id: instance })
            }
            other => Err(Status::internal(format!("unexpected reply: {other:?}"))),
        }
    }

    /// Proposes a start, with the checks of [`Api::submit_replacement`].
    pub(crate) async fn submit_start(
        &self,
        start: Start,
        key: Option<RequestKey>,
    ) -> Result<CommandResult, Status> {
        let (hub, id) = (start.hub, &start.request.instance_id);
        self.submit_replacement(hub, id, |checks_family| {
            let command = Command::Start(Start { checks_family, ..start.clone() });
            self.submit(hub, id, with_key(hub, id, command, key.clone()))
        })
        .await
    }

    /// Proposes a command that can replace an orchestration. No relative of that one may have an unfinished compensation.
    ///
    /// A parent has given up on a child whose refund has failed. Functions and Java restart that parent with an ordinary start, which
    /// would pay again. Most starts replace nothing, so the node asks the family only after the engine has found one.
    ///
    /// `submit` gets the value of `Start::checks_family`.
    pub(crate) async fn submit_replacement<F: Future<Output = Result<CommandResult, Status>>>(
        &self,
        hub: HubId,
        id: &str,
        submit: impl Fn(bool) -> F,
    ) -> Result<CommandResult, Status> {
        if self.has_obstacles(hub) && self.supports(Feature::CompensationsFirst) {
            let answer = submit(true).await?;
            if !matches!(answer, Err(Rejection::UncheckedFamily { .. })) {
                return Ok(answer);
            }
            Box::pin(self.check_replaced_family(hub, id)).await?;
        }
        submit(false).await
    }

    async fn check_replaced_family(&self, hub: HubId, id: &str) -> Result<(), Status> {
        // Like a copy, the new run need not meet the old children, so only their compensations count.
        let preview = self.check_restart(hub, id, true, false).await?;
        let is_unfinished = |it: &Obstacle| {
            matches!(it.reason, SkipReason::DueCompensation | SkipReason::UndoneAncestor)
        };
        let obstacle = Obstacle::of(id, None, &preview).filter(is_unfinished);
        let Some(Obstacle { instance, .. }) = obstacle else { return Ok(()) };
        Err(ErrorReason::InstanceExists.error(format!(
            "orchestration instance already exists: {id}; the compensation of its relative {instance} has not completed, so a new \
             start could repeat a step that is still in effect; finish it with `durahub instance repair`, or waive it, and then start again"
        )))
    }

    /// Applies the rules of a restart to a start that repeats a handler, or that copies an instance.
    ///
    /// A Functions app restarts an instance with an ordinary start, which has the old tags. Without this check, the restart of a waived
    /// handler would refund after the refund that a person has made.
    pub(crate) async fn check_repeating_start(
        &self,
        hub: HubId,
        request: &wire::CreateInstanceRequest,
    ) -> Result<(), Status> {
        let (id, tags) = (&request.instance_id, &request.tags);
        let (handled, source) = (tags.get(HANDLER_TAG), tags.get(SOURCE_TAG));
        if handled.or(source).is_none() || !self.has_obstacles(hub) {
            return Ok(());
        }
        let (original, preview) = match (Box::pin(self.record(hub, id)).await?, source, handled) {
            (None, Some(source), _) => {
                (source, self.check_restart(hub, source, true, false).await?)
            }
            (None, None, Some(handled)) => {
                // After the purge of a handler, only its instance knows of the waiver.
                let instance = Box::pin(self.record(hub, handled)).await?;
                match instance.as_ref().and_then(|it| it.handler()) {
                    Some(it) if it.instance == *id && it.is_waived => {
                        (id, Preview::refused(id, SkipReason::Waived, ""))
                    }
                    _ => return Ok(()),
                }
            }
            (Some(old), _, Some(_)) if old.is_terminal() => {
                (id, self.check_restart(hub, id, false, false).await?)
            }
            _ => return Ok(()),
        };
        self.refuse_restart(hub, original, &preview)
    }

    /// Asks an orchestration and its descendants whether a rule forbids that they run again. A missing one has no such rule.
    async fn check_restart(
        &self,
        hub: HubId,
        id: &str,
        is_copy: bool,
        undoes_anyway: bool,
    ) -> Result<Preview, Status> {
        if !self.has_obstacles(hub) || is_entity(id) {
            return Ok(Preview::default());
        }
        let checked = Box::pin(self.check_family(query(hub, id, is_copy), undoes_anyway)).await;
        Ok(unless_missing(checked)?.map(|it| it.preview).unwrap_or_default())
    }

    /// Fails if the preview has a refusal.
    fn refuse_restart(&self, hub: HubId, id: &str, preview: &Preview) -> Result<(), Status> {
        let Some(obstacle) = Obstacle::of(id, None, preview) else { return Ok(()) };
        let message = obstacle.message(&self.0.dispatch.hub_name(hub), "restarted");
        Err(ErrorReason::RepairRefused.error(message))
    }

    /// Returns the targets of a job that must not be restarted.
    pub(crate) async fn refused_restarts(
        &self,
        hub: HubId,
        instances: Vec<String>,
        is_copy: bool,
    ) -> Result<Vec<SkippedInstance>, Status> {
        let mut refused = Vec::new();
        for instance in instances {
            let refusal = self.check_restart(hub, &instance, is_copy, false).await?.refusal;
            refused
                .extend(refusal.map(|it| SkippedInstance { instance, reason: it.reason.into() }));
        }
        Ok(refused)
    }

    /// Creates a request that starts a copy of an existing instance. The copy has a new id, but the same name, version,
    /// input and tags. The existing instance may have any status (R2.69, R2.70).
    async fn build_copy_request(
        &self,
        hub: HubId,
        instance: &str,
    ) -> Result<wire::CreateInstanceRequest, Status> {
        let at = InstanceKey::new(hub, instance);
        let partition = self.0.partitions.of(hub, instance);
        let limit = self.0.settings.message_bytes;
        let answer =
            read_partition(partition, GetState { at, payloads: true, limit: limit as u64 }).await?;
        if let Some(bytes) = answer.too_large {
            return Err(Status::resource_exhausted(format!(
                "the state of this instance takes {bytes} bytes, the limit is {limit} (limits.max_message_bytes); \
                 restart it with its own id, or start a new instance with the same input"
            )));
        }
        let not_found = || from_rejection(Rejection::NotFound { instance: instance.to_owned() });
        let state = answer.state.filter(|_| !is_entity(instance)).ok_or_else(not_found)?;
        Ok(wire::CreateInstanceRequest {
            instance_id: self.new_id(),
            name: state.name,
            version: state.version,
            input: state.input,
            tags: state.tags,
            ..Default::default()
        })
    }
}
