//! The manual's examples of these features. They run as shown.

use std::path::Path;
use std::process::Command;

use crate::sdks::PROGRAM_LIMIT;
use harness::TestServer;
use harness::wait::output_time;

const PAGES: &str = concat!(
    include_str!("../../../docs/schedules.md"),
    include_str!("../../../docs/flow-control.md"),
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
    let program = harness::binary();
    let directory = Path::new(&program).parent().expect("the program is in a folder");
    let path = format!("{}:{}", directory.display(), std::env::var("PATH").expect("PATH is set"));
    command.env("PATH", path).env("no_proxy", "*").env("NO_COLOR", "1");
    let output = output_time(PROGRAM_LIMIT, command).expect("the command starts");
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{printed}\n{}", String::from_utf8_lossy(&output.stderr));
    printed
}

#[tokio::test]
async fn the_commands_succeed() {
    let server = TestServer::start().await;
    for heading in ["Run on a schedule", "Limits", "Priorities and fairness"] {
        let mut shell = Command::new("sh");
        shell.env("DURAHUB_ENDPOINT", format!("http://{}", server.addresses.grpc));
        run(shell.args(["-ec", code_block(heading, "sh")]));
    }
}
