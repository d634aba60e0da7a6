//! The rows of one history, in either of the two layouts.
//!
//! Ids are usually random. If the keys begin with the id, each new history lands between old ones, and the database reads
//! and rewrites those. Generations ascend, so keys that begin with the generation put each new history after all others.
//!
//! The number of a generation says which layout its history has. So a reader needs no record to find a history, and a
//! history keeps its keys when it moves into another partition.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;

use super::keys::KeyRange;
use super::tables::{HISTORY_BY_GENERATION, HISTORY_BY_INSTANCE};
use super::{ChunkEvents, InstanceKey};
use crate::view::{View, after_prefix};

/// This bit is set in the number of a generation whose history is in [`HISTORY_BY_GENERATION`]. No sequence number
/// reaches it, so these generations are higher than all others.
pub(crate) const KEYED_BY_GENERATION: u64 = 1 << 62;

pub(crate) fn is_keyed_by_generation(generation: u64) -> bool {
    generation & KEYED_BY_GENERATION != 0
}

/// The rows of one generation's history. A row is identified by the index of its first event.
pub(crate) struct HistoryRows {
    prefix: Vec<u8>,
}

impl HistoryRows {
    pub(crate) fn of(at: &InstanceKey, generation: u64) -> HistoryRows {
        let prefix = match is_keyed_by_generation(generation) {
            true => HISTORY_BY_GENERATION.key((generation, at)),
            false => HISTORY_BY_INSTANCE.key((at, generation)),
        };
        HistoryRows { prefix }
    }

    pub(crate) fn key(&self, first: u32) -> Vec<u8> {
        [&self.prefix[..], &first.to_be_bytes()].concat()
    }

    pub(crate) fn range(&self) -> KeyRange {
        self.prefix.clone()..after_prefix(&self.prefix)
    }

    pub(crate) fn row(&self, view: &dyn View, first: u32) -> Option<Bytes> {
        view.get(&self.key(first))
    }

    /// Visits the rows that begin with one of the events `firsts`, until `visit` returns `Break`.
    pub(crate) fn visit(
        &self,
        view: &dyn View,
        firsts: Range<u32>,
        mut visit: impl FnMut(u32, &[u8]) -> ControlFlow<()>,
    ) {
        if firsts.is_empty() {
            return;
        }
        view.scan(&self.key(firsts.start), &self.key(firsts.end), &mut |key, row| {
            let first = key.last_chunk().expect("a stored key is valid");
            visit(u32::from_be_bytes(*first), row)
        });
    }

    /// Appends the events of all rows that begin with the event `from` or a later one.
    pub(crate) fn read_events(&self, view: &dyn View, from: u32, events: &mut Vec<Bytes>) {
        self.visit(view, from..u32::MAX, |_, row| {
            events.extend(ChunkEvents::of(Bytes::copy_from_slice(row)));
            ControlFlow::Continue(())
        });
    }
}
