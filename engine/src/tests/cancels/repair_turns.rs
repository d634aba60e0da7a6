//! Tests of the turn after a repair, in which the code of `a` decides whether its failed step runs (S26).

use super::families::request;
use super::*;
use crate::command::CompleteActivity;
use crate::event;
use crate::read::{TurnBudget, TurnEvents};
use crate::repair::Problem::{EarlierOpenStep, MayHaveEnded};
use crate::repair::Treatment::*;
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
    partition.pass(request(&["a"], false, 1), &[("a", NeedsPerson(MayHaveEnded))]);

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
    partition.pass(request(&["a"], false, 1), &[("a", NeedsPerson(EarlierOpenStep))]);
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
