//! Splits the shared database. If its copy does not fit on the disk, freezes its tables, so that a purge can make room.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::SharedEngine;
use crate::store::closed;
use crate::store::reserve::Disk;
use crate::store::sled::compaction::CopyOptions;
use crate::store::sled::space::rows_of;
use crate::store::sled::usage::{EMPTY_BYTES, copy_bytes};
use crate::store::space::{DiskSpace as _, RowTotals};

/// A purge counts as ended if the rows have not become smaller for this time.
const PURGE_PAUSE: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct SplitState {
    /// False while an older version may still have to open the directory.
    pub(super) is_allowed: AtomicBool,
    /// True while the tables are being frozen. A write would restart this work.
    pub(super) is_freezing: AtomicBool,
    /// The lowest estimate for the bytes of a split, and since when it holds.
    smallest: Mutex<Option<(u64, Instant)>>,
}

impl SplitState {
    /// Whether a split should wait for the end of a purge. Deletions enlarge the copy beyond its estimate, and a split
    /// that fails keeps its finished shards. Then too little space could remain for the rest of the purge.
    fn should_wait(&self, needed: u64, available: u64, now: Instant) -> bool {
        let mut smallest = self.smallest.lock();
        let (bytes, since) = smallest.get_or_insert((needed, now));
        if needed < *bytes {
            (*bytes, *since) = (needed, now);
        }
        needed > available / 2 && now - *since < PURGE_PAUSE
    }
}

/// Like [`copy_bytes`], but lower for an almost empty shard, whose file is sparse. A full disk may have no more space.
fn split_bytes(rows: RowTotals) -> u64 {
    if rows.bytes < EMPTY_BYTES / 64 { EMPTY_BYTES / 8 } else { copy_bytes(rows) }
}

impl SharedEngine {
    /// Returns the bytes that the split needs, and the bytes that it may use.
    pub(super) fn split_space(&self, disk: Disk) -> (u64, u64) {
        let (shards, groups) = (self.shared_shards(), self.engine.space.rows.lock().0.clone());
        let needed = shards.into_iter().map(|shard| split_bytes(rows_of(shard, &groups))).sum();
        // Only the split can free this disk, so it may use the margin.
        (needed, (disk.free + self.engine.reserve.bytes()).saturating_sub(disk.last_bytes()))
    }

    /// Returns true if it has split the database.
    pub(super) fn split_or_freeze(&self, disk: Disk, is_short: bool) -> io::Result<bool> {
        let mut shards = 0..self.engine.shards.len();
        if shards.any(|it| self.engine.space.is_waiting(it)) || self.obstacle().is_some() {
            *self.split.smallest.lock() = None;
            // An older version would not find the changes of a frozen table.
            if is_short && self.split.is_allowed.load(Ordering::Acquire) {
                self.freeze()?;
            }
            return Ok(false);
        }
        let (needed, available) = self.split_space(disk);
        let may_purge = self.allows_deletions(disk);
        if may_purge && self.split.should_wait(needed, available, Instant::now()) {
            return Ok(false);
        }
        self.split(!is_short)
    }

    /// Gives each shard its own database. Returns false if that is not possible now.
    pub(super) fn split(&self, is_slow: bool) -> io::Result<bool> {
        let mut directories = self.engine.directories.lock();
        let Some(before_bytes) = self.shared_bytes() else { return Ok(false) };
        if self.obstacle().is_some() {
            return Ok(false);
        }
        let started = Instant::now();
        for shard in self.shared_shards() {
            let options = CopyOptions { max_bytes: u64::MAX, is_slow, dropped: None };
            if let Err(reason) = self.engine.compact_shard(&mut directories, shard, options)? {
                tracing::warn!(%reason, "stopped the split of the database; the node will try again");
                self.engine.space.backoffs.lock()[shard].note_failure(&reason);
                return Ok(false);
            }
        }
        tracing::info!(
            before_bytes,
            after_bytes = self.sizes().database_bytes,
            took = ?started.elapsed(),
            "split the database into shards"
        );
        Ok(true)
    }

    /// Freezes the tables, so that deletions need almost no space.
    pub(super) fn freeze(&self) -> io::Result<()> {
        // Keeps the database open.
        let _directories = self.engine.directories.lock();
        let started = Instant::now();
        let frozen = self.freeze_tables();
        if self.split.is_freezing.swap(false, Ordering::AcqRel) && frozen.is_ok() {
            tracing::info!(took = ?started.elapsed(), "prepared the database for a purge on a full disk");
        }
        frozen
    }

    fn freeze_tables(&self) -> io::Result<()> {
        for number in self.shared_shards() {
            let shard = &self.engine.shards[number];
            for space in &shard.spaces {
                let table = self.tables[space].upgrade().ok_or_else(closed)?;
                while !table.is_frozen() && !self.engine.is_stopping.load(Ordering::Acquire) {
                    if !self.split.is_freezing.swap(true, Ordering::AcqRel) {
                        tracing::info!("preparing the database for a purge; writes wait meanwhile");
                    }
                    table.try_freeze(|| shard.database.write())?;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_split_that_barely_fits_waits_until_the_rows_stop_shrinking() {
        let (split, start) = (SplitState::default(), Instant::now());
        let waits =
            |(second, needed)| split.should_wait(needed, 100, start + Duration::from_secs(second));
        assert_eq!([(0, 100), (2, 90), (4, 80), (6, 80)].map(waits), [true; 4]);
        assert_eq!([(7, 80), (8, 90), (9, 85)].map(waits), [false; 3], "the purge has ended");
        assert_eq!([(10, 70), (11, 50)].map(waits), [true, false], "the space is ample");
    }
}
