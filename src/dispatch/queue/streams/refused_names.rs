//! The names that a worker has refused because it does not know them (R4.31).
//!
//! A deploy adds the activity `insure`, and a thousand old workers still run. Each of them refuses one `insure`, and then leaves
//! this name to the others. Once all workers have refused a name, all get it again, so that its items fail instead of waiting.

use std::hash::BuildHasher as _;

use foldhash::quality::FixedState;

use super::{StreamId, StreamState, StreamTable};
use crate::collections::HashSet;
use crate::dispatch::queue::WorkKind;
use crate::dispatch::queue::waiting::ReadyKey;
use crate::engine::WorkClass;

/// A program can build its names from ids. A stream with more refused names forgets them, and refuses them once more.
const NAMES_MAX: usize = 1024;

/// Hashes of the kind, the name and the version.
#[derive(Default)]
pub(super) struct RefusedNames {
    hashes: HashSet<u64>,
    /// Equal for streams that have refused the same names.
    digest: u64,
}

fn hash_of(kind: WorkKind, class: &WorkClass) -> u64 {
    FixedState::default().hash_one((kind, &class.name, &class.version))
}

impl RefusedNames {
    fn add(&mut self, kind: WorkKind, class: &WorkClass) {
        if self.hashes.len() >= NAMES_MAX {
            *self = RefusedNames::default();
        }
        let hash = hash_of(kind, class);
        if self.hashes.insert(hash) {
            self.digest ^= hash;
        }
    }

    pub(super) fn contains(&self, kind: WorkKind, class: &WorkClass) -> bool {
        !self.hashes.is_empty() && self.hashes.contains(&hash_of(kind, class))
    }
}

impl StreamState {
    pub(crate) fn refusals_digest(&self) -> u64 {
        self.refused.digest
    }
}

impl StreamTable {
    /// Records that a stream has refused an item. Returns whether no other worker is left that may know its name.
    pub(crate) fn record_refusal(&mut self, id: StreamId, kind: WorkKind, item: &ReadyKey) -> bool {
        // The successor of a worker that has stopped may know the name.
        let is_open = self.change(id, |stream| stream.refused.add(kind, &item.class)).is_some();
        is_open && !self.may_know(kind, item)
    }

    /// Whether any worker may know the name of an item. The newest workers are the likeliest.
    pub(super) fn may_know(&self, kind: WorkKind, item: &ReadyKey) -> bool {
        self.open.values().rev().any(|stream| {
            !stream.refused.contains(kind, &item.class)
                && !stream.filter.lacks(kind, &item.class)
                && !(kind == WorkKind::Entity && stream.format.takes_no_entities)
                && stream.fits(kind, item)
        })
    }
}
