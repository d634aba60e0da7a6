//! The disk space for a received snapshot.
//!
//! The reserve holds a copy of the largest shard, so it also holds the compressed file of any snapshot. The new rows take the
//! place of the old ones. Their size is an upper estimate, so a node can refuse a snapshot of a full leader with an equal disk.

use std::io;
use std::ops::ControlFlow;

use super::SledEngine;
use super::compaction::CopyOptions;
use super::directories::shard_of;
use super::space::rows_of;
use super::usage::{SizeHistory, Usage, copy_bytes};
use crate::store::space::{RowTotals, SnapshotRows, SnapshotSpace};
use crate::store::{KeySpace, KeyValueEngine as _, keys};

impl SledEngine {
    fn has_no_rows(&self, group: u32) -> bool {
        let mut is_empty = true;
        // The totals of a group are unknown while its start repeats an installation.
        let _ = self.scan(KeySpace::State(group), &[], keys::STATE_END, &mut |_, _| {
            is_empty = false;
            Ok(ControlFlow::Break(()))
        });
        is_empty
    }

    /// The hot rows in the shard of a group, if this group had `rows`.
    fn shard_rows_with(&self, group: u32, rows: RowTotals) -> RowTotals {
        let mut groups = self.hot_rows();
        groups[group as usize] = rows;
        rows_of(shard_of(group), &groups)
    }

    /// The largest growth of the database while `rows` replace the hot rows of a group.
    fn database_growth(&self, group: u32, rows: RowTotals) -> u64 {
        let Some(shard) = self.usage(shard_of(group)) else {
            return copy_bytes(rows);
        };
        let growth = copy_bytes(self.shard_rows_with(group, rows)).saturating_sub(shard.file_bytes);
        if self.has_no_rows(group) {
            return growth.min(copy_bytes(rows));
        }
        // The rows of the other groups in the shard are copied first.
        let others = Usage { rows: self.shard_rows_with(group, RowTotals::default()), ..shard };
        growth.max(others.needed_bytes())
    }
}

impl SnapshotSpace for SledEngine {
    fn snapshot_budget(&self) -> u64 {
        // If the disk cannot be measured, the write finds out whether it works.
        let Ok(disk) = self.reserve.disk() else { return u64::MAX };
        (disk.free + self.reserve.bytes()).saturating_sub(disk.margin())
    }

    fn replacement_bytes(&self, group: u32, rows: SnapshotRows) -> u64 {
        // The old files are deleted first. The quarter is for the indexes of rows that do not compress, and for the merges.
        let cold_bytes = rows.cold_bytes + rows.cold_bytes / 4;
        self.database_growth(group, rows.hot)
            + cold_bytes.saturating_sub(self.cold_file_bytes(group))
    }

    fn lend(&self, bytes: u64) {
        // The budget has admitted the write. If the disk is full nevertheless, the write reports that.
        let _ = self.reserve.lend(bytes);
    }

    fn set_snapshot(&self, file_bytes: u64, rows: RowTotals) {
        *self.space.snapshot.lock() = (file_bytes, rows);
    }

    fn make_room(&self, group: u32) -> io::Result<()> {
        let (shard, (_, rows)) = (shard_of(group), *self.space.snapshot.lock());
        let Some(usage) = self.usage(shard) else { return Ok(()) };
        let is_ample = copy_bytes(rows) + usage.file_bytes <= self.snapshot_budget() / 2;
        if is_ample || self.has_no_rows(group) {
            return Ok(());
        }
        let (moves_rows, dropped) = (usage.move_bytes.is_some(), Some(KeySpace::State(group)));
        let options = CopyOptions { max_bytes: u64::MAX, is_slow: false, moves_rows, dropped };
        match self.compact_shard(&mut self.directories.lock(), shard, options)? {
            Ok(()) => {
                let (groups, histories) = &mut *self.space.rows.lock();
                groups[group as usize] = RowTotals::default();
                histories[shard] = SizeHistory::default();
            }
            Err(reason) => tracing::info!(shard, %reason, "stopped the compaction of the database"),
        }
        Ok(())
    }
}
