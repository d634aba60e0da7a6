//! Tests of cancels and handlers.

mod compensation;
mod deadlines;
mod descendants;
pub(super) mod families;
mod inputs;
mod late_requests;
mod once;
mod races;
mod repair_turns;
mod replacements;
mod stops;
mod to_end;
mod unawaited;
mod waiting_parents;
mod waivers;

use OrchestrationStatus::{Completed, ContinuedAsNew, Failed, Running, Terminated};
use serde_json::{Value, json};

use super::backlogs::{call, child, timer};
use super::*;
use crate::command::{Cancel, CopyEndRules, WithdrawActivities};
use crate::state::EndRules;
use crate::state::tables::INSTANCES;
use crate::{InstanceRecord, Rejection};

/// The orchestration `o` has begun `steps`. The names in `pattern` have the handlers `undo` and `tell`.
fn with_steps(
    pattern: &str,
    steps: Vec<wire::OrchestratorAction>,
) -> (TestPartition, Vec<ActionKey>) {
    let mut partition = TestPartition::default();
    partition.change_rules(|rules| {
        rules.on_cancel.insert(pattern.into(), "undo".into());
        rules.on_failure.insert(pattern.into(), "tell".into());
    });
    partition.start(start_request("o"));
    let activities = partition.take_turn("o", steps);
    (partition, activities)
}

/// The orchestration `a` has the name `N`, and its descendants have the name `C`. Those in `pattern` have the handler `undo`.
fn with_handler(pattern: &str, undoes: bool) -> TestPartition {
    let mut partition = TestPartition { reports_ends: true, ..TestPartition::upgraded() };
    partition.change_rules(|rules| {
        rules.on_cancel.insert(pattern.into(), "undo".into());
        rules.on_failure.insert(pattern.into(), "undo".into());
        if undoes {
            rules.compensation =
                vec![format!("on-cancel:{pattern}"), format!("on-failure:{pattern}")];
        }
    });
    partition
}

fn end(status: OrchestrationStatus) -> Vec<wire::OrchestratorAction> {
    vec![action(99, complete(status))]
}

impl TestPartition {
    /// Takes a turn that begins one activity.
    fn begin_activity(&mut self, instance: &str, id: i32) -> ActionKey {
        self.answer(instance, vec![schedule_activity(id)]).ready_activities().remove(0)
    }

    fn change_rules(&mut self, change: impl FnOnce(&mut EndRules)) {
        let mut rules = read::end_rules_of(&self.rows, HUB).unwrap_or_default();
        rules.revision += 1;
        change(&mut rules);
        self.propose(Command::CopyEndRules(CopyEndRules { hub: HUB, rules }));
    }

    /// Delivers all messages, and checks the indexes.
    fn settle(&mut self) {
        self.deliver_messages();
        index_checks::check_index(&self.rows);
    }

    fn take_turn(
        &mut self,
        instance: &str,
        actions: Vec<wire::OrchestratorAction>,
    ) -> Vec<ActionKey> {
        self.settle();
        let turn = self.next_turn(instance).unwrap();
        let activities = self.complete_turn(&turn.id, actions).ready_activities();
        self.settle();
        activities
    }

    fn cancel(&mut self, instance: &str, seconds: i64) {
        let cancel = Cancel { at: key(instance), reason: None, grace: seconds * SECOND };
        assert!(self.propose(Command::Cancel(cancel)).is_ok());
        self.settle();
    }

    fn withdraw(&mut self, item: &ActionKey) {
        let ActionKey { at, generation, number } = item.clone();
        let command = WithdrawActivities { at, generation, activities: vec![number] };
        assert!(self.propose(Command::WithdrawActivities(command)).is_ok());
    }

    fn settled(&mut self, instance: &str) -> InstanceRecord {
        self.settle();
        read::head(&self.rows, &key(instance)).unwrap()
    }

    fn handler_of(&mut self, instance: &str) -> String {
        self.settled(instance).handler().expect("the instance has a handler").instance.clone()
    }

    fn handler_text(&mut self, instance: &str) -> String {
        let handler = self.handler_of(instance);
        self.state(&handler).input.unwrap().into()
    }

    fn handler_input(&mut self, instance: &str) -> Value {
        serde_json::from_str(&self.handler_text(instance)).unwrap()
    }

    fn instance_names(&mut self) -> Vec<String> {
        self.settle();
        INSTANCES.with(()).values(&self.rows).into_iter().map(|it| it.name().to_owned()).collect()
    }
}

fn statuses(report: &Value) -> Vec<&str> {
    report["steps"].as_array().unwrap().iter().map(|it| it["status"].as_str().unwrap()).collect()
}

#[test]
fn a_cancel_discards_the_running_turn_and_waits_for_each_kind_of_work() {
    for last in 0..3 {
        let (mut partition, open) = with_steps(
            "n",
            vec![schedule_activity(1), schedule_activity(2), call(3), timer(4, 9 * SECOND)],
        );
        partition.raise_event("o", "paid");
        let turn = partition.next_turn("o").unwrap();
        partition.cancel("o", 60);
        let late = partition.complete_turn(&turn.id, vec![schedule_activity(5)]);
        assert_eq!(late.result, Err(Rejection::StaleTurn));
        for kind in [last + 1, last + 2, last] {
            assert_eq!(partition.settled("o").status(), Running);
            assert!(partition.next_turn("o").is_none());
            match kind % 3 {
                0 => drop(partition.complete_activity(&open[0], "1")),
                1 => partition.withdraw(&open[1]),
                _ => drop(partition.run_batch("@e@1", "2")),
            }
        }
        assert_eq!(statuses(&partition.handler_input("o")), ["completed", "completed"]);
        partition.cancel("o", 0);
        assert_eq!(partition.instance_names(), ["N", "undo"]);
        partition.check_replay();
    }
}

#[test]
fn a_grace_only_becomes_shorter_and_leaves_open_steps_unknown() {
    let (mut partition, _) = with_steps("n", vec![schedule_activity(1), timer(2, 11 * SECOND)]);
    partition.propose(suspend("o", None));
    for seconds in [60, 10, 90] {
        partition.cancel("o", seconds);
    }
    partition.propose(resume("o", None));
    partition.wait(9);
    assert_eq!(partition.settled("o").status(), Running);
    partition.wait(1);
    assert_eq!(statuses(&partition.handler_input("o")), ["unknown"]);
    assert_eq!(read::first_event(&partition.rows, &key("o")), None, "the timer has left an event");
}

#[test]
fn a_termination_ends_the_grace_but_the_steps_of_a_child_still_arrive() {
    let (mut partition, _) = with_steps("n", vec![child(1)]);
    partition.take_turn("child", vec![schedule_activity(1)]);
    partition.cancel("o", 600);
    partition.propose(terminate("o", None, false));
    for _ in 0..2 {
        partition.wait(1);
        partition.settle();
    }
    let input = partition.handler_input("o");
    assert_eq!(input["cause"], "cancelled");
    assert_eq!(
        (statuses(&input), statuses(&input["steps"][0])),
        (vec!["unknown"], vec!["unknown"])
    );
}

#[test]
fn the_handler_of_a_child_ends_first() {
    let (mut partition, _) = with_steps("*", vec![child(1)]);
    let open = partition.take_turn("child", vec![schedule_activity(1)]);
    partition.cancel("o", 60);
    partition.complete_activity(&open[0], "1");
    let handler = partition.handler_of("child");
    assert_eq!(partition.settled("o").status(), Running);
    partition.take_turn(&handler, vec![action(1, complete(Completed))]);
    let step = &partition.handler_input("o")["steps"][0];
    assert_eq!((&step["handlerStatus"], statuses(step)), (&json!("completed"), vec!["completed"]));
}

#[test]
fn a_copy_that_was_never_sent_does_not_hide_the_first_one() {
    let (mut partition, open) = with_steps("n", vec![schedule_activity(1), schedule_activity(1)]);
    partition.cancel("o", 1);
    partition.withdraw(&open[0]);
    partition.wait(1);
    assert_eq!(statuses(&partition.handler_input("o")), ["unknown", "unknown"]);

    let (mut partition, _) = with_steps("n", vec![schedule_activity(1)]);
    partition.reset_to_first_step("o");
    let open = partition.take_turn("o", vec![schedule_activity(1)]);
    partition.cancel("o", 1);
    partition.withdraw(&open[0]);
    assert_eq!(statuses(&partition.handler_input("o")), ["unknown"]);
}

#[test]
fn a_handler_and_its_descendants_start_no_handler_even_after_a_restart() {
    let (mut partition, _) = with_steps("*", vec![action(1, complete(Failed))]);
    let handler = partition.handler_of("o");
    for _ in 0..2 {
        assert_eq!(partition.settled("o").handler().unwrap().status(), Running);
        partition.take_turn(&handler, vec![child(1)]);
        partition.take_turn("child", vec![action(1, complete(Failed))]);
        partition.take_turn(&handler, vec![action(2, complete(Failed))]);
        assert_eq!(partition.instance_names(), ["C", "N", "tell"]);
        assert_eq!(partition.settled("o").handler().unwrap().status(), Failed);
        partition.propose(Command::Restart(command::Restart {
            hub: HUB,
            instance: handler.clone(),
            is_retry: false,
        }));
    }
}

#[test]
fn retention_waits_for_the_handler() {
    let (mut partition, _) = with_steps("n", Vec::new());
    let twice =
        command::ForceTerminate { hub: HUB, instances: vec!["o".into(); 2], ..Default::default() };
    partition.propose(Command::ForceTerminate(twice));
    assert_eq!(read::outbox_after(&partition.rows, None, 9).len(), 1);
    let targets = vec![command::PurgeTarget { instance: "o".into(), generation: 0 }];
    let purge =
        command::Purge { hub: HUB, targets, ended_before: Some(i64::MAX), ..Default::default() };
    assert!(!partition.propose(Command::Purge(purge.clone())).has_changes());
    let handler = partition.handler_of("o");
    partition.take_turn(&handler, vec![action(1, complete(Completed))]);
    partition.propose(Command::Purge(purge));
    assert_eq!(partition.instance_names(), ["tell"]);
}

#[test]
fn a_late_copy_of_old_rules_changes_nothing() {
    let (mut partition, _) = with_steps("n", Vec::new());
    let rules = read::end_rules_of(&partition.rows, HUB).unwrap();
    partition.change_rules(|rules| rules.on_cancel.clear());
    partition.propose(Command::CopyEndRules(CopyEndRules { hub: HUB, rules }));
    partition.cancel("o", 1);
    assert_eq!(partition.instance_names(), ["N"]);
}
