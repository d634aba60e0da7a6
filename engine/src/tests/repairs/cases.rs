//! Repairs with locks, entity calls, suspensions, holds and the data of older versions.

use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use durahub_proto::wire::send_entity_message_action::EntityMessageType as Message;
use durahub_proto::wire::{self, OrchestrationStatus};

use super::{number, prepare};
use crate::command::{
    CompleteActivity, Deliver, HoldTurn, IndexChildren, Purge, PurgeTarget, Restart, Sweep,
    TruncateOutbox,
};
use crate::repair::{StepEffect, StepRef, is_nondeterminism};
use crate::state::tables::{CHILDREN_BY_PARENT, HISTORY};
use crate::state::{EARLIER_EXECUTIONS_MAX, SkipReason};
use crate::tests::HUB;
use crate::tests::builders::*;
use crate::tests::partition::{Outcome, TestPartition, outbox};
use crate::{Command, InstanceRecord, Rejection, Reply, read};

fn error(error_type: &str, message: &str) -> wire::TaskFailureDetails {
    wire::TaskFailureDetails {
        error_type: error_type.into(),
        error_message: message.into(),
        ..Default::default()
    }
}

fn fail(error_type: &str) -> wire::OrchestratorAction {
    let end = completion(OrchestrationStatus::Failed, None);
    let end =
        wire::CompleteOrchestrationAction { failure_details: Some(error(error_type, "")), ..end };
    action(99, Action::CompleteOrchestration(end))
}

fn child(id: i32, instance: &str) -> wire::OrchestratorAction {
    let child = wire::CreateSubOrchestrationAction {
        instance_id: instance.into(),
        name: "C".into(),
        ..Default::default()
    };
    action(id, Action::CreateSubOrchestration(child))
}

fn to_entity(id: i32, message: Message) -> wire::OrchestratorAction {
    action(
        id,
        Action::SendEntityMessage(wire::SendEntityMessageAction {
            entity_message_type: Some(message),
        }),
    )
}

fn lock(id: i32) -> wire::OrchestratorAction {
    let (critical_section_id, lock_set) = ("s".to_owned(), vec!["@e@1".to_owned()]);
    let request =
        wire::EntityLockRequestedEvent { critical_section_id, lock_set, ..Default::default() };
    to_entity(id, Message::EntityLockRequested(request))
}

impl TestPartition {
    fn with_instance() -> TestPartition {
        let mut partition = TestPartition::default();
        partition.start(start_request("a"));
        partition
    }

    /// Commits a turn, and delivers all messages. An instance without a turn first gets an event.
    fn answer(&mut self, instance: &str, actions: Vec<wire::OrchestratorAction>) -> Outcome {
        self.now += 1000;
        if self.next_turn(instance).is_none() {
            self.raise_event(instance, "go");
        }
        let outcome = self.complete_turn(&self.next_turn(instance).unwrap().id, actions);
        self.deliver_messages();
        outcome
    }

    fn deliver_messages(&mut self) {
        while let messages = outbox(&self.rows, |_, _| true).collect::<Vec<_>>()
            && !messages.is_empty()
        {
            let truncate = TruncateOutbox::new(messages.iter().map(|it| it.position()));
            self.propose(Command::Deliver(Deliver { from: 1, messages }));
            self.propose(Command::TruncateOutbox(truncate));
        }
    }

    fn try_repair(&mut self, step: Option<StepRef>) -> Result<Vec<(StepEffect, u32)>, SkipReason> {
        let (preview, command) = prepare(|_| &self.rows, "a", step);
        match &preview.refusal {
            None => assert!(self.propose(command).is_ok()),
            Some(refusal) if refusal.instance != "a" => return Err(refusal.reason),
            Some(refusal) => {
                assert!(!self.propose(command).has_changes());
                return Err(refusal.reason);
            }
        }
        self.deliver_messages();
        Ok(preview.steps().iter().map(|it| (it.effect(), it.number)).collect())
    }

    fn record(&self, instance: &str) -> InstanceRecord {
        read::head(&self.rows, &key(instance)).expect("the instance exists")
    }

    fn hold_turn(&mut self) {
        let turn = self.next_turn("a").unwrap().id;
        let hold = HoldTurn { turn, failure: error("NonDeterminismError", "") };
        assert_eq!(self.propose(Command::HoldTurn(hold)).result, Ok(Reply::Held));
    }

    fn is_locked(&self) -> bool {
        read::entity(&self.rows, &key("@e@1")).is_some_and(|entity| entity.lock.is_some())
    }

    fn build_index(&mut self) {
        while !read::children_are_indexed(&self.rows) {
            self.propose(Command::IndexChildren(IndexChildren { partitions: 1 }));
        }
    }
}

#[test]
fn only_the_outermost_error_of_each_sdk_means_nondeterminism() {
    let go = "a previous execution called CallActivity for 'A'";
    for (error_type, message, expected) in [
        ("durabletask.task.NonDeterminismError", "", true),
        ("com.microsoft.durabletask.NonDeterministicOrchestratorException", "", true),
        ("DurableTask.Core.Exceptions.NonDeterministicOrchestrationException", "", true),
        ("*errors.errorString", go, true),
        ("*errors.errorString", &format!("task failed with an error: {go}"), false),
        ("TaskFailedError", "NonDeterminismError", false),
    ] {
        let inner_failure = Some(Box::new(error("NonDeterminismError", "")));
        let failure = wire::TaskFailureDetails { inner_failure, ..error(error_type, message) };
        assert_eq!(is_nondeterminism(&failure), expected, "{error_type}: {message}");
    }
}

/// R4.79: Older versions have stored the actions of a turn that failed with a non-determinism error.
#[test]
fn a_rewind_forgets_the_steps_of_the_wrong_code() {
    let mut partition = TestPartition::with_instance();
    let first = partition.answer("a", vec![schedule_activity(1)]).ready_activities();
    partition.complete_activity(&first[0], "1");
    partition.answer("a", vec![schedule_activity(1), fail("NonDeterminismError")]);

    assert_eq!(partition.try_repair(None), Ok(vec![(StepEffect::Forgotten, 1)]));
    let events = partition.history("a").into_iter().filter_map(|event| event.event_type);
    let steps: Vec<_> = events
        .filter(|it| matches!(it, EventType::TaskScheduled(_) | EventType::TaskCompleted(_)))
        .collect();
    assert!(matches!(steps[..], [EventType::TaskScheduled(_), EventType::TaskCompleted(_)]));
}

#[test]
fn a_reset_stays_outside_of_critical_sections_and_releases_their_locks() {
    let mut partition = TestPartition::with_instance();
    partition.answer("a", vec![lock(1)]);
    partition.answer("a", vec![schedule_activity(2)]);
    assert!(partition.is_locked());

    assert_eq!(partition.try_repair(number(1)), Err(SkipReason::InCriticalSection));
    let effects = vec![(StepEffect::Forgotten, 1), (StepEffect::ReleasesLocks, 0)];
    assert_eq!(partition.try_repair(number(0)), Ok(effects));
    assert!(!partition.is_locked());
}

/// R2.65: Python unlocks in the turn of the failure, so the history does not end inside the section.
#[test]
fn a_failure_inside_a_critical_section_is_not_rewound() {
    let mut partition = TestPartition::with_instance();
    partition.answer("a", vec![lock(1)]);
    let target_instance_id = Some("@e@1".into());
    let unlock = wire::EntityUnlockSentEvent {
        critical_section_id: "s".into(),
        target_instance_id,
        ..Default::default()
    };
    partition
        .answer("a", vec![to_entity(2, Message::EntityUnlockSent(unlock)), fail("ValueError")]);

    assert_eq!(partition.try_repair(None), Err(SkipReason::LocksLost));
}

#[test]
fn a_reset_waits_for_entity_calls_children_and_terminations() {
    let target_instance_id = Some("@e@1".into());
    let call = wire::EntityOperationCalledEvent {
        request_id: "r".into(),
        target_instance_id,
        ..Default::default()
    };
    let mut partition = TestPartition::with_instance();
    partition.answer("a", vec![to_entity(1, Message::EntityOperationCalled(call))]);
    assert_eq!(partition.try_repair(number(0)), Err(SkipReason::OpenEntityCall));

    let mut partition = TestPartition::with_instance();
    partition.answer("a", vec![child(1, "c"), schedule_activity(2)]);
    assert_eq!(partition.try_repair(number(0)), Err(SkipReason::RunningChild));
    assert_eq!(partition.try_repair(number(2)), Err(SkipReason::NoSuchStep));
    // A child before the step continues, and its result reaches the new generation.
    assert_eq!(partition.try_repair(number(1)), Ok(vec![(StepEffect::Forgotten, 1)]));
    partition.answer("c", vec![action(1, complete(OrchestrationStatus::Completed))]);
    let result = event_type(partition.next_turn("a").unwrap().new_events.last().unwrap());
    assert!(matches!(result, EventType::SubOrchestrationInstanceCompleted(_)));

    partition.propose(terminate("a", None, false));
    assert_eq!(partition.try_repair(number(0)), Err(SkipReason::Terminating));
}

#[test]
fn a_reset_names_the_steps_of_a_forgotten_child_and_waits_for_its_descendants() {
    let mut partition = TestPartition::with_instance();
    partition.answer("a", vec![child(1, "c")]);
    let charge = partition
        .answer("c", vec![schedule_activity(1), child(2, "grandchild")])
        .ready_activities();
    partition.complete_activity(&charge[0], "paid");
    partition.answer("c", vec![fail("ValueError")]);
    assert_eq!(partition.try_repair(number(0)), Err(SkipReason::RunningChild));

    partition.propose(terminate("grandchild", None, false));
    let steps = prepare(|_| &partition.rows, "a", number(0)).0.steps();
    assert_eq!(
        (steps[0].effect(), &*steps[0].instance, &*steps[0].name),
        (StepEffect::RunsAgain, "c", "A")
    );
}

#[test]
fn a_rewind_after_an_exception_repeats_only_a_failure_that_the_exception_quotes() {
    for (message, effects) in
        [("sku", Vec::new()), ("failed: declined", vec![(StepEffect::Repeats, 0)])]
    {
        let mut partition = TestPartition::with_instance();
        let task =
            task_id(&partition.answer("a", vec![schedule_activity(1)]).ready_activities()[0]);
        let failure = Some(error("Declined", "declined"));
        partition.propose(Command::CompleteActivity(CompleteActivity {
            task,
            failure,
            ..Default::default()
        }));
        let end = completion(OrchestrationStatus::Failed, None);
        let end = wire::CompleteOrchestrationAction {
            failure_details: Some(error("KeyError", message)),
            ..end
        };
        partition.answer("a", vec![action(2, Action::CompleteOrchestration(end))]);
        assert_eq!(partition.try_repair(None), Ok(effects));
    }
}

#[test]
fn a_rewind_says_that_a_terminated_child_starts_again() {
    let mut partition = TestPartition::with_instance();
    partition.answer("a", vec![child(1, "c")]);
    partition.propose(terminate("c", None, false));
    partition.deliver_messages();
    partition.answer("a", vec![fail("TaskFailedError")]);

    assert_eq!(
        partition.try_repair(None),
        Ok(vec![(StepEffect::StartsAgain, 0), (StepEffect::Repeats, 0)])
    );
    assert_eq!(partition.record("c").status(), OrchestrationStatus::Pending);
}

#[test]
fn a_suspended_orchestration_stays_suspended_and_gets_its_events_again() {
    let mut partition = TestPartition::with_instance();
    partition.answer("a", vec![schedule_activity(1)]);
    partition.answer("a", Vec::new());
    partition.propose(suspend("a", None));
    partition.raise_event("a", "late");

    partition.try_repair(Some(StepRef { number: None, name: "A".into() })).unwrap();
    assert_eq!(partition.record("a").status(), OrchestrationStatus::Suspended);
    assert!(partition.next_turn("a").is_none());
    partition.propose(resume("a", None));
    let events: Vec<_> =
        partition.next_turn("a").unwrap().new_events.iter().map(event_type).collect();
    let [
        _,
        EventType::ExecutionSuspended(_),
        EventType::ExecutionResumed(_),
        EventType::EventRaised(go),
        EventType::EventRaised(late),
    ] = &events[..]
    else {
        panic!("{events:?}")
    };
    assert_eq!([&go.name, &late.name], ["go", "late"]);
}

#[test]
fn a_repair_applies_only_to_the_history_of_its_preview() {
    let mut partition = TestPartition::with_instance();
    partition.answer("a", vec![schedule_activity(1)]);
    let (_, command) = prepare(|_| &partition.rows, "a", number(0));
    partition.answer("a", vec![schedule_activity(2)]);
    assert_eq!(
        partition.propose(command).result,
        Err(Rejection::InstanceChanged { instance: "a".into() })
    );
}

/// Invariant S11: The number of earlier executions is limited, and they go with their instance.
#[test]
fn earlier_executions_stay_until_a_purge_or_a_restart() {
    let purge = Purge {
        hub: HUB,
        targets: vec![PurgeTarget { instance: "a".into(), generation: 0 }],
        ..Default::default()
    };
    for removal in
        [Command::Purge(purge), Command::Restart(Restart { hub: HUB, instance: "a".into() })]
    {
        let mut partition = TestPartition::with_instance();
        let first = partition.record("a").generation;
        let stored = |partition: &mut TestPartition| {
            while read::sweep_due(&partition.rows) {
                partition.propose(Command::Sweep(Sweep {}));
            }
            let mut generations: Vec<_> =
                HISTORY.with(()).keys(&partition.rows).into_iter().map(|it| it.1).collect();
            generations.dedup();
            generations
        };
        for _ in 0..EARLIER_EXECUTIONS_MAX + 3 {
            partition.answer("a", vec![fail("ValueError")]);
            partition.try_repair(None).unwrap();
        }
        partition.answer("a", vec![action(1, complete(OrchestrationStatus::ContinuedAsNew))]);
        partition.answer("a", vec![fail("ValueError")]);
        let generations = stored(&mut partition);
        assert_eq!((generations.len(), generations[0]), (EARLIER_EXECUTIONS_MAX + 1, first));

        assert!(partition.propose(removal).is_ok());
        assert_eq!(stored(&mut partition), [0; 0]);
    }
}

#[test]
fn a_hold_keeps_the_events_and_ends_with_a_turn_or_a_termination() {
    let mut partition = TestPartition::with_instance();
    partition.answer("a", vec![lock(1), child(2, "c")]);
    partition.hold_turn();
    partition.hold_turn();
    assert_eq!(read::held_counts(&partition.rows), [(HUB, 1)]);
    assert_eq!(partition.next_turn("a").unwrap().new_events.len(), 2, "the grant still waits");
    partition.answer("a", Vec::new());
    assert_eq!(read::held_counts(&partition.rows), []);

    partition.raise_event("a", "go");
    partition.hold_turn();
    partition.propose(terminate("a", None, true));
    partition.deliver_messages();
    assert_eq!(
        ["a", "c"].map(|id| partition.record(id).status()),
        [OrchestrationStatus::Terminated; 2]
    );
    assert!(!partition.is_locked() && read::held_counts(&partition.rows).is_empty());
}

/// R2.51. Without the index, the commands leave the rows that an older version writes.
#[test]
fn a_recursive_termination_reaches_the_children_of_earlier_generations_but_not_of_earlier_runs() {
    for is_indexed_at_first in [true, false] {
        let mut partition = TestPartition::with_instance();
        if is_indexed_at_first {
            partition.build_index();
        }
        partition.answer("a", vec![child(1, "other run"), fail("ValueError")]);
        partition.now += 1000;
        partition.propose(Command::Restart(Restart { hub: HUB, instance: "a".into() }));
        let children: Vec<_> = (0..300).map(|number| format!("c{number}")).collect();
        for id in &children {
            partition.answer(
                "a",
                vec![child(1, id), action(2, complete(OrchestrationStatus::ContinuedAsNew))],
            );
        }
        partition.answer(
            "c7",
            vec![child(1, "grandchild"), action(2, complete(OrchestrationStatus::ContinuedAsNew))],
        );
        partition.answer("c7", vec![action(1, complete(OrchestrationStatus::Completed))]);
        partition.answer("a", Vec::new());
        assert_eq!(CHILDREN_BY_PARENT.with(()).is_empty(&partition.rows), !is_indexed_at_first);
        partition.build_index();

        partition.propose(terminate("a", None, true));
        partition.answer("a", vec![action(1, complete(OrchestrationStatus::Terminated))]);
        let is_active = |id: &&str| !partition.record(id).is_terminal();
        let all = children.iter().map(String::as_str).chain(["grandchild", "other run"]);
        assert_eq!(all.filter(is_active).collect::<Vec<_>>(), ["other run"]);
    }
}
