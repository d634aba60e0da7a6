//! Two dispatchers that are connected by a channel. Workers use the gateway of the first one, and the second one is the
//! leader.

use durahub_cluster::MessageChannel;
use durahub_proto::wire;
use futures::{FutureExt as _, StreamExt as _};
use tokio::task::JoinHandle;

use super::class;
use super::test_node::{encoded, next, response, start, start_dispatch, turns};
use crate::dispatch::queue::WorkKey;
use crate::dispatch::{Dispatch, StreamRequest, WorkerStream};
use crate::wait::until;

/// Id of the leader's node.
const LEADER: u64 = 2;

fn connect(gateway: &Dispatch, leader: &Dispatch) -> JoinHandle<()> {
    let (local, remote) = MessageChannel::pair();
    leader.application_handler().accept_channel(1, remote);
    let gateway = gateway.clone();
    tokio::spawn(async move { gateway.streams.receive_items(LEADER, local).await })
}

fn worker(at: &Dispatch, turns: i32) -> WorkerStream {
    let request = wire::GetWorkItemsRequest {
        max_concurrent_orchestration_work_items: turns,
        ..Default::default()
    };
    let options = StreamRequest { hub: 1, request, ..Default::default() };
    at.streams.open(options, futures::future::pending())
}

/// Invariant L3, R3.50: if the channel to a gateway is lost, the items of its workers are sent again after the
/// grace period. Until then their completions are accepted.
#[tokio::test]
async fn completions_are_accepted_after_the_loss_of_a_channel() {
    let (first, gateway, _one) = start_dispatch().await;
    let (second, leader, _two) = start_dispatch().await;
    let mut stream = worker(&gateway, 1);
    let channel = connect(&gateway, &leader);
    start(&leader).await;
    // At first, only the leaders on the gateway's own node may send items to the worker. So the leader on the other
    // node must request credit.
    let item = next(&mut stream).await;
    assert!(leader.queues.is_busy());
    assert_eq!(turns(&leader), (0, 1));
    assert_eq!(leader.queues.loads()[0].1.streams, 0, "only the gateway counts the stream");
    channel.abort();
    let is_leased = async || turns(&leader) == (0, 1) && channel.is_finished();
    until("the channel closes, and the turn remains leased", is_leased).await;
    leader.leader_client.complete_turn(1, response(&item), ()).await.expect("commits");
    assert_eq!(turns(&leader), (0, 0), "the completion has ended the lease");
    first.stop().await;
    second.stop().await;
}

/// Items that never reached their worker are ready again at once, without a grace period.
#[tokio::test]
async fn unsent_items_of_a_closed_stream_are_ready_at_once() {
    let (first, gateway, _one) = start_dispatch().await;
    let (second, leader, _two) = start_dispatch().await;
    let _channel = connect(&gateway, &leader);
    let unread = worker(&gateway, 10);
    start(&leader).await;
    let is_leased = async || !leader.queues.loads().is_empty() && turns(&leader) == (0, 1);
    until("the turn is leased", is_leased).await;
    drop(unread);
    let mut stream = worker(&gateway, 10);
    let item = next(&mut stream).await;
    leader.leader_client.complete_turn(1, response(&item), ()).await.expect("commits");
    assert_eq!(turns(&leader), (0, 0));
    first.stop().await;
    second.stop().await;
}

/// R1.43: a Java worker handles one item at a time. So the leaders on all nodes together send it only one.
#[tokio::test]
async fn a_java_worker_gets_one_item_at_a_time_from_all_leaders() {
    let (first, gateway, _one) = start_dispatch().await;
    let (second, leader, _two) = start_dispatch().await;
    let _channel = connect(&gateway, &leader);
    start(&gateway).await;
    start(&leader).await;
    let is_ready = async || [&gateway, &leader].iter().all(|it| !it.queues.loads().is_empty());
    until("both leaders have a turn", is_ready).await;
    let user_agent = "grpc-java-netty/1.59.0".to_owned();
    let options = StreamRequest { hub: 1, user_agent, ..Default::default() };
    let mut stream = gateway.streams.open(options, futures::future::pending());
    let item = next(&mut stream).await;
    let (from, other) = match [&gateway, &leader].map(|it| turns(it).1) {
        [1, 0] => (&gateway, &leader),
        [0, 1] => (&leader, &gateway),
        leased => panic!("one item is leased: {leased:?}"),
    };
    from.leader_client.complete_turn(1, response(&item), ()).await.expect("commits");
    let item = next(&mut stream).await;
    assert_eq!((turns(from), turns(other)), ((0, 0), (0, 1)));
    other.leader_client.complete_turn(1, response(&item), ()).await.expect("commits");
    first.stop().await;
    second.stop().await;
}

/// R3.2: workers of the Java SDK and the Go SDK drop entity batches, unless they state a limit for them.
#[tokio::test]
async fn java_and_go_workers_get_no_entity_batches() {
    let (node, dispatch, _leading) = start_dispatch().await;
    let entity = WorkKey::Entity { instance: "@counter@a".into() };
    dispatch.queues.with_hub(1, |hub| hub.mark_ready(entity, class(), super::WallTime(0)));
    let entities = || dispatch.queues.count_items(1).entities;
    let open = |user_agent: &str| {
        let options =
            StreamRequest { hub: 1, user_agent: user_agent.to_owned(), ..Default::default() };
        dispatch.streams.open(options, futures::future::pending())
    };
    let _java = open("grpc-java-netty/1.59.0");
    let _go = open("grpc-go/1.60.1");
    assert_eq!(entities(), 1);
    // The entity has no rows. So the queue removes the item as soon as a worker accepts it.
    let _python = open("grpc-python/1.60.0");
    assert_eq!(entities(), 0);
    node.stop().await;
}

/// A gateway that is being drained receives no new items. It is busy until its workers have completed their items.
#[tokio::test]
async fn a_draining_gateway_waits_for_items_of_other_leaders() {
    let (first, gateway, _one) = start_dispatch().await;
    let (second, leader, _two) = start_dispatch().await;
    let _channel = connect(&gateway, &leader);
    let mut stream = worker(&gateway, 3);
    start(&leader).await;
    let item = next(&mut stream).await;
    gateway.begin_drain();
    assert!(gateway.queues.is_busy());
    let mut late = worker(&gateway, 3);
    leader.leader_client.complete_turn(1, response(&item), ()).await.expect("commits");
    until("the gateway has no work", async || !gateway.queues.is_busy()).await;
    let request =
        wire::RaiseEventRequest { instance_id: "a".into(), name: "E".into(), input: None };
    let raise = durahub_engine::Command::RaiseEvent(durahub_engine::command::RaiseEvent {
        hub: 1,
        request,
    });
    leader.partitions().of(1, "a").propose(encoded(raise)).await.expect("commits");
    until("the next turn is ready", async || turns(&leader) == (1, 0)).await;
    let mut other_stream = worker(&leader, 1);
    assert!(next(&mut other_stream).await.request.is_some());
    for stream in [&mut stream, &mut late] {
        let Some(item) = stream.next().now_or_never() else { continue };
        let ping = item.expect("the stream remains open").expect("no end");
        assert!(matches!(ping.request, Some(wire::work_item::Request::HealthPing(_))));
    }
    first.stop().await;
    second.stop().await;
}
