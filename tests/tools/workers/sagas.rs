//! Each real worker runs a saga, which is cancelled at six points.
//!
//! `saga` reserves, charges and ships. The shipment fails, so it then refunds and releases. Its id says where it waits, and
//! which step runs in a child. The handler `undo` has no idempotency keys, so a wrong input would show as a wrong effect.
//! The activity `act` prints its input, and then waits while the directory `SIGNALS` has a file of this name.

use harness::TestServer;
use harness::nodes::CLUSTER_LIMIT;
use harness::rest::Request;
use harness::wait::until_time;
use serde_json::json;

use super::faults::Worker;
use super::processes::Workers;

/// The id of each saga, and the activity during which it is cancelled.
const POINTS: [(&str, Option<&str>); 6] = [
    ("activity", Some("charge")),
    ("event", None),
    ("timer", None),
    ("child", Some("charge")),
    ("refund", Some("refund")),
    ("refunding-child", Some("refund")),
];

async fn cancel_sagas(worker: Worker) {
    let (server, signals) = (TestServer::start().await, tempfile::tempdir().unwrap());
    let (client, http) = (server.client(), server.addresses.http);
    let (mut workers, mut command) = (Workers::new("", None), worker.command());
    command.arg(server.addresses.grpc.to_string()).env("SIGNALS", signals.path());
    workers.spawn(command).await;
    Request::new(
        "PATCH /settings",
        json!({ "on-cancel:saga": "undo", "undoes:on-cancel:saga": "no" }),
    )
    .send(http)
    .await;
    let read =
        async |path: String| Request::get(&format!("/orchestrations/{path}")).send(http).await.body;

    let mut expected = Vec::new();
    for (id, activity) in POINTS {
        let blocked = format!("{} {id}", activity.unwrap_or("nothing"));
        std::fs::write(signals.path().join(&blocked), "").unwrap();
        client.start(id, "saga", &json!(id).to_string()).await;
        let waits = async || match activity {
            Some(_) => workers.runs().contains(&blocked),
            None => read(format!("{id}/waiting")).await["items"][0]["kind"] == id,
        };
        until_time(CLUSTER_LIMIT, format!("{id} waits"), waits).await;
        let cancel = Request::new(&format!("POST /orchestrations/{id}/cancel"), json!({}));
        assert_eq!(cancel.send(http).await.status, 204);
        std::fs::remove_file(signals.path().join(&blocked)).unwrap();

        client.wait(id).await;
        let ending = &read(id.to_owned()).await["ending"];
        let handler = client.wait(ending["handlerInstanceId"].as_str().unwrap()).await;
        assert_eq!(handler.failure_details, None);
        expected.extend(["reserve", "charge", "refund", "release"].map(|it| format!("{it} {id}")));
        expected.extend((activity == Some("refund")).then(|| format!("ship {id}")));
    }
    expected.sort();
    assert_eq!(workers.runs(), expected);
}

cases! {
    python: cancel_sagas(Worker::Python);
    javascript: cancel_sagas(Worker::JavaScript);
    java: cancel_sagas(Worker::Java);
    go: cancel_sagas(Worker::Go);
    dotnet: cancel_sagas(Worker::Dotnet);
    provider: cancel_sagas(Worker::Provider);
}
