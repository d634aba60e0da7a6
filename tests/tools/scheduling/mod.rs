//! Schedules, limits, priorities and skipped time, with programs of the Python and JavaScript SDKs.
//!
//! - [`application`]: controls `application.py` and `application.mjs`, which have the same orchestrations;
//! - [`schedules`], [`limits`], [`priorities`], [`time`]: each feature on one node;
//! - [`faults`]: schedules and limits after killed leaders, restarts and a restore;
//! - [`readme`]: the examples of the manual.

/// Runs each named function as a test with each of the two SDKs.
macro_rules! with_both_sdks {
    ($($test:ident),*) => {$(
        mod $test {
            use crate::sdks::{Sdk};

            #[tokio::test]
            async fn python() {
                super::$test(Sdk::python()).await;
            }

            #[tokio::test]
            async fn javascript() {
                super::$test(Sdk::javascript()).await;
            }
        }
    )*};
}

mod application;
mod command;
mod faults;
mod limits;
mod priorities;
mod readme;
mod schedules;
mod time;
