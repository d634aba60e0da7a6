//! Programs with the public SDKs, run against the real server.
//!
//! The programs are in the folders `python`, `javascript`, `java` and `go` of `tests/sdk`, and `tests/sdk/suite.rs`
//! lists them. The SDKs are installed into `target/sdk`, in the versions of `requirements.txt`, `package-lock.json`,
//! `pom.xml` and `go.mod`. They are installed again only if these files or the compiled programs change.
//!
//! Without python3, node, a JDK, mvn or go these tests fail. `DURAHUB_SKIP_SDK=1` skips them.
//!
//! Some programs run a second time over TLS, with a token from a credential of the SDK.
//!
//! To run a single program: `cargo test --test sdk python::chain`.

#![allow(clippy::print_stderr)] // a skipped test must be visible

/// Number of nodes of the server.
const NODES: usize = 1;

#[path = "sdk/live_workers.rs"]
mod live_workers;
#[path = "support/ports.rs"]
#[allow(dead_code, unreachable_pub)]
mod ports;
#[path = "sdk/readme.rs"]
mod readme;
#[path = "sdk/sdks.rs"]
mod sdks;
#[path = "sdk/secured.rs"]
mod secured;
#[path = "support/security.rs"]
#[allow(dead_code, unreachable_pub, clippy::unwrap_used)]
mod security;
#[path = "sdk/server_killed.rs"]
mod server_killed;
#[path = "sdk/suite.rs"]
mod suite;
#[path = "support/wait.rs"]
mod wait;
