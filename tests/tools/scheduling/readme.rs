//! The manual's examples of these features. They run as shown.

use std::path::Path;
use std::process::Command;

use crate::sdks::{PROGRAM_LIMIT, Sdk, skipped};
use harness::TestServer;
use harness::wait::output_time;

const PAGES: &str = concat!(
    include_str!("../../../docs/schedules.md"),
    include_str!("../../../docs/flow-control.md"),
    include_str!("../../../docs/testing.md"),
);

/// Returns the first code block in a language after a heading.
fn code_block(heading: &str, language: &str) -> &'static str {
    let (_, section) = PAGES.split_once(&format!("# {heading}\n")).expect("a page has the section");
    let (_, rest) =
        section.split_once(&format!("```{language}\n")).expect("the section has a code block");
    rest.split_once("```").expect("the code block ends").0
}

/// Runs a command that must succeed, with the program `durahub` in its search path. Returns its output.
fn run(command: &mut Command) -> String {
    let folder =
        Path::new(env!("CARGO_BIN_EXE_durahub")).parent().expect("the program is in a folder");
    let path = format!("{}:{}", folder.display(), std::env::var("PATH").expect("PATH is set"));
    command.env("PATH", path).env("no_proxy", "*").env("NO_COLOR", "1");
    let output = output_time(PROGRAM_LIMIT, command).expect("the command starts");
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{printed}\n{}", String::from_utf8_lossy(&output.stderr));
    printed
}

#[tokio::test]
async fn the_commands_succeed() {
    let server = TestServer::start().await;
    for heading in ["Schedules", "Limits", "Priorities and fairness"] {
        let mut shell = Command::new("sh");
        shell.env("DURAHUB_ENDPOINT", format!("http://{}", server.addresses.grpc));
        run(shell.args(["-ec", code_block(heading, "sh")]));
    }
}

/// Saves the example of an SDK as `file`, and lets a test runner execute it. Returns the runner's output.
fn run_example(sdk: &Sdk, runner: &[&str], file: &str) -> String {
    sdk.install();
    // node searches imported packages in the folders above the program.
    let folder = tempfile::tempdir_in(sdk.home()).expect("target is writable");
    std::fs::write(folder.path().join(file), code_block("Test your workflows", sdk.name))
        .expect("target is writable");
    run(Command::new(sdk.home().join(runner[0])).args(&runner[1..]).current_dir(folder.path()))
}

#[test]
fn the_pytest_example_passes() {
    if !skipped() {
        let printed = run_example(&Sdk::python(), &["bin/pytest"], "test_trial.py");
        assert!(printed.contains("1 passed"), "{printed}");
    }
}

#[test]
fn the_vitest_example_passes() {
    if !skipped() {
        let printed = run_example(
            &Sdk::javascript(),
            &["node_modules/.bin/vitest", "run"],
            "approval.test.mjs",
        );
        assert!(printed.contains("2 passed"), "{printed}");
    }
}
