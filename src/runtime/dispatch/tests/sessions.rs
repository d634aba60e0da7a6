//! Which worker gets the turn of an extended session.

use super::workers::work;
use super::*;
use crate::dispatch::queue::{ItemFormat, KeptTurn};

fn kept_turn(lease: u64) -> KeptTurn {
    KeptTurn {
        id: Default::default(),
        token: lease.to_string(),
        timeout: Duration::from_secs(30),
        steps: Vec::new(),
    }
}

/// Stream 1 has the session of `a`, but its only place is taken by `b`. Stream 2 is free.
fn with_full_worker() -> HubQueue {
    let mut hub = hub();
    let format = ItemFormat { streams_history: true, ..Default::default() };
    hub.open_stream(1, StreamOffer { credit: [1; WorkKind::COUNT], format, ..Default::default() });
    hub.mark_ready(turn("a"), class(), WallTime(0));
    assert_eq!(assign(&mut hub, 0, 10), Some((turn("a"), 1)));
    hub.keep_session(&turn("a"), 10, kept_turn(10));
    hub.end_delivery(&turn("a"), 10, Cause::Done);
    hub.mark_ready(turn("b"), class(), WallTime(0));
    assert_eq!(assign(&mut hub, 0, 11), Some((turn("b"), 1)));
    hub.open_stream(2, StreamOffer { credit: [9; WorkKind::COUNT], format, ..Default::default() });
    hub
}

#[test]
fn a_turn_asks_for_the_credit_of_its_worker_and_delays_no_other() {
    let mut hub = with_full_worker();
    assert_eq!(hub.assign_speculative(turn("a"), class(), 12), None);
    hub.mark_ready(turn("a"), class(), WallTime(0));
    assert_eq!(assign(&mut hub, 0, 12), None);
    let request =
        CreditNotice { stream: 1, kind: WorkKind::Turn, change: CreditChange::Requested(1) };
    assert_eq!(hub.credit_notices(true), [request]);
    hub.mark_ready(turn("c"), class(), WallTime(1));
    assert_eq!(assign(&mut hub, 0, 13), Some((turn("c"), 2)));
    hub.end_delivery(&turn("c"), 13, Cause::Done);

    hub.streams.grant_credit(1, WorkKind::Turn, 1);
    let to = hub.assign(14).unwrap();
    assert_eq!((to.stream, to.session.as_deref()), (1, Some(&kept_turn(10))));

    // The worker may have run this turn, so its old state is gone.
    assert!(hub.begin_delivery(&to, work(&to.key, 1), None, 0));
    hub.end_delivery(&turn("a"), 14, Cause::Resend);
    assert_eq!(hub.assign(15).unwrap().session, None);
}

#[test]
fn a_turn_waits_a_tenth_of_a_second_for_a_full_worker_and_not_for_a_lost_one() {
    let mut hub = with_full_worker();
    hub.mark_ready(turn("a"), class(), WallTime(0));
    assert_eq!(assign(&mut hub, 0, 12), None);
    assert_eq!(hub.deadline(), Some(SECOND / 10));
    hub.at(SECOND / 10).process_deadlines();
    assert_eq!(hub.assign(12).map(|to| (to.stream, to.session)), Some((2, None)));

    let mut hub = with_full_worker();
    hub.close_stream(1);
    hub.mark_ready(turn("a"), class(), WallTime(0));
    assert_eq!(assign(&mut hub, 0, 12), Some((turn("a"), 2)));
}
