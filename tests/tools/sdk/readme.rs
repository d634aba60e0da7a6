//! The programs of the README and of `docs/sdks.md`. They run as shown, except for the port.
//!
//! All of them use the task hub `default`, so each program has its own server.

use std::fs;

use super::suite::{Server, execute};
use crate::sdks::{Sdk, skipped};

const PAGES: &str =
    concat!(include_str!("../../../README.md"), include_str!("../../../docs/sdks.md"));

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

/// Runs the first code block in the language of the SDK.
fn run(sdk: &Sdk, file: &str, expected: &str) {
    if skipped() {
        return;
    }
    sdk.install();
    let language = sdk.name.replace("dotnet", "csharp");
    let (_, rest) = PAGES.split_once(&format!("```{language}\n")).expect("a code block");
    let (program, _) = rest.split_once("```").expect("the end of the code block");
    let server = Server::alone(&[]);
    let (_, port) = server.grpc.rsplit_once(':').expect("an address with a port");
    // node searches imported packages in the folders above the program.
    let folder = tempfile::tempdir_in(sdk.home()).expect("target is writable");
    let file = folder.path().join(file);
    fs::write(&file, program.replace("8080", port)).expect("target is writable");
    server.expect_line(&execute(&mut sdk.command(&file)), expected);
}
