//! Runs `run.py`, which plays customers, a payment service and an operator against a shop.

use std::process::Output;

use harness::wait::output_time;

use super::python;
use crate::sdks::PROGRAM_LIMIT;

fn play(nodes: usize, flags: &[&str]) -> Output {
    let mut command = python("tests.tools.examples.run");
    command.arg(harness::binary());
    command.args((0..=3 * nodes).map(|_| harness::ports::free().to_string())).args(flags);
    for (variable, flag) in [("SHOP_ORDERS", "--orders"), ("SHOP_FOLDER", "--folder")] {
        if let Ok(value) = std::env::var(variable) {
            command.arg(flag).arg(value);
        }
    }
    if let Some(seed) = test_seeds::one() {
        command.arg("--seed").arg(seed.to_string());
    }
    // The program has shorter limits of its own, after which it stops its servers.
    let output = output_time(PROGRAM_LIMIT * 6, &mut command).unwrap();
    print!("{}", String::from_utf8_lossy(&output.stdout));
    output
}

fn assert_passes(nodes: usize, flags: &[&str]) {
    let output = play(nodes, flags);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn skipped_time() {
    assert_passes(1, &["--ephemeral"]);
}

#[test]
fn one_node() {
    assert_passes(1, &["--orders=200", "--seed=2"]);
}

#[test]
fn three_nodes() {
    assert_passes(3, &["--orders=200", "--seed=3"]);
}

#[test]
fn naive_shop_breaks_the_rules() {
    let flags = ["--ephemeral", "--orders=200", "--shop=tests.tools.examples.naive_shop"];
    let output = play(1, &flags);
    let problems = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success());
    for rule in ["a cancelled order was shipped", "a payment was lost", "an effect was repeated"] {
        assert!(problems.contains(rule), "missing: {rule}\n{problems}");
    }
}
