//! Two nodes of a cluster, where one of them wrongly believes that it is the leader.
//!
//! A node may notice a change of the leader later than the workers do. A worker can then receive an item from the new
//! leader and return the result through the old leader's node. If the new leader did not receive this result, the lease
//! would remain and no other worker would get the item.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use durahub_cluster::admin::AllowAll;
use durahub_cluster::net::ConnectionThrottle;
use durahub_cluster::partition::leader_search::{REQUEST_SEARCH_TIMEOUT, Repetition};
use durahub_cluster::transport::{GrpcTransport, PeerServer, Unencrypted};
use durahub_cluster::{Error, GroupId, Leadership, NodeConfig};
use durahub_engine::{InstanceKey, read};
use durahub_proto::peer::{ItemPhase, Lease, TakeOver};
use durahub_proto::wire;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use super::test_node::{next, start, start_dispatch_with, turns};
use crate::dispatch::queue::WorkKey;
use crate::dispatch::{CompletionError, Dispatch, StreamRequest, WorkKind, WorkerStream};
use crate::partition::state_machine::{EngineView, Node};
use crate::wait::until;

/// One of the two nodes in the test cluster.
struct Member {
    number: u64,
    node: Node,
    dispatch: Dispatch,
    server: PeerServer,
    leading: JoinSet<()>,
}

impl Member {
    async fn start(number: u64, listener: TcpListener, members: BTreeMap<u64, String>) -> Member {
        let transport = GrpcTransport::new(Arc::new(Unencrypted), Default::default());
        let change = |config: &mut NodeConfig| {
            config.options.peer_address = members[&number].clone();
            config.options.initial_members = members;
            config.options.expelled = Arc::new(|_| ());
            config.options.transport = Arc::new(transport);
        };
        let (node, dispatch, mut leading) = start_dispatch_with(number, change).await;
        let server = PeerServer::start(
            listener,
            Arc::new(Unencrypted),
            node.service(),
            node.admin(),
            Arc::new(AllowAll),
            ConnectionThrottle::default(),
            None,
        );
        dispatch.connect(&mut leading);
        node.set_application(dispatch.application_handler());
        Member { number, node, dispatch, server, leading }
    }

    async fn stop(self) {
        self.server.stop().await;
        self.node.stop().await;
    }
}

/// Starts two nodes. The first node of the result is the leader of the partition.
async fn start_two_nodes() -> (Member, Member) {
    let mut listeners = Vec::new();
    for number in 1..=2 {
        listeners.push((number, TcpListener::bind("127.0.0.1:0").await.expect("a port")));
    }
    let address = |listener: &TcpListener| listener.local_addr().expect("it is bound").to_string();
    let members: BTreeMap<u64, String> =
        listeners.iter().map(|(number, listener)| (*number, address(listener))).collect();
    let mut nodes = Vec::new();
    for (number, listener) in listeners {
        nodes.push(Member::start(number, listener, members.clone()).await);
    }
    until("a node leads", async || nodes.iter().any(leads)).await;
    nodes.sort_by_key(|it| !leads(it));
    let other = nodes.pop().expect("two nodes");
    let leader = nodes.pop().expect("two nodes");
    // Each node must lead one group. Otherwise the cluster would move a leader to balance the nodes.
    if leads_metadata(&leader) {
        let metadata = leader.node.group(GroupId::METADATA);
        metadata.transfer_leader(other.number).await.expect("it leads");
    }
    until("each node leads one group", async || leads_metadata(&other) && leads(&leader)).await;
    (leader, other)
}

fn leads_metadata(member: &Member) -> bool {
    let leadership = member.node.group(GroupId::METADATA).leadership();
    matches!(*leadership.borrow(), Leadership::Leader { .. })
}

fn leads(member: &Member) -> bool {
    member.dispatch.dispatcher.terms.can_count_work(&member.dispatch.partitions().all()[0])
}

fn worker(at: &Dispatch) -> WorkerStream {
    at.streams.open(StreamRequest { hub: 1, ..Default::default() }, futures::future::pending())
}

fn response(token: &str) -> wire::OrchestratorResponse {
    wire::OrchestratorResponse {
        instance_id: "a".into(),
        completion_token: token.into(),
        ..Default::default()
    }
}

fn is_not_leader(done: Result<(), CompletionError>) -> bool {
    matches!(done, Err(CompletionError::Cluster(Error::NotLeader { .. })))
}

/// Invariant L3: the leader receives every completion and every abandoned item, even if the worker uses a node
/// that wrongly believes it is the leader.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "depends on speed")]
async fn a_follower_rejects_completions_and_abandoned_items() {
    let (leader, other) = start_two_nodes().await;
    start(&leader.dispatch).await;
    let mut stream = worker(&leader.dispatch);
    let token = next(&mut stream).await.completion_token;
    let follower = &other.dispatch;
    // These calls skip the check whether this node is the leader. So the node behaves as if it had not noticed yet that
    // another node leads.
    assert!(is_not_leader(
        follower.leader_service.completions.commit_turn(1, Box::new(response(&token))).await
    ));
    assert!(
        is_not_leader(
            follower.leader_service.completions.commit_turn(1, Box::new(response(""))).await
        ),
        "R3.44"
    );
    #[expect(deprecated, reason = "R3.65")]
    let part = wire::OrchestratorResponse { is_partial: true, ..response(&token) };
    assert!(
        is_not_leader(follower.leader_service.completions.commit_turn(1, Box::new(part)).await),
        "R3.66"
    );
    let empty = wire::OrchestratorResponse { requires_history: true, ..response(&token) };
    assert!(
        is_not_leader(follower.leader_service.completions.commit_turn(1, Box::new(empty)).await),
        "R3.32"
    );
    assert!(
        is_not_leader(
            follower
                .leader_service
                .completions
                .handle_abandon(1, WorkKind::Turn, &token, false)
                .await
        ),
        "R3.61"
    );
    assert_eq!(turns(&leader.dispatch), (0, 1), "the lease at the leader has not changed");

    assert_eq!(
        follower.leader_client.turn_history_length(1, "a").await.expect("an answer"),
        Some(0)
    );
    follower
        .leader_client
        .abandon(1, WorkKind::Turn, &token)
        .await
        .expect("the leader accepts the abandoned item");
    assert_eq!(turns(&leader.dispatch), (1, 0));
    let token = next(&mut stream).await.completion_token;
    follower
        .leader_client
        .complete_turn(1, response(&token), ())
        .await
        .expect("the leader commits the turn");
    assert_eq!(turns(&leader.dispatch), (0, 0));
    leader.stop().await;
    other.stop().await;
}

/// A worker is connected to one node, and the leader is on the other one. Each node can describe both.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn each_node_can_describe_the_workers_and_work_of_all_nodes() {
    let (leader, other) = start_two_nodes().await;
    start(&leader.dispatch).await;
    let mut stream = worker(&other.dispatch);
    next(&mut stream).await;
    for node in [&leader, &other] {
        let client = &node.dispatch.leader_client;
        let states = client.item_states(1, "a", Vec::new()).await.expect("the leader answers");
        assert_eq!((states.streams, states.items[0].phase()), (1, ItemPhase::Leased));
        until("the node knows both members", async || {
            client.worker_reports(1, Default::default()).await.len() == 2
        })
        .await;
        let reports = client.worker_reports(1, Default::default()).await;
        assert_eq!(reports.len(), 2);
        let report = |node: &Member| {
            let found = reports.iter().find(|(id, _)| *id == node.number);
            found.and_then(|(_, report)| report.clone()).expect("both nodes answer")
        };
        let (connected, load) = (&report(&other).workers[0], &report(&leader).loads[0]);
        let item = &states.items[0];
        assert_eq!(
            [(connected.boot_id, connected.stream), (load.boot_id, load.stream)],
            [(item.boot_id, item.stream); 2]
        );
        assert_eq!(load.leased, [1, 0, 0]);
    }
    drop(stream);
    leader.stop().await;
    other.stop().await;
}

/// The old leader still has the lease in its queue, but it must not commit the completion.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn an_old_leader_cannot_commit_a_completion() {
    let (mut leader, other) = start_two_nodes().await;
    start(&leader.dispatch).await;
    let mut stream = worker(&leader.dispatch);
    let token = next(&mut stream).await.completion_token;
    // This stops the tasks that react to a change of the leader. So the dispatcher of this node continues as if the
    // node were still the leader.
    leader.leading.shutdown().await;
    let partition = &leader.dispatch.partitions().all()[0];
    partition.transfer_leader(other.number).await.expect("it leads");
    until("the other node leads", async || leads(&other)).await;
    assert!(is_not_leader(
        leader.dispatch.leader_service.completions.commit_turn(1, Box::new(response(&token))).await
    ));
    let events = |at: &Member| {
        let partition = &at.dispatch.partitions().all()[0];
        let head =
            partition.read_stale(|rows| read::head(&EngineView(rows), &InstanceKey::new(1, "a")));
        head.expect("is there").history().events()
    };
    assert_eq!(events(&other), 0, "the completion was not committed");
    other.dispatch.leader_client.complete_turn(1, response(&token), ()).await.expect("R3.48");
    assert!(events(&other) > 0, "the new leader has committed the turn");
    leader.stop().await;
    other.stop().await;
}

/// Moves the leadership while a worker has a turn. The next leader receives the lease, but the dispatcher of the old
/// leader does not notice the change. Returns the old leader, the next one, the worker stream and the completion token.
async fn transfer_leader_with_lease() -> (Member, Member, WorkerStream, String) {
    let (mut leader, other) = start_two_nodes().await;
    start(&leader.dispatch).await;
    let mut stream = worker(&leader.dispatch);
    let token = next(&mut stream).await.completion_token;
    let partition = leader.dispatch.partitions().all()[0].clone();
    let Leadership::Leader { term } = *partition.leadership().borrow() else { panic!("leads") };
    leader.dispatch.dispatcher.terms.begin_transfer(&partition, term);
    let leases = leader.dispatch.lease_transfer.collect_leases(&partition, term).await;
    assert_eq!(leases.len(), 1);
    other.dispatch.lease_transfer.receive_leases(TakeOver { partition: 1, term, leases });
    leader.leading.shutdown().await;
    partition.transfer_leader(other.number).await.expect("it leads");
    until("the other node leads", async || leads(&other)).await;
    assert_eq!(turns(&other.dispatch), (0, 1));
    (leader, other, stream, token)
}

/// The next leader has received the lease. The old leader refuses the completion, and the lease remains until the next
/// leader commits the completion.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "depends on speed")]
async fn an_old_leader_does_not_end_the_lease_at_the_next_leader() {
    let (leader, other, _stream, token) = transfer_leader_with_lease().await;
    for token in [token.as_str(), ""] {
        let done = leader
            .dispatch
            .leader_service
            .completions
            .commit_turn(1, Box::new(response(token)))
            .await;
        assert!(is_not_leader(done), "{token:?}");
    }
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert_eq!(turns(&other.dispatch), (0, 1), "the lease remains");
    leader.dispatch.leader_client.complete_turn(1, response(&token), ()).await.expect("commits");
    assert_eq!(turns(&other.dispatch), (0, 0));
    leader.stop().await;
    other.stop().await;
}

/// The worker abandons the item at the old leader after the lease has moved. The old leader refuses, and the gateway
/// repeats the request at the next leader.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "depends on speed")]
async fn an_item_abandoned_at_the_old_leader_returns_to_the_next_leader() {
    let (leader, other, _stream, token) = transfer_leader_with_lease().await;
    let completions = &leader.dispatch.leader_service.completions;
    assert!(is_not_leader(completions.handle_abandon(1, WorkKind::Turn, &token, false).await));
    let client = &leader.dispatch.leader_client;
    client.abandon(1, WorkKind::Turn, &token).await.expect("the next leader accepts it");
    assert_eq!(turns(&other.dispatch), (1, 0), "the item waits again");
    leader.stop().await;
    other.stop().await;
}

/// Two transfers of a partition to the same node can run at the same time. The slower one finds no leases, because the
/// old leader no longer leads. It must not replace the leases that the faster one has sent.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn a_late_leader_transfer_does_not_replace_the_leases() {
    let (leader, other) = start_two_nodes().await;
    start(&leader.dispatch).await;
    let mut stream = worker(&leader.dispatch);
    next(&mut stream).await;
    let Dispatch { queues, dispatcher, lease_transfer, .. } = &leader.dispatch;
    let partitions = &dispatcher.partitions;
    let partition = &partitions.all()[0];
    let term = dispatcher.terms.leading_term(partition).expect("it leads");
    // A completion of this turn is being committed, so the transfer must wait.
    let key = WorkKey::Turn { instance: "a".into() };
    queues.with_hub(1, |hub| {
        let (lease, _) = hub.leases.sent_work(&key).expect("the worker has the turn");
        hub.claim(&key, lease);
    });
    let mut late = Box::pin(lease_transfer.send_leases(partition.id(), other.number));
    assert!(futures::poll!(&mut late).is_pending());
    let leases = vec![Lease::default()];
    other.dispatch.lease_transfer.receive_leases(TakeOver { partition: 1, term, leases });
    dispatcher.terms.begin_term(partition, None, queues.next_id());
    queues.with_hub(1, |hub| hub.forget_partition(|_| true));
    late.await;
    let terms = &other.dispatch.dispatcher.terms;
    let received = terms.begin_term(&other.dispatch.partitions().all()[0], Some(term + 1), 0);
    assert_eq!(received.len(), 1);
    leader.stop().await;
    other.stop().await;
}

/// A request follows the leader hint in a `NotLeader` error, even to a node that has already refused the request.
/// Without a hint, the request is repeated at the known leader.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn a_request_follows_the_named_leader() {
    let (leader, other) = start_two_nodes().await;
    for (names_leader, second) in [(true, other.number), (false, leader.number)] {
        let asked = Mutex::new(Vec::new());
        let ask = |node| {
            asked.lock().push(node);
            let is_last = asked.lock().len() == 3;
            let named = if node == leader.number { other.number } else { leader.number };
            let refusal = Error::NotLeader { leader: names_leader.then_some(named) };
            async move { if is_last { Ok(()) } else { Err(refusal) } }
        };
        let partition = &leader.dispatch.partitions().all()[0];
        let answer =
            partition.call_leader(REQUEST_SEARCH_TIMEOUT, Repetition::Forbidden, ask).await;
        answer.expect("an answer");
        assert_eq!(*asked.lock(), [leader.number, second, leader.number]);
    }
    leader.stop().await;
    other.stop().await;
}
