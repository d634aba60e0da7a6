//! Runs the files `NAME.test.mjs`, which open the pages of the apps in Chromium.

use harness::wait::output_time;

use crate::sdks::{PROGRAM_LIMIT, Sdk};

fn run(name: &str) {
    let node = Sdk::javascript().dashboard_tools("browser");
    node.install();
    Sdk::python().install();
    let mut command = node.command(format!("../examples/{name}.test.mjs"));
    command.env("TEST_DURAHUB", harness::binary()).env("no_proxy", "*");
    command.env("TEST_TOOLS", node.home().parent().unwrap());
    for (variable, _) in std::env::vars().filter(|(name, _)| name.starts_with("DURAHUB_")) {
        command.env_remove(variable);
    }
    let output = output_time(PROGRAM_LIMIT, &mut command).unwrap();
    print!("{}", String::from_utf8_lossy(&output.stdout));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn shop() {
    run("shop");
}

#[test]
fn chat() {
    run("chat");
}
