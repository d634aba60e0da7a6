//! Leader transfers while workers have items.

use std::time::Duration;

use durahub_cluster::{Error, Leadership};
use durahub_engine::command::{Command, RaiseEvent, Start};
use durahub_engine::{InstanceKey, read};
use durahub_proto::peer::{ChannelPosition, TakeOver};
use durahub_proto::wire;
use durahub_proto::wire::OrchestrationStatus::{
    Canceled, Completed, Failed, Pending, Running, Suspended, Terminated,
};
use futures::future::FutureExt as _;

use super::test_node::{encoded, next, open_stream, response, start, start_dispatch, turns};
use super::workers::{lease_next_item, work};
use super::*;
use crate::dispatch::queue::TransferredLease;
use crate::dispatch::{CompletionError, Dispatch, WorkerStream};
use crate::leader::PartitionLeader;
use crate::partition::state_machine::EngineView;
use crate::wait::{until, within};

const MS: i64 = SECOND / 1_000;

/// Sends an activity to worker stream 1 and exports its lease. Returns the queue of the old leader, and the exported
/// lease.
fn exported_lease(task_id: i32) -> (HubQueue, Vec<TransferredLease>) {
    let mut hub = hub();
    stream(&mut hub, 1, 10);
    hub.mark_ready(activity(1), class(), WallTime(0));
    let to = hub.at(0).assign(7).expect("an item");
    assert!(hub.at(0).begin_delivery(&to, work(&to.key, task_id), None, 10));
    hub.streams.items_received(1, 1, 10);
    let leased = hub.at(0).pause_partition(|_| true);
    assert_eq!(leased, [activity(1)]);
    let exported = hub.at(0).export_leases(&leased, 42);
    assert_eq!(exported.len(), 1);
    (hub, exported)
}

#[test]
fn ready_and_unsent_items_are_removed_before_a_leader_transfer() {
    let mut hub = hub();
    stream(&mut hub, 1, 10);
    hub.mark_ready(activity(1), class(), WallTime(0));
    let to = hub.at(0).assign(7).expect("an item");
    hub.mark_ready(activity(2), class(), WallTime(0));
    assert_eq!(hub.at(0).pause_partition(|_| true), []);
    assert!(
        !hub.at(0).begin_delivery(&to, work(&to.key, 1), None, 10),
        "the next leader will send this item"
    );
    assert_eq!(assign(&mut hub, 0, 8), None);
    assert_eq!(hub.counts(WorkKind::Activity), (0, 0));
    assert!(hub.credit_notices(true).is_empty(), "its credit is free again");
}

/// The next leader must not send an item in transit again, but must not wait for its result for ever either.
#[test]
fn items_in_transit_are_exported_in_doubt() {
    let mut hub = hub();
    stream(&mut hub, 1, 10);
    for number in 1..=3 {
        hub.mark_ready(activity(number), class(), WallTime(0));
    }
    let assigned: Vec<_> = (1..=3).filter_map(|lease| hub.at(0).assign(lease)).collect();
    // The items are sent in another order than they were assigned.
    for to in [&assigned[1], &assigned[0], &assigned[2]] {
        assert!(hub.at(0).begin_delivery(to, work(&to.key, 1), None, 10));
    }
    let leased = hub.at(0).pause_partition(|_| true);
    let in_doubt = |hub: &mut HubQueue| {
        let exported = hub.at(0).export_leases(&leased, 42);
        assert_eq!(exported.len(), 3);
        let in_doubt = exported.iter().filter(|it| it.doubt_age.is_some());
        let mut keys: Vec<_> = in_doubt.map(|it| it.work.key()).collect();
        keys.sort();
        keys
    };
    assert_eq!(in_doubt(&mut hub), [activity(1), activity(2), activity(3)]);
    assert_eq!(hub.copy_leases(42), []);
    hub.streams.items_received(1, 1, 10);
    assert_eq!(in_doubt(&mut hub), [activity(1), activity(3)]);
    assert!(hub.has_unsettled(&leased));
    hub.streams.items_received(1, 1, 10);
    hub.streams.items_received(1, 1, 10);
    assert!(!hub.has_unsettled(&leased));
    assert_eq!(in_doubt(&mut hub), []);
}

/// The report of the gateway can reach the last leader before or after the leases.
#[test]
fn only_the_items_that_a_closed_channel_has_lost_are_sent_again_after_transfers() {
    for (transfers, is_report_first) in [(1, false), (1, true), (2, false), (2, true)] {
        let new_leader = |channel| {
            let mut hub = hub();
            let offer = StreamOffer { credit: [10; 3], channel, ..Default::default() };
            hub.at(0).open_stream(1, offer);
            hub
        };
        let report = |hub: &mut HubQueue| {
            hub.close_channel(1, ChannelPosition { channel: 20, items: 1 });
            hub.close_channel(1, ChannelPosition { channel: 19, items: 0 });
        };
        let mut leader = new_leader(20);
        for number in 1..=2 {
            leader.mark_ready(activity(number), class(), WallTime(0));
            assert!(lease_next_item(&mut leader, 0, number, 1).is_some());
        }
        for transfer in 1..=transfers {
            let leased = leader.pause_partition(|_| true);
            let exported = leader.export_leases(&leased, 42);
            leader = new_leader(20 + transfer);
            if is_report_first && transfer == transfers {
                report(&mut leader);
            }
            for (id, lease) in (100..).zip(exported) {
                leader.import_lease(id, class(), WallTime(0), lease);
            }
        }
        if !is_report_first {
            assert_eq!(assign(&mut leader, 0, 200), None);
            report(&mut leader);
        }
        assert_eq!(assign(&mut leader, 0, 200), Some((activity(2), 1)));
        assert_eq!(assign(&mut leader, 0, 201), None);
        leader.check_invariants();
    }
}

#[test]
fn a_lost_item_in_transit_does_not_wait_for_a_long_lease() {
    let times = LeaseTimes { activity: Some(Duration::from_secs(86_400)), ..times() };
    let (mut old, mut next) = (HubQueue::new(times), HubQueue::new(times));
    stream(&mut old, 1, 10);
    old.mark_ready(activity(1), class(), WallTime(0));
    assert_eq!(lease_next_item(&mut old, 0, 7, 1), Some((activity(1), true)));
    let leased = old.at(0).pause_partition(|_| true);
    let exported = old.at(0).export_leases(&leased, 42).remove(0);
    stream(&mut next, 1, 10);
    next.at(0).import_lease(100, class(), WallTime(0), exported);
    assert_eq!(next.deadline(), Some(600 * SECOND));
}

/// While the completion of an entity batch is being committed, the lease of the batch is not exported. The batch can
/// still fail as a whole, and then the next leader must send its operations again.
#[test]
fn an_entity_batch_is_not_exported_while_its_completion_is_committed() {
    let mut hub = hub();
    stream(&mut hub, 1, 10);
    for (key, lease) in [(entity("@a@1"), 1), (activity(1), 2)] {
        hub.mark_ready(key.clone(), class(), WallTime(0));
        assert_eq!(lease_next_item(&mut hub, 0, lease, 1), Some((key.clone(), true)));
        hub.streams.items_received(1, 1, 10);
        assert_eq!(hub.claim(&key, lease), ClaimResult::Current);
    }
    let leased = hub.at(0).pause_partition(|_| true);
    assert!(leased.len() == 2 && hub.has_unsettled(&leased));
    let exported: Vec<_> =
        hub.at(0).export_leases(&leased, 42).iter().map(|it| it.work.key()).collect();
    assert_eq!(exported, [activity(1)]);
}

/// If the transfer fails, the abandoned item must not be sent earlier than without the transfer (R3.62).
#[test]
fn an_abandoned_item_keeps_its_delay_during_a_leader_transfer() {
    let mut hub = hub();
    stream(&mut hub, 1, 10);
    hub.mark_ready(turn("a"), class(), WallTime(0));
    assert!(assign(&mut hub, 0, 1).is_some());
    hub.at(0).end_delivery(&turn("a"), 1, Cause::Abandoned);
    assert_eq!(hub.at(0).pause_partition(|_| true), []);
    hub.mark_ready(turn("a"), class(), WallTime(0));
    assert_eq!(assign(&mut hub, 0, 2), None);
    assert_eq!(hub.deadline(), Some(SECOND));
}

#[test]
fn exported_leases_use_credit_for_a_short_time() {
    let (mut hub, _) = exported_lease(1);
    hub.at(0).forget_partition(|_| true);
    assert_eq!(hub.counts(WorkKind::Activity), (0, 0), "only the next leader counts the item");
    assert!(hub.is_busy(), "a draining gateway must wait until the next leader has claimed credit");
    hub.streams.revoke_credit(1, WorkKind::Activity, 0, 10);
    let returned = |hub: &mut HubQueue| match hub.credit_notices(true).as_slice() {
        [] => 0,
        [CreditNotice { change: CreditChange::Returned(count), .. }] => *count,
        other => panic!("{other:?}"),
    };
    assert_eq!(returned(&mut hub), 9);
    assert_eq!(hub.deadline(), Some(2 * SECOND));
    assert!(hub.at(2 * SECOND).process_deadlines().is_empty(), "no item is sent again");
    assert_eq!(returned(&mut hub), 1);
    assert!(!hub.is_busy());

    // This node becomes the leader again before the credit of the exported leases is free.
    let (mut hub, _) = exported_lease(1);
    hub.at(0).forget_partition(|_| true);
    hub.streams.release_retained_credit(|_, _| true);
    assert!(!hub.is_busy() && hub.deadline().is_none());
}

/// If the next leader knows the worker stream, the lease lasts as long as the stream.
#[test]
fn an_imported_lease_lasts_as_long_as_its_stream() {
    let (_, exported) = exported_lease(7);
    let mut next = hub();
    stream(&mut next, 9, 0);
    let with_stream = |lease: TransferredLease| TransferredLease { stream: Some(9), ..lease };
    next.at(0).import_lease(100, class(), WallTime(0), with_stream(exported[0].clone()));
    assert_eq!(next.counts(WorkKind::Activity), (0, 1));
    assert_eq!(next.deadline(), None, "the lease lasts as long as its stream");
    let claimed =
        CreditNotice { stream: 9, kind: WorkKind::Activity, change: CreditChange::Claimed(1) };
    assert_eq!(next.credit_notices(true), [claimed], "the gateway has not granted this credit");
    assert_eq!(
        next.leases.imported(&activity(1), (42, 7)),
        Some(100),
        "the lease is found by the id of the old leader"
    );
    assert_eq!(next.leases.imported(&activity(1), (42, 8)), None);
    assert_eq!(next.find_without_token("a", Some(7)), Some((100, work(&activity(1), 7))), "R3.44");

    // The lease can move again, to a third leader. It keeps the id that it had at the first leader.
    let leased = next.at(0).pause_partition(|_| true);
    assert_eq!(next.at(0).export_leases(&leased, 43)[0].original, (42, 7));

    next.at(0).close_stream(9);
    assert_eq!(
        next.at(5 * SECOND).process_deadlines(),
        [activity(1)],
        "the lease ends after the usual grace period"
    );
    assert_eq!(next.leases.imported(&activity(1), (42, 7)), None);
}

#[test]
fn an_imported_lease_without_a_stream_ends_after_the_grace_period() {
    let (_, exported) = exported_lease(1);
    for (left, ends) in [(None, 5_000), (Some(9_000), 5_000), (Some(200), 200)] {
        let mut next = hub();
        stream(&mut next, 9, 10);
        let lease = TransferredLease {
            stream: None,
            remaining: left.map(|left| duration(left * MS)),
            ..exported[0].clone()
        };
        next.at(0).import_lease(100, class(), WallTime(0), lease);
        assert_eq!(assign(&mut next, 0, 101), None, "the worker may still complete the item");
        assert_eq!(next.deadline(), Some(ends * MS));
        assert_eq!(next.at(ends * MS).process_deadlines(), [activity(1)]);
        assert_eq!(assign(&mut next, ends * MS, 101), Some((activity(1), 9)));
    }
}

#[test]
fn an_imported_lease_lasts_no_longer_than_the_old_one() {
    let mut old = hub();
    stream(&mut old, 1, 10);
    old.mark_ready(turn("a"), class(), WallTime(0));
    let (key, is_sent) = lease_next_item(&mut old, 0, 7, 0).expect("an item");
    assert!(is_sent);
    let exported = |left| TransferredLease {
        work: work(&key, 0),
        original: (42, 7),
        stream: Some(9),
        remaining: Some(duration(left * SECOND)),
        remaining_if_resumed: Some(duration(left * SECOND)),
        age: Duration::ZERO,
        worker: String::new(),
        stream_number: 0,
        queued: Duration::ZERO,
        lease_doublings: 0,
        doubt_age: None,
        transit: None,
    };
    for (left, ends) in [(30, 30), (900, 300)] {
        let mut next = hub();
        stream(&mut next, 9, 10);
        next.at(0).import_lease(100, class(), WallTime(0), exported(left));
        assert_eq!(next.deadline(), Some(ends * SECOND));
        next.at(0).end_delivery(&turn("a"), 100, Cause::Done);
        assert_eq!(
            next.counts(WorkKind::Turn),
            (0, 0),
            "the commit reports whether more work is ready"
        );
    }
}

/// A node with one partition in memory. The tests change the leader term themselves.
async fn start_leader()
-> (crate::partition::state_machine::Node, Dispatch, tokio::task::JoinSet<()>, PartitionLeader, u64)
{
    let (node, dispatch, leading) = start_dispatch().await;
    let partition = dispatch.partitions().all()[0].clone();
    let mut leadership = partition.leadership();
    let leads = leadership.wait_for(|it| matches!(it, Leadership::Leader { .. }));
    let term = match *within("the node leads", leads).await.unwrap() {
        Leadership::Leader { term } => term,
        Leadership::Follower { .. } => unreachable!(),
    };
    until("the queues contain all open work", async || {
        dispatch.dispatcher.terms.can_count_work(&partition)
    })
    .await;
    let leader = PartitionLeader::new(&dispatch, &partition);
    (node, dispatch, leading, leader, term)
}

async fn first_turn(
    dispatch: &Dispatch,
    leader: &mut PartitionLeader,
    term: u64,
) -> (WorkerStream, wire::WorkItem) {
    leader.change_term(Some(term)).await;
    start(dispatch).await;
    let mut stream = open_stream(dispatch);
    let turn = next(&mut stream).await;
    (stream, turn)
}

async fn raise_event(dispatch: &Dispatch) {
    let request =
        wire::RaiseEventRequest { instance_id: "a".into(), name: "E".into(), input: None };
    let raise = Command::RaiseEvent(RaiseEvent { hub: 1, request });
    dispatch.partitions().of(1, "a").propose(encoded(raise)).await.expect("commits");
}

#[tokio::test]
async fn the_next_leader_does_not_send_leased_items_again() {
    let (node, dispatch, _leading, mut leader, term) = start_leader().await;
    let (mut stream, item) = first_turn(&dispatch, &mut leader, term).await;
    let partition = dispatch.partitions().all()[0].clone();
    let leases = dispatch.lease_transfer.collect_leases(&partition, term).await;
    assert_eq!(leases.len(), 1);
    dispatch.lease_transfer.receive_leases(TakeOver { partition: 1, term: term - 1, leases });
    leader.change_term(None).await;
    leader.change_term(Some(term)).await;
    assert_eq!(turns(&dispatch), (0, 1), "it is with the worker");
    raise_event(&dispatch).await;
    dispatch.leader_client.complete_turn(1, response(&item), ()).await.expect("commits");
    let more = next(&mut stream).await;
    dispatch.leader_client.complete_turn(1, response(&more), ()).await.expect("commits");
    assert_eq!(turns(&dispatch), (0, 0));
    node.stop().await;
}

#[tokio::test]
async fn a_new_leader_loads_its_queues_before_it_transfers_the_leases() {
    let (node, dispatch, _leading, mut leader, term) = start_leader().await;
    leader.change_term(Some(term)).await;
    leader.change_term(None).await;
    let partition = dispatch.partitions().all()[0].clone();
    let mut sending = std::pin::pin!(dispatch.lease_transfer.send_leases(partition.id(), 2));
    assert!((&mut sending).now_or_never().is_none(), "the transfer waits for the queues");
    leader.change_term(Some(term)).await;
    let is_transferring = async || dispatch.dispatcher.terms.is_transferring(&partition);
    tokio::join!(sending, until("the transfer begins", is_transferring));
    node.stop().await;
}

/// The next leader must not count a finished item as waiting, because an autoscaler would start a worker for it.
#[tokio::test]
async fn the_next_leader_does_not_count_a_completed_item_as_waiting() {
    let (node, dispatch, _leading, mut leader, term) = start_leader().await;
    let (mut stream, first) = first_turn(&dispatch, &mut leader, term).await;
    let partition = dispatch.partitions().all()[0].clone();
    let mut change_leader = async || {
        let leases = dispatch.lease_transfer.collect_leases(&partition, term).await;
        dispatch.lease_transfer.receive_leases(TakeOver { partition: 1, term: term - 1, leases });
        leader.change_term(None).await;
        leader.change_term(Some(term)).await;
        assert_eq!(turns(&dispatch), (0, 1), "it is with the worker");
    };
    // The event requires another turn. It arrives while the worker has the first turn. The exported lease does not say
    // that another turn must follow.
    raise_event(&dispatch).await;
    change_leader().await;
    dispatch.leader_client.complete_turn(1, response(&first), ()).await.expect("commits");
    let second = next(&mut stream).await;
    change_leader().await;
    // The worker must be disconnected for this check. Otherwise the dispatcher would try to send the finished item,
    // find no work, and remove the item from the queue.
    drop(stream);
    dispatch.leader_client.complete_turn(1, response(&second), ()).await.expect("commits");
    assert_eq!(turns(&dispatch), (0, 0), "nothing waits");
    node.stop().await;
}

/// Leases for another term, or for finished work, are ignored. The items are sent as if there were no leases.
#[tokio::test]
async fn leases_of_another_term_or_of_finished_work_are_ignored() {
    let (node, dispatch, _leading, mut leader, term) = start_leader().await;
    let (mut stream, first) = first_turn(&dispatch, &mut leader, term).await;
    let partition = dispatch.partitions().all()[0].clone();
    let leases = dispatch.lease_transfer.collect_leases(&partition, term).await;
    for sent_in in [term, term + 1] {
        dispatch.lease_transfer.receive_leases(TakeOver {
            partition: 1,
            term: sent_in,
            leases: leases.clone(),
        });
        leader.change_term(None).await;
        leader.change_term(Some(term)).await;
        assert!(
            next(&mut stream).now_or_never().is_some(),
            "leases from term {sent_in}, leader since term {term}"
        );
    }
    // The first turn is complete, and the event makes another turn ready.
    dispatch.leader_client.complete_turn(1, response(&first), ()).await.expect("commits");
    raise_event(&dispatch).await;
    dispatch.lease_transfer.receive_leases(TakeOver { partition: 1, term: term - 1, leases });
    leader.change_term(None).await;
    leader.change_term(Some(term)).await;
    let second = next(&mut stream).await;
    assert_ne!(second.completion_token, first.completion_token);
    dispatch.leader_client.complete_turn(1, response(&second), ()).await.expect("commits");
    assert_eq!(turns(&dispatch), (0, 0), "no lease remains for the finished work");
    node.stop().await;
}

/// A completion can reach the next leader before its lease does. The lease must end even if the engine rejects the
/// completion. Otherwise the instance gets no turn until the lease expires.
#[tokio::test]
async fn a_lease_that_arrives_during_a_rejected_commit_ends() {
    let (node, dispatch, _leading, mut leader, term) = start_leader().await;
    let (mut stream, item) = first_turn(&dispatch, &mut leader, term).await;
    let partition = dispatch.partitions().all()[0].clone();
    let leases = dispatch.lease_transfer.collect_leases(&partition, term).await;
    leader.change_term(None).await;
    let mut scan = read::OpenWorkScan::default();
    while partition.read_stale(|rows| scan.read_next(&EngineView(rows), 10)) {}

    // The runtime has one thread. So the lease arrives after the lookup, and before both commands are applied.
    let request = wire::CreateInstanceRequest {
        instance_id: "a".into(),
        name: "N".into(),
        orchestration_id_reuse_policy: Some(wire::OrchestrationIdReusePolicy {
            replaceable_status: [
                Pending, Running, Suspended, Completed, Failed, Canceled, Terminated,
            ]
            .map(i32::from)
            .to_vec(),
            ..Default::default()
        }),
        ..Default::default()
    };
    let mut replace = Box::pin(partition.propose(encoded(Command::Start(Start {
        hub: 1,
        request,
        ..Default::default()
    }))));
    let mut complete = Box::pin(dispatch.leader_client.complete_turn(1, response(&item), ()));
    assert!(
        futures::poll!(&mut replace).is_pending() && futures::poll!(&mut complete).is_pending()
    );
    dispatch.lease_transfer.install_leases(&partition, leases, scan.oldest_first());
    assert_eq!(turns(&dispatch), (0, 1), "the lease has arrived");
    let replaced = durahub_engine::decode_answer(replace.await.expect("commits"));
    assert!(matches!(replaced, Some(Ok(_))), "{replaced:?}");
    complete.await.expect("is ignored");
    assert_ne!(next(&mut stream).await.completion_token, item.completion_token);
    node.stop().await;
}

/// R3.48: an item was sent again after a change of the leader. The worker can still complete it with the first
/// completion token. This also ends the new lease.
#[tokio::test]
async fn old_leases_are_invalid_in_a_new_term() {
    let (node, dispatch, _leading, mut leader, term) = start_leader().await;
    let (mut stream, first) = first_turn(&dispatch, &mut leader, term).await;
    leader.change_term(None).await;
    leader.change_term(Some(term)).await;
    let again = next(&mut stream).await;
    assert_ne!(first.completion_token, again.completion_token);
    dispatch.leader_client.complete_turn(1, response(&first), ()).await.expect("commits");
    let head = dispatch.partitions().all()[0].read_stale(|rows| {
        read::head(&EngineView(rows), &InstanceKey::new(1, "a")).expect("is there")
    });
    assert!(head.history().events() > 0, "the turn is committed");
    dispatch.leader_client.complete_turn(1, response(&again), ()).await.expect("is OK");
    assert_eq!(turns(&dispatch), (0, 0), "the new lease has ended too");
    node.stop().await;
}

/// The node loses the leadership while a command that fires timers is in flight. When the node becomes the leader
/// again, it must not wait for this command.
#[tokio::test]
async fn a_lost_leadership_stops_the_firing_of_timers() {
    let (node, _dispatcher, _leading, mut leader, term) = start_leader().await;
    leader.change_term(Some(term)).await;
    leader.timer_command = futures::future::pending().boxed().fuse();
    leader.next_due = Some(1);
    leader.change_term(None).await;
    assert!(
        futures::future::FusedFuture::is_terminated(&leader.timer_command),
        "an unfinished command would block all later timers"
    );
    assert_eq!(leader.next_due, None, "the next leader fires the timers");
    node.stop().await;
}

/// If a leader transfer fails, the old leader sends the waiting items again. The time limit of an earlier transfer
/// must not have this effect, because the next leader would send these items too.
#[tokio::test]
async fn waiting_items_are_sent_after_a_failed_leader_transfer() {
    let (node, dispatch, _leading, mut leader, term) = start_leader().await;
    leader.change_term(Some(term)).await;
    start(&dispatch).await;
    let (partition, terms) = (dispatch.partitions().all()[0].clone(), &dispatch.dispatcher.terms);
    terms.begin_transfer(&partition, term - 1);
    terms.begin_transfer(&partition, term);
    assert!(dispatch.lease_transfer.collect_leases(&partition, term).await.is_empty());
    raise_event(&dispatch).await;
    let mut stream = open_stream(&dispatch);
    terms.expire_transfer(&partition);
    leader.resume_after_transfer().await;
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert_eq!(turns(&dispatch), (0, 0));
    terms.expire_transfer(&partition);
    leader.resume_after_transfer().await;
    let item = next(&mut stream).await;
    dispatch.leader_client.complete_turn(1, response(&item), ()).await.expect("commits");
    assert_eq!(turns(&dispatch), (0, 0));
    node.stop().await;
}

/// A worker abandons an item. Before the old leader has reserved the lease of the item, a leader transfer begins. The
/// next leader may have the lease by then, so the old leader must refuse the request.
#[tokio::test]
async fn an_abandoned_item_is_refused_if_a_leader_transfer_begins_meanwhile() {
    let (node, dispatch, _leading, mut leader, term) = start_leader().await;
    let (_stream, item) = first_turn(&dispatch, &mut leader, term).await;
    // The lease is already reserved. So the request to abandon the item must wait.
    let lease = dispatch.queues.with_hub(1, |hub| {
        let (lease, _) = hub.leases.sent_work(&turn("a")).expect("the worker has the turn");
        assert_eq!(hub.claim(&turn("a"), lease), ClaimResult::Current);
        lease
    });
    let completions = &dispatch.leader_service.completions;
    let abandon = completions.handle_abandon(1, WorkKind::Turn, &item.completion_token, false);
    let mut abandon = Box::pin(abandon);
    assert!(futures::poll!(&mut abandon).is_pending());
    dispatch.dispatcher.terms.begin_transfer(&dispatch.partitions().all()[0], term);
    let now = dispatch.dispatcher.clock.now();
    dispatch.queues.with_hub(1, |hub| hub.at(now).release_claim(&turn("a"), lease));
    let refused = abandon.await;
    assert!(
        matches!(refused, Err(CompletionError::Cluster(Error::NotLeader { .. }))),
        "{refused:?}"
    );
    assert_eq!(turns(&dispatch), (0, 1), "the lease remains");
    node.stop().await;
}
