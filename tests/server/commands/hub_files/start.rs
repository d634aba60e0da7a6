//! `serve --apply`.

use harness::TestServer;

use super::{SHOP, export, finish, line, read, save};

#[tokio::test]
async fn a_node_starts_only_with_its_file() {
    let file = save(SHOP);
    let flag = format!("--apply={}", file.display());
    let mut server = TestServer::start_with_args(&[&flag, "--task-hub-calls=false"]).await;
    assert_eq!(export(&server, "shop").await, SHOP);
    server.wait_for_log("TaskHub=shop").await;
    read(&server, "hub limit --activity charge --pause").await;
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
