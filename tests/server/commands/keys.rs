//! Repeated starts, the forms of one key and one body, and the lifetime of keys.

use harness::TestServer;
use harness::actions::{complete, continue_as_new};
use harness::rest::Request;
use serde_json::json;

use super::line;
use crate::entities::ok;

fn start(route: &str, input: &str) -> Request {
    Request::new(route, json!({ "name": "Export", "input": input }))
}

fn event(key: &str, input: &str) -> Request {
    Request::new("POST /orchestrations/a/events/e", json!({ "input": input })).key(key)
}

async fn evicted(server: &TestServer, kind: &str, count: f64) {
    let series =
        format!(r#"durahub_idempotency_keys_evicted_total{{hub="default",kind="{kind}"}}"#);
    harness::wait::until(&series, async || server.metric(&series).await == count).await;
}

#[tokio::test]
async fn a_repeated_start_starts_nothing_after_continue_as_new_and_after_a_purge() {
    let server = TestServer::start().await;
    let (http, (client, mut worker)) = (server.addresses.http, server.client_and_worker().await);
    // Older versions derive the same id from the key.
    let id = "8254c329a92850f6d539dd376f4816ee";
    let keyed = |input| start("POST /orchestrations", input).key("k");
    let by_id = |input| start(&format!("PUT /orchestrations/{id}"), input);
    assert_eq!(keyed("[1]").send(http).await.status, 201);
    for end in [continue_as_new(1, "[2]", Vec::new()), complete(1, "7")] {
        let turn = worker.next_turn_of(id).await;
        worker.complete_turn(&turn, vec![end]).await;
    }
    for repetition in [keyed("[ 1.0 ]"), by_id("[1] ")] {
        let answer = repetition.wait(30).send(http).await;
        assert_eq!((answer.status, &answer.body["output"]), (200, &json!("7")));
    }
    assert_eq!(keyed("[3]").send(http).await.body["reason"], "KEY_REUSED");
    assert_eq!(by_id("[3]").send(http).await.body["reason"], "INSTANCE_EXISTS");

    line(&server, &format!("instance purge {id}")).await.code(0);
    keyed("[1]").wait(30).send(http).await.warns(200, "has since been deleted");
    assert_eq!(client.get(id).await, None);

    let body = json!({ "name": "Export", "replace": ["pending", "terminated"] });
    for _ in 0..2 {
        let replacing = Request::new("POST /orchestrations", body.clone()).key("k");
        replacing.send(http).await.warns(201, "does not protect a start with replace");
    }
    client.terminate(id, "the output of another request").await;
    assert_eq!(keyed("[1]").wait(30).send(http).await.body, json!({ "instanceId": id }));
}

#[tokio::test]
async fn equal_values_and_a_quoted_key_count_as_the_same_request() {
    let server = TestServer::start().await;
    let http = server.addresses.http;
    let (first, same) =
        (r#"{"a":9007199254740992,"b":"ü"}"#, r#"{"b": "\u00fc", "a": 9007199254740992}"#);
    let other = r#"{"a":9007199254740993,"b":"ü"}"#;
    let starting = |key: &str, input: &str| {
        let body = json!({ "input": input, "start": { "name": "Export", "input": input } });
        Request::new("POST /orchestrations/a/events/e", body).key(key)
    };
    let call = |key: &str, input: &str| {
        Request::new("POST /entities/@e@1/calls/add", json!({ "input": input })).key(key).wait(0)
    };
    let started = starting("k", first).send(http).await;
    assert_eq!(starting("\"k\"", same).send(http).await, started);
    let called = call("\"k\"", first).send(http).await;
    assert_eq!(call("k", same).send(http).await, called);
    for request in [starting("k", other), call("k", other)] {
        assert_eq!(request.send(http).await.body["reason"], "KEY_REUSED");
    }

    server.client().start("of-an-sdk", "Export", first).await;
    for route in ["PUT /orchestrations/a", "PUT /orchestrations/of-an-sdk"] {
        assert_eq!(start(route, other).key("k").send(http).await.status, 409);
        assert_eq!(start(route, same).key("k").send(http).await.status, 200);
    }
}

async fn with_two_keys(lifetime: &str) -> TestServer {
    let lifetime = format!("--retention-idempotency-keys={lifetime}");
    let args = ["--ephemeral", "--partitions=1", "--max-idempotency-keys=2", &lifetime];
    let server = TestServer::start_with_args(&args).await;
    start("PUT /orchestrations/a", "1").key("k").send(server.addresses.http).await;
    server
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn a_key_stays_four_days_and_makes_room_after_one_unless_its_time_is_set() {
    for (lifetime, status_after_a_day) in [("auto", 204), ("4d", 429)] {
        let server = with_two_keys(lifetime).await;
        let send = async |key, input| event(key, input).send(server.addresses.http).await.status;
        assert_eq!([send("1", "1").await, send("2", "1").await], [204, 204]);
        evicted(&server, "start", 1.0).await;
        server.advance_time("23h");
        assert_eq!(send("3", "1").await, 429);
        server.advance_time("2h");
        assert_eq!(send("3", "1").await, status_after_a_day);
        evicted(&server, "old", f64::from(lifetime == "auto")).await;
        server.advance_time("70h");
        assert_eq!(send("2", "2").await, 409);
        server.advance_time("2h");
        harness::wait::until("the key expires", async || send("2", "2").await == 204).await;
    }
}

#[tokio::test]
async fn only_delivered_answers_without_a_key_make_room() {
    let server = with_two_keys("auto").await;
    server.client().suspend("a").await;
    let (http, (_, mut worker)) = (server.addresses.http, server.client_and_worker().await);
    let call = |seconds| Request::new("POST /entities/@e@1/calls/get", json!({})).wait(seconds);
    let mut run_batch = async || {
        let batch = worker.next_entity().await;
        worker.complete_entity(&batch, ok(&["7"], "7")).await;
    };
    let undelivered = call(0).send(http).await;
    run_batch().await;
    for _ in 0..5 {
        let waiting = call(30).begin(http).await.unwrap();
        run_batch().await;
        assert_eq!(waiting.answer().await.unwrap().body["output"], "7");
    }
    assert_eq!(event("1", "1").send(http).await.status, 204);
    evicted(&server, "answer", 5.0).await;
    assert_eq!(event("2", "1").send(http).await.status, 429);
    assert_eq!(Request::get(&undelivered.location).send(http).await.body["output"], "7");
    assert_eq!(event("2", "1").send(http).await.status, 204);
}

#[tokio::test]
async fn a_signal_with_the_longest_ids_counts_once() {
    let mut server = TestServer::start().await;
    let signal = durahub_proto::wire::SignalEntityRequest {
        instance_id: format!("@e@{}", "😀".repeat(253)),
        request_id: "😀".repeat(1000),
        name: "add".into(),
        ..Default::default()
    };
    for _ in 0..2 {
        server.client().rpc().signal_entity(signal.clone()).await.unwrap();
        assert!(server.terminate().await.success());
        server.restart().await;
    }
    let (_, mut worker) = server.client_and_worker().await;
    assert_eq!(crate::entities::names(&worker.next_entity().await), ["add"]);
}
