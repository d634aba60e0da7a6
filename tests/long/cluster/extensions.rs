//! Extensions of the protocol, and an option of a reset, during an upgrade.

use std::time::Duration;

use durahub_proto::wire::history_event::EventType;
use durahub_proto::{CALL_KEY_HEADER, wire};
use harness::actions::{continue_as_new, create_timer_at, send_event};
use harness::nodes::{Cluster, ClusterOptions};
use harness::rest::Request;
use harness::server::previous_binary;
use serde_json::json;

/// Sends a start with a call key twice, through node 1. Returns whether the server has recognized the repetition.
async fn start_twice(cluster: &Cluster, id: &str) -> bool {
    let start = async || {
        let request = wire::CreateInstanceRequest {
            instance_id: id.into(),
            name: "O".into(),
            ..Default::default()
        };
        let mut request = tonic::Request::new(request);
        request.metadata_mut().insert(CALL_KEY_HEADER, 1.into());
        cluster.client(1).rpc().start_instance(request).await
    };
    start().await.unwrap();
    start().await.is_ok()
}

/// Returns for each node whether its replica has used the next custom status.
async fn continue_with_status(cluster: &Cluster, id: &str) -> Vec<bool> {
    let (client, mut worker) = cluster.node(1).client_and_worker().await;
    let turn = worker.next_turn_of(id).await;
    let mut response = worker.response(&turn, vec![continue_as_new(1, "", Vec::new())]);
    response.next_custom_status = Some("kept".into());
    client.rpc().complete_orchestrator_task(response).await.unwrap();
    let turn = worker.next_turn_of(id).await;
    worker.complete_turn(&turn, Vec::new()).await;
    let mut has_status = Vec::new();
    for node in 1..=3 {
        has_status.push(cluster.client(node).get(id).await.unwrap().custom_status.is_some());
    }
    has_status
}

/// Resets an instance to a step whose timer has fired. Returns for each node whether its replica has moved this timer.
async fn reset_with_new_time(cluster: &Cluster, id: &str) -> Vec<bool> {
    let (client, mut worker) = cluster.node(1).client_and_worker().await;
    client.raise(id, "go", "").await;
    let turn = worker.next_turn_of(id).await;
    // A reset renews only the time that a timer had left by the clock of this turn.
    let timer = create_timer_at(1, turn.history.now() + Duration::from_millis(1));
    worker.complete_turn(&turn, vec![timer, send_event(2, "nobody", "ship", "")]).await;
    let turn = worker.next_turn_of(id).await;
    worker.complete_turn(&turn, Vec::new()).await;
    let timer_at = async |node| {
        let mut history = cluster.client(node).history(id).await.into_iter();
        history.find(|it| matches!(it.event_type, Some(EventType::TimerCreated(_)))).unwrap()
    };
    let before = timer_at(1).await;
    client.suspend(id).await;
    let reset = Request::new(
        &format!("POST /orchestrations/{id}/reset"),
        json!({ "to": "ship", "shiftTimers": true }),
    );
    assert_eq!(reset.send(cluster.node(1).addresses.http).await.status, 204);
    futures::future::join_all((1..=3).map(async |node| timer_at(node).await != before)).await
}

/// R10.10, R10.11
#[tokio::test(flavor = "multi_thread")]
#[ignore = "run it with: tests/run-with-tools previous_version"]
async fn call_keys_next_statuses_and_renewed_timers_work_beside_the_previous_version() {
    let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
    cluster.options_mut(3).program = Some(previous_binary());
    cluster.start_members_balanced().await;
    // These instances have leaders of both versions.
    for id in ["a", "b", "c", "d"] {
        assert!(start_twice(&cluster, id).await);
        assert_eq!(continue_with_status(&cluster, id).await, [true; 3]);
        assert_eq!(reset_with_new_time(&cluster, id).await, [true; 3]);
    }
}
