//! Long tests with real server processes: clusters with faults, full disks, kills and power failures.
//!
//! `cargo test -p durahub-long-tests cluster::kills` runs a part. The tests with `previous_version` in their names need a
//! build of that version, so `tests/run-with-tools` runs them.

#![cfg(unix)]
#![allow(clippy::unwrap_used, clippy::print_stdout, clippy::print_stderr)]

mod bank;
mod cluster;
mod cold_rows;
mod crash;
#[cfg(target_os = "linux")]
mod debug_file;
#[cfg(target_os = "linux")]
mod full_disk;
mod large_data;
mod power_failure;
#[cfg(target_os = "linux")]
mod preload;
mod relay;
#[cfg(target_os = "linux")]
mod start_memory;
#[cfg(target_os = "linux")]
mod stop;
