//! A cancel waits for all descendants, and a handler learns of those whose steps it lacks (S22).

use super::*;
use crate::tests::repairs::partition::child;

#[test]
fn each_started_descendant_without_a_report_counts_from_command_set_12_on() {
    for (command_set, expected) in [(11, 0), (12, 3)] {
        let mut partition = TestPartition { command_set, ..with_handler("n", false) };
        partition.start(start_request("taken"));
        partition.answer(
            "a",
            vec![child(1, "open"), child(2, "done"), child(3, "taken"), child(4, "a")],
        );
        partition.answer("done", [vec![child(1, "grandchild")], end(Completed)].concat());
        partition.answer("a", [vec![child(5, "last")], end(Failed)].concat());
        let input = partition.handler_input("a");
        assert_eq!(
            json!([input["omittedSteps"], input["isTruncated"]]),
            json!([expected, expected > 0])
        );
    }
}

#[test]
fn a_child_of_an_earlier_generation_counts_if_it_has_outlasted_the_last_continue_as_new() {
    for has_outlasted in [false, true] {
        let mut partition = with_handler("n", false);
        partition.answer("a", vec![child(1, "c")]);
        partition.answer("a", end(ContinuedAsNew));
        let mut ends = [("c", Completed), ("a", ContinuedAsNew)];
        ends.rotate_left(has_outlasted.into());
        for (instance, status) in ends {
            partition.answer(instance, end(status));
        }
        partition.answer("a", end(Failed));
        assert_eq!(partition.handler_input("a")["omittedSteps"], u8::from(has_outlasted));
    }
}

#[test]
fn a_cancel_waits_for_earlier_children_and_for_the_children_of_ended_ones() {
    for last in 0..3 {
        let mut partition = with_handler("n", false);
        // The search in a partition needs several messages for so many children.
        partition.answer("a", (0..300).map(|id| child(id, &format!("old{id}"))).collect());
        partition.answer("old0", [vec![child(1, "below-old")], end(Completed)].concat());
        partition.answer("a", end(ContinuedAsNew));
        partition.answer("a", vec![child(1, "new")]);
        partition.answer("new", [vec![child(1, "below-new")], end(Failed)].concat());
        let mut open =
            ["old99", "below-old", "below-new"].map(|id| partition.begin_activity(id, 1));
        open.rotate_left(last);
        partition.cancel("a", 60);
        for activity in &open {
            assert_eq!(partition.settled("a").status(), Running);
            partition.complete_activity(activity, "");
        }
        assert_eq!(partition.handler_input("a")["omittedSteps"], 301);
    }
}

#[test]
fn a_partition_that_does_not_answer_delays_a_cancel_only_by_a_minute() {
    let mut partition = with_handler("n", false);
    partition.answer("a", end(ContinuedAsNew));
    partition.propose(Command::Cancel(Cancel { at: key("a"), reason: None, grace: 0 }));
    for seconds in [1, 60] {
        assert_eq!(partition.record("a").status(), Running);
        partition.wait(seconds);
    }
    assert_eq!(partition.handler_input("a")["omittedSteps"], 1);
}
