//! Builds the batches that change the stored rows of a group, and keeps their checksum and their size.
//!
//! sled may write as many bytes for a deletion as it deletes. So one batch deletes only a limited number of chunks.
//! The other chunks remain as *surplus chunks* until later batches. No read uses them, but the checksum contains them.
//! A start does not read cold chunks, so a group that can have cold rows stores a note for each row with surplus chunks.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use bytes::Bytes;
use prost::Message as _;

use super::checksum::{Checksum, RowSum};
use super::packing::{chunk_count, push_row};
use crate::store::space::RowTotals;
use crate::store::{KeySpace, KeyValueEngine, WriteBatch, corrupt, keys};

/// Maximum number of surplus chunks that one batch deletes.
const DELETED_CHUNKS: usize = 1024;
/// Approximate memory of a loaded key beside its bytes.
const LOADED_KEY_BYTES: usize = 64;

/// The numbers of the surplus chunks of each row. They follow the chunks of the row without a gap.
pub(super) type Surplus = BTreeMap<Vec<u8>, Range<u32>>;

/// What a replica knows about its stored rows and their chunks.
#[derive(Default)]
pub(super) struct StoredRows {
    group: u32,
    /// Unlike the checksum on disk, this one excludes the applied record.
    sum: RowSum,
    surplus: Surplus,
    /// The content of the stored notes.
    noted_surplus: Surplus,
    /// The next batch.
    batch: WriteBatch,
    /// Loaded rows that wait for their cold file, and their memory.
    loaded: Vec<(Vec<u8>, Vec<u8>)>,
    loaded_bytes: usize,
    /// While this is set, it receives each stored key that changes, with the change of the checksum.
    pub(super) differences: Option<Vec<(Vec<u8>, Checksum)>>,
}

impl StoredRows {
    pub(super) fn empty(group: u32) -> Self {
        Self { group, ..Self::default() }
    }

    /// The rows that a start has found.
    pub(super) fn found(group: u32, sum: RowSum, surplus: Surplus, noted_surplus: Surplus) -> Self {
        Self { group, sum, surplus, noted_surplus, ..Self::default() }
    }

    /// The checksum of all rows and chunks.
    pub(super) fn checksum_of_rows(&self) -> Checksum {
        let mut checksum = self.sum.checksum;
        for (key, chunks) in &self.noted_surplus {
            let (key, value) = encode_note(key, chunks);
            checksum.remove(&key, &value);
        }
        checksum
    }

    /// Whether the next batch deletes surplus chunks.
    pub(super) fn has_surplus(&self) -> bool {
        !self.surplus.is_empty()
    }

    /// Whether the next batch changes the notes about surplus chunks.
    pub(super) fn has_outdated_notes(&self, engine: &dyn KeyValueEngine) -> bool {
        engine.cold(self.space()).is_some() && self.noted_surplus != self.surplus
    }

    /// Adds the change of one row to the next batch. `old` is the value under the key of the row.
    pub(super) fn change(
        &mut self,
        engine: &dyn KeyValueEngine,
        key: &[u8],
        old: Option<Bytes>,
        value: Option<&Bytes>,
    ) -> io::Result<()> {
        if old.is_none() && value.is_none() {
            // The row never reached the engine, so there is nothing to delete.
            return Ok(());
        }
        let mut old_chunks = old.as_deref().map_or(Ok(0), chunk_count)?;
        old.inspect(|old| self.remove(&keys::row(key), old));
        if let Some(surplus) = self.surplus.remove(key) {
            old_chunks = surplus.end;
        }
        let mut batch = std::mem::take(&mut self.batch);
        let start = batch.len();
        let chunks = push_row(&mut batch, key, value);
        for (key, value) in &batch[start..] {
            value.iter().for_each(|value| self.add(key, value));
        }
        self.batch = batch;
        for n in 0..old_chunks.min(chunks) {
            self.remove_chunk(engine, key, n)?;
        }
        if chunks < old_chunks {
            self.surplus.insert(key.to_vec(), chunks..old_chunks);
        }
        Ok(())
    }

    /// Number of keys in the next batch.
    pub(super) fn batch_keys(&self) -> usize {
        self.batch.len()
    }

    /// Writes the next batch. With an applied record, the batch also contains the new checksum.
    pub(super) fn write(
        &mut self,
        engine: &dyn KeyValueEngine,
        applied: Option<Vec<u8>>,
    ) -> io::Result<()> {
        for _ in 0..if self.has_surplus() { DELETED_CHUNKS } else { 0 } {
            let Some(mut surplus) = self.surplus.first_entry() else { break };
            surplus.get_mut().end -= 1;
            let (key, n) = (surplus.key().clone(), surplus.get().end);
            if surplus.get().is_empty() {
                surplus.remove();
            }
            let chunk = self.remove_chunk(engine, &key, n)?;
            self.batch.push((chunk, None));
        }
        if self.has_outdated_notes(engine) {
            self.note_surplus();
        }
        if let Some(applied) = applied {
            let mut with_applied = self.sum.checksum;
            with_applied.add(keys::APPLIED, &applied);
            self.batch.push((keys::APPLIED.to_vec(), Some(applied)));
            self.batch.push((keys::CHECKSUM.to_vec(), Some(with_applied.encode_to_vec())));
        }
        engine.write(self.space(), std::mem::take(&mut self.batch))?;
        self.report_totals(engine);
        Ok(())
    }

    /// Takes the keys that would move later out of a batch of new rows, and stores them in cold files at once. The last keys wait
    /// in memory until `is_last` is true.
    pub(super) fn load_cold_rows(
        &mut self,
        engine: &dyn KeyValueEngine,
        is_last: bool,
    ) -> io::Result<()> {
        let Some(cold) = engine.cold(self.space()) else { return Ok(()) };
        for (key, value) in self.batch.extract_if(.., |(key, _)| cold.moves(key)) {
            let value = value.unwrap_or_default();
            self.loaded_bytes += LOADED_KEY_BYTES + key.len() + value.len();
            self.loaded.push((key, value));
        }
        if self.loaded.is_empty() || (!is_last && (self.loaded_bytes as u64) < cold.load_bytes()) {
            return Ok(());
        }
        self.loaded_bytes = 0;
        // The caller has already made room for these rows.
        cold.add_new_rows(std::mem::take(&mut self.loaded), &|_| Ok(()))
    }

    pub(super) fn report_totals(&self, engine: &dyn KeyValueEngine) {
        if let Some(space) = engine.disk_space() {
            let RowSum { checksum, bytes } = self.sum;
            space.set_rows(self.group, RowTotals { keys: checksum.keys, bytes });
        }
    }

    /// Adds the notes that have changed to the next batch.
    fn note_surplus(&mut self) {
        let old = std::mem::take(&mut self.noted_surplus);
        let new = self.surplus.clone();
        for (key, chunks) in old.iter().filter(|(key, chunks)| new.get(*key) != Some(chunks)) {
            let (note, value) = encode_note(key, chunks);
            self.remove(&note, &value);
            if !new.contains_key(key) {
                self.batch.push((note, None));
            }
        }
        for (key, chunks) in new.iter().filter(|(key, chunks)| old.get(*key) != Some(chunks)) {
            let (note, value) = encode_note(key, chunks);
            self.add(&note, &value);
            self.batch.push((note, Some(value)));
        }
        self.noted_surplus = new;
    }

    fn space(&self) -> KeySpace {
        KeySpace::State(self.group)
    }

    fn add(&mut self, key: &[u8], value: &[u8]) {
        self.sum.add(key, value);
        self.record_difference(key, |difference| difference.add(key, value));
    }

    fn remove(&mut self, key: &[u8], value: &[u8]) {
        self.sum.remove(key, value);
        self.record_difference(key, |difference| difference.remove(key, value));
    }

    fn record_difference(&mut self, key: &[u8], change: impl FnOnce(&mut Checksum)) {
        if let Some(differences) = &mut self.differences {
            let mut difference = Checksum::default();
            change(&mut difference);
            differences.push((key.to_vec(), difference));
        }
    }

    /// Removes a stored chunk from the checksum and the size. Returns its key.
    fn remove_chunk(
        &mut self,
        engine: &dyn KeyValueEngine,
        key: &[u8],
        n: u32,
    ) -> io::Result<Vec<u8>> {
        let chunk = keys::row_chunk(key, n);
        let old = engine.get(self.space(), &chunk)?.ok_or_else(|| corrupt("chunk"))?;
        self.remove(&chunk, &old);
        Ok(chunk)
    }
}

fn encode_note(key: &[u8], chunks: &Range<u32>) -> (Vec<u8>, Vec<u8>) {
    ([keys::SURPLUS, key].concat(), [chunks.start, chunks.end].map(u32::to_le_bytes).concat())
}

/// Returns the key of a row and its surplus chunks. `None` if the stored key is no note.
pub(super) fn decode_note(key: &[u8], value: &[u8]) -> Option<(Vec<u8>, Range<u32>)> {
    let (key, [start, end]) = (key.strip_prefix(keys::SURPLUS)?, value.as_chunks().0) else {
        return None;
    };
    Some((key.to_vec(), u32::from_le_bytes(*start)..u32::from_le_bytes(*end)))
}
