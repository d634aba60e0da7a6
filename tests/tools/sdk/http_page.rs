//! The examples of `docs/http.md`. They run as shown, except for the ports, and print what the page says.

use std::path::Path;
use std::process::Command;

use harness::TestServer;
use harness::wait::output_time;

use crate::sdks::{PROGRAM_LIMIT, Sdk, skipped};

const PAGE: &str = include_str!("../../../docs/http.md");

fn blocks(language: &str) -> Vec<&'static str> {
    let blocks = PAGE.split("```").skip(1).step_by(2);
    blocks.filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n')).collect()
}

#[tokio::test]
async fn the_commands_print_what_the_page_says() {
    if skipped() {
        return;
    }
    let (sdk, server) = (Sdk::python(), TestServer::start().await);
    sdk.install();
    let (grpc, http) = (server.addresses.grpc.to_string(), server.addresses.http.to_string());
    let worker = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&worker, blocks("python")[0].replace("127.0.0.1:8080", &grpc)).unwrap();
    let mut worker_command = tokio::process::Command::from(sdk.command(worker.path()));
    let _worker = worker_command.env("no_proxy", "*").kill_on_drop(true).spawn().unwrap();
    let has_worker =
        async || server.http_get("/api/v1/hubs/default/workers").await.unwrap().1.contains("slots");
    harness::wait::until("the worker is connected", has_worker).await;

    let program = harness::binary();
    let folder = Path::new(&program).parent().unwrap();
    let path = format!("{}:{}", folder.display(), std::env::var("PATH").unwrap());
    let (commands, outputs) = (blocks("sh"), blocks("text"));
    assert_eq!((commands.len(), outputs.len()), (4, 4));
    for (command, expected) in commands.into_iter().zip(outputs) {
        let mut shell = Command::new("sh");
        shell.env("PATH", &path).env("no_proxy", "*").env("DURAHUB_ENDPOINT", &grpc);
        let output = output_time(
            PROGRAM_LIMIT,
            shell.args(["-ec", &command.replace("localhost:8082", &http)]),
        )
        .unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), expected.trim(), "{output:?}");
    }
}
