//! The stored form of one row: plain, compressed, or in chunks.
//!
//! A value that is longer than [`INLINE_LIMIT`] after its compression is stored in chunks. The chunks have their own key range, so
//! that scans over rows stay ordered.

use std::io;

use bytes::Bytes;

use crate::store::space::SnapshotRows;
use crate::store::{
    KeySpace, KeyValueEngine, VALUE_LIMIT, WriteBatch, corrupt, keys, push_chunks, read_chunks,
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

pub(super) fn chunk_count(stored: &[u8]) -> io::Result<u32> {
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
pub(super) fn push_row(batch: &mut WriteBatch, key: &[u8], value: Option<&Bytes>) -> u32 {
    let mut in_chunks = |kind: u8, bytes: &[u8]| {
        push_chunks(batch, bytes, |n| keys::row_chunk(key, n));
        let length = (bytes.len() as u32).to_le_bytes();
        (Some([&[kind], &length[..]].concat()), bytes.len().div_ceil(VALUE_LIMIT) as u32)
    };
    let (stored, chunks) = match value {
        None => (None, 0),
        Some(value) if value.len() <= INLINE_LIMIT => (Some(pack_inline(value)), 0),
        Some(value) => match compress_long(value) {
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

/// Adds the keys and bytes with which the engine stores a row.
pub(crate) fn add_stored_size(
    engine: &dyn KeyValueEngine,
    key: &[u8],
    value: &Bytes,
    rows: &mut SnapshotRows,
) {
    let mut batch = WriteBatch::new();
    push_row(&mut batch, key, Some(value));
    let bytes = batch.iter().map(|(key, value)| key.len() + value.as_ref().map_or(0, Vec::len));
    let bytes = bytes.sum::<usize>() as u64;
    if engine.cold_tier().is_some_and(|cold| cold.moves(&keys::row(key))) {
        rows.cold_bytes += bytes;
    } else {
        rows.hot.keys += batch.len() as u64;
        rows.hot.bytes += bytes;
    }
}

/// Returns `None` if a compression saves too little.
fn compress_long(value: &[u8]) -> Option<Vec<u8>> {
    let packed = lz4_flex::block::compress_prepend_size(value);
    (packed.len() <= value.len() / 8 * 7).then_some(packed)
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
