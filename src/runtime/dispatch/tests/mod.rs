//! Tests of dispatch. The tests in this file call the work queue of one task hub directly. They use no clock, no rows
//! and no network.
//!
//! - [`workers`]: workers without completion tokens, completions in parts, large histories, abandoned items;
//! - [`lease_transfer`]: leases that move to the next leader;
//! - [`random`]: items that end or block their workers, and frozen workers;
//! - [`test_node`]: a dispatcher on a node with one partition in memory, and callers that disconnect or repeat a call;
//! - [`background`]: the background tasks of such a node;
//! - [`streams`]: a worker at the gateway of one node, the leader on another node;
//! - [`waiting_calls`]: calls from other nodes that wait for an instance;
//! - [`remote_leader`]: a node that has lost the leadership and does not know it yet;
//! - [`trees`]: instances with very many children.

mod background;
mod ended_streams;
mod held_items;
mod inspect;
mod lease_transfer;
mod queued_activities;
mod random;
mod redeliveries;
mod remote_leader;
mod sessions;
mod streams;
pub(super) mod test_node;
mod trees;
mod unread_streams;
mod waiting_calls;
mod workers;

use std::time::Duration;

use durahub_engine::WorkClass;

use self::workers::lease_next_item;
use crate::dispatch::queue::time::duration;
use crate::dispatch::queue::{
    Assignment, Cause, ClaimResult, ClockReading, CreditChange, CreditNotice, Event, HubQueue,
    LeaseTimes, StreamOffer, Uptime, WallTime, WorkKey, WorkKind,
};

const SECOND: i64 = 1_000_000_000;

impl HubQueue {
    /// Sets both clocks, in nanoseconds.
    fn at(&mut self, time: i64) -> &mut HubQueue {
        self.now = ClockReading { uptime: Uptime(time), wall: WallTime(time) };
        self
    }

    fn deadline(&self) -> Option<i64> {
        self.next_deadline().map(|time| time.0)
    }

    fn doubt_all(&mut self, time: i64) {
        self.leases.doubt_all(&self.rules, Uptime(time));
    }

    fn slow_batches(&self) -> usize {
        self.events.iter().filter(|it| matches!(it, Event::SlowBatch(_))).count()
    }
}

fn hub() -> HubQueue {
    HubQueue::new(times())
}

fn times() -> LeaseTimes {
    LeaseTimes {
        turn: Duration::from_secs(300),
        first_turn: None,
        entity: Duration::from_secs(60),
        activity: None,
        grace: Duration::from_secs(5),
        proxy_grace: Duration::ZERO,
        overdue: Duration::from_secs(60),
        live_worker: Duration::from_secs(600),
    }
}

fn turn(instance: &str) -> WorkKey {
    WorkKey::Turn { instance: instance.into() }
}

fn activity(number: u64) -> WorkKey {
    WorkKey::Activity { instance: "a".into(), generation: 1, number }
}

fn class() -> WorkClass {
    WorkClass::new("N", "")
}

fn stream(hub: &mut HubQueue, id: u64, capacity: usize) {
    hub.open_stream(id, StreamOffer { credit: [capacity; WorkKind::COUNT], ..Default::default() });
}

fn assign(hub: &mut HubQueue, now: i64, lease: u64) -> Option<(WorkKey, u64)> {
    hub.at(now).assign(lease).map(|Assignment { key, stream, .. }| (key, stream))
}

#[test]
fn new_work_for_a_leased_item_waits_for_the_end_of_the_lease() {
    let mut hub = hub();
    stream(&mut hub, 1, 10);
    hub.mark_ready(turn("a"), class(), WallTime(0));
    hub.mark_ready(turn("a"), class(), WallTime(0));
    assert_eq!(assign(&mut hub, 0, 7), Some((turn("a"), 1)));
    assert_eq!(assign(&mut hub, 0, 8), None);
    hub.mark_ready(turn("a"), class(), WallTime(0));
    assert_eq!(assign(&mut hub, 0, 8), None, "R3.16");
    assert_eq!(hub.claim(&turn("a"), 7), ClaimResult::Current);
    assert_eq!(
        hub.claim(&turn("a"), 7),
        ClaimResult::InProgress,
        "a repeated completion must wait"
    );
    hub.at(0).end_delivery(&turn("a"), 7, Cause::Done);
    assert_eq!(assign(&mut hub, 0, 9), Some((turn("a"), 1)), "the new work is not lost");
    hub.at(0).end_delivery(&turn("a"), 9, Cause::Done);
    assert_eq!(assign(&mut hub, 0, 10), None);
    assert_eq!(hub.claim(&turn("a"), 9), ClaimResult::Unleased);
}

/// R3.21, R3.22: some workers handle one item at a time. A new item must not wait there behind an item of another kind.
#[test]
fn the_stream_with_the_fewest_unfinished_items_comes_first() {
    let mut hub = hub();
    stream(&mut hub, 1, 10);
    stream(&mut hub, 2, 2);
    hub.mark_ready(activity(0), class(), WallTime(0));
    assert_eq!(assign(&mut hub, 0, 0), Some((activity(0), 1)));
    hub.mark_ready(turn("a"), class(), WallTime(0));
    assert_eq!(assign(&mut hub, 0, 1), Some((turn("a"), 2)), "stream 1 is busy");
    for number in 1..=6 {
        hub.mark_ready(activity(number), class(), WallTime(0));
    }
    let streams: Vec<u64> =
        (2..7).filter_map(|lease| Some(assign(&mut hub, 0, lease)?.1)).collect();
    assert_eq!(streams, [1, 2, 1, 2, 1], "stream 2 accepts only 2 activities");
    hub.at(0).end_delivery(&activity(2), 3, Cause::Done);
    assert_eq!(assign(&mut hub, 0, 7), Some((activity(6), 2)));
    assert_eq!(hub.counts(WorkKind::Activity), (0, 6));
}

#[test]
fn items_of_a_closed_stream_are_ready_after_the_grace_period() {
    let mut hub = hub();
    stream(&mut hub, 1, 10);
    hub.mark_ready(turn("a"), class(), WallTime(0));
    hub.mark_ready(activity(1), class(), WallTime(0));
    assert!(assign(&mut hub, 0, 1).is_some() && assign(&mut hub, 0, 2).is_some());
    hub.at(0).close_stream(1);
    stream(&mut hub, 2, 10);
    assert!(hub.at(4 * SECOND).process_deadlines().is_empty());
    assert_eq!(hub.claim(&turn("a"), 1), ClaimResult::Current, "R1.42");
    assert_eq!(
        hub.at(5 * SECOND).process_deadlines(),
        [activity(1)],
        "a lease does not expire while its completion is being committed"
    );
    assert_eq!(assign(&mut hub, 5 * SECOND, 3), Some((activity(1), 2)));
    assert_eq!(hub.claim(&activity(1), 2), ClaimResult::Stale, "R3.54");
    hub.at(5 * SECOND).end_delivery(&turn("a"), 1, Cause::Done);
    assert_eq!(
        hub.deadline(),
        None,
        "an activity has no time limit while its stream is open (R3.51)"
    );
}

#[test]
fn a_lease_expires_while_its_stream_is_open() {
    let mut hub = hub();
    stream(&mut hub, 1, 10);
    hub.mark_ready(turn("a"), class(), WallTime(0));
    assert!(assign(&mut hub, 0, 1).is_some());
    assert_eq!(hub.deadline(), Some(300 * SECOND));
    assert_eq!(hub.at(300 * SECOND).process_deadlines(), [turn("a")]);
    assert_eq!(assign(&mut hub, 300 * SECOND, 2), Some((turn("a"), 1)));
}

/// After a completion with an unknown outcome, the worker may have given up. So another worker must get the item later,
/// even if the lease has no time limit.
#[test]
fn a_lease_remains_for_a_limited_time_after_an_unknown_outcome() {
    let mut hub = hub();
    stream(&mut hub, 1, 10);
    hub.mark_ready(activity(1), class(), WallTime(0));
    assert!(assign(&mut hub, 0, 1).is_some());
    assert_eq!(hub.claim(&activity(1), 1), ClaimResult::Current);
    hub.at(0).release_claim(&activity(1), 1);
    assert_eq!(assign(&mut hub, 0, 2), None, "the lease remains");
    assert_eq!(
        hub.claim(&activity(1), 1),
        ClaimResult::Current,
        "the worker sent the completion again"
    );
    hub.at(SECOND).release_claim(&activity(1), 1);
    assert_eq!(
        hub.deadline(),
        Some(15 * SECOND),
        "the time limit counts from the first unknown outcome"
    );
    assert_eq!(hub.at(15 * SECOND).process_deadlines(), [activity(1)]);
    assert_eq!(
        hub.claim(&activity(1), 1),
        ClaimResult::Current,
        "a late completion is accepted, because no other worker has the item"
    );
    hub.at(15 * SECOND).end_delivery(&activity(1), 1, Cause::Done);
    assert_eq!(hub.deadline(), None);
    // The time limit does not extend a lease that expires earlier.
    hub.mark_ready(turn("a"), class(), WallTime(0));
    assert!(assign(&mut hub, 0, 3).is_some());
    assert_eq!(hub.claim(&turn("a"), 3), ClaimResult::Current);
    hub.at(290 * SECOND).release_claim(&turn("a"), 3);
    assert_eq!(hub.deadline(), Some(300 * SECOND));
}

#[test]
fn the_delay_of_an_abandoned_item_grows() {
    let mut hub = hub();
    stream(&mut hub, 1, 10);
    hub.mark_ready(turn("a"), class(), WallTime(0));
    let mut now = 0;
    for (lease, delay) in [(1, 1), (2, 2), (3, 4), (4, 8), (5, 16), (6, 32), (7, 60), (8, 60)] {
        assert!(assign(&mut hub, now, lease).is_some());
        hub.at(now).end_delivery(&turn("a"), lease, Cause::Abandoned);
        hub.mark_ready(turn("a"), class(), WallTime(0));
        assert_eq!(assign(&mut hub, now, 99), None, "new work does not shorten the delay (R3.62)");
        assert_eq!(hub.deadline(), Some(now + delay * SECOND));
        now += delay * SECOND;
        assert!(hub.at(now).process_deadlines().is_empty());
    }
}

#[test]
fn a_blocked_connection_gets_a_limited_number_of_items() {
    let mut hub = hub();
    stream(&mut hub, 1, 100_000);
    for number in 0..1_000 {
        hub.mark_ready(activity(number), class(), WallTime(0));
    }
    let sent = (0..1_000).filter_map(|lease| lease_next_item(&mut hub, 0, lease, 1)).count();
    assert_eq!(sent, 64, "R1: memory stays bounded");
    assert!(hub.streams.items_received(1, 1, 0), "the connection can receive items again");
    assert!(lease_next_item(&mut hub, 0, 5_000, 1).is_some());
    assert!(lease_next_item(&mut hub, 0, 5_001, 1).is_none());
}

#[test]
fn a_node_forgets_the_items_of_a_partition_that_it_no_longer_leads() {
    let mut hub = hub();
    stream(&mut hub, 1, 1);
    for instance in ["mine-1", "mine-2", "other"] {
        hub.mark_ready(turn(instance), class(), WallTime(0));
    }
    assert_eq!(assign(&mut hub, 0, 1), Some((turn("mine-1"), 1)));
    hub.at(0).forget_partition(|instance| instance.starts_with("mine"));
    assert_eq!(hub.deadline(), None);
    assert_eq!(assign(&mut hub, 0, 2), Some((turn("other"), 1)));
    assert!(hub.is_busy());
}

/// The messages about credit that the gateway of stream 1 receives.
fn credit_changes(hub: &mut HubQueue) -> Vec<CreditChange> {
    let notices = hub.credit_notices(true).into_iter();
    notices
        .map(|CreditNotice { stream, change: about, .. }| {
            (stream == 1).then_some(about).expect("stream 1")
        })
        .collect()
}

#[test]
fn a_leader_requests_credit_and_returns_revoked_credit() {
    use CreditChange::{Requested, Returned};
    let mut hub = hub();
    stream(&mut hub, 1, 1);
    for number in 0..4 {
        hub.mark_ready(activity(number), class(), WallTime(0));
    }
    assert!(assign(&mut hub, 0, 1).is_some() && assign(&mut hub, 0, 2).is_none());
    assert_eq!(credit_changes(&mut hub), [Requested(3)]);
    assert_eq!(credit_changes(&mut hub), [], "the request is not repeated");
    // The gateway grants credit for one item, and at the same time it wants credit for one item back. The leader may
    // use the new credit first. It returns credit when a lease ends.
    hub.streams.grant_credit(1, WorkKind::Activity, 1);
    hub.streams.revoke_credit(1, WorkKind::Activity, 0, 1);
    assert!(assign(&mut hub, 0, 3).is_some() && assign(&mut hub, 0, 4).is_none());
    assert_eq!(credit_changes(&mut hub), [], "the request for 2 more credits is still open");
    hub.at(0).end_delivery(&activity(0), 1, Cause::Done);
    assert!(assign(&mut hub, 0, 5).is_none(), "its credit must be returned");
    assert_eq!(credit_changes(&mut hub), [Returned(1)]);
    hub.at(0).end_delivery(&activity(1), 3, Cause::Done);
    assert!(assign(&mut hub, 0, 6).is_some(), "the next credit can be used again");
    // The leader returns unused credit that the gateway wants back.
    hub.streams.revoke_credit(1, WorkKind::Activity, 5, 0);
    hub.streams.grant_credit(1, WorkKind::Activity, 2);
    assert!(assign(&mut hub, 0, 7).is_some() && assign(&mut hub, 0, 8).is_none());
    assert_eq!(credit_changes(&mut hub), [Returned(1)]);
    assert_eq!(hub.counts(WorkKind::Activity), (0, 2));
}

#[test]
fn a_credit_request_is_cancelled_when_no_item_waits() {
    use CreditChange::Requested;
    let mut hub = hub();
    stream(&mut hub, 1, 0);
    assert_eq!(credit_changes(&mut hub), []);
    hub.mark_ready(turn("a"), class(), WallTime(0));
    assert_eq!(credit_changes(&mut hub), [Requested(1)]);
    hub.at(0).forget_partition(|_| true);
    assert_eq!(credit_changes(&mut hub), [Requested(0)]);
    hub.mark_ready(turn("b"), class(), WallTime(0));
    assert!(hub.credit_notices(false).is_empty(), "a node that sends no items requests no credit");
    assert_eq!(credit_changes(&mut hub), [Requested(1)]);
}

fn entity(name: &str) -> WorkKey {
    WorkKey::Entity { instance: name.into() }
}

/// R3.16, R3.51, R5.42: the lease of an entity batch expires. Operations that arrive during the lease are not lost.
#[test]
fn an_entity_batch_is_slow_after_one_lease_and_sent_again_after_five() {
    let mut hub = hub();
    stream(&mut hub, 1, 10);
    hub.mark_ready(entity("@a@1"), class(), WallTime(0));
    assert_eq!(assign(&mut hub, 0, 7), Some((entity("@a@1"), 1)));
    hub.mark_ready(entity("@a@1"), class(), WallTime(1));
    assert_eq!(assign(&mut hub, 1, 8), None, "only one batch of an entity is leased at a time");
    assert_eq!((hub.at(59 * SECOND).process_deadlines(), hub.slow_batches()), (vec![], 0));
    assert_eq!((hub.at(60 * SECOND).process_deadlines(), hub.slow_batches()), (vec![], 1));
    assert_eq!(hub.at(299 * SECOND).process_deadlines(), []);
    assert_eq!(hub.at(300 * SECOND).process_deadlines(), [entity("@a@1")]);
    assert!(hub.at(300 * SECOND).assign(9).is_some_and(|again| again.operations == 1));
    assert_eq!(hub.claim(&entity("@a@1"), 7), ClaimResult::Stale);
    assert_eq!(hub.claim(&entity("@a@1"), 9), ClaimResult::Current);
    hub.at(300 * SECOND).end_delivery(&entity("@a@1"), 9, Cause::Done);
    assert_eq!(assign(&mut hub, 300 * SECOND, 10), None);
}

/// R3.62, R3.73: after each failed batch, the entity waits longer for the next delivery, from one second up to one
/// minute. New operations do not shorten the delay. After a successful batch, the delay starts at one second again.
#[test]
fn a_batch_that_fails_as_a_whole_waits_longer_each_time() {
    let mut hub = hub();
    stream(&mut hub, 1, 10);
    let (mut now, mut lease) = (0, 0);
    hub.mark_ready(entity("@a@1"), class(), WallTime(now));
    for round in 0..2 {
        for seconds in [1, 2, 4, 8, 16, 32, 60, 60] {
            lease += 1;
            assert!(assign(&mut hub, now, lease).is_some(), "round {round}, {seconds} s");
            hub.mark_ready(entity("@a@1"), class(), WallTime(now));
            hub.at(now).end_delivery(&entity("@a@1"), lease, Cause::Abandoned);
            hub.mark_ready(entity("@a@1"), class(), WallTime(now));
            hub.at(now + seconds * SECOND - 1).process_deadlines();
            assert_eq!(assign(&mut hub, now, lease), None, "round {round}, {seconds} s");
            now += seconds * SECOND;
            assert_eq!(hub.at(now).process_deadlines(), [], "no lease has expired");
        }
        lease += 1;
        assert!(assign(&mut hub, now, lease).is_some());
        hub.at(now).end_delivery(&entity("@a@1"), lease, Cause::Done);
        hub.mark_ready(entity("@a@1"), class(), WallTime(now));
    }
}

#[test]
fn a_stream_requests_no_credit_while_its_worker_does_not_read() {
    let mut hub = hub();
    stream(&mut hub, 1, 0);
    hub.streams.item_sent(1, 4 << 20);
    assert_eq!(hub.streams.exhausted(WorkKind::Turn).count(), 0);
    assert!(hub.streams.items_received(1, 1, 4 << 20));
    assert_eq!(hub.streams.exhausted(WorkKind::Turn).count(), 1);
}

#[test]
fn leases_and_pauses_keep_their_length_when_the_wall_clock_jumps() {
    for jump in [-7200 * SECOND, 7200 * SECOND] {
        let mut hub = hub();
        stream(&mut hub, 1, 10);
        for (lease, instance) in (1..).zip(["runs", "abandoned", "deferred"]) {
            hub.mark_ready(turn(instance), class(), WallTime(0));
            hub.assign(lease).unwrap();
        }
        hub.end_delivery(&turn("abandoned"), 2, Cause::Abandoned);
        hub.end_delivery(&turn("deferred"), 3, Cause::DEFERRED);

        for (time, expired, sent) in [
            (SECOND - 1, vec![], 0),
            (SECOND, vec![], 2),
            (300 * SECOND - 1, vec![], 0),
            (300 * SECOND, vec![turn("runs")], 1),
        ] {
            hub.at(time).now.wall.0 += jump;
            assert_eq!(hub.process_deadlines(), expired);
            assert_eq!((4..9).filter_map(|lease| hub.assign(lease)).count(), sent);
        }
    }
}

#[test]
fn the_tokens_of_another_worker_do_not_shorten_a_running_turn_of_java() {
    use durahub_proto::peer::WorkerSdk;
    let mut hub =
        HubQueue::new(LeaseTimes { first_turn: Some(Duration::from_secs(15)), ..times() });
    for (id, sdk, instance) in [(1, WorkerSdk::Java, "a"), (2, WorkerSdk::Python, "b")] {
        hub.open_stream(id, StreamOffer { sdk, credit: [1; 3], ..Default::default() });
        hub.mark_ready(turn(instance), class(), WallTime(0));
        hub.assign(id).unwrap();
    }
    assert_eq!(hub.deadline(), Some(15 * SECOND));
    hub.claim(&turn("b"), 2);
    hub.end_delivery(&turn("b"), 2, Cause::Done);
    hub.update_deadlines();
    assert_eq!(hub.deadline(), Some(300 * SECOND));
}
