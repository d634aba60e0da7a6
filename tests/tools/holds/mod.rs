//! Holds for bugs, kept generations and `reset --to-end`, in programs of the Python, JavaScript and Java SDKs.
//!
//! Each test runs one file with pytest. `hold_rig.py` extends the rig of the module `repairs`.

use crate::pytest;
use crate::sdks::{PROGRAM_LIMIT, Sdk};

/// Runs a file that needs only the Python SDK.
fn run(topic: &str) {
    run_with(topic, &[]);
}

fn run_with(topic: &str, other_sdks: &[Sdk]) {
    let python = Sdk::python();
    python.install();
    other_sdks.iter().for_each(Sdk::install);
    pytest::expect_success(PROGRAM_LIMIT, &mut pytest::file(&python.home(), "holds", topic));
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
