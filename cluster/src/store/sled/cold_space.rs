//! Runs the merges of the cold files, and accounts for their disk space.

use std::io;
use std::time::{Duration, Instant};

use super::SledEngine;
use super::compaction::pause_after;
use super::directories::shard_of;
use crate::store::KeySpace;
use crate::store::cold::ColdGroup;
use crate::store::space::{DiskSpace as _, RowTotals, Urgency};

/// Each run slows down the reads. Above this number, moves wait for merges.
const MAX_RUNS: usize = 16;
/// A database needs memory for what it has received since its last move. While memory is tight, rows move this many times as often.
const TIGHT_MEMORY_DIVISOR: u64 = 8;
/// A shard gets its first cold files when its rows have this fraction of the size of a move. So a small database has no further files.
const SMALL_SHARD_DIVISOR: u64 = 8;

/// What [`SledEngine::merge_cold_files`] has done.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Merged {
    Nothing,
    Step,
    /// One step, but the group still has too many runs.
    TooLittle,
}

impl SledEngine {
    /// Does one step for the group with the most dead bytes, unless another one has many runs.
    pub(super) fn merge_cold_files(&self, urgency: Urgency) -> Merged {
        let due = self.cold.groups().iter().filter(|group| group.needs_merge(urgency));
        let priority = |group: &&ColdGroup| {
            let rows = group.rows();
            (rows.run_count().max(MAX_RUNS / 2), rows.dead_bytes())
        };
        let Some(group) = due.max_by_key(priority) else { return Merged::Nothing };
        let started = Instant::now();
        if !self.merge_step(group, urgency) {
            return Merged::Nothing;
        }
        if group.rows().run_count() > MAX_RUNS {
            return Merged::TooLittle;
        }
        if self.should_pause(urgency) {
            pause_after(started);
        }
        Merged::Step
    }

    fn merge_step(&self, group: &ColdGroup, urgency: Urgency) -> bool {
        self.with_reserve(|| group.merge_step(urgency, &|bytes| self.make_room_for_copy(bytes)))
    }

    /// Merges for up to this time while a group has far too many dead entries. Under a lasting overload, the next move is always
    /// due, and one step between two moves drops less than they add.
    pub(super) fn let_merges_catch_up(&self, urgency: Urgency, time: Duration) {
        let end = Instant::now() + time;
        while Instant::now() < end
            && self.cold.groups().iter().any(ColdGroup::are_merges_late)
            && self.merge_cold_files(urgency) != Merged::Nothing
        {}
    }

    /// Whether moves and merges should leave half of the time to calls.
    pub(super) fn should_pause(&self, urgency: Urgency) -> bool {
        matches!(urgency, Urgency::Busy | Urgency::Idle) && !self.are_moves_late()
    }

    /// Whether rows arrive faster than moves with pauses take them away. The database would then grow, and with it the time of
    /// the next start. The first move of a group does not count, because it can have gigabytes.
    fn are_moves_late(&self) -> bool {
        let mut groups = self.cold.groups().iter().filter(|it| it.rows().run_count() > 0);
        groups.any(|group| {
            let usage = self.usage(shard_of(group.number()));
            usage.is_some_and(|it| it.is_move_late())
        })
    }

    /// Drops all dead entries of the cold files. This can take an hour, so moves run in between. The inner result is an error if
    /// a group has kept some.
    pub(super) fn merge_all_cold_files(&self) -> io::Result<io::Result<()>> {
        let mut result = Ok(());
        for group in self.cold.groups() {
            group.request_merge_of_all();
            while group.is_merging_all() && group.needs_merge(Urgency::Busy) {
                // `compact` also returns false if the merge of another group has failed.
                if !self.compact(Urgency::Busy)? && !self.merge_step(group, Urgency::Busy) {
                    break;
                }
            }
            result = result.and_then(|()| group.merge_result());
        }
        Ok(result)
    }

    /// Compacts the shard of a group at once.
    #[cfg(test)]
    pub(crate) fn move_rows(&self, group: u32) -> io::Result<()> {
        let options = super::compaction::CopyOptions {
            max_bytes: u64::MAX,
            is_slow: false,
            moves_rows: true,
            dropped: None,
        };
        self.compact_shard(&mut self.directories.lock(), KeySpace::State(group).shard(), options)?
    }

    #[cfg(test)]
    pub(crate) fn move_deletions_of(&self, group: u32) -> io::Result<u64> {
        self.move_deletions(&self.directories.lock(), KeySpace::State(group).shard(), false)
    }

    pub(super) fn can_merge_free_space(&self) -> bool {
        self.cold.groups().iter().any(ColdGroup::can_free_space)
    }

    /// Returns [`Usage::move_bytes`](super::usage::Usage::move_bytes) for a shard with these rows.
    pub(super) fn move_bytes_of(&self, shard: usize, rows: RowTotals) -> Option<u64> {
        let divisor = if self.space.is_memory_tight() { TIGHT_MEMORY_DIVISOR } else { 1 };
        let move_bytes = self.cold.options().move_bytes / divisor;
        let is_small = rows.bytes < move_bytes / SMALL_SHARD_DIVISOR;
        let moves = |group: &ColdGroup| group.has_rows() || (group.is_in_use() && !is_small);
        let mut groups = self.shards[shard].spaces.iter().filter_map(|it| self.cold.group(*it));
        groups.any(moves).then_some(move_bytes)
    }

    pub(super) fn has_cold_damage(&self, shard: usize) -> bool {
        let mut groups = self.shards[shard].spaces.iter().filter_map(|it| self.cold.group(*it));
        groups.any(|group| group.damage().is_some())
    }

    /// A lower estimate for the rows of each group that are in the database. Some of the cold rows may be deleted already.
    pub(super) fn hot_rows(&self) -> Vec<RowTotals> {
        let mut groups = self.space.rows.lock().0.clone();
        for cold in self.cold.groups() {
            let (rows, live) = (&mut groups[cold.number() as usize], cold.rows().live());
            rows.keys = rows.keys.saturating_sub(live.checksum.keys);
            rows.bytes = rows.bytes.saturating_sub(live.bytes);
        }
        groups
    }

    pub(super) fn cold_file_bytes(&self, group: u32) -> u64 {
        self.cold.group(KeySpace::State(group)).map_or(0, |cold| cold.rows().file_bytes())
    }
}
