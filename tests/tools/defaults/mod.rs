//! Default settings that keep a deploy, a stranger and a slip of the hand from doing harm.
//!
//! Most tests run one file with pytest. `default_rig.py` extends the rig of the module `holds`.

mod rolling_deploy;

use crate::pytest;
use crate::sdks::{PROGRAM_LIMIT, Sdk};

fn run(topic: &str) {
    let python = Sdk::python();
    python.install();
    pytest::expect_success(PROGRAM_LIMIT, &mut pytest::file(&python.home(), "defaults", topic));
}

#[test]
fn nothing_is_deleted_or_skipped_by_mistake() {
    run("deletions");
}

#[test]
fn files_and_ports_are_closed() {
    run("access");
}

#[test]
fn deploys_do_no_harm() {
    run("deploys");
}

#[test]
fn slips_do_no_harm() {
    run("slips");
}
