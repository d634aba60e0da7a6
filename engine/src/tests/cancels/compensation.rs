//! Tests of handlers that undo (S21).

use super::*;
use crate::state::SkipReason;
use crate::tests::repairs::partition::{child, fail, lock};

impl TestPartition {
    /// Lets the handler of an instance begin a step, and complete.
    pub(super) fn undo(&mut self, instance: &str) {
        let handler = self.handler_of(instance);
        self.begin_activity(&handler, 1);
        self.answer(&handler, end(Completed));
    }

    pub(super) fn try_rewind(&mut self, instance: &str) -> bool {
        let revision = command::Revision::of(&self.record(instance));
        let rewind =
            command::Repair { hub: HUB, instance: instance.into(), revision, ..Default::default() };
        self.propose(Command::Repair(rewind)).is_ok()
    }
}

pub(super) fn replacement() -> wire::CreateInstanceRequest {
    let replaceable_status = vec![Running.into(), Terminated.into()];
    let policy = wire::OrchestrationIdReusePolicy { replaceable_status, ..Default::default() };
    wire::CreateInstanceRequest {
        orchestration_id_reuse_policy: Some(policy),
        ..start_request("a")
    }
}

#[test]
fn each_kind_of_end_awaits_the_steps_and_then_any_end_of_the_handler() {
    for (cause, of_handler) in
        [("failed", Completed), ("terminated", Failed), ("cancelled", Terminated)]
    {
        let mut partition = with_handler("n", true);
        partition.answer("a", vec![child(1, "c")]);
        let open = [partition.begin_activity("c", 1), partition.begin_activity("a", 2)];
        match cause {
            "failed" => drop(partition.answer("a", end(Failed))),
            "cancelled" => partition.cancel("a", 60),
            _ => {
                partition.propose(terminate("a", None, false));
                assert!(!partition.start(replacement()).is_ok());
                partition.answer("a", end(Terminated));
            }
        }
        for activity in &open {
            assert_eq!(partition.settled("a").handler(), None);
            partition.complete_activity(activity, "1");
        }
        let input = partition.handler_input("a");
        assert_eq!(json!([input["cause"], input["omittedSteps"]]), json!([cause, 0]));
        assert_eq!(statuses(&input), ["unknown", "completed"]);
        assert_eq!(statuses(&input["steps"][0]), ["completed"]);

        let force =
            command::ForceTerminate { hub: HUB, instances: vec!["a".into()], ..Default::default() };
        // Only after a failure does a termination say something new.
        assert_eq!(partition.propose(terminate("a", None, true)).has_changes(), cause == "failed");
        for command in
            [terminate("a", None, true), suspend("a", None), Command::ForceTerminate(force)]
        {
            assert!(!partition.propose(command).has_changes());
        }
        partition.wait(1000);
        assert_eq!(
            partition.start(replacement()).result,
            Err(Rejection::Compensating { instance: "a".into() })
        );
        assert_eq!(read::oldest_compensations(&partition.rows).len(), 1);

        let handler = partition.handler_of("a");
        partition.answer(&handler, end(of_handler));
        let ended = partition.settled("a");
        assert_eq!(ended.status(), if cause == "failed" { Failed } else { Terminated });
        assert_eq!(ended.cancel().is_some(), cause == "cancelled");
        assert_eq!(partition.instance_names(), ["N", "undo", "C"]);
        assert_eq!(read::oldest_compensations(&partition.rows), []);
        partition.check_replay();
    }
}

#[test]
fn a_failure_has_the_same_history_with_and_without_a_compensation() {
    let [plain, undone] = [false, true].map(|undoes| {
        let mut partition = with_handler("n", undoes);
        let charge = partition.begin_activity("a", 1);
        partition.fail_activity(&charge);
        let mail = partition
            .answer("a", vec![schedule_activity(2), fail("TaskFailedError")])
            .ready_activities();
        assert!(!read::task(&partition.rows, &mail[0]).unwrap().is_cancelled);
        partition.complete_activity(&mail[0], "");
        partition.undo("a");
        let events: Vec<_> =
            partition.history("a").into_iter().map(|it| (it.event_id, it.event_type)).collect();
        let record = partition.settled("a");
        (
            events,
            record.history().last_chunk(),
            record.kept().count(),
            partition.state("a").failure_details,
        )
    });
    assert_eq!(plain, undone);
}

#[test]
fn an_instance_without_a_turn_is_undone_too() {
    let mut partition = with_handler("n", true);
    partition.raise_event("a", "paid");
    partition.propose(terminate("a", None, false));
    assert_eq!(partition.handler_input("a")["events"][0]["name"], "paid");
    partition.undo("a");
    assert_eq!(partition.settled("a").status(), Terminated);
}

#[test]
fn a_parent_gets_the_failure_after_the_compensation_and_no_rewind_continues_this_child() {
    let mut partition = with_handler("c", true);
    partition.answer("a", vec![child(1, "c")]);
    partition.answer("c", end(Failed));
    assert!(partition.next_turn("a").is_none());
    partition.undo("c");
    assert!(partition.next_turn("a").is_some());
    partition.answer("a", vec![fail("TaskFailedError")]);
    assert_eq!(partition.try_repair(None), Err(SkipReason::Undone));
    assert!(!partition.try_rewind("c"));
    partition.reset_to_first_step("a");
}

#[test]
fn a_stopped_child_prevents_a_rewind_but_a_superseded_attempt_does_not() {
    let mut partition = with_handler("c", true);
    partition.answer("a", vec![child(1, "first")]);
    partition.answer("first", end(Failed));
    partition.undo("first");
    partition.answer("a", vec![child(2, "second")]);
    partition.cancel("second", 60);
    partition.undo("second");
    partition.answer("a", vec![fail("TaskFailedError")]);
    assert_eq!(partition.try_repair(None), Err(SkipReason::Stopped));
    assert_eq!(partition.preview(None, None).0.refusal.unwrap().instance, "second");
    assert_eq!(partition.settled("second").status(), Terminated, "its stop is final");
}

#[test]
fn a_family_is_rewound_only_if_its_handler_has_begun_no_step_in_any_run() {
    for has_step in [false, true] {
        let mut partition = with_handler("n", true);
        partition.answer("a", vec![child(1, "c")]);
        partition.answer("c", end(Failed));
        partition.answer("a", vec![fail("TaskFailedError")]);
        let handler = partition.handler_of("a");
        partition.answer(&handler, vec![if has_step { schedule_activity(1) } else { timer(1, 0) }]);
        partition.answer(&handler, end(ContinuedAsNew));
        partition.answer(&handler, end(Failed));
        partition.propose(Command::Restart(command::Restart {
            hub: HUB,
            instance: handler.clone(),
            is_retry: false,
        }));
        partition.take_turn(&handler, end(Failed));

        assert!(!partition.try_rewind("c"), "a child never continues alone");
        assert_eq!(partition.try_repair(None).err(), has_step.then_some(SkipReason::Undone));
        assert_eq!(partition.settled("c").status(), if has_step { Failed } else { Running });
    }
}

#[test]
fn no_handler_waits_for_the_lock_of_its_instance_or_of_an_ancestor() {
    for pattern in ["n", "c"] {
        let mut partition = with_handler(pattern, true);
        partition.answer("a", vec![child(1, "c"), lock(2)]);
        let screen = partition.begin_activity("a", 3);
        partition.cancel("a", 60);
        assert!(partition.is_locked());
        partition.complete_activity(&screen, "");
        assert_eq!(partition.settled("a").status(), Running);
        assert!(!partition.is_locked());
    }
}

#[test]
fn a_parent_awaits_the_compensation_of_its_child_beyond_the_grace_unless_it_is_terminated() {
    for is_terminated in [false, true] {
        let mut partition = with_handler("*", true);
        partition.change_rules(|rules| rules.on_cancel.clear());
        partition.answer("a", vec![child(1, "c")]);
        partition.answer("a", end(Failed));
        for _ in 0..3 {
            partition.wait(1000);
        }
        assert_eq!(partition.settled("a").handler(), None);
        match is_terminated {
            true => drop(partition.propose(terminate("a", None, false))),
            false => partition.undo("c"),
        }
        assert_eq!(partition.handler_input("a")["omittedSteps"], u8::from(is_terminated));
    }
}

#[test]
fn a_termination_can_start_no_handler_in_the_whole_family() {
    for has_failed in [false, true] {
        let mut partition = with_handler("*", true);
        partition.answer("a", vec![child(1, "c")]);
        if has_failed {
            partition.begin_activity("c", 1);
            partition.answer("a", end(Failed));
        }
        let request = wire::TerminateRequest {
            instance_id: "a".into(),
            output: None,
            recursive: true,
            no_handler: true,
        };
        partition.propose(Command::Terminate(command::Terminate { hub: HUB, request }));
        if !has_failed {
            partition.answer("a", end(Terminated));
        }
        partition.settle();
        partition.wait(1);
        assert_eq!(partition.instance_names(), ["N", "C"]);
        assert!(partition.record("a").is_terminal() && partition.record("c").is_terminal());
    }
}

#[test]
fn an_order_and_its_failed_handler_never_both_continue() {
    for (is_restart, is_handler_first) in
        [(false, false), (false, true), (true, false), (true, true)]
    {
        let mut partition = with_handler("n", true);
        partition.answer("a", end(Failed));
        let handler = partition.handler_of("a");
        partition.answer(&handler, end(Failed));
        let restart = Command::Restart(command::Restart {
            hub: HUB,
            instance: handler.clone(),
            is_retry: false,
        });
        assert!(if is_restart {
            partition.propose(restart).is_ok()
        } else {
            partition.try_rewind(&handler)
        });
        assert!(partition.next_turn(&handler).is_none());
        if is_handler_first {
            partition.settle();
        }
        assert_eq!(partition.try_rewind("a"), !is_handler_first);
        let refunds = !partition.settled(&handler).is_terminal()
            && !partition.take_turn(&handler, vec![schedule_activity(1)]).is_empty();
        assert_eq!(refunds, is_handler_first);
    }
}

#[test]
fn only_a_client_ends_the_wait_for_a_step_and_a_step_of_the_last_turn_then_counts_as_dropped() {
    let mut partition = with_handler("c", true);
    partition.answer("a", [vec![child(1, "c")], end(Completed)].concat());
    partition.answer("c", [vec![schedule_activity(1)], end(Failed)].concat());
    for instance in ["a", "c"] {
        assert_eq!(partition.settled("c").handler(), None);
        partition.propose(terminate(instance, None, true));
        partition.settle();
        partition.wait(1);
    }
    assert_eq!(statuses(&partition.handler_input("c")), ["unknown"]);
    assert_eq!(partition.record("c").unawaited().unwrap().dropped, [1]);
}

#[test]
fn a_compensation_reaches_a_failed_descendant_below_an_earlier_cancel() {
    let mut partition = with_handler("n", true);
    partition.answer("a", vec![child(1, "c")]);
    partition.answer("c", vec![child(1, "leaf"), schedule_activity(2)]);
    partition.answer("leaf", end(Failed));
    partition.cancel("c", 10);
    partition.cancel("a", 60);
    assert!(!partition.try_rewind("leaf"));
}
