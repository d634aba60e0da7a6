//! The check of the answer with which a worker fails an orchestration (R4.27).

use durahub_proto::wire::OrchestratorAction;

use super::partition::*;
use crate::repair::check_last_turn;
use crate::tests::builders::schedule_activity;
use crate::tests::partition::TestPartition;

/// Returns the ids of the actions that remain, and whether a task hub with `hold` holds the orchestration.
fn check(partition: &TestPartition, mut actions: Vec<OrchestratorAction>) -> (Vec<i32>, bool) {
    let turn = partition.next_turn("a").unwrap().id;
    let is_held = check_last_turn(&partition.rows, &turn, &mut actions).is_some();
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
