//! Reads that wait for the next change of an instance or an entity.

use harness::TestServer;
use harness::actions::continue_as_new;
use harness::rest::{Answer, Request};
use harness::wait::until;
use serde_json::json;

use super::line;
use crate::entities::ok;

/// Follows one path, as a page with a progress bar does.
struct Follower<'a> {
    server: &'a TestServer,
    read: Request,
    last: Answer,
}

impl Follower<'_> {
    async fn of<'a>(server: &'a TestServer, path: &str) -> Follower<'a> {
        let read = Request::get(path);
        let last = read.send(server.addresses.http).await;
        assert_eq!(last.status, 404);
        Follower { server, read, last }
    }

    /// Makes a change while a read waits, and returns the answer of this read.
    async fn sees<T>(&mut self, change: impl Future<Output = T>) -> &Answer {
        let (http, waits) =
            (self.server.addresses.http, || self.server.log_lines("a call waits").len());
        let unchanged = self.read.clone().header("If-None-Match", &self.last.tag).send(http).await;
        assert_eq!((unchanged.status, &unchanged.tag), (304, &self.last.tag));
        let before = waits();
        let waiting = self.read.after(&self.last, 600).begin(http).await.unwrap();
        until("the read waits", async || waits() > before).await;
        change.await;
        let changed = waiting.answer().await.unwrap();
        // A client that comes late misses nothing.
        assert_eq!(self.read.after(&self.last, 600).send(http).await.tag, changed.tag);
        self.last = changed;
        &self.last
    }
}

async fn start_server() -> TestServer {
    TestServer::start_with_args(&["--log-level=info,durahub_api::instances::waits=debug"]).await
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn a_read_follows_the_status_the_custom_status_and_the_execution() {
    let server = start_server().await;
    let (client, mut worker) = server.client_and_worker().await;
    let mut page = Follower::of(&server, "/orchestrations/a?values=true").await;
    assert_eq!(page.sees(client.start("a", "Order", "")).await.body["status"], "pending");
    let mut run_turn = async |percent: &str, actions| {
        let turn = worker.next_turn().await;
        let mut response = worker.response(&turn, actions);
        response.custom_status = Some(percent.into());
        client.rpc().complete_orchestrator_task(response).await.unwrap();
        client.raise("a", "tick", "").await;
    };
    assert_eq!(page.sees(run_turn("10", Vec::new())).await.body["status"], "running");
    let two_turns = async {
        run_turn("10", Vec::new()).await;
        run_turn("20", Vec::new()).await;
    };
    assert_eq!(page.sees(two_turns).await.body["customStatusValue"], 20);
    assert_eq!(
        page.sees(run_turn("20", vec![continue_as_new(1, "2", Vec::new())])).await.body["inputValue"],
        2
    );
    assert_eq!(page.sees(client.suspend("a")).await.body["status"], "suspended");
    assert_eq!(page.sees(client.terminate("a", "")).await.body["status"], "terminated");
    assert_eq!(page.sees(line(&server, "instance purge a")).await.status, 404);
}

#[tokio::test]
async fn a_read_follows_the_state_of_an_entity() {
    let server = start_server().await;
    let (http, (_, mut worker)) = (server.addresses.http, server.client_and_worker().await);
    let mut page = Follower::of(&server, "/entities/@Words@a?values=true").await;
    let mut set = async |states: &[&str]| {
        for state in states {
            Request::new("POST /entities/@words@a/signals/set", json!({})).send(http).await;
            let batch = worker.next_entity().await;
            worker.complete_entity(&batch, ok(&[""], state)).await;
        }
    };
    assert_eq!(page.sees(set(&["1"])).await.body["stateValue"], 1);
    assert_eq!(page.sees(set(&["1", "2"])).await.body["stateValue"], 2);
    assert_eq!(page.sees(line(&server, "instance purge @words@a")).await.status, 404);
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn a_stop_and_the_end_of_the_time_give_304_and_a_tag_outlives_a_restart() {
    let mut server = start_server().await;
    server.client().start("a", "Order", "").await;
    let read = Request::get("/orchestrations/a");
    let first = read.send(server.addresses.http).await;
    let waiting = read.after(&first, 600).begin(server.addresses.http).await.unwrap();
    server.wait_for_log("a call waits").await;
    server.terminate().await;
    assert_eq!(waiting.answer().await.unwrap().status, 304);
    server.restart().await;
    assert_eq!(read.after(&first, 1).send(server.addresses.http).await.status, 304);
    for (header, status) in [
        (format!(r#""x", {}"#, first.tag), 304),
        (first.tag.replace('"', ""), 304),
        ("*".to_owned(), 304),
        (String::new(), 200),
    ] {
        let answer =
            read.clone().header("If-None-Match", &header).send(server.addresses.http).await;
        assert_eq!(answer.status, status, "{header}");
    }
}

#[tokio::test]
async fn a_change_with_an_outdated_tag_is_not_executed() {
    let server = TestServer::start().await;
    let (http, (client, mut worker)) = (server.addresses.http, server.client_and_worker().await);
    let send = async |route: &str, tag: &str| {
        Request::new(route, json!({})).header("If-Match", tag).send(http).await
    };
    send("POST /entities/@e@1/signals/add", "*").await.is_problem(412, "does not exist");
    line(&server, "entity signal @e@1 add").await.code(0);
    let batch = worker.next_entity().await;
    client.start("a", "Order", "").await;
    let paths = ["/orchestrations/a", "/entities/@E@1"];
    let mut old_tags = Vec::new();
    for path in paths {
        old_tags.push(Request::get(path).send(http).await.tag);
    }
    worker.complete_entity(&batch, ok(&["1"], "1")).await;
    send("POST /orchestrations/a/terminate", "\"other\"").await.is_problem(412, "another ETag");
    assert_eq!(send("POST /orchestrations/a/terminate", "*").await.status, 204);

    for (path, old) in paths.into_iter().zip(old_tags) {
        let refusal = send(&format!("DELETE {path}"), &old).await;
        assert_eq!((refusal.status, &refusal.body["reason"]), (412, &json!("ETAG_MISMATCH")));
        let current = Request::get(path).send(http).await;
        assert_eq!(current.status, 200);
        assert_eq!(send(&format!("DELETE {path}"), &current.tag).await.status, 204);
    }
    send("DELETE /api/v1/hubs/default", "\"1\"").await.is_problem(412, "omit this header");
}
