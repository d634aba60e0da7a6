//! A short history becomes one row when its orchestration completes. Readers must not notice this.

use durahub_proto::wire;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;

use super::builders::{action, key, schedule_activity, start_request};
use super::partition::{TestPartition, encoded_history};
use crate::Command;
use crate::command::CompleteTurn;
use crate::read::{self, GetHistoryPart, Query as _};
use crate::state::tables::HISTORY_BY_INSTANCE;

/// Runs the instance "a" with two activities, which need three turns.
fn run(merges_history: bool, status: wire::OrchestrationStatus, result: &str) -> TestPartition {
    let mut partition = TestPartition::default();
    partition.start(wire::CreateInstanceRequest { input: Some("in".into()), ..start_request("a") });
    for id in 0..2 {
        let turn = partition.next_turn("a").unwrap();
        let outcome = partition.complete_turn(&turn.id, vec![schedule_activity(id)]);
        partition.complete_activity(&outcome.ready_activities()[0], result);
    }
    let end = wire::CompleteOrchestrationAction {
        orchestration_status: status.into(),
        result: Some("out".into()),
        ..Default::default()
    };
    let (turn, actions) =
        (partition.next_turn("a").unwrap().id, vec![action(2, Action::CompleteOrchestration(end))]);
    let command = CompleteTurn { turn, actions, merges_history, ..Default::default() };
    assert!(partition.propose(Command::CompleteTurn(command)).is_ok());
    partition
}

/// Returns the index of the first event in each history row.
fn rows(partition: &TestPartition) -> Vec<u32> {
    HISTORY_BY_INSTANCE
        .with(key("a"))
        .keys(&partition.rows)
        .into_iter()
        .map(|(_, _, first)| first)
        .collect()
}

#[test]
fn only_a_short_and_completed_history_is_merged() {
    use wire::OrchestrationStatus::{Completed, Failed};
    assert_eq!(rows(&run(true, Completed, "x")), [0]);
    assert_eq!(rows(&run(false, Completed, "x")), [0, 3, 6]);
    assert_eq!(rows(&run(true, Failed, "x")), [0, 3, 6]);
    assert_eq!(rows(&run(true, Completed, &"x".repeat(2000))), [0, 3, 6]);
}

#[test]
fn merged_history_has_the_same_events_in_every_part() {
    let [plain, merged] =
        [false, true].map(|it| run(it, wire::OrchestrationStatus::Completed, "x"));
    assert_eq!(merged.state("a"), plain.state("a"));
    let events = encoded_history(&plain.rows, &key("a"));
    assert_eq!(encoded_history(&merged.rows, &key("a")), events);

    // A reader can have these positions from the time before the merge.
    let generation = read::head(&merged.rows, &key("a")).unwrap().generation();
    for (from, end) in [(0, 3), (0, 9), (3, 6), (3, 9), (6, 9)] {
        let query = GetHistoryPart { at: key("a"), generation, from, end, bytes: 1 };
        let part = query.run(&merged.rows).part.unwrap();
        assert_eq!((&part.events[..], part.next), (&events[from as usize..end as usize], end));
    }
}

/// A reader can have such a position from a cached part of the history.
#[test]
fn part_can_begin_inside_a_later_row() {
    let partition = run(false, wire::OrchestrationStatus::Completed, "x");
    let generation = read::head(&partition.rows, &key("a")).unwrap().generation();
    let query = GetHistoryPart { at: key("a"), generation, from: 4, end: 9, bytes: 1 };
    let part = query.run(&partition.rows).part.unwrap();
    assert_eq!(part.events, encoded_history(&partition.rows, &key("a"))[4..6]);
}
