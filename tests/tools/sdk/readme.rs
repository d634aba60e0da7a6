//! The programs of the README and of `docs/sdks.md`. They run as shown, except for the port.
//!
//! All of them use the task hub `default`, so each program has its own server.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use harness::TestServer;
use harness::nodes::CLUSTER_LIMIT;
use harness::wait::{until_time, within_time};
use tokio::io::AsyncWriteExt as _;

use super::suite::{Server, execute};
use crate::sdks::{PROGRAM_LIMIT, Sdk};

#[tokio::test(flavor = "multi_thread")]
async fn order_of_the_readme_survives_a_killed_server() {
    let sdk = Sdk::python();
    sdk.install();
    let mut server = TestServer::start().await;
    let endpoint = server.addresses.grpc.to_string();
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("order.py");
    save_program(&code_block("README.md", "python"), &endpoint, &file);
    let log = folder.path().join("output");
    let printed = || fs::read_to_string(&log).unwrap();
    let mut command = tokio::process::Command::from(sdk.command(&file));
    command.env("no_proxy", "*").env("PYTHONUNBUFFERED", "1").kill_on_drop(true);
    command.stdin(Stdio::piped()).stdout(fs::File::create(&log).unwrap());
    let mut program = command.spawn().unwrap();

    // The test kills the server as soon as a reader could.
    let asks = async || printed().contains("Enter");
    until_time(CLUSTER_LIMIT, "the program asks for the approval", asks).await;
    server.kill9();
    assert!(!printed().contains("Shipped"), "{}", printed());
    // The program must also work if its client finds no server at first.
    program.stdin.take().unwrap().write_all(b"\n").await.unwrap();
    server.restart_same_ports().await;

    let ended = within_time(PROGRAM_LIMIT, "the program ends", program.wait()).await.unwrap();
    assert!(ended.success(), "{}", printed());
    assert_eq!(printed(), code_block("README.md", "text"));
}

#[test]
fn python() {
    run(&Sdk::python(), "hello.py", r#"["Hello, Tokyo!", "Hello, London!"]"#);
}

#[test]
fn javascript() {
    run(&Sdk::javascript(), "hello.mjs", r#""Hello, Tokyo!""#);
}

#[test]
fn java() {
    run(&Sdk::java(), "Hello.java", r#""Hello, Tokyo!""#);
}

#[test]
fn go() {
    run(&Sdk::go(), "hello.go", r#""Hello, Tokyo!""#);
}

#[test]
fn dotnet() {
    run(&Sdk::dotnet(), "hello.cs", r#""Hello, Tokyo!""#);
}

/// The first code block of a page in a language.
pub(crate) fn code_block(page: &str, language: &str) -> String {
    let page = fs::read_to_string(harness::project(page)).unwrap();
    let (_, rest) = page.split_once(&format!("```{language}\n")).expect("a code block");
    rest.split_once("```").expect("the end of the code block").0.to_owned()
}

pub(crate) fn save_program(program: &str, endpoint: &str, file: &Path) {
    let (_, port) = endpoint.rsplit_once(':').expect("an address with a port");
    fs::write(file, program.replace("8080", port)).unwrap();
}

/// Runs the greeting in the language of the SDK.
fn run(sdk: &Sdk, file: &str, expected: &str) {
    sdk.install();
    let program = code_block("docs/sdks.md", &sdk.name.replace("dotnet", "csharp"));
    let server = Server::alone(&[]);
    // node searches imported packages in the folders above the program.
    let folder = tempfile::tempdir_in(sdk.home()).expect("target is writable");
    let file = folder.path().join(file);
    save_program(&program, &server.grpc, &file);
    server.expect_line(&execute(&mut sdk.command(&file)), expected);
}
