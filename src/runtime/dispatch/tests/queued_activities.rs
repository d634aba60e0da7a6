//! Activities with a lease that wait inside their worker (R3.51).

use super::super::queue::StreamEnd;
use super::*;

/// A worker has received `count` activities at second 0. Their lease is 4 s.
fn hub_with_activities(count: u64) -> HubQueue {
    let mut hub = HubQueue::new(LeaseTimes { activity: Some(Duration::from_secs(4)), ..times() });
    stream(&mut hub, 1, 100);
    (1..=count).for_each(|number| send(&mut hub, number, number as i64));
    hub
}

fn send(hub: &mut HubQueue, number: u64, now: i64) {
    hub.mark_ready(activity(number), class(), WallTime(0));
    assert!(lease_next_item(hub, now, number, number as i32).is_some());
    hub.streams.items_received(1, 1, 10);
}

fn complete(hub: &mut HubQueue, number: u64, second: i64) {
    assert_eq!(hub.at(second * SECOND).claim(&activity(number), number), ClaimResult::Current);
    hub.end_delivery(&activity(number), number, Cause::Done);
}

#[test]
fn a_lease_begins_after_the_last_earlier_activity_and_at_most_ten_leases_pass() {
    for (earlier, end) in [(5, 9), (50, 41)] {
        let mut hub = hub_with_activities(earlier + 1);
        for second in 1..end {
            assert_eq!(hub.at(second * SECOND).process_deadlines(), [], "second {second}");
            if second as u64 <= earlier {
                complete(&mut hub, second as u64, second);
            }
        }
        assert!(hub.at(end * SECOND).process_deadlines().contains(&activity(earlier + 1)));
    }
}

#[test]
fn a_stopping_worker_works_off_its_queue() {
    let mut hub = hub_with_activities(3);
    complete(&mut hub, 1, 3);
    hub.at(3 * SECOND)
        .end_stream(1, StreamEnd { is_connected: true, is_complete: false, exit: None });
    assert_eq!(hub.at(6 * SECOND).process_deadlines(), []);
    complete(&mut hub, 2, 6);
    assert_eq!(hub.at(9 * SECOND).process_deadlines(), []);
    assert_eq!(hub.at(10 * SECOND).process_deadlines(), [activity(3)]);
}

#[test]
fn later_activities_do_not_prolong_the_lease_of_one_that_hangs() {
    let mut hub = hub_with_activities(4);
    (2..=4).for_each(|number| complete(&mut hub, number, 3));
    assert_eq!(hub.at(4 * SECOND + 1).process_deadlines(), [activity(1)]);
}

#[test]
fn progress_reaches_other_leaders_and_the_next_leader() {
    let (mut here, mut there) = (hub_with_activities(1), hub_with_activities(0));
    send(&mut there, 2, 2);
    complete(&mut here, 1, 3);
    let now = Uptime(3 * SECOND);
    let (stream, news) = here.streams.take_news(&here.leases, &here.rules, now).remove(0);
    assert_eq!((stream, news.oldest_answered), (1, Some(Uptime(1))));
    there.streams.merge_progress(1, now.since(Uptime(1)), now);

    let lease = there.at(5 * SECOND).export_leases(&[activity(2)], 42).remove(0);
    here.at(5 * SECOND).import_lease(100, class(), WallTime(0), lease);
    assert_eq!([here.deadline(), there.deadline()], [Some(7 * SECOND); 2]);
}

#[test]
fn further_copies_come_with_a_doubling_pause() {
    let (mut hub, mut now) = (hub_with_activities(0), 0);
    // Each worker gets only three copies.
    (2..=4).for_each(|id| stream(&mut hub, id, 100));
    for pause in [0, 4, 8, 16, 32, 64, 128, 256, 300, 300] {
        send(&mut hub, 1, now);
        let mut next = hub_with_activities(0);
        for id in 2..=4 {
            hub.streams.items_received(id, 1, 10);
            stream(&mut next, id, 100);
        }
        let lease = hub.at(now).export_leases(&[activity(1)], 42).remove(0);
        next.at(now).import_lease(100, class(), WallTime(0), lease);
        assert_eq!(next.deadline(), hub.deadline(), "after a leader transfer");
        now += (4 + pause) * SECOND;
        assert_eq!(hub.deadline(), Some(now));
        assert_eq!(hub.at(now).process_deadlines(), [activity(1)]);
    }
}
