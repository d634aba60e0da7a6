//! The calls of workers, and what operators see of them.
//!
//! A worker opens its stream, receives the activity `charge`, and returns the result. If no worker accepts `charge`, the operator
//! finds this name in the list of workers. [`durahub_runtime::dispatch`] does the work behind these calls.
//!
//! - [`requests`]: the stream, and the results of work items;
//! - [`list`], [`view`]: the connected workers, the waiting work, and the names that nobody accepts;
//! - [`labels`]: the names of workers for people.

mod labels;
pub mod list;
pub mod requests;
pub mod view;
