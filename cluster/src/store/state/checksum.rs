//! The checksum of everything that a group has stored. A replica checks it at its start.
//!
//! If a part of the database file is damaged, sled skips this part when it opens the database, and reports no error. The
//! affected rows then have older values, are missing, or exist again after their deletion. Only the checksum shows this.
//!
//! The checksum is the sum of one hash per key. So it does not depend on the order of the writes, and a write needs to
//! know only the old and the new values of its own keys.

use prost::Message;

use crate::hash::mix;

/// Number of stored keys, and the sum of the hashes of these keys with their values.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Checksum {
    #[prost(uint64, tag = "1")]
    pub(crate) keys: u64,
    #[prost(fixed64, tag = "2")]
    pub(crate) hash: u64,
}

impl Checksum {
    pub(crate) fn add(&mut self, key: &[u8], value: &[u8]) {
        self.keys = self.keys.wrapping_add(1);
        self.hash = self.hash.wrapping_add(hash(key, value));
    }

    pub(crate) fn remove(&mut self, key: &[u8], value: &[u8]) {
        self.keys = self.keys.wrapping_sub(1);
        self.hash = self.hash.wrapping_sub(hash(key, value));
    }
}

impl std::ops::AddAssign for Checksum {
    fn add_assign(&mut self, other: Self) {
        self.keys = self.keys.wrapping_add(other.keys);
        self.hash = self.hash.wrapping_add(other.hash);
    }
}

/// The checksum and the size of some keys with their values.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct RowSum {
    #[prost(message, required, tag = "1")]
    pub(crate) checksum: Checksum,
    #[prost(uint64, tag = "2")]
    pub(crate) bytes: u64,
}

impl RowSum {
    pub(crate) fn add(&mut self, key: &[u8], value: &[u8]) {
        self.checksum.add(key, value);
        self.bytes += (key.len() + value.len()) as u64;
    }

    pub(crate) fn remove(&mut self, key: &[u8], value: &[u8]) {
        self.checksum.remove(key, value);
        self.bytes = self.bytes.saturating_sub((key.len() + value.len()) as u64);
    }
}

impl std::iter::Sum for RowSum {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |mut sum, other| {
            sum.checksum += other.checksum;
            sum.bytes += other.bytes;
            sum
        })
    }
}

/// Hash of a key with its value. Nodes store sums of this hash, so it must never change.
fn hash(key: &[u8], value: &[u8]) -> u64 {
    mix(add_bytes(add_bytes(0, key), value))
}

/// Adds bytes to a hash, eight at a time. The length of the bytes is a part of the hash, so the end of a key cannot be
/// confused with the beginning of its value.
fn add_bytes(hash: u64, bytes: &[u8]) -> u64 {
    let add = |hash: u64, word: u64| {
        let product = (hash ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        product ^ product >> 32
    };
    let (words, rest) = bytes.as_chunks();
    let hash = words.iter().fold(hash, |hash, word| add(hash, u64::from_le_bytes(*word)));
    let mut last = [0; 8];
    last[..rest.len()].copy_from_slice(rest);
    add(add(hash, u64::from_le_bytes(last)), bytes.len() as u64 + 1)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn checksum(rows: &[(&[u8], &[u8])]) -> Checksum {
        let mut checksum = Checksum::default();
        rows.iter().for_each(|(key, value)| checksum.add(key, value));
        checksum
    }

    #[test]
    fn checksum_does_not_depend_on_the_order_of_writes() {
        let mut found = checksum(&[(b"b", b"old"), (b"c", b"3"), (b"a", b"1")]);
        found.remove(b"b", b"old");
        found.add(b"b", b"2");
        found.remove(b"c", b"3");
        assert_eq!(found, checksum(&[(b"a", b"1"), (b"b", b"2")]));
    }

    #[test]
    fn every_difference_changes_the_hash() {
        let long = [7; 4096];
        let mut changed = long;
        changed[4095] ^= 1;
        let different: [&[(&[u8], &[u8])]; 11] = [
            &[],
            &[(b"", b"")],
            &[(b"", b"\0")],
            &[(b"\0", b"")],
            &[(b"a", b"bc")],
            &[(b"ab", b"c")],
            &[(b"abcdefgh", b"ijklmnop")],
            &[(b"abcdefghijklmnop", b"")],
            &[(b"a", &long)],
            &[(b"a", &changed)],
            &[(b"a", &long[1..])],
        ];
        let hashes: BTreeSet<u64> = different.iter().map(|rows| checksum(rows).hash).collect();
        assert_eq!(hashes.len(), different.len());
    }

    #[test]
    fn stored_checksum_never_changes() {
        let rows: [(&[u8], &[u8]); 2] = [(b"key", b"value"), (b"another key", b"a longer value")];
        let found = checksum(&rows);
        assert_eq!((found.keys, found.hash), (2, 0xa618_11b8_62cf_1ead));
        assert_eq!(
            Checksum { keys: 2, hash: 3 }.encode_to_vec(),
            [8, 2, 17, 3, 0, 0, 0, 0, 0, 0, 0]
        );
    }
}
