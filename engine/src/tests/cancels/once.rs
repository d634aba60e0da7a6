//! Tests of the rule `once` (S25).

use durahub_proto::wire::history_event::EventType;

use super::compensation::replacement;
use super::*;
use crate::command::SendEvent;
use crate::tests::repairs::partition::child;

const ONCE: &str = "SubOrchestrationRunsOnlyOnce";

fn with_once(mut partition: TestPartition, pattern: &str) -> TestPartition {
    partition.change_rules(|rules| rules.once = [(pattern.into(), true)].into());
    partition
}

impl TestPartition {
    /// Returns the last failure of a child that waits for the next turn of its parent.
    pub(super) fn last_failure_of_child(&self, parent: &str) -> Option<wire::TaskFailureDetails> {
        let events = self.next_turn(parent)?.new_events;
        events.iter().rev().find_map(|it| match event_type(it) {
            EventType::SubOrchestrationInstanceFailed(it) => it.failure_details,
            _ => None,
        })
    }

    fn event_with_start(&mut self) -> bool {
        let request =
            wire::RaiseEventRequest { instance_id: "a".into(), name: "add".into(), input: None };
        let start = Some(Box::new(replacement()));
        self.propose(Command::SendEvent(SendEvent {
            hub: HUB,
            request,
            start,
            ..Default::default()
        }))
        .is_ok()
    }
}

#[test]
fn no_start_replaces_an_instance_until_its_purge() {
    for status in [Running, Completed, Failed, Terminated] {
        let mut partition = with_once(TestPartition::upgraded(), "*");
        partition.answer("a", if status == Running { Vec::new() } else { end(status) });
        let generation = partition.record("a").generation();
        for request in [start_request("a"), replacement()] {
            assert_eq!(
                partition.start(request).result,
                Err(Rejection::RunsOnce { instance: "a".into() })
            );
        }
        assert!(!partition.try_restart("a"));
        assert_eq!(partition.event_with_start(), status == Running);
        assert_eq!(partition.record("a").generation(), generation);
        if status != Running {
            assert!(partition.try_purge("a", false) && partition.start(start_request("a")).is_ok());
        }
    }
}

#[test]
fn a_name_can_be_exempt_from_a_pattern() {
    let mut partition = with_once(TestPartition::upgraded(), "*");
    partition.change_rules(|rules| rules.once.extend([("n".into(), false)]));
    partition.answer("a", end(Completed));
    assert!(partition.start(start_request("a")).is_ok());
}

#[test]
fn only_its_exact_name_gives_the_rule_to_the_child_of_an_http_call() {
    let call = || {
        let child = wire::CreateSubOrchestrationAction {
            instance_id: "a:1".into(),
            name: "BuiltIn__HttpPollOrchestrator".into(),
            ..Default::default()
        };
        vec![action(1, Action::CreateSubOrchestration(child))]
    };
    let second_round_is_refused = |pattern, command_set| {
        let partition = TestPartition { command_set, ..TestPartition::upgraded() };
        let mut partition = with_once(partition, pattern);
        partition.answer("a", call());
        partition.answer("a:1", end(Completed));
        partition.answer("a", end(ContinuedAsNew));
        partition.answer("a", call());
        partition.last_failure_of_child("a").is_some()
    };
    assert!(!second_round_is_refused("*", 14));
    assert!(!second_round_is_refused("builtin*", 14));
    assert!(second_round_is_refused("builtin__httppollorchestrator", 14));
    assert!(second_round_is_refused("*", 13), "older replicas refuse it");
}

#[test]
fn a_starting_event_that_the_last_turn_has_missed_begins_no_next_run() {
    let mut partition = with_once(TestPartition::upgraded(), "n");
    let turn = partition.next_turn("a").unwrap();
    assert!(partition.event_with_start());
    partition.complete_turn(&turn.id, end(Completed));
    let record = partition.record("a");
    assert_eq!((record.status(), record.kept().count()), (Completed, 1));
}

#[test]
fn only_the_retry_of_its_own_parent_replaces_a_child_and_only_after_a_failure() {
    let mut partition = with_once(TestPartition::upgraded(), "c");
    partition.answer("a", vec![child(1, "c")]);
    partition.answer("c", end(Failed));
    partition.start(start_request("b"));
    partition.answer("b", vec![child(1, "c")]);
    let refusal = partition.last_failure_of_child("b").unwrap();
    assert_eq!((&*refusal.error_type, refusal.is_non_retriable), (ONCE, true));

    partition.answer("a", vec![child(2, "c")]);
    assert_eq!(partition.last_failure_of_child("a"), None);
    partition.answer("c", end(Completed));
    partition.answer("a", vec![child(3, "c")]);
    assert_eq!(partition.last_failure_of_child("a").unwrap().error_type, ONCE);
}

#[test]
fn a_parent_is_another_one_after_continue_as_new() {
    let mut partition = with_once(TestPartition::upgraded(), "c");
    partition.answer("a", vec![child(1, "c")]);
    partition.answer("c", end(Failed));
    partition.answer("a", end(ContinuedAsNew));
    partition.answer("a", vec![child(1, "c")]);
    assert!(
        partition.last_failure_of_child("a").unwrap().error_message.contains("continue-as-new")
    );
}

#[test]
fn any_start_replaces_an_instance_that_was_undone_and_its_handler_can_be_restarted() {
    let mut partition = with_once(with_handler("n", true), "*");
    partition.answer("a", end(Failed));
    let handler = partition.handler_of("a");
    partition.answer(&handler, end(Failed));
    assert!(!partition.start(start_request("a")).is_ok());
    assert!(partition.try_restart(&handler));
    partition.settle();
    partition.undo("a");
    assert!(partition.start(start_request("a")).is_ok());
}
