//! Repairs, retries and compensations in ordinary programs of the Python, JavaScript and Go SDKs.
//!
//! Each test runs one file with pytest. `rig.py` gives each of its functions a server and a ledger of effects.

use crate::pytest;
use crate::sdks::{PROGRAM_LIMIT, Sdk};

fn run(topic: &str) {
    let (python, javascript) = (Sdk::python(), Sdk::javascript());
    python.install();
    javascript.install();
    let mut command = pytest::file(&python.home(), "repairs", topic);
    // node searches the SDK in the working directory.
    pytest::expect_success(PROGRAM_LIMIT, command.current_dir(javascript.home()));
}

#[test]
fn previews_and_advice_name_what_runs_again() {
    run("advice");
}

#[test]
fn events_and_results_that_have_arrived_are_kept() {
    run("arrivals");
}

#[test]
fn compensations_come_before_each_new_run() {
    run("compensation_first");
}

#[test]
fn sdks_report_an_end_while_a_step_is_open() {
    Sdk::go().install();
    run("ends");
}

#[test]
fn handlers_make_no_second_refund() {
    run("handlers");
}

#[test]
fn large_events_stop_no_loop_and_no_repair() {
    run("large_events");
}

#[test]
fn requests_after_a_failure_are_kept() {
    run("late_requests");
}

#[test]
fn steps_that_may_have_lost_do_not_run() {
    Sdk::go().install();
    run("lost_steps");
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

#[test]
fn stops_are_final() {
    run("stops");
}

#[test]
fn reset_takes_back_all_that_a_termination_has_done() {
    run("terminations_taken_back");
}
