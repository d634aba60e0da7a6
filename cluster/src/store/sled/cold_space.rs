//! Runs the merges of the cold files, and accounts for their disk space.

use std::cmp::Reverse;
use std::io;
use std::time::{Duration, Instant};

use super::SledEngine;
use super::folders::shard_of;
use crate::store::KeySpace;
use crate::store::cold::ColdGroup;
use crate::store::space::{DiskSpace as _, RowTotals, Urgency};

/// Each run slows down the reads. Above this number, moves wait for merges.
const MAX_RUNS: usize = 16;

/// What [`SledEngine::merge_cold_files`] has done.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Merged {
    Nothing,
    Step,
    /// One step, but the group still has too many runs.
    TooLittle,
}

impl SledEngine {
    /// Does one step for the group with the most runs.
    pub(super) fn merge_cold_files(&self, urgency: Urgency) -> Merged {
        let due = self.cold.groups().iter().filter(|group| group.needs_merge(urgency));
        let Some(group) = due.min_by_key(|group| Reverse(group.rows().run_count())) else {
            return Merged::Nothing;
        };
        let (started, reserved) = (Instant::now(), self.reserve.bytes());
        let has_merged = group.merge_step(urgency, &|bytes| self.make_room_for_copy(bytes));
        self.reserve.count_as_borrowed(reserved, self.reserve.bytes());
        if !has_merged {
            return Merged::Nothing;
        }
        if group.rows().run_count() > MAX_RUNS {
            return Merged::TooLittle;
        }
        if matches!(urgency, Urgency::Busy | Urgency::Idle) && !self.are_moves_late() {
            std::thread::sleep(started.elapsed().min(Duration::from_secs(1)));
        }
        Merged::Step
    }

    /// Whether rows arrive faster than moves with pauses take them away. The database would then grow, and with it the time of
    /// the next start. The first move of a group does not count, because it can have gigabytes.
    pub(super) fn are_moves_late(&self) -> bool {
        let mut groups = self.cold.groups().iter().filter(|it| it.rows().run_count() > 0);
        groups.any(|group| {
            let usage = self.usage(shard_of(group.number()));
            usage.is_some_and(|it| it.is_move_late())
        })
    }

    /// Drops all dead entries of the cold files. This can take an hour, so moves run in between.
    pub(super) fn merge_all_cold_files(&self) -> io::Result<()> {
        for group in self.cold.groups() {
            group.request_merge_of_all();
            while group.is_merging_all() && group.needs_merge(Urgency::Busy) {
                if !self.compact(Urgency::Busy)? {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Compacts the shard of a group at once.
    #[cfg(test)]
    pub(crate) fn move_rows(&self, group: u32) -> io::Result<()> {
        let options =
            super::compaction::CopyOptions { max_bytes: u64::MAX, is_slow: false, dropped: None };
        self.compact_shard(&mut self.folders.lock(), KeySpace::State(group).shard(), options)?
    }

    pub(super) fn can_merge_free_space(&self) -> bool {
        self.cold.groups().iter().any(ColdGroup::can_free_space)
    }

    /// Returns [`Usage::move_bytes`](super::usage::Usage::move_bytes).
    pub(super) fn move_bytes_of(&self, shard: usize) -> Option<u64> {
        let mut groups = self.shards[shard].spaces.iter().filter_map(|it| self.cold.group(*it));
        groups.any(ColdGroup::is_in_use).then_some(self.cold.options().move_bytes)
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
