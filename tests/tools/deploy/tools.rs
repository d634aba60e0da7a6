//! The Python tools of the tests. They are installed once into `target/deploy`, in the versions of
//! `requirements.txt`.
//!
//! Without python3 the tests that need the tools fail. `DURAHUB_SKIP_DEPLOY=1` skips these tests.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use harness::wait::output_time;

/// The time limit of a tool. An installation downloads packages, and the chart is rendered many times.
const TOOL_LIMIT: Duration = Duration::from_secs(600);

/// Runs a script of `tests/tools/deploy`. The test fails with the output of the script if the script fails.
#[allow(clippy::print_stderr)] // a skipped test must be visible
pub(crate) fn run(script: &str, args: &[&str]) {
    if std::env::var_os("DURAHUB_SKIP_DEPLOY").is_some_and(|value| value == "1") {
        eprintln!("skipped: DURAHUB_SKIP_DEPLOY=1");
        return;
    }
    let home = install();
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

/// Installs the tools unless the same versions are installed. A lock file makes concurrent tests wait for each other.
fn install() -> PathBuf {
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent().unwrap();
    let home = target.join("deploy");
    let lock = File::create(target.join("deploy.lock")).unwrap();
    lock.lock().unwrap();
    let remedy =
        "install Python 3.10 or newer with venv (Debian: apt-get install python3 python3-venv)";
    let check =
        "import sys, venv, ensurepip; assert sys.version_info >= (3, 10); print(sys.version)";
    let version = step(Command::new("python3").args(["-c", check]), remedy);
    let pins = sources().join("requirements.txt");
    let wanted = version + &fs::read_to_string(&pins).unwrap();
    if fs::read_to_string(home.join("installed")).is_ok_and(|installed| installed == wanted) {
        return home;
    }
    let _ = fs::remove_dir_all(&home);
    step(Command::new("python3").args(["-m", "venv"]).arg(&home), remedy);
    let mut pip = Command::new(home.join("bin/pip"));
    pip.args(["install", "--quiet", "--disable-pip-version-check", "--no-deps", "--no-compile"]);
    step(pip.arg("--requirement").arg(pins), "PyPI must be reachable through pip");
    step(Command::new(home.join("bin/pip")).arg("check"), "requirements.txt must be complete");
    fs::write(home.join("installed"), wanted).unwrap();
    home
}

fn step(command: &mut Command, remedy: &str) -> String {
    let output = output_time(TOOL_LIMIT, command);
    let output = output.unwrap_or_else(|error| panic!("{command:?}: {error}: {remedy}"));
    assert!(
        output.status.success(),
        "{command:?} failed: {remedy}, or set DURAHUB_SKIP_DEPLOY=1\n{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout).into_owned()
}
