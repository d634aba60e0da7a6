//! A customer cancels a paid order whose orchestration has failed.

use std::process::Command;

use harness::TestServer;
use harness::rest::Request;
use harness::wait::{output, until};
use serde_json::json;

use super::http_page::start_app;

#[tokio::test]
async fn the_shop_refunds_the_payment() {
    let server = TestServer::start().await;
    let (_app, shop) = start_app("examples.shop", &server).await;
    let ask_shop = |method: &str, path: &str, body: &str| {
        let mut curl = Command::new("curl");
        curl.args(["--fail", "--noproxy", "*", "-H", "Content-Type: application/json"]);
        let answer = output(curl.args(["-X", method, "-d", body, &format!("{shop}{path}")]));
        assert!(answer.status.success(), "{method} {path}: {answer:?}");
    };
    let send =
        async |route: &str, body| Request::new(route, body).send(server.addresses.http).await;
    let steps = async |id: &str| {
        let answer = send(&format!("GET /orchestrations/{id}/steps"), json!({})).await;
        let steps = answer.body["items"].as_array().unwrap().iter();
        steps.map(|it| it["name"].as_str().unwrap_or_default().to_owned()).collect::<Vec<_>>()
    };

    send("POST /limits/activity/pack/pause", json!({})).await;
    ask_shop("PUT", "/orders/7", r#"{"item": "book"}"#);
    ask_shop("POST", "/webhook", r#"{"payment": "p", "order": "7"}"#);
    let find_step = async || steps("payment-p").await.iter().position(|it| it == "pack");
    let step = until("the order waits for pack", find_step).await;
    let failure = json!({ "action": "fail", "noRetry": true });
    send(&format!("POST /orchestrations/payment-p/steps/{step}/control"), failure).await;
    assert!(server.client().wait("payment-p").await.failure_details.is_some());

    for _ in 0..2 {
        ask_shop("DELETE", "/orders/7", "");
    }
    assert_eq!(server.client().output("undo-p").await, r#""refunded""#);
    assert_eq!(steps("undo-p").await[1..3], ["restock", "refund"]);
}
