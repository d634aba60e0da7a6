//! The AI agents of `examples/agents`, with a scripted model.
//!
//! Most tests run one file with pytest. `rig.py` gives each of its functions a server, a model and a service for the tools.

use std::process::Command;
use std::time::Duration;

use harness::wait::output_time;

use crate::sdks::{install, skipped};

/// A guard against a hang. The replays of the longest run need several minutes of CPU time.
const LIMIT: Duration = Duration::from_secs(3600);

/// Runs a module of Python in the root of the repository. `tools` are further tools of `tests/install-tools`.
fn run(tools: &[&'static str], arguments: &[&str]) {
    if skipped() {
        return;
    }
    let home = install("agents");
    for tool in tools {
        install(tool);
    }
    let addresses: Vec<_> = (0..4).map(|_| harness::ports::free().to_string()).collect();
    let mut python = Command::new(home.join("bin/python3"));
    python.arg("-m").args(arguments).current_dir(env!("CARGO_MANIFEST_DIR"));
    python.env("DURAHUB", harness::binary()).env("no_proxy", "*");
    python.env("SDKS", home.parent().unwrap()).env("ADDRESSES", addresses.join(" "));
    python.env("PYTHONDONTWRITEBYTECODE", "1").env("MYPY_CACHE_DIR", home.join("mypy-cache"));
    let ended = output_time(LIMIT, &mut python).unwrap();
    assert!(
        ended.status.success(),
        "{}{}",
        String::from_utf8_lossy(&ended.stdout),
        String::from_utf8_lossy(&ended.stderr)
    );
}

/// Runs the tests of one file that match `selection`, an expression for the option `-k` of pytest.
fn pytest(tools: &[&'static str], topic: &str, selection: &str) {
    let file = format!("tests/tools/agents/test_{topic}.py");
    run(
        tools,
        &["pytest", "-p", "no:cacheprovider", "--quiet", "--tb=short", "-k", selection, &file],
    );
}

#[test]
fn tool_loop_in_python() {
    pytest(&["browser"], "loop", "python");
}

#[test]
fn tool_loop_in_typescript() {
    pytest(&["browser", "javascript"], "loop", "typescript");
}

#[test]
fn pydantic_ai_makes_a_hundred_tool_calls() {
    pytest(&[], "pydantic_ai", "hundred");
}

#[test]
fn pydantic_ai_survives_faults() {
    pytest(&[], "pydantic_ai", "not hundred");
}

#[test]
fn agent_framework() {
    pytest(&[], "agent_framework", "");
}

/// `.ci/lint-scripts` leaves out the programs that import the libraries for agents.
#[test]
fn programs_have_correct_types() {
    let options = ["--strict", "--explicit-package-bases", "--untyped-calls-exclude=durabletask"];
    run(&[], &[&["mypy"], &options[..], &["examples/agents", "tests/tools/agents"]].concat());
}
