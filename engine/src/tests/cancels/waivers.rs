//! Tests of compensations that are due (S24). The server's tests have the refusals that need several partitions.

use super::*;
use crate::command::{Feature, Purge, PurgeTarget, Repair, Restart, Revision, Waive};
use crate::repair::StepRef;
use crate::tests::repairs::partition::{child, fail};

const BEFORE_WAIVERS: u32 = Feature::Waivers.command_set() - 1;

impl TestPartition {
    /// Lets an instance fail after a step, and ends its handler. Returns the id of the handler.
    pub(super) fn leave_due(
        &mut self,
        instance: &str,
        has_step: bool,
        status: OrchestrationStatus,
    ) -> String {
        let charge = self.begin_activity(instance, 1);
        self.complete_activity(&charge, "");
        self.answer(instance, vec![fail("Declined")]);
        let handler = self.handler_of(instance);
        if has_step {
            let refund = self.begin_activity(&handler, 1);
            self.fail_activity(&refund);
        }
        self.answer(&handler, end(status));
        handler
    }

    pub(super) fn waive(&mut self, handler: &str, handled: &str) {
        let waive = Waive { at: key(handler), handled: handled.into() };
        assert!(self.propose(Command::Waive(waive)).is_ok());
        self.settle();
    }

    pub(super) fn try_restart(&mut self, instance: &str) -> bool {
        self.propose(Command::Restart(Restart {
            hub: HUB,
            instance: instance.into(),
            is_retry: false,
        }))
        .is_ok()
    }

    fn try_reset(&mut self, instance: &str) -> bool {
        self.propose(Command::Repair(Repair {
            hub: HUB,
            instance: instance.into(),
            step: Some(StepRef { number: Some(0), name: String::new() }),
            revision: Revision::of(&self.record(instance)),
            ..Default::default()
        }))
        .is_ok()
    }

    pub(super) fn try_purge(&mut self, instance: &str, is_retention: bool) -> bool {
        let targets = vec![PurgeTarget { instance: instance.into(), generation: 0 }];
        let ended_before = is_retention.then_some(i64::MAX);
        self.propose(Command::Purge(Purge {
            hub: HUB,
            targets,
            ended_before,
            ..Default::default()
        }));
        self.settle();
        read::head(&self.rows, &key(instance)).is_none()
    }
}

#[test]
fn nothing_repeats_or_expires_an_order_until_its_compensation_is_finished_or_waived() {
    for (has_step, status) in [(true, Failed), (false, Failed), (true, Terminated)] {
        for way in ["waiver", "purge", "completion"] {
            let mut partition = with_handler("n", true);
            let handler = partition.leave_due("a", has_step, status);
            assert!(!partition.try_restart("a") && !partition.try_reset("a"));
            assert!(!partition.try_purge("a", true) && !partition.try_purge(&handler, true));
            match way {
                "waiver" => partition.waive(&handler, "a"),
                "purge" => assert!(partition.try_purge(&handler, false)),
                _ => {
                    assert!(partition.try_restart(&handler));
                    partition.settle();
                    assert!(!partition.try_restart("a"), "a running undoing is due too");
                    partition.answer(&handler, end(Completed));
                }
            }
            assert!(if has_step { partition.try_restart("a") } else { partition.try_reset("a") });
            partition.check_replay();
        }
    }
}

#[test]
fn a_waiver_outlives_the_order() {
    for is_rewind in [false, true] {
        let mut partition = with_handler("n", true);
        let handler = partition.leave_due("a", false, Failed);
        if is_rewind {
            assert!(partition.try_rewind("a"));
            partition.answer("a", end(Completed));
        } else {
            partition.waive(&handler, "a");
        }
        assert!(partition.try_purge("a", true));
        assert!(!partition.try_rewind(&handler) && !partition.try_restart(&handler));
        assert!(partition.try_purge(&handler, true));
    }
}

#[test]
fn a_refused_rewind_waives_nothing() {
    let mut partition = with_handler("n", true);
    let handler = partition.leave_due("a", true, Failed);
    assert!(!partition.try_rewind("a"));
    assert!(!partition.settled(&handler).is_waived());
}

#[test]
fn a_restarted_handler_is_still_due_after_its_rule_has_gone() {
    let mut partition = with_handler("n", true);
    let handler = partition.leave_due("a", true, Failed);
    assert!(partition.try_restart(&handler));
    partition.take_turn(&handler, end(Failed));
    partition.change_rules(|rules| rules.compensation.clear());
    assert!(!partition.try_purge(&handler, true));
}

#[test]
fn neither_the_parent_nor_a_client_can_use_the_id_before_the_waiver() {
    let mut partition = with_handler("c", true);
    partition.answer("a", vec![child(1, "c")]);
    let handler = partition.leave_due("c", true, Failed);
    partition.answer("a", vec![child(2, "c")]);
    let failure = partition.last_failure_of_child("a").unwrap();
    assert_eq!(
        (&*failure.error_type, failure.is_non_retriable),
        ("SubOrchestrationAlreadyExists", false)
    );
    assert_eq!(partition.record("c").status(), Failed);

    partition.waive(&handler, "c");
    partition.answer("a", vec![child(3, "c")]);
    let second = partition.leave_due("c", true, Failed);
    let refusal = partition.start(start_request("c")).result;
    assert!(matches!(refusal, Err(Rejection::UnfinishedCompensation { .. })), "{refusal:?}");

    partition.command_set = Feature::AwaitedCompensations.command_set() - 1;
    assert!(partition.start(start_request("c")).is_ok());
    assert!(!partition.try_purge(&second, true), "the old handler stays due");
}

#[test]
fn no_purge_frees_the_id_of_a_child_whose_compensation_is_due() {
    for is_old_command in [false, true] {
        let mut partition = with_handler("c", true);
        partition.answer("a", vec![child(1, "c")]);
        let handler = partition.leave_due("c", true, Failed);
        if is_old_command {
            partition.command_set = BEFORE_WAIVERS;
        }
        assert_eq!(partition.try_purge("c", false), is_old_command);
        assert!(partition.try_purge(&handler, false) && partition.try_purge("c", false));
    }
}

#[test]
fn other_handlers_and_older_commands_keep_their_rules() {
    for undoes in [false, true] {
        let mut partition = with_handler("n", undoes);
        if undoes {
            partition.command_set = BEFORE_WAIVERS;
        }
        let handler = partition.leave_due("a", true, Failed);
        assert!(partition.try_purge(&handler, true) && partition.try_restart("a"));
    }
}

#[test]
fn a_handler_that_an_older_version_has_deleted_can_be_waived() {
    let mut partition = with_handler("n", true);
    let newest = std::mem::replace(&mut partition.command_set, BEFORE_WAIVERS);
    let handler = partition.leave_due("a", true, Failed);
    assert!(partition.try_purge(&handler, true));
    partition.command_set = newest;
    assert!(!partition.try_restart("a"));
    partition.waive(&handler, "a");
    assert!(partition.try_restart("a"));
}

#[test]
fn a_repeated_termination_waits_for_the_running_step_and_its_option_counts() {
    for no_handler in [false, true] {
        let mut partition = with_handler("n", true);
        let charge = partition.begin_activity("a", 1);
        partition.propose(terminate("a", None, false));
        partition.answer("a", end(Terminated));
        let request =
            wire::TerminateRequest { instance_id: "a".into(), no_handler, ..Default::default() };
        partition.propose(Command::Terminate(command::Terminate { hub: HUB, request }));
        partition.wait(1);
        let waiting = partition.settled("a");
        assert_eq!((waiting.status(), waiting.handler()), (Running, None));
        partition.complete_activity(&charge, "");
        assert_eq!(partition.settled("a").handler().is_none(), no_handler);
    }
}

#[test]
fn a_termination_of_a_child_does_not_end_the_wait_of_its_terminated_parent() {
    let mut partition = with_handler("n", true);
    partition.answer("a", vec![child(1, "c")]);
    let charge = partition.begin_activity("c", 1);
    partition.propose(terminate("a", None, false));
    partition.answer("a", end(Terminated));
    partition.propose(terminate("c", None, false));
    partition.wait(1);
    assert_eq!(partition.settled("a").handler(), None);
    partition.complete_activity(&charge, "");
    assert!(partition.settled("a").handler().is_some());
}
