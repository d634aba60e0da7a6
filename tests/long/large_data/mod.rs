//! Work that takes long in a large database: a backup, a start, and the first build of the search index.

mod backup;
mod search;
#[cfg(target_os = "linux")]
mod start;

use std::process::Command;

use harness::TestServer;
use harness::nodes::CLUSTER_LIMIT;
use harness::wait::output_time;

/// A command of the current version, for the task hub `default` of a server.
fn command(server: &TestServer, words: &str) -> Command {
    let mut command = Command::new(harness::binary());
    command.args(words.split(' ')).env("DURAHUB_ENDPOINT", server.addresses.grpc.to_string());
    command
}

#[track_caller]
fn run(command: &mut Command) -> String {
    let output = output_time(4 * CLUSTER_LIMIT, command).unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn add_orders(server: &TestServer, count: u32) {
    run(&mut command(
        server,
        &format!("bench orders --task-hub=default --payload=1000 --instances={count}"),
    ));
}
