//! Tests of the requests that arrive after a failure (S27).

use super::families::request;
use super::*;
use crate::repair::Problem::Refused;
use crate::repair::Treatment::*;
use crate::state::SkipReason;

#[test]
fn a_late_cancellation_or_termination_leaves_only_the_compensation_to_a_repair() {
    for (is_cancellation, is_during_compensation) in
        [(true, true), (true, false), (false, true), (false, false)]
    {
        let mut partition = with_handler("n", true);
        let stop = |partition: &mut TestPartition| match is_cancellation {
            true => partition.cancel("a", 60),
            false => assert!(partition.propose(terminate("a", None, false)).is_ok()),
        };
        partition.answer("a", end(Failed));
        let handler = partition.handler_of("a");
        let refund = partition.begin_activity(&handler, 1);
        partition.fail_activity(&refund);
        if is_during_compensation {
            stop(&mut partition);
        }
        partition.answer(&handler, end(Failed));
        if !is_during_compensation {
            stop(&mut partition);
        }

        partition.pass(request(&["a"], true, 1), &[("a", HandlerRunsAgain)]);
        partition.answer(&handler, end(Completed));
        partition.pass(request(&["a"], true, 1), &[("a", Stays)]);
        assert_eq!(partition.record("a").status(), Failed);
        partition.check_replay();
    }
}

#[test]
fn a_cancellation_between_the_plan_and_its_command_wins() {
    let mut partition = TestPartition::with_children(&["c"]);
    partition.fail_early("c");
    partition.answer("a", Vec::new());
    let plan = partition.plan_pass(request(&["a"], false, 1));
    partition.cancel("c", 60);
    partition.execute(plan);
    partition.answer("a", Vec::new());
    assert_eq!((partition.record("c").status(), partition.child_ends()), (Failed, (1, 0)));
}

#[test]
fn a_cancellation_is_refused_if_its_handler_can_no_longer_start() {
    let (mut partition, _) = with_steps("n", end(Failed));
    let cancel = Cancel { at: key("o"), reason: None, grace: 0 };
    assert!(!partition.propose(Command::Cancel(cancel)).is_ok());
    assert_eq!(partition.record("o").late_stop(), None);
}

#[test]
fn starting_over_delivers_the_events_that_nobody_has_seen() {
    let mut partition = with_handler("n", true);
    let charge = partition.begin_activity("a", 1);
    partition.raise_event("a", "for the turn");
    partition.answer("a", end(Failed));
    partition.raise_event("a", "for the handler");
    partition.complete_activity(&charge, "");
    let handler = partition.handler_of("a");
    assert!(partition.handler_text("a").contains("for the handler"));
    partition.raise_event("a", "during");
    partition.begin_activity(&handler, 1);
    partition.answer(&handler, end(Completed));
    partition.raise_event("a", "after");

    partition.pass(request(&["a"], true, 1), &[("a", StartsOver)]);
    assert_eq!(partition.news()[1..], ["EventRaised#-1 during", "EventRaised#-1 after"]);
}

#[test]
fn a_dropped_event_needs_a_person() {
    let mut partition = with_handler("none", true);
    partition.answer("a", end(Failed));
    partition.limits.history_events = 10;
    for _ in 0..11 {
        assert!(partition.raise_event("a", "order").is_ok());
    }
    partition
        .pass(request(&["a"], false, 1), &[("a", NeedsPerson(Refused(SkipReason::EventsDropped)))]);
}
