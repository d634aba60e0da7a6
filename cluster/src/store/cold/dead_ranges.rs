//! Remembers long ranges of keys without a live row, so that scans can jump over them.
//!
//! Say that the retention has deleted a million instances. It looks for the next one at the beginning of an index, where their dead
//! entries lie until a merge drops them. Without these ranges, it would read them all each time.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::store::keys;

/// A jump costs about as much as reading this number of entries.
pub(super) const MIN_ENTRIES: u64 = 64;
/// Beyond this number of ranges, the shortest one is forgotten.
const MAX_RANGES: usize = 1024;

#[derive(Clone)]
pub(super) struct DeadRange {
    pub(super) start: Vec<u8>,
    /// The first key after the range.
    pub(super) end: Vec<u8>,
    /// Estimated number of dead entries.
    pub(super) entries: u64,
}

#[derive(Default)]
pub(super) struct DeadRanges {
    /// By their end. They do not overlap.
    ranges: Mutex<BTreeMap<Vec<u8>, DeadRange>>,
    begun_writes: AtomicU64,
    ended_writes: AtomicU64,
}

/// Tells [`DeadRanges::add`] when a scan has begun.
#[derive(Clone, Copy)]
pub(super) struct ScanStart(u64);

impl DeadRanges {
    pub(super) fn begin_scan(&self) -> ScanStart {
        ScanStart(self.ended_writes.load(Ordering::SeqCst))
    }

    pub(super) fn range_with(&self, key: &[u8]) -> Option<DeadRange> {
        first_after(&self.ranges.lock(), key).filter(|range| *range.start <= *key).cloned()
    }

    /// Remembers a range, unless a write has run since the scan began. The scan could have missed its rows.
    pub(super) fn add(&self, mut new: DeadRange, ScanStart(writes): ScanStart) {
        let mut ranges = self.ranges.lock();
        if self.begun_writes.load(Ordering::SeqCst) != writes {
            return;
        }
        while let Some(old) = first_after(&ranges, &new.start).filter(|it| it.start < new.end) {
            let DeadRange { start, end, entries } = old.clone();
            ranges.remove(&end);
            new.start = new.start.min(start);
            new.end = new.end.max(end);
            new.entries = new.entries.max(entries);
        }
        ranges.insert(new.end.clone(), new);
        if ranges.len() > MAX_RANGES {
            let shortest = ranges.values().map(|range| range.entries).min();
            ranges.retain(|_, range| Some(range.entries) > shortest);
        }
    }

    /// Runs a write that gives these keys a value.
    pub(super) fn write<'a, T>(
        &self,
        live_keys: impl Iterator<Item = &'a [u8]>,
        write: impl FnOnce() -> T,
    ) -> T {
        self.begun_writes.fetch_add(1, Ordering::SeqCst);
        let mut ranges = self.ranges.lock();
        if !ranges.is_empty() {
            live_keys.for_each(|key| split(&mut ranges, key));
        }
        drop(ranges);
        let result = write();
        self.ended_writes.fetch_add(1, Ordering::SeqCst);
        result
    }

    /// Must be called after a change that bypasses [`DeadRanges::write`].
    pub(super) fn forget_all(&self) {
        self.write(std::iter::empty(), || self.ranges.lock().clear());
    }
}

/// The first range that ends after `key`.
fn first_after<'a>(ranges: &'a BTreeMap<Vec<u8>, DeadRange>, key: &[u8]) -> Option<&'a DeadRange> {
    ranges.range::<[u8], _>((Bound::Excluded(key), Bound::Unbounded)).next().map(|(_, it)| it)
}

/// Takes a key out of its range. Each part gets half of the entries, so many new rows dissolve a range.
fn split(ranges: &mut BTreeMap<Vec<u8>, DeadRange>, key: &[u8]) {
    let Some(range) = first_after(ranges, key).filter(|it| *it.start <= *key) else { return };
    let DeadRange { start, end, entries } = range.clone();
    ranges.remove(&end);
    let entries = entries / 2;
    for (start, end) in [(start, key.to_vec()), (keys::next(key), end)] {
        if start < end && entries >= MIN_ENTRIES && ranges.len() < MAX_RANGES {
            ranges.insert(end.clone(), DeadRange { start, end, entries });
        }
    }
}
