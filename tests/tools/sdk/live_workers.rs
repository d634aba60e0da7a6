//! Work of a healthy worker of the Python SDK runs once, and one bad item fails alone. Each program has its own server.

use super::suite::{Nodes, Server, execute};
use crate::sdks::Sdk;
use harness::wait::blocking;

/// The server logs this line when an entity batch outlasts its lease.
const SLOW_BATCH: &str = "takes longer than limits.entity_lease";

fn run(program: &str, args: &[&str], expected_log: Option<&str>) {
    let sdk = Sdk::python();
    sdk.install();
    let server = Server::alone(&[&["--ephemeral"], args].concat());
    let mut command = sdk.command("live_workers.py");
    command.args([program, &server.grpc]).arg(harness::binary());
    let ended = execute(&mut command);
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
    if let (Some(text), Nodes::One(node)) = (expected_log, &server.nodes) {
        blocking(node.wait_for_log(text));
    }
}

#[test]
fn rolling_update_runs_no_activity_twice() {
    // The activities outlast this grace period. It must not begin while the stopping worker is connected.
    run("rolling_update", &["--redelivery-grace=300ms"], None);
}

#[test]
fn slow_entity_runs_each_operation_once() {
    run("slow_entity", &[], Some(SLOW_BATCH));
}

#[test]
fn large_entity_result_fails_only_its_call() {
    run("large_entity_result", &["--max-message-bytes=8MiB"], None);
}

#[test]
fn oversized_turn_fails_only_its_orchestration() {
    run("oversized_turn", &["--max-message-bytes=8MiB"], None);
}

#[test]
fn slow_durable_agent_answers_once() {
    run("slow_agent", &[], Some(SLOW_BATCH));
}

#[test]
fn durable_agent_keeps_a_large_conversation() {
    run("large_conversation", &[], None);
}
