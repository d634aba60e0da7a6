//! Counts the keys that the replicas of a starting node have checked.

use std::sync::atomic::{AtomicU64, Ordering};

/// The progress of the check of all stored rows.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct CheckProgress {
    checked: AtomicU64,
    total: AtomicU64,
}

impl CheckProgress {
    /// Returns the numbers of checked keys and of all keys. `None` before the check has begun.
    pub fn keys(&self) -> Option<(u64, u64)> {
        let checked = self.checked.load(Ordering::Relaxed);
        // The rows of old versions have no checksum that says their number.
        let total = self.total.load(Ordering::Relaxed).max(checked);
        (total > 0).then_some((checked, total))
    }

    pub(super) fn add_total(&self, keys: u64) {
        self.total.fetch_add(keys, Ordering::Relaxed);
    }

    pub(super) fn add_checked_key(&self) {
        self.checked.fetch_add(1, Ordering::Relaxed);
    }
}
