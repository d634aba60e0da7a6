//! The dashboard and the REST API, tested with real servers, real Python workers and Chromium.
//!
//! Each test runs one file `tests/tools/dashboard/NAME.test.mjs` with node, because the driver of the browser is a node
//! package. The tools are installed into `target/sdk`. Without node, python3 or Chromium these tests fail.

use crate::sdks::{PROGRAM_LIMIT, Sdk};

fn run(name: &str) {
    let node = Sdk::javascript().dashboard_tools("browser");
    for tools in
        [&node, &Sdk::python(), &Sdk::javascript(), &Sdk::python().dashboard_tools("schemathesis")]
    {
        tools.install();
    }
    let mut command = node.command(format!("{name}.test.mjs"));
    command.env("TEST_DURAHUB", harness::binary());
    command.env("TEST_TOOLS", node.home().parent().expect("the tools are inside target"));
    for (variable, _) in std::env::vars().filter(|(name, _)| name.starts_with("DURAHUB_")) {
        command.env_remove(variable);
    }
    let output = harness::wait::output_time(PROGRAM_LIMIT, &mut command).expect("node runs");
    let [stdout, stderr] =
        [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    assert!(output.status.success(), "{name}.test.mjs has failed\n{stdout}{stderr}");
}

macro_rules! test_files {
    ($($(#[$mark:meta])? $name:ident)+) => {
        $(#[test] $(#[$mark])? fn $name() { run(stringify!($name)); })+

        #[test]
        fn every_test_file_is_in_the_list() {
            for file in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/tools/dashboard")).unwrap() {
                let file = file.unwrap().file_name().into_string().unwrap();
                let is_listed = |name| [$(stringify!($name)),+].contains(&name);
                assert!(file.strip_suffix(".test.mjs").is_none_or(is_listed), "add {file} to test_files");
            }
        }
    };
}

test_files! {
    accessibility actions cluster commands demo families health hostile jobs live questions rest
    retries screenshots security selections slips typed
    #[ignore = "run it with: .ci/run platforms"] powershell
}
