//! Actions and steps for the tests of single repairs. They all repair the orchestration `a`.

use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use durahub_proto::wire::send_entity_message_action::EntityMessageType as Message;
use durahub_proto::wire::{self, OrchestrationStatus};

use super::prepare;
use crate::command::{
    COMMAND_SET, CompleteActivity, Deliver, HoldTurn, IndexChildren, Repair, RepairOptions,
    TruncateOutbox,
};
use crate::repair::{GetRepair, Preview, StepEffect, StepRef};
use crate::state::SkipReason;
use crate::tests::builders::*;
use crate::tests::partition::{Outcome, TestPartition, outbox};
use crate::tests::scripts::show_brief;
use crate::time::timestamp;
use crate::{ActionKey, Command, InstanceRecord, Reply, read};

pub(crate) fn error(error_type: &str, message: &str) -> wire::TaskFailureDetails {
    wire::TaskFailureDetails {
        error_type: error_type.into(),
        error_message: message.into(),
        ..Default::default()
    }
}

pub(crate) fn fail(error_type: &str) -> wire::OrchestratorAction {
    fail_with(99, error_type, "")
}

pub(crate) fn fail_with(id: i32, error_type: &str, message: &str) -> wire::OrchestratorAction {
    let end = completion(OrchestrationStatus::Failed, None);
    let end = wire::CompleteOrchestrationAction {
        failure_details: Some(error(error_type, message)),
        ..end
    };
    action(id, Action::CompleteOrchestration(end))
}

pub(crate) fn child(id: i32, instance: &str) -> wire::OrchestratorAction {
    let child = wire::CreateSubOrchestrationAction {
        instance_id: instance.into(),
        name: "C".into(),
        ..Default::default()
    };
    action(id, Action::CreateSubOrchestration(child))
}

pub(super) fn to_entity(id: i32, message: Message) -> wire::OrchestratorAction {
    action(
        id,
        Action::SendEntityMessage(wire::SendEntityMessageAction {
            entity_message_type: Some(message),
        }),
    )
}

pub(crate) fn lock(id: i32) -> wire::OrchestratorAction {
    let (critical_section_id, lock_set) = ("s".to_owned(), vec!["@e@1".to_owned()]);
    let request =
        wire::EntityLockRequestedEvent { critical_section_id, lock_set, ..Default::default() };
    to_entity(id, Message::EntityLockRequested(request))
}

pub(super) fn call(id: i32) -> wire::OrchestratorAction {
    let (request_id, target_instance_id) = (format!("r{id}"), Some("@e@1".into()));
    let call =
        wire::EntityOperationCalledEvent { request_id, target_instance_id, ..Default::default() };
    to_entity(id, Message::EntityOperationCalled(call))
}

pub(super) fn signal(id: i32) -> wire::OrchestratorAction {
    let (request_id, target_instance_id) = (format!("r{id}"), Some("@e@1".into()));
    let signal =
        wire::EntityOperationSignaledEvent { request_id, target_instance_id, ..Default::default() };
    to_entity(id, Message::EntityOperationSignaled(signal))
}

pub(super) fn timer(id: i32, due: i64) -> wire::OrchestratorAction {
    action(id, Action::CreateTimer(wire::CreateTimerAction { fire_at: Some(timestamp(due)) }))
}

pub(super) fn send_event(id: i32, to: &str, name: &str) -> wire::OrchestratorAction {
    let instance = Some(wire::OrchestrationInstance { instance_id: to.into(), execution_id: None });
    action(id, Action::SendEvent(wire::SendEventAction { instance, name: name.into(), data: None }))
}

impl TestPartition {
    /// Starts the orchestration `a`. The commands are those of an older version.
    pub(super) fn with_instance() -> TestPartition {
        let mut partition = TestPartition { command_set: 0, ..Default::default() };
        partition.start(start_request("a"));
        partition
    }

    /// Like [`TestPartition::with_instance`], with the newest command set.
    pub(crate) fn upgraded() -> TestPartition {
        let mut partition = TestPartition { command_set: COMMAND_SET, ..Self::with_instance() };
        partition.build_index();
        partition
    }

    /// Commits a turn, and delivers all messages. An instance without a turn first gets an event.
    pub(crate) fn answer(
        &mut self,
        instance: &str,
        actions: Vec<wire::OrchestratorAction>,
    ) -> Outcome {
        self.now += 1000;
        if self.next_turn(instance).is_none() {
            self.raise_event(instance, "go");
        }
        let outcome = self.complete_turn(&self.next_turn(instance).unwrap().id, actions);
        self.deliver_messages();
        outcome
    }

    pub(crate) fn deliver_messages(&mut self) {
        while let messages = outbox(&self.rows, |_, _| true).collect::<Vec<_>>()
            && !messages.is_empty()
        {
            let truncate = TruncateOutbox::new(messages.iter().map(|it| it.position()));
            self.propose(Command::Deliver(Deliver { from: 1, messages }));
            self.propose(Command::TruncateOutbox(truncate));
        }
    }

    pub(crate) fn fail_activity(&mut self, item: &ActionKey) {
        let (task, failure) = (task_id(item), Some(error("Declined", "declined")));
        self.propose(Command::CompleteActivity(CompleteActivity {
            task,
            failure,
            ..Default::default()
        }));
    }

    /// Returns the new events of the next turn of `a`, as the test scripts show them.
    pub(crate) fn news(&self) -> Vec<String> {
        self.next_turn("a").unwrap().new_events[1..].iter().map(show_brief).collect()
    }

    /// Prepares a repair of `a`.
    pub(crate) fn preview(
        &self,
        step: Option<StepRef>,
        options: Option<RepairOptions>,
    ) -> (Preview, Repair) {
        let query = GetRepair {
            at: key("a"),
            step,
            options,
            now: self.now,
            command_set: self.command_set,
            ..Default::default()
        };
        prepare(&[&self.rows], |_| &self.rows, query)
    }

    pub(crate) fn try_repair(
        &mut self,
        step: Option<StepRef>,
    ) -> Result<Vec<(StepEffect, u32)>, SkipReason> {
        self.try_repair_with(step, (self.command_set > 0).then(RepairOptions::default))
    }

    pub(crate) fn try_repair_with(
        &mut self,
        step: Option<StepRef>,
        options: Option<RepairOptions>,
    ) -> Result<Vec<(StepEffect, u32)>, SkipReason> {
        let (preview, repair) = self.preview(step, options);
        let command = Command::Repair(repair);
        match &preview.refusal {
            None => assert!(self.propose(command).is_ok()),
            Some(refusal) if refusal.instance != "a" => return Err(refusal.reason),
            Some(refusal) => {
                assert!(!self.propose(command).has_changes());
                return Err(refusal.reason);
            }
        }
        self.deliver_messages();
        Ok(preview.steps.iter().map(|it| (it.effect(), it.number)).collect())
    }

    pub(crate) fn record(&self, instance: &str) -> InstanceRecord {
        read::head(&self.rows, &key(instance)).expect("the instance exists")
    }

    pub(super) fn hold_turn(&mut self) {
        let turn = self.next_turn("a").unwrap().id;
        let hold = HoldTurn { turn, failure: error("NonDeterminismError", ""), is_bug: false };
        assert_eq!(self.propose(Command::HoldTurn(hold)).result, Ok(Reply::Held));
    }

    pub(crate) fn is_locked(&self) -> bool {
        read::entity(&self.rows, &key("@e@1")).is_some_and(|entity| entity.lock.is_some())
    }

    pub(super) fn build_index(&mut self) {
        while !read::children_are_indexed(&self.rows) {
            self.propose(Command::IndexChildren(IndexChildren { partitions: 1 }));
        }
    }
}
