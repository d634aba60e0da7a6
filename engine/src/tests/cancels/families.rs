//! Tests of the repair of families (S26). The parent `a` has children with the name `C`.

use OrchestrationStatus::Pending;

use super::*;
use crate::command::{COMMAND_SET, Feature, RepairOptions};
use crate::read::Query as _;
use crate::repair::Problem::*;
use crate::repair::Treatment::{self, *};
use crate::repair::{Family, FamilyRequest, History, Preview, StepEffect};
use crate::state::{InstanceKey, SkipReason};
use crate::tests::repairs::partition::{child, fail, lock};
use crate::view::View;

/// Plans a pass. `rows_of` returns the partition of an instance.
pub(crate) fn plan_family<'a>(
    request: FamilyRequest,
    rows_of: impl Fn(&str) -> &'a dyn View,
) -> Preview {
    let mut family = Family::new(request);
    while let queries = family.queries()
        && !queries.is_empty()
    {
        queries.iter().for_each(|query| family.add(query.run(rows_of(&query.at.instance))));
    }
    family.plan()
}

pub(super) fn request(line: &[&str], starts_over: bool, attempt: i64) -> FamilyRequest {
    let line = line.iter().map(|it| (*it).to_owned()).collect();
    let options = RepairOptions { has_repair_turn: true, ..Default::default() };
    FamilyRequest {
        hub: HUB,
        line,
        starts_over,
        attempt,
        options,
        command_set: command::COMMAND_SET,
        ..Default::default()
    }
}

impl TestPartition {
    pub(super) fn with_children(ids: &[&str]) -> TestPartition {
        let mut partition = with_handler("c", true);
        partition.answer("a", (1..).zip(ids).map(|(number, id)| child(number, id)).collect());
        partition
    }

    pub(super) fn plan_pass(&self, request: FamilyRequest) -> Preview {
        plan_family(request, |_| &self.rows)
    }

    pub(super) fn execute(&mut self, plan: Preview) {
        for command in plan.announcements.into_iter().chain(plan.commands) {
            assert!(self.propose(Command::RepairFamily(command)).is_ok());
        }
        self.settle();
    }

    /// Makes a pass, and checks what it does to each instance.
    #[track_caller]
    pub(super) fn pass(&mut self, request: FamilyRequest, expected: &[(&str, Treatment)]) {
        let plan = self.plan_pass(request);
        let decisions: Vec<_> =
            plan.decisions.iter().map(|it| (&*it.instance, it.treatment)).collect();
        assert_eq!(decisions, expected);
        self.execute(plan);
        self.await_children();
    }

    /// Takes the turn after a repair in each parent. Its code only waits for its children, so they go on.
    fn await_children(&mut self) {
        let is_parent = |(_, it): &(InstanceKey, InstanceRecord)| {
            crate::state::StoredInstance::from(it.clone()).has_deferred_children
        };
        while let Some((at, _)) = INSTANCES.with(()).rows(&self.rows).into_iter().find(is_parent) {
            self.answer(&at.instance, Vec::new());
        }
    }

    /// The instance fails in its first step, and its handler finds nothing to undo.
    pub(super) fn fail_early(&mut self, instance: &str) {
        let step = self.begin_activity(instance, 1);
        self.fail_activity(&step);
        self.answer(instance, vec![fail("TaskFailedError")]);
        let handler = self.handler_of(instance);
        self.answer(&handler, end(Completed));
    }

    pub(super) fn fail_and_refund(&mut self, instance: &str) {
        self.leave_due(instance, true, Completed);
    }

    /// The numbers of the failures and results of children in the history and the inbox of `a`.
    pub(super) fn child_ends(&self) -> (usize, usize) {
        let history = History::read(&self.rows, &key("a"), &self.record("a"));
        let ended = history.steps.iter().filter(|it| it.child.is_some() && it.last.is_some());
        let (failed, completed): (Vec<_>, Vec<_>) =
            ended.partition(|it| history.failure(it).is_some());
        (failed.len(), completed.len())
    }
}

#[test]
fn each_child_gets_its_row_whether_the_parent_runs_or_has_failed() {
    for parent in ["unread", "running", "failed"] {
        let mut partition = TestPartition::with_children(&["ok", "early", "due", "undone", "open"]);
        partition.answer("ok", end(Completed));
        partition.fail_early("early");
        let handler = partition.leave_due("due", true, Failed);
        partition.fail_and_refund("undone");
        match parent {
            "running" => drop(partition.answer("a", Vec::new())),
            "failed" => drop(partition.answer("a", vec![fail("SomeHaveFailed")])),
            _ => {}
        }
        let untouched = ["ok", "open"].map(|it| partition.record(it).generation());

        let first = [
            ("early", Continues),
            ("due", HandlerRunsAgain),
            ("undone", IsUndone),
            ("a", Continues),
        ];
        let waiting = partition.plan_pass(request(&["a"], false, 1)).waiting_parents;
        assert_eq!(waiting.contains("a"), parent != "failed");
        partition.pass(request(&["a"], false, 1), &first);
        // The parent has never got the failure of `due`.
        assert_eq!(partition.child_ends(), (1, 1), "{parent}");
        let second = [("due", Waits), ("undone", StartsOver), ("a", Continues)];
        partition.pass(request(&["a"], true, 2), &second);
        partition.answer(&handler, end(Completed));
        // The pass has announced that `due` starts over, so the end of its handler is enough.
        partition.pass(request(&["a"], true, 2), &[]);

        let restarted = partition.record("due");
        assert_eq!(
            (restarted.history().events(), restarted.earlier().predecessors().len()),
            (0, 1)
        );
        assert_eq!(["ok", "open"].map(|it| partition.record(it).generation()), untouched);
        for id in ["early", "due", "undone", "open"] {
            partition.answer(id, end(Completed));
        }
        assert_eq!(partition.child_ends(), (0, 5), "{parent}");
        partition.pass(request(&["a"], true, 3), &[]);
        partition.check_replay();
    }
}

#[test]
fn a_failed_parent_goes_on_once_when_all_its_children_are_ready() {
    let mut partition = TestPartition::with_children(&["early", "due"]);
    partition.fail_early("early");
    let handler = partition.leave_due("due", true, Failed);
    partition.answer("a", vec![fail("TaskFailedError")]);
    let first = [("early", Continues), ("due", HandlerRunsAgain), ("a", FollowsChildren)];
    assert_eq!(partition.plan_pass(request(&["a"], true, 1)).changes(), 1);
    partition.pass(request(&["a"], true, 1), &first);
    assert_eq!(["a", "early"].map(|it| partition.record(it).status()), [Failed; 2]);
    partition.answer(&handler, end(Completed));
    let second = [("early", Continues), ("due", StartsOver), ("a", Continues)];
    partition.pass(request(&["a"], true, 1), &second);
}

#[test]
fn a_repeated_step_of_the_parent_is_no_compensation_for_the_failure_that_it_keeps() {
    let mut partition = with_handler("c", true);
    let own = partition.answer("a", vec![child(1, "one"), child(2, "two"), schedule_activity(3)]);
    partition.fail_activity(&own.ready_activities()[0]);
    partition.fail_early("one");
    partition.fail_early("two");
    partition.answer("a", vec![fail("TaskFailedError")]);
    partition.execute(partition.plan_pass(request(&["a", "one"], false, 1)));
    partition.begin_activity("a", 3);
    assert_eq!(["one", "two"].map(|it| partition.record(it).status()), [Running, Failed]);
    partition.answer("a", vec![fail("TaskFailedError")]);
    partition.pass(request(&["a", "two"], false, 2), &[("two", Continues), ("a", Continues)]);
}

#[test]
fn no_parent_goes_on_whose_next_failure_would_cancel_the_repaired_child() {
    let mut partition = with_handler("n", true);
    partition.answer("a", vec![child(1, "one"), child(2, "two")]);
    partition.answer("one", end(Failed));
    partition.answer("two", end(Failed));
    partition.answer("a", vec![fail("TaskFailedError")]);
    let handler = partition.handler_of("a");
    partition.answer(&handler, end(Completed));
    partition.pass(request(&["a", "one"], false, 1), &[("one", NeedsPerson(ParentStays))]);
    let all = [("one", Continues), ("two", Continues), ("a", Continues)];
    partition.pass(request(&["a"], false, 1), &all);
}

#[test]
fn a_timer_that_has_lost_against_the_failure_does_not_win_afterwards() {
    let mut partition = with_handler("none", true);
    let due = partition.now + 9 * SECOND;
    partition.answer("a", vec![child(1, "c"), timer(2, due)]);
    partition.answer("c", end(Failed));
    partition.answer("a", Vec::new());
    partition.now = due;
    partition.fire_timers();
    partition.answer("a", Vec::new());
    partition.pass(request(&["a"], false, 1), &[("c", NeedsPerson(Refused(SkipReason::TimedOut)))]);
}

#[test]
fn after_an_event_the_code_decides_whether_its_child_goes_on() {
    for (reports_ends, gives_up, status) in
        [(true, false, Running), (true, true, Failed), (false, false, Failed)]
    {
        let mut partition = TestPartition { reports_ends, ..TestPartition::upgraded() };
        partition.answer("a", vec![child(1, "c")]);
        partition.answer("c", end(Failed));
        partition.answer("a", Vec::new());
        partition.raise_event("a", "cancel");
        let plan = partition.plan_pass(request(&["a"], false, 1));
        assert_eq!(
            plan.decisions[0].treatment == NeedsPerson(Refused(SkipReason::MayHaveEnded)),
            !reports_ends
        );
        partition.execute(plan);
        assert_eq!(partition.record("c").status(), Failed, "the child waits for the turn");
        partition.answer("a", Vec::from_iter(gives_up.then(|| schedule_activity(2))));
        assert_eq!(partition.record("c").status(), status);
        assert_eq!(partition.child_ends().0, usize::from(status == Failed));
    }
}

#[test]
fn an_attempt_tries_each_instance_and_each_handler_once() {
    let mut partition = TestPartition::with_children(&["undone", "due"]);
    partition.fail_and_refund("undone");
    let handler = partition.leave_due("due", true, Failed);
    let first = [("undone", StartsOver), ("due", HandlerRunsAgain), ("a", Continues)];
    partition.pass(request(&["a"], true, 1), &first);
    partition.fail_and_refund("undone");
    assert!(!partition.handler_input("undone")["wasRepaired"].as_bool().unwrap());
    partition.answer(&handler, end(Failed));

    let left = [("undone", NeedsPerson(FailedAgain)), ("due", NeedsPerson(HandlerFailedAgain))];
    partition.pass(request(&["a"], true, 1), &left);
    partition.pass(request(&["a"], true, 2), &first);

    // The first operator does not repeat what the second has tried.
    partition.fail_and_refund("undone");
    partition.answer(&handler, end(Failed));
    partition.pass(request(&["a"], true, 1), &left);
}

#[test]
fn a_cancelled_child_stays_but_its_failed_refund_runs_again() {
    let mut partition = TestPartition::with_children(&["cancelled", "early"]);
    partition.answer("cancelled", Vec::new());
    partition.cancel("cancelled", 0);
    let handler = partition.handler_of("cancelled");
    partition.answer(&handler, end(Failed));
    partition.fail_early("early");
    partition.answer("a", vec![fail("TaskFailedError")]);

    let plan = partition.plan_pass(request(&["a"], true, 1));
    assert_eq!(plan.parents_with_failure, 1);
    let first = [("cancelled", HandlerRunsAgain), ("early", Continues), ("a", Continues)];
    partition.pass(request(&["a"], true, 1), &first);
    partition.answer(&handler, end(Completed));
    partition.answer("a", vec![fail("TaskFailedError")]);
    partition.pass(request(&["a"], true, 2), &[("cancelled", Stays), ("a", FollowsChildren)]);
    assert_eq!(partition.record("early").status(), Running);
}

#[test]
fn a_parent_that_cannot_take_the_failure_back_leaves_the_child_to_a_person() {
    let cases = [
        (false, vec![timer(3, i64::MAX / 2)], ParentWentOn),
        (false, end(Completed), ParentCompleted),
        (true, vec![schedule_activity(3)], Refused(SkipReason::OpenStep)),
        (true, vec![call(3)], Refused(SkipReason::OpenStep)),
        (true, vec![lock(3)], Refused(SkipReason::OpenStep)),
    ];
    for (is_before_failure, actions, problem) in cases {
        let mut partition = with_handler("c", true);
        let beside = if is_before_failure { actions.clone() } else { Vec::new() };
        partition.answer("a", [vec![child(1, "early"), child(2, "other")], beside].concat());
        partition.fail_early("early");
        if !is_before_failure {
            partition.answer("a", actions);
        }
        partition.pass(request(&["a", "early"], true, 1), &[("early", NeedsPerson(problem))]);
    }
}

#[test]
fn the_repair_of_one_child_leaves_its_siblings() {
    let mut partition = TestPartition::with_children(&["one", "two"]);
    partition.fail_early("one");
    partition.fail_early("two");
    partition.answer("a", vec![fail("TaskFailedError")]);
    partition.pass(request(&["a", "two"], false, 1), &[("two", Continues), ("a", Continues)]);
    assert_eq!((partition.record("one").status(), partition.child_ends()), (Failed, (1, 0)));
}

#[test]
fn an_outdated_plan_starts_nothing() {
    for change in ["purge", "handler", "timer"] {
        let mut partition = TestPartition::with_children(&["undone"]);
        partition.fail_and_refund("undone");
        let plan = partition.plan_pass(request(&["a"], true, 1));
        match change {
            "purge" => assert!(partition.try_purge("undone", false)),
            "handler" => {
                let handler = partition.handler_of("undone");
                assert!(partition.try_restart(&handler));
            }
            _ => drop(partition.answer("a", vec![timer(2, i64::MAX / 2)])),
        }
        partition.settle();
        partition.execute(plan);
        partition.await_children();
        assert!(read::head(&partition.rows, &key("undone")).is_none_or(|it| it.is_terminal()));
        // The parent waits for the restarted handler.
        assert_eq!(partition.child_ends(), (usize::from(change != "handler"), 0), "{change}");
    }
}

#[test]
fn nothing_starts_over_that_would_repeat_a_completed_descendant() {
    let mut partition = with_handler("n", true);
    partition.answer("a", vec![child(1, "middle")]);
    partition.answer("middle", vec![child(1, "paid")]);
    partition.answer("paid", end(Completed));
    partition.answer("middle", end(Failed));
    partition.answer("a", vec![fail("TaskFailedError")]);
    let handler = partition.handler_of("a");
    partition.begin_activity(&handler, 1);
    partition.answer(&handler, end(Completed));
    partition.pass(request(&["a"], true, 1), &[("a", NeedsPerson(CompletedChild))]);
    partition.pass(request(&["a", "middle"], true, 1), &[("middle", NeedsPerson(ParentStays))]);
}

#[test]
fn a_waiver_a_compensation_and_other_handlers_need_a_person() {
    let mut waived = with_handler("n", true);
    let handler = waived.leave_due("a", false, Failed);
    waived.waive(&handler, "a");
    let mut terminated = with_handler("n", true);
    terminated.leave_due("a", true, Terminated);
    let mut other = with_handler("n", false);
    other.fail_and_refund("a");
    let mut saga = TestPartition::upgraded();
    let ship = saga.begin_activity("a", 1);
    saga.fail_activity(&ship);
    saga.answer("a", vec![timer(2, 1), child(3, "refund")]);
    saga.answer("refund", end(Completed));
    saga.answer("a", vec![fail("TaskFailedError")]);
    for (mut partition, problem) in [
        (waived, WaivedBeforeStep),
        (terminated, HandlerTerminated),
        (other, OtherHandler),
        (saga, Compensated),
    ] {
        partition.pass(request(&["a"], true, 1), &[("a", NeedsPerson(problem))]);
    }
}

#[test]
fn a_handler_is_rewound_only_if_that_repeats_all_its_failed_steps() {
    for goes_on_after_failure in [false, true] {
        let mut partition = with_handler("n", true);
        partition.answer("a", end(Failed));
        let handler = partition.handler_of("a");
        let refund = partition.begin_activity(&handler, 1);
        partition.fail_activity(&refund);
        if goes_on_after_failure {
            partition.answer(&handler, vec![call(2)]);
            partition.run_batch("@e@1", "2");
        }
        partition.answer(&handler, vec![fail("RuntimeError")]);
        let rerun = || request(&["a"], goes_on_after_failure, 1);
        let preview = partition.plan_pass(rerun());
        let refunds = preview.steps.iter().filter(|it| it.effect() == StepEffect::Repeats);
        assert_eq!(refunds.count(), 1);
        assert_eq!(preview.handler_steps.len(), usize::from(goes_on_after_failure));
        partition.pass(rerun(), &[("a", HandlerRunsAgain)]);
        let record = partition.record(&handler);
        assert_eq!(
            (record.history().events() == 0, record.earlier().predecessors().len()),
            (goes_on_after_failure, 1)
        );
        assert!(!partition.try_restart("a"), "the undoing is still due");
    }
}

#[test]
fn a_handler_that_refuses_a_rewound_instance_does_not_block_it() {
    let mut partition = with_handler("n", true);
    partition.fail_early("a");
    partition.pass(request(&["a"], false, 1), &[("a", Continues)]);
    let step = partition.begin_activity("a", 1);
    partition.fail_activity(&step);
    partition.answer("a", vec![fail("TaskFailedError")]);
    let handler = partition.handler_of("a");
    partition.answer(&handler, end(Failed));
    partition.pass(request(&["a"], false, 1), &[("a", NeedsPerson(FailedAgain))]);
    partition.pass(request(&["a"], false, 2), &[("a", Continues)]);
    assert!(partition.record(&handler).is_waived());
}

#[test]
fn no_handler_starts_over_that_would_repeat_a_completed_child() {
    let mut partition = with_handler("n", true);
    partition.answer("a", end(Failed));
    let handler = partition.handler_of("a");
    let refund = partition.begin_activity(&handler, 1);
    partition.fail_activity(&refund);
    partition.answer(&handler, vec![child(2, "release")]);
    partition.answer("release", end(Completed));
    partition.answer(&handler, vec![fail("RuntimeError")]);
    partition.pass(request(&["a"], false, 1), &[("a", NeedsPerson(HandlerHasCompletedChild))]);
}

/// Version 0.1.2 has given the parent the failure at once, and has then refused its retries.
#[test]
fn a_parent_whose_retry_was_refused_is_rewound_after_the_compensation() {
    let mut partition = TestPartition::with_children(&["c"]);
    partition.command_set = Feature::AwaitedCompensations.command_set() - 1;
    let handler = partition.leave_due("c", true, Failed);
    partition.answer("a", vec![child(2, "c")]);
    partition.answer("a", vec![fail("TaskFailedError")]);
    partition.command_set = COMMAND_SET;
    let first = [("c", HandlerRunsAgain), ("c", NeedsPerson(IdInUse)), ("a", FollowsChildren)];
    partition.pass(request(&["a"], true, 1), &first);
    partition.answer(&handler, end(Completed));
    partition.try_repair(None).unwrap();
    partition.answer("a", Vec::new());
    assert_eq!(partition.record("c").status(), Pending);
    partition.answer("c", end(Completed));
    assert_eq!(partition.child_ends(), (1, 1));
}

#[test]
fn a_running_parent_keeps_its_deadline_its_timers_and_its_unread_events() {
    let mut partition = TestPartition { reports_ends: true, ..Default::default() };
    partition.change_rules(|rules| rules.deadlines.extend([("n".into(), 500_000)]));
    partition.start(start_request("a"));
    partition.answer("a", vec![child(1, "c"), timer(2, i64::MAX / 2)]);
    partition.answer("c", end(Failed));
    partition.answer("a", Vec::new());
    partition.raise_event("a", "approval");
    let before = partition.record("a");
    partition.now += 100 * SECOND;
    partition.execute(partition.plan_pass(request(&["a"], false, 1)));
    let after = partition.record("a");
    assert!(before.deadline().is_some() && before.generation() != after.generation());
    assert_eq!(
        (after.deadline(), after.events().unprocessed(), after.steps().pending()),
        (before.deadline(), 1, 2)
    );
}
