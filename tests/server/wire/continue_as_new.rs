//! A turn that continues as new, and whose requests have the ids, kinds and names of those in the history (R4.26).

use durahub_proto::wire;
use durahub_proto::wire::operation_result::ResultType;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use durahub_proto::wire::send_entity_message_action::EntityMessageType as Message;
use harness::actions::{action, continue_as_new, send_event, start_child};
use harness::wait::until;
use harness::{TestServer, Worker, WorkerOptions};

const DROPPED: &str = r#"durahub_orchestrator_actions_dropped_total{hub="default"}"#;

/// A signal, a start and an event, with ids from `first` on.
fn requests(first: i32, word: &str) -> Vec<wire::OrchestratorAction> {
    let signal = wire::EntityOperationSignaledEvent {
        request_id: word.into(),
        operation: "append".into(),
        input: Some("secret".into()),
        target_instance_id: Some("@box@1".into()),
        ..Default::default()
    };
    let entity_message_type = Some(Message::EntityOperationSignaled(signal));
    vec![
        action(
            first,
            Action::SendEntityMessage(wire::SendEntityMessageAction { entity_message_type }),
        ),
        start_child(first + 1, word, "Child", "secret"),
        send_event(first + 2, "listener", "progress", "secret"),
    ]
}

/// Sends the requests in the first turn, and again in the turn that continues as new.
async fn run_round(library: &str, first: i32) -> TestServer {
    let server = TestServer::start().await;
    let client = server.client().with_user_agent(library);
    let options = WorkerOptions::default().serving(&["Round"], &["none"]);
    let mut worker = Worker::connect(&client, options).await;
    client.start("listener", "Listen", "").await;
    client.start("a", "Round", "").await;
    let turn = worker.next_turn().await;
    worker.complete_turn(&turn, requests(first, "in")).await;

    client.raise("a", "go", "").await;
    let turn = worker.next_turn().await;
    let mut actions = requests(first, "out");
    actions.push(continue_as_new(first + 3, "", Vec::new()));
    worker.complete_turn(&turn, actions).await;
    server
}

/// The provider of commit 5aba2fea numbers this turn from 0.
#[tokio::test]
async fn all_requests_of_the_older_provider_arrive() {
    let server = run_round("grpc-dotnet/2.84.0", 0).await;
    let client = server.client();
    until("the second child exists", async || client.get("out").await).await;

    let entities = vec![wire::EntityFilter { name: "box".into() }];
    let filters = Some(wire::WorkItemFilters { entities, ..Default::default() });
    let mut entity =
        Worker::connect(&client, WorkerOptions { filters, ..Default::default() }).await;
    let mut signals = 0;
    while signals != 2 {
        let batch = entity.next_entity().await;
        let result_type = Some(ResultType::Success(Default::default()));
        let results =
            vec![wire::OperationResult { result_type }; batch.request.operation_requests.len()];
        signals += results.len();
        entity
            .complete_entity(&batch, wire::EntityBatchResult { results, ..Default::default() })
            .await;
    }

    let options = WorkerOptions::default().serving(&["Listen"], &["none"]);
    let mut listener = Worker::connect(&client, options).await;
    let mut turn = listener.next_turn().await;
    while turn.history.raised("progress").len() != 2 {
        listener.complete_turn(&turn, Vec::new()).await;
        turn = listener.next_turn().await;
    }
    assert_eq!(server.metric(DROPPED).await, 0.0);
}

#[tokio::test]
async fn each_repeated_request_of_an_sdk_is_dropped_logged_and_counted() {
    for (library, first) in [("grpc-python/1.75.0", 1), ("grpc-java-netty/1.59.0", 0)] {
        let server = run_round(library, first).await;
        assert_eq!(server.metric(DROPPED).await, 3.0, "{library}");
        let steps = [("Signal", "append"), ("Child", "Child"), ("EventSent", "progress")];
        for (id, (kind, name)) in (first..).zip(steps) {
            let fields = format!(r#""instance":"a","id":{id},"kind":"{kind}","name":"{name}""#);
            server.wait_for_log(&fields).await;
        }
        assert!(!server.log().contains("secret"));
    }
}
