//! Checks one instance: its history, the turn for which it is held, and its previous generation.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use data_encoding::BASE64;
use durahub_api::model::{HeldTurn, Instance, InstanceStatus, StepKind, StepState};
use durahub_proto::wire;
use durahub_runtime::policy::hold_on::HoldOn;
use durahub_runtime::policy::past_inputs::omit_inputs;

use super::scheduler::Scheduler;
use super::steps;
use super::verdict::{Replay, Verdict, judge_termination};
use crate::failure::{Failure, Reason};
use crate::instance::{ORCHESTRATIONS, read_executions, read_instance, read_steps};
use crate::rest::Rest;

pub(super) struct Checker {
    rest: Rest,
    scheduler: Scheduler,
    checks_previous_generation: bool,
    has_found_previous_generation: AtomicBool,
}

impl Checker {
    pub(super) fn new(
        rest: Rest,
        scheduler: Scheduler,
        checks_previous_generation: bool,
    ) -> Checker {
        let has_found_previous_generation = AtomicBool::new(false);
        Checker { rest, scheduler, checks_previous_generation, has_found_previous_generation }
    }

    pub(super) fn has_found_previous_generation(&self) -> bool {
        self.has_found_previous_generation.load(Ordering::Relaxed)
    }

    /// Returns the first verdict that is not [`Verdict::Fits`].
    pub(super) async fn check(&self, instance: &Instance) -> anyhow::Result<Verdict> {
        let id = &instance.instance_id;
        let events = self.read_history(id, None).await?;
        let (ending, hold) = match read_instance(&self.rest, id, false).await {
            // The instance was purged after the list.
            Err(failure) if failure.reason == Reason::NotFound => (None, None),
            found => found.map(|it| (it.ending, it.hold))?,
        };
        // The history lacks its end, but no worker will replay it.
        if ending.is_some_and(|it| it.compensation_since.is_some()) {
            return Ok(Verdict::Fits);
        }
        let mut verdict = self.check_history(instance, events).await;
        if matches!(verdict, Verdict::Differs(_)) && self.awaits_turn_after_repair(id).await {
            return Ok(Verdict::Unchecked(
                "no worker has run it since its rewind or reset".to_owned(),
            ));
        }
        if verdict == Verdict::Fits && hold.is_some() {
            verdict = self.check_held_turn(instance).await?;
        }
        if verdict == Verdict::Fits && self.checks_previous_generation {
            verdict = self.check_previous_generation(instance).await?;
        }
        Ok(verdict)
    }

    async fn check_history(&self, instance: &Instance, events: Vec<Bytes>) -> Verdict {
        let Some(replay) = Replay::of(events) else { return Verdict::Fits };
        let mut verdict = self.run(instance, &replay, |actions| replay.judge(actions)).await;
        if let Some(probe) = replay.clone().with_termination()
            && verdict == Verdict::Fits
        {
            verdict = self.run(instance, &probe, judge_termination).await;
        }
        for turn in steps::turn_checks(&replay.past_events) {
            if verdict != Verdict::Fits {
                break;
            }
            verdict =
                self.run(instance, &turn.replay(&replay.past_events), |it| turn.judge(it)).await;
        }
        verdict
    }

    /// No history has the events of this turn, so code that still has the bug fits the history.
    async fn check_held_turn(&self, instance: &Instance) -> anyhow::Result<Verdict> {
        let turn: HeldTurn =
            self.rest.get(&[ORCHESTRATIONS, &instance.instance_id, "held-turn"]).read().await?;
        let events = self.read_history(&instance.instance_id, Some(turn.execution_id)).await?;
        if instance.status == InstanceStatus::Suspended {
            return Ok(Verdict::Unchecked(
                "it is suspended, so it has no held turn to run; resume it first".to_owned(),
            ));
        }
        // The instance has continued in the meantime.
        if turn.new_events.is_empty() || events.len() != turn.history_events as usize {
            return Ok(Verdict::Fits);
        }
        let past_events = Replay::of(events).map(|it| it.past_events).unwrap_or_default();
        let new_events =
            turn.new_events.iter().map(|it| BASE64.decode(it.as_bytes()).map(Bytes::from));
        let replay = Replay::of_turn(past_events, new_events.collect::<Result<_, _>>()?);
        Ok(self
            .run(instance, &replay, |it| replay.judge_held_turn(it, HoldOn(&turn.hold_on)))
            .await)
    }

    async fn check_previous_generation(&self, instance: &Instance) -> anyhow::Result<Verdict> {
        let id = &instance.instance_id;
        let executions = read_executions(&self.rest, id).await?.items;
        let Some(previous) = executions.into_iter().rfind(|it| it.continued_as_new) else {
            return Ok(Verdict::Fits);
        };
        self.has_found_previous_generation.store(true, Ordering::Relaxed);
        let execution_id = previous.execution_id;
        let events = self.read_history(id, Some(execution_id.clone())).await?;
        if events.is_empty() {
            return Ok(Verdict::Unchecked(
                "its previous generation was deleted during the check".to_owned(),
            ));
        }
        let verdict =
            self.check_history(&Instance { execution_id, ..instance.clone() }, events).await;
        Ok(verdict.in_place("in the previous generation"))
    }

    /// Until the first turn after a repair, the history lacks the steps that the repair repeats.
    async fn awaits_turn_after_repair(&self, id: &str) -> bool {
        let steps = read_steps(&self.rest, id, "").await.unwrap_or_default();
        steps.iter().any(|step| step.kind == StepKind::Rewind && step.state == StepState::Queued)
    }

    async fn run(
        &self,
        instance: &Instance,
        replay: &Replay,
        judge: impl FnOnce(&[wire::OrchestratorAction]) -> Verdict,
    ) -> Verdict {
        match self.scheduler.answer(instance, replay).await {
            Ok(actions) => judge(&actions),
            Err(reason) => Verdict::Unchecked(reason.to_owned()),
        }
    }

    /// Returns the events as a worker gets them: without the inputs of past steps.
    async fn read_history(
        &self,
        id: &str,
        execution: Option<String>,
    ) -> Result<Vec<Bytes>, Failure> {
        let request = wire::StreamInstanceHistoryRequest {
            instance_id: id.to_owned(),
            execution_id: execution.map(Into::into),
            ..Default::default()
        };
        let mut client = self.rest.rpc();
        let (mut chunks, mut events) =
            (client.stream_instance_history(request).await?.into_inner(), Vec::new());
        while let Some(mut chunk) = chunks.message().await? {
            omit_inputs(&mut chunk.events);
            events.extend(chunk.events);
        }
        Ok(events)
    }
}
