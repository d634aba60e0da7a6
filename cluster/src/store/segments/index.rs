//! The position of each current value in the segments. The index is only in memory; a start builds it again.

use std::collections::BTreeMap;
use std::ops::Bound;

/// Position of a value.
#[derive(Clone, Copy)]
pub(super) struct Location {
    pub(super) segment: u64,
    pub(super) offset: usize,
    pub(super) length: u16,
    /// CRC-32 of the value. A read compares it, because the disk may change a segment after the start.
    pub(super) crc: u32,
}

impl Location {
    pub(super) fn of(value: &[u8], segment: u64, offset: usize) -> Self {
        Self { segment, offset, length: value.len() as u16, crc: crc32fast::hash(value) }
    }
}

#[derive(Default)]
pub(super) struct Index {
    locations: BTreeMap<Box<[u8]>, Location>,
    /// Size of the current keys and values in each segment.
    live_bytes: BTreeMap<u64, usize>,
}

impl Index {
    pub(super) fn get(&self, key: &[u8]) -> Option<Location> {
        self.locations.get(key).copied()
    }

    /// Returns the first keys with `from <= key < to`.
    pub(super) fn keys(&self, from: &[u8], to: &[u8], limit: usize) -> Vec<Vec<u8>> {
        let keys = self.locations.range::<[u8], _>((Bound::Included(from), Bound::Unbounded));
        keys.map(|(key, _)| key.to_vec()).take_while(|key| **key < *to).take(limit).collect()
    }

    /// Sets the location of a key. `None` deletes the key.
    pub(super) fn set(&mut self, key: Vec<u8>, location: Option<Location>) {
        let key_bytes = key.len();
        let old = match location {
            Some(new) => {
                *self.live_bytes.entry(new.segment).or_default() +=
                    key_bytes + usize::from(new.length);
                self.locations.insert(key.into(), new)
            }
            None => self.locations.remove(&key[..]),
        };
        if let Some(old) = old {
            let bytes = self.live_bytes.entry(old.segment).or_default();
            *bytes -= key_bytes + usize::from(old.length);
            if *bytes == 0 {
                self.live_bytes.remove(&old.segment);
            }
        }
    }

    pub(super) fn live_bytes_in(&self, segment: u64) -> usize {
        self.live_bytes.get(&segment).copied().unwrap_or(0)
    }

    pub(super) fn live_bytes_before(&self, segment: u64) -> usize {
        self.live_bytes.range(..segment).map(|(_, bytes)| bytes).sum()
    }

    pub(super) fn values_in(&self, segment: u64) -> Vec<(Vec<u8>, Location)> {
        if self.live_bytes_in(segment) == 0 {
            return Vec::new();
        }
        let found = self.locations.iter().filter(|(_, location)| location.segment == segment);
        found.map(|(key, location)| (key.to_vec(), *location)).collect()
    }
}
