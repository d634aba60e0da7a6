//! Workers that list the items which they hold (R10.5).

use durahub_engine::command::BatchId;

use super::super::queue::token::{CompletionToken, LeasedWork};
use super::super::queue::{HeldItems, StreamEnd, TransferredLease};
use super::workers::work;
use super::*;

/// The token of the activity `number` in [`busy_hub`].
fn token(number: u64) -> String {
    CompletionToken::new(42, 10 + number, work(&activity(number), number as i32)).to_text()
}

fn open(hub: &mut HubQueue, id: u64, stream_number: u64, held: &[u64]) {
    let tokens: Vec<_> = held.iter().copied().map(token).collect();
    let (credit, held) = ([10; WorkKind::COUNT], HeldItems::new(stream_number, &tokens));
    hub.at(0)
        .open_stream(id, StreamOffer { credit, worker: "w".into(), held, ..Default::default() });
}

/// A queue that has sent the activities 1 and 2 on the first stream of a worker.
fn busy_hub() -> HubQueue {
    let mut hub = hub();
    open(&mut hub, 1, 1, &[]);
    for number in [1, 2] {
        hub.mark_ready(activity(number), class(), WallTime(0));
        lease_next_item(&mut hub, 0, 10 + number, number as i32);
    }
    hub.streams.items_received(1, 2, 0);
    hub
}

#[test]
fn a_listed_item_stays_without_a_limit_and_another_is_free_at_once() {
    for end in ["unnoticed", "closed", "gateway lost"] {
        let mut hub = busy_hub();
        match end {
            "closed" => hub.at(0).end_stream(1, StreamEnd::default()),
            "gateway lost" => hub.at(0).close_stream(1),
            _ => {}
        }
        open(&mut hub, 2, 2, &[1]);
        assert_eq!(hub.at(0).process_deadlines(), [activity(2)], "{end}");
        assert_eq!(assign(&mut hub, 0, 20), Some((activity(2), 2)), "{end}");
        hub.update_deadlines();
        assert_eq!(hub.deadline(), None, "{end}");
    }
}

#[test]
fn a_stream_that_is_announced_again_frees_nothing() {
    let mut hub = busy_hub();
    hub.at(0).close_stream(1);
    open(&mut hub, 2, 1, &[]);
    assert_eq!(hub.at(0).process_deadlines(), []);
}

#[test]
fn an_earlier_stream_that_is_announced_late_gets_no_work() {
    let mut hub = hub();
    open(&mut hub, 1, 2, &[]);
    open(&mut hub, 2, 1, &[]);
    for number in [1, 2] {
        hub.mark_ready(activity(number), class(), WallTime(0));
        assert_eq!(assign(&mut hub, 0, number), Some((activity(number), 1)));
    }
}

#[test]
fn the_list_applies_to_the_leases_of_a_lost_leader_in_either_order() {
    for opens_first in [false, true] {
        let mut next = hub();
        if opens_first {
            open(&mut next, 1, 2, &[1]);
        }
        for (id, copy) in (100..).zip(busy_hub().at(0).copy_leases(42)) {
            let copy = TransferredLease { stream: None, ..copy };
            next.at(0).import_lease(id, class(), WallTime(0), copy);
        }
        if !opens_first {
            open(&mut next, 200, 2, &[1]);
        }
        assert_eq!(next.at(0).process_deadlines(), [activity(2)]);
        next.update_deadlines();
        assert_eq!(next.deadline(), None, "{opens_first}");
    }
}

#[test]
fn a_listed_activity_gets_its_lease_back_after_a_long_outage() {
    let mut hub = busy_hub();
    hub.at(0).end_stream(1, StreamEnd::default());
    assert_eq!(hub.at(30 * SECOND).process_deadlines().len(), 2);
    open(&mut hub, 2, 2, &[1]);
    assert_eq!(assign(&mut hub, 0, 20), Some((activity(2), 2)));
    assert_eq!(assign(&mut hub, 0, 21), None);
    assert_eq!(hub.claim(&activity(1), 11), ClaimResult::Current);
}

#[test]
fn a_new_leader_gives_a_recently_listed_activity_its_lease() {
    let mut next = hub();
    open(&mut next, 1, 2, &[1]);
    assert!(next.at(30 * SECOND).listed_leases().is_empty());
    for lease in next.at(SECOND).listed_leases() {
        next.at(SECOND).import_lease(100, class(), WallTime(0), lease);
    }
    assert_eq!(next.leases.imported(&activity(1), (42, 11)), Some(100));
    assert_eq!(next.at(30 * SECOND).process_deadlines(), []);
}

#[test]
fn an_abandon_prevents_only_the_return_of_its_own_lease() {
    for is_last_end in [true, false] {
        let mut hub = busy_hub();
        hub.at(0).end_delivery(&activity(1), 11, Cause::Abandoned);
        if !is_last_end {
            hub.at(30 * SECOND).process_deadlines();
            lease_next_item(&mut hub, 30 * SECOND, 11, 1);
            hub.at(30 * SECOND).end_delivery(&activity(1), 11, Cause::Unanswered);
        }
        open(&mut hub, 2, 2, &[1, 2]);
        assert_eq!(assign(&mut hub, 30 * SECOND, 20).is_some(), is_last_end);
    }
}

fn open_renewing(hub: &mut HubQueue, id: u64, held: &[u64]) {
    let mut held = HeldItems::new(2, &held.iter().copied().map(token).collect::<Vec<_>>());
    held.is_renewed = true;
    let credit = [10; WorkKind::COUNT];
    hub.at(0).open_stream(
        id,
        StreamOffer { credit, worker: id.to_string(), held, ..Default::default() },
    );
}

/// A queue whose node has started at the time 0, with three older activities.
fn restarted_hub() -> HubQueue {
    let mut hub = hub();
    hub.at(0).wait_for_lists(WallTime(0));
    (1..=3).for_each(|number| hub.mark_ready(activity(number), class(), WallTime(-1)));
    hub
}

#[test]
fn after_a_start_older_activities_wait_for_the_lists_of_all_workers() {
    let mut hub = restarted_hub();
    open_renewing(&mut hub, 1, &[1]);
    assert_eq!(assign(&mut hub, 0, 20), None);
    open_renewing(&mut hub, 2, &[2]);
    assert_eq!(hub.deadline(), Some(3 * SECOND));
    hub.at(3 * SECOND).process_deadlines();
    assert_eq!(assign(&mut hub, 3 * SECOND, 20), Some((activity(3), 1)));
    assert_eq!(assign(&mut hub, 3 * SECOND, 21), None);
    hub.update_deadlines();
    assert_eq!(hub.deadline(), None, "no listed activity is in doubt");
}

#[test]
fn after_a_start_turns_newer_work_and_workers_without_a_list_do_not_wait() {
    let mut hub = restarted_hub();
    open_renewing(&mut hub, 1, &[]);
    hub.mark_ready(turn("a"), class(), WallTime(-1));
    hub.mark_ready(activity(4), class(), WallTime(0));
    assert_eq!(assign(&mut hub, 0, 20), Some((turn("a"), 1)));
    assert_eq!(assign(&mut hub, 0, 21), Some((activity(4), 1)));
    stream(&mut hub, 2, 10);
    for number in 1..=3 {
        assert_eq!(assign(&mut hub, 0, 30 + number), Some((activity(number), 2)));
    }
}

#[test]
fn a_list_that_arrives_before_its_item_applies_at_the_end_of_the_wait() {
    let mut hub = hub();
    hub.at(0).wait_for_lists(WallTime(0));
    open_renewing(&mut hub, 1, &[1]);
    hub.mark_ready(activity(1), class(), WallTime(-1));
    hub.at(3 * SECOND).process_deadlines();
    assert_eq!(hub.leases.imported(&activity(1), (42, 11)), Some(11));
}

#[test]
fn a_restored_lease_ends_if_its_worker_does_not_renew_its_list() {
    let mut hub = restarted_hub();
    open(&mut hub, 1, 2, &[1]);
    assert_eq!(hub.at(3600 * SECOND).process_deadlines(), [activity(1)]);
}

#[test]
fn the_newest_listed_batch_gets_the_lease_and_later_operations_follow_it() {
    let key = WorkKey::Entity { instance: "@a@1".into() };
    let token = |version| {
        let batch = BatchId { instance: "@a@1".into(), version, ..Default::default() };
        CompletionToken::new(42, version, LeasedWork::Entity(batch)).to_text()
    };
    let mut hub = hub();
    hub.mark_ready(key.clone(), class(), WallTime(0));
    let held = HeldItems::new(2, &[1, 5, 9, 3].map(token));
    hub.at(0)
        .open_stream(1, StreamOffer { credit: [10; WorkKind::COUNT], held, ..Default::default() });
    assert_eq!(hub.leases.imported(&key, (42, 9)), Some(9));
    hub.at(0).end_delivery(&key, 9, Cause::Done);
    assert_eq!(assign(&mut hub, 0, 20), Some((key, 1)));
}

#[test]
fn after_a_start_a_large_item_waits_for_the_worker_that_accepts_it() {
    let mut hub = restarted_hub();
    let mut large = StreamOffer { held: HeldItems::new(1, &[]), ..Default::default() };
    large.format.receive_bytes = 2000;
    hub.at(0).open_stream(1, large);
    stream(&mut hub, 2, 10);
    let to_small = hub.at(0).assign(20).unwrap();
    assert!(hub.at(0).require_larger_messages(&to_small, 1000));
}
