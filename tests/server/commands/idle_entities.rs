//! Retention deletes idle entities.

use harness::actions::complete;
use harness::rest::Request;
use harness::wait::until;
use harness::{TestServer, Worker};
use serde_json::json;

use super::backups::{back_up, text};
use super::{at_terminal, line, rest};
use crate::entities::locks::lock_accounts;
use crate::entities::ok;

async fn signal(server: &TestServer, id: &str, body: serde_json::Value) {
    let request = Request::new(&format!("POST /entities/{id}/signals/add"), body);
    assert_eq!(request.send(server.addresses.http).await.status, 204);
}

async fn touch(server: &TestServer, worker: &mut Worker, ids: &[&str]) {
    for id in ids {
        signal(server, id, json!({})).await;
        let batch = worker.next_entity().await;
        worker.complete_entity(&batch, ok(&[""], "1")).await;
    }
}

async fn wait_for_states(server: &TestServer, ids: &[&str]) {
    let check = async || {
        let list = rest(server, "/entities").await;
        let with_state =
            list["items"].as_array().unwrap().iter().filter(|it| it["stateBytes"] == 1);
        let found: Vec<_> = with_state.map(|it| it["entityId"].clone()).collect();
        if found == ids { Ok(()) } else { Err(found) }
    };
    until(format!("only {ids:?} have states"), check).await;
}

#[tokio::test]
#[cfg_attr(any(windows, not(feature = "slow-tests")), ignore = "slow, and needs a Unix terminal")]
async fn the_most_specific_rule_deletes_a_state_after_its_last_operation() {
    let server = TestServer::start_with_args(&["--ephemeral"]).await;
    let (_, mut worker) = server.client_and_worker().await;
    touch(
        &server,
        &mut worker,
        &["@account@a", "@cart@a", "@chat@active", "@chat@read", "@schedule@a"],
    )
    .await;
    server.advance_time("20d");
    touch(&server, &mut worker, &["@chat@active"]).await;
    rest(&server, "/entities/@chat@read").await;
    server.advance_time("20d");

    let rule = "hub rule default --entity @Chat --idle 30d";
    at_terminal(&server, rule, "n").await.code(2).says("named chat are deleted after 30d");
    line(&server, &format!("{rule} --yes")).await.code(0);
    wait_for_states(&server, &["@account@a", "@cart@a", "@chat@active", "@schedule@a"]).await;
    assert!(server.http_get("/hubs/default").await.unwrap().1.contains("expire after 30d"));

    let rules = json!({ "keep-entity:*": "1s", "keep-entity:acc*": "off" });
    assert_eq!(
        Request::new("PATCH /settings", rules).send(server.addresses.http).await.status,
        204
    );
    wait_for_states(&server, &["@account@a", "@chat@active", "@schedule@a"]).await;
    server.advance_time("11d");
    wait_for_states(&server, &["@account@a", "@schedule@a"]).await;
    line(&server, "hub rule default --entity acc* --idle default --yes").await.code(0);
    wait_for_states(&server, &["@schedule@a"]).await;
    let series = r#"durahub_entities_expired_total{hub="default"}"#;
    until(series, async || server.metric(series).await == 4.0).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn a_lock_and_a_waiting_or_delayed_operation_keep_a_state() {
    let server = TestServer::start_with_args(&["--partitions=1"]).await;
    let (client, mut worker) = server.client_and_worker().await;
    touch(&server, &mut worker, &["@account@a", "@chat@delayed", "@chat@waiting", "@chat@zero"])
        .await;
    signal(&server, "@chat@delayed", json!({ "scheduledAt": "2100-01-01" })).await;
    line(&server, "hub limit default --entity chat --pause").await.code(0);
    signal(&server, "@chat@waiting", json!({})).await;
    lock_accounts(&client, &mut worker, "owner").await;
    let turn = worker.next_turn_of("owner").await;

    line(&server, "hub rule default --entity * --idle 1s --yes").await.code(0);
    wait_for_states(&server, &["@account@a", "@chat@delayed", "@chat@waiting"]).await;
    worker.complete_turn(&turn, vec![complete(2, "")]).await;
    wait_for_states(&server, &["@chat@delayed", "@chat@waiting"]).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn expiry_waits_for_a_freeze_and_continues_after_a_restore_into_other_partitions() {
    let (server, directory) = (TestServer::start().await, tempfile::tempdir().unwrap());
    let (_, mut worker) = server.client_and_worker().await;
    let ids = ["@account@a", "@chat@a", "@chat@b", "@chat@c"];
    touch(&server, &mut worker, &ids).await;
    line(&server, "hub freeze default").await.code(0);
    line(&server, "hub rule default --entity chat --idle 1s --yes").await.code(0);
    // A lower bound: without the freeze, the states would expire in this time.
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    let backup = back_up(&server, directory.path()).await;
    let args = [
        "--backup-restore-from",
        text(&backup),
        "--partitions=3",
        "--backup-restore-repartition=3",
    ];
    let restored = TestServer::start_with_args(&args).await;
    wait_for_states(&restored, &ids).await;
    line(&restored, "hub unfreeze default").await.code(0);
    wait_for_states(&restored, &["@account@a"]).await;
}

#[tokio::test]
async fn a_wrong_rule_gets_an_error_with_the_remedy() {
    let server = TestServer::start().await;
    line(&server, "hub rule default --entity @chat@ann --idle 1d --yes")
        .await
        .code(2)
        .says("has the key of an entity");
    line(&server, "hub rule default --entity chat,cart --idle 1d --yes")
        .await
        .code(2)
        .says("one name");
    line(&server, "hub rule default --idle 1d").await.code(2).says("--entity");
    let set =
        async |rules| Request::new("PATCH /settings", rules).send(server.addresses.http).await;
    set(json!({ "keep-entity:": "1d" })).await.is_problem(400, "such as chat");
    set(json!({ "keep-entity:chat": "5ms" })).await.is_problem(400, "one second to ten years");
    set((0..21).map(|it| (format!("keep-entity:e{it}"), "1d")).collect())
        .await
        .is_problem(409, "at most 20");
    assert!(!line(&server, "hub retention default").await.out.contains("ENTITY"));
}
