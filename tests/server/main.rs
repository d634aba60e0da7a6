//! Tests with real server processes, and the checks of the sources. They need only Rust and a C compiler.
//!
//! `cargo test --test server wire` runs a part. Tests that are slow, or that depend on the speed of the machine, need the
//! feature `slow-tests`. `cargo test --workspace` turns it on. `tests/long/` has the tests of clusters and full disks.

#![allow(clippy::unwrap_used, clippy::print_stdout, clippy::print_stderr)]

mod access;
mod builds;
mod commands;
mod contract;
mod data_directory;
mod deadline;
mod entities;
mod exchange;
mod extensions;
mod extremes;
mod generated;
mod habits;
mod harness_checks;
mod house_rules;
mod links;
mod logs;
mod manual;
mod messages;
mod metrics;
mod program;
mod public_interface;
mod reading;
mod reasons;
mod sessions;
mod speculation;
mod three_nodes;
mod wire;
