//! Rewinds and resets orchestrations (contract sections 2.7 and 4.10).

use durahub_engine::command::{self, Repair, StepResult};
use durahub_engine::repair::{GetRepair, StepRef};
use durahub_engine::state::SkipReason;
use durahub_engine::{Command, HubId, InstanceKey};
use durahub_proto::{ErrorReason, Text, own, wire};
use tonic::Status;

use super::checks::CheckedFamily;
use super::preview::RepairPreview;
use super::reasons::Obstacle;
use crate::Api;
use crate::actions::ResetOptions;
use crate::model::HubView;
use crate::status::unless_missing;

/// Maximum number of the events to drop, and maximum size of each name in bytes.
const DROPPED_MAX: usize = 100;
const NAME_BYTES: usize = 1024;

/// The fields of `RewindOptions` and `ResetOptions` that decide what runs again.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RepairOptions {
    pub repeat_failed: bool,
    pub shift_timers: bool,
    pub drop_events: Vec<String>,
    pub undo_anyway: bool,
    pub to_end: bool,
}

/// A rewind or a reset, as its user has requested it.
#[derive(Clone, Default)]
pub(crate) struct RepairRequest {
    /// The step of a reset. `None` for a rewind.
    pub(crate) to: Option<String>,
    pub(crate) options: RepairOptions,
    pub(crate) reason: Option<Text>,
    /// The revision of an earlier preview.
    pub(crate) revision: Option<String>,
    pub(crate) completes: Option<StepResult>,
}

/// Checks the options of a repair. Refuses one that the repair would ignore.
pub(crate) fn stored_options(
    options: &RepairOptions,
    is_reset: bool,
) -> Result<command::RepairOptions, Status> {
    let RepairOptions { repeat_failed, shift_timers, ref drop_events, to_end, .. } = *options;
    if repeat_failed && is_reset {
        return Err(Status::invalid_argument(
            "repeatFailed: only a rewind has this option; a reset repeats all steps from its step on",
        ));
    }
    if !drop_events.is_empty() && !is_reset {
        return Err(Status::invalid_argument("dropEvents: only a reset can drop events"));
    }
    if to_end && !is_reset {
        return Err(Status::invalid_argument("toEnd: only a reset has this option"));
    }
    if drop_events.len() > DROPPED_MAX || drop_events.iter().any(|it| it.len() > NAME_BYTES) {
        return Err(Status::invalid_argument(
            "dropEvents: the limit is 100 entries of 1,024 bytes; a name drops all events with this name",
        ));
    }
    let dropped_events = drop_events.iter().map(|it| step_ref("dropEvents", it));
    Ok(command::RepairOptions {
        repeats_failed: repeat_failed,
        shifts_timers: shift_timers,
        to_end,
        dropped_events: dropped_events.collect::<Result<_, _>>()?,
        ..Default::default()
    })
}

/// Reads the number or the name of a step.
pub(crate) fn step_ref(field: &str, text: &str) -> Result<StepRef, Status> {
    match text.trim().parse() {
        _ if text.is_empty() => Err(Status::invalid_argument(format!(
            "{field}: is empty; set it to the number or the name of a step"
        ))),
        Ok(number) => Ok(StepRef { number: Some(number), name: String::new() }),
        Err(_) => Ok(StepRef { number: None, name: text.to_owned() }),
    }
}

impl HubView {
    /// Shows what a reset to the step `to` would do, or without `to` a rewind.
    pub async fn preview(
        &self,
        id: &str,
        to: Option<&str>,
        options: &RepairOptions,
    ) -> Result<RepairPreview, Status> {
        Ok(Box::pin(self.api.prepare_repair(self.id, id, to, options)).await?.0)
    }
}

impl Api {
    /// Returns the warnings of the rewind's preview.
    pub async fn rewind(
        &self,
        hub: HubId,
        request: wire::RewindInstanceRequest,
    ) -> Result<Vec<String>, Status> {
        let wire::RewindInstanceRequest { repeat_failed, shift_timers, undo_anyway, .. } = request;
        let options =
            RepairOptions { repeat_failed, shift_timers, undo_anyway, ..Default::default() };
        let repair = RepairRequest { options, reason: request.reason, ..Default::default() };
        self.repair(hub, &request.instance_id, repair).await
    }

    /// Returns the warnings of the reset's preview.
    pub(crate) async fn reset(
        &self,
        hub: &HubView,
        id: String,
        reset: ResetOptions,
    ) -> Result<Vec<String>, Status> {
        let (options, reason) = (reset.repair_options(), reset.reason.map(Text::from));
        let (to, revision) = (Some(reset.to), reset.revision);
        self.repair(hub.id, &id, RepairRequest { to, options, reason, revision, completes: None })
            .await
    }

    /// Resets or rewinds an orchestration. Returns the warnings of the preview.
    pub(super) async fn repair(
        &self,
        hub: HubId,
        id: &str,
        request: RepairRequest,
    ) -> Result<Vec<String>, Status> {
        let RepairRequest { to, options, reason, revision, completes } = request;
        self.check_payload("reason", reason.as_ref())?;
        let (preview, command) =
            Box::pin(self.prepare_repair(hub, id, to.as_deref(), &options)).await?;
        if revision.is_some_and(|it| it != preview.revision) {
            return Err(ErrorReason::ChangedMeanwhile.error(format!(
                "{id} has changed since the preview; look at the new preview, and suspend the instance if it keeps changing"
            )));
        }
        preview.check()?;
        let done = if to.is_some() { "instance reset" } else { "instance rewound" };
        let command = Command::Repair(Repair { reason, completes, ..command });
        self.change(hub, id, command, done).await.map(|()| preview.warnings)
    }

    async fn prepare_repair(
        &self,
        hub: HubId,
        id: &str,
        to: Option<&str>,
        options: &RepairOptions,
    ) -> Result<(RepairPreview, Repair), Status> {
        let step = match (to, options.to_end) {
            (_, false) => to.map(|to| step_ref("to", to)).transpose()?,
            (None | Some(""), true) => Some(StepRef::default()),
            (Some(_), true) => {
                return Err(Status::invalid_argument(
                    "to: a reset to the end has no step; omit to or toEnd",
                ));
            }
        };
        let verb = if step.is_some() { "reset" } else { "rewound" };
        let stored = self.complete_options(hub, stored_options(options, step.is_some())?).await?;
        let checked = self.check_family(query(hub, id, step, stored), options.undo_anyway).await?;
        let events = checked.command.revision.history_events;
        let mut preview = RepairPreview::of(id, &checked.preview, options.shift_timers);
        let obstacle = Obstacle::of(id, to, &checked.preview);
        preview.set_obstacle(obstacle, &self.0.dispatch.hub_name(hub), verb);
        if preview.refusal.is_none() {
            self.warn_of_relatives(&checked, &mut preview.warnings).await;
        }
        // Unlike a generation, this says nothing about the work of other task hubs.
        preview.revision = format!("{events}-{}", checked.root.execution_id);
        preview.step = checked.root.step;
        Ok((preview, checked.command))
    }

    /// Adds the options that the server chooses.
    pub(crate) async fn complete_options(
        &self,
        hub: HubId,
        options: command::RepairOptions,
    ) -> Result<command::RepairOptions, Status> {
        let limits = self.stored_limits(hub).await?;
        // A terminated child that waited for a turn of its parent would refuse events meanwhile, and the retention could delete it.
        let defers_children = !options.to_end
            && limits.iter().any(|it| it.settings.kind() == own::WorkKind::Orchestrator);
        Ok(command::RepairOptions {
            defers_children,
            renews_timers: options.shifts_timers,
            ..options
        })
    }

    /// Checks the same rewind or reset for the targets of a job. Omits instances that no longer exist.
    pub(crate) async fn check_repairs(
        &self,
        hub: HubId,
        instances: Vec<String>,
        step: Option<&str>,
        options: &command::RepairOptions,
    ) -> Result<Vec<(String, Result<CheckedFamily, SkipReason>)>, Status> {
        use SkipReason::{LocksLost, NewSteps, Terminated, Terminating, UnsafeDescendant};
        let step = step.map(|name| StepRef { number: None, name: name.to_owned() });
        let mut results = Vec::new();
        for instance in instances {
            let check =
                self.check_family(query(hub, &instance, step.clone(), options.clone()), false);
            let Some(checked) = unless_missing(Box::pin(check).await)? else { continue };
            let refusal = checked.preview.refusal.as_ref().map(|it| match it.reason {
                // A job stores no id, and the advice for these reasons would be wrong for the ancestor.
                NewSteps | LocksLost | Terminated | Terminating if it.instance != instance => {
                    UnsafeDescendant
                }
                reason => reason,
            });
            results.push((instance, refusal.map_or(Ok(checked), Err)));
        }
        Ok(results)
    }
}

fn query(
    hub: HubId,
    id: &str,
    step: Option<StepRef>,
    options: command::RepairOptions,
) -> GetRepair {
    GetRepair { at: InstanceKey::new(hub, id), step, options: Some(options), ..Default::default() }
}
