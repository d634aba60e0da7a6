//! A dispatcher on a node with one partition in memory. The tests cover callers that disconnect or repeat a call while
//! a completion is being committed.

use std::sync::Arc;
use std::time::Duration;

use durahub_base::clock::Clock;
use durahub_base::telemetry::spans::SpanRecorder;
use durahub_cluster::{GroupId, NodeConfig, Storage};
use durahub_engine::{self as engine, Command, command};
use durahub_proto::wire;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Type;
use futures::{FutureExt as _, StreamExt as _};

use crate::dispatch::{Dispatch, DispatchSettings, LeaseTimes, StreamRequest, WorkerStream};
use crate::leader::EffectRouter;
use crate::partition::Partitions;
use crate::partition::state_machine::{EngineStateMachine, Node};
use crate::policy::{InstancePolicy, MessageSizes, PolicyHandle, Retention};
use crate::wait::{until, within};

/// A dispatcher on a single node.
pub(crate) async fn start_dispatch() -> (Node, Dispatch, tokio::task::JoinSet<()>) {
    start_dispatch_with(1, |_| ()).await
}

/// A dispatcher on the node with the given id, with one partition in memory.
pub(crate) async fn start_dispatch_with(
    node: u64,
    change: impl FnOnce(&mut NodeConfig),
) -> (Node, Dispatch, tokio::task::JoinSet<()>) {
    let clock = Clock::system();
    let (listener, leaders) = EffectRouter::new(1);
    let stamp = {
        let clock = clock.clone();
        Arc::new(move || (clock.now(), clock.entropy()))
    };
    let mut config = NodeConfig::new(node, Storage::Memory, 1, stamp);
    change(&mut config);
    let node =
        Node::start(config, Arc::new(EngineStateMachine::new(listener))).await.expect("starts");
    let minute = Duration::from_secs(60);
    let settings = DispatchSettings {
        leases: LeaseTimes {
            turn: minute,
            first_turn: None,
            entity: minute,
            activity: None,
            grace: minute,
            proxy_grace: Duration::ZERO,
            overdue: Duration::from_secs(60),
            live_worker: minute,
        },
        health_ping: minute,
        item_bytes: 1 << 20,
        stream_history_above: 1 << 20,
        history_cache_bytes: 1 << 20,
        policy: PolicyHandle::new(policy()),
        spans: SpanRecorder::off(),
    };
    let partitions = Partitions::new([node.group(GroupId(1)).clone()]);
    let dispatch = Dispatch::new(settings, clock, partitions, node.peers());
    let leading = leaders.run(&dispatch);
    (node, dispatch, leading)
}

/// Size limits and retention times of the tests.
pub(crate) fn policy() -> InstancePolicy {
    InstancePolicy {
        limits: MessageSizes {
            engine: engine::InstanceSizes::DEFAULT,
            payload_bytes: 1 << 10,
            entity_state_bytes: 1 << 10,
            custom_status_bytes: 1 << 10,
            name_length: 100,
            tags_bytes: 1 << 10,
            completion_bytes: 1 << 20,
        },
        instance_id_length: 100,
        max_deliveries: 3,
        holds_nondeterminism: false,
        keys: Default::default(),
        retention: Retention::default(),
    }
}

/// Starts the instance "a".
pub(crate) async fn start(dispatch: &Dispatch) {
    let request = wire::CreateInstanceRequest {
        instance_id: "a".into(),
        name: "N".into(),
        ..Default::default()
    };
    let start = Command::Start(command::Start { hub: 1, request, ..Default::default() });
    dispatch.partitions().of(1, "a").propose(encoded(start)).await.expect("commits");
}

pub(crate) async fn next(stream: &mut WorkerStream) -> wire::WorkItem {
    loop {
        let item = within("the worker receives an item", stream.next()).await;
        let item = item.expect("the stream remains open").expect("the node is running");
        if !matches!(item.request, Some(wire::work_item::Request::HealthPing(_))) {
            return item;
        }
    }
}

pub(super) fn response(item: &wire::WorkItem) -> wire::OrchestratorResponse {
    wire::OrchestratorResponse {
        instance_id: "a".into(),
        completion_token: item.completion_token.clone(),
        ..Default::default()
    }
}

pub(super) fn turns(dispatch: &Dispatch) -> (usize, usize) {
    dispatch.queues.loads()[0].1.items[crate::dispatch::WorkKind::Turn as usize]
}

pub(super) fn open_stream(dispatch: &Dispatch) -> WorkerStream {
    let options = StreamRequest { hub: 1, ..Default::default() };
    dispatch.streams.open(options, futures::future::pending())
}

/// R3.49: if a call is cancelled during the commit, the lease of its work item still ends.
#[tokio::test]
async fn a_cancelled_call_leaves_no_lease() {
    let (node, dispatch, _leading) = start_dispatch().await;
    start(&dispatch).await;
    let mut stream = open_stream(&dispatch);
    let first = next(&mut stream).await;

    let response = wire::OrchestratorResponse {
        instance_id: "a".into(),
        completion_token: first.completion_token,
        ..Default::default()
    };
    let call = dispatch.leader_client.complete_turn(1, response, ());
    assert!(call.now_or_never().is_none(), "the call is dropped before its commit");

    // The instance must continue, whether or not the first turn was committed.
    let request =
        wire::RaiseEventRequest { instance_id: "a".into(), name: "E".into(), input: None };
    let raise = Command::RaiseEvent(command::RaiseEvent { hub: 1, request });
    dispatch.partitions().of(1, "a").propose(encoded(raise)).await.expect("commits");
    let mut events = 0;
    while events < 4 {
        let item = next(&mut stream).await;
        let Some(wire::work_item::Request::OrchestratorRequest(turn)) = &item.request else {
            panic!("a turn: {item:?}");
        };
        events = turn.past_events.len() + turn.new_events.len();
        let response = wire::OrchestratorResponse {
            instance_id: "a".into(),
            completion_token: item.completion_token,
            ..Default::default()
        };
        dispatch.leader_client.complete_turn(1, response, ()).await.expect("is OK");
    }
    assert!(!dispatch.queues.is_busy());
    node.stop().await;
}

/// Completes a turn that schedules one activity. Returns the work item of the activity.
async fn activity(dispatch: &Dispatch) -> (WorkerStream, wire::WorkItem) {
    let mut stream = open_stream(dispatch);
    start(dispatch).await;
    let turn = next(&mut stream).await;
    let action = wire::ScheduleTaskAction { name: "T".into(), ..Default::default() };
    let action = Type::ScheduleTask(action);
    let response = wire::OrchestratorResponse {
        instance_id: "a".into(),
        completion_token: turn.completion_token,
        actions: vec![wire::OrchestratorAction { id: 1, orchestrator_action_type: Some(action) }],
        ..Default::default()
    };
    dispatch.leader_client.complete_turn(1, response, ()).await.expect("is OK");
    let activity = next(&mut stream).await;
    (stream, activity)
}

fn result(activity: &wire::WorkItem) -> wire::ActivityResponse {
    wire::ActivityResponse {
        instance_id: "a".into(),
        task_id: 1,
        completion_token: activity.completion_token.clone(),
        ..Default::default()
    }
}

/// If the caller disconnects during the commit, no other worker may get the item. An activity must not run a second
/// time.
#[tokio::test]
async fn an_activity_does_not_run_again_when_its_caller_disconnects() {
    let (node, dispatch, _leading) = start_dispatch().await;
    let (mut stream, activity) = activity(&dispatch).await;
    let mut call = Box::pin(dispatch.leader_client.complete_activity(1, result(&activity), ()));
    assert!(futures::poll!(&mut call).is_pending(), "the call is dropped before its commit");
    drop(call);
    let item = next(&mut stream).await;
    assert!(
        matches!(item.request, Some(wire::work_item::Request::OrchestratorRequest(_))),
        "the worker must receive the next turn, not the activity again: {item:?}"
    );
    node.stop().await;
}

/// R3.56: a repeated completion gets its response only when the outcome of the first one is known.
#[tokio::test]
async fn a_repeated_completion_waits_for_the_first_commit() {
    let (node, dispatch, _leading) = start_dispatch().await;
    let (_stream, activity) = activity(&dispatch).await;
    let mut first = Box::pin(dispatch.leader_client.complete_activity(1, result(&activity), ()));
    assert!(futures::poll!(&mut first).is_pending(), "the call waits for its commit");
    tokio::task::yield_now().await;
    let mut again = Box::pin(dispatch.leader_client.complete_activity(1, result(&activity), ()));
    assert!(futures::poll!(&mut again).is_pending());
    tokio::select! {
        biased;
        done = &mut first => done.expect("is OK"),
        _ = &mut again => panic!("the repeated call got a response before the commit"),
    }
    again.await.expect("is OK");
    node.stop().await;
}

/// A completion needs memory until it is committed. So its memory permit must remain until then, even if the caller
/// disconnects.
#[tokio::test]
async fn a_completion_keeps_its_permit_when_its_caller_disconnects() {
    let (node, dispatch, _leading) = start_dispatch().await;
    let (mut stream, activity) = activity(&dispatch).await;
    let permit = Arc::new(());
    let weak_permit = Arc::downgrade(&permit);
    let mut call = Box::pin(dispatch.leader_client.complete_activity(1, result(&activity), permit));
    assert!(futures::poll!(&mut call).is_pending(), "the call is dropped before its commit");
    drop(call);
    assert_eq!(weak_permit.strong_count(), 1, "the completion still needs its memory");
    next(&mut stream).await;
    until("the completion releases its permit", async || weak_permit.strong_count() == 0).await;
    node.stop().await;
}

/// Even if `limits.max_deliveries` is set, only lost deliveries need an additional log entry.
#[tokio::test]
async fn an_activity_with_a_result_needs_one_log_entry() {
    let (node, dispatch, _leading) = start_dispatch().await;
    let (mut stream, activity) = activity(&dispatch).await;
    let last_index = || dispatch.partitions().of(1, "a").progress().last_index.unwrap_or(0);
    let before = last_index();
    dispatch.leader_client.complete_activity(1, result(&activity), ()).await.expect("is OK");
    next(&mut stream).await;
    assert_eq!(last_index() - before, 1);
    node.stop().await;
}

/// The runtime has one thread, and this test does not yield between the two completions. So time plays no role.
#[tokio::test]
async fn a_result_and_its_speculative_turn_share_one_log_entry() {
    let (node, dispatch, _leading) = start_dispatch().await;
    let (mut stream, activity) = activity(&dispatch).await;
    let last_index = || dispatch.partitions().of(1, "a").progress().last_index.unwrap_or(0);
    let before = last_index();
    let mut call = Box::pin(dispatch.leader_client.complete_activity(1, result(&activity), ()));
    assert!(futures::poll!(&mut call).is_pending(), "the call waits for its commit");
    let turn = next(&mut stream).now_or_never().expect("the turn does not wait for the commit");
    let response = wire::OrchestratorResponse {
        completion_token: turn.completion_token,
        ..Default::default()
    };
    dispatch.leader_client.complete_turn(1, response, ()).await.expect("is OK");
    call.await.expect("is OK");
    assert_eq!(last_index() - before, 1);
    assert!(!dispatch.queues.is_busy(), "the engine has rejected the turn");
    node.stop().await;
}

/// The queue ignores notices about a speculative turn until its completion arrives. So the commit must repeat them.
#[tokio::test]
async fn an_event_that_arrives_during_a_speculative_turn_gets_the_next_turn() {
    let (node, dispatch, _leading) = start_dispatch().await;
    let (mut stream, activity) = activity(&dispatch).await;
    dispatch.leader_client.complete_activity(1, result(&activity), ()).await.expect("is OK");
    let completion_token = next(&mut stream).await.completion_token;
    let request =
        wire::RaiseEventRequest { instance_id: "a".into(), name: "E".into(), input: None };
    let event = encoded(Command::RaiseEvent(command::RaiseEvent { hub: 1, request }));
    dispatch.partitions().of(1, "a").propose(event).await.expect("is OK");
    let response = wire::OrchestratorResponse { completion_token, ..Default::default() };
    dispatch.leader_client.complete_turn(1, response, ()).await.expect("is OK");
    let item = next(&mut stream).await.request;
    let Some(wire::work_item::Request::OrchestratorRequest(turn)) = item else {
        panic!("{item:?}")
    };
    assert_eq!(turn.new_events.len(), 2, "orchestratorStarted and the raised event");
    node.stop().await;
}

pub(super) fn encoded(command: Command) -> bytes::Bytes {
    command.into_bytes(command::COMMAND_SET, &engine::InstanceSizes::DEFAULT)
}
