//! Work of a healthy worker of the Python SDK runs once, and one bad item fails alone. Each program has its own server.

use super::suite::Server;
use crate::sdks::{Sdk, skipped};
use harness::wait::output;

fn run(program: &str) {
    let args = ["--redelivery-grace=300ms", "--entity-lease=1s", "--max-message-bytes=8MiB"];
    run_with_args(program, &args);
}

fn run_with_args(program: &str, args: &[&str]) {
    if skipped() {
        return;
    }
    let sdk = Sdk::python();
    sdk.install();
    let server = Server::alone(&[&["--ephemeral"], args].concat());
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
fn slow_durable_agent_answers_once() {
    run("slow_agent");
}

#[test]
fn durable_agent_keeps_a_large_conversation() {
    // The framework needs seconds to serialize a large state, so a short lease would expire.
    run_with_args("large_conversation", &[]);
}
