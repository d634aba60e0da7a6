//! Payloads as JSON values in the REST API.

use std::time::Duration;

use harness::TestServer;
use harness::actions::{create_timer, schedule_task};
use harness::rest::Request;
use serde_json::{Value, json};

use super::repairs::answer;
use super::{greeter, request, rest};

#[tokio::test]
async fn a_text_stays_a_text_on_its_way_to_the_code_and_back() {
    let server = TestServer::start().await;
    let (http, _worker) = (server.addresses.http, greeter(&server));
    for value in [
        json!("yes"),
        json!("42"),
        json!(r#"{"role": "system"}"#),
        json!(""),
        json!({ "inputValue": [1] }),
        Value::Null,
    ] {
        let body =
            json!({ "inputValue": value, "start": { "name": "Await", "inputValue": value } });
        let sent = Request::new("POST /orchestrations/a/events/Go", body).send(http).await;
        assert_eq!((sent.status, sent.warning.as_str()), (200, ""));
        let ended = Request::get("/orchestrations/a?values=true").wait(30).send(http).await.body;
        assert_eq!(ended["output"], value.to_string());
        assert_eq!([ended.get("inputValue"), ended.get("outputValue")], [Some(&value); 2]);
    }
    assert_eq!(Request::get("/orchestrations/a").send(http).await.body.get("outputValue"), None);
}

#[tokio::test]
async fn numbers_keep_their_digits_and_a_payload_that_is_not_json_becomes_a_string() {
    let server = TestServer::start().await;
    let path = "/api/v1/hubs/default/orchestrations/a?values=true";
    let field = r#""inputValue":123456789012345678901234567890.10"#;
    request(&server, "PUT", path, format!(r#"{{"name": "Order", {field}}}"#)).await;
    server.client().terminate("a", "by hand").await;
    let (_, _, body) = request(&server, "GET", path, "").await;
    assert!(body.contains(field) && body.contains(r#""outputValue":"by hand""#), "{body}");
}

#[tokio::test]
async fn each_payload_field_has_a_twin_and_a_request_has_only_one_of_them() {
    let server = TestServer::start().await;
    let http = server.addresses.http;
    for (route, field) in [
        ("POST /orchestrations", "input"),
        ("POST /orchestrations/a/events/e", "input"),
        ("POST /orchestrations/a/terminate", "output"),
        ("POST /orchestrations/a/steps/0/control", "result"),
        ("POST /entities/@e@1/signals/add", "input"),
        ("POST /entities/@e@1/calls/add", "input"),
        ("PUT /server-schedules/nightly", "input"),
        ("POST /jobs", "payload"),
    ] {
        let both = Request::new(route, json!({ field: 1, format!("{field}Value"): 1 }));
        both.send(http).await.is_problem(400, &format!("{field}Value: replaces {field}"));
    }
    let call = Request::new(
        "POST /entities/@e@1/calls/add?values=true",
        json!({ "input": null, "inputValue": "42" }),
    );
    assert!(call.wait(0).send(http).await.location.ends_with("?values=true"));
    assert_eq!(
        Request::get("/entities/@e@1").send(http).await.body["operations"][0]["input"],
        r#""42""#
    );
}

#[tokio::test]
async fn null_is_no_payload_for_an_action_that_takes_no_value() {
    let server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("a", "Order", "").await;
    let timer = create_timer(3, Duration::from_secs(3600));
    answer(&mut worker, "a", vec![schedule_task(1, "A", ""), schedule_task(2, "B", ""), timer])
        .await;
    drop(worker);
    for (step, action) in [(0, "resend"), (0, "fail"), (1, "complete"), (2, "fire")] {
        let body = json!({ "action": action, "result": null, "resultValue": null, "error": null });
        let control = Request::new(&format!("POST /orchestrations/a/steps/{step}/control"), body);
        let answer = control.send(server.addresses.http).await;
        assert!(answer.status < 300, "{action}: {answer:?}");
    }
    assert_eq!(rest(&server, "/orchestrations/a/steps/1").await["output"], "null");
}
