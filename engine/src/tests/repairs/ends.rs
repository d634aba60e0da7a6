//! What the end of an orchestration starts and keeps, and what a repair then continues.

use durahub_proto::wire;
use durahub_proto::wire::OrchestrationStatus::{Completed, ContinuedAsNew, Failed, Terminated};
use durahub_proto::wire::operation_result::ResultType;

use super::number;
use super::partition::*;
use crate::command::{CompleteBatch, Purge, PurgeTarget, RepairOptions, Restart};
use crate::read::BatchBudget;
use crate::repair::{StepEffect, StepRef};
use crate::state::SkipReason;
use crate::state::tables::{ENTITY_QUEUES, KEPT_EVENTS};
use crate::tests::builders::*;
use crate::tests::partition::TestPartition;
use crate::tests::{HUB, SECOND};
use crate::{Command, read};

/// R2.53, R4.26.
#[test]
fn the_turn_of_a_termination_starts_nothing_and_ends_as_terminated() {
    let ends = [Terminated, Completed, ContinuedAsNew].map(|it| vec![action(9, complete(it))]);
    for end in ends.into_iter().chain([vec![fail("KeyError")], Vec::new()]) {
        let mut partition = TestPartition::upgraded();
        partition.answer("a", vec![lock(1), child(2, "c")]);
        partition.propose(terminate("a", None, true));

        let work = vec![schedule_activity(3), child(4, "d"), signal(5), send_event(6, "c", "go")];
        let outcome = partition.answer("a", [work, end.clone()].concat());
        assert_eq!(outcome.ready_activities(), [], "{end:?}");
        assert!(read::head(&partition.rows, &key("d")).is_none());
        assert!(ENTITY_QUEUES.with(()).is_empty(&partition.rows) && !partition.is_locked());
        assert_eq!(["a", "c"].map(|id| partition.record(id).status()), [Terminated; 2]);
        assert_eq!(partition.try_repair(None), Err(SkipReason::WrongStatus));
    }
}

#[test]
fn a_termination_during_a_failing_turn_wins() {
    for (end, status) in
        [(fail("KeyError"), Terminated), (action(1, complete(Completed)), Completed)]
    {
        let mut partition = TestPartition::upgraded();
        partition.answer("a", vec![child(1, "c")]);
        partition.raise_event("a", "go");
        let turn = partition.next_turn("a").unwrap().id;
        partition.propose(terminate("a", None, true));

        partition.complete_turn(&turn, vec![end]);
        partition.deliver_messages();
        assert_eq!(["a", "c"].map(|id| partition.record(id).status()), [status, Terminated]);
    }
}

#[test]
fn a_termination_that_an_older_version_has_recorded_as_a_failure_is_not_rewound() {
    let mut partition = TestPartition::with_instance();
    partition.answer("a", Vec::new());
    partition.propose(terminate("a", None, false));
    partition.answer("a", vec![fail("KeyError")]);
    assert_eq!(partition.record("a").status(), Failed);

    assert_eq!(
        partition.try_repair_with(None, Some(RepairOptions::default())),
        Err(SkipReason::Terminated)
    );
}

/// Fails `a` in a turn during which an event and the result of its second activity arrive.
fn with_kept_events() -> TestPartition {
    let mut partition = TestPartition::upgraded();
    let tasks =
        partition.answer("a", vec![schedule_activity(1), schedule_activity(2)]).ready_activities();
    partition.fail_activity(&tasks[0]);
    let turn = partition.next_turn("a").unwrap().id;
    partition.raise_event("a", "approved");
    partition.complete_activity(&tasks[1], "7");
    partition.complete_turn(&turn, vec![fail("TaskFailedError")]);
    partition
}

/// R4.52.
#[test]
fn the_inbox_of_an_ended_orchestration_arrives_once_after_a_repair() {
    let mut partition = with_kept_events();
    assert_eq!(partition.try_repair(None), Ok(vec![(StepEffect::Repeats, 0)]));
    assert_eq!(partition.news(), ["EventRaised#-1 approved", "TaskCompleted#-1(2) \"7\""]);
    assert!(KEPT_EVENTS.with(()).is_empty(&partition.rows));

    // The reset forgets the second activity, so its result must not arrive.
    let mut partition = with_kept_events();
    partition.try_repair(number(0)).unwrap();
    assert_eq!(partition.news(), ["EventRaised#-1 approved"]);
}

#[test]
fn a_preview_names_the_events_that_no_history_has_room_for() {
    let mut partition = TestPartition::upgraded();
    partition.limits.history_bytes = 2500;
    let turn = partition.next_turn("a").unwrap().id;
    for size in [1000, 1000, 1000, 1] {
        partition.propose(raise_event("a", "go", Some("1".repeat(size).into())));
    }
    partition.complete_turn(&turn, vec![fail("KeyError")]);

    let steps = partition.preview(None, Some(RepairOptions::default())).0.steps;
    assert_eq!(
        steps.iter().map(|it| (it.effect(), it.count)).collect::<Vec<_>>(),
        [(StepEffect::Dropped, 2)]
    );
    assert!(
        !partition.propose(rewind("a", None)).is_ok(),
        "the old rewind would lose the kept events"
    );
    partition.try_repair(None).unwrap();
    assert_eq!(partition.news().len(), 2);
}

#[test]
fn a_purge_and_a_restart_delete_the_kept_events() {
    let targets = vec![PurgeTarget { instance: "a".into(), generation: 0 }];
    let purge = Command::Purge(Purge { hub: HUB, targets, ..Default::default() });
    for removal in
        [purge, Command::Restart(Restart { hub: HUB, instance: "a".into(), is_retry: false })]
    {
        let mut partition = with_kept_events();
        assert_eq!(KEPT_EVENTS.with(()).keys(&partition.rows).len(), 2);
        assert!(partition.propose(removal).is_ok());
        assert!(KEPT_EVENTS.with(()).is_empty(&partition.rows));
    }
}

/// R4.24, R4.29.
#[test]
fn a_failed_orchestration_keeps_late_results_and_events() {
    let mut partition = TestPartition::upgraded();
    partition.answer("a", vec![child(1, "c")]);
    let last =
        partition.answer("a", vec![schedule_activity(2), fail("KeyError")]).ready_activities();
    partition.complete_activity(&last[0], "7");
    partition.answer("c", vec![send_event(1, "a", "price")]);
    partition.raise_event("a", "from a client");

    assert_eq!(partition.try_repair(None), Ok(Vec::new()));
    assert_eq!(
        partition.news(),
        ["TaskCompleted#-1(2) \"7\"", "EventRaised#-1 price", "EventRaised#-1 from a client"]
    );
}

#[test]
fn a_reset_drops_the_events_that_its_user_names() {
    let dropping =
        |event| Some(RepairOptions { dropped_events: vec![event], ..Default::default() });
    let named = |name: &str| StepRef { number: None, name: name.into() };
    for (event, left) in [(named("OK"), vec!["other"]), (number(1).unwrap(), vec!["other", "ok"])] {
        let mut partition = TestPartition::upgraded();
        partition.answer("a", vec![schedule_activity(1)]);
        ["ok", "other", "ok"].into_iter().for_each(|name| drop(partition.raise_event("a", name)));
        partition.answer("a", vec![fail("KeyError")]);
        assert_eq!(
            partition.try_repair_with(number(0), dropping(named("o"))),
            Err(SkipReason::NoSuchEvent)
        );

        let effects = partition.try_repair_with(number(0), dropping(event)).unwrap();
        assert!(effects.contains(&(StepEffect::Dropped, 1)));
        assert_eq!(
            partition.news(),
            left.iter().map(|it| format!("EventRaised#-1 {it}")).collect::<Vec<_>>()
        );
    }
}

/// R4.78, R5.18.
#[test]
fn a_rewind_does_not_repeat_an_open_entity_call() {
    for answers_before_the_rewind in [true, false] {
        let mut partition = TestPartition::upgraded();
        partition.answer("a", vec![call(1)]);
        partition.answer("a", vec![fail("KeyError")]);
        if !answers_before_the_rewind {
            assert_eq!(partition.try_repair(None), Ok(Vec::new()));
            partition.answer("a", vec![fail("KeyError")]);
            assert_eq!(partition.try_repair(None), Ok(Vec::new()));
        }
        partition.run_entity();
        if answers_before_the_rewind {
            assert_eq!(partition.try_repair(None), Ok(Vec::new()));
        }
        assert_eq!(partition.news(), ["EntityCompleted#-1(r1)"]);
    }
}

/// R10.8.
#[test]
fn a_preview_names_an_overdue_timer_and_an_option_moves_it() {
    for shifts_timers in [false, true] {
        let mut partition = TestPartition::upgraded();
        partition.answer("a", vec![timer(1, partition.now + 10 * SECOND)]);
        partition.answer("a", vec![fail("KeyError")]);
        partition.now += 60 * SECOND;

        let effects = partition
            .try_repair_with(None, Some(RepairOptions { shifts_timers, ..Default::default() }));
        assert_eq!(
            effects,
            Ok(Vec::from_iter((!shifts_timers).then_some((StepEffect::FiresAtOnce, 0))))
        );
        partition.now += 9 * SECOND;
        assert_eq!(partition.fire_timers().has_changes(), !shifts_timers);
        partition.now += 2 * SECOND;
        partition.fire_timers();
        assert_eq!(partition.news(), ["TimerFired#-1(1)"]);
    }
}

/// R10.8.
#[test]
fn an_option_repeats_a_failure_that_the_orchestrator_has_reworded() {
    let mut partition = TestPartition::upgraded();
    let charge = partition.answer("a", vec![schedule_activity(1)]).ready_activities();
    partition.fail_activity(&charge[0]);
    partition.answer("a", vec![fail_with(2, "ValueError", "The order could not be paid.")]);

    let options = RepairOptions { repeats_failed: true, ..Default::default() };
    assert_eq!(partition.try_repair_with(None, Some(options)), Ok(vec![(StepEffect::Repeats, 0)]));
}

impl TestPartition {
    /// Executes the one waiting operation of `@e@1`.
    fn run_entity(&mut self) {
        let budget = BatchBudget { operations: 9, operation_bytes: 1 << 20, bytes: 4 << 20 };
        let batch = read::batch(&self.rows, &key("@e@1"), budget).unwrap().ok().unwrap();
        assert_eq!(batch.operations.len(), 1);
        let result =
            wire::OperationResult { result_type: Some(ResultType::Success(Default::default())) };
        let command =
            CompleteBatch { batch: batch.id, results: vec![result], ..Default::default() };
        assert!(self.propose(Command::CompleteBatch(command)).is_ok());
        self.deliver_messages();
    }
}
