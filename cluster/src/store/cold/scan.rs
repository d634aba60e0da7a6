//! Reads and writes the rows of a database that has cold rows below it.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

use super::dead_ranges::{DeadRange, DeadRanges, MIN_ENTRIES, ScanStart};
use super::group::ColdGroup;
use super::runs::{ColdRows, MergedEntries};
use crate::store::{RowVisitor, WriteBatch};

impl ColdRows {
    /// Returns the value of a stored key. `hot` is its entry in the database.
    pub(crate) fn get_under(&self, key: &[u8], hot: Option<&[u8]>) -> io::Result<Option<Bytes>> {
        Ok(match hot {
            Some(value) if self.is_tombstone(key, value) => None,
            Some(value) => Some(Bytes::copy_from_slice(value)),
            None => self.get(key)?.map(|value| Bytes::copy_from_slice(&value)),
        })
    }
}

impl ColdGroup {
    /// Turns the deletions of a batch into tombstones where needed, and passes it to `write`.
    pub(crate) fn write_above(
        &self,
        batch: &mut WriteBatch,
        write: impl FnOnce(&WriteBatch) -> io::Result<()>,
    ) -> io::Result<()> {
        let rows = self.rows();
        for (key, value) in batch.iter_mut() {
            #[cfg(feature = "testing")]
            if crate::testing::Mistake::SkipTombstone.is_on() {
                break;
            }
            if value.is_none() && rows.has_table_of(key) {
                *value = Some(Vec::new());
            }
        }
        let live =
            batch.iter().filter(|(_, value)| value.as_ref().is_some_and(|it| !it.is_empty()));
        self.dead_ranges.write(live.map(|(key, _)| &key[..]), || write(batch))
    }

    /// Returns `None` if the range has no cold rows, so that a plain scan of the database is enough.
    pub(crate) fn begin_scan<'a>(
        &'a self,
        from: &[u8],
        to: &'a [u8],
        budget: u64,
    ) -> Option<Scan<'a>> {
        let (start, rows) = (self.dead_ranges.begin_scan(), self.rows());
        rows.next_cold_key(from).filter(|key| **key < *to)?;
        Some(Scan {
            rows,
            to,
            budget,
            passed: PassedEntries { known: &self.dead_ranges, start, dead: None },
        })
    }
}

/// A scan over the database and the cold rows.
pub(crate) struct Scan<'a> {
    rows: Arc<ColdRows>,
    to: &'a [u8],
    /// Bytes that the scan may still pass, whether they are live or dead.
    budget: u64,
    passed: PassedEntries<'a>,
}

impl Scan<'_> {
    /// Repeats `step`, which calls [`Scan::visit_from`]. Returns the key at which to continue if the budget is spent.
    pub(crate) fn run(
        mut self,
        from: &[u8],
        mut step: impl FnMut(&mut Self, &[u8]) -> io::Result<Option<Vec<u8>>>,
    ) -> io::Result<Option<Vec<u8>>> {
        let mut next = step(&mut self, from)?;
        while let Some(from) = next.take_if(|_| self.budget > 0) {
            next = step(&mut self, &from)?;
        }
        Ok(next)
    }

    /// Visits the rows from the key `from` on. `hot` has the entries of the database from there to the end of the scan.
    ///
    /// Returns the key at which the scan continues, if it has met a long range without rows, or has spent its budget.
    pub(crate) fn visit_from<T: AsRef<[u8]>>(
        &mut self,
        from: &[u8],
        mut hot: impl Iterator<Item = io::Result<(T, T)>>,
        visit: RowVisitor<'_>,
    ) -> io::Result<Option<Vec<u8>>> {
        let mut cold = MergedEntries::new(&self.rows.runs, from, self.to)?;
        let (mut hot_entry, mut cold_entry) = (hot.next().transpose()?, cold.next()?);
        loop {
            let in_hot = hot_entry.as_ref().map(|(key, value)| (key.as_ref(), value.as_ref()));
            let in_cold = cold_entry.as_ref().map(|entry| (&*entry.key, &*entry.value));
            // Of equal keys, `min_by_key` returns the first one.
            let first = in_hot.into_iter().chain(in_cold).min_by_key(|(key, _)| *key);
            let Some((key, value)) = first else {
                self.passed.end_range(self.to);
                return Ok(None);
            };
            if self.budget == 0 {
                self.passed.end_range(key);
                return Ok(Some(key.to_vec()));
            }
            if !self.rows.is_tombstone(key, value) {
                self.passed.end_range(key);
                if visit(key, value)?.is_break() {
                    return Ok(None);
                }
            } else if let ControlFlow::Break(end) = self.passed.add_dead(key) {
                return Ok(Some(end).filter(|end| **end < *self.to));
            }
            let [passes_hot, passes_cold] =
                [in_hot, in_cold].map(|entry| entry.is_some_and(|(other, _)| other == key));
            let (bytes, cold_bytes) = ((key.len() + value.len()) as u64, cold.passed_bytes);
            if passes_hot {
                hot_entry = hot.next().transpose()?;
            }
            if passes_cold {
                cold_entry = cold.next()?;
            }
            // The entries that this one hides can be much larger.
            self.budget = self.budget.saturating_sub(bytes.max(cold.passed_bytes - cold_bytes));
        }
    }
}

/// The dead entries that a scan has passed since its last live row.
struct PassedEntries<'a> {
    known: &'a DeadRanges,
    start: ScanStart,
    /// The first key, and the number of the entries.
    dead: Option<(Vec<u8>, u64)>,
}

impl PassedEntries<'_> {
    /// Breaks with the key to which the scan can jump.
    fn add_dead(&mut self, key: &[u8]) -> ControlFlow<Vec<u8>> {
        let (_, entries) = self.dead.get_or_insert_with(|| (key.to_vec(), 0));
        *entries += 1;
        match (*entries % MIN_ENTRIES == 0).then(|| self.known.range_with(key)).flatten() {
            Some(known) => {
                *entries += known.entries.saturating_sub(MIN_ENTRIES);
                ControlFlow::Break(known.end)
            }
            None => ControlFlow::Continue(()),
        }
    }

    fn end_range(&mut self, end: &[u8]) {
        if let Some((start, entries)) = self.dead.take()
            && entries >= 2 * MIN_ENTRIES
        {
            self.known.add(DeadRange { start, end: end.to_vec(), entries }, self.start);
        }
    }
}
