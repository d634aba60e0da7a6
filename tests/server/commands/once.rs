//! The rule `once` (S25).

use durahub_proto::wire;
use harness::TestServer;
use harness::actions::{complete, start_child};
use harness::rest::Request;
use serde_json::json;

use super::repairs::{answer, page};
use super::{command, finish, line};

async fn with_rule() -> TestServer {
    let server = TestServer::start_with_args(&["--ephemeral"]).await;
    let file = tempfile::NamedTempFile::new().unwrap().into_temp_path();
    std::fs::write(&file, "task_hub = \"default\"\n[orchestrations.payout]\nonce = true\n")
        .unwrap();
    finish(command(&server, &["hub", "apply"]).arg(file.as_os_str())).await.code(0);
    server
}

#[tokio::test]
async fn each_surface_shows_the_rule_and_a_wrong_one_gets_its_remedy() {
    let server = with_rule().await;
    assert!(line(&server, "hub export default").await.out.contains("once = true"));
    assert!(line(&server, "hub limit default").await.out.contains("ONCE"));
    assert!(page(&server, "limits").await.contains("an id runs once"));
    line(&server, "hub rule default --activity pay --once yes")
        .await
        .code(2)
        .says("activities have no such option");
    line(&server, "hub rule default --orchestration a --once twice")
        .await
        .code(2)
        .says("yes, no or default");
    assert!(
        page(&server, "limit-lift?kind=orchestration&name=payout").await.contains("once stays")
    );
    line(&server, "hub rule default --orchestration payout --concurrent 5 --deadline 1d")
        .await
        .code(0);
    for warning in ["this removes concurrent 5, deadline 1d", "once stays"] {
        let lift = Request::new("DELETE /limits/orchestration/payout", json!({}));
        lift.send(server.addresses.http).await.warns(204, warning);
    }
    assert!(line(&server, "hub export default").await.out.contains("once = true"));
    line(&server, "hub rule default --orchestration payout --once default").await.code(0);
    assert!(!line(&server, "hub export default").await.out.contains("once"));
}

#[tokio::test]
async fn a_second_run_and_the_repairs_of_the_first_one_pay_nobody_again() {
    let server = with_rule().await;
    let (client, mut worker) = server.client_and_worker().await;
    let payout = || vec![start_child(1, "seller", "Payout", "")];
    client.start("first", "Run", "").await;
    answer(&mut worker, "first", payout()).await;
    answer(&mut worker, "seller", vec![complete(1, "paid")]).await;
    answer(&mut worker, "first", vec![complete(2, "")]).await;

    client.start("second", "Run", "").await;
    answer(&mut worker, "second", payout()).await;
    answer(&mut worker, "second", vec![complete(2, "")]).await;
    assert!(
        line(&server, "instance steps second").await.out.contains("SubOrchestrationRunsOnlyOnce")
    );
    let start = wire::CreateInstanceRequest {
        instance_id: "seller".into(),
        name: "Other".into(),
        ..Default::default()
    };
    let refusal = client.rpc().start_instance(start).await.unwrap_err();
    assert_eq!(refusal.code(), tonic::Code::AlreadyExists);
    line(&server, "instance start Payout --id seller --replace completed")
        .await
        .code(4)
        .says("rule once");
    for repair in ["restart seller", "restart first", "reset first --to 0 --yes"] {
        line(&server, &format!("instance {repair}")).await.code(4).says("rule once");
    }
    assert_eq!(client.output("seller").await, "paid");

    line(&server, "instance restart seller --new-id").await.code(0);
    line(&server, "instance purge seller").await.code(0);
    line(&server, "instance restart first").await.code(0);
}

#[tokio::test]
async fn a_repetition_with_its_key_still_succeeds() {
    let server = with_rule().await;
    let (client, mut worker) = server.client_and_worker().await;
    let start = async |key| {
        let request = Request::new("PUT /orchestrations/a", json!({ "name": "Payout" }));
        request.key(key).send(server.addresses.http).await.status
    };
    assert!(start("k").await < 300);
    answer(&mut worker, "a", vec![complete(1, "paid")]).await;
    assert!(start("k").await < 300);
    let again = json!({ "name": "Payout", "replace": ["completed"] });
    let again = Request::new("PUT /orchestrations/a", again);
    again.send(server.addresses.http).await.is_problem(409, "rule once");
    assert_eq!(client.output("a").await, "paid");
}
