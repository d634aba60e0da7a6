//! Repairs with locks, entity calls, suspensions, holds and the data of older versions.

use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use durahub_proto::wire::send_entity_message_action::EntityMessageType as Message;
use durahub_proto::wire::{self, OrchestrationStatus};

use super::number;
use super::partition::*;
use crate::command::{Purge, PurgeTarget, Restart, Sweep};
use crate::repair::{StepEffect, StepRef, is_nondeterminism};
use crate::state::tables::{CHILDREN_BY_PARENT, HISTORY_BY_INSTANCE};
use crate::state::{EARLIER_EXECUTIONS_MAX, SkipReason};
use crate::tests::HUB;
use crate::tests::builders::*;
use crate::tests::partition::TestPartition;
use crate::{Command, Rejection, read};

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
    let steps = partition.preview(number(0), None).0.steps;
    assert_eq!(
        (steps[0].effect(), &*steps[0].instance, &*steps[0].name),
        (StepEffect::RunsAgain, "c", "A")
    );
}

#[test]
fn a_rewind_after_an_exception_repeats_only_a_failure_that_the_exception_quotes() {
    for (message, effect) in
        [("sku", StepEffect::StaysFailed), ("failed: declined", StepEffect::Repeats)]
    {
        let mut partition = TestPartition::with_instance();
        let charge = partition.answer("a", vec![schedule_activity(1)]).ready_activities();
        partition.fail_activity(&charge[0]);
        let end = completion(OrchestrationStatus::Failed, None);
        let end = wire::CompleteOrchestrationAction {
            failure_details: Some(error("KeyError", message)),
            ..end
        };
        partition.answer("a", vec![action(2, Action::CompleteOrchestration(end))]);
        assert_eq!(partition.try_repair(None), Ok(vec![(effect, 0)]));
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
    let (_, repair) = partition.preview(number(0), None);
    partition.answer("a", vec![schedule_activity(2)]);
    assert_eq!(
        partition.propose(Command::Repair(repair)).result,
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
    for removal in [
        Command::Purge(purge),
        Command::Restart(Restart { hub: HUB, instance: "a".into(), is_retry: false }),
    ] {
        let mut partition = TestPartition::with_instance();
        let first = partition.record("a").generation();
        let stored = |partition: &mut TestPartition| {
            while read::sweep_due(&partition.rows) {
                partition.propose(Command::Sweep(Sweep {}));
            }
            let mut generations: Vec<_> = HISTORY_BY_INSTANCE
                .with(())
                .keys(&partition.rows)
                .into_iter()
                .map(|it| it.1)
                .collect();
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
        partition.propose(Command::Restart(Restart {
            hub: HUB,
            instance: "a".into(),
            is_retry: false,
        }));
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
