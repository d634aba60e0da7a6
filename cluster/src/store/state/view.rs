//! The rows that a reader sees: the stored ones, merged with the buffered changes.

use std::cell::{Cell, OnceCell};
use std::io;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::overlay::scan_under;
use super::packing::{INLINE_LIMIT, is_chunked};
use super::rows::{StateRows, WriteBuffer};
use crate::machine::Rows;
use crate::store::slow_reads::ReadTimer;
use crate::store::{RowVisitor, is_damaged, keys};

pub(super) struct BufferedRows<'a> {
    pub(super) rows: &'a StateRows,
    pub(super) buffer: &'a WriteBuffer,
    /// Is there if the reader can do without its result.
    pub(super) has_met_damage: Option<&'a Cell<bool>>,
    /// Is there if the reader can begin again.
    pub(super) budget: Option<&'a ScanBudget>,
}

/// Ends an attempt of [`StateRows::read_in_attempts`] that meets a long range of deleted cold rows.
pub(super) struct ScanBudget {
    /// Bytes that a scan may pass without a live row.
    pub(super) bytes: u64,
    /// The key at which a scan has given up. Later scans of this attempt read nothing.
    pub(super) spent_at: OnceCell<Vec<u8>>,
}

impl BufferedRows<'_> {
    /// Reports a read error as a storage fault, because a state machine cannot handle read errors. If the engine is
    /// closed, returns no rows and reports no fault.
    fn report_fault<T: Default>(&self, result: io::Result<T>) -> T {
        result.unwrap_or_else(|error| {
            let is_cold_damage = is_damaged(&error) && self.rows.cold_damage().is_some();
            match self.has_met_damage {
                Some(has_met_damage) if is_cold_damage => has_met_damage.set(true),
                _ => self.rows.report_unless_closed("read", &error),
            }
            T::default()
        })
    }

    /// The stored key up to which a scan may look for the first row after its range. It must not enter a table with cold rows for
    /// this, because that would read a file, and any number of dead entries.
    fn end_of_look_ahead(&self, from: &[u8], to: &[u8]) -> Vec<u8> {
        let cold = self.rows.engine.cold(self.rows.space);
        match cold.and_then(|cold| cold.rows().next_cold_key(from)) {
            Some(key) if key[0] == keys::ROW => key.max(keys::row(to)),
            _ => vec![keys::ROW_CHUNK],
        }
    }

    /// Scans the rows in the engine, unless an earlier scan has shown that the range is empty.
    fn scan_stored(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> io::Result<()> {
        let (rows, read_cache) = (self.rows, &self.buffer.read_cache);
        if read_cache.lock().end_of_empty_range(from).is_some_and(|end| to <= end) {
            return Ok(());
        }
        // The scan looks one row beyond `to`, because that row ends the empty range.
        let (mut first, start) = (None, keys::row(from));
        let limit = self.end_of_look_ahead(&start, to);
        let mut timer = ReadTimer::start();
        let scanned = self.scan_within_budget(start, &limit, &mut |key, stored| {
            timer.count();
            let key = &key[1..];
            first.get_or_insert_with(|| key.to_vec());
            if key >= to {
                return Ok(ControlFlow::Break(()));
            }
            // The buffer replaces this row, and a concurrent flush may be deleting its chunks.
            if is_chunked(stored) && self.buffer.changes.contains_key(key) {
                return Ok(ControlFlow::Continue(()));
            }
            rows.visit_stored(key, stored, visit)
        })?;
        timer.count();
        let end = first.as_deref().or_else(|| limit.strip_prefix(&[keys::ROW])).unwrap_or(&[0xff]);
        if scanned.is_continue() && to <= end {
            read_cache.lock().add_empty_range(from, end);
        }
        Ok(())
    }

    /// Scans stored keys. Breaks if the scan is incomplete.
    fn scan_within_budget(
        &self,
        mut from: Vec<u8>,
        to: &[u8],
        visit: RowVisitor<'_>,
    ) -> io::Result<ControlFlow<()>> {
        let (engine, space) = (&self.rows.engine, self.rows.space);
        let Some(budget) = self.budget else {
            return engine.scan(space, &from, to, visit).map(ControlFlow::Continue);
        };
        while budget.spent_at.get().is_none() {
            let mut has_row = false;
            let rest = engine.scan_part(space, &from, to, budget.bytes, &mut |key, value| {
                has_row = true;
                visit(key, value)
            })?;
            match rest {
                None => return Ok(ControlFlow::Continue(())),
                Some(key) if has_row => from = key,
                Some(key) => drop(budget.spent_at.set(key)),
            }
        }
        Ok(ControlFlow::Break(()))
    }
}

impl Rows for BufferedRows<'_> {
    fn get(&self, key: &[u8]) -> Option<Bytes> {
        let WriteBuffer { changes, read_cache, .. } = self.buffer;
        if let Some(value) = changes.get(key).cloned().or_else(|| read_cache.lock().get(key)) {
            return value;
        }
        let mut timer = ReadTimer::start();
        let stored = self.rows.get_stored(key);
        timer.count();
        self.report_fault(stored.inspect(|value| {
            if value.as_ref().is_none_or(|value| value.len() <= INLINE_LIMIT) {
                read_cache.lock().add_value(key, value.clone());
            }
        }))
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>) {
        scan_under(&self.buffer.changes, from, to, visit, |visit| {
            self.report_fault(self.scan_stored(from, to, visit));
        });
    }
}
