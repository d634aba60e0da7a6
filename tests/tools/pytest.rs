//! Runs the tests that are written in Python. They start their own servers.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use harness::wait::output_time;

/// Enough for the three ports of three nodes.
const ADDRESSES: usize = 9;

/// A command that runs a module with the Python that is installed in `home`.
pub(crate) fn module(home: &Path, name: &str) -> Command {
    let addresses: Vec<_> = (0..ADDRESSES).map(|_| harness::ports::free().to_string()).collect();
    let mut python = Command::new(home.join("bin/python3"));
    python.args(["-m", name]).current_dir(harness::project(""));
    python.env("DURAHUB", harness::binary()).env("ADDRESSES", addresses.join(" "));
    python.env("SDKS", home.parent().unwrap());
    python.env("no_proxy", "*").env("PYTHONDONTWRITEBYTECODE", "1");
    python
}

/// A command that runs the file `tests/tools/DIRECTORY/test_TOPIC.py`.
pub(crate) fn file(home: &Path, directory: &str, topic: &str) -> Command {
    let mut pytest = module(home, "pytest");
    pytest.args(["-p", "no:cacheprovider", "--quiet", "--tb=short"]);
    pytest.arg(harness::project(&format!("tests/tools/{directory}/test_{topic}.py")));
    pytest
}

pub(crate) fn expect_success(limit: Duration, command: &mut Command) {
    let ended = output_time(limit, command).unwrap();
    assert!(
        ended.status.success(),
        "{}{}",
        String::from_utf8_lossy(&ended.stdout),
        String::from_utf8_lossy(&ended.stderr)
    );
}
