//! The programs of the README and of `docs/sdks.md`. They run as shown, except for the port.
//!
//! All of them use the task hub `default`, so each program has its own server.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use durahub_proto::wire::HistoryEvent;
use durahub_proto::wire::history_event::EventType;
use harness::TestServer;
use harness::nodes::CLUSTER_LIMIT;
use harness::wait::{output, until_time, within_time};
use tokio::io::AsyncWriteExt as _;

use super::suite::{Server, execute};
use crate::sdks::{PROGRAM_LIMIT, Sdk};

#[tokio::test(flavor = "multi_thread")]
async fn order_of_the_readme_survives_a_killed_server() {
    let sdk = Sdk::python();
    sdk.install();
    let mut server = TestServer::start().await;
    let endpoint = server.addresses.grpc.to_string();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("order.py");
    save_program(&code_block("README.md", "python"), &endpoint, &file);
    let log = directory.path().join("output");
    let printed = || fs::read_to_string(&log).unwrap();
    let mut command = tokio::process::Command::from(sdk.command(&file));
    command.env("no_proxy", "*").env("PYTHONUNBUFFERED", "1").kill_on_drop(true);
    command.stdin(Stdio::piped()).stdout(fs::File::create(&log).unwrap());
    let mut program = command.spawn().unwrap();

    // Waiting for the process would close its input.
    let mut keyboard = program.stdin.take().unwrap();
    type_command("durahub instance start", &endpoint);
    let client = server.client();
    let has_result = |it: &HistoryEvent| matches!(it.event_type, Some(EventType::TaskCompleted(_)));
    let is_charged = async || client.history("order-1").await.iter().any(has_result);
    until_time(CLUSTER_LIMIT, "the card is charged", is_charged).await;
    server.kill9();
    assert!(!printed().contains("Shipped"), "{}", printed());
    server.restart_same_ports().await;
    type_command("durahub instance raise", &endpoint);
    server.client().output_of_long_run("order-1").await;
    keyboard.write_all(b"\n").await.unwrap();

    let ended = within_time(PROGRAM_LIMIT, "the program ends", program.wait()).await.unwrap();
    assert!(ended.success(), "{}", printed());
    assert_eq!(printed(), code_block("README.md", "text"));
}

/// Runs the line of the README that begins with this text.
fn type_command(beginning: &str, endpoint: &str) {
    let readme = fs::read_to_string(harness::project("README.md")).unwrap();
    let line = readme.lines().find(|it| it.starts_with(beginning)).expect(beginning);
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(line.replacen("durahub", "\"$0\"", 1)).arg(harness::binary());
    let ended = output(shell.env("DURAHUB_ENDPOINT", endpoint));
    assert!(ended.status.success(), "{line}: {ended:?}");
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
    // node searches imported packages in the directories above the program.
    let directory = tempfile::tempdir_in(sdk.home()).expect("target is writable");
    let file = directory.path().join(file);
    save_program(&program, &server.grpc, &file);
    server.expect_line(&execute(&mut sdk.command(&file)), expected);
}
