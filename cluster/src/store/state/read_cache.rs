//! Remembers recent answers of the database, so that most reads do not reach sled.
//!
//! The empty ranges matter most: commands often scan for short-lived rows, which the database has never received.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use foldhash::HashMap;

/// The cache forgets everything when its content exceeds this size.
const LIMIT_BYTES: usize = 256 << 10;
/// Approximate memory of an entry without its key and value.
const ENTRY_BYTES: usize = 64;

/// Recent answers of the database. The owner must drop the cache when it writes to the database.
#[derive(Default)]
pub(super) struct ReadCache {
    /// The first key of each range without stored rows, by the exclusive end of the range.
    empty_ranges: BTreeMap<Vec<u8>, Vec<u8>>,
    values: HashMap<Vec<u8>, Option<Bytes>>,
    bytes: usize,
}

impl ReadCache {
    /// Returns the stored value of a row, or `Some(None)` if the database is known to have no such row.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        self.values.get(key).cloned().or_else(|| self.end_of_empty_range(key).map(|_| None))
    }

    /// If `key` is in a known empty range, returns the exclusive end of this range.
    pub(super) fn end_of_empty_range(&self, key: &[u8]) -> Option<&[u8]> {
        let (end, start) =
            self.empty_ranges.range::<[u8], _>((Bound::Excluded(key), Bound::Unbounded)).next()?;
        (**start <= *key).then_some(end)
    }

    pub(super) fn add_value(&mut self, key: &[u8], value: Option<Bytes>) {
        self.reserve(key.len() + value.as_ref().map_or(0, Bytes::len));
        self.values.insert(key.to_vec(), value);
    }

    /// The database has no row from `start` to the key before `end`.
    pub(super) fn add_empty_range(&mut self, start: &[u8], end: &[u8]) {
        self.reserve(start.len() + end.len());
        self.empty_ranges.insert(end.to_vec(), start.to_vec());
    }

    fn reserve(&mut self, bytes: usize) {
        if self.bytes > LIMIT_BYTES {
            *self = Self::default();
        }
        self.bytes += ENTRY_BYTES + bytes;
    }
}
