//! The disk space of a shared database. Deletions enlarge it, and no compaction returns the space, so they end at a floor.

use std::fs::File;
use std::io;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::SharedEngine;
use crate::store::reserve::Disk;
use crate::store::sled::space::lack_of_space;
use crate::store::space::{
    DiskSpace, RowTotals, SnapshotRows, SnapshotSpace, StoreSizes, Urgency, WriteSlot,
};

/// A start writes the page table of a database, which needs up to this fraction of its file.
const PAGE_TABLE_FRACTION: u64 = 16;
/// Deletions leave this fraction of the database free. Measured page tables have less than half of it.
const DELETION_FRACTION: u64 = 128;
/// After the database has grown on an almost full disk, writes wait this long for sled's own thread.
const CLEANER_TIME: Duration = Duration::from_millis(500);

impl SharedEngine {
    /// Free bytes below which a leader refuses deletions. `None` after the split.
    ///
    /// A follower cannot refuse a command, so all writes wait below half of this number.
    fn deletion_floor(&self, disk: Disk) -> Option<u64> {
        Some((self.shared_bytes()? / DELETION_FRACTION).max(disk.margin() / 4))
    }

    pub(super) fn allows_deletions(&self, disk: Disk) -> bool {
        self.deletion_floor(disk).is_none_or(|floor| disk.free >= floor)
    }

    fn must_wait(&self, disk: Disk) -> bool {
        if self.engine.is_stopping.load(Ordering::Acquire) {
            return false;
        }
        self.deletion_floor(disk).is_some_and(|floor| disk.free < floor / 2)
            || self.engine.must_wait(disk)
            || (self.engine.is_full(disk) && self.must_wait_for_cleaner(disk))
    }

    fn must_wait_for_cleaner(&self, disk: Disk) -> bool {
        let mut last = self.last_write.lock();
        if last.is_some_and(|(time, free)| disk.free < free && time.elapsed() < CLEANER_TIME) {
            return true;
        }
        *last = Some((Instant::now(), disk.free));
        false
    }
}

impl DiskSpace for SharedEngine {
    fn has_shared_database(&self) -> bool {
        !self.shared_shards().is_empty()
    }

    fn allow_split(&self) {
        self.split.is_allowed.store(true, Ordering::Release);
    }

    fn sizes(&self) -> StoreSizes {
        let mut sizes = self.engine.sizes();
        sizes.database_bytes += self.shared_bytes().unwrap_or(0);
        sizes
    }

    /// The writes of the rows wait at their own floor.
    fn admits_entries(&self, _bytes: usize) -> bool {
        true
    }

    fn try_begin_write(&self) -> Option<WriteSlot> {
        if self.split.is_freezing.load(Ordering::Acquire) {
            return None;
        }
        // A write gets nothing from the reserve, which is for the page table.
        self.engine.admit_write(|disk| self.must_wait(disk), |_| ())
    }

    fn may_delete_chunks(&self) -> bool {
        let disk = self.engine.reserve.disk().ok();
        disk.is_none_or(|disk| self.allows_deletions(disk))
    }

    fn resize_reserve(&self, kept_free: &dyn Fn(u64) -> u64, is_short: bool) -> io::Result<()> {
        let disk = self.engine.reserve.disk()?;
        let page_table = self.shared_bytes().unwrap_or(0) / PAGE_TABLE_FRACTION;
        let needed_free = self.deletion_floor(disk).unwrap_or(0) + disk.margin() / 2;
        let needed_free = if is_short { needed_free } else { 0 };
        self.engine.resize_reserve_on(disk, kept_free, needed_free, page_table)
    }

    fn compact(&self, urgency: Urgency) -> io::Result<bool> {
        // An interrupted split has left shards with their own database.
        if self.engine.compact(urgency)? {
            return Ok(true);
        }
        let Ok(disk) = self.engine.reserve.disk() else { return Ok(false) };
        let is_short = matches!(urgency, Urgency::Short | Urgency::Full);
        self.split_or_freeze(disk, is_short || self.engine.is_full(disk))
    }

    fn compact_all(&self) -> io::Result<io::Result<()>> {
        let compacted = self.engine.compact_all()?;
        self.split(true)?;
        Ok(match self.has_shared_database() {
            true => Err(io::Error::other("it has not converted its database yet: see its log")),
            false => compacted,
        })
    }

    fn obstacle(&self) -> Option<String> {
        if !self.has_shared_database() {
            return self.engine.obstacle();
        }
        if !self.split.is_allowed.load(Ordering::Acquire) {
            return Some("not all nodes are upgraded and reachable: finish the upgrade".to_owned());
        }
        let (needed, available) = self.split_space(self.engine.reserve.disk().ok()?);
        lack_of_space(needed, available)
    }

    fn deletion_obstacle(&self) -> Option<String> {
        // A running copy returns its space soon, and writes wait for it.
        if self.engine.directories.is_locked() {
            return None;
        }
        let disk = self.engine.reserve.disk().ok()?;
        (disk.free < self.deletion_floor(disk)?).then(|| {
            format!(
                "only {} MiB of its disk are free, and a deletion enlarges a database that an older version has \
                 created; make the disk larger, or restore a backup into an empty data directory",
                disk.free >> 20
            )
        })
    }

    fn set_rows(&self, group: u32, rows: RowTotals) {
        self.engine.set_rows(group, rows);
    }

    fn add_staying_rows(&self, group: u32, rows: RowTotals) {
        self.engine.add_staying_rows(group, rows);
    }

    fn disk_bytes(&self) -> Option<u64> {
        self.engine.disk_bytes()
    }

    fn spare_bytes(&self) -> u64 {
        self.engine.spare_bytes()
    }

    fn reserve_shortfall(&self) -> u64 {
        self.engine.reserve_shortfall()
    }

    fn scratch_file(&self) -> io::Result<File> {
        self.engine.scratch_file()
    }

    fn compact_if_full(&self) -> io::Result<bool> {
        self.engine.compact_if_full()
    }

    fn stop(&self) {
        self.engine.stop();
    }
}

impl SnapshotSpace for SharedEngine {
    fn snapshot_budget(&self) -> u64 {
        self.engine.snapshot_budget()
    }

    fn replacement_bytes(&self, group: u32, rows: SnapshotRows) -> u64 {
        self.engine.replacement_bytes(group, rows)
    }

    fn lend(&self, bytes: u64) {
        self.engine.lend(bytes);
    }

    fn set_snapshot(&self, file_bytes: u64, rows: RowTotals) {
        self.engine.set_snapshot(file_bytes, rows);
    }

    fn make_room(&self, group: u32) -> io::Result<()> {
        self.engine.make_room(group)
    }
}
