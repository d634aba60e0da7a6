//! Background tasks of a node with one partition in memory. They must remove all rows that are no longer needed (R1 of
//! docs/internals/invariants.md).

use std::sync::Arc;
use std::time::Duration;

use durahub_base::clock::Clock;
use durahub_cluster::GroupId;
use durahub_engine::command::{
    ClearHub, Command, CreateHub, ForceTerminate, Purge, PurgeTarget, RaiseEvent, Suspend,
    Terminate,
};
use durahub_engine::{InstanceKey, View, read};
use durahub_proto::wire;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;

use super::test_node::{encoded, next, open_stream, policy, start, start_dispatch};
use crate::dispatch::Dispatch;
use crate::leader::retention::RetentionTask;
use crate::partition::state_machine::EngineView;
use crate::policy::{PolicyHandle, Retention};
use crate::wait::until;

/// Starts an instance and completes its first turn with the given actions.
async fn run(dispatch: &Dispatch, actions: Vec<Action>) {
    start(dispatch).await;
    let mut stream = open_stream(dispatch);
    let completion_token = next(&mut stream).await.completion_token;
    let action =
        |(id, action)| wire::OrchestratorAction { id, orchestrator_action_type: Some(action) };
    let response = wire::OrchestratorResponse {
        instance_id: "a".into(),
        completion_token,
        actions: (1..).zip(actions).map(action).collect(),
        ..Default::default()
    };
    dispatch.leader_client.complete_turn(1, response, ()).await.expect("commits");
}

fn end() -> Action {
    Action::CompleteOrchestration(wire::CompleteOrchestrationAction {
        orchestration_status: wire::OrchestrationStatus::Completed.into(),
        ..Default::default()
    })
}

fn read_rows<T>(dispatch: &Dispatch, read: impl FnOnce(&dyn View) -> T) -> T {
    dispatch.partitions().of(1, "a").read_stale(|rows| read(&EngineView(rows)))
}

#[tokio::test]
async fn delivered_messages_leave_the_outbox() {
    let (node, dispatch, _leading) = start_dispatch().await;
    let send = |n: i32| {
        let instance_id = format!("nobody{n}");
        let instance = Some(wire::OrchestrationInstance { instance_id, execution_id: None });
        Action::SendEvent(wire::SendEventAction { instance, name: "E".into(), data: None })
    };
    run(&dispatch, (0..50).map(send).chain([end()]).collect()).await;
    let is_delivered = async || read_rows(&dispatch, |view| read::delivered(view, 1).is_some());
    until("a message is delivered", is_delivered).await;
    let outbox = || read_rows(&dispatch, |view| read::outbox_after(view, None, 100));
    let check_empty = async || if outbox().is_empty() { Ok(()) } else { Err(outbox().len()) };
    until("the outbox is empty", check_empty).await;
    node.stop().await;
}

#[tokio::test]
async fn all_rows_of_a_purged_instance_are_deleted() {
    let (node, dispatch, _leading) = start_dispatch().await;
    // The instance ends with so many open activities that one command cannot delete them all.
    let task = wire::ScheduleTaskAction { name: "T".into(), ..Default::default() };
    let tasks = (0..2_000).map(|_| Action::ScheduleTask(task.clone()));
    run(&dispatch, tasks.chain([end()]).collect()).await;
    let targets = vec![PurgeTarget { instance: "a".into(), generation: 0 }];
    let purge = Command::Purge(Purge { hub: 1, targets, ..Default::default() });
    dispatch.partitions().of(1, "a").propose(encoded(purge)).await.expect("commits");
    assert!(read_rows(&dispatch, read::sweep_due), "the command leaves some rows for the sweeper");
    until("the sweeper has deleted all rows", async || !read_rows(&dispatch, read::sweep_due))
        .await;
    let open = read_rows(&dispatch, read::open_work);
    assert!(open.is_empty(), "{} tasks are left", open.len());
    node.stop().await;
}

/// A task hub is deleted while a worker has one of its items. The completion of the worker then has no effect.
#[tokio::test]
async fn a_deleted_hub_leaves_no_queue_behind() {
    let (node, dispatch, _leading) = start_dispatch().await;
    start(&dispatch).await;
    let mut stream = open_stream(&dispatch);
    let completion_token = next(&mut stream).await.completion_token;
    let clear = Command::ClearHub(ClearHub { hub: 1 });
    dispatch.partitions().of(1, "a").propose(encoded(clear)).await.expect("commits");
    until("the queue of the task hub is removed", async || dispatch.queues.hub_ids().is_empty())
        .await;

    drop(stream);
    let instance_id = "a".into();
    let response =
        wire::OrchestratorResponse { instance_id, completion_token, ..Default::default() };
    dispatch.leader_client.complete_turn(1, response, ()).await.expect("is OK");
    until("the queue of the task hub is removed", async || dispatch.queues.hub_ids().is_empty())
        .await;
    node.stop().await;
}

/// Requests the termination of the instance "a".
async fn terminate(dispatch: &Dispatch) {
    let output = Some("stop".into());
    let request = wire::TerminateRequest {
        instance_id: "a".into(),
        output,
        recursive: false,
        ..Default::default()
    };
    let terminate = Command::Terminate(Terminate { hub: 1, request });
    dispatch.partitions().of(1, "a").propose(encoded(terminate)).await.expect("commits");
}

/// A client can reuse an instance id after the leader has decided to terminate the earlier orchestration.
#[tokio::test]
async fn a_forced_termination_of_another_generation_has_no_effect() {
    let (node, dispatch, _leading) = start_dispatch().await;
    start(&dispatch).await;
    let head = || read_rows(&dispatch, |view| read::head(view, &InstanceKey::new(1, "a")));
    let current = head().expect("the instance exists").generation();
    for generation in [current + 1, current] {
        let force = ForceTerminate {
            hub: 1,
            instances: vec!["a".into()],
            reason: None,
            generation: Some(generation),
        };
        let command = encoded(Command::ForceTerminate(force));
        dispatch.partitions().of(1, "a").propose(command).await.expect("commits");
        assert_eq!(head().is_some_and(|head| head.is_terminal()), generation == current);
    }
    node.stop().await;
}

/// No worker accepts the orchestration. After its termination, it must not count as open work any more.
#[tokio::test]
async fn a_terminated_instance_leaves_no_waiting_turn() {
    let (node, dispatch, _leading) = start_dispatch().await;
    start(&dispatch).await;
    let turns = || dispatch.queues.count_items(1).turns;
    until("the turn waits", async || turns() == 1).await;
    terminate(&dispatch).await;
    until("no turn waits", async || turns() == 0).await;
    node.stop().await;
}

/// R4.65: a Go worker returns no actions while the orchestration is suspended, not even for a termination.
#[tokio::test]
async fn a_termination_takes_effect_even_if_the_worker_returns_no_action() {
    let (node, dispatch, _leading) = start_dispatch().await;
    run(&dispatch, Vec::new()).await;
    let request = wire::SuspendRequest { instance_id: "a".into(), reason: None };
    let suspend = Command::Suspend(Suspend { hub: 1, request });
    dispatch.partitions().of(1, "a").propose(encoded(suspend)).await.expect("commits");
    terminate(&dispatch).await;
    let mut stream = open_stream(&dispatch);
    let response = wire::OrchestratorResponse {
        instance_id: "a".into(),
        completion_token: next(&mut stream).await.completion_token,
        ..Default::default()
    };
    dispatch.leader_client.complete_turn(1, response, ()).await.expect("is OK");
    let state = || {
        let state = read_rows(&dispatch, |view| read::state(view, &InstanceKey::new(1, "a"), true));
        state.expect("the instance exists")
    };
    let is_terminated =
        async || state().orchestration_status() == wire::OrchestrationStatus::Terminated;
    until("the instance is terminated", is_terminated).await;
    assert_eq!(state().output, Some("stop".into()));
    node.stop().await;
}

/// R2.54a: the only worker has a turn of the instance and does not answer. The termination takes effect nevertheless.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn a_termination_does_not_need_a_free_worker() {
    let (node, dispatch, _leading) = start_dispatch().await;
    run(&dispatch, Vec::new()).await;
    let instance_id = || "a".to_owned();
    let raised =
        wire::RaiseEventRequest { instance_id: instance_id(), name: "E".into(), input: None };
    let raise = Command::RaiseEvent(RaiseEvent { hub: 1, request: raised });
    let partition = dispatch.partitions().of(1, "a");
    partition.propose(encoded(raise)).await.expect("commits");
    let mut stream = open_stream(&dispatch);
    let completion_token = next(&mut stream).await.completion_token;

    terminate(&dispatch).await;
    let state = || read_rows(&dispatch, |view| read::state(view, &InstanceKey::new(1, "a"), true));
    let is_terminated = async || {
        let state = state().expect("the instance exists");
        state.orchestration_status() == wire::OrchestrationStatus::Terminated
    };
    until("the instance is terminated", is_terminated).await;
    let terminated = state();
    assert_eq!(terminated.as_ref().and_then(|state| state.output.clone()), Some("stop".into()));

    // The late answer of the worker changes nothing.
    let response = wire::OrchestratorResponse {
        instance_id: instance_id(),
        completion_token,
        ..Default::default()
    };
    dispatch.leader_client.complete_turn(1, response, ()).await.expect("is OK");
    assert_eq!(state(), terminated);
    until("no work is left", async || !dispatch.queues.is_busy()).await;
    node.stop().await;
}

/// The retention task sleeps until the next instance expires. It does not check at short intervals.
#[tokio::test]
async fn retention_waits_until_an_instance_is_due() {
    let (node, dispatch, _leading) = start_dispatch().await;
    let metadata = node.group(GroupId::METADATA).clone();
    let create =
        Command::CreateHub(CreateHub { name: "h".into(), recreate: false, ..Default::default() });
    metadata.propose(encoded(create)).await.expect("commits");
    let minute = Duration::from_secs(60);
    let policy = PolicyHandle::new(policy());
    let clock = Clock::system();
    let retention = RetentionTask {
        metadata,
        partitions: dispatch.partitions().clone(),
        policy: policy.clone(),
        metrics: dispatch.metrics().clone(),
        clock: clock.clone(),
        listener: Arc::new(|_| ()),
        entity_scans: Default::default(),
    };
    let mut changed = policy.get();
    assert_eq!(retention.run_pass().await, None, "without a retention time no instance is purged");
    changed.retention = Retention { completed: Some(minute), ..Retention::default() };
    policy.set(changed);
    assert_eq!(
        retention.run_pass().await,
        Some(minute),
        "an instance that ends now is due after a minute"
    );

    run(&dispatch, vec![end()]).await;
    let ended = clock.now();
    clock.sleep_until(ended + 500_000_000).await;
    let due = retention.run_pass().await.expect("a time");
    assert!(due <= minute - Duration::from_millis(500), "{due:?}");
    changed.retention.completed = Some(Duration::from_millis(1));
    policy.set(changed);
    retention.run_pass().await;
    assert!(read_rows(&dispatch, |view| !read::has_instances(view, 1)), "the instance was purged");
    node.stop().await;
}
