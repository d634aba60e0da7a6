//! The values that rows had when a dump began. Their number is limited only by the disk.
//!
//! The values are compressed in a [`Scratch`]. Their keys stay in memory first, so that a row that changes often is saved
//! once. When the keys need too much memory, they go to the scratch as one sorted *run*. A dump reads in key order, so only
//! the first unread key of each run stays in memory. If several runs have a key, the oldest one has the right value.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::{Buf as _, BufMut as _, Bytes};

use super::scratch::{Extent, Scratch};
use crate::store::KeyValueEngine;

/// Default for [`Scratch::memory_limit`].
const MEMORY_LIMIT: usize = 64 << 20;
/// The keys in memory may use this fraction of the limit.
const KEY_FRACTION: usize = 16;
/// Approximate memory of a key beside its bytes.
const KEY_OVERHEAD: usize = 96;
/// Each key of a run follows the span of its value, and its own length.
const HEADER_BYTES: u32 = 8 + 4 + 4;

/// The first unread key of a run.
struct RunHead {
    value: Extent,
    /// The end of the run.
    end: u64,
}

/// In all fields, an empty span stands for a row that did not exist.
pub(super) struct OldValues {
    pub(super) scratch: Scratch,
    recent: BTreeMap<Vec<u8>, Extent>,
    recent_bytes: usize,
    /// By key, and by the position at which the run continues. So older runs come first.
    runs: BTreeMap<(Vec<u8>, u64), RunHead>,
}

impl OldValues {
    pub(super) fn new(engine: Arc<dyn KeyValueEngine>) -> Self {
        let scratch = Scratch::new(engine, MEMORY_LIMIT);
        Self { scratch, recent: BTreeMap::new(), recent_bytes: 0, runs: BTreeMap::new() }
    }

    /// Whether a value of the row has been saved since the last run.
    pub(super) fn is_recent(&self, key: &[u8]) -> bool {
        self.recent.contains_key(key)
    }

    /// Saves a value. It replaces a recent one, but none in a run.
    pub(super) fn save(&mut self, key: &[u8], value: Option<&[u8]>) -> io::Result<()> {
        let span = match value {
            Some(value) => self.scratch.append(&lz4_flex::block::compress_prepend_size(value))?,
            None => Extent::default(),
        };
        if self.recent.insert(key.to_vec(), span).is_none() {
            self.recent_bytes += KEY_OVERHEAD + key.len();
        }
        Ok(())
    }

    pub(super) fn write_run_if_due(&mut self) -> io::Result<()> {
        if self.recent_bytes <= self.scratch.memory_limit / KEY_FRACTION {
            return Ok(());
        }
        let mut run = Vec::new();
        for (key, value) in std::mem::take(&mut self.recent) {
            run.put_u64(value.start);
            run.put_u32(value.length);
            run.put_u32(key.len() as u32);
            run.extend(key);
        }
        self.recent_bytes = 0;
        let run = self.scratch.append(&run)?;
        self.read_head(run.start, run.end())
    }

    fn read_head(&mut self, start: u64, end: u64) -> io::Result<()> {
        if start < end {
            let header = Extent { start, length: HEADER_BYTES };
            let mut fields = Bytes::from(self.scratch.read(header)?);
            let value = Extent { start: fields.get_u64(), length: fields.get_u32() };
            let key = Extent { start: header.end(), length: fields.get_u32() };
            self.runs.insert((self.scratch.read(key)?, key.end()), RunHead { value, end });
        }
        Ok(())
    }

    pub(super) fn first_key(&self) -> Option<&Vec<u8>> {
        let in_run = self.runs.keys().next().map(|(key, _)| key);
        in_run.into_iter().chain(self.recent.keys().next()).min()
    }

    /// Removes the [first key](OldValues::first_key), and returns its oldest value.
    pub(super) fn take(&mut self, first_key: &[u8]) -> io::Result<Option<Bytes>> {
        let mut oldest = None;
        while let Some(run) = self.runs.first_entry().filter(|it| it.key().0 == first_key) {
            let ((_, next), RunHead { value, end }) = run.remove_entry();
            oldest.get_or_insert(value);
            self.read_head(next, end)?;
        }
        if let Some(value) = self.recent.remove(first_key) {
            oldest.get_or_insert(value);
            self.recent_bytes -= KEY_OVERHEAD + first_key.len();
        }
        let Some(span) = oldest.filter(|it| it.length > 0) else { return Ok(None) };
        let value = lz4_flex::block::decompress_size_prepended(&self.scratch.read(span)?);
        Ok(Some(value.map_err(io::Error::other)?.into()))
    }
}
