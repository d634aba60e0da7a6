//! All keys that a node stores. The meaning of an existing key never changes.
//!
//! Keys of the log space, which all groups share. All numbers are big-endian, so the order of the keys is the order of
//! the log.
//!
//! ```text
//! 'L' group:u32 index:u64           record of a log entry (record.rs)
//! 'X' group:u32 index:u64 n:u16     chunk n of a log entry that does not fit into a record
//! 'V' group:u32                     vote
//! 'P' group:u32                     last purged position
//! 'C' group:u32                     committed position; a hint that is never synced on its own
//! 'I' group:u32                     name of the snapshot file whose installation has begun and not ended
//! 'Q' group:u32                     reason for a quarantine: the replica differs from most others and must not run
//! 'H' group:u32                     state of the node's replica (replica_record.rs)
//! ```
//!
//! Keys of the state space of one group:
//!
//! ```text
//! 0x00                              applied record: position, membership, group time
//! 0x00 0x01                         checksum of all other keys of the group (checksum.rs)
//! 0x00 0x02 key                     first:u32 end:u32, the surplus chunks of a row; not in the metadata group
//! 0x01 key                          row: 0x00 value; 0x01 length:u32 for a row in chunks; 0x02 length:u16 LZ4 block
//! 0x02 key n:u32                    chunk n of a row
//! ```
//!
//! An empty row or chunk is the tombstone of a [cold](super::cold) one.

use std::ops::Range;

/// First byte of the keys of log records.
pub(crate) const RECORD: u8 = b'L';
/// First byte of the keys that hold chunks of large log entries.
pub(crate) const CHUNK: u8 = b'X';
/// First byte of the keys of votes.
pub(crate) const VOTE: u8 = b'V';
/// First byte of the keys of purge positions.
pub(crate) const PURGED: u8 = b'P';
/// First byte of the keys of committed positions.
pub(crate) const COMMITTED: u8 = b'C';
/// First byte of the keys that hold the reason for a quarantine.
pub(crate) const QUARANTINE: u8 = b'Q';
/// First byte of the keys of replica records.
pub(crate) const REPLICA_RECORD: u8 = b'H';
/// First byte of the keys that name the snapshot file of an unfinished installation.
pub(crate) const INSTALL: u8 = b'I';

/// Upper bound (exclusive) of all keys in the log space.
pub(crate) const LOG_END: &[u8] = &[0xff];

/// Key of the applied record, which contains the position of the last applied log entry. Each group has one.
pub(crate) const APPLIED: &[u8] = &[0x00];
/// Key of the checksum of all other keys in the state space of a group.
pub(crate) const CHECKSUM: &[u8] = &[0x00, 0x01];
/// First bytes of the keys that name the surplus chunks of a row.
pub(crate) const SURPLUS: &[u8] = &[0x00, 0x02];
/// First byte of the keys of state rows.
pub(crate) const ROW: u8 = 0x01;
/// First byte of the keys that hold chunks of large state rows.
pub(crate) const ROW_CHUNK: u8 = 0x02;
/// Upper bound (exclusive) of all keys in a state space.
pub(crate) const STATE_END: &[u8] = &[0x03];

/// Key of a value that exists once per group, such as its vote. `prefix` selects the value.
pub(crate) fn pointer(prefix: u8, group: u32) -> Vec<u8> {
    [&[prefix][..], &group.to_be_bytes()].concat()
}

/// Key of the record of the log entry at `index`.
pub(crate) fn record(group: u32, index: u64) -> Vec<u8> {
    [&[RECORD][..], &group.to_be_bytes(), &index.to_be_bytes()].concat()
}

/// Index of the log entry whose record has this key. `None` if `key` is not the key of a log record.
pub(crate) fn index_of_record(key: &[u8]) -> Option<u64> {
    position_of_record(key).map(|(_, index)| index)
}

/// Group and index of the log entry whose record has this key. `None` if `key` is not the key of a log record.
pub(crate) fn position_of_record(key: &[u8]) -> Option<(u32, u64)> {
    let (group, index) = key.strip_prefix(&[RECORD])?.split_first_chunk()?;
    Some((u32::from_be_bytes(*group), u64::from_be_bytes(index.try_into().ok()?)))
}

/// Key of chunk `n` of the log entry at `index`.
pub(crate) fn chunk(group: u32, index: u64, n: u16) -> Vec<u8> {
    [&[CHUNK][..], &group.to_be_bytes(), &index.to_be_bytes(), &n.to_be_bytes()].concat()
}

/// Returns two key ranges for the log entries from index `first` to index `last`. The first range contains the chunks
/// of these entries, and the second range contains their records.
pub(crate) fn log_entries(group: u32, first: u64, last: u64) -> [Range<Vec<u8>>; 2] {
    [
        chunk(group, first, 0)..next(&chunk(group, last, u16::MAX)),
        record(group, first)..next(&record(group, last)),
    ]
}

/// Stored key of the state row `key`.
pub(crate) fn row(key: &[u8]) -> Vec<u8> {
    [&[ROW][..], key].concat()
}

/// Key of chunk `n` of the state row `key`.
pub(crate) fn row_chunk(key: &[u8], n: u32) -> Vec<u8> {
    [&[ROW_CHUNK][..], key, &n.to_be_bytes()].concat()
}

/// Returns the key of the row and the number of the chunk. `None` if `key` is not the key of a row's chunk.
pub(crate) fn split_row_chunk(key: &[u8]) -> Option<(&[u8], u32)> {
    let (key, n) = key.strip_prefix(&[ROW_CHUNK])?.split_last_chunk()?;
    Some((key, u32::from_be_bytes(*n)))
}

/// The lowest key above `key`.
pub(crate) fn next(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_keys_never_change() {
        assert_eq!(pointer(VOTE, 7), b"V\0\0\0\x07");
        assert_eq!(record(1, 258), b"L\0\0\0\x01\0\0\0\0\0\0\x01\x02");
        assert_eq!(chunk(1, 2, 3), b"X\0\0\0\x01\0\0\0\0\0\0\0\x02\0\x03");
        assert_eq!((APPLIED, CHECKSUM), (&b"\0"[..], &b"\0\x01"[..]));
        assert_eq!(row(b"k"), b"\x01k");
        assert_eq!(row_chunk(b"k", 5), b"\x02k\0\0\0\x05");
        assert_eq!(index_of_record(&record(1, 258)), Some(258));
        assert_eq!(position_of_record(&record(1, 258)), Some((1, 258)));
        assert_eq!(index_of_record(&chunk(1, 258, 0)), None);
        assert_eq!(index_of_record(b"L"), None);
    }
}
