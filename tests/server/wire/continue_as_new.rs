//! A turn that continues as new, and whose requests have the ids, kinds and names of those in the history (R4.26).

use durahub_proto::wire;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use durahub_proto::wire::send_entity_message_action::EntityMessageType as Message;
use harness::actions::{action, continue_as_new, send_event, start_child};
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

#[tokio::test]
async fn each_repeated_request_of_an_sdk_is_dropped_logged_and_counted() {
    for (library, first) in
        [("grpc-python/1.75.0", 1), ("grpc-java-netty/1.59.0", 0), ("grpc-dotnet/2.84.0", 0)]
    {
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
