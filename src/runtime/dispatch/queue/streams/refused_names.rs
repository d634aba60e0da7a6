//! The names that a worker has refused because it does not know them (R4.31).
//!
//! A deploy adds the activity `insure`, and a thousand old workers still run. Each of them refuses one `insure`, and then leaves
//! this name to the others. Once all workers have refused a name, all get it again, so that its items fail instead of waiting.
//!
//! But the only new worker may just be reconnecting, and the old ones would fail the whole backlog meanwhile. So a worker that may
//! know a name has [`RESTART_TIME`] to return.

use std::collections::VecDeque;
use std::hash::BuildHasher as _;

use durahub_base::collections::HashSet;
use foldhash::quality::FixedState;

use super::{RESTART_TIME, StreamId, StreamState, StreamTable};
use crate::dispatch::queue::waiting::ReadyKey;
use crate::dispatch::queue::{Uptime, WorkKind};

/// A program can build its names from ids. A stream with more names forgets them, and learns them again.
const NAMES_MAX: usize = 1024;

/// What the answers of a stream have shown. A name is the hash of its kind, its text and its version.
#[derive(Default)]
pub(super) struct LearnedNames {
    refused: HashSet<u64>,
    /// Equal for streams that have refused the same names.
    digest: u64,
    /// The names for which the worker has returned a result of its own code.
    known: HashSet<u64>,
    /// Whether `known` can lack names, because other leaders get results of this worker too.
    is_partial: bool,
}

/// The workers without a stream that may soon open one.
#[derive(Default)]
pub(crate) struct AbsentWorkers {
    /// The names of each ended stream, by the time at which they stop counting.
    ended: VecDeque<(Uptime, LearnedNames)>,
}

impl AbsentWorkers {
    pub(super) fn stream_ended(&mut self, names: LearnedNames, now: Uptime) {
        if names.is_partial || !names.known.is_empty() {
            self.ended.push_back((now + RESTART_TIME, names));
        }
    }

    fn may_know(&self, kind: WorkKind, item: &ReadyKey) -> bool {
        let hash = hash_of(kind, item);
        self.ended.iter().any(|(_, names)| match names.is_partial {
            true => !names.refused.contains(&hash),
            false => names.known.contains(&hash),
        })
    }

    pub(crate) fn expire(&mut self, now: Uptime) {
        while self.ended.pop_front_if(|(until, _)| *until <= now).is_some() {}
    }

    pub(super) fn next_deadline(&self) -> Option<Uptime> {
        self.ended.front().map(|(until, _)| *until)
    }
}

fn hash_of(kind: WorkKind, item: &ReadyKey) -> u64 {
    FixedState::default().hash_one((kind, &item.class.name, item.spelling, &item.class.version))
}

impl LearnedNames {
    pub(super) fn new(has_other_leaders: bool) -> LearnedNames {
        LearnedNames { is_partial: has_other_leaders, ..Default::default() }
    }

    fn add_refused(&mut self, kind: WorkKind, item: &ReadyKey) {
        if self.refused.len() >= NAMES_MAX {
            (self.refused, self.digest) = Default::default();
        }
        let hash = hash_of(kind, item);
        if self.refused.insert(hash) {
            self.digest ^= hash;
        }
    }

    pub(super) fn has_refused(&self, kind: WorkKind, item: &ReadyKey) -> bool {
        !self.refused.is_empty() && self.refused.contains(&hash_of(kind, item))
    }
}

impl StreamState {
    pub(crate) fn refusals_digest(&self) -> u64 {
        self.names.digest
    }
}

impl StreamTable {
    /// Records that a stream has refused an item. Returns whether no other worker is left that may know its name.
    pub(crate) fn record_refusal(&mut self, id: StreamId, kind: WorkKind, item: &ReadyKey) -> bool {
        // The successor of a worker that has stopped may know the name.
        let is_open = self.change(id, |stream| stream.names.add_refused(kind, item)).is_some();
        is_open && !self.may_know(kind, item)
    }

    /// Records that the result of an item is stored. That result can be the last refusal.
    pub(crate) fn record_result(&mut self, id: StreamId, kind: WorkKind, item: &ReadyKey) {
        let Some(StreamState { names, .. }) = self.open.get_mut(&id) else { return };
        if names.known.len() >= NAMES_MAX {
            names.known.clear();
        }
        if !names.has_refused(kind, item) {
            names.known.insert(hash_of(kind, item));
        }
    }

    /// Whether any worker may know the name of an item. The newest workers are the likeliest.
    pub(super) fn may_know(&self, kind: WorkKind, item: &ReadyKey) -> bool {
        let is_connected = self.open.values().rev().any(|stream| {
            let lacks_name =
                stream.names.has_refused(kind, item) || stream.filter.lacks(kind, &item.class);
            let takes_kind = kind != WorkKind::Entity || !stream.format.takes_no_entities;
            !lacks_name && takes_kind && stream.fits(kind, item)
        });
        is_connected
            || self.stated_names.awaits_returning_workers()
            || self.absent.may_know(kind, item)
    }
}
