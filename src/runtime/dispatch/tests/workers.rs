//! Workers without completion tokens, completions in several parts, large histories, and abandoned items.

use durahub_engine::command::{BatchId, TaskId, TurnId};
use durahub_proto::wire;

use super::super::queue::ItemFormat;
use super::*;
use crate::dispatch::queue::StoreResult;
use crate::dispatch::queue::WorkItemFilter;
use crate::dispatch::queue::token::{LeasedActivity, LeasedWork};

pub(super) fn work(key: &WorkKey, task_id: i32) -> LeasedWork {
    match key {
        WorkKey::Turn { instance } => LeasedWork::Turn(TurnId {
            hub: 1,
            instance: instance.to_string(),
            ..Default::default()
        }),
        WorkKey::Activity { instance, generation, number } => {
            let (generation, number) = (*generation, *number);
            let task = TaskId { hub: 1, instance: instance.to_string(), generation, number };
            LeasedWork::Activity(LeasedActivity { task, task_id })
        }
        WorkKey::Entity { instance } => LeasedWork::Entity(BatchId {
            hub: 1,
            instance: instance.to_string(),
            ..Default::default()
        }),
    }
}

/// Leases the next item and stores its message. Returns the item, and whether it may be sent.
pub(super) fn lease_next_item(
    hub: &mut HubQueue,
    now: i64,
    lease: u64,
    task_id: i32,
) -> Option<(WorkKey, bool)> {
    let to = hub.at(now).assign(lease)?;
    let sent = hub.at(now).begin_delivery(&to, work(&to.key, task_id), None, 10);
    Some((to.key, sent))
}

#[test]
fn a_completion_without_a_token_belongs_to_the_only_leased_item() {
    let mut hub = hub();
    stream(&mut hub, 1, 10);
    hub.mark_ready(turn("a"), class(), WallTime(0));
    hub.mark_ready(activity(1), class(), WallTime(0));
    hub.mark_ready(activity(2), class(), WallTime(0));
    assert!(hub.find_without_token("a", None).is_none(), "no item is leased yet");
    for lease in 1..=3 {
        lease_next_item(&mut hub, 0, lease, 7);
    }
    assert_eq!(hub.find_without_token("a", Some(7)), None, "two activities have this task id");
    assert_eq!(hub.find_without_token("a", Some(8)), None);
    assert_eq!(hub.find_without_token("a", None), Some((1, work(&turn("a"), 0))), "R3.44");
    hub.at(0).end_delivery(&activity(1), 2, Cause::Done);
    assert_eq!(hub.find_without_token("a", Some(7)), Some((3, work(&activity(2), 7))));
}

#[test]
fn a_worker_without_tokens_never_has_two_activities_with_equal_ids() {
    let mut hub = hub();
    stream(&mut hub, 1, 10);
    hub.mark_ready(turn("a"), class(), WallTime(0));
    lease_next_item(&mut hub, 0, 1, 0);
    assert!(
        hub.find_without_token("a", None).is_some(),
        "the hub now knows that such a worker exists"
    );
    hub.mark_ready(activity(1), class(), WallTime(0));
    hub.mark_ready(activity(2), class(), WallTime(0));
    assert_eq!(lease_next_item(&mut hub, 0, 2, 7), Some((activity(1), true)));
    assert_eq!(
        lease_next_item(&mut hub, 0, 3, 7),
        Some((activity(2), false)),
        "the second activity must wait"
    );
    assert_eq!(hub.counts(WorkKind::Activity), (1, 1));
    hub.at(0).end_delivery(&activity(1), 2, Cause::Done);
    assert!(hub.at(SECOND).process_deadlines().is_empty());
    assert_eq!(lease_next_item(&mut hub, SECOND, 4, 7), Some((activity(2), true)));
}

#[test]
fn a_lost_turn_is_sent_again_unchanged_to_workers_without_tokens() {
    for tokenless in [false, true] {
        let mut hub = hub();
        stream(&mut hub, 1, 10);
        hub.mark_ready(turn("a"), class(), WallTime(0));
        lease_next_item(&mut hub, 0, 1, 0);
        if tokenless {
            assert!(hub.find_without_token("a", None).is_some());
        }
        hub.at(300 * SECOND).process_deadlines();
        let again = hub.at(300 * SECOND).assign(2).expect("the item is sent again");
        assert_eq!(
            again.turn.is_some(),
            tokenless,
            "R3.53: other workers may get additional events"
        );
    }
}

#[test]
fn a_late_completion_is_accepted_until_another_worker_gets_the_item() {
    let mut hub = hub();
    stream(&mut hub, 1, 10);
    hub.mark_ready(turn("a"), class(), WallTime(0));
    assert!(assign(&mut hub, 0, 1).is_some());
    hub.at(0).close_stream(1);
    assert_eq!(hub.at(5 * SECOND).process_deadlines(), [turn("a")]);
    assert_eq!(hub.claim(&turn("a"), 9), ClaimResult::Unleased, "this lease never existed");
    assert_eq!(hub.claim(&turn("a"), 1), ClaimResult::Current, "R3.50");
    assert_eq!(hub.counts(WorkKind::Turn), (0, 1));
    hub.at(5 * SECOND).end_delivery(&turn("a"), 1, Cause::Done);
    assert_eq!(hub.counts(WorkKind::Turn), (0, 0));

    hub.mark_ready(turn("b"), class(), WallTime(0));
    stream(&mut hub, 2, 10);
    assert!(assign(&mut hub, 0, 3).is_some());
    hub.at(0).end_delivery(&turn("b"), 3, Cause::Abandoned);
    hub.at(SECOND).process_deadlines();
    assert_eq!(
        hub.claim(&turn("b"), 3),
        ClaimResult::Unleased,
        "an abandoned lease accepts no completion"
    );
}

/// `limits.max_deliveries`: while the leader records a lost delivery, no other worker gets the activity, and a late
/// result is still accepted.
#[test]
fn a_restored_lease_accepts_a_late_completion() {
    let mut hub = hub();
    stream(&mut hub, 1, 10);
    for (number, lease) in [(1, 1), (2, 2)] {
        hub.mark_ready(activity(number), class(), WallTime(0));
        assert!(assign(&mut hub, 0, lease).is_some());
    }
    hub.at(0).close_stream(1);
    stream(&mut hub, 2, 10);
    hub.at(5 * SECOND).process_deadlines();
    assert_eq!(hub.restore_expired_lease(&activity(1)), Some(1));
    assert_eq!(hub.restore_expired_lease(&activity(2)), Some(2));
    assert_eq!(assign(&mut hub, 5 * SECOND, 3), None);
    assert_eq!(hub.claim(&activity(1), 1), ClaimResult::Current);
    for (number, lease) in [(1, 1), (2, 2)] {
        hub.at(5 * SECOND).end_unclaimed_delivery(&activity(number), lease, Cause::Resend);
    }
    assert_eq!(assign(&mut hub, 5 * SECOND, 4), Some((activity(2), 2)));
    assert_eq!(assign(&mut hub, 5 * SECOND, 5), None, "the completion ends the other lease");
    assert_eq!(hub.restore_expired_lease(&activity(2)), None, "the lease has not expired");
}

#[test]
fn an_abandoned_item_goes_to_another_stream_if_possible() {
    let mut hub = hub();
    stream(&mut hub, 1, 10);
    hub.mark_ready(turn("a"), class(), WallTime(0));
    assert_eq!(assign(&mut hub, 0, 1), Some((turn("a"), 1)));
    hub.at(0).end_delivery(&turn("a"), 1, Cause::Abandoned);
    hub.at(SECOND).process_deadlines();
    assert_eq!(assign(&mut hub, SECOND, 2), Some((turn("a"), 1)), "there is no other stream");
    hub.at(SECOND).end_delivery(&turn("a"), 2, Cause::Abandoned);
    stream(&mut hub, 2, 1);
    hub.at(3 * SECOND).process_deadlines();
    assert_eq!(assign(&mut hub, 3 * SECOND, 3), Some((turn("a"), 2)), "R3.63");
}

/// R3.62: the connected workers refuse the item, for example because of its version. A worker that connects later may
/// accept it.
#[test]
fn a_new_stream_gets_an_abandoned_item_without_delay() {
    let mut hub = hub();
    stream(&mut hub, 1, 10);
    stream(&mut hub, 2, 10);
    hub.mark_ready(turn("a"), class(), WallTime(0));
    assert!(assign(&mut hub, 0, 1).is_some());
    hub.at(0).end_delivery(&turn("a"), 1, Cause::Abandoned);
    assert_eq!(assign(&mut hub, 0, 2), None);
    assert_eq!(hub.counts(WorkKind::Turn), (1, 0));
    // The gateway of the new stream has not granted any credit yet.
    stream(&mut hub, 3, 0);
    assert_eq!(assign(&mut hub, 0, 2), None);
    let request =
        CreditNotice { stream: 3, kind: WorkKind::Turn, change: CreditChange::Requested(1) };
    assert_eq!(hub.credit_notices(true), [request]);
    hub.streams.grant_credit(3, WorkKind::Turn, 1);
    assert_eq!(assign(&mut hub, 0, 2), Some((turn("a"), 3)));
    assert_eq!(hub.deadline(), Some(300 * SECOND), "only the lease has a time limit");

    hub.at(0).end_delivery(&turn("a"), 2, Cause::Abandoned);
    assert_eq!(assign(&mut hub, 0, 3), None);
    hub.at(SECOND - 1).process_deadlines();
    assert_eq!(assign(&mut hub, 0, 3), None);
    hub.at(SECOND).process_deadlines();
    assert_eq!(assign(&mut hub, SECOND, 3), Some((turn("a"), 2)), "R3.63");
    hub.at(0).end_delivery(&turn("a"), 3, Cause::Resend);
    assert!(assign(&mut hub, 2 * SECOND, 4).is_some(), "all streams accept the item again");
}

#[test]
fn the_oldest_item_comes_first() {
    let mut hub = hub();
    hub.mark_ready(turn("young"), class(), WallTime(30));
    hub.mark_ready(turn("old"), class(), WallTime(10));
    hub.mark_ready(turn("middle"), class(), WallTime(20));
    stream(&mut hub, 1, 10);
    let order: Vec<WorkKey> =
        (1..=3).filter_map(|lease| Some(assign(&mut hub, 99, lease)?.0)).collect();
    assert_eq!(order, [turn("old"), turn("middle"), turn("young")]);
}

#[test]
fn kinds_of_work_take_turns() {
    let mut hub = hub();
    for number in 0..200 {
        hub.mark_ready(turn(&number.to_string()), class(), WallTime(0));
    }
    hub.mark_ready(activity(1), class(), WallTime(99));
    stream(&mut hub, 1, 1_000);
    let second = (1..=2).filter_map(|lease| Some(assign(&mut hub, 99, lease)?.0)).last();
    assert_eq!(second, Some(activity(1)), "R3.21: many turns do not delay an activity");
}

#[test]
fn a_new_version_moves_a_waiting_item_to_the_workers_of_that_version() {
    let version = |version: &str| WorkClass::new("n", version);
    let serving = |text: &str| {
        let name = wire::OrchestrationFilter { name: "N".into(), versions: vec![text.into()] };
        StreamOffer {
            filter: WorkItemFilter::new(Some(wire::WorkItemFilters {
                orchestrations: vec![name],
                ..Default::default()
            })),
            credit: [10; WorkKind::COUNT],
            ..Default::default()
        }
    };
    let mut hub = hub();
    hub.open_stream(1, serving("1"));
    hub.open_stream(2, serving("2"));
    hub.mark_ready(turn("a"), version("1"), WallTime(0));
    assert_eq!(assign(&mut hub, 0, 1), Some((turn("a"), 1)));
    hub.mark_ready(turn("a"), version("2"), WallTime(0));
    hub.at(0).end_delivery(&turn("a"), 1, Cause::Done);
    assert_eq!(
        assign(&mut hub, 0, 2),
        Some((turn("a"), 2)),
        "R4.55: the version changed during the lease"
    );
    hub.at(0).close_stream(2);
    hub.at(5 * SECOND).process_deadlines();
    hub.mark_ready(turn("a"), version("1"), WallTime(0));
    assert_eq!(
        assign(&mut hub, 0, 3),
        Some((turn("a"), 1)),
        "the version changed while the item waited"
    );
}

#[test]
fn a_turn_with_a_large_history_waits_for_a_worker_that_can_stream_it() {
    let mut hub = hub();
    stream(&mut hub, 1, 10);
    hub.mark_ready(turn("a"), class(), WallTime(0));
    let to = hub.at(0).assign(1).expect("the item is sent");
    assert!(!to.format.streams_history);
    assert!(
        !hub.at(0).require_history_streaming(&to),
        "no worker can stream the history, so the turn must fail (R3.31)"
    );
    let credit = [5; WorkKind::COUNT];
    let format = ItemFormat { streams_history: true, ..Default::default() };
    hub.open_stream(2, StreamOffer { format, credit, ..Default::default() });
    assert!(hub.at(0).require_history_streaming(&to));
    let to = hub.at(0).assign(2).expect("the item is sent again");
    assert_eq!(
        (to.stream, to.format.streams_history),
        (2, true),
        "stream 1 has more credit but cannot stream histories"
    );
}

fn part(index: i32, actions: std::ops::Range<i32>, status: &str) -> wire::OrchestratorResponse {
    #[expect(deprecated, reason = "R3.65")]
    wire::OrchestratorResponse {
        chunk_index: Some(index),
        actions: actions.map(|id| wire::OrchestratorAction { id, ..Default::default() }).collect(),
        custom_status: Some(status.into()),
        num_events_processed: (index > 0).then_some(0),
        orchestration_trace_context: (index == 0).then(Default::default),
        ..Default::default()
    }
}

#[test]
fn parts_of_a_completion_are_joined() {
    let mut hub = hub();
    stream(&mut hub, 1, 10);
    hub.mark_ready(turn("a"), class(), WallTime(0));
    hub.at(0).assign(1).expect("the item is sent");
    let mut store = |part| hub.store_part(&turn("a"), 1, part, 1_000);
    assert_eq!(store(part(1, 0..1, "")), StoreResult::MissingPart, "the first part is missing");
    assert_eq!(store(part(0, 0..9, "")), StoreResult::Stored);
    assert_eq!(
        store(part(0, 0..2, "x")),
        StoreResult::Stored,
        "the first part, sent again, replaces all parts (R3.68)"
    );
    assert_eq!(store(part(1, 9..9, "x")), StoreResult::Stored);
    assert_eq!(
        store(part(1, 2..3, "x")),
        StoreResult::Stored,
        "a part that is sent again replaces the old one (R3.68)"
    );
    assert_eq!(store(part(3, 0..1, "")), StoreResult::MissingPart);
    assert_eq!(hub.store_part(&turn("a"), 2, part(2, 0..1, ""), 1_000), StoreResult::Stale);
    assert_eq!(hub.claim(&turn("a"), 1), ClaimResult::Current);
    let parts = hub.parts(&turn("a"), 1);
    let whole = parts.assemble(part(2, 3..4, "last")).expect("no part is missing");
    let again = hub.parts(&turn("a"), 1).assemble(part(2, 3..4, "last"));
    assert_eq!(again.as_ref(), Some(&whole), "the worker may send the last part again");
    assert_eq!(whole.actions.iter().map(|action| action.id).collect::<Vec<_>>(), [0, 1, 2, 3]);
    assert_eq!(whole.custom_status, Some("last".into()));
    assert_eq!(whole.num_events_processed, None, "R3.67: the 0 in later parts is ignored");
    assert!(whole.orchestration_trace_context.is_some(), "R3.67");
}

#[test]
fn parts_of_a_completion_have_a_size_limit_and_are_dropped_with_the_lease() {
    let mut hub = hub();
    stream(&mut hub, 1, 10);
    hub.mark_ready(turn("a"), class(), WallTime(0));
    hub.at(0).assign(1).expect("the item is sent");
    assert_eq!(hub.store_part(&turn("a"), 1, part(0, 0..2, ""), 1_000), StoreResult::Stored);
    hub.at(0).end_delivery(&turn("a"), 1, Cause::Abandoned);
    hub.at(SECOND).process_deadlines();
    hub.at(SECOND).assign(2).expect("the item is sent again");
    assert!(hub.parts(&turn("a"), 2).assemble(part(1, 2..3, "")).is_none(), "R3.68");
    let result = hub.store_part(&turn("a"), 2, part(0, 0..100, ""), 50);
    assert!(matches!(result, StoreResult::TooLarge(51..)), "{result:?}");
}

#[test]
fn a_speculative_turn_follows_the_rules_of_the_queue() {
    let mut hub = hub();
    let speculate = |hub: &mut HubQueue, instance| {
        hub.at(0).assign_speculative(turn(instance), class(), 7).is_some()
    };
    stream(&mut hub, 1, 1);
    assert!(speculate(&mut hub, "a"));
    assert!(!speculate(&mut hub, "b"), "the stream has no credit");
    stream(&mut hub, 2, 10);
    assert!(!speculate(&mut hub, "a"), "R3.16");
    hub.mark_ready(turn("older"), class(), WallTime(0));
    assert!(!speculate(&mut hub, "b"), "an older turn waits");
    lease_next_item(&mut hub, 0, 8, 0).unwrap();
    assert!(speculate(&mut hub, "b"));
    hub.find_without_token("older", None).unwrap();
    assert!(!speculate(&mut hub, "c"), "a worker returns no tokens");
}

#[test]
fn each_java_worker_gets_hidden_tokens_until_it_has_returned_a_real_one() {
    let mut hub = hub();
    let sdk = durahub_proto::peer::WorkerSdk::Java;
    let complete = |hub: &mut HubQueue, key: WorkKey| {
        hub.mark_ready(key.clone(), class(), WallTime(0));
        let to = hub.assign(7).unwrap();
        hub.claim(&key, 7);
        hub.end_delivery(&key, 7, Cause::Done);
        to.hides_token
    };
    for id in [1, 2] {
        hub.open_stream(id, StreamOffer { sdk, credit: [1; 3], ..Default::default() });
        let items = [activity(1), activity(2), turn("a"), activity(3)];
        assert_eq!(items.map(|key| complete(&mut hub, key)), [true, true, false, false]);
        hub.close_stream(id);
    }
}
