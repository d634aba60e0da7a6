//! Jobs: one action on all orchestrations that match a filter.
//!
//! After an outage, an operator wants to rewind 5,000 failed orders. A dry run counts them first. The job then goes on by itself, also
//! across a change of the leader.
//!
//! - [`job_request`]: the request, with the options of all actions;
//! - [`view`]: the dry run, the creation, the progress, and the changes of the state;
//! - [`runner`]: the task that executes the jobs.

mod families;
pub(crate) mod job_request;
pub(crate) mod runner;
pub(crate) mod view;
