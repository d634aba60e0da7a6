//! Calls that wait for an instance whose partition is on another node. The leader of the partition answers them.

use std::time::Duration;

use bytes::Bytes;
use durahub_engine::InstanceKey;
use durahub_engine::command::{Command, Purge, PurgeTarget};
use durahub_proto::peer::ask::About;
use durahub_proto::peer::ask_outcome::Outcome;
use durahub_proto::peer::{Ask, AskOutcome, WaitFor};
use durahub_proto::wire;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use prost::Message as _;
use tokio::task::JoinHandle;

use super::test_node::{encoded, next, start, start_dispatch};
use crate::dispatch::{Dispatch, StreamRequest};
use crate::wait::{until, within};

/// Asks the leader to wait for the instance "a".
fn wait(leader: &Dispatch, completed: bool, known: bool) -> JoinHandle<Option<Outcome>> {
    let wait = WaitFor { instance: "a".into(), completed, known, ..Default::default() };
    let request = Ask { hub: 1, about: Some(About::WaitFor(wait)) };
    let (handler, request) = (leader.application_handler(), Bytes::from(request.encode_to_vec()));
    tokio::spawn(async move {
        let answer = handler.handle_request(request).await.expect("an answer");
        AskOutcome::decode(answer).expect("a valid response").outcome
    })
}

/// Returns the response of the leader. Fails if there is none after a short time.
async fn response_of(wait: JoinHandle<Option<Outcome>>) -> Option<Outcome> {
    within("the wait ends", wait).await.expect("the task does not panic")
}

/// Checks that the wait ends, and that the leader asks the caller to read the instance again.
async fn expect_news(wait: JoinHandle<Option<Outcome>>) {
    let response = response_of(wait).await;
    assert!(matches!(response, Some(Outcome::Done(_))), "{response:?}");
}

async fn expect_waiting(wait: &JoinHandle<Option<Outcome>>) {
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert!(!wait.is_finished());
}

#[tokio::test]
async fn a_wait_ends_when_the_instance_completes_or_is_deleted() {
    let (node, leader, _leading) = start_dispatch().await;
    let (started, completed) = (wait(&leader, false, false), wait(&leader, true, false));
    expect_waiting(&started).await;
    start(&leader).await;
    expect_waiting(&started).await;
    let options = StreamRequest { hub: 1, ..Default::default() };
    let mut stream = leader.streams.open(options, futures::future::pending());
    let end = wire::CompleteOrchestrationAction {
        orchestration_status: wire::OrchestrationStatus::Completed.into(),
        ..Default::default()
    };
    let end = Some(Action::CompleteOrchestration(end));
    let response = wire::OrchestratorResponse {
        instance_id: "a".into(),
        completion_token: next(&mut stream).await.completion_token,
        actions: vec![wire::OrchestratorAction { id: 1, orchestrator_action_type: end }],
        ..Default::default()
    };
    leader.leader_client.complete_turn(1, response, ()).await.expect("commits");
    expect_news(started).await;
    expect_news(completed).await;
    // The instance has already completed.
    expect_news(wait(&leader, true, false)).await;

    let targets = vec![PurgeTarget { instance: "a".into(), generation: 0 }];
    let purge = Command::Purge(Purge { hub: 1, targets, ..Default::default() });
    leader.partitions().of(1, "a").propose(encoded(purge)).await.expect("commits");
    // The instance was deleted. If a caller has seen the instance before, its wait ends at once. Otherwise the call
    // waits until the instance is created.
    expect_news(wait(&leader, true, true)).await;
    let unknown = wait(&leader, true, false);
    expect_waiting(&unknown).await;
    node.stop().await;
    // The leader has stopped, so the caller must find another leader.
    let response = response_of(unknown).await;
    assert!(matches!(response, Some(Outcome::NotLeader(_))), "{response:?}");
}

/// If a client disconnects, the wait at the leader ends too, because the transport cancels the request.
#[tokio::test]
async fn a_wait_ends_when_its_caller_disconnects() {
    let (node, leader, _leading) = start_dispatch().await;
    let waiting = || leader.watchers().count(&InstanceKey::new(1, "a"));
    let (cancelled, remaining) = (wait(&leader, true, false), wait(&leader, true, false));
    until("both calls wait", async || waiting() == 2).await;
    cancelled.abort();
    assert!(cancelled.await.expect_err("it was cancelled").is_cancelled());
    assert_eq!(waiting(), 1);
    expect_waiting(&remaining).await;
    node.stop().await;
}
