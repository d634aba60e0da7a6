//! Starts orchestrations, sends them events, and reads them.
//!
//! A shop starts `order-7` and waits for its end. Later an operator searches for the order, and asks why it took so long.
//!
//! - [`requests`], [`starts`], [`keyed_requests`]: starts, events, suspensions and terminations, also those that count once;
//! - [`waits`], [`started_run`], [`answers`], [`progress`]: the wait for an end, an answer or a change;
//! - [`list`], [`filter`], [`matches`](mod@matches): lists, their filter language, and their counts;
//! - [`retries`]: the activities that the server retries;
//! - [`holds`], [`held_waits`]: orchestrations that wait for a fix, and the tests that wait for them;
//! - [`view`], [`history`], [`steps`], [`waiting_reasons`]: one orchestration, what it has done, and what it waits for.

pub(crate) mod answers;
mod ended_ids;
pub mod filter;
pub(crate) mod held_waits;
pub mod history;
pub(crate) mod holds;
pub mod keyed_requests;
pub mod list;
pub(crate) mod matches;
pub mod progress;
pub mod requests;
pub mod retries;
pub mod started_run;
pub mod starts;
pub(crate) mod steps;
pub mod view;
pub(crate) mod waiting_reasons;
pub mod waits;
