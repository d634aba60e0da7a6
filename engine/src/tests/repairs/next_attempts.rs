//! Steps with a retry policy: their search, their control, and their rewind.

use durahub_proto::wire::ScheduleTaskAction;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;

use super::number;
use super::partition::*;
use crate::Command;
use crate::command::{ControlStep, RepairOptions, StepControl, StepResult};
use crate::read::ListFilter;
use crate::repair::StepEffect;
use crate::tests::builders::*;
use crate::tests::partition::TestPartition;
use crate::tests::partition::encoded_history;
use crate::tests::scripts::show_brief;
use crate::tests::{HUB, SECOND};

/// The first attempt has failed, and the second one waits for a timer.
fn waiting_for_a_retry() -> TestPartition {
    let mut partition = TestPartition::upgraded();
    let first = partition.answer("a", vec![schedule_activity(1)]).ready_activities();
    partition.fail_activity(&first[0]);
    partition.answer("a", vec![timer(2, partition.now + 60 * SECOND)]);
    partition
}

fn is_retrying(partition: &TestPartition, error: &str) -> bool {
    let filter = ListFilter {
        hub: HUB,
        is_retrying: Some(true),
        error_type: Some(error.into()),
        ..Default::default()
    };
    filter.matches(&partition.rows, &key("a"), &partition.record("a"))
}

#[test]
fn a_filter_finds_a_step_until_its_retry_has_succeeded() {
    let mut partition = waiting_for_a_retry();
    assert!(is_retrying(&partition, "Declined") && !is_retrying(&partition, "Other"));
    partition.now += 61 * SECOND;
    partition.fire_timers();
    let second = partition.answer("a", vec![schedule_activity(3)]).ready_activities();
    assert!(is_retrying(&partition, "Declined"));
    partition.complete_activity(&second[0], "paid");
    partition.answer("a", vec![timer(4, partition.now + 60 * SECOND)]);
    assert!(!is_retrying(&partition, "Declined"));
}

fn control(partition: &mut TestPartition, control: StepControl, result: &str) -> bool {
    let (generation, result) = (partition.record("a").generation(), Some(result.into()));
    let command = ControlStep {
        hub: HUB,
        instance: "a".into(),
        generation,
        control: control.into(),
        result,
        ..Default::default()
    };
    partition.propose(Command::ControlStep(command)).is_ok()
}

#[test]
fn the_control_of_a_waiting_step_applies_to_its_next_attempt_and_fires_no_timer() {
    for is_retry in [true, false] {
        let mut partition = waiting_for_a_retry();
        assert!(!control(&mut partition, StepControl::Resend, ""));
        assert!(control(&mut partition, StepControl::Complete, "first"));
        assert!(control(&mut partition, StepControl::Complete, "skipped"));
        assert!(partition.next_turn("a").is_none(), "the timer may be that of a long wait");

        partition.answer("a", Vec::new());
        partition.now += 61 * SECOND;
        partition.fire_timers();
        let retry = Vec::from_iter(is_retry.then(|| schedule_activity(3)));
        assert_eq!(partition.answer("a", retry).ready_activities(), []);
        if is_retry {
            assert_eq!(partition.news(), ["TaskCompleted#-1(3) \"skipped\""]);
        }
        assert_eq!(partition.answer("a", vec![schedule_activity(4)]).ready_activities().len(), 1);
    }
}

#[test]
fn a_rewind_can_give_the_failed_step_a_result() {
    let mut partition = TestPartition::upgraded();
    let mail = partition.answer("a", vec![schedule_activity(1)]).ready_activities();
    partition.fail_activity(&mail[0]);
    partition.answer("a", vec![fail("TaskFailedError")]);

    let (_, mut repair) = partition.preview(None, Some(RepairOptions::default()));
    repair.completes = Some(StepResult { step: 0, result: Some("skipped".into()) });
    assert!(partition.propose(Command::Repair(repair)).is_ok());
    let with_new_input =
        ScheduleTaskAction { name: "A".into(), input: Some("new".into()), ..Default::default() };
    assert_eq!(
        partition
            .answer("a", vec![action(1, Action::ScheduleTask(with_new_input))])
            .ready_activities(),
        []
    );
    assert_eq!(partition.news(), ["TaskCompleted#-1(1) \"skipped\""]);
}

/// R4.75: .NET creates one more timer after the last attempt.
#[test]
fn a_rewind_repeats_a_step_whose_retries_are_used_up() {
    let mut partition = waiting_for_a_retry();
    partition.now += 61 * SECOND;
    partition.fire_timers();
    let second = partition.answer("a", vec![schedule_activity(3)]).ready_activities();
    partition.fail_activity(&second[0]);
    let clock = partition.next_turn("a").unwrap().id.clock.max(partition.now + 1000);
    partition.answer("a", vec![timer(4, clock)]);
    // After this reset, the timer begins in another turn than the failure.
    partition.try_repair(number(3)).unwrap();
    partition.answer("a", vec![timer(4, clock)]);
    partition.fire_timers();
    partition.answer("a", vec![fail("DurableTask.Core.Exceptions.TaskFailedException")]);

    assert_eq!(partition.try_repair(None), Ok(vec![(StepEffect::Repeats, 2)]));
    let history = encoded_history(&partition.rows, &key("a"));
    let timers = history.iter().map(show_brief).filter(|event| event.starts_with("Timer"));
    assert_eq!(timers.collect::<Vec<_>>(), ["TimerCreated#2", "TimerFired#-1(2)"]);
}

/// The replay does not create the last timer of the repeated step again, so it gives lower ids to the later requests.
#[test]
fn a_rewind_closes_the_gap_in_the_ids_that_the_last_timer_leaves() {
    let other = |id| {
        action(
            id,
            Action::ScheduleTask(ScheduleTaskAction { name: "B".into(), ..Default::default() }),
        )
    };
    let mut partition = TestPartition::upgraded();
    let tasks = partition.answer("a", vec![schedule_activity(1), other(2)]).ready_activities();
    partition.fail_activity(&tasks[0]);
    partition.answer("a", vec![timer(3, partition.now + 1000)]);
    partition.fail_activity(&tasks[1]);
    partition.answer("a", vec![timer(4, partition.now + SECOND)]);
    partition.now += 2 * SECOND;
    partition.fire_timers();
    let retry = partition.answer("a", vec![other(5)]).ready_activities();
    partition.complete_activity(&retry[0], "1");
    partition.answer("a", vec![fail("TaskFailedException")]);

    assert_eq!(partition.try_repair(None), Ok(vec![(StepEffect::Repeats, 0)]));
    let history: Vec<_> =
        encoded_history(&partition.rows, &key("a")).iter().map(show_brief).collect();
    for event in
        ["TimerCreated#3", "TimerFired#-1(3)", "TaskScheduled#4 B", "TaskCompleted#-1(4) \"1\""]
    {
        assert!(history.iter().any(|it| it == event), "{event} in {history:?}");
    }
}
