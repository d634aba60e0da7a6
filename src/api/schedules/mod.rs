//! Schedules, which start an orchestration at planned times.
//!
//! A team wants a report each night at two. If it creates the schedule with the command line or a hub file, the server runs it. If it
//! uses the schedules of the .NET or Python SDK, its own worker runs them as entities.
//!
//! - [`requests`], [`view`]: the schedules that the server runs;
//! - [`gaps`]: those of them that have skipped or missed runs;
//! - [`of_sdks`]: those of the SDKs.

mod gaps;
pub(crate) mod of_sdks;
pub(crate) mod requests;
pub(crate) mod view;
