//! Runs the commands of the guides for backups, moves and upgrades, so that these pages cannot become outdated.

use std::path::Path;
use std::process::{Command, Output, Stdio};

use harness::binary;
use harness::nodes::CLUSTER_LIMIT;
use harness::wait::output_time;

/// Runs the first block of commands below a heading, with the current build.
pub(crate) fn runbook(heading: &str, variables: &[(&str, &str)]) -> Output {
    let programs = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(binary(), programs.path().join("durahub")).unwrap();
    runbook_in(programs.path(), heading, variables)
}

/// Like [`runbook`], but the directory `programs` replaces `/usr/local/bin`.
pub(crate) fn runbook_in(programs: &Path, heading: &str, variables: &[(&str, &str)]) -> Output {
    let text = concat!(
        include_str!("../../../docs/backups.md"),
        include_str!("../../../docs/continuous-backups.md"),
        include_str!("../../../docs/moving.md"),
        include_str!("../../../docs/upgrades.md")
    );
    let (_, section) = text.split_once(&format!("\n## {heading}\n")).expect("the heading");
    let (script, _) = section.split_once("```sh\n").unwrap().1.split_once("```").unwrap();
    let programs = programs.to_str().unwrap();
    let mut shell = Command::new("sh");
    shell.args(["-euc", &script.replace("/usr/local/bin", programs)]);
    shell.envs(variables.iter().copied()).stdin(Stdio::null());
    shell.env("PATH", format!("{programs}:{}", std::env::var("PATH").unwrap()));
    output_time(CLUSTER_LIMIT, &mut shell).unwrap()
}

/// Checks the exit code, and returns all output.
#[track_caller]
pub(crate) fn printed(output: &Output, code: i32) -> String {
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{text}");
    text.into_owned()
}
