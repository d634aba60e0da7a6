//! The control of one step, as callers see it.

use std::collections::BTreeMap;

use clap::ValueEnum;
use durahub_base::input::choice::{deserialize_by_name, one_of};
use durahub_base::input::payload;
use durahub_engine::command::{ControlStep, Feature, StepControl, StepResult, TaskId};
use durahub_engine::read::{FindQueuedEvents, QueuedEvent};
use durahub_engine::repair::GetNextAttempts;
use durahub_engine::{Command, InstanceKey};
use durahub_proto::{ErrorReason, Text, wire};
use serde::{Deserialize, Serialize};
use tonic::Status;
use utoipa::ToSchema;

use super::rewind::{RepairRequest, step_ref};
use crate::model::{
    Execution, HubView, InstanceStatus, RepairOptions, RepairPreview, Step, StepKind, StepState,
    excerpt,
};
use crate::{Api, read_partition};

/// The callers that retry a failure although it is marked as not retriable.
pub(crate) const RETRIES_ANYWAY: &str = "a handwritten retry, and a retry policy of Go or of a Functions app for in-process .NET, Node or Python 1.x,";

/// Maximum size of the message with which an operator fails a step, in bytes.
const ERROR_BYTES: usize = 4096;

const QUEUED_EVENT_NOTE: &str =
    "the event and its data are deleted for good, and its sender is not told";
const STORED_EVENT_NOTE: &str = "no worker gets the event any more, and its sender is not told; if the code has already used it for a step, \
     the history no longer replays, and only a reset helps";

/// A change of an open activity or timer, or of an external event.
#[derive(Clone, Copy, Debug, Default, Serialize, ToSchema, ValueEnum, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub enum StepAction {
    /// Send the activity again now. Only the new result counts.
    #[default]
    Resend,
    /// Give the activity its result.
    Complete,
    /// Fail the activity.
    Fail,
    /// Fire the timer now.
    Fire,
    /// Delete an external event that is still queued, or one in the history whose wrong data holds or has failed the instance.
    Drop,
}

deserialize_by_name!(StepAction);

impl StepAction {
    pub(crate) const ALL: [Self; 5] =
        [Self::Resend, Self::Complete, Self::Fail, Self::Fire, Self::Drop];

    pub fn name(self) -> &'static str {
        ["resend", "complete", "fail", "fire", "drop"][self as usize]
    }

    pub fn from_name(name: &str) -> Result<Self, Status> {
        one_of(name, &Self::ALL, Self::name)
            .map_err(|remedy| Status::invalid_argument(format!("action: {remedy}")))
    }

    /// The kind of the steps to which the action applies.
    pub(crate) fn kind(self) -> StepKind {
        match self {
            Self::Resend | Self::Complete | Self::Fail => StepKind::Activity,
            Self::Fire => StepKind::Timer,
            Self::Drop => StepKind::EventReceived,
        }
    }

    pub(crate) fn stored(self) -> StepControl {
        use StepControl::{Complete, Drop, Fail, Fire, Resend};
        [Resend, Complete, Fail, Fire, Drop][self as usize]
    }
}

/// A request to change an open activity or timer, or to drop a queued event.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schema(example = json!({ "action": "fire", "dryRun": true }))]
pub struct StepRequest {
    pub action: StepAction,
    /// For `complete`: the result as text. The SDKs expect JSON in this text. A value that is no string stands for its own JSON.
    #[serde(default, deserialize_with = "payload::text_or_json")]
    pub result: Option<String>,
    /// For `fail`: the error message. At most 4 KiB.
    pub error: Option<String>,
    /// For `fail`: tells the retry policy of the activity not to try again.
    #[serde(default)]
    pub no_retry: bool,
    /// The request fails if the instance has another execution, in which the number may mean another step.
    pub execution_id: Option<String>,
    /// For `drop`: the `revision` of the preview. A drop gives its number to the next event. With this field, a repeated request fails
    /// instead of dropping that one too.
    pub revision: Option<String>,
    /// Changes nothing, and returns a preview.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
}

impl StepRequest {
    /// A request without a result or an error.
    pub fn of(action: StepAction) -> StepRequest {
        StepRequest { action, ..Default::default() }
    }

    fn check(&self) -> Result<(), Status> {
        let misplaced = |field: &Option<String>, action| field.is_some() && self.action != action;
        Err(Status::invalid_argument(match &self.error {
            _ if misplaced(&self.result, StepAction::Complete) => {
                "result: only the action complete has a result"
            }
            error if misplaced(error, StepAction::Fail) => {
                "error: only the action fail has an error"
            }
            Some(error) if error.len() > ERROR_BYTES => {
                "error: has more than 4096 bytes; write less"
            }
            _ if misplaced(&self.revision, StepAction::Drop) => {
                "revision: only the action drop has a revision"
            }
            _ => return Ok(()),
        }))
    }

    fn retry_warning(&self) -> Option<String> {
        (self.no_retry && self.action == StepAction::Fail).then(|| {
            format!("{RETRIES_ANYWAY} still run the activity again; to prevent that, cancel or terminate the instance")
        })
    }
}

/// The step that a request means.
struct CheckedStep {
    run: Execution,
    number: u32,
    /// Set if the action applies to the next attempt: the sentence that says so.
    retry_note: Option<String>,
    /// Set if the activity has outlived its execution.
    unawaited: Option<TaskId>,
    /// Set for the action `drop`.
    event: Option<QueuedEvent>,
}

fn revision_of(event_hash: u64) -> String {
    format!("{event_hash:x}")
}

pub type NextAttempts = BTreeMap<usize, Option<u32>>;

impl HubView {
    /// Returns the failed activities whose next attempt an operator can control. Each has the number of its timer, unless the
    /// instance has failed.
    pub async fn next_attempts(&self, run: &Execution) -> Result<NextAttempts, Status> {
        if !run.steps().iter().any(|it| it.state == StepState::Failed) {
            return Ok(NextAttempts::new());
        }
        let query = GetNextAttempts { at: InstanceKey::new(self.id, run.instance_id()) };
        let answer =
            read_partition(self.api.0.partitions.of(self.id, run.instance_id()), query).await?;
        let with_timer = |step: &u32| (*step as usize, answer.timers.get(step).copied());
        Ok(answer.steps.iter().map(with_timer).collect())
    }

    /// Returns the one step that `text` means, among the open steps and those with a next attempt.
    ///
    /// For example, `charge` means the open call, even if three earlier ones have completed. With two open calls, the user must choose.
    fn find_step<'a>(
        run: &'a Execution,
        retried: &NextAttempts,
        text: &str,
        action: StepAction,
    ) -> Result<&'a Step, Status> {
        let wanted = step_ref("step", text)?;
        let is_meant = |it: &&Step| match wanted.number {
            Some(number) => it.number == number as usize,
            None => it.name.eq_ignore_ascii_case(excerpt(&wanted.name)),
        };
        let can_change =
            |it: &&Step| it.state == StepState::Open || retried.contains_key(&it.number);
        let mut steps: Vec<_> = run.steps().iter().filter(is_meant).filter(can_change).collect();
        // Upper and lower case matter only if they tell two names apart.
        if steps.iter().any(|it| it.name == wanted.name) {
            steps.retain(|it| it.name == wanted.name);
        }
        // A name means the step of the current execution, if an earlier one has left the same activity.
        if steps.iter().any(|it| !it.is_unawaited) {
            steps.retain(|it| !it.is_unawaited);
        }
        let kind = if action == StepAction::Fire { "timer" } else { "activity" };
        let problem = match steps[..] {
            [step] if step.is_unawaited && step.kind == action.kind() => return Ok(step),
            // Only `complete` also rewinds a failed orchestration.
            [_] if run.status == InstanceStatus::Failed && action != StepAction::Complete => {
                "has failed; rewind it to run the step again, or use the action complete".to_owned()
            }
            [step] if step.kind == action.kind() => return Ok(step),
            [a, b, ..] => format!(
                "has several open steps with this name, such as {} and {}; pass a number",
                a.number, b.number
            ),
            [] if run.status == InstanceStatus::Failed => format!(
                "has no open {kind} as its step {}; list its steps; if further steps have followed its failure, such as a refund, preview a reset",
                excerpt(text)
            ),
            _ => format!("has no open {kind} as its step {}; list its steps", excerpt(text)),
        };
        Err(Status::failed_precondition(format!("{} {problem}", run.instance_id())))
    }

    /// Returns the one event that `text` means, and that can be dropped. The steps of `run` may lack it, because they end after 250 such events.
    async fn find_queued_event(&self, run: &Execution, text: &str) -> Result<QueuedEvent, Status> {
        let id = run.instance_id();
        let query = FindQueuedEvents {
            at: InstanceKey::new(self.id, id),
            wanted: step_ref("step", text)?,
            includes_stored: self.api.supports(Feature::DroppedEvents),
        };
        let found = read_partition(self.api.0.partitions.of(self.id, id), query).await?;
        let problem = match &found.events[..] {
            [] if run.status.has_ended() => {
                "has ended; a reset with --drop-event leaves a kept event out".to_owned()
            }
            [] => format!(
                "has no queued event as its step {}; list its steps; an event in the history can be dropped only while the instance is held or has failed",
                excerpt(text)
            ),
            [event] if event.is_in_backlog => format!(
                "has step {} in its backlog, where it holds nothing up; drop it when the earlier events have arrived",
                event.number
            ),
            [event] if event.is_answered => format!(
                "has answered the event of step {} with a further step, so only a reset with --drop-event drops it",
                event.number
            ),
            [event] => return Ok(event.clone()),
            [a, b, ..] => format!(
                "has several events with this name, such as {} and {}; pass a number",
                a.number, b.number
            ),
        };
        Err(Status::failed_precondition(format!("{id} {problem}")))
    }

    async fn check_step(
        &self,
        id: &str,
        step: &str,
        request: &StepRequest,
    ) -> Result<CheckedStep, Status> {
        request.check()?;
        let StepRequest { action, ref result, ref execution_id, ref revision, .. } = *request;
        let run = self.execution(id).await?;
        self.api.check_payload("result", result.as_deref().map(Text::from).as_ref())?;
        if execution_id.as_ref().is_some_and(|it| *it != run.execution_id) {
            let text = format!("{id} has begun another execution");
            return Err(ErrorReason::ChangedMeanwhile.error(text));
        }
        if action == StepAction::Drop {
            let event = self.find_queued_event(&run, step).await?;
            let QueuedEvent { number, hash, .. } = event;
            if revision.as_ref().is_some_and(|it| *it != revision_of(hash)) {
                return Err(ErrorReason::ChangedMeanwhile.error(format!(
                    "step {number} of {id} is another event than in the preview, which may be dropped already; list its steps"
                )));
            }
            let event = Some(event);
            return Ok(CheckedStep { run, number, retry_note: None, unawaited: None, event });
        }
        let retried = self.next_attempts(&run).await?;
        let step = Self::find_step(&run, &retried, step, action)?;
        let (number, unawaited) = (step.number, step.unawaited_key.as_deref().cloned());
        let mut retry_note = None;
        // A history cannot tell the timer of a retry from a long wait after a caught error, so only the operator may fire it.
        if let Some(timer) = retried.get(&number).copied().flatten() {
            let advice = format!(
                "if the timer in step {timer} is that of its retry, the action fire for step {timer} begins the attempt now"
            );
            if action == StepAction::Resend {
                return Err(Status::failed_precondition(format!(
                    "step {number} of {id} has failed, and has no open attempt; {advice}"
                )));
            }
            retry_note = Some(format!(
                "the step has failed, so the action applies to its next attempt; {advice}"
            ));
        }
        Ok(CheckedStep { run, number: number as u32, retry_note, unawaited, event: None })
    }

    /// Shows what [`Api::control_step`] would do beside the change of the step itself.
    pub async fn preview_step(
        &self,
        id: &str,
        step: &str,
        request: &StepRequest,
    ) -> Result<RepairPreview, Status> {
        let CheckedStep { run, number, retry_note, unawaited, event } =
            self.check_step(id, step, request).await?;
        let mut preview = RepairPreview::default();
        if let Some(event) = event {
            preview.revision = revision_of(event.hash);
            let note = if event.is_stored { STORED_EVENT_NOTE } else { QUEUED_EVENT_NOTE };
            preview.warnings.push(note.to_owned());
        } else if run.status == InstanceStatus::Failed && unawaited.is_none() {
            let options = RepairOptions { repeat_failed: true, ..Default::default() };
            preview = self.preview(id, None, &options).await?;
            let mut steps = std::mem::take(&mut preview.steps);
            steps.retain(|it| (it.instance_id.as_str(), it.step, it.count) != (id, number, 1));
            preview.set_steps(steps);
            let note = "the instance has failed, so the action rewinds it, and its later steps run";
            preview.warnings.insert(0, note.to_owned());
        } else if let Some(note) = retry_note {
            preview.warnings.push(note);
        } else if request.action != StepAction::Fire {
            preview.warnings.push("a worker that is executing the activity is not stopped, so that attempt can still take effect".to_owned());
        }
        preview.warnings.extend(request.retry_warning());
        Ok(RepairPreview { step: Some(number), ..preview })
    }
}

/// The result of an action on a step.
#[derive(Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ChangedStep {
    /// Number of the step.
    pub step: u32,
    /// Whether the activity waits for its retry, so that the action applies to its next attempt.
    pub is_next_attempt: bool,
    /// Sentences about what else has happened. They become warnings.
    #[serde(skip)]
    pub notes: Vec<String>,
}

impl Api {
    /// Changes a step. `step` is a number, or a name that only one open step has.
    pub(crate) async fn control_step(
        &self,
        hub: &HubView,
        id: &str,
        step: &str,
        request: StepRequest,
    ) -> Result<ChangedStep, Status> {
        let CheckedStep { run, number, retry_note, unawaited, event } =
            hub.check_step(id, step, &request).await?;
        let retry_warning = request.retry_warning();
        let StepRequest { action, result, error, no_retry, .. } = request;
        let result = result.map(Text::from);
        let mut response = ChangedStep {
            step: number,
            is_next_attempt: retry_note.is_some(),
            notes: retry_note.into_iter().chain(retry_warning).collect(),
        };
        if run.status == InstanceStatus::Failed && unawaited.is_none() && event.is_none() {
            let request = RepairRequest {
                options: RepairOptions { repeat_failed: true, ..Default::default() },
                revision: Some(format!("{}-{}", run.event_count, run.execution_id)),
                completes: Some(StepResult { step: number, result }),
                ..Default::default()
            };
            response.notes.push("the instance had failed, so it was rewound; its other failed and unfinished steps run again".to_owned());
            response.notes.extend(self.repair(hub.id, id, request).await?);
            return Ok(response);
        }
        let failure = (action == StepAction::Fail).then(|| wire::TaskFailureDetails {
            error_type: "DurahubFailedByOperator".to_owned(),
            error_message: error
                .unwrap_or_else(|| "an operator has failed this activity".to_owned()),
            is_non_retriable: no_retry,
            ..Default::default()
        });
        let command = ControlStep {
            hub: hub.id,
            instance: id.to_owned(),
            generation: run.generation,
            step: number,
            control: action.stored().into(),
            result,
            failure,
            unawaited,
            event_hash: event.map_or(0, |it| it.hash),
        };
        self.change(hub.id, id, Command::ControlStep(command), "step changed by an operator")
            .await?;
        Ok(response)
    }
}
