//! Helpers for integration tests: a real server process, clients and workers.
//!
//! - [`server::TestServer`] runs the real binary with its own data directory, and can kill and restart it;
//! - [`nodes::Cluster`] makes a cluster of such servers, and [`links`] cuts their connections;
//! - [`history_checker`] creates a load, and checks the invariants afterwards;
//! - [`client::Client`] makes the calls of an application, one line for each call;
//! - [`platform`] sends signals and copies directories on each system;
//! - [`ports`] finds addresses that no other server uses;
//! - [`worker::Worker`] is a worker whose work items the test completes one by one;
//! - [`program::Program`] is a worker that runs orchestrators and activities given as closures;
//! - [`habits`] runs a program with the behaviour of each public SDK;
//! - [`security`] creates certificates and tokens;
//! - [`scaler`] asks for the number of work items, as KEDA does;
//! - [`wait`] waits for a future or a condition, with a time limit;
//! - [`actions`] creates the actions of a turn, and [`history::History`] reads the history that a turn gets.
//!
//! All helpers panic with the reason when something fails.
//!
//! `tests/server/harness_checks/mod.rs` tests this directory.
#![allow(missing_docs, clippy::unwrap_used, clippy::print_stderr)]

pub mod actions;
pub mod client;
pub mod habits;
pub mod history;
pub mod history_checker;
pub mod links;
pub mod nodes;
pub mod ports;
pub mod program;
pub mod rest;
pub mod scaler;
pub mod security;
pub mod server;
pub mod wait;
pub mod worker;

pub use client::Client;
pub use harness_platform as platform;
pub use history::History;
pub use program::Program;
pub use server::TestServer;
pub use worker::{Activity, Worker, WorkerOptions};

/// The program under test. `DURAHUB_TEST_BINARY` names another one, such as `target/release/durahub`.
pub fn binary() -> std::ffi::OsString {
    let other = std::env::var("DURAHUB_TEST_BINARY").ok().map(|path| project(&path).into());
    other.unwrap_or_else(|| {
        // The program has the name of the test's package. Cargo puts the tests into the directory `deps` beside it.
        let name = std::env::var("CARGO_PKG_NAME").unwrap_or_else(|_| "durahub".into());
        let name = name + std::env::consts::EXE_SUFFIX;
        std::env::current_exe().unwrap().ancestors().nth(2).unwrap().join(name).into()
    })
}

/// A file or directory of the project.
pub fn project(path: &str) -> std::path::PathBuf {
    std::path::Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap().join(path)
}

/// A text that the server cannot compress, so that it needs its size on the disk. The same arguments give the same text.
pub fn noise(seed: &str, bytes: usize) -> &'static str {
    const STARTS: usize = 1 << 20;
    static TEXT: std::sync::LazyLock<String> = std::sync::LazyLock::new(|| {
        let mut random = fastrand::Rng::with_seed(1);
        std::iter::repeat_with(|| random.alphanumeric()).take(2 * STARTS).collect()
    });
    let start = seed.bytes().fold(0, |hash, byte| (hash * 131 + usize::from(byte)) % STARTS);
    &TEXT[start..start + bytes]
}
