//! What only the logs of older releases need. A command keeps its result for ever, so nothing here may change.
//!
//! Commands and rules that no node proposes once all are upgraded have a file here. Where an old command differs from today's in a detail, the
//! difference is behind `plan.has(…)`. Read each such call as true, and today's rule remains.

mod retries;
mod rewind;
mod rewrite;
pub(crate) mod take_back;

pub(super) use retries::end_retries_before_timers;
pub(super) use rewind::{rewind, rewind_by_parent};
