//! Simulates leaders that fail between a speculative turn and the commit of its event (S15).
//!
//! Each run of an activity has another result, and each turn passes the last result to the next activity. So the history
//! shows whether a committed turn has seen a result that was lost.

use bytes::Bytes;
use durahub_proto::wire;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;

use super::builders::{
    action, event_type, key, raise_event, resume, schedule_activity, start_request, suspend,
    task_id,
};
use super::partition::{TestPartition, encoded_history};
use super::seeds::{Counts, Random, run_cases};
use crate::command::CompleteActivity;
use crate::read::{self, ExpectedEvent, Turn, TurnBudget, TurnEvents};
use crate::{ActionKey, Command};

const STEPS: i32 = 5;

/// Starts the instance "a" with some activities.
fn start(activities: i32) -> (TestPartition, ActionKey) {
    let mut partition = TestPartition::default();
    partition.start(start_request("a"));
    let turn = partition.next_turn("a").unwrap();
    let outcome =
        partition.complete_turn(&turn.id, (0..activities).map(schedule_activity).collect());
    (partition, outcome.ready_activities().remove(0))
}

/// Runs an activity. Returns its result and the speculative turn.
fn run_activity(
    partition: &TestPartition,
    activity: &ActionKey,
    result: u64,
) -> (Command, Option<Turn>) {
    let result = Some(result.to_string().into());
    let mut command = CompleteActivity { task: task_id(activity), result, ..Default::default() };
    let turn = ExpectedEvent::of(&partition.rows, &command, partition.now).and_then(|expected| {
        command.time = Some(expected.time);
        let budget = TurnBudget { bytes: 1 << 20, history_bytes: None };
        read::turn(
            &partition.rows,
            &key("a"),
            partition.now,
            budget,
            TurnEvents::Expected(&expected),
        )?
        .ok()
    });
    (Command::CompleteActivity(command), turn)
}

/// Completes a turn. If the engine accepts it, returns the activities that the turn has scheduled.
fn complete(partition: &mut TestPartition, turn: &Turn) -> Option<Vec<ActionKey>> {
    let next = |event: &Bytes| {
        let EventType::TaskCompleted(done) = event_type(event) else { return None };
        let activity = wire::ScheduleTaskAction { input: done.result, ..Default::default() };
        Some(action(done.task_scheduled_id + 1, Action::ScheduleTask(activity)))
    };
    let outcome =
        partition.complete_turn(&turn.id, turn.new_events.iter().filter_map(next).collect());
    assert_eq!(outcome.is_ok(), outcome.has_changes());
    outcome.is_ok().then(|| {
        let seen = [&turn.history[..], &turn.new_events].concat();
        assert!(
            encoded_history(&partition.rows, &key("a")).starts_with(&seen),
            "the worker saw other events"
        );
        outcome.ready_activities()
    })
}

fn case(seed: u64) -> Counts {
    let (mut random, mut counts) = (Random(seed), Counts::default());
    let (mut partition, mut activity) = start(1);
    for _ in 0..STEPS {
        // The first leader fails before the commit. The clock of the next leader may show the same time.
        let lost = run_activity(&partition, &activity, random.next()).1.unwrap();
        assert!(complete(&mut partition, &lost).is_none());
        partition.now += random.below(3) as i64 - 1;
        let (result, turn) = run_activity(&partition, &activity, random.next());
        let mut commands = vec![result];
        for other in [raise_event("a", "E", None), suspend("a", None)] {
            if random.one_in(3) {
                commands.insert(random.index(commands.len() + 1), other);
            }
        }
        let is_first = matches!(commands[0], Command::CompleteActivity(_));
        for command in commands {
            partition.now += 5;
            assert!(partition.propose(command).is_ok());
            assert!(complete(&mut partition, &lost).is_none());
        }
        let scheduled = complete(&mut partition, turn.as_ref().unwrap());
        assert_eq!(scheduled.is_some(), is_first);
        assert!(complete(&mut partition, &turn.unwrap()).is_none(), "a turn was accepted twice");
        counts.add(if is_first { "accepted" } else { "overtaken" }, 1);

        let mut scheduled = scheduled.unwrap_or_default();
        partition.propose(resume("a", None));
        while let Some(turn) = partition.next_turn("a") {
            scheduled.extend(complete(&mut partition, &turn).unwrap());
        }
        [activity] = scheduled.try_into().unwrap();
    }
    let mut last_result = None;
    for event in encoded_history(&partition.rows, &key("a")) {
        match event_type(&event) {
            EventType::TaskCompleted(done) => last_result = done.result,
            EventType::TaskScheduled(next) => assert_eq!(next.input, last_result.take()),
            _ => {}
        }
    }
    partition.check_replay();
    counts
}

#[test]
fn turn_commits_only_behind_its_event() {
    run_cases(1000, &[("accepted", 1000), ("overtaken", 1000)], case);
}

#[test]
fn parallel_activities_have_no_speculative_turn() {
    let (partition, activity) = start(2);
    assert!(run_activity(&partition, &activity, 1).1.is_none());
}

#[test]
fn a_failure_gets_no_speculative_turn() {
    let (partition, activity) = start(1);
    let failure = Some(wire::TaskFailureDetails::default());
    let command = CompleteActivity { task: task_id(&activity), failure, ..Default::default() };
    assert!(ExpectedEvent::of(&partition.rows, &command, partition.now).is_none());
}
