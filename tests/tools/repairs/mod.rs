//! Repairs, retries and compensations in ordinary programs of the Python and JavaScript SDKs.
//!
//! Each test runs one file with pytest. `rig.py` gives each of its functions a server and a ledger of effects.

use std::process::Command;

use harness::wait::output_time;

use crate::sdks::{PROGRAM_LIMIT, Sdk, skipped};

fn run(topic: &str) {
    if skipped() {
        return;
    }
    let (python, javascript) = (Sdk::python(), Sdk::javascript());
    python.install();
    javascript.install();
    let mut pytest = Command::new(python.home().join("bin/python3"));
    pytest.args(["-m", "pytest", "-p", "no:cacheprovider", "--quiet", "--tb=short"]);
    pytest.arg(harness::project(&format!("tests/tools/repairs/test_{topic}.py")));
    pytest.env("DURAHUB", harness::binary()).env("no_proxy", "*");
    // node searches the SDK in the working directory.
    pytest.env("PYTHONDONTWRITEBYTECODE", "1").current_dir(javascript.home());
    let ended = output_time(PROGRAM_LIMIT, &mut pytest).unwrap();
    assert!(
        ended.status.success(),
        "{}{}",
        String::from_utf8_lossy(&ended.stdout),
        String::from_utf8_lossy(&ended.stderr)
    );
}

#[test]
fn previews_and_advice_name_what_runs_again() {
    run("advice");
}

#[test]
fn sdks_report_an_end_while_a_step_is_open() {
    run("ends");
}

#[test]
fn handlers_make_no_second_refund() {
    run("handlers");
}

#[test]
fn requests_after_a_failure_are_kept() {
    run("late_requests");
}

#[test]
fn once_ends_only_by_choice() {
    run("once");
}

#[test]
fn parents_wait_for_compensations() {
    run("parents");
}

#[test]
fn plain_programs_complete_after_one_repair() {
    run("plain_programs");
}

#[test]
fn purges_skip_unfinished_compensations() {
    run("purges");
}

#[test]
fn steps_that_were_given_up_do_not_run() {
    run("races");
}

#[test]
fn retries_outlive_unrelated_timers() {
    run("retries");
}
