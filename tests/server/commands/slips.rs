//! A slip in a request, such as an unset variable, changes nothing and gives no wrong answer.

use durahub_proto::wire;
use harness::TestServer;
use harness::rest::Request;
use serde_json::json;

use super::{greeter, line, run};

#[tokio::test]
async fn a_guard_without_a_value_is_refused() {
    let server = TestServer::start().await;
    let rule = "PATCH /rules?kind=activity&name=a";
    let schedule = json!({ "everySeconds": [60], "orchestration": "A" });
    for (route, body, field) in [
        ("PUT /api/v1/hubs/new/file?dryRun", json!(null), "dryRun"),
        (&format!("{rule}&dryRun="), json!({ "concurrent": "5" }), "dryRun"),
        (&format!("{rule}&dry_run=true"), json!({ "concurrent": "5" }), "dry_run"),
        ("POST /orchestrations/o/reset?dryRun", json!({ "to": "a" }), "dryRun"),
        ("PUT /server-schedules/s?revision=", schedule, "revision"),
    ] {
        Request::new(route, body).send(server.addresses.http).await.is_problem(400, field);
    }
}

#[tokio::test]
async fn options_of_a_list_are_taken_as_they_are_written() {
    let server = TestServer::start().await;
    let tags = [("tenant".to_owned(), "a b".to_owned())].into();
    let start = wire::CreateInstanceRequest { name: "Order".into(), tags, ..Default::default() };
    server.client().start_with(start).await;

    let count = run(&server, &["instance", "list", "--parent", "", "--count"]).await;
    count.code(4).says("has no value");
    let misspelt = run(&server, &["instance", "list", "--tag", "Tenant=a b"]).await;
    misspelt.code(0).says(r#"did you mean tag:tenant="a b" instead"#);
    let unnamed = run(&server, &["instance", "steps", "", "--output", "json"]).await;
    unnamed.code(4).says(r#""reason":"INVALID_REQUEST""#);
}

#[tokio::test]
async fn the_termination_of_an_ended_instance_sends_no_command() {
    let server = TestServer::start().await;
    let (client, _worker) = (server.client(), greeter(&server));
    client.wait(&client.start("ended", "Greet", "1").await).await;
    line(&server, "hub freeze default").await.code(0);
    line(&server, "instance terminate ended").await.code(9);
    line(&server, "instance terminate ended --idempotent").await.code(0);
}
