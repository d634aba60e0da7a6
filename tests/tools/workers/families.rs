//! One command repairs a run of 200 payouts with each real SDK, while a node is killed (S26). `families/run.py` has the checks.

use std::process::Command;

use harness::ports;
use harness::wait::output_time;

use crate::sdks::{PROGRAM_LIMIT, Sdk};

fn repair(sdk: Sdk, worker: &str, orchestrator: &str) {
    sdk.install();
    let worker = sdk.command(format!("../../workers/families/{worker}"));
    let ports: Vec<_> = (0..9).map(|_| ports::free().port().to_string()).collect();
    let mut script = Command::new("python3");
    script.arg(harness::project("tests/tools/workers/families/run.py")).arg(harness::binary());
    script.arg(ports.join(",")).arg(orchestrator);
    script.arg(worker.get_program()).args(worker.get_args()).current_dir(sdk.home());
    let ended = output_time(PROGRAM_LIMIT, &mut script).unwrap();
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
}

#[test]
fn python() {
    repair(Sdk::python(), "worker.py", "run");
}

#[test]
fn python_with_a_run_that_fails_at_once() {
    repair(Sdk::python(), "worker.py", "hasty_run");
}

#[test]
fn javascript() {
    repair(Sdk::javascript(), "worker.mjs", "run");
}

#[test]
fn dotnet() {
    repair(Sdk::dotnet(), "Worker.cs", "run");
}
