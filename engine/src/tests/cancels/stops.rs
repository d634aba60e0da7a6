//! Tests of the gate (S27, S28). Each case also runs with the command set of the last release, whose logs keep their results.

use super::families::request;
use super::*;
use crate::command::{
    BASELINE_COMMAND_SET, COMMAND_SET, CompleteActivity, Repair, RepairOptions, Revision,
};
use crate::repair::{FamilyRequest, Problem, StepRef, Treatment};
use crate::tests::repairs::partition::{child, fail};
use crate::tests::requests::raised_names;

/// Returns the results of a case for the last release and for this one. `a` waits for its child `c`, which has a compensation.
fn in_both_sets<T>(case: impl Fn(&mut TestPartition) -> T) -> [T; 2] {
    [BASELINE_COMMAND_SET, COMMAND_SET].map(|command_set| {
        let mut partition = TestPartition { command_set, ..TestPartition::with_children(&["c"]) };
        let result = case(&mut partition);
        partition.check_replay();
        result
    })
}

impl TestPartition {
    /// Lets `a` start `c` again. Returns whether a new run of `c` has begun.
    fn retries_child(&mut self, id: i32) -> bool {
        self.answer("a", vec![child(id, "c")]);
        !self.settled("c").is_terminal()
    }

    /// Without a step, the reset takes a termination back.
    fn is_reset(&mut self, instance: &str, step: Option<StepRef>) -> bool {
        let reset = Repair {
            hub: HUB,
            instance: instance.into(),
            options: Some(RepairOptions { to_end: step.is_none(), ..Default::default() }),
            step: Some(step.unwrap_or_default()),
            revision: Revision::of(&self.settled(instance)),
            ..Default::default()
        };
        let is_done = self.propose(Command::Repair(reset)).is_ok();
        self.settle();
        is_done
    }

    fn terminate_recursively(&mut self, instance: &str) {
        self.propose(terminate(instance, None, true));
        if !self.settled(instance).is_terminal() {
            self.answer(instance, end(Terminated));
        }
        self.settle();
    }

    /// Makes one pass of a repair of `a`.
    fn repair_pass(&mut self, starts_over: bool) -> Vec<Treatment> {
        let request =
            FamilyRequest { command_set: self.command_set, ..request(&["a"], starts_over, 1) };
        let plan = self.plan_pass(request);
        let treatments = plan.decisions.iter().map(|it| it.treatment).collect();
        self.execute(plan);
        treatments
    }
}

#[test]
fn no_retry_and_no_rewind_continues_a_child_that_was_cancelled_after_its_failure() {
    let is_retried = in_both_sets(|partition| {
        partition.fail_and_refund("c");
        partition.cancel("c", 0);
        partition.retries_child(2)
    });
    assert_eq!(is_retried, [true, false]);
    let is_rewound = in_both_sets(|partition| {
        partition.fail_early("c");
        partition.cancel("c", 0);
        partition.try_rewind("c")
    });
    assert_eq!(is_rewound, [true, false]);
}

#[test]
fn a_stop_during_a_compensation_forbids_the_retry_under_a_new_id() {
    let is_final = in_both_sets(|partition| {
        let handler = partition.leave_due("c", true, Failed);
        partition.cancel("c", 0);
        let restart = command::Restart { hub: HUB, instance: handler.clone(), is_retry: false };
        partition.propose(Command::Restart(restart));
        partition.settle();
        partition.answer(&handler, end(Completed));
        partition.settle();
        partition.last_failure_of_child("a").unwrap().is_non_retriable
    });
    assert_eq!(is_final, [false, true]);
}

#[test]
fn a_stop_outlasts_the_rewind_of_the_parent_but_neither_its_reset_nor_its_next_round() {
    for (way, is_new_run) in [("rewind", false), ("reset", true), ("rewind and next round", true)] {
        let mut partition = TestPartition::with_children(&["c"]);
        partition.fail_and_refund("c");
        partition.cancel("c", 0);
        partition.answer("a", vec![schedule_activity(2)]);
        partition.answer("a", vec![fail("KeyError")]);
        match way {
            "reset" => partition.reset_to_first_step("a"),
            _ => assert!(partition.try_rewind("a")),
        }
        if way == "rewind and next round" {
            partition.answer("a", end(ContinuedAsNew));
        }
        assert_eq!(partition.retries_child(3), is_new_run, "{way}");
    }
}

#[test]
fn a_retry_gets_the_events_that_nobody_has_seen() {
    let events = in_both_sets(|partition| {
        partition.fail_and_refund("c");
        partition.raise_event("c", "withdrawn");
        assert!(partition.retries_child(2));
        raised_names(&partition.next_turn("c").unwrap().new_events)
    });
    assert_eq!(events, [vec![], vec!["withdrawn"]]);
}

#[test]
fn a_reset_lets_a_cancelled_parent_wait_for_the_compensation_again() {
    let failures = in_both_sets(|partition| {
        partition.leave_due("c", true, Failed);
        partition.cancel("a", 0);
        assert!(
            partition.is_reset("a", Some(StepRef { number: None, name: "Termination".into() }))
        );
        partition.child_ends().0
    });
    assert_eq!(failures, [1, 0]);
}

#[test]
fn a_reset_to_the_end_removes_only_the_stop_that_the_termination_has_caused() {
    for (has_own_stop, expected) in [(false, [true, false]), (true, [true, true])] {
        let is_stopped = in_both_sets(|partition| {
            partition.fail_and_refund("c");
            partition.answer("a", Vec::new());
            partition.terminate_recursively("a");
            if has_own_stop {
                partition.terminate_recursively("c");
            }
            assert!(partition.is_reset("a", None));
            partition.record("c").late_stop().is_some()
        });
        assert_eq!(is_stopped, expected);
    }
}

#[test]
fn a_failed_parent_forgets_its_termination_and_its_child_continues() {
    let statuses = in_both_sets(|partition| {
        partition.change_rules(|rules| rules.on_failure.clear());
        partition.begin_activity("c", 1);
        partition.answer("a", vec![fail("KeyError")]);
        partition.terminate_recursively("a");
        partition.answer("c", end(Terminated));
        (
            partition.is_reset("a", None),
            partition.record("a").status(),
            partition.record("c").status(),
        )
    });
    assert_eq!(statuses, [(false, Failed, Terminated), (true, Failed, Running)]);
}

#[test]
fn a_waiting_parent_gets_no_failure_of_a_child_that_starts_over() {
    for (starts_over, expected) in
        [(true, [(1, true), (0, false)]), (false, [(1, true), (1, true)])]
    {
        let ends = in_both_sets(|partition| {
            let handler = partition.leave_due("c", true, Failed);
            assert_eq!(partition.repair_pass(starts_over), [Treatment::HandlerRunsAgain]);
            partition.answer(&handler, end(Completed));
            let has_ended = partition.settled("c").is_terminal();
            (partition.child_ends().0, has_ended)
        });
        assert_eq!(ends, expected);
    }
}

#[test]
fn a_handler_repeats_a_completed_refund_only_on_request() {
    let needs_person = Treatment::NeedsPerson(Problem::HandlerHasCompletedStep);
    for (starts_over, expected) in [(false, needs_person), (true, Treatment::HandlerRunsAgain)] {
        let treatments = in_both_sets(|partition| {
            partition.answer("c", vec![fail("Declined")]);
            let handler = partition.handler_of("c");
            let first = partition.begin_activity(&handler, 1);
            partition.fail_activity(&first);
            let refund = wire::ScheduleTaskAction { name: "Refund".into(), ..Default::default() };
            let second = partition.answer(&handler, vec![action(2, Action::ScheduleTask(refund))]);
            partition.complete_activity(&second.ready_activities()[0], "");
            partition.answer(&handler, end(Failed));
            partition.settle();
            partition.repair_pass(starts_over)
        });
        assert_eq!(treatments, [[Treatment::HandlerRunsAgain], [expected]]);
    }
}

#[test]
fn the_result_of_an_activity_counts_once_after_the_failure() {
    let mut partition = TestPartition::upgraded();
    let charge = partition.begin_activity("a", 1);
    partition.answer("a", vec![fail("KeyError")]);
    for _ in 0..2 {
        let result =
            CompleteActivity { task: task_id(&charge), task_id: Some(1), ..Default::default() };
        assert!(partition.propose(Command::CompleteActivity(result)).is_ok());
    }
    assert!(partition.try_rewind("a"));
    let events = partition.next_turn("a").unwrap().new_events;
    let results = events.iter().filter(|it| matches!(event_type(it), EventType::TaskCompleted(_)));
    assert_eq!(results.count(), 1);
}
