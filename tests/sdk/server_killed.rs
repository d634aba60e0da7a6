//! Programs whose server is killed with SIGKILL and started again. Each program has its own server.
//!
//! The program chooses the moment: it creates the file that the variable `DURAHUB_TEST_RESTART` names. The test removes
//! the file when the server is ready again.

use std::{fs, thread};

use super::ports;
use super::sdks::{PROGRAM_LIMIT, Sdk, skipped};
use super::suite::{SERVER_KILLED, Server, execute};
use super::wait::{blocking, until_time};

#[test]
fn java() {
    run(&Sdk::java());
}

#[test]
fn go() {
    run(&Sdk::go());
}

fn run(sdk: &Sdk) {
    if skipped() {
        return;
    }
    sdk.install();
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder");
    let request = folder.path().join("restart");
    let data = format!("--data-dir={}", folder.path().join("data").display());
    let grpc = ports::free().to_string();
    let start = || Server::alone_at(&grpc, &[&data]).unwrap_or_else(|why| panic!("{why}"));
    let mut server = start();

    let mut command = sdk.programs();
    command.args([SERVER_KILLED, "--endpoint", &grpc, "--task-hub", "default"]);
    command.env("DURAHUB_TEST_RESTART", &request);
    let program = thread::spawn(move || execute(&mut command));
    let asks_or_ends = || std::future::ready(request.exists() || program.is_finished());
    blocking(until_time(PROGRAM_LIMIT, "the program asks for the restart", asks_or_ends));
    if request.exists() {
        drop(server);
        server = start();
        fs::remove_file(&request).expect("a writable folder");
    }
    let output = program.join().expect("the program ends in time");
    server.expect_line(&output, &format!("ok {SERVER_KILLED}"));
}
