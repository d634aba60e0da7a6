//! `durahub hub health`, and the metrics with the same figures. `tests/tools/dashboard/health.test.mjs` tests the pages.

use durahub_proto::wire::{self, operation_result::ResultType};
use harness::TestServer;
use harness::actions::{complete, fail, schedule_task};
use harness::wait::until;
use serde_json::{Value, json};

use super::cancels::order;
use super::causes::refused;
use super::repairs::answer;
use super::{line, rest};

/// Waits until each name has these runs, failed runs, running items and waiting items.
async fn until_figures(server: &TestServer, expected: Value) {
    until(format!("the figures are {expected}"), async || {
        let health = rest(server, "/health").await;
        let row = |it: &Value| {
            (
                it["name"].as_str().unwrap().to_owned(),
                json!([it["runs"], it["failed"], it["running"], it["waiting"]]),
            )
        };
        health["names"].as_array().unwrap().iter().map(row).collect::<Value>() == expected
    })
    .await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn each_run_counts_once_whatever_ends_it() {
    let mut server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    line(&server, "hub rule default --activity hang --timeout 1s").await.code(0);
    line(&server, "hub limit default --activity SendMail --pause").await.code(0);
    order(&server, &mut worker, "failed", &["Book"]).await;
    let activity = worker.next_activity().await;
    // A worker repeats a result whose answer it has lost.
    for _ in 0..2 {
        worker.fail_activity(&activity, refused()).await;
    }
    answer(&mut worker, "failed", vec![schedule_task(2, "hang", "")]).await;
    worker.next_activity().await;
    answer(&mut worker, "failed", vec![fail(3, refused())]).await;
    order(&server, &mut worker, "done", &["book"]).await;
    let activity = worker.next_activity().await;
    worker.complete_activity(&activity, "").await;
    answer(&mut worker, "done", vec![complete(2, "")]).await;
    order(&server, &mut worker, "cancelled", &[]).await;
    line(&server, "instance cancel cancelled").await.code(0);
    client.wait("cancelled").await;
    order(&server, &mut worker, "open", &["Book", "SendMail", "SendMail"]).await;
    worker.next_activity().await;
    let error =
        wire::OperationResultFailure { failure_details: Some(refused()), ..Default::default() };
    for result in [ResultType::Success(Default::default()), ResultType::Failure(error)] {
        line(&server, "entity signal @cart@1 add").await.code(0);
        let (batch, results) =
            (worker.next_entity().await, vec![wire::OperationResult { result_type: Some(result) }]);
        worker
            .complete_entity(&batch, wire::EntityBatchResult { results, ..Default::default() })
            .await;
    }
    let expected = json!({
        "Order": [3, 1, 1, 0], "Book": [2, 1, 1, 0], "hang": [1, 1, 0, 0], "SendMail": [0, 0, 0, 2], "cart": [2, 1, 0, 0],
    });
    until_figures(&server, expected).await;

    let printed = line(&server, "hub health default --output json").await.code(0).json();
    assert_eq!(printed["names"], rest(&server, "/health").await["names"]);
    let table = line(&server, "hub health default").await.out;
    assert!(table.contains("DurahubTimeout: ") && table.contains("SendMail is paused"), "{table}");
    let one = line(&server, "hub health default --only BOOK").await.out;
    assert!(
        one.contains("failed         SystemError: connect ECONNREFUSED") && !one.contains("cart"),
        "{one}"
    );
    for (metric, kind, name, value) in [
        ("runs_total", "orchestration", "Order", 3.0),
        ("runs_failed_total", "activity", "hang", 1.0),
        ("run_duration_seconds_count", "entity", "cart", 1.0),
    ] {
        let series = format!(r#"durahub_{metric}{{hub="default",kind="{kind}",name="{name}"}}"#);
        assert_eq!(server.metric(&series).await, value, "{series}");
    }

    // The start applies the log again, but these runs are no new ones.
    server.kill9();
    server.restart().await;
    until_figures(
        &server,
        json!({ "Order": [0, 0, 1, 0], "Book": [0, 0, 0, 1], "SendMail": [0, 0, 0, 2] }),
    )
    .await;
}

#[tokio::test]
async fn names_beyond_the_limit_are_summed_up() {
    let server = TestServer::start().await;
    let (_, mut worker) = server.client_and_worker().await;
    line(&server, "hub limit default --activity * --pause").await.code(0);
    let names = Vec::from_iter((0..1000).map(|it| format!("mail-{it}")));
    order(&server, &mut worker, "a", &Vec::from_iter(names.iter().map(String::as_str))).await;
    until("all items wait", async || {
        rest(&server, "/health?only=(other)").await["names"][0]["waiting"] == 800
    })
    .await;
    assert_eq!(rest(&server, "/health").await["names"].as_array().unwrap().len(), 202);
}
