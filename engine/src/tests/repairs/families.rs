//! Repairs, replacements and terminations of orchestrations with children.

use durahub_proto::wire;
use durahub_proto::wire::OrchestrationStatus::{
    Completed, ContinuedAsNew, Failed, Pending, Running, Terminated,
};

use super::number;
use super::partition::*;
use crate::Command;
use crate::command::{COMMAND_SET, Feature, Purge, PurgeTarget, RepairOptions};
use crate::read::{GetParent, Query as _};
use crate::repair::StepEffect;
use crate::state::SkipReason;
use crate::tests::HUB;
use crate::tests::builders::*;
use crate::tests::partition::TestPartition;

fn with_child() -> TestPartition {
    let mut partition = TestPartition::upgraded();
    partition.answer("a", vec![child(1, "c")]);
    partition
}

fn purge(instance: &str) -> Command {
    let targets = vec![PurgeTarget { instance: instance.into(), generation: 0 }];
    Command::Purge(Purge { hub: HUB, targets, ..Default::default() })
}

/// R4.44.
#[test]
fn a_replaced_child_fails_for_its_parent_and_no_rewind_overwrites_the_new_instance() {
    let mut partition = with_child();
    let policy = wire::OrchestrationIdReusePolicy {
        replaceable_status: vec![Pending.into(), Terminated.into()],
        ..Default::default()
    };
    partition.start(wire::CreateInstanceRequest {
        orchestration_id_reuse_policy: Some(policy),
        ..start_request("c")
    });
    partition.deliver_messages();
    let failure = "SubFailed#-1(1) \"sub-orchestration c was replaced by a new start\"";
    assert_eq!(partition.news(), [failure]);

    partition.answer("c", vec![action(1, complete(Completed))]);
    assert_eq!(partition.news(), [failure], "the new instance has no parent");
    partition.answer("a", vec![fail("TaskFailedError")]);
    assert_eq!(partition.try_repair(None), Err(SkipReason::ChildReplaced));
    partition.propose(purge("c"));
    assert!(partition.try_repair(None).unwrap().contains(&(StepEffect::StartsAgain, 0)));
}

#[test]
fn no_repair_starts_a_child_again_while_a_descendant_runs() {
    for (continues_as_new, is_purged) in [(false, false), (true, false), (false, true)] {
        let mut partition = with_child();
        let end = continues_as_new.then(|| action(2, complete(ContinuedAsNew)));
        partition.answer("c", [child(1, "grandchild")].into_iter().chain(end).collect());
        partition.answer("c", Vec::new());
        partition.propose(terminate("c", None, false));
        partition.answer("c", Vec::new());
        partition.answer("a", vec![fail("TaskFailedError")]);
        if is_purged {
            partition.propose(purge("c"));
        }
        // Only a reset starts a terminated child over, but a rewind does that for a purged one.
        let of_rewind = if is_purged { SkipReason::RunningChild } else { SkipReason::Stopped };
        for (step, reason) in [(None, of_rewind), (number(0), SkipReason::RunningChild)] {
            assert_eq!(partition.try_repair(step), Err(reason), "{continues_as_new} {is_purged}");
        }
        partition.propose(terminate("grandchild", None, false));
        assert_eq!(partition.try_repair(None), Err(SkipReason::Stopped));
        partition.try_repair(number(0)).unwrap();
    }
}

#[test]
fn a_reset_forgets_the_events_of_forgotten_descendants_and_keeps_their_histories() {
    let mut partition = with_child();
    partition.start(start_request("other"));
    partition.answer("c", vec![child(1, "grandchild")]);
    partition
        .answer("grandchild", vec![send_event(1, "a", "price"), action(2, complete(Completed))]);
    partition.answer("other", vec![send_event(1, "a", "approved")]);
    partition.answer("c", vec![fail("KeyError")]);
    partition.answer("a", vec![fail("TaskFailedError")]);

    assert!(partition.try_repair(number(0)).unwrap().contains(&(StepEffect::Dropped, 1)));
    assert_eq!(partition.news(), ["EventRaised#-1 approved"]);
    partition.answer("a", vec![child(1, "c")]);
    let child = partition.record("c");
    assert_eq!(
        (
            child.status(),
            child.earlier().predecessors().len(),
            child.earlier().predecessors()[0].status()
        ),
        (Pending, 1, Failed)
    );
}

/// R2.51.
#[test]
fn a_recursive_termination_of_an_ended_parent_reaches_its_children() {
    let mut partition = with_child();
    partition.answer("a", vec![fail("KeyError")]);
    partition.propose(terminate("a", None, true));
    partition.deliver_messages();
    assert_eq!(["a", "c"].map(|id| partition.record(id).status()), [Failed, Terminated]);
}

#[test]
fn deferred_children_continue_after_the_first_turn_of_their_parent() {
    for is_reset_meanwhile in [false, true] {
        let mut partition = with_child();
        partition.answer("a", vec![schedule_activity(2)]);
        partition.answer("c", vec![fail("KeyError")]);
        partition.answer("a", vec![fail("TaskFailedError")]);

        let options = Some(RepairOptions { defers_children: true, ..Default::default() });
        partition.try_repair_with(None, options.clone()).unwrap();
        if is_reset_meanwhile {
            partition.try_repair_with(number(1), options).unwrap();
        }
        assert_eq!(partition.record("c").status(), Failed);
        partition.answer("a", Vec::new());
        assert_eq!(partition.record("c").status(), Running);
        partition.answer("c", vec![action(1, complete(Completed))]);
        assert_eq!(partition.news(), ["SubCompleted#-1(1)"]);
    }
}

#[test]
fn a_child_that_ends_while_its_message_is_deferred_keeps_this_end() {
    for is_terminated in [true, false] {
        let mut partition = with_child();
        partition.answer("a", vec![fail("KeyError")]);
        let options = Some(RepairOptions { defers_children: true, ..Default::default() });
        assert_eq!(partition.try_repair_with(None, options), Ok(Vec::new()));

        partition.now += 1000;
        match is_terminated {
            true => partition.propose(terminate("c", None, false)),
            false => partition.answer("c", vec![fail("KeyError")]),
        };
        partition.deliver_messages();
        partition.answer("a", Vec::new());
        assert!(partition.record("c").is_terminal());
        assert!(matches!(&partition.news()[..], [one] if one.starts_with("SubFailed")));
    }
}

#[test]
fn a_parent_needs_a_child_only_while_a_rewind_could_use_it() {
    let is_needed = |partition: &TestPartition| {
        let child = partition.record("c");
        let query = GetParent { child: key("c"), parent: child.parent_ref().unwrap() };
        query.run(&partition.rows).may_need(child.status())
    };
    for (end, expected) in
        [(Failed, true), (Completed, false), (Terminated, false), (ContinuedAsNew, false)]
    {
        let mut partition = with_child();
        partition.answer("c", vec![fail("KeyError")]);
        assert!(is_needed(&partition));
        partition.answer("a", vec![action(2, complete(end))]);
        assert_eq!(is_needed(&partition), expected, "{end:?}");
    }
    // Version 0.1.2 has not kept the result of a child for a failed parent.
    let before_kept_results = Feature::LateRequests.command_set() - 1;
    for (has_parent_failed, command_set, lacks_result) in
        [(false, COMMAND_SET, false), (true, COMMAND_SET, false), (true, before_kept_results, true)]
    {
        let mut partition = TestPartition { command_set, ..with_child() };
        partition.answer("a", Vec::from_iter(has_parent_failed.then(|| fail("KeyError"))));
        partition.answer("c", vec![action(1, complete(Completed))]);
        assert_eq!(is_needed(&partition), lacks_result, "{has_parent_failed} {command_set}");
    }
}
