//! Tests of the parent `a`, which waits for the compensation of its child `c` (S28).

use super::*;
use crate::command::Restart;

/// Returns the id of the failed handler too.
fn waiting_parent() -> (TestPartition, String) {
    let mut partition = TestPartition::with_children(&["c"]);
    let handler = partition.leave_due("c", true, Failed);
    assert_eq!((partition.record("c").status(), partition.child_ends()), (Failed, (0, 0)));
    (partition, handler)
}

#[test]
fn the_failure_is_retriable_after_the_compensation_but_not_after_a_waiver() {
    for is_waived in [false, true] {
        let (mut partition, handler) = waiting_parent();
        if is_waived {
            partition.waive(&handler, "c");
        } else {
            partition.propose(Command::Restart(Restart {
                hub: HUB,
                instance: handler.clone(),
                is_retry: false,
            }));
            partition.settle();
            assert_eq!(partition.child_ends(), (0, 0));
            partition.answer(&handler, end(Completed));
        }
        assert_eq!(partition.child_ends(), (1, 0));
        assert_eq!(partition.last_failure_of_child("a").unwrap().is_non_retriable, is_waived);
        partition.check_replay();
    }
}

#[test]
fn a_parent_that_stops_begins_its_own_compensation() {
    for cause in ["cancelled", "terminated", "failed"] {
        let (mut partition, _) = waiting_parent();
        partition.change_rules(|rules| {
            rules.on_cancel.insert("n".into(), "undo".into());
            rules.on_failure.insert("n".into(), "undo".into());
            rules.compensation.extend(["on-cancel:n".into(), "on-failure:n".into()]);
        });
        match cause {
            "cancelled" => partition.cancel("a", 600),
            "failed" => drop(partition.answer("a", end(Failed))),
            _ => {
                partition.propose(terminate("a", None, false));
                partition.answer("a", end(Terminated));
            }
        }
        let input = partition.handler_input("a");
        assert_eq!(
            json!([input["cause"], input["steps"][0]["handlerStatus"]]),
            json!([cause, "failed"])
        );
        assert_eq!(statuses(&input), ["failed"]);
    }
}

#[test]
fn the_parent_waits_even_if_the_rule_was_removed_meanwhile() {
    let mut partition = TestPartition::with_children(&["c"]);
    partition.answer("c", end(Failed));
    let handler = partition.handler_of("c");
    partition
        .change_rules(|rules| *rules = EndRules { revision: rules.revision, ..Default::default() });
    partition.answer(&handler, end(Failed));
    assert_eq!((partition.record("c").status(), partition.child_ends()), (Failed, (0, 0)));
}
