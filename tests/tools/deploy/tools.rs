//! The Python tools of the tests. They are installed once into `target/sdk/deploy`, in the versions of
//! `requirements.txt`.
//!
//! Without python3 the tests that need the tools fail.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use harness::wait::output_time;

/// The time limit of a tool. The chart is rendered many times.
const TOOL_LIMIT: Duration = Duration::from_secs(600);

/// Runs a script of `tests/tools/deploy`. The test fails with the output of the script if the script fails.
pub(crate) fn run(script: &str, args: &[&str]) {
    let home = crate::sdks::install("deploy");
    let mut command = Command::new(home.join("bin/python"));
    command.arg(sources().join(script)).args(args).env("PYTHONDONTWRITEBYTECODE", "1");
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("DURAHUB_")) {
        command.env_remove(name);
    }
    let output = output_time(TOOL_LIMIT, &mut command).unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && said.trim_end().ends_with("ok"),
        "{script} failed with {}\n{said}{}",
        output.status,
        String::from_utf8_lossy(&output.stderr)
    );
}

fn sources() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/tools/deploy")
}
