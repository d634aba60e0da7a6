//! A start that replaces an instance harms neither an accepted termination nor a waiting start.

use durahub_proto::wire::OrchestrationStatus::{Pending, Terminated};
use harness::TestServer;
use harness::actions::{complete, continue_as_new, start_child};
use harness::rest::{Request, Sent};
use harness::wait::until;
use serde_json::json;

use super::repairs::answer;
use super::{line, rest};

async fn replace(server: &TestServer, input: u32) {
    let replace = ["pending", "running", "terminated"];
    let body = json!({ "name": "Order", "input": input, "replace": replace });
    let answer = Request::new("PUT /orchestrations/a", body).send(server.addresses.http).await;
    assert_eq!(answer.status, 201, "{answer:?}");
}

fn first_start() -> Request {
    Request::new("PUT /orchestrations/a", json!({ "name": "Order", "input": 1 })).key("k").wait(600)
}

/// Returns a server, a waiting start of `a`, and a waiting repetition of this start.
async fn waiting_starts() -> (TestServer, Vec<Sent>) {
    let server =
        TestServer::start_with_args(&["--log-level=info,durahub_api::instances::waits=debug"])
            .await;
    let mut sent = Vec::new();
    for _ in 0..2 {
        let waits = server.log_lines("a call waits").len();
        sent.push(first_start().begin(server.addresses.http).await.unwrap());
        until("the start waits", async || server.log_lines("a call waits").len() > waits).await;
    }
    (server, sent)
}

/// R2.18
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn an_accepted_termination_reaches_the_child_and_the_handler() {
    let server = TestServer::start().await;
    line(&server, "hub rule default --orchestration order --on-failure undo --undoes=no")
        .await
        .code(0);
    let (client, mut worker) = server.client_and_worker().await;
    client.start("a", "Order", "").await;
    answer(&mut worker, "a", vec![start_child(1, "child", "Ship", "")]).await;
    answer(&mut worker, "child", Vec::new()).await;
    let terminate = Request::new("POST /orchestrations/a/terminate", json!({ "recursive": true }));
    assert_eq!(terminate.send(server.addresses.http).await.status, 204);
    replace(&server, 9).await;

    client.wait_status("child", Terminated).await;
    let has_handler = async || rest(&server, "/count?q=name:undo").await["count"] == 1;
    until("the handler starts", has_handler).await;
    assert_eq!(client.status("a").await, Pending);
}

#[tokio::test]
async fn a_waiting_start_does_not_get_the_result_of_its_replacement() {
    for (input, completes) in [(9, true), (1, true), (9, false)] {
        let (server, starts) = waiting_starts().await;
        replace(&server, input).await;
        if completes {
            let (_, mut worker) = server.client_and_worker().await;
            answer(&mut worker, "a", vec![complete(1, "90")]).await;
        }
        for (start, status) in starts.into_iter().zip([201, 200]) {
            let answer = start.answer().await.unwrap();
            answer.warns(status, "its result is unknown");
            assert_eq!(answer.body, json!({ "instanceId": "a" }));
        }
        first_start().send(server.addresses.http).await.warns(200, "its result is unknown");
    }
}

#[tokio::test]
async fn a_waiting_start_gets_its_result_after_continue_as_new_and_before_the_next_run() {
    for has_next_run in [false, true] {
        let (server, starts) = waiting_starts().await;
        let (_, mut worker) = server.client_and_worker().await;
        answer(&mut worker, "a", vec![continue_as_new(1, "2", Vec::new())]).await;
        let last_turn = worker.next_turn_of("a").await;
        if has_next_run {
            let event = json!({ "start": { "name": "Order" } });
            Request::new("POST /orchestrations/a/events/e", event)
                .send(server.addresses.http)
                .await;
        }
        worker.complete_turn(&last_turn, vec![complete(1, "10")]).await;
        for start in starts {
            assert_eq!(start.answer().await.unwrap().body["output"], "10");
        }
    }
}
