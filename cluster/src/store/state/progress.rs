//! What the replicas of a starting node share while they check their rows.

use std::sync::atomic::{AtomicU64, Ordering};

use super::read_ahead::ReadAhead;

/// The progress of the check of all stored rows.
#[derive(Debug, Default)]
pub struct CheckProgress {
    checked: AtomicU64,
    total: AtomicU64,
    pub(super) read_ahead: ReadAhead,
}

impl CheckProgress {
    /// Returns the numbers of checked keys and of all keys. `None` before the check has begun.
    pub fn keys(&self) -> Option<(u64, u64)> {
        let checked = self.checked.load(Ordering::Relaxed);
        // The rows of old versions have no checksum that says their number.
        let total = self.total.load(Ordering::Relaxed).max(checked);
        (total > 0).then_some((checked, total))
    }

    /// Says how much of its files the node can expect to stay in the system's page cache. `None` means all.
    pub fn set_page_cache_bytes(&self, bytes: Option<u64>) {
        self.read_ahead.set_cache_bytes(bytes);
    }

    pub(super) fn add_total(&self, keys: u64) {
        self.total.fetch_add(keys, Ordering::Relaxed);
    }

    pub(super) fn add_checked_key(&self) {
        self.checked.fetch_add(1, Ordering::Relaxed);
    }
}
