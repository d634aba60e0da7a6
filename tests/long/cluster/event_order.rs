//! The order of unread events at continue-as-new changes only when all nodes know command set 13 (R4.56, R4.58).

use harness::actions::{continue_as_new, send_event};
use harness::nodes::{Cluster, ClusterOptions};
use harness::server::previous_binary;
use harness::{Worker, WorkerOptions};

const DOTNET: &str = "grpc-dotnet/2.84.0";
const PYTHON: &str = "grpc-python/1.76.0";

/// An orchestration receives the events 1 to 3. It sends 1 to itself, and carries over 3 and 2.
/// Returns the events of the next generation.
async fn pass_on(cluster: &Cluster, id: &str, library: &str) -> String {
    let client = cluster.client(1).with_user_agent(library);
    client.start(id, id, "").await;
    for input in ["1", "2", "3"] {
        client.raise(id, "hook", input).await;
    }
    let mut worker = Worker::connect(&client, WorkerOptions::default().serving(&[id], &[])).await;
    let turn = worker.next_turn_of(id).await;
    let carried = turn.request.new_events.iter().rev().take(2).cloned().collect();
    let actions = vec![send_event(1, id, "hook", "1"), continue_as_new(2, "", carried)];
    worker.complete_turn(&turn, actions).await;

    let turn = worker.next_turn_of(id).await;
    worker.complete_turn(&turn, Vec::new()).await;
    let history = client.history(id).await;
    assert_eq!(cluster.client(3).history(id).await, history, "the replicas differ");
    turn.history.raised("hook").concat()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run it with: tests/run-with-tools previous_version"]
async fn events_keep_their_order_beside_the_previous_version() {
    let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
    cluster.options_mut(3).program = Some(previous_binary());
    cluster.start_members_balanced().await;
    // These instances have leaders of both versions.
    for number in 0..8 {
        assert_eq!(pass_on(&cluster, &format!("dotnet-{number}"), DOTNET).await, "123");
        assert_eq!(pass_on(&cluster, &format!("python-{number}"), PYTHON).await, "231");
    }
    assert_eq!(cluster.log_errors(), [""; 0]);
}
