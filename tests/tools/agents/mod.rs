//! The AI agents of `examples/agents`, with a scripted model.
//!
//! Most tests run one file with pytest. `rig.py` gives each of its functions a server, a model and a service for the tools.

use std::time::Duration;

use crate::pytest;
use crate::sdks::install;

/// A guard against a hang. The replays of the longest run need several minutes of CPU time.
const LIMIT: Duration = Duration::from_secs(3600);

/// Runs the tests of one file that match `selection`, an expression for the option `-k` of pytest. `tools` are further tools of
/// `tests/install-tools`.
fn run(tools: &[&'static str], topic: &str, selection: &str) {
    for tool in tools {
        install(tool);
    }
    let mut command = pytest::file(&install("agents"), "agents", topic);
    pytest::expect_success(LIMIT, command.args(["-k", selection]));
}

#[test]
fn tool_loop_in_python() {
    run(&["browser"], "loop", "python");
}

#[test]
fn tool_loop_in_typescript() {
    run(&["browser", "javascript"], "loop", "typescript");
}

#[test]
fn pydantic_ai_makes_a_hundred_tool_calls() {
    run(&[], "pydantic_ai", "hundred");
}

#[test]
fn pydantic_ai_survives_faults() {
    run(&[], "pydantic_ai", "not hundred");
}

#[test]
fn agent_framework() {
    run(&[], "agent_framework", "");
}

/// `.ci/lint-scripts` leaves out the programs that import the libraries for agents.
#[test]
fn programs_have_correct_types() {
    let home = install("agents");
    let mut mypy = pytest::module(&home, "mypy");
    mypy.args(["--strict", "--explicit-package-bases", "--untyped-calls-exclude=durabletask"]);
    mypy.args(["examples/agents", "tests/tools/agents"]);
    pytest::expect_success(LIMIT, mypy.env("MYPY_CACHE_DIR", home.join("mypy-cache")));
}
