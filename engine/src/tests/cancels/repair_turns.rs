//! Tests of the turn after a repair, in which the code of `a` decides whether its failed step runs (S26).

use super::families::request;
use super::*;
use crate::command::CompleteActivity;
use crate::event;
use crate::read::{TurnBudget, TurnEvents};
use crate::repair::Problem::Refused;
use crate::repair::Treatment::*;
use crate::repair::filter_last_turn;
use crate::state::SkipReason;
use crate::state::tables::TASKS;
use crate::tests::repairs::partition::{fail, fail_with};

const FAILURE: &str = "TaskFailed#-1(1) \"declined\"";

fn failed_order(reports_ends: bool) -> TestPartition {
    let mut partition = TestPartition { reports_ends, ..TestPartition::upgraded() };
    let pay = partition.begin_activity("a", 1);
    partition.fail_activity(&pay);
    partition.answer("a", vec![fail("TaskFailedError")]);
    partition
}

impl TestPartition {
    /// Takes a turn, and returns how many activities may run.
    fn begun_by(&mut self, actions: Vec<wire::OrchestratorAction>) -> usize {
        self.answer("a", actions).ready_activities().len()
    }
}

#[test]
fn the_step_runs_only_if_the_code_does_nothing_else() {
    let reactions = [
        (Vec::new(), 1),
        (vec![timer(2, i64::MAX / 2)], 0),
        (vec![call(2)], 0),
        (end(Completed), 0),
    ];
    for (reaction, expected) in reactions {
        let mut partition = failed_order(true);
        partition.raise_event("a", "cancel");
        partition.pass(request(&["a"], false, 1), &[("a", Continues)]);
        assert_eq!(partition.news(), ["EventRaised#-1 cancel"]);
        assert_eq!(partition.begun_by([vec![schedule_activity(1)], reaction].concat()), expected);
        if expected == 0 && !partition.record("a").is_terminal() {
            assert_eq!(partition.news(), [FAILURE]);
        }
        partition.check_replay();
    }
}

#[test]
fn the_step_waits_for_the_events_that_do_not_fit_into_the_first_turn() {
    let mut partition = failed_order(true);
    for name in ["first", "second"] {
        partition.propose(raise_event("a", name, Some("x".repeat(3000).into())));
    }
    partition.pass(request(&["a"], false, 1), &[("a", Continues)]);
    let budget = TurnBudget { bytes: 5000, history_bytes: None };
    let turn = read::turn(&partition.rows, &key("a"), partition.now, budget, TurnEvents::Inbox);
    let first = partition.complete_turn(&turn.unwrap().unwrap().id, vec![schedule_activity(1)]);
    assert_eq!(first.ready_activities(), []);
    assert_eq!(partition.news().len(), 1);
    assert_eq!(partition.begun_by(vec![schedule_activity(1)]), 1);
}

#[test]
fn an_empty_answer_to_an_event_proves_nothing_if_the_worker_hides_its_ends() {
    let mut partition = failed_order(false);
    partition.raise_event("a", "cancel");
    partition
        .pass(request(&["a"], false, 1), &[("a", NeedsPerson(Refused(SkipReason::MayHaveEnded)))]);

    // The order has failed in Python, and .NET takes the turn after its repair.
    let mut partition = failed_order(true);
    partition.raise_event("a", "cancel");
    partition.pass(request(&["a"], false, 1), &[("a", Continues)]);
    partition.reports_ends = false;
    assert_eq!(partition.begun_by(vec![schedule_activity(1)]), 0);
    assert_eq!(partition.news(), [FAILURE]);
}

#[test]
fn an_earlier_activity_without_a_result_needs_a_person() {
    let mut partition = TestPartition { reports_ends: true, ..TestPartition::upgraded() };
    partition.begin_activity("a", 1);
    let refund = partition.begin_activity("a", 2);
    partition.fail_activity(&refund);
    partition.answer("a", vec![fail("TaskFailedError")]);
    partition.pass(
        request(&["a"], false, 1),
        &[("a", NeedsPerson(Refused(SkipReason::EarlierOpenStep)))],
    );
}

#[test]
fn an_error_of_its_own_repeats_no_step_if_the_worker_hides_its_ends() {
    for (message, repeats) in [("card declined", true), ("no answer", false), (" ", false)] {
        let mut partition = TestPartition::upgraded();
        let task = task_id(&partition.begin_activity("a", 1));
        let failure = Some(event::failure("Error", message));
        let result = CompleteActivity { task, failure, ..Default::default() };
        partition.propose(Command::CompleteActivity(result));
        partition.answer("a", vec![fail_with(2, "Error", "sorry, card declined")]);
        partition.pass(request(&["a"], false, 1), &[("a", Continues)]);
        assert_eq!(partition.news().is_empty(), repeats, "{message:?}");
    }
}

#[test]
fn code_that_fails_before_the_repeated_step_needs_a_person() {
    for (request_of_step, treatment) in [
        (vec![schedule_activity(1)], Continues),
        (Vec::new(), NeedsPerson(Refused(SkipReason::InterruptedRepair))),
    ] {
        let mut partition = failed_order(true);
        partition.pass(request(&["a"], false, 1), &[("a", Continues)]);
        partition.answer("a", [request_of_step, vec![fail("KeyError")]].concat());
        partition.pass(request(&["a"], false, 2), &[("a", treatment)]);
    }
}

impl TestPartition {
    /// Takes a turn that the leader has checked and does not hold. Returns how many activities may run.
    fn begun_after_check(&mut self, mut actions: Vec<wire::OrchestratorAction>) -> usize {
        let turn = self.next_turn("a").unwrap().id;
        assert_eq!(filter_last_turn(&self.rows, &turn, &mut actions).unwrap().replay_error, None);
        self.begun_by(actions)
    }
}

#[test]
fn new_code_that_throws_right_after_a_request_begins_no_step() {
    let mut partition = TestPartition { reports_ends: true, ..TestPartition::upgraded() };
    let pay = partition.begin_activity("a", 1);
    partition.complete_activity(&pay, "paid");
    partition.answer("a", vec![fail_with(2, "ValueError", "sold out")]);

    partition.pass(request(&["a"], false, 1), &[("a", Continues)]);
    let (pay, refund) = (schedule_activity(1), schedule_activity(2));
    assert_eq!(
        partition.begun_after_check(vec![pay, refund, fail_with(3, "ValueError", "bug")]),
        0
    );
    partition.pass(request(&["a"], false, 2), &[("a", Continues)]);
}

#[test]
fn code_that_throws_right_after_a_repeated_step_can_be_repaired_again() {
    let mut partition = TestPartition { reports_ends: true, ..TestPartition::upgraded() };
    let steps = partition.answer("a", vec![schedule_activity(1), schedule_activity(2)]);
    let steps = steps.ready_activities();
    partition.complete_activity(&steps[0], "reserved");
    partition.fail_activity(&steps[1]);
    partition.answer("a", vec![fail("TaskFailedError")]);

    partition.pass(request(&["a"], false, 1), &[("a", Continues)]);
    let answer =
        vec![schedule_activity(1), schedule_activity(2), fail_with(3, "ValueError", "bug")];
    assert_eq!(partition.begun_after_check(answer), 0);
    partition.pass(request(&["a"], false, 2), &[("a", Continues)]);
}

impl TestPartition {
    fn raise_large_events(&mut self, count: usize) {
        for _ in 0..count {
            assert!(
                self.propose(raise_event("a", "order", Some("x".repeat(100_000).into()))).is_ok()
            );
        }
    }
}

#[test]
fn no_event_waits_in_a_backlog_while_the_repeated_step_runs() {
    let mut partition = failed_order(true);
    partition.raise_large_events(25);
    partition.pass(request(&["a"], false, 1), &[("a", Continues)]);
    assert_eq!(partition.next_turn("a").unwrap().new_events[1..].len(), 25);

    let mut partition = failed_order(true);
    partition.raise_large_events(35);
    partition
        .pass(request(&["a"], false, 1), &[("a", NeedsPerson(Refused(SkipReason::TooManyEvents)))]);
}

impl TestPartition {
    /// Lets an activity fail under a rule, fires the timers of the next ten seconds, and answers them with nothing. Returns whether
    /// the activity gets a further attempt.
    fn is_retried_after_timer(&mut self, item: &ActionKey) -> bool {
        let (task, failure) = (task_id(item), Some(event::failure("Down", "")));
        let result =
            CompleteActivity { task, failure, retry_for: Some(i64::MAX), ..Default::default() };
        self.propose(Command::CompleteActivity(result));
        self.wait(10);
        while self.next_turn("a").is_some() {
            self.answer("a", Vec::new());
        }
        let open = TASKS.with(()).rows(&self.rows);
        open.iter().any(|(item, task)| {
            !task.retry.as_ref().unwrap().is_held
                && !read::is_attempt_unwanted(&self.rows, item, task)
        })
    }
}

#[test]
fn a_timer_behind_a_backlog_defers_no_attempt() {
    let mut partition = TestPartition { reports_ends: true, ..TestPartition::upgraded() };
    partition.answer("a", vec![timer(1, partition.now + 9 * SECOND)]);
    let pay = partition.begin_activity("a", 2);
    partition.raise_large_events(60);
    assert!(partition.is_retried_after_timer(&pay));
}

#[test]
fn after_a_repair_a_timer_ends_only_the_retries_of_the_step_beside_it() {
    for is_later_step in [false, true] {
        let mut partition = TestPartition { reports_ends: true, ..TestPartition::upgraded() };
        let race = vec![timer(1, partition.now + 9 * SECOND), schedule_activity(2)];
        let reserve = partition.answer("a", race).ready_activities().remove(0);
        partition.fail_activity(&reserve);
        partition.answer("a", vec![fail("TaskFailedError")]);
        partition.pass(request(&["a"], false, 1), &[("a", Continues)]);
        let mut step = partition.begin_activity("a", 2);
        if is_later_step {
            partition.complete_activity(&step, "");
            step = partition.begin_activity("a", 3);
        }
        assert_eq!(partition.is_retried_after_timer(&step), is_later_step);
    }
}

#[test]
fn a_handler_learns_of_a_repair_that_has_had_no_turn() {
    let mut partition = with_handler("n", true);
    partition.fail_early("a");
    partition.pass(request(&["a"], false, 1), &[("a", Continues)]);
    partition.cancel("a", 60);
    assert_eq!(partition.handler_input("a")["wasRepaired"], true);
}
