//! The check of the answer with which a worker ends a generation (R4.26, R4.27).

use durahub_proto::wire::{OrchestrationStatus, OrchestratorAction};

use super::partition::*;
use crate::repair::{filter_last_turn, misplaced_action};
use crate::tests::builders::{action, complete, schedule_activity};
use crate::tests::partition::TestPartition;

/// Returns the ids of the actions that remain, and whether a task hub with `hold` holds the orchestration.
fn check(partition: &TestPartition, mut actions: Vec<OrchestratorAction>) -> (Vec<i32>, bool) {
    let turn = partition.next_turn("a").unwrap().id;
    let is_misplaced = misplaced_action(&partition.rows, &turn, &actions).is_some();
    let filtered = filter_last_turn(&partition.rows, &turn, &mut actions);
    let is_held = filtered.is_some_and(|it| it.replay_error.is_some()) || is_misplaced;
    (actions.iter().map(|action| action.id).collect(), is_held)
}

#[test]
fn an_exception_in_a_passed_part_repeats_nothing() {
    let mut partition = TestPartition::upgraded();
    let charge = partition.answer("a", vec![signal(1), schedule_activity(2)]).ready_activities();
    partition.complete_activity(&charge[0], "paid");
    let key_error = |id| fail_with(id, "KeyError", "sku");

    assert_eq!(check(&partition, vec![key_error(1)]), (vec![1], true));
    assert_eq!(check(&partition, vec![signal(1), key_error(2)]), (vec![2], true));
    assert_eq!(
        check(&partition, vec![signal(1), schedule_activity(2), key_error(3)]),
        (vec![3], true)
    );
    // The orchestrator has replayed everything, and fails in a new part.
    assert_eq!(check(&partition, vec![signal(3), key_error(4)]), (vec![3, 4], false));
}

#[test]
fn code_that_fails_right_after_a_request_fails_again_after_each_repair() {
    let mut partition = TestPartition::upgraded();
    let charge = partition.answer("a", vec![signal(1), schedule_activity(2)]).ready_activities();
    partition.complete_activity(&charge[0], "paid");
    let error = |id| fail_with(id, "ValueError", "sold out");
    partition.answer("a", vec![signal(3), error(4)]);

    for _ in 0..3 {
        partition.try_repair(None).unwrap();
        // Other code, which fails in a part that the history has passed.
        assert_eq!(check(&partition, vec![signal(1), error(2)]), (vec![2], true));
        assert_eq!(check(&partition, vec![error(3)]), (vec![3], true));

        let (turn, mut actions) = (partition.next_turn("a").unwrap().id, vec![signal(3), error(4)]);
        assert_eq!(check(&partition, actions.clone()), (vec![4], false));
        let filtered = filter_last_turn(&partition.rows, &turn, &mut actions).unwrap();
        assert_eq!(filtered.dropped().count(), 0, "nobody must be told to roll back");
        partition.answer("a", actions);
    }

    // After a fix, the history has passed the request.
    partition.try_repair(None).unwrap();
    partition.answer("a", Vec::new());
    partition.raise_event("a", "go");
    assert_eq!(check(&partition, vec![signal(3), error(4)]), (vec![4], true));
}

#[test]
fn the_error_of_a_step_is_never_held() {
    let mut partition = TestPartition::upgraded();
    let charge = partition.answer("a", vec![schedule_activity(1), signal(2)]).ready_activities();
    partition.fail_activity(&charge[0]);

    for error in
        [fail_with(2, "TaskFailedError", ""), fail_with(2, "ValueError", "the card was declined")]
    {
        assert_eq!(check(&partition, vec![signal(2), error]), (vec![2], false));
    }
}

/// R4.19.
#[test]
fn python_may_retry_in_its_last_turn_or_give_up_before_its_first_retry() {
    let mut partition = TestPartition::upgraded();
    let mail = partition.answer("a", vec![schedule_activity(1)]).ready_activities();
    partition.fail_activity(&mail[0]);
    partition.answer("a", vec![timer(2, partition.now)]);
    partition.fire_timers();

    let end = action(3, complete(OrchestrationStatus::Completed));
    assert_eq!(check(&partition, vec![schedule_activity(1), end]), (vec![1, 3], false));
    assert_eq!(check(&partition, vec![fail_with(2, "RuntimeError", "no mail")]), (vec![2], false));
    let caught = action(2, complete(OrchestrationStatus::Completed));
    assert_eq!(check(&partition, vec![caught]), (vec![2], false));
}

#[test]
fn a_request_counts_however_many_events_have_followed_it() {
    let mut partition = TestPartition::upgraded();
    partition.answer("a", vec![signal(1)]);
    (0..300).for_each(|_| drop(partition.answer("a", Vec::new())));
    partition.raise_event("a", "go");
    assert_eq!(check(&partition, vec![signal(1), fail_with(2, "KeyError", "")]), (vec![2], true));
}

#[test]
fn no_last_turn_repeats_a_request_of_the_history() {
    let mut partition = TestPartition::upgraded();
    partition.answer("a", vec![signal(0), signal(1)]);
    partition.raise_event("a", "go");
    let remaining = |signals: &[i32], end_id, status| {
        let signals = signals.iter().copied().map(signal);
        check(&partition, signals.chain([action(end_id, complete(status))]).collect()).0
    };
    let (continues, completes) =
        (OrchestrationStatus::ContinuedAsNew, OrchestrationStatus::Completed);

    assert_eq!(remaining(&[0], 1, continues), [1]);
    assert_eq!(remaining(&[0, 1, 2], 3, continues), [2, 3]);
    assert_eq!(remaining(&[1, 2], 3, continues), [2, 3]);
    assert_eq!(remaining(&[0, 1, 2], 4, continues), [2, 4]);
    assert_eq!(remaining(&[0, 1, 2], 3, completes), [2, 3]);
}

#[test]
fn a_last_turn_is_held_if_an_action_has_the_id_of_another_step() {
    let mut partition = TestPartition::upgraded();
    partition.answer("a", vec![schedule_activity(1), signal(2)]);
    partition.raise_event("a", "go");
    for status in [OrchestrationStatus::Completed, OrchestrationStatus::ContinuedAsNew] {
        let end = |id| action(id, complete(status));
        assert!(check(&partition, vec![end(2)]).1);
        assert!(check(&partition, vec![schedule_activity(2), end(3)]).1);
        assert_eq!(check(&partition, vec![signal(2), end(3)]), (vec![3], false));
    }
}
