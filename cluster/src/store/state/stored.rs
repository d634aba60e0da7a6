//! Builds the batches that change the stored rows of a group, and keeps their checksum and their size.
//!
//! A value that is longer than [`INLINE_LIMIT`] after its compression is stored in chunks. The chunks have their own key range, so that scans
//! over rows stay ordered.
//!
//! sled may write as many bytes for a deletion as it deletes. So one batch deletes only a limited number of chunks.
//! The other chunks remain as *surplus chunks* until later batches. No read uses them, but the checksum contains them.

use std::collections::BTreeMap;
use std::io;
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use prost::Message as _;

use super::checksum::Checksum;
use super::progress::CheckProgress;
use crate::store::space::{DiskSpace, RowTotals};
use crate::store::{
    KeySpace, KeyValueEngine, VALUE_LIMIT, WriteBatch, corrupt, damaged, keys, push_chunks,
    read_chunks,
};

pub(super) const INLINE: u8 = 0;
const CHUNKED: u8 = 1;
const COMPRESSED: u8 = 2;
/// A long value whose compressed form needs no chunks. Format 3 has no such rows.
const LONG_COMPRESSED: u8 = 3;
/// The chunks contain the compressed form of the value. Format 3 has no such rows.
const CHUNKED_COMPRESSED: u8 = 4;

/// Shorter values are not worth a compression.
const MIN_COMPRESSED_BYTES: usize = 192;

/// LZ4 cannot shorten a value by a larger factor.
const MAX_COMPRESSION: usize = 255;

/// Maximum length in bytes of a value that is stored without chunks.
pub(crate) const INLINE_LIMIT: usize = VALUE_LIMIT - 1;

/// Maximum number of surplus chunks that one batch deletes.
const DELETED_CHUNKS: usize = 1024;

/// What a replica knows about its stored rows and their chunks.
pub(super) struct StoredRows {
    group: u32,
    /// Unlike the checksum on disk, this one excludes the applied record.
    checksum: Checksum,
    bytes: u64,
    /// The numbers of the surplus chunks of each row. They follow the chunks of the row without a gap.
    surplus: BTreeMap<Vec<u8>, Range<u32>>,
    /// The next batch.
    batch: WriteBatch,
}

impl StoredRows {
    pub(super) fn empty(group: u32) -> Self {
        Self {
            group,
            checksum: Default::default(),
            bytes: 0,
            surplus: Default::default(),
            batch: WriteBatch::new(),
        }
    }

    /// Reads all stored rows. See [`StateRows::verify`](super::rows::StateRows::verify).
    pub(super) fn verify(
        engine: &dyn KeyValueEngine,
        group: u32,
        has_checksum: bool,
        progress: &CheckProgress,
    ) -> io::Result<Self> {
        let mut rows = Self::empty(group);
        let stored = engine.get(rows.space(), keys::CHECKSUM)?.map(Checksum::decode);
        let stored = stored.transpose().map_err(|_| corrupt("checksum"))?;
        let key_count = stored.map_or(0, |it| it.keys);
        progress.add_total(key_count);
        // A new replica must not read the rows of the others in its shard.
        let file = if key_count > 0 { engine.file_of(rows.space()) } else { None };
        let _cached = file.and_then(|path| progress.read_ahead.load(path));
        let mut applied = None;
        let (mut used_chunks, mut chunks) = (0, 0);
        engine.scan(rows.space(), &[], keys::STATE_END, &mut |key, value| {
            match key {
                keys::APPLIED => applied = Some(value.to_vec()),
                keys::CHECKSUM => return Ok(ControlFlow::Continue(())),
                _ => rows.add(key, value),
            }
            progress.add_checked_key();
            match key.first() {
                Some(&keys::ROW) => used_chunks += u64::from(chunk_count(value).unwrap_or(0)),
                Some(&keys::ROW_CHUNK) => chunks += 1,
                _ => {}
            }
            Ok(ControlFlow::Continue(()))
        })?;
        let mut found = rows.checksum;
        if let Some(applied) = &applied {
            found.add(keys::APPLIED, applied);
        }
        if found != stored.unwrap_or_default() {
            if has_checksum {
                return Err(damaged(describe_difference(stored, found)));
            }
            let row = (keys::CHECKSUM.to_vec(), Some(found.encode_to_vec()));
            engine.write(rows.space(), vec![row])?;
        }
        if chunks > used_chunks {
            rows.find_surplus(engine)?;
        }
        rows.report_totals(engine);
        Ok(rows)
    }

    /// Finds the surplus chunks that the previous process has left.
    fn find_surplus(&mut self, engine: &dyn KeyValueEngine) -> io::Result<()> {
        let space = self.space();
        engine.scan(space, &[keys::ROW_CHUNK], keys::STATE_END, &mut |chunk, _| {
            let (key, n) = keys::split_row_chunk(chunk).ok_or_else(|| corrupt("chunk"))?;
            let used = engine.get(space, &keys::row(key))?.map_or(Ok(0), |it| chunk_count(&it))?;
            if n >= used {
                self.surplus.insert(key.to_vec(), used..n + 1);
            }
            Ok(ControlFlow::Continue(()))
        })
    }

    /// Whether the next batch deletes surplus chunks.
    pub(super) fn has_surplus(&self, engine: &dyn KeyValueEngine) -> bool {
        !self.surplus.is_empty() && engine.disk_space().is_none_or(DiskSpace::may_delete_chunks)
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
        let chunks = push_row(engine, &mut batch, key, value);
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
        for _ in 0..if self.has_surplus(engine) { DELETED_CHUNKS } else { 0 } {
            let Some(mut surplus) = self.surplus.first_entry() else { break };
            surplus.get_mut().end -= 1;
            let (key, n) = (surplus.key().clone(), surplus.get().end);
            if surplus.get().is_empty() {
                surplus.remove();
            }
            let chunk = self.remove_chunk(engine, &key, n)?;
            self.batch.push((chunk, None));
        }
        if let Some(applied) = applied {
            let mut with_applied = self.checksum;
            with_applied.add(keys::APPLIED, &applied);
            self.batch.push((keys::APPLIED.to_vec(), Some(applied)));
            self.batch.push((keys::CHECKSUM.to_vec(), Some(with_applied.encode_to_vec())));
        }
        engine.write(self.space(), std::mem::take(&mut self.batch))?;
        self.report_totals(engine);
        Ok(())
    }

    fn space(&self) -> KeySpace {
        KeySpace::State(self.group)
    }

    fn add(&mut self, key: &[u8], value: &[u8]) {
        self.checksum.add(key, value);
        self.bytes += (key.len() + value.len()) as u64;
    }

    fn remove(&mut self, key: &[u8], value: &[u8]) {
        self.checksum.remove(key, value);
        self.bytes = self.bytes.saturating_sub((key.len() + value.len()) as u64);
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

    fn report_totals(&self, engine: &dyn KeyValueEngine) {
        if let Some(space) = engine.disk_space() {
            space.set_rows(self.group, RowTotals { keys: self.checksum.keys, bytes: self.bytes });
        }
    }
}

fn describe_difference(stored: Option<Checksum>, found: Checksum) -> String {
    match stored {
        None => "the checksum of its records is missing".to_owned(),
        Some(Checksum { keys, .. }) if keys == found.keys => {
            format!("some of its {keys} records have wrong values")
        }
        Some(Checksum { keys, .. }) => format!("it has {} records instead of {keys}", found.keys),
    }
}

/// Reads a row that is compressed or stored in chunks. `stored` is the value under the key of the row.
pub(super) fn unpack(
    engine: &dyn KeyValueEngine,
    space: KeySpace,
    key: &[u8],
    stored: &[u8],
) -> io::Result<Bytes> {
    if let [COMPRESSED, low, high, block @ ..] = stored {
        let value = lz4_flex::block::decompress(block, u16::from_le_bytes([*low, *high]).into());
        return value.map(Bytes::from).map_err(|_| corrupt("row"));
    }
    let read = |length| read_chunks(engine, space, length, |n| keys::row_chunk(key, n));
    match (stored, chunked_length(stored)?) {
        ([LONG_COMPRESSED, packed @ ..], _) => decompress_long(packed),
        ([CHUNKED_COMPRESSED, ..], Some(length)) => decompress_long(&read(length)?),
        (_, Some(length)) => read(length),
        (_, None) => Err(corrupt("row")),
    }
}

fn decompress_long(packed: &[u8]) -> io::Result<Bytes> {
    let sized = lz4_flex::block::uncompressed_size(packed).ok();
    // A damaged length must not reserve much memory.
    let sized = sized.filter(|(length, block)| *length <= block.len() * MAX_COMPRESSION);
    let value = sized.and_then(|(length, block)| lz4_flex::block::decompress(block, length).ok());
    value.map(Bytes::from).ok_or_else(|| corrupt("row"))
}

/// Whether a row has chunks. `stored` is the value under the key of the row.
pub(super) fn is_chunked(stored: &[u8]) -> bool {
    matches!(stored, [CHUNKED | CHUNKED_COMPRESSED, ..])
}

fn chunk_count(stored: &[u8]) -> io::Result<u32> {
    Ok(chunked_length(stored)?.map_or(0, |length| length.div_ceil(VALUE_LIMIT as u32)))
}

/// Returns the total length of the chunks of a row. Returns `None` if the row is stored without chunks. `stored` is
/// the value under the key of the row.
fn chunked_length(stored: &[u8]) -> io::Result<Option<u32>> {
    match stored {
        [INLINE | COMPRESSED | LONG_COMPRESSED, ..] => Ok(None),
        [CHUNKED | CHUNKED_COMPRESSED, length @ ..] => {
            let length = length.try_into().map_err(|_| corrupt("row"))?;
            Ok(Some(u32::from_le_bytes(length)))
        }
        _ => Err(corrupt("row")),
    }
}

/// Adds a row and its chunks to the batch. If `value` is `None`, adds the deletion of the row. Returns the number of
/// chunks.
fn push_row(
    engine: &dyn KeyValueEngine,
    batch: &mut WriteBatch,
    key: &[u8],
    value: Option<&Bytes>,
) -> u32 {
    let mut in_chunks = |kind: u8, bytes: &[u8]| {
        push_chunks(batch, bytes, |n| keys::row_chunk(key, n));
        let length = (bytes.len() as u32).to_le_bytes();
        (Some([&[kind], &length[..]].concat()), bytes.len().div_ceil(VALUE_LIMIT) as u32)
    };
    let (stored, chunks) = match value {
        None => (None, 0),
        Some(value) if value.len() <= INLINE_LIMIT => (Some(pack_inline(value)), 0),
        Some(value) => match compress_long(engine, value) {
            Some(packed) if packed.len() <= INLINE_LIMIT => {
                (Some([&[LONG_COMPRESSED], &packed[..]].concat()), 0)
            }
            Some(packed) => in_chunks(CHUNKED_COMPRESSED, &packed),
            None => in_chunks(CHUNKED, value),
        },
    };
    batch.push((keys::row(key), stored));
    chunks
}

/// The keys and bytes with which the engine stores a row.
pub(crate) fn stored_size(engine: &dyn KeyValueEngine, key: &[u8], value: &Bytes) -> RowTotals {
    let mut batch = WriteBatch::new();
    push_row(engine, &mut batch, key, Some(value));
    let bytes = batch.iter().map(|(key, value)| key.len() + value.as_ref().map_or(0, Vec::len));
    RowTotals { keys: batch.len() as u64, bytes: bytes.sum::<usize>() as u64 }
}

/// Returns `None` if a compression saves too little, or if an older version may still open the database.
fn compress_long(engine: &dyn KeyValueEngine, value: &[u8]) -> Option<Vec<u8>> {
    let is_allowed = !engine.disk_space().is_some_and(DiskSpace::has_shared_database);
    let packed = is_allowed.then(|| lz4_flex::block::compress_prepend_size(value));
    packed.filter(|packed| packed.len() <= value.len() / 8 * 7)
}

/// Encodes a value that needs no chunks. The value is compressed if that saves an eighth of its size.
fn pack_inline(value: &[u8]) -> Vec<u8> {
    if value.len() >= MIN_COMPRESSED_BYTES {
        let block = lz4_flex::block::compress(value);
        if block.len() <= value.len() / 8 * 7 {
            return [&[COMPRESSED][..], &(value.len() as u16).to_le_bytes(), &block].concat();
        }
    }
    [&[INLINE], value].concat()
}
