//! Repairs as callers see them: the preview of a rewind or a reset, their options, and the reset.

use durahub_proto::Text;
use serde::{Deserialize, Serialize};
use tonic::Status;
use utoipa::ToSchema;

use super::advice::{self, Attempt, step_name};
use super::repair::RepairRequest;
use crate::api::Api;
use crate::api::actions::ResetOptions;
use crate::api::model::{HubView, StepKind};
use crate::engine::command;
use crate::engine::repair::{self, StepGroup, StepRef};
use crate::engine::state::SkipReason;

pub(crate) use durahub_proto::own::RepairOptions;

/// Maximum number of entries in a preview.
const ENTRIES_MAX: usize = 1000;

/// Maximum number of the events to drop, and maximum size of each name in bytes.
const DROPPED_MAX: usize = 100;
const NAME_BYTES: usize = 1024;

/// What a rewind or a reset would do.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RepairPreview {
    /// Pass it to the reset, so that the reset fails if the instance has changed since this preview.
    pub(crate) revision: String,
    /// Number of the step before which a reset continues.
    pub(crate) step: Option<u32>,
    /// Why the server would refuse the repair, and what to do instead.
    pub(crate) refusal: Option<String>,
    /// The affected steps, also those of descendants. Those that can repeat a side effect come first. At most 1,000.
    pub(crate) steps: Vec<AffectedSteps>,
    /// Sentences for people about harm that the repair can do.
    #[serde(default)]
    #[schema(required)]
    pub(crate) warnings: Vec<String>,
    /// Instance ids of the handlers that have run for the instance, or for an affected descendant. At most 1,000.
    #[serde(default)]
    pub(crate) handlers: Vec<String>,
    /// The cause of the refusal, for the dashboard's buttons.
    #[serde(skip)]
    pub(crate) obstacle: Option<Obstacle>,
}

/// Why a repair is refused.
#[derive(Clone, Debug)]
pub(crate) struct Obstacle {
    pub(crate) reason: SkipReason,
    /// The repaired orchestration, or the relative that is the cause.
    pub(crate) instance: String,
}

impl Obstacle {
    pub(super) fn of(preview: &repair::Preview) -> Option<Obstacle> {
        let refusal = preview.refusal.as_ref()?;
        let instance = match (refusal.reason, &preview.undone) {
            (SkipReason::UndoneAncestor, Some(ancestor)) => &ancestor.instance,
            _ => &refusal.instance,
        };
        Some(Obstacle { reason: refusal.reason, instance: instance.clone() })
    }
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

/// Steps with the same name, on which a repair has the same effect.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct AffectedSteps {
    pub(crate) effect: StepEffect,
    pub(crate) kind: StepKind,
    pub(crate) name: String,
    pub(crate) count: u32,
    /// The orchestration that has the first of these steps.
    pub(crate) instance_id: String,
    /// Number of that step.
    pub(crate) step: u32,
    /// Explanation for people. The wording can change.
    pub(crate) text: String,
    /// The beginning of `text`, which names the steps. The wording can change.
    #[serde(default)]
    pub(crate) label: String,
}

impl AffectedSteps {
    /// An older server sends no label.
    pub(crate) fn label(&self) -> &str {
        if self.label.is_empty() { &self.name } else { &self.label }
    }
}

/// `runsAgain`: a completed step runs again if the orchestrator reaches it. `startsAgain`: a purged or terminated child
/// starts from its beginning. `sentAgain`: the step has no result. `repeats`: the step has failed. `forgotten`: the step
/// leaves the history without having completed. `arrivesAgain`: an external event. `releasesLocks`: a lock.
/// `dropped`: an external event does not arrive again. `firesAtOnce`: a timer is overdue. `staysFailed`: only the option
/// `repeatFailed` repeats this step. Only in the repair of a family: `repeatsUnknown`: the step has failed, but may have taken
/// effect. `arrives`: an event that no code has seen.
#[derive(Clone, Copy, Debug, Deserialize, Serialize, ToSchema, PartialEq, Eq, PartialOrd, Ord)]
#[serde(rename_all = "camelCase")]
pub(crate) enum StepEffect {
    RunsAgain,
    StartsAgain,
    SentAgain,
    RepeatsUnknown,
    Repeats,
    Forgotten,
    ArrivesAgain,
    Arrives,
    ReleasesLocks,
    Dropped,
    FiresAtOnce,
    StaysFailed,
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

/// Reads the step of a reset. One to the end has none, so it gets an empty reference.
fn step_of_reset(to: &str, to_end: bool) -> Result<StepRef, Status> {
    match to_end {
        false => step_ref("to", to),
        true if to.is_empty() => Ok(StepRef::default()),
        true => {
            Err(Status::invalid_argument("to: a reset to the end has no step; omit to or toEnd"))
        }
    }
}

/// Describes the steps of a preview. `root` is the repaired orchestration, and empty for a job.
pub(crate) fn affected_steps(root: &str, groups: Vec<StepGroup>) -> Vec<AffectedSteps> {
    use repair::StepEffect as Stored;
    let describe = |group: StepGroup| {
        let only_waits = matches!(group.kind(), repair::StepKind::Timer | repair::StepKind::Lock);
        let (effect, words) = match group.effect() {
            Stored::RunsAgain if only_waits => {
                (StepEffect::RunsAgain, "begins again if the orchestrator reaches it")
            }
            Stored::Forgotten if only_waits => (StepEffect::Forgotten, "is forgotten"),
            Stored::RunsAgain => (
                StepEffect::RunsAgain,
                "has completed, and runs again if the orchestrator reaches it. Its first attempt stays in effect",
            ),
            Stored::StartsAgain => {
                (StepEffect::StartsAgain, "was purged or terminated, and starts from its beginning")
            }
            Stored::SentAgain => (
                StepEffect::SentAgain,
                "has no result, and is sent again, although it may have run",
            ),
            Stored::Repeats => (StepEffect::Repeats, "has failed, and runs again"),
            Stored::BeginsNextAttempt => {
                (StepEffect::Repeats, "has failed, and its retry policy goes on")
            }
            Stored::RepeatsUnknown => (
                StepEffect::RepeatsUnknown,
                "has failed, and runs again, although an attempt may have taken effect",
            ),
            Stored::Arrives => (StepEffect::Arrives, "was kept, and arrives now"),
            Stored::Forgotten => (
                StepEffect::Forgotten,
                "has not completed, and is forgotten, although it may have run",
            ),
            Stored::ArrivesAgain => (StepEffect::ArrivesAgain, "arrives again"),
            Stored::ReleasesLocks => (StepEffect::ReleasesLocks, "is released"),
            Stored::Dropped => (StepEffect::Dropped, "is dropped, and does not arrive again"),
            Stored::FiresAtOnce => (StepEffect::FiresAtOnce, "is overdue, and fires at once"),
            Stored::StaysFailed => (StepEffect::StaysFailed, "has failed, and keeps its failure"),
        };
        let StepGroup { name, number, instance, .. } = &group;
        let steps = match group.further_instances {
            0 if instance == root => step_name(&group),
            0 => format!("{} of {instance}", step_name(&group)),
            further => format!(
                "{name} (in {} instances, such as step {number} of {instance})",
                further + 1
            ),
        };
        AffectedSteps {
            text: format!("{steps} {words}."),
            label: steps,
            effect,
            kind: group.kind().into(),
            name: group.name,
            count: group.count,
            instance_id: group.instance,
            step: group.number,
        }
    };
    groups.into_iter().take(ENTRIES_MAX).map(describe).collect()
}

impl HubView {
    /// Shows what a reset to the step `to` would do, or without `to` a rewind.
    pub(crate) async fn preview(
        &self,
        id: &str,
        to: Option<&str>,
        options: &RepairOptions,
    ) -> Result<RepairPreview, Status> {
        let to = to.or_else(|| options.to_end.then_some(""));
        let step = to.map(|to| step_of_reset(to, options.to_end)).transpose()?;
        let stored =
            self.api.complete_options(self.id, stored_options(options, step.is_some())?).await?;
        let check = self.api.check_repair(self.id, id, step.as_ref(), stored, options.undo_anyway);
        let checked = Box::pin(check).await?;
        Ok(RepairPreview {
            obstacle: Obstacle::of(&checked.preview),
            refusal: advice::refusal(&self.name, id, Attempt::of(step.as_ref()), &checked.preview),
            steps: affected_steps(id, checked.preview.steps()),
            warnings: self.api.repair_warnings(self.id, id, &checked).await,
            handlers: checked.preview.hazards.handlers.into_iter().take(ENTRIES_MAX).collect(),
            revision: checked.token,
            step: checked.step,
        })
    }
}

impl Api {
    /// Returns the warnings of the reset's preview.
    pub(crate) async fn reset(
        &self,
        hub: &HubView,
        id: String,
        options: ResetOptions,
    ) -> Result<Vec<String>, Status> {
        let request = RepairRequest {
            step: Some(step_of_reset(&options.to, options.to_end)?),
            options: stored_options(&options.repair_options(), true)?,
            reason: options.reason.map(Text::from),
            token: options.revision,
            completes: None,
            undoes_anyway: options.undo_anyway,
        };
        self.repair(hub.id, id, request).await
    }
}
