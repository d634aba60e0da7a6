//! Storage format of log entries.
//!
//! Each log entry has one record. An entry that does not fit into a record is stored in numbered chunks. Its record then
//! contains only the length of the entry.
//!
//! ```text
//! record of an entry:        version:u8 1:u16 length:u32 term:u64 kind:u8 body
//! record of a large entry:   the same with kind | 0x80, and the length of the whole body:u32 as the body
//! ```
//!
//! Numbers are little-endian. The `1` is the number of entries in the record. Early versions stored several consecutive
//! entries in one record. [`split`] reads such records.

use std::io;

use bytes::{Buf as _, Bytes};

use crate::store::{
    KeySpace, KeyValueEngine, VALUE_LIMIT, WriteBatch, corrupt, keys, push_chunks, read_chunks,
};

const VERSION: u8 = 1;
/// First bytes of a record: the version, and the number of entries.
const HEADER: [u8; 3] = [VERSION, 1, 0];
/// Size of the fields before the body of an entry, in bytes.
const ENTRY_HEADER: usize = 13;
/// This bit of `kind` marks the record of a large entry.
const LARGE: u8 = 0x80;
/// All log indexes are below this number, because the sequence of a stamp has 48 bits for the index.
pub(crate) const INDEX_LIMIT: u64 = 1 << 48;

/// Term and index of a log entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogPosition {
    pub(crate) term: u64,
    pub(crate) index: u64,
}

impl LogPosition {
    /// Encodes the position for storage: version, term, index.
    pub(crate) fn encode(self) -> Vec<u8> {
        [&[VERSION][..], &self.term.to_le_bytes(), &self.index.to_le_bytes()].concat()
    }

    /// Decodes a stored position.
    pub(crate) fn decode(mut bytes: &[u8]) -> io::Result<Self> {
        if bytes.len() != 17 || bytes.get_u8() != VERSION {
            return Err(corrupt("log position"));
        }
        let (term, index) = (bytes.get_u64_le(), bytes.get_u64_le());
        if index < INDEX_LIMIT { Ok(Self { term, index }) } else { Err(corrupt("log position")) }
    }
}

/// A log entry in the store. Only the Raft layer knows the meaning of `kind` and `body`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LogEntry {
    pub(crate) term: u64,
    pub(crate) index: u64,
    /// Type of the entry. It is below 0x80, because the highest bit marks large entries.
    pub(crate) kind: u8,
    pub(crate) body: Bytes,
}

impl LogEntry {
    pub(crate) fn position(&self) -> LogPosition {
        LogPosition { term: self.term, index: self.index }
    }

    /// Approximate size of the entry in memory, in bytes.
    pub(crate) fn memory_size(&self) -> usize {
        self.body.len() + 64
    }

    /// Adds the record of this entry to `batch`. The chunks of a large entry come before its record, because the
    /// flusher takes the last key of an append as the end of the log.
    pub(crate) fn push_record(&self, group: u32, batch: &mut WriteBatch) {
        let length = (self.body.len() as u32).to_le_bytes();
        let (mut kind, mut body) = (self.kind, &self.body[..]);
        if HEADER.len() + ENTRY_HEADER + body.len() > VALUE_LIMIT {
            push_chunks(batch, body, |n| keys::chunk(group, self.index, n as u16));
            (kind, body) = (kind | LARGE, &length);
        }
        let stored_length = (body.len() as u32).to_le_bytes();
        let record = [&HEADER[..], &stored_length, &self.term.to_le_bytes(), &[kind], body];
        batch.push((keys::record(group, self.index), Some(record.concat())));
    }

    /// Decodes the record of the entry at `index`. Reads the chunks of a large entry from `engine`.
    pub(crate) fn read(
        engine: &dyn KeyValueEngine,
        group: u32,
        index: u64,
        mut record: Bytes,
    ) -> io::Result<Self> {
        if record.len() < HEADER.len() + ENTRY_HEADER || !record.starts_with(&HEADER) {
            return Err(corrupt("log record"));
        }
        record.advance(HEADER.len());
        let (length, term, kind) = (record.get_u32_le(), record.get_u64_le(), record.get_u8());
        if record.len() != length as usize {
            return Err(corrupt("log record"));
        }
        if kind & LARGE == 0 {
            return Ok(Self { term, index, kind, body: record });
        }
        let length = record.try_get_u32_le().map_err(|_| corrupt("log record"))?;
        let chunk = |n| keys::chunk(group, index, n as u16);
        let body = read_chunks(engine, KeySpace::Log, length, chunk)?;
        Ok(Self { term, index, kind: kind & !LARGE, body })
    }
}

/// Splits a stored record into records with one entry each. Early versions stored several entries in one record.
pub(crate) fn split(record: &[u8]) -> io::Result<Vec<Vec<u8>>> {
    let [VERSION, _, _, entries @ ..] = record else { return Err(corrupt("log record")) };
    let mut rest = entries;
    let mut records = Vec::with_capacity(1);
    while !rest.is_empty() {
        let mut header = rest;
        let length = header.try_get_u32_le().map_err(|_| corrupt("log record"))? as usize;
        let entry = rest.split_at_checked(ENTRY_HEADER + length);
        let entry = entry.ok_or_else(|| corrupt("log record"))?;
        records.push([&HEADER[..], entry.0].concat());
        rest = entry.1;
    }
    Ok(records)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::check_limits;
    use crate::store::memory::MemoryEngine;

    fn entry(index: u64, size: usize) -> LogEntry {
        LogEntry { term: 3, index, kind: 1, body: Bytes::from(vec![index as u8; size]) }
    }

    fn encode(entry: &LogEntry) -> WriteBatch {
        let mut batch = WriteBatch::new();
        entry.push_record(1, &mut batch);
        batch
    }

    #[test]
    fn record_layout_never_changes() {
        let small = LogEntry { term: 2, index: 9, kind: 1, body: Bytes::from_static(b"ab") };
        assert_eq!(
            encode(&small)[0].1.as_deref(),
            Some(&b"\x01\x01\0\x02\0\0\0\x02\0\0\0\0\0\0\0\x01ab"[..])
        );
        let large = encode(&entry(2, 10_000));
        assert_eq!(
            large[3].1.as_deref(),
            Some(&b"\x01\x01\0\x04\0\0\0\x03\0\0\0\0\0\0\0\x81\x10\x27\0\0"[..])
        );
        assert_eq!(
            LogPosition { term: 1, index: 2 }.encode(),
            b"\x01\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0"
        );
    }

    #[test]
    fn entries_of_any_size_are_read_back() {
        for size in [0, 3, 10_000].into_iter().chain(VALUE_LIMIT - 40..VALUE_LIMIT + 40) {
            let (engine, entry) = (MemoryEngine::default(), entry(5, size));
            let batch = encode(&entry);
            check_limits(&batch).unwrap();
            engine.write(KeySpace::Log, batch).unwrap();
            let record = engine.get(KeySpace::Log, &keys::record(1, 5)).unwrap().unwrap();
            assert_eq!(split(&record).unwrap(), [&record[..]]);
            assert_eq!(LogEntry::read(&engine, 1, 5, record).unwrap(), entry);
        }
    }

    #[test]
    fn incomplete_record_is_refused() {
        let record = Bytes::from(encode(&entry(1, 10))[0].1.clone().unwrap());
        for length in 0..record.len() {
            let read = LogEntry::read(&MemoryEngine::default(), 1, 1, record.slice(..length));
            assert!(read.is_err(), "{length} bytes were accepted");
        }
    }
}
