//! Work of a healthy worker of the Python SDK runs once, and one bad item fails alone. Each program has its own server.

use super::suite::Server;
use crate::sdks::{Sdk, skipped};
use harness::wait::output;

fn run(program: &str) {
    if skipped() {
        return;
    }
    let sdk = Sdk::python();
    sdk.install();
    let args = [
        "--ephemeral",
        "--redelivery-grace=300ms",
        "--entity-lease=1s",
        "--max-message-bytes=8MiB",
    ];
    let server = Server::alone(&args);
    let mut command = sdk.command("live_workers.py");
    command.args([program, &server.grpc]).env("no_proxy", "*").env("PYTHONDONTWRITEBYTECODE", "1");
    let ended = output(&mut command);
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
}

#[test]
fn rolling_update_runs_no_activity_twice() {
    run("rolling_update");
}

#[test]
fn slow_entity_runs_each_operation_once() {
    run("slow_entity");
}

#[test]
fn large_entity_result_fails_only_its_call() {
    run("large_entity_result");
}

#[test]
fn oversized_turn_fails_only_its_orchestration() {
    run("oversized_turn");
}

#[test]
fn slow_durable_agent_answers_once_and_keeps_a_large_conversation() {
    run("durable_agent");
}
