//! Commands that only older versions need. Their logs contain these commands, so nothing here may change.

mod rewind;
mod rewrite;

pub(super) use rewind::{rewind, rewind_by_parent};
