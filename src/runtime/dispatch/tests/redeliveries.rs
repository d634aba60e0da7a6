//! Turns that idle workers refuse or ignore (R3.62, R3.63).

use super::*;

/// The streams 1 to 3 are idle. Stream 4 runs an activity, and so is the last choice.
fn hub_with_a_busy_worker() -> HubQueue {
    let mut hub =
        HubQueue::new(LeaseTimes { first_turn: Some(Duration::from_secs(15)), ..times() });
    stream(&mut hub, 4, 10);
    for number in [1, 2] {
        hub.mark_ready(activity(number), class(), WallTime(0));
        assign(&mut hub, 0, 100 + number);
    }
    // Only workers with tokens get a turn again early.
    hub.claim(&activity(2), 102);
    hub.at(0).end_delivery(&activity(2), 102, Cause::Done);
    (1..=3).for_each(|id| stream(&mut hub, id, 10));
    hub.mark_ready(turn("a"), class(), WallTime(0));
    hub
}

/// Returns the streams of six deliveries, and the second of each. Without `end`, the leases expire.
fn deliveries(hub: &mut HubQueue, end: Option<Cause>) -> (Vec<u64>, Vec<i64>) {
    let mut now = 0;
    let delivery = |lease| {
        let (sent, stream) = (now, assign(hub, now, lease).expect("the turn is ready").1);
        end.into_iter().for_each(|end| hub.at(now).end_delivery(&turn("a"), lease, end));
        now = hub.deadline().expect("the turn is sent again");
        hub.at(now).process_deadlines();
        hub.check_invariants();
        (stream, sent / SECOND)
    };
    (1..=6).map(delivery).unzip()
}

#[test]
fn each_worker_gets_a_turn_before_any_gets_it_twice_and_only_then_the_pause_grows() {
    for (end, seconds) in [
        (Some(Cause::Abandoned), [0, 1, 2, 3, 4, 6]),
        (None, [0, 15, 30, 45, 60, 90]),
        // Another worker would probably fail too.
        (Some(Cause::Failed), [0, 1, 3, 7, 15, 31]),
    ] {
        let expected = (vec![1, 2, 3, 4, 1, 2], seconds.to_vec());
        assert_eq!(deliveries(&mut hub_with_a_busy_worker(), end), expected, "{end:?}");
    }
}

#[test]
fn a_refused_turn_asks_for_the_credit_of_other_workers_and_does_not_wait_for_a_full_one() {
    for is_full in [false, true] {
        let mut hub = hub();
        stream(&mut hub, 1, 0);
        stream(&mut hub, 2, 10);
        hub.mark_ready(turn("a"), class(), WallTime(0));
        assert_eq!(assign(&mut hub, 0, 1), Some((turn("a"), 2)));
        hub.at(0).end_delivery(&turn("a"), 1, Cause::Abandoned);
        hub.at(SECOND).process_deadlines();
        assert_eq!(assign(&mut hub, SECOND, 2), None);
        assert_eq!(credit_changes(&mut hub), [CreditChange::Requested(1)]);
        assert_eq!(credit_changes(&mut hub), [], "the request stays open");
        if !is_full {
            hub.streams.grant_credit(1, WorkKind::Turn, 1);
        }
        let now = hub.deadline().expect("the wait ends");
        assert_eq!(now, SECOND + SECOND / 10);
        hub.at(now).process_deadlines();
        assert_eq!(assign(&mut hub, now, 2), Some((turn("a"), if is_full { 2 } else { 1 })));
    }
}

#[test]
fn the_first_turn_of_a_task_hub_comes_again_early_only_if_its_sdk_returns_tokens() {
    use durahub_proto::peer::WorkerSdk::{Go, Java, Javascript, Other, Python};
    for (sdk, seconds) in [(Python, 15), (Javascript, 15), (Go, 300), (Java, 300), (Other, 300)] {
        let mut hub =
            HubQueue::new(LeaseTimes { first_turn: Some(Duration::from_secs(15)), ..times() });
        hub.open_stream(1, StreamOffer { sdk, credit: [1; 3], ..Default::default() });
        hub.mark_ready(turn("a"), class(), WallTime(0));
        assign(&mut hub, 0, 1).unwrap();
        assert_eq!(hub.deadline(), Some(seconds * SECOND), "{sdk:?}");
    }
}
