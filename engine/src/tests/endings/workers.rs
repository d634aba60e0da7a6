//! The workers of the simulation. Their orchestrators begin random steps, and end at random.

use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::operation_result::ResultType;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use durahub_proto::wire::send_entity_message_action::EntityMessageType;
use durahub_proto::wire::{self, OrchestrationStatus};

use super::{ENTITY, EndingSimulation, HUB, SECOND};
use crate::command::{
    CompleteActivity, CompleteBatch, CompleteTurn, EndBackoffs, FailTurn, Feature, HoldTurn,
    TurnId, WithdrawActivities, WithdrawAttempt,
};
use crate::event::failure;
use crate::state::Phase;
use crate::state::tables::TASKS;
use crate::tests::builders::{complete, event_type, key, task_id};
use crate::tests::partition::next_turn;
use crate::time::timestamp;
use crate::{ActionKey, Command, Rejection, read};

/// An orchestration with a longer id starts no children.
const ID_LENGTH_OF_PARENTS: usize = 3;

impl EndingSimulation {
    pub(super) fn run_worker(&mut self) {
        match self.random.below(20) {
            0..12 => {
                let mut ready: Vec<_> = self.state.records.keys().cloned().collect();
                ready.retain(|it| next_turn(self.rows_of(it), it, self.now).is_some());
                if !ready.is_empty() {
                    let instance = self.random.pick(&ready).clone();
                    self.run_turn(&instance);
                }
            }
            12..14 => {
                if let Some(turn) = self.state.turns.pop() {
                    self.answer_turn(turn, false);
                }
            }
            14..19 => self.run_activity(),
            _ => drop(self.run_batch()),
        }
    }

    pub(super) fn run_turn(&mut self, instance: &str) {
        let Some(turn) = next_turn(self.rows_of(instance), instance, self.now) else { return };
        if !self.is_draining && self.random.one_in(7) {
            return self.state.turns.push(turn.id);
        }
        let mut events = turn.history.iter().chain(&turn.new_events).map(event_type);
        let is_terminated = events.any(|it| matches!(it, EventType::ExecutionTerminated(_)));
        self.answer_turn(turn.id, is_terminated);
    }

    fn answer_turn(&mut self, turn: TurnId, is_terminated: bool) {
        let instance = turn.instance.clone();
        let command = match self.random.below(25) {
            0 if !self.is_draining => {
                Command::FailTurn(FailTurn { turn, reason: "too large".into() })
            }
            1 if !self.is_draining && self.has(Feature::Hold) => {
                let failure = failure("NonDeterminism", "");
                Command::HoldTurn(HoldTurn { turn, failure, is_bug: false })
            }
            2..5 if !self.is_draining && self.has(Feature::HeldBugs) => {
                let failure = failure(self.random.pick::<&str>(&["KeyError", "TypeError"]), "");
                Command::HoldTurn(HoldTurn { turn, failure, is_bug: true })
            }
            _ => Command::CompleteTurn(CompleteTurn {
                turn,
                actions: self.random_actions(&instance, is_terminated),
                merges_history: self.has(Feature::MergedHistory),
                keeps_activities: self.has(Feature::UnawaitedActivities) && self.random.one_in(2),
                reports_ends: self.has(Feature::RepairTurns) && !self.random.one_in(3),
                kept_generations: self.kept_generations(),
                custom_status: (self.has(Feature::LostSteps) && self.random.one_in(4))
                    .then(|| "changed".into()),
                ..Default::default()
            }),
        };
        match self.request(&instance, command) {
            Ok(_) => {}
            Err(Rejection::StaleTurn) => self.counts.add("stale turn", 1),
            Err(other) => panic!("{other:?}"),
        }
    }

    /// The setting changes often, and a leader may not know it.
    fn kept_generations(&mut self) -> Option<u32> {
        let choices = [None, Some(0), Some(1), Some(3), Some(3), Some(3)];
        self.has(Feature::KeptGenerations).then(|| *self.random.pick(&choices))?
    }

    fn random_actions(
        &mut self,
        instance: &str,
        is_terminated: bool,
    ) -> Vec<wire::OrchestratorAction> {
        let mut actions = Vec::new();
        let steps = if self.is_draining { 0 } else { self.random.below(4) };
        for _ in 0..steps {
            let step = self.random_step(instance);
            actions.push(self.next_action(step));
        }
        if self.has(Feature::FinalStops) && !self.is_draining {
            actions.extend(self.retry_children(instance));
        }
        // Some SDKs do not react to a termination in each case.
        let status = match self.random.below(20) {
            _ if self.is_draining => Some(OrchestrationStatus::Completed),
            0..16 if is_terminated => Some(OrchestrationStatus::Terminated),
            0..2 => Some(OrchestrationStatus::Completed),
            2..5 | 16 => Some(OrchestrationStatus::Failed),
            5 | 17 => Some(OrchestrationStatus::ContinuedAsNew),
            _ => None,
        };
        actions.extend(status.map(|status| self.next_action(complete(status))));
        actions
    }

    /// Starts the children again that have ended without a result, as a retry policy does.
    fn retry_children(&mut self, parent: &str) -> Vec<wire::OrchestratorAction> {
        let mut actions = Vec::new();
        for child in (0..3).map(|number| format!("{parent}.{number}")) {
            if self.record(&child).is_some_and(|it| it.phase() > Phase::Completed) {
                actions.push(self.next_action(start_child(child)));
            }
        }
        actions
    }

    fn random_step(&mut self, instance: &str) -> Action {
        match self.random.below(20) {
            0..6 if instance.len() <= ID_LENGTH_OF_PARENTS => {
                start_child(format!("{instance}.{}", self.random.below(3)))
            }
            6..9 => {
                let due = self.now + self.random.below(100) as i64 * SECOND;
                Action::CreateTimer(wire::CreateTimerAction { fire_at: Some(timestamp(due)) })
            }
            9..11 => {
                let call = wire::EntityOperationCalledEvent {
                    request_id: self.next_number.to_string(),
                    target_instance_id: Some(ENTITY.into()),
                    ..Default::default()
                };
                let entity_message_type = Some(EntityMessageType::EntityOperationCalled(call));
                Action::SendEntityMessage(wire::SendEntityMessageAction { entity_message_type })
            }
            11 => {
                let instance_id = self.random_instance();
                Action::SendEvent(wire::SendEventAction {
                    instance: Some(wire::OrchestrationInstance { instance_id, execution_id: None }),
                    name: "note".into(),
                    data: None,
                })
            }
            12 => Action::TerminateOrchestration(wire::TerminateOrchestrationAction {
                instance_id: self.random_instance(),
                recurse: self.random.one_in(2),
                ..Default::default()
            }),
            _ => Action::ScheduleTask(wire::ScheduleTaskAction {
                name: "A".into(),
                ..Default::default()
            }),
        }
    }

    /// No worker gets an activity in its backoff.
    pub(super) fn open_activities(&self) -> Vec<ActionKey> {
        let all = self.partitions().flat_map(|it| TASKS.with(()).rows(self.rows(it)));
        all.filter(|(item, task)| !read::is_in_backoff(self.rows_of(&item.at.instance), item, task))
            .map(|(item, _)| item)
            .collect()
    }

    /// Completes an activity, repeats an old result, or reports that no worker has received an activity.
    fn run_activity(&mut self) {
        if self.has(Feature::LateArrivals) {
            for item in self.open_activities() {
                let task = read::task(self.rows_of(&item.at.instance), &item).unwrap();
                self.state.task_ids.insert(item.clone(), task.task_id);
                self.state.activities.push(item);
            }
        }
        let is_repeated = self.random.one_in(6);
        let items =
            if is_repeated { self.state.activities.clone() } else { self.open_activities() };
        if items.is_empty() {
            return;
        }
        let item = self.random.pick(&items).clone();
        if self.has(Feature::Cancels) && self.random.one_in(4) {
            let ActionKey { at, generation, number } = item;
            let instance = at.instance.clone();
            let withdraw = WithdrawActivities { at, generation, activities: vec![number] };
            let _ = self.request(&instance, Command::WithdrawActivities(withdraw));
        } else {
            self.complete_activity(&item);
            self.state.activities.push(item);
        }
    }

    pub(super) fn complete_activity(&mut self, item: &ActionKey) {
        let failure = self.random.one_in(4).then(|| failure("Oops", "the step has failed"));
        // A worker has the id of the action, even if the end of the orchestration has closed the activity.
        let id = self.state.task_ids.get(item).copied().filter(|_| self.has(Feature::LateArrivals));
        let result =
            CompleteActivity { task: task_id(item), failure, task_id: id, ..Default::default() };
        if self.has(Feature::ServerRetries) && !self.is_draining && !self.random.one_in(3) {
            return self.fail_under_rule(item);
        }
        let _ = self.request(&item.at.instance, Command::CompleteActivity(result));
    }

    /// A rule retries the failure. The leader may withdraw the attempt instead, and an operator may end the backoff.
    fn fail_under_rule(&mut self, item: &ActionKey) {
        let (instance, task) = (&item.at.instance, task_id(item));
        let withdraw = Command::WithdrawAttempt(WithdrawAttempt { task: task.clone() });
        if self.random.one_in(2) && self.request(instance, withdraw).is_ok() {
            return;
        }
        let result = CompleteActivity {
            task,
            failure: Some(failure("ConnectionError", "the bank is down")),
            retry_for: Some(*self.random.pick(&[30 * SECOND, i64::MAX])),
            ..Default::default()
        };
        let _ = self.request(instance, Command::CompleteActivity(result));
        if read::task(self.rows_of(instance), &item.next_attempt()).is_some() {
            self.counts.add("retry", 1);
        }
        if self.random.one_in(3) {
            let tasks = vec![task_id(&item.next_attempt())];
            let _ = self.request(instance, Command::EndBackoffs(EndBackoffs { hub: HUB, tasks }));
        }
    }

    /// Returns whether the entity had operations.
    pub(super) fn run_batch(&mut self) -> bool {
        let budget =
            read::BatchBudget { operations: 100, operation_bytes: 1 << 20, bytes: 4 << 20 };
        let Some(batch) = read::batch(self.rows_of(ENTITY), &key(ENTITY), budget) else {
            return false;
        };
        let batch = batch.expect("the batch fits");
        let success = ResultType::Success(wire::OperationResultSuccess::default());
        let result = wire::OperationResult { result_type: Some(success) };
        let results = vec![result; batch.operations.len()];
        let complete = CompleteBatch { batch: batch.id, results, ..Default::default() };
        self.request(ENTITY, Command::CompleteBatch(complete)).expect("the batch is current");
        true
    }
}

fn start_child(instance_id: String) -> Action {
    Action::CreateSubOrchestration(wire::CreateSubOrchestrationAction {
        instance_id,
        name: "C".into(),
        ..Default::default()
    })
}
