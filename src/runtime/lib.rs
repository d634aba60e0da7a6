//! What a node does around the engine, so that orchestrations run.
//!
//! - [`partition`]: the interface of a Raft partition for the other modules
//! - [`policy`]: limits and retention of instances
//! - [`dispatch`]: sends work items to workers and receives their results
//! - [`leader`]: other duties of a partition's leader, such as timers and messages between instances

// Only the other packages of this binary use these items. A comment is needed where a name does not say enough.
#![allow(missing_docs)]
// The futures of calls are deeply nested. The default limit of the compiler is 128 levels, which is not enough.
#![recursion_limit = "256"]

pub mod dispatch;
pub mod leader;
pub mod partition;
pub mod policy;

#[path = "../../tests/harness/wait.rs"]
#[cfg(test)]
mod wait;
