//! The manual as its readers use it: `reader.py` follows its pages in one language, and `site.test.mjs` browses the site.

use std::process::Command;

use harness::security::Ca;
use harness::wait::output_time;

use crate::sdks::{PROGRAM_LIMIT, Sdk};

fn run(mut command: Command) {
    let output = output_time(PROGRAM_LIMIT, &mut command).unwrap();
    print!("{}", String::from_utf8_lossy(&output.stdout));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

fn follow_pages(language: &str) {
    let directory = tempfile::tempdir().unwrap();
    let ca = Ca::new("manual");
    let pair = ca.issue(directory.path(), "server", &["localhost"], "server");
    let mut command = Command::new("python3");
    command.arg(harness::project("tests/tools/manual/reader.py"));
    command.arg(language).arg(harness::binary());
    command.args([ca.write(&directory.path().join("ca.pem")), pair.cert, pair.key]);
    run(command);
}

#[test]
fn python() {
    follow_pages("Python");
}

#[test]
fn typescript() {
    follow_pages("TypeScript");
}

#[test]
fn csharp() {
    follow_pages("C#");
}

#[test]
fn java() {
    follow_pages("Java");
}

#[test]
fn go() {
    follow_pages("Go");
}

#[test]
fn site() {
    let node = Sdk::javascript().dashboard_tools("browser");
    node.install();
    let mut command = node.command("../manual/site.test.mjs");
    command.env("TEST_TOOLS", node.home().parent().unwrap());
    run(command);
}
