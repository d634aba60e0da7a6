//! Tests of held orchestrations, and of the deletion of a queued event.

use super::repairs::partition::{error, fail_with};
use super::*;
use crate::command::{ControlStep, HoldTurn, StepControl};
use crate::read::{FindQueuedEvents, GetHolds, Query as _};
use crate::repair::{StepRef, listed_error};

impl TestPartition {
    fn hold(&mut self, instance: &str, error_type: &str) {
        let (turn, failure) = (self.next_turn(instance).unwrap().id, error(error_type, "plan"));
        assert!(self.propose(Command::HoldTurn(HoldTurn { turn, failure, is_bug: true })).is_ok());
    }

    fn held_by_error(&self) -> Vec<(String, u64)> {
        index_checks::check_index(&self.rows);
        let groups = GetHolds { hub: HUB }.run(&self.rows).groups;
        let mut counts: Vec<_> = groups.into_iter().map(|it| (it.error_type, it.count)).collect();
        counts.sort();
        counts
    }

    fn would_hold(&self, error_type: &str, message: &str) -> bool {
        let (turn, actions) =
            (self.next_turn("a").unwrap().id, [fail_with(9, error_type, message)]);
        listed_error(&self.rows, &turn, &actions, |_| true).is_some()
    }

    fn drop_command(&self, name: &str) -> Command {
        self.drop_command_for(StepRef { number: None, name: name.into() })
    }

    fn drop_command_for(&self, wanted: StepRef) -> Command {
        let found =
            FindQueuedEvents { at: key("a"), wanted, includes_stored: false }.run(&self.rows);
        Command::ControlStep(ControlStep {
            hub: HUB,
            instance: "a".into(),
            generation: self.record("a").generation(),
            control: StepControl::Drop.into(),
            event_hash: found.events[0].hash,
            ..Default::default()
        })
    }
}

#[test]
fn held_instances_are_counted_by_their_last_error() {
    let mut partition = TestPartition::upgraded();
    for id in ["b", "c"] {
        partition.start(start_request(id));
    }
    for (id, error_type) in [("a", "KeyError"), ("b", "builtins.KeyError"), ("c", "KeyError")] {
        partition.hold(id, error_type);
    }
    assert_eq!(partition.held_by_error(), [("KeyError".into(), 3)]);
    partition.hold("b", "Shop+MissingRate");
    assert_eq!(partition.held_by_error(), [("KeyError".into(), 2), ("MissingRate".into(), 1)]);

    partition.answer("a", Vec::new());
    partition.propose(terminate("b", None, false));
    assert_eq!(partition.held_by_error(), [("KeyError".into(), 1)]);
    partition.check_replay();
}

#[test]
fn a_hold_from_before_the_index_joins_it_with_its_next_try() {
    let older_set = command::Feature::HeldBugs.command_set() - 1;
    let mut partition = TestPartition::upgraded();
    partition.command_set = older_set;
    partition.hold("a", "KeyError");
    assert_eq!(partition.held_by_error(), []);
    for command_set in [command::COMMAND_SET, older_set] {
        partition.command_set = command_set;
        partition.hold("a", "KeyError");
        assert_eq!(partition.held_by_error(), [("KeyError".into(), 1)]);
    }
    assert_eq!(read::held_counts(&partition.rows), [(HUB, 1)]);
}

#[test]
fn the_error_of_a_step_is_not_held_and_neither_is_a_termination() {
    let mut partition = TestPartition::upgraded();
    let charge = partition.answer("a", vec![schedule_activity(1)]).ready_activities().remove(0);
    partition.fail_activity(&charge);
    // The failure is first in the inbox, and then in the history.
    for _ in 0..2 {
        assert!(!partition.would_hold("shop.Declined", "declined"));
        assert!(!partition.would_hold("TaskFailedError", "other"));
        assert!(!partition.would_hold("System.AggregateException", "other"));
        assert!(partition.would_hold("AggregateNotFound", "other"));
        assert!(partition.would_hold("Declined", "other"));
        assert!(partition.would_hold("KeyError", "declined"));
        partition.answer("a", Vec::new());
        partition.raise_event("a", "next");
    }
    partition.propose(terminate("a", None, false));
    assert!(!partition.would_hold("KeyError", "plan"));
}

#[test]
fn a_dropped_event_is_in_no_turn_and_the_others_keep_their_order() {
    let mut partition = TestPartition::upgraded();
    partition.answer("a", Vec::new());
    for name in ["first", "Wrong", "last"] {
        partition.raise_event("a", name);
    }
    partition.hold("a", "KeyError");
    let (running, command) = (partition.next_turn("a").unwrap(), partition.drop_command("wrong"));

    let effects = partition.propose(command.clone()).effects;
    assert!(matches!(effects[..], [Effect::HoldEnded { .. }, Effect::TurnReady { .. }, ..]));
    assert!(!partition.propose(command).has_changes());
    assert!(!partition.complete_turn(&running.id, Vec::new()).is_ok());
    assert_eq!(partition.news(), ["EventRaised#-1 first", "EventRaised#-1 last"]);
    assert_eq!(partition.record("a").events().unprocessed(), 2);
}

#[test]
fn of_two_equal_events_only_the_chosen_one_is_dropped() {
    let mut partition = TestPartition::upgraded();
    partition.answer("a", Vec::new());
    for name in ["on", "off", "on"] {
        partition.raise_event("a", name);
    }
    let command = partition.drop_command_for(StepRef { number: Some(2), name: String::new() });
    assert!(partition.propose(command.clone()).is_ok());
    assert!(!partition.propose(command).has_changes());
    assert_eq!(partition.news(), ["EventRaised#-1 on", "EventRaised#-1 off"]);
}

#[test]
fn dropping_the_only_event_ends_the_hold_and_records_a_waiting_suspension() {
    let mut partition = TestPartition::upgraded();
    partition.answer("a", Vec::new());
    partition.raise_event("a", "wrong");
    partition.hold("a", "KeyError");
    partition.propose(suspend("a", None));
    partition.propose(partition.drop_command("wrong"));

    assert_eq!(partition.held_by_error(), []);
    assert!(partition.record("a").suspension().unwrap().recorded);
}
