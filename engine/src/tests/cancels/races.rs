//! Tests that the server retries no activity in which the code may have lost its interest (S23).

use super::*;

impl TestPartition {
    /// Fails an attempt under a rule. Returns whether a further one follows.
    fn is_retried(&mut self, item: &ActionKey) -> bool {
        self.propose(Command::CompleteActivity(command::CompleteActivity {
            task: task_id(item),
            failure: Some(Default::default()),
            retry_for: Some(i64::MAX),
            ..Default::default()
        }));
        read::task(&self.rows, &item.next_attempt()).is_some()
    }

    /// The next turn of `a` begins two activities. Returns for each whether it is retried.
    fn retried_steps(&mut self) -> Vec<bool> {
        let steps = self.answer("a", vec![schedule_activity(8), schedule_activity(9)]);
        steps.ready_activities().iter().map(|it| self.is_retried(it)).collect()
    }
}

#[test]
fn a_fallback_that_begins_in_the_turn_of_the_timer_is_not_retried() {
    let mut partition = TestPartition::upgraded();
    let turn = partition.answer("a", vec![timer(1, partition.now + SECOND), schedule_activity(2)]);
    partition.fail_activity(&turn.ready_activities()[0]);
    partition.wait(2);
    assert_eq!(partition.retried_steps(), [false, true]);
}

#[test]
fn a_step_between_two_timers_of_one_turn_is_not_retried() {
    let mut partition = TestPartition::upgraded();
    partition.answer("a", vec![timer(1, 0), timer(2, 1)]);
    partition.wait(1);
    assert_eq!(partition.retried_steps(), [false, true]);
}

#[test]
fn all_steps_after_a_sleep_are_retried_despite_a_suspension() {
    let mut partition = TestPartition::upgraded();
    partition.answer("a", vec![timer(1, partition.now + SECOND)]);
    partition.propose(suspend("a", None));
    partition.wait(2);
    partition.propose(resume("a", None));
    assert_eq!(partition.retried_steps(), [true, true]);
}

#[test]
fn a_termination_ends_the_retries_before_its_turn() {
    let mut partition = TestPartition::upgraded();
    let charge = partition.begin_activity("a", 1);
    assert!(partition.is_retried(&charge));
    partition.wait(2);
    partition.propose(terminate("a", None, false));
    assert!(read::task(&partition.rows, &charge.next_attempt()).unwrap().has_ended_retries());
}

#[test]
fn a_repair_does_not_bring_back_the_retries_of_an_activity_that_has_lost_a_race() {
    for has_lost in [false, true] {
        let mut partition = TestPartition::upgraded();
        let due = if has_lost { 0 } else { i64::MAX };
        partition.answer("a", vec![timer(1, due), schedule_activity(2)]);
        partition.wait(1);
        partition.answer("a", end(Failed));
        partition.try_repair(None).unwrap();
        let charge = partition.begin_activity("a", 2);
        assert_eq!(partition.is_retried(&charge), !has_lost);
    }
}
