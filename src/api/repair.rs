//! Rewinds and resets orchestrations (contract sections 2.7 and 4.10), and changes single steps.
//!
//! A repair can reach descendants in other partitions. So the node first asks all of them, and proposes the command only
//! if each can follow. The command applies only to the history that the node has checked.

use durahub_proto::{Text, wire};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tonic::Status;

use super::status::from_rejection;
use super::{Api, read_partition};
use crate::engine::command::{ControlStep, Feature, Repair, Revision, Rewind};
use crate::engine::repair::{GetRepair, Preview, PreviewRefusal, StepGroup, StepRef};
use crate::engine::state::SkipReason;
use crate::engine::{Command, HubId, InstanceKey, Rejection};
use crate::partition::state_machine::VersionGate as _;

/// Number of children that a preview reads at the same time.
const READS_AT_ONCE: usize = 16;

/// Maximum number of steps that a refusal names.
const NAMED_STEPS: usize = 5;

/// What a repair would do at one moment.
pub(super) struct CheckedRepair {
    revision: Revision,
    /// Identifies `revision` for callers. Unlike a generation, it says nothing about the work of other task hubs.
    pub(super) token: String,
    /// Number of the step of a reset.
    pub(super) step: Option<u32>,
    pub(super) preview: Preview,
}

impl Api {
    pub(crate) async fn rewind(
        &self,
        hub: HubId,
        request: wire::RewindInstanceRequest,
    ) -> Result<(), Status> {
        if self.knows_repairs() {
            return self.repair(hub, request.instance_id, None, request.reason, None).await;
        }
        self.check_payload("reason", request.reason.as_ref())?;
        let instance = request.instance_id.clone();
        let command = Command::Rewind(Rewind { hub, request });
        self.change(hub, &instance, command, "instance rewound").await
    }

    pub(super) fn knows_repairs(&self) -> bool {
        self.0.metadata.supports(Feature::Repairs)
    }

    /// Resets an orchestration to `step`, or without `step` rewinds it. `token` is that of an earlier preview.
    pub(super) async fn repair(
        &self,
        hub: HubId,
        instance: String,
        step: Option<StepRef>,
        reason: Option<Text>,
        token: Option<&str>,
    ) -> Result<(), Status> {
        self.check_payload("reason", reason.as_ref())?;
        let checked = Box::pin(self.check_repair(hub, &instance, step.clone())).await?;
        if token.is_some_and(|token| token != checked.token) {
            return Err(Status::failed_precondition(format!(
                "{instance} has changed since the preview; look at the new preview, and suspend the instance if it keeps changing"
            )));
        }
        if let Some(refusal) = &checked.preview.refusal {
            return Err(Status::failed_precondition(self.explain_refusal(
                hub,
                &instance,
                step.as_ref(),
                refusal,
            )));
        }
        let done = if step.is_some() { "instance reset" } else { "instance rewound" };
        let repair =
            Repair { hub, instance: instance.clone(), step, reason, revision: checked.revision };
        self.change(hub, &instance, Command::Repair(repair), done).await
    }

    /// Asks an orchestration and its affected descendants what a repair would do.
    pub(super) async fn check_repair(
        &self,
        hub: HubId,
        instance: &str,
        step: Option<StepRef>,
    ) -> Result<CheckedRepair, Status> {
        self.check_upgraded(Feature::Repairs, "resets and previews")?;
        let ask =
            |query: GetRepair| read_partition(self.0.partitions.of(hub, &query.at.instance), query);
        let answer =
            ask(GetRepair { at: InstanceKey::new(hub, instance), step, ..Default::default() })
                .await?;
        let missing = || from_rejection(Rejection::NotFound { instance: instance.to_owned() });
        let (revision, step) = (answer.revision.ok_or_else(missing)?, answer.step);
        let token = format!("{}-{}", revision.history_events, answer.execution_id);
        let mut preview = Preview::new(instance, answer);
        loop {
            let checks = preview.take_checks();
            if checks.is_empty() {
                return Ok(CheckedRepair { revision, token, step, preview });
            }
            let queries: Vec<_> = checks.iter().map(|check| check.query.clone()).collect();
            let answers: Vec<_> =
                stream::iter(queries).map(&ask).buffered(READS_AT_ONCE).try_collect().await?;
            checks.into_iter().zip(answers).for_each(|(check, answer)| preview.add(check, answer));
        }
    }

    /// Checks the same repair for the targets of a job. Omits instances that no longer exist.
    pub(super) async fn check_repairs(
        &self,
        hub: HubId,
        instances: Vec<String>,
        step: Option<&str>,
    ) -> Result<Vec<(String, Result<Preview, SkipReason>)>, Status> {
        let mut results = Vec::new();
        for instance in instances {
            let step = step.map(|name| StepRef { number: None, name: name.to_owned() });
            let preview = match Box::pin(self.check_repair(hub, &instance, step)).await {
                Err(status) if status.code() == tonic::Code::NotFound => continue,
                checked => checked?.preview,
            };
            let refusal = preview.refusal.as_ref().map(|it| match it.reason {
                reason if it.instance == instance || reason == SkipReason::RunningChild => reason,
                _ => SkipReason::UnsafeDescendant,
            });
            results.push((instance, refusal.map_or(Ok(preview), Err)));
        }
        Ok(results)
    }

    /// Says why the repair of `root` is not safe, and what to do instead.
    pub(super) fn explain_refusal(
        &self,
        hub: HubId,
        root: &str,
        step: Option<&StepRef>,
        refusal: &PreviewRefusal,
    ) -> String {
        let PreviewRefusal { instance, reason, steps } = refusal;
        let hub = self.0.dispatch.metrics.hub_name(hub);
        let first = steps.first().cloned().unwrap_or_default();
        let (cause, number) = (step_name(&first), first.number);
        let reset = format!("durahub instance reset {instance} --to {number} --task-hub {hub}");
        let subject =
            if instance == root { "it".to_owned() } else { format!("its descendant {instance}") };
        let problem = match reason {
            SkipReason::NewSteps => {
                let named: Vec<_> = steps.iter().skip(1).take(NAMED_STEPS).map(step_name).collect();
                let more = if steps.len() > NAMED_STEPS + 1 { " and more" } else { "" };
                format!(
                    "after the failure of {cause}, {subject} has begun {}{more}; to forget these steps and continue before \
                     the failed one, run: {reset}",
                    named.join(", ")
                )
            }
            SkipReason::LocksLost => format!(
                "{subject} failed inside a critical section, and its locks were released; restart it instead, or let it \
                 lock again with: {reset}"
            ),
            SkipReason::NoSuchStep => {
                let wanted =
                    step.map(|it| it.number.map_or_else(|| it.name.clone(), |it| it.to_string()));
                format!(
                    "its history has no step {:.200}; see: durahub instance steps {instance} --task-hub {hub}",
                    wanted.unwrap_or_default()
                )
            }
            SkipReason::InCriticalSection => {
                format!(
                    "the step is inside a critical section; continue before its lock with: {reset}"
                )
            }
            SkipReason::OpenEntityCall => {
                format!(
                    "an entity has not answered {cause} yet, and would execute it twice; wait for the answer"
                )
            }
            SkipReason::Terminating => "its termination was requested; wait for its end".to_owned(),
            SkipReason::RunningChild if instance == root => {
                format!(
                    "it would forget its child {cause}, which is still running; wait for the child, or terminate it"
                )
            }
            SkipReason::RunningChild => {
                format!(
                    "it would forget {subject}, which is still running; wait for that instance, or terminate it"
                )
            }
            _ => return Rejection::NotFailed { instance: instance.clone() }.to_string(),
        };
        let verb = if step.is_some() { "reset" } else { "rewound" };
        format!("orchestration instance cannot be {verb}: {root}; {problem}")
    }

    pub(super) async fn control_step(&self, command: ControlStep) -> Result<(), Status> {
        self.check_upgraded(Feature::Repairs, "changes of single steps")?;
        self.check_payload("result", command.result.as_ref())?;
        let (hub, instance) = (command.hub, command.instance.clone());
        self.change(hub, &instance, Command::ControlStep(command), "step changed by an operator")
            .await
    }
}

/// Returns a text such as `pay (step 3)`, or `ship (2 times, from step 4)`.
pub(super) fn step_name(group: &StepGroup) -> String {
    match group.count {
        1 => format!("{} (step {})", group.name, group.number),
        count => format!("{} ({count} times, from step {})", group.name, group.number),
    }
}
