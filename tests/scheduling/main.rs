//! Schedules, limits, priorities and skipped time, with programs of the Python and JavaScript SDKs.
//!
//! - [`application`]: controls `application.py` and `application.mjs`, which have the same orchestrations;
//! - [`schedules`], [`limits`], [`priorities`], [`time`]: each feature on one node;
//! - [`faults`]: schedules and limits after killed leaders, restarts and a restore;
//! - [`readme`]: the examples of the manual.
//!
//! `DURAHUB_SKIP_SDK=1` skips these tests.

#![allow(clippy::print_stderr)] // a skipped test must be visible

/// Runs each named function as a test with each of the two SDKs.
macro_rules! with_both_sdks {
    ($($test:ident),*) => {$(
        mod $test {
            use crate::sdks::{Sdk, skipped};

            #[tokio::test]
            async fn python() {
                if !skipped() {
                    super::$test(Sdk::python()).await;
                }
            }

            #[tokio::test]
            async fn javascript() {
                if !skipped() {
                    super::$test(Sdk::javascript()).await;
                }
            }
        }
    )*};
}

mod application;
mod command;
mod faults;
mod limits;
#[path = "../cluster/links.rs"]
#[allow(dead_code, clippy::unwrap_used)]
mod links;
#[path = "../cluster/nodes.rs"]
#[allow(dead_code)]
mod nodes;
mod priorities;
mod readme;
mod schedules;
#[path = "../sdk/sdks.rs"]
#[allow(dead_code)]
mod sdks;
#[path = "../support/mod.rs"]
mod support;
mod time;

use support::wait;
