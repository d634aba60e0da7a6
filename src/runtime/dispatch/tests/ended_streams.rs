//! Leases that outlive their worker stream, and leases that end early.

use super::super::queue::{StreamEnd, TransferredLease};
use super::*;

const CONNECTED: StreamEnd = StreamEnd { is_connected: true, is_complete: false, exit: None };

fn open(hub: &mut HubQueue, id: u64, worker: &str) {
    let credit = [10; WorkKind::COUNT];
    hub.at(0).open_stream(id, StreamOffer { credit, worker: worker.into(), ..Default::default() });
}

/// A queue whose stream 1 of the worker "w" has received an activity.
fn busy_hub() -> HubQueue {
    busy_hub_with(times())
}

fn busy_hub_with(times: LeaseTimes) -> HubQueue {
    let mut hub = HubQueue::new(times);
    open(&mut hub, 1, "w");
    hub.mark_ready(activity(1), class(), WallTime(0));
    lease_next_item(&mut hub, 0, 7, 1);
    hub.streams.items_received(1, 1, 0);
    hub
}

#[test]
fn an_item_is_kept_while_the_connection_is_open() {
    let mut hub = busy_hub();
    hub.at(0).end_stream(1, CONNECTED);
    assert_eq!(hub.deadline(), Some(600 * SECOND));
    hub.at(20 * SECOND).end_stream(1, StreamEnd::default());
    // The gateway reports an unsent item late.
    hub.at(21 * SECOND).end_stream(1, CONNECTED);
    assert_eq!(hub.deadline(), Some(25 * SECOND));
}

#[test]
fn a_newer_stream_of_the_worker_takes_an_item_over_in_either_order() {
    for (opens_first, is_complete) in [(false, false), (true, false), (false, true)] {
        let mut hub = busy_hub();
        open(&mut hub, 2, if opens_first { "w" } else { "other" });
        hub.at(0).end_stream(1, StreamEnd { is_connected: false, is_complete, exit: None });
        if !opens_first {
            assert_eq!(hub.deadline(), Some(5 * SECOND));
            open(&mut hub, 3, "w");
        }
        assert_eq!(hub.deadline(), (!is_complete).then_some(600 * SECOND));
        hub.at(30 * SECOND).end_stream(if opens_first { 2 } else { 3 }, StreamEnd::default());
        assert_eq!(hub.deadline(), Some(35 * SECOND));
    }
}

/// Whether the activity of [`busy_hub`] is sent again at this second.
fn is_overdue(hub: &mut HubQueue, second: i64) -> bool {
    hub.update_deadlines();
    hub.check_invariants();
    !hub.at(second * SECOND).process_deadlines().is_empty()
}

#[test]
fn an_item_of_a_lost_gateway_stays_with_its_worker_until_it_is_overdue() {
    for (longest_run, overdue) in [(None, 600), (Some(1), 60), (Some(300), 900)] {
        let mut hub = busy_hub();
        longest_run.into_iter().for_each(|seconds| record_run(&mut hub, seconds));
        assert!(!is_overdue(&mut hub, 5000), "no result is lost so far");
        hub.at(0).close_stream(1);
        open(&mut hub, 2, "w");
        assert!(!is_overdue(&mut hub, overdue - 1));
        assert!(is_overdue(&mut hub, overdue));
    }
}

#[test]
fn a_copied_lease_waits_for_its_worker() {
    for (worker, end) in [("w", 620), ("other", 25)] {
        let copy = busy_hub().at(20 * SECOND).copy_leases(42).remove(0);
        let mut next = hub();
        let copy = TransferredLease { stream: None, ..copy };
        next.at(20 * SECOND).import_lease(100, class(), WallTime(0), copy);
        open(&mut next, 101, worker);
        assert!(!is_overdue(&mut next, end - 1));
        assert!(is_overdue(&mut next, end));
    }
}

#[test]
fn a_turn_without_a_result_is_sent_again_after_a_doubling_time() {
    let mut hub =
        HubQueue::new(LeaseTimes { first_turn: Some(Duration::from_secs(15)), ..times() });
    open(&mut hub, 1, "");
    hub.mark_ready(turn("a"), class(), WallTime(0));
    assign(&mut hub, 0, 1);
    assert_eq!(hub.deadline(), Some(300 * SECOND), "the worker may return no tokens");
    assert_eq!(hub.claim(&turn("a"), 1), ClaimResult::Current);
    hub.at(0).end_delivery(&turn("a"), 1, Cause::Resend);
    let mut now = 0;
    for (lease, seconds) in (2..).zip([15, 30, 60, 120, 240, 300, 300]) {
        assign(&mut hub, now, lease);
        now += seconds * SECOND;
        assert_eq!(hub.deadline(), Some(now));
        assert_eq!(hub.at(now).process_deadlines(), [turn("a")]);
    }
}

#[test]
fn an_item_that_is_taken_over_uses_the_capacity_of_the_new_stream() {
    let mut hub = busy_hub();
    hub.at(0).end_stream(1, CONNECTED);
    open(&mut hub, 2, "w");
    (2..20).for_each(|number| hub.mark_ready(activity(number), class(), WallTime(0)));
    assert_eq!((10..30).filter_map(|lease| assign(&mut hub, 0, lease)).count(), 9);
}

#[test]
fn a_failure_is_no_run_time_and_each_delivery_in_doubt_gets_twice_the_time() {
    let mut hub = busy_hub();
    hub.mark_ready(activity(2), class(), WallTime(0));
    lease_next_item(&mut hub, 0, 8, 2);
    hub.claim(&activity(2), 8);
    hub.ignore_run_time(&activity(2), 8);
    hub.at(SECOND).end_delivery(&activity(2), 8, Cause::Done);
    hub.doubt_all(0);
    let exported = hub.at(0).export_leases(&[activity(1)], 42).remove(0);
    assert_eq!(exported.remaining, Some(duration(600 * SECOND)), "the limit for an older leader");
    assert!(!is_overdue(&mut hub, 599) && is_overdue(&mut hub, 600));
    lease_next_item(&mut hub, 600 * SECOND, 9, 1);
    hub.doubt_all(600 * SECOND);
    assert!(!is_overdue(&mut hub, 1799) && is_overdue(&mut hub, 1800));
}

/// Records a run of all activities in these tests. It lasts from second 0 to second `seconds`.
pub(super) fn record_run(hub: &mut HubQueue, seconds: i64) {
    hub.mark_ready(activity(99), class(), WallTime(0));
    lease_next_item(hub, 0, 99, 99);
    hub.claim(&activity(99), 99);
    hub.at(seconds * SECOND).end_delivery(&activity(99), 99, Cause::Done);
}

fn break_connection(hub: &mut HubQueue, stream: u64, second: i64) {
    hub.at(second * SECOND).end_stream(stream, CONNECTED);
    hub.at(second * SECOND).end_stream(stream, StreamEnd::default());
    let offer = StreamOffer { credit: [10; 3], worker: "w".into(), ..Default::default() };
    hub.at(second * SECOND).open_stream(stream + 1, offer);
}

#[test]
fn an_item_is_in_doubt_after_a_broken_connection() {
    for (longest_run, broken, end) in [
        (Some(1), 0, 60),
        (Some(300), 20, 900),
        (None, 0, 600),
        // An item that has run for long gets time after the fault.
        (Some(1), 5000, 5060),
        (None, 5000, 5600),
    ] {
        let mut hub = busy_hub();
        longest_run.into_iter().for_each(|seconds| record_run(&mut hub, seconds));
        break_connection(&mut hub, 1, broken);
        break_connection(&mut hub, 2, broken + 30);
        assert_eq!(
            hub.item_status(&activity(1)).unwrap().sent_again_at,
            Some(WallTime(end * SECOND))
        );
        assert!(!is_overdue(&mut hub, end - 1) && is_overdue(&mut hub, end), "{end}");
    }
}

#[test]
fn a_longer_run_prolongs_a_doubt() {
    let mut hub = busy_hub();
    record_run(&mut hub, 1);
    break_connection(&mut hub, 1, 1);
    record_run(&mut hub, 50);
    assert_eq!(hub.at(149 * SECOND).process_deadlines(), []);
    assert_eq!(hub.at(150 * SECOND).process_deadlines(), [activity(1)]);
}

#[test]
fn a_lease_replaces_the_overdue_time_but_delays_no_lost_item_for_long() {
    for (lease, end) in [(200, 200), (86_400, 600)] {
        let mut hub =
            busy_hub_with(LeaseTimes { activity: Some(Duration::from_secs(lease)), ..times() });
        record_run(&mut hub, 0);
        break_connection(&mut hub, 1, 0);
        // The time in which the worker may return ends first.
        assert_eq!(hub.at(60 * SECOND).process_deadlines(), []);
        assert_eq!(hub.deadline(), Some(end * SECOND));
    }
}

#[test]
fn only_the_last_items_of_a_stopping_worker_are_in_doubt() {
    for (stop, is_complete, end) in [(4, false, 64), (5, false, 605), (4, true, 604)] {
        let mut hub = busy_hub();
        record_run(&mut hub, 1);
        hub.at(stop * SECOND)
            .end_stream(1, StreamEnd { is_connected: true, is_complete, exit: None });
        assert!(!is_overdue(&mut hub, end - 1) && is_overdue(&mut hub, end), "{end}");
    }
}

#[test]
fn a_leader_transfer_keeps_the_time_of_a_doubt() {
    let mut old = busy_hub();
    break_connection(&mut old, 1, 100);
    let lease = old.at(130 * SECOND).export_leases(&[activity(1)], 42).remove(0);
    let mut next = hub();
    open(&mut next, 2, "w");
    next.at(130 * SECOND).import_lease(100, class(), WallTime(0), lease);
    assert_eq!(next.deadline(), Some(700 * SECOND));
}
