//! On these systems, sled syncs its file without this package.

use std::fs::File;
use std::io;

/// Whether sled's writes are durable.
pub fn is_in_effect() -> bool {
    true
}

/// Always 0, because this package does not see the syncs.
pub fn finished_syncs() -> u64 {
    0
}

/// Does nothing, because this package does not see the syncs.
pub struct BeforeSync;

impl BeforeSync {
    /// Drops the action.
    pub fn new(_file: &File, _action: impl Fn() -> io::Result<()>) -> io::Result<Self> {
        Ok(Self)
    }
}
