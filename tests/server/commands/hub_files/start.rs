//! `serve --apply`.

use harness::TestServer;
use serde_json::json;

use super::{SHOP, export, finish, line, read, save};

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn a_node_starts_only_with_its_file() {
    let file = save(SHOP);
    let flag = format!("--apply={}", file.display());
    let mut server = TestServer::start_with_args(&[&flag, "--task-hub-calls=false"]).await;
    assert_eq!(export(&server, "shop").await, SHOP);
    server.wait_for_log("TaskHub=shop").await;
    read(&server, "hub limit --activity charge --pause").await;
    read(&server, "instance start order").await;
    line(&server, "config check --apply hub.toml --join 127.0.0.1:1")
        .await
        .code(1)
        .says("hub apply");
    server.terminate().await;

    let shorter = SHOP.replace("30d", "1d").replace("= 5", "= 8");
    for (text, message) in
        [(&SHOP.replace("3d", "soon"), "line 8: deadline"), (&shorter, "--apply-yes")]
    {
        std::fs::write(&file, text).unwrap();
        finish(tokio::process::Command::from(server.command()).kill_on_drop(true))
            .await
            .code(1)
            .says(message);
    }
    server.options_mut().args.push("--apply-yes".into());
    server.restart().await;
    assert_eq!(export(&server, "shop").await, shorter);
    assert_eq!(read(&server, "hub limit").await["limits"][0]["isPaused"], true);
}

/// With skipped time, an active schedule would start its first run at once.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn schedules_of_the_file_can_begin_paused() {
    let file = save(SHOP);
    let flag = format!("--apply={}", file.display());
    let server =
        TestServer::start_with_args(&[&flag, "--apply-pause-schedules", "--ephemeral"]).await;
    line(&server, "time advance 3d").await.code(0);
    let schedule = read(&server, "schedule get nightly").await;
    assert_eq!(schedule["state"], "paused");
    assert_eq!(schedule["runs"], json!([]));
    assert_eq!(export(&server, "shop").await, SHOP);

    read(&server, "schedule resume nightly").await;
    line(&server, "time advance 1d").await.code(0);
    assert_ne!(read(&server, "schedule get nightly").await["runs"], json!([]));
}

#[tokio::test]
async fn a_restart_does_not_pause_a_resumed_schedule() {
    let file = save(SHOP);
    let flag = format!("--apply={}", file.display());
    let mut server = TestServer::start_with_args(&[&flag, "--apply-pause-schedules"]).await;
    read(&server, "schedule resume nightly").await;
    server.terminate().await;

    let changed = SHOP.replace("0 3 * * *", "0 4 * * *");
    std::fs::write(&file, &changed).unwrap();
    server.restart().await;
    assert_eq!(export(&server, "shop").await, changed);
    assert_eq!(read(&server, "schedule get nightly").await["state"], "active");
}
