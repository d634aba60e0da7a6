//! Keeps the disk from filling up: measures the shards, sizes the reserve, and lets writes wait.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;

use super::SledEngine;
use super::cold_space::Merged;
use super::directories::{shard_count, shard_of};
use super::usage::{EMPTY_BYTES, SizeHistory, Usage, copy_bytes};
use crate::host::block_in_place;
use crate::store::backoff::Backoff;
use crate::store::cold::ColdGroup;
use crate::store::reserve::Disk;
use crate::store::space::{
    DiskSpace, RowTotals, SnapshotSpace as _, StoreSizes, Urgency, WriteSlot,
};

/// A follower measures its disk after this many bytes of log entries.
const ENTRIES_PER_CHECK: u64 = 256 << 10;
/// sled keeps its page table in memory. It needs about 350 bytes for a page, and a page has eight keys after its split.
const MEMORY_PER_KEY: u64 = 48;

pub(super) struct SpaceState {
    /// The stored rows of each group, and the history of each shard.
    pub(super) rows: Mutex<(Vec<RowTotals>, Vec<SizeHistory>)>,
    /// The size of the file of the received snapshot, and its rows.
    pub(super) snapshot: Mutex<(u64, RowTotals)>,
    /// Bytes of log entries that a follower may accept before it measures the disk again.
    admitted_entries: AtomicU64,
    /// Bytes that the reserve lacks for the largest copy, for example after a start on a full disk.
    unreserved: AtomicU64,
    /// Free bytes that background work must leave.
    spare_floor: AtomicU64,
    /// Each running write holds a reference.
    writes: Mutex<Arc<()>>,
    /// The failed copies of each shard.
    pub(super) backoffs: Mutex<Vec<Backoff>>,
    is_memory_tight: AtomicBool,
}

impl SpaceState {
    pub(super) fn new(groups: u32) -> Self {
        let totals = vec![RowTotals::default(); groups as usize];
        Self {
            rows: Mutex::new((totals, vec![SizeHistory::default(); shard_count(groups)])),
            snapshot: Mutex::default(),
            admitted_entries: AtomicU64::new(0),
            unreserved: AtomicU64::new(0),
            spare_floor: AtomicU64::new(u64::MAX),
            writes: Mutex::default(),
            backoffs: Mutex::new(vec![Backoff::default(); shard_count(groups)]),
            is_memory_tight: AtomicBool::new(false),
        }
    }

    pub(super) fn is_memory_tight(&self) -> bool {
        self.is_memory_tight.load(Ordering::Relaxed)
    }

    pub(super) fn is_waiting(&self, shard: usize) -> bool {
        self.backoffs.lock()[shard].is_waiting()
    }
}

/// Sums the rows of the groups in one shard.
pub(super) fn rows_of(shard: usize, groups: &[RowTotals]) -> RowTotals {
    (0..).zip(groups).filter(|(group, _)| shard_of(*group) == shard).map(|(_, rows)| *rows).sum()
}

impl SledEngine {
    pub(super) fn usages(&self) -> Vec<(usize, Usage)> {
        (0..self.shards.len()).filter_map(|it| Some((it, self.usage(it)?))).collect()
    }

    /// `None` after the engine was closed.
    pub(super) fn usage(&self, shard: usize) -> Option<Usage> {
        let file_bytes = self.shards[shard].with_database(|it| Ok(it.size())).ok()?;
        let (rows, history) = {
            let (groups, histories) = &*self.space.rows.lock();
            (rows_of(shard, groups), histories[shard])
        };
        let move_bytes = self.move_bytes_of(shard, rows);
        let has_healed = history.was_damaged && !self.has_cold_damage(shard);
        Some(Usage { file_bytes, rows, history, move_bytes, has_healed })
    }

    /// Bytes that a copy may use.
    pub(super) fn available_bytes(&self, disk: Disk) -> u64 {
        (disk.free + self.reserve.bytes()).saturating_sub(disk.margin() / 2)
    }

    /// Bytes that writes may use, so that a copy stays possible.
    fn writable_bytes(&self, disk: Disk) -> u64 {
        disk.free.saturating_sub(self.space.unreserved.load(Ordering::Relaxed))
    }

    /// Whether writes wait for a compaction that can free space.
    pub(super) fn is_full(&self, disk: Disk) -> bool {
        self.writable_bytes(disk) < disk.margin()
    }

    /// Whether a write must wait although no other write runs.
    fn must_wait(&self, disk: Disk) -> bool {
        if self.is_stopping.load(Ordering::Acquire) || !self.is_full(disk) {
            return false;
        }
        self.directories.is_locked()
            || self.best_step(Urgency::Full, disk).is_some()
            || self.can_merge_free_space()
    }
}

impl DiskSpace for SledEngine {
    fn set_rows(&self, group: u32, rows: RowTotals) {
        let (groups, histories) = &mut *self.space.rows.lock();
        groups[group as usize] = rows;
        let shard = shard_of(group);
        histories[shard].note_size(rows_of(shard, groups).bytes);
    }

    fn add_staying_rows(&self, group: u32, rows: RowTotals) {
        let Some(usage) = self.usage(shard_of(group)) else { return };
        let kept = &mut self.space.rows.lock().1[shard_of(group)].compacted_bytes;
        *kept = (*kept + copy_bytes(rows) - EMPTY_BYTES).min(usage.file_bytes);
    }

    fn set_memory_tight(&self, is_tight: bool) {
        self.space.is_memory_tight.store(is_tight, Ordering::Relaxed);
    }

    fn sizes(&self) -> StoreSizes {
        let own: u64 = self.usages().iter().map(|(_, it)| it.file_bytes).sum();
        let rows: RowTotals = self.space.rows.lock().0.iter().copied().sum();
        let hot: RowTotals = self.hot_rows().into_iter().sum();
        let cold = || self.cold.groups().iter().map(ColdGroup::rows);
        let cold_bytes = cold().map(|it| it.file_bytes()).sum();
        StoreSizes {
            database_bytes: own + cold_bytes,
            cold_bytes,
            dead_bytes: cold().map(|it| it.dead_bytes()).sum(),
            row_bytes: rows.bytes,
            reserve_bytes: self.reserve.bytes(),
            memory_bytes: hot.keys * MEMORY_PER_KEY
                + cold().map(|it| it.memory_bytes()).sum::<u64>(),
        }
    }

    fn disk_bytes(&self) -> Option<u64> {
        Some(self.reserve.disk().ok()?.total)
    }

    fn spare_bytes(&self) -> u64 {
        // If the disk cannot be measured, the write finds out whether it works.
        let Ok(disk) = self.reserve.disk() else { return u64::MAX };
        self.writable_bytes(disk).saturating_sub(self.space.spare_floor.load(Ordering::Relaxed))
    }

    fn reserve_shortfall(&self) -> u64 {
        self.reserve.shortfall()
    }

    fn scratch_file(&self) -> io::Result<File> {
        self.reserve.scratch_file()
    }

    fn admits_entries(&self, bytes: usize) -> bool {
        let (bytes, admitted) = (bytes as u64, &self.space.admitted_entries);
        let take = |left: u64| left.checked_sub(bytes);
        if admitted.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok() {
            return true;
        }
        // Above this floor, the deletions that free a full disk get through.
        let floor = |disk: Disk| (disk.margin() / 4).max(disk.last_bytes() + bytes);
        let is_full = |disk: Disk| self.reserve.free_for_entries(disk) < floor(disk);
        // The rest of an installation needs the space that it was admitted for.
        let is_promised = || self.space.snapshot.lock().1.keys > 0 && self.snapshot_budget() == 0;
        // The caller is a diskless thread, and the measurement needs locks of the store.
        let has_space =
            block_in_place(|| !(self.reserve.disk().is_ok_and(is_full) || is_promised()));
        admitted.store(if has_space { ENTRIES_PER_CHECK } else { 0 }, Ordering::Relaxed);
        has_space
    }

    fn try_begin_write(&self) -> Option<WriteSlot> {
        let writes = self.space.writes.lock();
        let running = Arc::strong_count(&writes) as u64 - 1;
        // If the disk cannot be measured, the write finds out whether it works.
        let Ok(disk) = self.reserve.disk() else { return Some(Arc::clone(&writes)) };
        let must_wait = match running {
            0 => self.must_wait(disk),
            _ => self.writable_bytes(disk) < disk.margin() * (running + 1),
        };
        if must_wait {
            return None;
        }
        if disk.free < disk.margin() {
            // If this fails and the space is too small, the write reports that.
            let _ = self.reserve.lend_for_rows();
        }
        Some(Arc::clone(&writes))
    }

    fn resize_reserve(&self, kept_free: &dyn Fn(u64) -> u64, is_short: bool) -> io::Result<()> {
        let disk = self.reserve.disk()?;
        let needed_free = if is_short { disk.margin() / 2 } else { 0 };
        let (own, cold) = (self.usages(), self.cold.groups());
        let copies = own.iter().map(|(_, it)| it.needed_bytes());
        let copy = copies.chain(cold.iter().map(ColdGroup::merge_bytes)).max().unwrap_or(0);
        let cold_files = || cold.iter().map(|it| it.rows().file_bytes());
        // The file of a received snapshot is about as large as the cold files of its group.
        let snapshot = cold_files().max().unwrap_or(0);
        // If another program fills the disk, the reserve is also needed for a start and for the first deletions.
        let files = own.iter().map(|(_, it)| it.file_bytes).chain(cold_files()).sum();
        let wanted = copy.max(snapshot) + (disk.start_bytes() + disk.margin()).min(files);
        let (lent, _) = *self.space.snapshot.lock();
        let wanted = wanted.saturating_sub(lent);
        let resized = self.reserve.resize(wanted, kept_free, needed_free);
        let unreserved = copy.saturating_sub(self.reserve.bytes() + lent);
        self.space.unreserved.store(unreserved, Ordering::Relaxed);
        // The node refuses new work at `kept_free`, and accepts it at twice as much.
        let floor = kept_free(disk.total).max(disk.margin()).saturating_mul(2);
        self.space.spare_floor.store(floor, Ordering::Relaxed);
        resized
    }

    fn compact(&self, urgency: Urgency) -> io::Result<bool> {
        let Ok(disk) = self.reserve.disk() else { return Ok(false) };
        let urgency = if self.is_full(disk) { Urgency::Full } else { urgency };
        self.merge_and_compact(urgency, disk)
    }

    fn compact_if_full(&self) -> io::Result<bool> {
        let disk = self.reserve.disk().ok().filter(|it| self.is_full(*it));
        let Some((disk, mut directories)) = disk.zip(self.directories.try_lock()) else {
            return Ok(false);
        };
        let Some((shard, step)) = self.best_step(Urgency::Full, disk) else {
            return Ok(self.merge_cold_files(Urgency::Full) != Merged::Nothing);
        };
        self.run_step(&mut directories, shard, step, false).map(|()| true)
    }

    fn compact_all(&self) -> io::Result<io::Result<()>> {
        let compacted = self.compact_all_shards()?;
        let merged = self.merge_all_cold_files()?;
        Ok(compacted.and(merged))
    }

    fn obstacle(&self) -> Option<String> {
        let needed = self.usages().iter().map(|(_, usage)| usage.needed_bytes()).max()?;
        let available = self.available_bytes(self.reserve.disk().ok()?);
        (needed > available).then(|| {
            format!(
                "a copy of the rows needs {} MiB, and {} MiB are available: purge more instances, or make the disk larger",
                needed.div_ceil(1 << 20),
                available >> 20
            )
        })
    }

    fn stop(&self) {
        self.is_stopping.store(true, Ordering::Release);
    }
}
