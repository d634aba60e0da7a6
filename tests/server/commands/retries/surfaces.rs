//! The rule for retries on each surface, and what people see of a retried activity.

use harness::rest::Request;
use harness::wait::until;
use harness::{TestServer, Worker};
use serde_json::json;

use super::super::repairs::page;
use super::super::{command, finish, line, request, rest, run};
use super::{begin_payment, outage, with_rule};

const FILE: &str = r#"task_hub = "default"

[activities."*"]
retry_for = "forever"

[activities.pay]
retry_for = "1d"
retry_except = ["CardDeclined", "no credit, sorry"]
"#;

async fn hub(server: &TestServer, verb: &str, text: &str) -> super::super::CommandOutput {
    let file = tempfile::NamedTempFile::new().unwrap().into_temp_path();
    std::fs::write(&file, text).unwrap();
    finish(command(server, &["hub", verb]).arg(file.as_os_str())).await
}

/// Lets `pay` fail until its pause is longer than any test.
async fn fail_often(server: &TestServer, worker: &mut Worker, id: &str) {
    let mut attempt = begin_payment(server, worker, id).await;
    for _ in 0..9 {
        worker.fail_activity(&attempt, outage()).await;
        let resend = Request::new("POST /activities/pay/resend", json!({}));
        assert_eq!(resend.send(server.addresses.http).await.status, 200);
        attempt = worker.next_activity().await;
    }
    worker.fail_activity(&attempt, outage()).await;
}

#[tokio::test]
async fn the_file_the_flags_and_rest_have_the_same_rule() {
    let server = TestServer::start_with_args(&["--ephemeral"]).await;
    hub(&server, "apply", FILE).await.code(0);
    let exported = line(&server, "hub export default").await.code(0).out;
    hub(&server, "diff", &exported).await.code(0);
    let entries = json!(["CardDeclined", "no credit, sorry"]);
    let limits = rest(&server, "/limits").await["items"].take();
    assert_eq!(limits[0]["settings"]["retryForMilliseconds"], -1);
    assert_eq!(limits[1]["settings"]["retryExcept"], entries);

    // A pause keeps the rule.
    let shown =
        line(&server, "hub limit default --activity pay --pause --output json").await.json();
    assert_eq!(
        (&shown["limits"][1]["retryFor"], &shown["limits"][1]["retryExcept"]),
        (&json!("1d"), &entries)
    );
    assert!(line(&server, "hub limit default").await.out.contains("no credit, sorry"));
    assert!(page(&server, "limits").await.contains("retried forever"));
    let typed = ["hub", "rule", "default", "--activity", "pay", "--retry-except", "A, B"];
    run(&server, &typed).await.code(0);
    assert_eq!(
        rest(&server, "/limits").await["items"][1]["settings"]["retryExcept"],
        json!(["A", "B"])
    );
    line(&server, "hub rule default --activity pay --retry-for default")
        .await
        .code(0)
        .says("--retry-for never");
    line(&server, "hub rule default --activity * --retry-for default")
        .await
        .code(0)
        .says("retry_except has no effect");
}

#[tokio::test]
async fn a_wrong_rule_gets_its_remedy() {
    let server = TestServer::start_with_args(&["--ephemeral"]).await;
    line(&server, "hub rule default --activity a --retry-for soon").await.code(2).says("forever");
    for (words, remedy) in [
        ("--activity a --retry-for 0s", "one second to ten years"),
        ("--orchestration a --retry-for 1d", "orchestrations have no such option"),
        ("--activity a --per-tag t --retry-except A", "without --per-tag"),
        (r#"--activity a --retry-except [""]"#, "would match every error"),
    ] {
        line(&server, &format!("hub rule default {words}")).await.code(2).says(remedy);
    }
    hub(&server, "apply", &FILE.replace("CardDeclined", "")).await.code(2).says("every error");
    let put = Request::new("PUT /limits/activity/a", json!({ "retryForMilliseconds": -2 }));
    put.send(server.addresses.http).await.is_problem(400, "retryFor");
    assert_eq!(rest(&server, "/limits").await["items"], json!([]));
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn a_long_retry_shows_everywhere_and_one_command_ends_its_pause() {
    let server = with_rule("--retry-for 1d").await;
    let (client, mut worker) = server.client_and_worker().await;
    fail_often(&server, &mut worker, "a").await;
    for shown in [
        line(&server, "instance get a").await.out,
        line(&server, "instance steps a").await.out,
        line(&server, "instance list retrying:yes step:pay error:ConnectionError").await.out,
        page(&server, "orchestrations?q=retrying:yes")
            .await
            .replace(r#"</span> <span class="clause">"#, " "),
        page(&server, "orchestrations/a").await,
    ] {
        assert!(shown.contains("has failed 10 times since"), "{shown}");
        assert!(shown.contains("(ConnectionError); next attempt in "), "{shown}");
    }
    assert_eq!(rest(&server, "/health?only=pay").await["names"][0]["failed"], 10);
    assert!(!page(&server, "limits").await.contains("kept failing"));

    line(&server, "hub resend default --activity ship").await.code(9);
    let resent = line(&server, "hub resend default --activity PAY --output json").await.code(0);
    assert_eq!(resent.json(), json!({ "count": 1 }));
    let attempt = worker.next_activity().await;
    server.advance_time("61m");
    let age = async || server.metric(r#"durahub_longest_retry_seconds{hub="default"}"#).await;
    until("the gauge shows the hour", async || age().await > 3600.0).await;
    let banner = async || page(&server, "limits").await.contains("1 pay activity has kept failing");
    until("each page has the banner", banner).await;

    worker.fail_activity(&attempt, outage()).await;
    line(&server, "instance step a pay resend --yes").await.code(0);
    let attempt = worker.next_activity().await;
    worker.fail_activity(&attempt, outage()).await;
    assert_eq!(request(&server, "POST", "/hubs/default/resend?name=pay", "").await.0, 302);
    let attempt = worker.next_activity().await;
    worker.complete_activity(&attempt, "").await;
    until("the gauge shows no retry", async || age().await == 0.0).await;
    let steps = line(&server, "instance steps a").await.out;
    assert!(steps.contains("13 attempts"), "{steps}");
    assert_eq!(client.history("a").await.len(), 3);
}
