//! Tests with real server processes and clusters, and the checks of the sources. They need only Rust and a C compiler.
//!
//! `cargo test --workspace --test server cluster::kills` runs a part. The tests with `previous_version` in their names
//! need a build of that version, so `tests/run-with-tools` runs them.

#![allow(clippy::unwrap_used, clippy::print_stdout, clippy::print_stderr)]

mod access;
mod architecture;
mod bank;
mod cluster;
mod commands;
mod contract;
mod crash;
mod data_folder;
mod deadline;
mod entities;
mod exchange;
mod extremes;
mod full_disk;
mod generated;
mod habits;
mod harness_checks;
mod links;
mod logs;
mod messages;
mod metrics;
mod power_failure;
mod program;
mod public_interface;
mod reading;
mod speculation;
mod wire;
