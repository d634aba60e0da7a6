//! Rewinds and resets orchestrations (contract sections 2.7 and 4.10), and changes single steps.
//!
//! A repair can reach descendants in other partitions. So the node first asks all of them, and proposes the command only
//! if each can follow. The command applies only to the history that the node has checked.

use durahub_proto::wire::OrchestrationStatus;
use durahub_proto::{ErrorReason, Text, own, wire};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tonic::Status;

use super::advice::{self, Attempt};
use crate::api::status::{from_cluster_error, from_rejection};
use crate::api::{Api, read_partition};
use crate::engine::command::{ControlStep, Repair, RepairOptions, Revision, StepResult};
use crate::engine::repair::{GetRepair, Preview, PreviewRefusal, StepEffect, StepRef, UndoneBy};
use crate::engine::state::SkipReason;
use crate::engine::state::message::ParentRef;
use crate::engine::{Command, HubId, InstanceKey, Rejection};
use crate::input::words::exactly;
use crate::partition::reader;

/// Number of children that a preview reads at the same time.
pub(super) const READS_AT_ONCE: usize = 16;

/// A rewind or a reset, as its user has requested it.
#[derive(Clone, Default)]
pub(crate) struct RepairRequest {
    /// The step of a reset. `None` for a rewind.
    pub(crate) step: Option<StepRef>,
    pub(crate) options: RepairOptions,
    pub(crate) reason: Option<Text>,
    /// The token of an earlier preview.
    pub(crate) token: Option<String>,
    pub(crate) completes: Option<StepResult>,
    /// The option `--undo-anyway`.
    pub(crate) undoes_anyway: bool,
}

/// What a repair would do at one moment.
pub(crate) struct CheckedRepair {
    revision: Revision,
    /// Identifies `revision` for callers. Unlike a generation, it says nothing about the work of other task hubs.
    pub(crate) token: String,
    /// Number of the step of a reset.
    pub(crate) step: Option<u32>,
    pub(crate) preview: Preview,
    /// The options of the command.
    pub(crate) options: RepairOptions,
    parent: Option<ParentRef>,
}

impl Api {
    /// Returns the warnings of the rewind's preview.
    pub(crate) async fn rewind(
        &self,
        hub: HubId,
        request: wire::RewindInstanceRequest,
    ) -> Result<Vec<String>, Status> {
        let options = RepairOptions {
            repeats_failed: request.repeat_failed,
            shifts_timers: request.shift_timers,
            ..Default::default()
        };
        let repair = RepairRequest {
            options,
            reason: request.reason,
            undoes_anyway: request.undo_anyway,
            ..Default::default()
        };
        self.repair(hub, request.instance_id, repair).await
    }

    /// Resets or rewinds an orchestration. Returns the warnings of the preview.
    pub(crate) async fn repair(
        &self,
        hub: HubId,
        instance: String,
        request: RepairRequest,
    ) -> Result<Vec<String>, Status> {
        let RepairRequest { step, options, reason, token, completes, undoes_anyway } = request;
        self.check_payload("reason", reason.as_ref())?;
        let options = self.complete_options(hub, options).await?;
        let checked =
            Box::pin(self.check_repair(hub, &instance, step.as_ref(), options, undoes_anyway))
                .await?;
        if token.is_some_and(|token| token != checked.token) {
            return Err(ErrorReason::ChangedMeanwhile.error(format!(
                "{instance} has changed since the preview; look at the new preview, and suspend the instance if it keeps changing"
            )));
        }
        let hub_name = self.0.dispatch.hub_name(hub);
        if let Some(refusal) =
            advice::refusal(&hub_name, &instance, Attempt::of(step.as_ref()), &checked.preview)
        {
            return Err(ErrorReason::RepairRefused.error(refusal));
        }
        let warnings = self.repair_warnings(hub, &instance, &checked).await;
        let done = if step.is_some() { "instance reset" } else { "instance rewound" };
        let CheckedRepair { revision, options, .. } = checked;
        let repair = Repair {
            hub,
            instance: instance.clone(),
            step,
            reason,
            revision,
            options: Some(options),
            completes,
        };
        self.change(hub, &instance, Command::Repair(repair), done).await.map(|()| warnings)
    }

    /// Adds the options that the server chooses.
    pub(crate) async fn complete_options(
        &self,
        hub: HubId,
        options: RepairOptions,
    ) -> Result<RepairOptions, Status> {
        let limits = self.stored_limits(hub).await?;
        // A terminated child that waited for a turn of its parent would refuse events meanwhile, and the retention could delete it.
        let defers_children = !options.to_end
            && limits.iter().any(|it| it.settings.kind() == own::WorkKind::Orchestrator);
        Ok(RepairOptions { defers_children, renews_timers: options.shifts_timers, ..options })
    }

    /// Asks an orchestration and its affected descendants what a repair would do.
    pub(crate) async fn check_repair(
        &self,
        hub: HubId,
        instance: &str,
        step: Option<&StepRef>,
        options: RepairOptions,
        undoes_anyway: bool,
    ) -> Result<CheckedRepair, Status> {
        let at = InstanceKey::new(hub, instance);
        let is_reset = step.is_some() && !options.to_end;
        let query =
            GetRepair { at, step: step.cloned(), now: self.now(), is_reset, ..Default::default() };
        let mut checked = self.check_family(query.clone(), options, undoes_anyway).await?;
        if checked.options.to_end
            && checked.step.is_some()
            && checked.preview.refusal.is_none()
            && let Some(parent) = &checked.parent
            && self.ask_parent(hub, instance, parent).await?.may_get_failure()
        {
            let (instance, reason) = (parent.instance.clone(), SkipReason::ParentHasFailure);
            checked.preview.refusal = Some(PreviewRefusal { instance, reason, steps: Vec::new() });
        }
        // Only the descendants' answers show whose events a reset must drop.
        let forgotten_senders = checked.preview.forgotten_senders();
        if forgotten_senders.is_empty() {
            return Ok(checked);
        }
        self.check_family(
            query,
            RepairOptions { forgotten_senders, ..checked.options },
            undoes_anyway,
        )
        .await
    }

    /// Whether a rule of a task hub can forbid that the steps of an orchestration run a second time.
    pub(crate) fn has_obstacles(&self, hub: HubId) -> bool {
        self.end_rules(hub).revision > 0
    }

    /// Like [`Api::ask_family`], and also asks the handlers of the family, or the instance of a handler.
    pub(super) async fn check_family(
        &self,
        query: GetRepair,
        options: RepairOptions,
        undoes_anyway: bool,
    ) -> Result<CheckedRepair, Status> {
        let InstanceKey { hub, instance } = query.at.clone();
        if !self.has_obstacles(hub) {
            return Box::pin(self.ask_family(query, options)).await;
        }
        let repeats_steps = query.is_restart || query.step.is_some();
        let mut checked = Box::pin(self.ask_family(query.clone(), options.clone())).await?;
        // A program may repair an order as soon as it has seen the end of its handler, before the order has.
        if let (Some(refusal), Some(undone)) = (&checked.preview.refusal, &checked.preview.undone)
            && refusal.reason == SkipReason::DueCompensation
            && self.wait_until_waiver_arrives(hub, &refusal.instance, &undone.instance).await?
        {
            checked = Box::pin(self.ask_family(query, options)).await?;
        }
        let preview = &mut checked.preview;
        let refuse =
            |instance, reason| Some(PreviewRefusal { instance, reason, steps: Vec::new() });
        for (child, handler) in std::mem::take(&mut preview.lost_handlers) {
            if preview.refusal.is_none() && self.is_due(hub, &handler).await? {
                preview.refusal = refuse(child, SkipReason::DueCompensation);
                preview.undone = Some(UndoneBy { instance: handler, ..Default::default() });
            }
        }
        if preview.refusal.is_none()
            && repeats_steps
            && !preview.hazards.released.contains(&instance)
            && let Some(ancestor) = self.due_ancestor(hub, &instance).await?
        {
            preview.refusal = refuse(instance.clone(), SkipReason::UndoneAncestor);
            preview.undone = Some(UndoneBy { instance: ancestor, ..Default::default() });
        }
        if preview.refusal.is_none()
            && let Some(reason) =
                self.refusal_of_compensation(hub, &instance, undoes_anyway).await?
        {
            preview.refusal = refuse(instance, reason);
        }
        Ok(checked)
    }

    async fn ask_family(
        &self,
        query: GetRepair,
        options: RepairOptions,
    ) -> Result<CheckedRepair, Status> {
        let InstanceKey { hub, instance } = query.at.clone();
        let GetRepair { is_restart, is_copy, is_reset, .. } = query;
        let command_set = self.command_set();
        let ask = |query: GetRepair| {
            let partition = self.0.partitions.of(hub, &query.at.instance);
            read_partition(
                partition,
                GetRepair {
                    has_obstacles: true,
                    is_restart,
                    is_copy,
                    is_reset,
                    command_set,
                    ..query
                },
            )
        };
        let answer = ask(GetRepair { options: Some(options.clone()), ..query }).await?;
        let missing = || from_rejection(Rejection::NotFound { instance: instance.clone() });
        let (revision, step, parent) =
            (answer.revision.ok_or_else(missing)?, answer.step, answer.parent.clone());
        let token = format!("{}-{}", revision.history_events, answer.execution_id);
        let mut preview = Preview::new(&instance, answer);
        loop {
            let search = |parent| reader::find_children(&self.0.partitions, hub, parent);
            let found = stream::iter(preview.take_searches()).map(search).buffered(READS_AT_ONCE);
            preview.add_found(hub, found.try_concat().await.map_err(from_cluster_error)?);
            let checks = preview.take_checks();
            if checks.is_empty() {
                return Ok(CheckedRepair { revision, token, step, preview, options, parent });
            }
            let queries: Vec<_> = checks.iter().map(|check| check.query.clone()).collect();
            let answers: Vec<_> =
                stream::iter(queries).map(&ask).buffered(READS_AT_ONCE).try_collect().await?;
            checks.into_iter().zip(answers).for_each(|(check, answer)| preview.add(check, answer));
        }
    }

    /// Returns what the user of a safe repair should know.
    pub(crate) async fn repair_warnings(
        &self,
        hub: HubId,
        instance: &str,
        checked: &CheckedRepair,
    ) -> Vec<String> {
        let mut warnings = advice::warnings(&checked.preview, checked.options.shifts_timers);
        if checked.preview.refusal.is_none()
            && let Some(view) = self.known_view(&self.0.dispatch.hub_name(hub))
        {
            let of_handlers =
                Box::pin(view.handler_warning(&checked.preview.hazards.handlers)).await;
            warnings.splice(..0, of_handlers);
            let children = format!("parent:{}", exactly(instance));
            if checked.preview.hazards.may_leave_descendants
                && !Box::pin(view.count(&children, "")).await.is_ok_and(|it| it.count == 0)
            {
                warnings.push(
                    "a terminated descendant that nothing awaits stays terminated, such as a child from before a continue-as-new; \
                     reset it to its step Termination"
                        .to_owned(),
                );
            }
            let rules = view.end_rules();
            if rules.on_cancel.len() + rules.on_failure.len() > 0
                && checked.preview.steps().iter().any(|it| it.effect() != StepEffect::Arrives)
            {
                warnings.push(
                    "a later handler will not get the attempts that this repair forgets or repeats"
                        .to_owned(),
                );
            }
        }
        // A parent without a leader must not prevent the repair of its child.
        if let Some(parent) = &checked.parent
            && checked.preview.refusal.is_none()
            && let Ok(answer) = self.ask_parent(hub, instance, parent).await
            && answer.has_result
        {
            let remedy = if answer.status() == OrchestrationStatus::Failed {
                "; `durahub instance repair` of the parent can take a failure back"
            } else {
                ""
            };
            warnings.push(format!(
                "its parent {} has already handled its failure or its result, and will not see the new one{remedy}",
                parent.instance
            ));
        }
        warnings
    }

    /// Checks the same repair for the targets of a job. Omits instances that no longer exist.
    pub(crate) async fn check_repairs(
        &self,
        hub: HubId,
        instances: Vec<String>,
        step: Option<&str>,
        options: &RepairOptions,
    ) -> Result<Vec<(String, Result<CheckedRepair, SkipReason>)>, Status> {
        let step = step.map(|name| StepRef { number: None, name: name.to_owned() });
        let mut results = Vec::new();
        for instance in instances {
            let checked = match Box::pin(self.check_repair(
                hub,
                &instance,
                step.as_ref(),
                options.clone(),
                false,
            ))
            .await
            {
                Err(status) if status.code() == tonic::Code::NotFound => continue,
                checked => checked?,
            };
            let refusal = checked.preview.refusal.as_ref().map(|it| match it.reason {
                reason @ (SkipReason::RunningChild
                | SkipReason::ChildReplaced
                | SkipReason::Undone
                | SkipReason::DueCompensation
                | SkipReason::RunsOnce
                | SkipReason::Cancelled
                | SkipReason::HandlerHasBegun
                | SkipReason::ParentHasFailure
                | SkipReason::ChildPurged
                | SkipReason::Stopped
                | SkipReason::RunningHandler) => reason,
                reason if it.instance == instance => reason,
                _ => SkipReason::UnsafeDescendant,
            });
            results.push((instance, refusal.map_or(Ok(checked), Err)));
        }
        Ok(results)
    }

    pub(crate) async fn propose_step_control(&self, command: ControlStep) -> Result<(), Status> {
        let (hub, instance) = (command.hub, command.instance.clone());
        self.change(hub, &instance, Command::ControlStep(command), "step changed by an operator")
            .await
    }
}
