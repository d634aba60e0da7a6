//! Requests between nodes: a gateway asks the leader of a partition, or all nodes.
//!
//! - [`client`] sends a [`request`] about an instance to its leader, and [`service`] answers it;
//! - [`kept_results`]: the results of workers that wait for a leader;
//! - [`backlog`]: the number of open work items, for autoscalers;
//! - [`name_reports`]: the figures of each name;
//! - [`resend`]: a further delivery for activities that workers have given back;
//! - [`worker_reports`]: connected workers and the state of work items, for operators.

mod backlog;
pub mod client;
pub(crate) mod kept_results;
mod name_reports;
mod request;
mod resend;
pub mod service;
pub mod worker_reports;
