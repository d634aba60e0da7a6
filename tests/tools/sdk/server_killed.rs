//! Programs whose server is killed with SIGKILL and started again. Each program has its own server.
//!
//! The program chooses the moment: it creates the file that the variable `DURAHUB_TEST_RESTART` names. The test removes
//! the file when the server is ready again.

use std::{fs, thread};

use super::suite::{Nodes, SERVER_KILLED, Server, execute};
use crate::sdks::{PROGRAM_LIMIT, Sdk};
use harness::wait::{blocking, until_time};

#[test]
fn java() {
    run(&Sdk::java());
}

#[test]
fn go() {
    run(&Sdk::go());
}

fn run(sdk: &Sdk) {
    sdk.install();
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder");
    let request = directory.path().join("restart");
    let mut server = Server::alone(&[]);

    let mut command = sdk.programs();
    command.args([SERVER_KILLED, "--endpoint", &server.grpc, "--task-hub", "default"]);
    command.env("DURAHUB_TEST_RESTART", &request);
    let program = thread::spawn(move || execute(&mut command));
    let asks_or_ends = || std::future::ready(request.exists() || program.is_finished());
    blocking(until_time(PROGRAM_LIMIT, "the program asks for the restart", asks_or_ends));
    if let (true, Nodes::One(node)) = (request.exists(), &mut server.nodes) {
        blocking(node.restart_same_ports());
        fs::remove_file(&request).expect("a writable folder");
    }
    let output = program.join().expect("the program ends in time");
    server.expect_line(&output, &format!("ok {SERVER_KILLED}"));
}
