//! The requests of the REST API at the gRPC port, which the command line sends.

use harness::TestServer;
use harness::rest::{forward, message};
use serde_json::{Value, json};
use tonic::{Code, Request, Status};

use super::{SecuredServer, audit};

async fn send(
    secured: &SecuredServer,
    caller: &str,
    route: &str,
    body: Value,
) -> Result<Value, Status> {
    let mut request = Request::new(message(route, body));
    let authorization = format!("Bearer {}", secured.token(caller));
    request.metadata_mut().insert("authorization", authorization.parse().unwrap());
    forward(secured.channel(None), request).await
}

#[tokio::test]
async fn each_route_needs_its_role_in_the_task_hub_of_its_path() {
    let secured = SecuredServer::start(&[]).await;
    let (read, change, administer) =
        ("reader contributor admin root", "contributor admin root", "admin root");
    let rule = "/api/v1/hubs/a/rules?kind=activity&name=charge";
    for (route, body, expected) in [
        ("GET /api/v1/hubs/a/orchestrations", Value::Null, read),
        ("GET /api/v1/hubs/a/orchestrations/o/held-turn", Value::Null, read),
        ("GET /api/v1/hubs/a/work", Value::Null, read),
        ("GET /api/v1/hubs/a/rules", Value::Null, read),
        ("PUT /api/v1/hubs/a/file?dryRun=true", Value::Null, read),
        ("POST /api/v1/hubs/a/settings/preview", json!({}), read),
        (&format!("PATCH {rule}&dryRun=true"), json!({ "concurrent": "5" }), read),
        ("POST /api/v1/hubs/a/orchestrations/o/reset?dryRun=true", json!({ "to": "x" }), read),
        ("POST /api/v1/hubs/a/orchestrations/o/reset", json!({ "to": "x" }), change),
        ("POST /api/v1/hubs/a/orchestrations/o/cancel", json!({}), change),
        ("POST /api/v1/hubs/a/jobs", json!({ "action": "suspend", "q": "id:x" }), change),
        ("DELETE /api/v1/hubs/a/entities/@a@1", Value::Null, change),
        ("DELETE /api/v1/hubs/a/server-schedules/s", Value::Null, change),
        ("PUT /api/v1/hubs/a/file", Value::Null, administer),
        (&format!("PATCH {rule}"), json!({ "concurrent": "5" }), administer),
        ("PATCH /api/v1/hubs/a/settings", json!({}), administer),
        ("POST /api/v1/hubs/a/limits/activity/charge/pause", Value::Null, administer),
        ("POST /api/v1/time/advance", json!({ "milliseconds": 1 }), "root"),
    ] {
        let mut allowed = Vec::new();
        for caller in ["nobody", "other", "worker", "reader", "contributor", "admin", "root"] {
            let answer = send(&secured, caller, route, body.clone()).await;
            if !answer.is_err_and(|status| status.code() == Code::PermissionDenied) {
                allowed.push(caller);
            }
        }
        assert_eq!(allowed.join(" "), expected, "{route}");
    }
}

#[tokio::test]
async fn a_change_has_one_audit_line_with_the_name_of_its_operation() {
    let secured = SecuredServer::start(&[]).await;
    let start = "PUT /api/v1/hubs/a/orchestrations/order";
    send(&secured, "contributor", start, json!({ "name": "Order" })).await.unwrap();
    send(&secured, "reader", "GET /api/v1/hubs/a/orchestrations", Value::Null).await.unwrap();
    let cancel = "POST /api/v1/hubs/a/orchestrations/order/cancel";
    send(&secured, "reader", cancel, json!({})).await.unwrap_err();
    send(&secured, "admin", cancel, json!({})).await.unwrap();

    let lines = audit::lines(&secured, 3).await;
    let fields = ["who", "what", "hub", "instance", "decision"];
    let rows = lines.iter().map(|line| fields.map(|it| line[it].as_str().unwrap_or("-")).join(" "));
    assert_eq!(
        rows.collect::<Vec<_>>(),
        [
            "contributor StartInstance a order allowed",
            "reader CancelInstance a - denied",
            "admin CancelInstance a order allowed",
        ]
    );
}

#[tokio::test]
async fn commands_need_no_dashboard_and_reach_no_page() {
    let secured = SecuredServer::start(&["--http-dashboard=false"]).await;
    let token = [("DURAHUB_TOKEN", secured.token("root"))];
    let (code, _, error) = secured.run(&["instance", "list", "--task-hub", "a"], &token);
    assert_eq!(code, 0, "{error}");

    for path in ["/metrics", "/hubs/a", "http://localhost/api/v1/me"] {
        let mut request = Request::new(message("GET /api", Value::Null));
        request.get_mut().path = path.into();
        let authorization = format!("Bearer {}", secured.token("root"));
        request.metadata_mut().insert("authorization", authorization.parse().unwrap());
        let refused = forward(secured.channel(None), request).await.unwrap_err();
        assert!(refused.message().starts_with("path: must begin with /api/"), "{refused}");
    }
}

#[tokio::test]
async fn without_authentication_the_client_of_a_proxy_cannot_change_the_cluster() {
    let server = TestServer::start().await;
    let drain = message("POST /api/v1/cluster/nodes/1/drain", Value::Null);
    let mut proxied = Request::new(drain.clone());
    proxied.metadata_mut().insert("x-forwarded-for", "192.0.2.1".parse().unwrap());
    let refused = forward(server.client().channel(), proxied).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
    forward(server.client().channel(), drain).await.unwrap();
}

#[tokio::test]
async fn a_failed_attempt_has_an_audit_line() {
    let secured = SecuredServer::start(&[]).await;
    for (token, hub, code) in [("wrong", "a", 6), (secured.token("root"), "missing", 3)] {
        let line = ["instance", "cancel", "order", "--task-hub", hub];
        assert_eq!(secured.run(&line, &[("DURAHUB_TOKEN", token)]).0, code);
    }
    let lines = audit::lines(&secured, 2).await;
    let rows = lines.iter().map(|it| json!([it["what"], it["hub"], it["decision"]]));
    assert_eq!(
        rows.collect::<Vec<_>>(),
        [json!(["Call", null, "denied"]), json!(["CancelInstance", "missing", "allowed"])]
    );
}
