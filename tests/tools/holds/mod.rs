//! Holds for bugs, kept generations and `reset --to-end`, in programs of the Python, JavaScript and Java SDKs.
//!
//! Each test runs one file with pytest. `hold_rig.py` extends the rig of the module `repairs`.

use std::process::Command;

use harness::wait::output_time;

use crate::sdks::{PROGRAM_LIMIT, Sdk, skipped};

/// Runs a file that needs only the Python SDK.
fn run(topic: &str) {
    run_with(topic, &[]);
}

fn run_with(topic: &str, other_sdks: &[Sdk]) {
    if skipped() {
        return;
    }
    let python = Sdk::python();
    python.install();
    other_sdks.iter().for_each(Sdk::install);
    let addresses: Vec<_> = (0..9).map(|_| harness::ports::free().to_string()).collect();
    let mut pytest = Command::new(python.home().join("bin/python3"));
    pytest.args(["-m", "pytest", "-p", "no:cacheprovider", "--quiet", "--tb=short"]);
    pytest.arg(harness::project(&format!("tests/tools/holds/test_{topic}.py")));
    pytest.env("DURAHUB", harness::binary()).env("no_proxy", "*");
    pytest.env("SDKS", python.home().parent().unwrap()).env("ADDRESSES", addresses.join(" "));
    let ended = output_time(PROGRAM_LIMIT, pytest.env("PYTHONDONTWRITEBYTECODE", "1")).unwrap();
    assert!(
        ended.status.success(),
        "{}{}",
        String::from_utf8_lossy(&ended.stdout),
        String::from_utf8_lossy(&ended.stderr)
    );
}

#[test]
fn bugs_wait_for_their_fix() {
    run("bugs");
}

#[test]
fn other_errors_still_fail() {
    run("other_errors");
}

#[test]
fn wrong_events_can_be_dropped() {
    run("dropped_events");
}

#[test]
fn last_generations_stay_readable() {
    run("generations");
}

#[test]
fn replay_checks_held_turns_and_previous_generations() {
    run("replay");
}

#[test]
fn reset_takes_a_termination_back() {
    run("reset_to_end");
}

#[test]
fn subscriptions_of_each_sdk_are_replayed_and_reset() {
    run_with("subscriptions", &[Sdk::javascript(), Sdk::java()]);
}

#[test]
fn subscriptions_on_three_nodes_outlast_a_broken_deploy() {
    run_with("broken_deploy", &[Sdk::javascript(), Sdk::java()]);
}
