//! Tests of deadlines.

use super::*;

impl TestPartition {
    fn set_deadline(&mut self, seconds: Option<u64>) {
        self.change_rules(|rules| {
            rules.deadlines = seconds.map(|it| ("*".into(), it * 1000)).into_iter().collect()
        });
    }

    #[track_caller]
    fn expect_deadline_in(&mut self, seconds: i64) {
        self.wait(seconds - 1);
        assert_eq!(self.settled("d").cancel(), None);
        self.wait(1);
        assert_eq!(self.handler_input("d")["cause"], "deadline");
    }
}

/// The orchestration `d` has a deadline of 100 s. `o` is older than this rule.
fn with_deadline(start: Option<i64>) -> TestPartition {
    let (mut partition, _) = with_steps("*", Vec::new());
    partition.set_deadline(Some(100));
    let scheduled_start_timestamp =
        start.map(|it| crate::time::timestamp(partition.now + it * SECOND));
    partition
        .start(wire::CreateInstanceRequest { scheduled_start_timestamp, ..start_request("d") });
    partition
}

#[test]
fn a_deadline_counts_from_the_planned_start_and_skips_older_instances_and_handlers() {
    let mut partition = with_deadline(Some(50));
    partition.expect_deadline_in(150);
    partition.wait(1000);
    for instance in [partition.handler_of("d"), "o".into()] {
        assert_eq!(partition.settled(&instance).cancel(), None);
    }
}

#[test]
fn continue_as_new_keeps_a_deadline_and_a_repair_begins_it_anew() {
    for is_repaired in [false, true] {
        let mut partition = with_deadline(None);
        partition.wait(60);
        partition.take_turn("d", vec![action(1, complete(OrchestrationStatus::ContinuedAsNew))]);
        partition.take_turn("d", vec![timer(1, i64::MAX)]);
        if is_repaired {
            partition.reset_to_first_step("d");
        }
        partition.expect_deadline_in(if is_repaired { 100 } else { 40 });
    }
}

#[test]
fn only_a_longer_or_removed_rule_applies_to_an_existing_instance() {
    for (rule, due) in [(10, 100), (300, 300)] {
        let mut partition = with_deadline(None);
        partition.set_deadline(Some(rule));
        partition.expect_deadline_in(due);
    }
    let mut partition = with_deadline(None);
    partition.set_deadline(None);
    partition.wait(1000);
    assert_eq!((partition.settled("d").cancel(), read::next_due(&partition.rows)), (None, None));
}

#[test]
fn a_deadline_waits_for_a_resume_and_for_the_end_of_a_freeze() {
    let freeze = |is_frozen| Command::SetFrozen(command::SetFrozen { hub: HUB, is_frozen });
    for (stop, go_on) in [(suspend("d", None), resume("d", None)), (freeze(true), freeze(false))] {
        let mut partition = with_deadline(None);
        partition.propose(stop);
        partition.wait(1000);
        partition.fire_timers();
        assert_eq!(partition.settled("d").cancel(), None);
        assert!(partition.propose(go_on).effects.contains(&Effect::TimerSet { due: 101 * SECOND }));
        partition.wait(0);
        assert_eq!(partition.settled("d").status(), Terminated);
    }
}

/// After an outage, a worker can answer before the leader has fired the deadline.
#[test]
fn a_turn_after_the_deadline_starts_nothing() {
    let mut partition = with_deadline(None);
    partition.now += 100 * SECOND;
    assert_eq!(partition.take_turn("d", vec![schedule_activity(1)]), []);
    assert_eq!(partition.handler_input("d")["cause"], "deadline");
}
