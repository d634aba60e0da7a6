//! No id and no tag ends the process, although the store limits the size of a key.

use std::time::Duration;

use durahub_proto::wire;
use durahub_proto::wire::operation_action::OperationActionType;
use harness::TestServer;
use harness::actions::{complete, create_timer, schedule_task, start_child};
use harness::rest::Request;
use harness::wait::until;
use serde_json::json;

use crate::commands::run;
use crate::entities::ok;

const LONG_IDS: [&str; 1] = ["--max-instance-id-length=1000"];

/// Returns an id of 2,048 bytes. `beginning` has four bytes.
fn longest_id(beginning: &str) -> String {
    format!("{beginning}-{}", "注".repeat(681))
}

fn route(pattern: &str, id: &str) -> String {
    pattern.replace("ID", &id.replace('注', "%E6%B3%A8"))
}

async fn rule(server: &TestServer, args: &str) {
    let line = format!("hub rule default {args}");
    run(server, &Vec::from_iter(line.split(' '))).await.code(0);
}

/// The store checks a key only when it writes its buffer. A compaction forces this.
async fn compact_and_restart(server: &mut TestServer) {
    run(server, &["cluster", "compact"]).await.code(0);
    assert!(server.terminate().await.success(), "{}", server.log());
    server.restart().await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn a_limit_counts_each_long_value_of_a_tag_separately() {
    let mut server = TestServer::start().await;
    rule(&server, "--orchestration Import --per-tag source --concurrent 1").await;
    let start = |id: &str, source: &str| wire::CreateInstanceRequest {
        instance_id: id.into(),
        name: "Import".into(),
        tags: [("source".into(), "x".repeat(60_000) + source)].into(),
        ..Default::default()
    };
    let (client, mut worker) = server.client_and_worker().await;
    for (id, source) in [("first", "a"), ("other", "b")] {
        client.start_with(start(id, source)).await;
        let turn = worker.next_turn_of(id).await;
        worker.complete_turn(&turn, Vec::new()).await;
    }
    compact_and_restart(&mut server).await;

    let (client, mut worker) = server.client_and_worker().await;
    client.start_with(start("second", "a")).await;
    let waiting = r#"durahub_limited_items{hub="default",kind="turn"}"#;
    until("the second import waits", async || server.metric(waiting).await == 1.0).await;
    client.raise("first", "end", "").await;
    let turn = worker.next_turn_of("first").await;
    worker.complete_turn(&turn, vec![complete(1, "")]).await;
    worker.next_turn_of("second").await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn the_longest_ids_work() {
    let mut server = TestServer::start_with_args(&LONG_IDS).await;
    rule(&server, "--activity Step --concurrent 1").await;
    let [parent, child, entity] = ["root", "leaf", "@en@"].map(longest_id);
    let (http, (_, mut worker)) = (server.addresses.http, server.client_and_worker().await);
    // A large row has chunks, whose keys are longer.
    let large: String = std::iter::repeat_with(fastrand::alphanumeric).take(20_000).collect();

    let start = json!({ "name": "Order", "inputValue": large, "tags": { "tenant": large } });
    let start = Request::new(&route("PUT /orchestrations/ID", &parent), start);
    assert_eq!(start.key("start").send(http).await.status, 201);
    let event = Request::new(&route("POST /orchestrations/ID/events/e", &parent), json!({}));
    let turn = worker.next_turn_of(&parent).await;
    let timer = create_timer(2, Duration::from_secs(3600));
    worker.complete_turn(&turn, vec![start_child(1, &child, "Child", &large), timer]).await;
    let turn = worker.next_turn_of(&child).await;
    worker.complete_turn(&turn, vec![schedule_task(1, "Step", &large)]).await;
    let activity = worker.next_activity().await;
    worker.complete_activity(&activity, &large).await;
    let turn = worker.next_turn_of(&child).await;
    worker.complete_turn(&turn, vec![complete(2, "7")]).await;
    worker.next_turn_of(&parent).await;
    assert_eq!(event.key("event").send(http).await.status, 204);

    let call = Request::new(&route("POST /entities/ID/calls/get", &entity), json!({})).key("call");
    let sent = call.begin(http).await.unwrap();
    let batch = worker.next_entity().await;
    worker.complete_entity(&batch, ok(&[&large], &large)).await;
    assert_eq!(sent.answer().await.unwrap().status, 200);
    let signal = Request::new(&route("POST /entities/ID/signals/add", &entity), json!({}));
    assert_eq!(signal.key("signal").send(http).await.status, 204);

    server.kill9();
    server.restart().await;
    compact_and_restart(&mut server).await;
    assert_eq!(server.client().output(&child).await, "7");
    assert_eq!(call.send(server.addresses.http).await.body["output"], large);
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn longer_ids_are_refused() {
    let mut server = TestServer::start_with_args(&LONG_IDS).await;
    let (http, (_, mut worker)) = (server.addresses.http, server.client_and_worker().await);
    let (id, problem) = ("注".repeat(900), "bytes in UTF-8, the limit is 2048");
    for (pattern, body) in [
        ("PUT /orchestrations/ID", json!({ "name": "Order" })),
        ("POST /orchestrations/ID/events/e", json!({ "start": { "name": "Order" } })),
        ("POST /entities/@e@ID/signals/add", json!({})),
        ("POST /entities/@e@ID/calls/get", json!({})),
    ] {
        Request::new(&route(pattern, &id), body).key("k").send(http).await.is_problem(400, problem);
    }
    let event = Request::new(&route("POST /orchestrations/ID/events/e", &id), json!({}));
    assert_eq!(event.key("k").send(http).await.status, 404);

    Request::new("POST /entities/@e@1/signals/forward", json!({})).send(http).await;
    let batch = worker.next_entity().await;
    let signal = wire::SendSignalAction { instance_id: format!("@e@{id}"), ..Default::default() };
    let operation_action_type = Some(OperationActionType::SendSignal(signal));
    let actions = vec![wire::OperationAction { id: 0, operation_action_type }];
    worker.complete_entity(&batch, wire::EntityBatchResult { actions, ..ok(&[""], "1") }).await;
    server.wait_for_log(&format!("the target of a signal has 2703 {problem}")).await;
    compact_and_restart(&mut server).await;
}
