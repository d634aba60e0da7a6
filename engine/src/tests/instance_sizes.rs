//! Tests of the instance limits. If an instance reaches a limit, the instance fails or the engine rejects the command.
//! The error text names the limit.

use super::*;
use crate::Rejection;

/// Creates a partition with the instance `a`.
fn started(limits: InstanceSizes) -> TestPartition {
    let mut partition = TestPartition { limits, ..TestPartition::default() };
    assert!(partition.start(start_request("a")).is_ok());
    partition
}

/// Commits the next turn of instance `a`.
fn run_turn(partition: &mut TestPartition, actions: Vec<wire::OrchestratorAction>) -> Outcome {
    let turn = partition.next_turn("a").expect("the instance has a turn").id;
    let outcome = partition.complete_turn(&turn, actions);
    assert!(outcome.is_ok(), "a worker gets no error for an instance that is too large");
    outcome
}

/// Runs a turn of instance `a` with the given actions. Returns the error text if the instance has failed.
fn failure_of(
    partition: &mut TestPartition,
    actions: Vec<wire::OrchestratorAction>,
) -> Option<String> {
    let outcome = run_turn(partition, actions);
    let failure = partition.state("a").failure_details?;
    assert!(failure.is_non_retriable, "R4.11");
    assert_eq!(outcome.ready_activities(), [], "no action of the turn is executed");
    Some(failure.error_message)
}

fn continue_as_new() -> wire::CompleteOrchestrationAction {
    completion(OrchestrationStatus::ContinuedAsNew, None)
}

#[test]
fn too_many_events_in_a_history_fail_the_instance() {
    let mut partition = started(InstanceSizes { history_events: 5, ..InstanceSizes::DEFAULT });
    let activities = (1..=3).map(schedule_activity).collect();
    assert_eq!(failure_of(&mut partition, activities), None, "five events are allowed");
    assert!(partition.raise_event("a", "E").is_ok());
    let failure = failure_of(&mut partition, vec![]).expect("the turn adds two events");
    assert!(failure.contains("7 events, the limit is 5 (limits.max_history_events)"), "{failure}");
    assert!(partition.start(start_request("a")).is_ok(), "the instance can start again");
}

#[test]
fn a_turn_that_ends_or_continues_as_new_never_exceeds_a_limit() {
    let tight =
        InstanceSizes { history_events: 1, history_bytes: 1, pending: 1, ..InstanceSizes::DEFAULT };
    let mut partition = started(tight);
    let next = action(3, Action::CompleteOrchestration(continue_as_new()));
    run_turn(&mut partition, vec![schedule_activity(1), schedule_activity(2), next]);
    let status = partition.state("a").orchestration_status();
    assert_eq!(status, OrchestrationStatus::Running);
    let end = completion(OrchestrationStatus::Completed, Some("done"));
    run_turn(&mut partition, vec![action(1, Action::CompleteOrchestration(end))]);
    let status = partition.state("a").orchestration_status();
    assert_eq!(status, OrchestrationStatus::Completed);
}

#[test]
fn too_many_bytes_in_a_history_fail_the_instance() {
    let advice_in_set = |command_set| {
        let limits = InstanceSizes { history_bytes: 1_000, ..InstanceSizes::DEFAULT };
        let mut partition = TestPartition { command_set, ..started(limits) };
        let large = wire::ScheduleTaskAction {
            name: "A".into(),
            input: Some("x".repeat(2_000).into()),
            ..Default::default()
        };
        let failure = failure_of(&mut partition, vec![action(1, Action::ScheduleTask(large))]);
        failure.unwrap().split_once("(limits.max_history_bytes); ").unwrap().1.to_owned()
    };
    assert_eq!(
        advice_in_set(13),
        "begin anew with continue-as-new, or spread the work over child orchestrations"
    );
    let advice = advice_in_set(14);
    assert!(advice.contains("adds 2009 bytes of inputs") && advice.contains("raise"), "{advice}");
}

#[test]
fn too_many_open_activities_fail_the_instance_and_completed_ones_do_not_count() {
    let mut partition = started(InstanceSizes { pending: 2, ..InstanceSizes::DEFAULT });
    let outcome = run_turn(&mut partition, vec![schedule_activity(1), schedule_activity(2)]);
    let items = outcome.ready_activities();
    assert!(partition.complete_activity(&items[0], "r").is_ok());
    assert_eq!(failure_of(&mut partition, vec![schedule_activity(3)]), None, "two are open");
    assert!(partition.complete_activity(&items[1], "r").is_ok());
    let failure = failure_of(&mut partition, vec![schedule_activity(4), schedule_activity(5)]);
    let failure = failure.expect("three are open");
    assert!(failure.contains("waits for 3") && failure.contains("limit is 2"), "{failure}");
}

#[test]
fn an_event_is_refused_while_too_many_events_wait_for_the_instance() {
    let mut partition = started(InstanceSizes { waiting_events: 2, ..InstanceSizes::DEFAULT });
    assert!(partition.raise_event("a", "1").is_ok() && partition.raise_event("a", "2").is_ok());
    let refused = partition.raise_event("a", "3");
    assert_eq!(refused.result, Err(Rejection::InboxFull { instance: "a".into(), limit: 2 }));
    assert!(!refused.has_changes());
    assert!(partition.start(start_request("b")).is_ok());
    assert!(partition.raise_event("b", "1").is_ok(), "the limit counts for each instance");
    run_turn(&mut partition, Vec::new());
    assert!(partition.raise_event("a", "3").is_ok());

    // The limit also counts events that continue-as-new carries into the next generation.
    let turn = partition.next_turn("a").expect("the instance has a turn");
    let mut next = continue_as_new();
    next.carryover_events = vec![turn.new_events[1].clone()];
    assert!(partition.raise_event("a", "4").is_ok());
    let next = vec![action(1, Action::CompleteOrchestration(next))];
    assert!(partition.complete_turn(&turn.id, next).is_ok());
    assert!(!partition.raise_event("a", "5").is_ok(), "event 3 is carried, event 4 waits");
}

/// S13: The limits in the command apply, not the configuration of a replica.
#[test]
fn the_limits_are_part_of_the_command() {
    let mut partition = started(InstanceSizes { waiting_events: 1, ..InstanceSizes::DEFAULT });
    assert!(partition.raise_event("a", "1").is_ok());
    assert!(!partition.raise_event("a", "2").is_ok());
    partition.limits = InstanceSizes { waiting_events: 0, ..InstanceSizes::DEFAULT };
    assert!(partition.raise_event("a", "2").is_ok(), "0 means no limit");
    partition.check_replay();
}

/// R4.62: An instance may continue as new any number of times. Old generations leave no rows.
#[test]
fn the_number_of_generations_has_no_limit() {
    let mut partition = started(InstanceSizes::DEFAULT);
    let rows = partition.rows.len();
    for round in 0..2_000 {
        let next = completion(OrchestrationStatus::ContinuedAsNew, Some(&round.to_string()));
        run_turn(&mut partition, vec![action(1, Action::CompleteOrchestration(next))]);
    }
    assert_eq!(partition.state("a").input, Some("1999".into()));
    assert_eq!(partition.rows.len(), rows);
}
