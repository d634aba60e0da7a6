//! Tests of the histories that continue-as-new keeps.

use OrchestrationStatus::{Completed, ContinuedAsNew};

use super::index_checks::{check_index, stored_histories};
use super::scripts::show_brief;
use super::*;
use crate::command::{CompleteTurn, IndexTerms, Purge, PurgeTarget, Restart, Sweep};

fn continuation(input: &str) -> wire::OrchestratorAction {
    action(9, Action::CompleteOrchestration(completion(ContinuedAsNew, Some(input))))
}

impl TestPartition {
    /// Runs one generation with one activity, whose result has `result_bytes` bytes.
    fn run_month(&mut self, next_input: &str, result_bytes: usize) {
        let charge = self.answer("a", vec![schedule_activity(1)]).ready_activities().remove(0);
        self.complete_activity(&charge, &"x".repeat(result_bytes));
        self.answer("a", vec![continuation(next_input)]);
    }

    /// Returns the next input of each kept generation. No other history of an earlier generation may be stored.
    fn kept_months(&mut self) -> Vec<String> {
        while read::sweep_due(&self.rows) {
            self.propose(Command::Sweep(Sweep {}));
        }
        check_index(&self.rows);
        let record = read::head(&self.rows, &key("a")).unwrap_or_default();
        let last_event = |it: &crate::state::EarlierExecution| {
            read::events(&self.rows, &key("a"), it.generation, it.history_events).pop().unwrap()
        };
        let next_input = |event| match event_type(&event) {
            EventType::ExecutionCompleted(end) => String::from(end.result.unwrap()),
            other => panic!("a kept history ends with {other:?}"),
        };
        record.earlier().kept_generations().iter().map(last_event).map(next_input).collect()
    }
}

/// The first generation has the older layout of histories, and all later ones have the newer one.
fn with_three_kept() -> TestPartition {
    let mut partition = TestPartition { kept_generations: Some(3), ..TestPartition::upgraded() };
    partition.propose(Command::IndexTerms(IndexTerms::default()));
    partition
}

#[test]
fn the_newest_histories_stay_with_their_last_turns_and_need_no_sweeper() {
    let mut partition = with_three_kept();
    let mut rows = Vec::new();
    for month in 1..=6 {
        partition.run_month(&month.to_string(), 1);
        assert!(!read::sweep_due(&partition.rows));
        rows.push(partition.rows.len());
    }
    assert_eq!(partition.kept_months(), ["4", "5", "6"]);
    assert_eq!(rows[3], rows[5]);

    let newest = partition.record("a").earlier().kept_generations().last().cloned().unwrap();
    let events = read::events(&partition.rows, &key("a"), newest.generation, 0);
    assert!(events.iter().map(show_brief).any(|it| it.starts_with("TaskCompleted")));
    partition.check_replay();
}

#[test]
fn the_sweeper_deletes_a_large_history_and_leaves_the_kept_ones() {
    let mut partition = with_three_kept();
    for month in 1..=5 {
        partition.run_month(&month.to_string(), 1_100_000);
    }
    assert!(read::sweep_due(&partition.rows));
    assert_eq!(partition.kept_months(), ["3", "4", "5"]);
    assert_eq!(stored_histories(&partition.rows).len(), 3);
}

#[test]
fn a_lower_number_counts_at_the_next_continuation_and_an_unknown_one_deletes_no_kept_history() {
    let mut partition = with_three_kept();
    for (month, number, expected) in [
        ("1", Some(3), &["1"][..]),
        ("2", Some(3), &["1", "2"]),
        ("3", None, &["1", "2"]),
        ("4", Some(1), &["4"]),
        ("5", Some(0), &[]),
    ] {
        partition.kept_generations = number;
        partition.run_month(month, 1);
        assert_eq!(partition.kept_months(), expected);
    }
}

#[test]
fn kept_histories_outlast_a_reset_and_go_with_their_instance() {
    let targets = vec![PurgeTarget { instance: "a".into(), generation: 0 }];
    let purge = Command::Purge(Purge { hub: HUB, targets, ..Default::default() });
    let restart = Command::Restart(Restart { hub: HUB, instance: "a".into(), is_retry: false });
    for (end, bytes) in
        [(purge.clone(), 1), (purge, 600_000), (restart, 1), (start(start_request("a")), 1)]
    {
        for is_reset in [false, true] {
            let mut partition = with_three_kept();
            partition.run_month("1", bytes);
            partition.run_month("2", bytes);
            if is_reset {
                partition.answer("a", vec![schedule_activity(1)]);
                partition.reset_to_first_step("a");
            }
            partition.answer("a", vec![action(9, complete(Completed))]);
            assert_eq!(partition.kept_months(), ["1", "2"]);

            assert!(partition.propose(end.clone()).is_ok());
            assert!(partition.kept_months().is_empty());
            assert!(stored_histories(&partition.rows).is_empty());
        }
    }
}

#[test]
fn an_unawaited_activity_outlives_the_history_of_its_generation() {
    let mut partition = with_three_kept();
    let mut activities = Vec::new();
    for month in 0..6 {
        let mail = (month == 0).then(|| schedule_activity(1));
        let turn = CompleteTurn {
            turn: partition.next_turn("a").unwrap().id,
            actions: mail.into_iter().chain([continuation("")]).collect(),
            keeps_activities: true,
            kept_generations: Some(3),
            ..Default::default()
        };
        activities.extend(partition.propose(Command::CompleteTurn(turn)).ready_activities());
    }
    assert_eq!(partition.kept_months().len(), 3);
    assert!(read::task(&partition.rows, &activities[0]).is_some());
}
