//! `--endpoint` and `DURAHUB_ENDPOINT`: one value works for all commands, and an error names the port that it belongs to.

use super::run;
use harness::TestServer;
use harness::server::ServerOptions;
use harness::wait::until;

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn printed_connection_string_works_for_all_commands() {
    let task_hubs = vec!["orders".to_owned(), "default".to_owned()];
    let server = TestServer::start_with(ServerOptions { task_hubs, ..Default::default() }).await;
    let log = server.log();
    let (_, printed) = log.split_once("\"connect\":\"").expect("the log line `listening`");
    let (printed, _) = printed.split_once('"').expect("the end of the text");
    assert!(printed.contains("TaskHub=orders"), "{printed}");
    let workers = run(&server, &["worker", "list", "--endpoint", printed]).await.code(0).out;
    assert_eq!(workers, "no worker is connected to task hub orders\n");
    // `default` is not the task hub of the connection string.
    run(&server, &["instance", "start", "Wait", "--id", "a", "--endpoint", printed]).await.code(0);
    run(&server, &["instance", "get", "a", "--task-hub", "orders"]).await.code(0);
    for line in [
        &["instance", "get", "a"][..],
        &["entity", "list"],
        &["hub", "list"],
        &["cluster", "status"],
        &["health"],
        &["health", "--live"],
        &["bench", "sequence", "--instances", "1"],
    ] {
        run(&server, &[line, &["--endpoint", printed]].concat()).await.code(0);
        // `run` sets DURAHUB_ENDPOINT to the URL of the gRPC port.
        let other = if line[0] == "instance" { &["--task-hub", "orders"][..] } else { &[] };
        run(&server, &[line, other].concat()).await.code(0);
    }
}

#[tokio::test]
async fn error_names_the_port_of_a_wrong_endpoint() {
    let server = TestServer::start().await;
    let http = format!("http://{}", server.addresses.http);
    let peer = format!("http://{}", server.addresses.peer);
    for (line, endpoint, code, part) in [
        (&["instance", "list"][..], &http, 2, "is the HTTP port"),
        (&["cluster", "status"], &http, 2, "is the HTTP port"),
        (&["bench", "sequence"], &http, 1, "is the HTTP port"),
        (&["instance", "list"], &peer, 1, "this is the peer port"),
        (&["bench", "sequence"], &peer, 1, "this is the peer port"),
        (&["health"], &peer, 1, "this is the peer port"),
    ] {
        let failed = run(&server, &[line, &["--endpoint", endpoint]].concat()).await.code(code);
        assert!(failed.err.contains(part), "{line:?}: {failed:?}");
    }
    run(&server, &["cluster", "status", "--endpoint", &peer]).await.code(0);
}

#[tokio::test]
async fn status_of_a_single_node_shows_its_version_and_that_there_is_one_copy() {
    let server = TestServer::start().await;
    let is_shown = async || {
        let table = run(&server, &["cluster", "status"]).await.out;
        let parts = ["(only 1 copy now)", env!("CARGO_PKG_VERSION")];
        if parts.iter().all(|part| table.contains(part)) { Ok(()) } else { Err(table) }
    };
    until("the node has created its cluster", is_shown).await;
    // The gRPC port accepts changes of the cluster from this machine.
    run(&server, &["cluster", "transfer-leader", "1", "1"]).await.code(0);
}
