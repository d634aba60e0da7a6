//! The configurations of `docs/proxies.md`, each in front of three nodes. `proxies.py` contains the checks.

use harness::ports;
use harness::wait::output_time;

use crate::sdks::{PROGRAM_LIMIT, Sdk};

#[test]
fn nginx_passes_long_waits_and_large_turns_after_a_node_is_killed() {
    run("nginx");
}

#[test]
fn haproxy_passes_long_waits_and_large_turns_after_a_node_is_killed() {
    run("haproxy");
}

fn run(proxy: &str) {
    let sdk = Sdk::python();
    sdk.install();
    let mut command = sdk.command("../../workers/proxies.py");
    command.arg(proxy).arg(harness::binary()).env("no_proxy", "*");
    command.args((0..3).map(|_| ports::free().port().to_string()));
    let output = output_time(PROGRAM_LIMIT, &mut command).unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
