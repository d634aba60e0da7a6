//! Tests of the reset that takes a termination back.

use OrchestrationStatus::{Pending, Suspended};

use super::*;
use crate::command::{CompleteActivity, Purge, PurgeTarget, RepairOptions};
use crate::repair::StepEffect::{Arrives, SentAgain};
use crate::repair::{StepEffect, StepRef};
use crate::state::SkipReason;
use crate::state::tables::TIMERS;
use crate::tests::repairs::partition::error;
use crate::time::timestamp;

impl TestPartition {
    fn reset_to_end(&mut self) -> Result<Vec<(StepEffect, u32)>, SkipReason> {
        let options = RepairOptions { to_end: true, ..Default::default() };
        let result = self.try_repair_with(Some(StepRef::default()), Some(options));
        self.settle();
        result
    }

    /// Terminates `a`, and commits each termination as the leader does without a worker.
    fn terminate_a(&mut self, is_recursive: bool) {
        self.propose(terminate("a", None, is_recursive));
        for instance in ["a", "child"] {
            self.settle();
            if let Some(turn) = read::termination(&self.rows, &key(instance), self.now) {
                assert!(self.propose(turn).is_ok());
            }
        }
        self.settle();
    }
}

#[test]
fn results_stay_events_arrive_in_order_and_only_an_open_activity_runs_again() {
    let mut partition = TestPartition::upgraded();
    let steps = vec![schedule_activity(1), schedule_activity(2), timer(3, 10 * SECOND)];
    let activities = partition.answer("a", steps).ready_activities();
    partition.complete_activity(&activities[0], "paid");
    partition.raise_event("a", "before");
    partition.terminate_a(false);
    let time_left = 10 * SECOND - partition.record("a").completed().unwrap();
    partition.raise_event("a", "in time");
    partition.wait(20);
    partition.raise_event("a", "late");

    let mut effects = partition.reset_to_end().unwrap();
    effects.sort();
    assert_eq!(effects, [(SentAgain, 1), (Arrives, 3), (Arrives, 5), (Arrives, 6)]);
    let news = partition.news();
    assert!(news[0].starts_with("TaskCompleted"), "{news:?}");
    assert_eq!(
        news[1..],
        ["EventRaised#-1 before", "EventRaised#-1 in time", "EventRaised#-1 late"]
    );
    let timers = TIMERS.with(()).rows(&partition.rows);
    let error = timers[0].1.due - partition.now - time_left;
    assert!(error.abs() < SECOND / 1000, "the timer is off by {error} ns");
    partition.check_replay();
}

#[test]
fn an_activity_whose_retries_the_termination_has_ended_runs_again() {
    for is_in_backoff in [true, false] {
        let mut partition = TestPartition::upgraded();
        let fail = |partition: &mut TestPartition, item: &ActionKey| {
            let (task, failure) = (task_id(item), Some(error("Down", "")));
            let result = CompleteActivity {
                task,
                failure,
                retry_for: Some(3600 * SECOND),
                ..Default::default()
            };
            assert!(partition.propose(Command::CompleteActivity(result)).is_ok());
        };
        let charge = partition.begin_activity("a", 1);
        if !is_in_backoff {
            partition.propose(terminate("a", None, false));
        }
        fail(&mut partition, &charge);
        partition.terminate_a(false);

        assert_eq!(partition.reset_to_end(), Ok(vec![(SentAgain, 0)]));
        assert!(partition.news().is_empty());
        let charge = partition.begin_activity("a", 1);
        fail(&mut partition, &charge);
        assert!(partition.next_turn("a").is_none(), "the server retries it");
    }
}

#[test]
fn a_child_continues_with_its_parent_which_never_sees_its_failure() {
    let mut partition = TestPartition::upgraded();
    partition.answer("a", vec![child(1)]);
    let charge = partition.begin_activity("child", 1);
    partition.complete_activity(&charge, "paid");
    partition.answer("child", Vec::new());
    partition.terminate_a(true);
    assert_eq!(partition.record("child").status(), Terminated);

    assert_eq!(partition.reset_to_end(), Ok(Vec::new()));
    partition.answer("child", end(Completed));
    assert_eq!(partition.child_ends(), (0, 1));
    let is_result =
        |it: &wire::HistoryEvent| matches!(it.event_type, Some(EventType::TaskCompleted(_)));
    assert!(partition.history("child").iter().any(is_result));
}

#[test]
fn a_purged_child_does_not_start_from_its_beginning() {
    let mut partition = TestPartition::upgraded();
    partition.answer("a", vec![child(1)]);
    partition.answer("child", Vec::new());
    partition.terminate_a(true);
    let targets = vec![PurgeTarget { instance: "child".into(), generation: 0 }];
    partition.propose(Command::Purge(Purge { hub: HUB, targets, ..Default::default() }));
    assert_eq!(partition.reset_to_end(), Err(SkipReason::ChildPurged));
}

#[test]
fn a_child_that_is_purged_after_the_preview_fails_instead_of_starting_over() {
    let mut partition = TestPartition::upgraded();
    partition.answer("a", vec![child(1)]);
    partition.answer("child", Vec::new());
    partition.terminate_a(true);
    let options = RepairOptions { to_end: true, ..Default::default() };
    let (preview, reset) = partition.preview(Some(StepRef::default()), Some(options));
    assert_eq!(preview.hazards.continued_children, ["child"]);
    assert!(!preview.hazards.may_leave_descendants);

    let targets = vec![PurgeTarget { instance: "child".into(), generation: 0 }];
    partition.propose(Command::Purge(Purge { hub: HUB, targets, ..Default::default() }));
    assert!(partition.propose(Command::Repair(reset)).is_ok());
    partition.settle();
    assert!(read::head(&partition.rows, &key("child")).is_none());
    assert_eq!(partition.child_ends(), (1, 0));
}

#[test]
fn a_suspension_goes_on() {
    for has_run in [true, false] {
        let mut partition = TestPartition::upgraded();
        if has_run {
            partition.answer("a", Vec::new());
        }
        partition.propose(suspend("a", Some("fraud?".into())));
        partition.terminate_a(false);
        partition.reset_to_end().unwrap();
        let state = partition.state("a");
        assert_eq!(
            (state.orchestration_status(), state.suspension_reason),
            (Suspended, Some("fraud?".into()))
        );
        assert!(partition.next_turn("a").is_none());

        partition.propose(resume("a", None));
        partition.answer("a", end(Completed));
        assert_eq!(partition.settled("a").status(), Completed);
    }
}

#[test]
fn a_resumed_instance_is_not_suspended_again() {
    let mut partition = TestPartition::upgraded();
    partition.answer("a", Vec::new());
    partition.propose(suspend("a", None));
    partition.propose(resume("a", None));
    partition.terminate_a(false);
    partition.reset_to_end().unwrap();
    assert_eq!(partition.record("a").status(), OrchestrationStatus::Running);
    let is_suspension =
        |it: &wire::HistoryEvent| matches!(it.event_type, Some(EventType::ExecutionSuspended(_)));
    assert!(!partition.history("a").iter().any(is_suspension), "the SDK would buffer all events");
}

#[test]
fn a_start_time_still_counts() {
    let mut partition = TestPartition::default();
    let scheduled_start_timestamp = Some(timestamp(100 * SECOND));
    partition
        .start(wire::CreateInstanceRequest { scheduled_start_timestamp, ..start_request("a") });
    for _ in 0..2 {
        partition.terminate_a(false);
        partition.reset_to_end().unwrap();
        partition.wait(40);
        assert_eq!(
            (partition.record("a").status(), partition.next_turn("a").is_none()),
            (Pending, true)
        );
    }
    partition.wait(40);
    assert!(matches!(&partition.news()[..], [start] if start.starts_with("ExecutionStarted")));
}

#[test]
fn only_a_termination_without_consequences_is_taken_back() {
    let mut partition = TestPartition::upgraded();
    partition.answer("a", Vec::new());
    assert_eq!(partition.reset_to_end(), Err(SkipReason::NotTerminated));
    partition.cancel("a", 0);
    assert_eq!(partition.reset_to_end(), Err(SkipReason::Cancelled));

    for (undoes, has_step) in [(true, true), (false, true), (true, false), (false, false)] {
        let mut partition = with_handler("n", undoes);
        partition.answer("a", Vec::new());
        partition.terminate_a(false);
        let handler = partition.handler_of("a");
        assert!(partition.reset_to_end().is_err(), "the handler still runs");
        if has_step {
            partition.begin_activity(&handler, 1);
        }
        partition.answer(&handler, end(Failed));
        let refusal = partition.reset_to_end().err();
        assert_eq!(refusal, has_step.then_some(SkipReason::HandlerHasBegun));
    }
}
