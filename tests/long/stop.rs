//! A stop that hangs.

use harness::TestServer;
use harness::server::ServerOptions;

#[tokio::test(flavor = "multi_thread")]
async fn process_ends_and_names_the_step_if_its_stop_hangs() {
    let library = crate::preload::compile("stop_hangs.c");
    let mut server = TestServer::start_with(ServerOptions {
        args: vec!["--drain-timeout=0s".into()],
        env: vec![("LD_PRELOAD".into(), library.display().to_string())],
        ..Default::default()
    })
    .await;
    server.client().start("order", "Order", "").await;

    assert_eq!(server.terminate().await.code(), Some(1));
    let log = server.log();
    let line = log.lines().find(|it| it.contains("the stop has not finished in time"));
    assert!(line.is_some_and(|it| it.contains("closing the storage")), "{log}");

    server.options_mut().env.pop();
    server.restart().await;
    assert!(server.client().get("order").await.is_some());
    assert!(server.terminate().await.success());
}
