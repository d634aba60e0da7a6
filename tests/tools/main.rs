//! Tests that need other tools than Rust: the SDKs, a browser, nginx, and the tools of operators.
//!
//! `tests/run-with-tools` installs the tools and runs these tests. `tests/run-with-tools python::one_node` runs a part.

#![allow(clippy::unwrap_used, clippy::print_stdout, clippy::print_stderr)]

mod agents;
mod dashboard;
mod defaults;
mod deploy;
mod deploys;
mod effects;
mod examples;
mod holds;
mod manual;
mod pytest;
mod repairs;
mod scheduling;
mod sdk;
mod sdks;
mod workers;
