//! Keeps the disk from filling up: chooses the shards to compact, sizes the reserve, and lets writes wait.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::SledEngine;
use super::cold_space::Merged;
use super::compaction::CopyOptions;
use super::database::Sharing;
use super::folders::{Folders, shard_count, shard_of};
use super::usage::{SizeHistory, Usage, split_bytes};
use crate::store::closed;
use crate::store::cold::ColdGroup;
use crate::store::reserve::Disk;
use crate::store::space::{
    DiskSpace, RowTotals, SnapshotSpace as _, StoreSizes, Urgency, WriteSlot,
};

/// A start writes the page table of a database, which needs up to this fraction of its file.
const PAGE_TABLE_FRACTION: u64 = 16;
/// Deletions leave this fraction of the shared database free. Measured page tables have less than half of it.
const DELETION_FRACTION: u64 = 128;
/// After the shared database has grown on an almost full disk, writes wait this long for sled's own thread.
const CLEANER_TIME: Duration = Duration::from_millis(500);
/// Pause after a failed copy of a shard.
const FAILURE_PAUSE: Duration = Duration::from_secs(30);
/// A purge counts as ended if the rows have not become smaller for this time.
const PURGE_PAUSE: Duration = Duration::from_secs(3);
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
    /// Time and free bytes of the last write to the shared database on an almost full disk.
    last_shared_write: Mutex<Option<(Instant, u64)>>,
    /// True if the shared database may be split.
    may_split: AtomicBool,
    /// True while the tables of the shared database are being frozen. A write would restart this work.
    is_freezing: AtomicBool,
    /// The lowest estimate for the bytes of a split, and since when it holds.
    smallest_split: Mutex<Option<(u64, Instant)>>,
    /// For each shard: the time when a copy has failed.
    failures: Mutex<Vec<Option<Instant>>>,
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
            last_shared_write: Mutex::default(),
            may_split: AtomicBool::new(false),
            is_freezing: AtomicBool::new(false),
            smallest_split: Mutex::default(),
            failures: Mutex::new(vec![None; shard_count(groups)]),
        }
    }

    /// Whether a split should wait for the end of a purge. Deletions enlarge the copy beyond its estimate, and a split
    /// that fails keeps its finished shards. Then too little space could remain for the rest of the purge.
    fn should_delay_split(&self, needed: u64, available: u64, now: Instant) -> bool {
        let mut smallest = self.smallest_split.lock();
        let (bytes, since) = smallest.get_or_insert((needed, now));
        if needed < *bytes {
            (*bytes, *since) = (needed, now);
        }
        needed > available / 2 && now - *since < PURGE_PAUSE
    }

    fn has_just_failed(&self, shard: usize) -> bool {
        self.failures.lock()[shard].is_some_and(|it| it.elapsed() < FAILURE_PAUSE)
    }
}

/// Sums the rows of the groups in one shard.
pub(super) fn rows_of(shard: usize, groups: &[RowTotals]) -> RowTotals {
    (0..).zip(groups).filter(|(group, _)| shard_of(*group) == shard).map(|(_, rows)| *rows).sum()
}

impl SledEngine {
    /// Returns the usage of each shard whose database has this sharing.
    fn usages(&self, sharing: Sharing) -> Vec<(usize, Usage)> {
        (0..self.shards.len()).filter_map(|it| Some((it, self.usage(it, sharing)?))).collect()
    }

    pub(super) fn usage(&self, shard: usize, sharing: Sharing) -> Option<Usage> {
        let size = self.shards[shard].with_database(|it| Ok((it.sharing, it.size())));
        let (_, file_bytes) = size.ok().filter(|(found, _)| *found == sharing)?;
        let move_bytes = self.move_bytes_of(shard);
        let (groups, histories) = &*self.space.rows.lock();
        Some(Usage {
            file_bytes,
            rows: rows_of(shard, groups),
            history: histories[shard],
            move_bytes,
        })
    }

    fn shared_bytes(&self) -> Option<u64> {
        (0..self.shards.len()).find_map(|it| Some(self.usage(it, Sharing::AllShards)?.file_bytes))
    }

    /// Bytes that a copy may use.
    fn available_bytes(&self, disk: Disk) -> u64 {
        (disk.free + self.reserve.bytes()).saturating_sub(disk.margin() / 2)
    }

    /// Free bytes below which a leader refuses deletions from the shared database. `None` if there is none.
    ///
    /// A follower cannot refuse a command, so all writes wait below half of this number.
    fn deletion_floor(&self, disk: Disk) -> Option<u64> {
        let shared_bytes = self.has_shared_database().then(|| self.shared_bytes())??;
        Some((shared_bytes / DELETION_FRACTION).max(disk.margin() / 4))
    }

    /// Returns the bytes that the split of the shared database needs, and the bytes that it may use.
    fn split_space(&self, disk: Disk) -> (u64, u64) {
        let shared = self.usages(Sharing::AllShards);
        let needed = shared.iter().map(|(_, usage)| split_bytes(usage.rows)).sum();
        // Only the split can free this disk, so it may use the margin.
        (needed, (disk.free + self.reserve.bytes()).saturating_sub(disk.last_bytes()))
    }

    /// Bytes that writes may use, so that a copy stays possible.
    fn writable_bytes(&self, disk: Disk) -> u64 {
        disk.free.saturating_sub(self.space.unreserved.load(Ordering::Relaxed))
    }

    /// Returns the shard whose compaction frees the most space, among those that fit on the disk.
    fn best_shard(&self, urgency: Urgency, disk: Disk) -> Option<usize> {
        let mut usages = self.usages(Sharing::OneShard);
        let available = self.available_bytes(disk);
        usages.retain(|(_, it)| it.is_worthwhile(urgency) && it.needed_bytes() <= available);
        usages.retain(|(shard, _)| !self.space.has_just_failed(*shard));
        usages.into_iter().max_by_key(|(_, usage)| usage.gain()).map(|(shard, _)| shard)
    }

    /// Compacts the shard that frees the most space, or splits the shared database.
    fn compact_database(&self, urgency: Urgency, disk: Disk) -> io::Result<bool> {
        let is_short = matches!(urgency, Urgency::Short | Urgency::Full);
        let has_failed = (0..self.shards.len()).any(|shard| self.space.has_just_failed(shard));
        match self.best_shard(urgency, disk) {
            Some(shard) => {
                let is_slow = !is_short && !self.are_moves_late();
                self.compact_own(&mut self.folders.lock(), shard, is_slow).map(|()| true)
            }
            None if has_failed || self.shared_bytes().is_none() || self.obstacle().is_some() => {
                *self.space.smallest_split.lock() = None;
                // An older version would not find the changes of a frozen table.
                let may_freeze = self.space.may_split.load(Ordering::Acquire);
                if is_short && may_freeze && self.has_shared_database() {
                    self.freeze()?;
                }
                Ok(false)
            }
            None => {
                let (needed, available) = self.split_space(disk);
                let may_purge = Some(disk.free) >= self.deletion_floor(disk);
                match may_purge && self.space.should_delay_split(needed, available, Instant::now())
                {
                    true => Ok(false),
                    false => self.split(&mut self.folders.lock(), !is_short),
                }
            }
        }
    }

    /// Compacts a shard with its own database.
    fn compact_own(&self, folders: &mut Folders, shard: usize, is_slow: bool) -> io::Result<()> {
        let Some(before) = self.usage(shard, Sharing::OneShard) else { return Ok(()) };
        let max_bytes = before.needed_bytes().max(before.file_bytes);
        let (started, reserved) = (Instant::now(), self.reserve.bytes());
        let compacted =
            self.compact_shard(folders, shard, CopyOptions { max_bytes, is_slow, dropped: None })?;
        // The space that the copy took from the reserve is free again, but on a full disk the reserve does not grow.
        self.reserve.count_as_borrowed(reserved, self.reserve.bytes());
        let Some(after) = self.usage(shard, Sharing::OneShard) else { return Ok(()) };
        // The copy may contain the space of rows that were deleted meanwhile.
        let rows = if after.rows.bytes > before.rows.bytes { after.rows } else { before.rows };
        match compacted.as_ref().is_err_and(|it| it.kind() != io::ErrorKind::FileTooLarge) {
            true => self.space.failures.lock()[shard] = Some(Instant::now()),
            false => self.space.rows.lock().1[shard] = Usage { rows, ..after }.new_history(),
        }
        match compacted {
            // A busy node moves rows every few seconds.
            Ok(()) if before.move_bytes.is_some() => tracing::debug!(
                shard,
                before_bytes = before.file_bytes,
                after_bytes = after.file_bytes,
                took = ?started.elapsed(),
                "moved rows to cold files"
            ),
            Ok(()) => tracing::info!(
                shard,
                before_bytes = before.file_bytes,
                after_bytes = after.file_bytes,
                row_bytes = after.rows.bytes,
                took = ?started.elapsed(),
                "compacted the database"
            ),
            Err(reason) => tracing::info!(shard, %reason, "stopped the compaction of the database"),
        }
        Ok(())
    }

    /// Gives each shard of the shared database its own database. Returns false if that is not possible now.
    fn split(&self, folders: &mut Folders, is_slow: bool) -> io::Result<bool> {
        let Some(before_bytes) = self.shared_bytes() else { return Ok(false) };
        if self.obstacle().is_some() {
            return Ok(false);
        }
        let started = Instant::now();
        for (shard, _) in self.usages(Sharing::AllShards) {
            let options = CopyOptions { max_bytes: u64::MAX, is_slow, dropped: None };
            if let Err(reason) = self.compact_shard(folders, shard, options)? {
                tracing::warn!(%reason, "stopped the split of the database; the node will try again");
                self.space.failures.lock()[shard] = Some(Instant::now());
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

    /// Freezes the tables of the shared database, so that deletions need almost no space.
    pub(super) fn freeze(&self) -> io::Result<()> {
        // Keeps the database open.
        let _folders = self.folders.lock();
        let started = Instant::now();
        let frozen = self.freeze_tables();
        if self.space.is_freezing.swap(false, Ordering::AcqRel) && frozen.is_ok() {
            tracing::info!(took = ?started.elapsed(), "prepared the database for a purge on a full disk");
        }
        frozen
    }

    fn freeze_tables(&self) -> io::Result<()> {
        for (number, _) in self.usages(Sharing::AllShards) {
            let shard = &self.shards[number];
            let database = shard.database.read().clone().ok_or_else(closed)?;
            for space in &shard.spaces {
                let table = database.table(*space)?;
                while !table.is_frozen() && !self.is_stopping.load(Ordering::Acquire) {
                    if !self.space.is_freezing.swap(true, Ordering::AcqRel) {
                        tracing::info!("preparing the database for a purge; writes wait meanwhile");
                    }
                    database.try_freeze(table, || shard.database.write())?;
                }
            }
        }
        Ok(())
    }

    /// Whether a write must wait although no other write runs.
    fn must_wait(&self, disk: Disk) -> bool {
        if self.is_stopping.load(Ordering::Acquire) {
            return false;
        }
        let floor = self.deletion_floor(disk);
        if floor.is_some_and(|floor| disk.free < floor / 2) {
            return true;
        }
        if self.writable_bytes(disk) >= disk.margin() {
            return false;
        }
        if self.folders.is_locked()
            || self.best_shard(Urgency::Full, disk).is_some()
            || self.can_merge_free_space()
        {
            return true;
        }
        if floor.is_some() {
            let mut last = self.space.last_shared_write.lock();
            if last.is_some_and(|(time, free)| disk.free < free && time.elapsed() < CLEANER_TIME) {
                return true;
            }
            *last = Some((Instant::now(), disk.free));
        }
        false
    }
}

impl DiskSpace for SledEngine {
    fn set_rows(&self, group: u32, rows: RowTotals) {
        let (groups, histories) = &mut *self.space.rows.lock();
        groups[group as usize] = rows;
        let shard = shard_of(group);
        let peak_bytes = &mut histories[shard].peak_bytes;
        *peak_bytes = rows_of(shard, groups).bytes.max(*peak_bytes);
    }

    fn sizes(&self) -> StoreSizes {
        let own: u64 = self.usages(Sharing::OneShard).iter().map(|(_, it)| it.file_bytes).sum();
        let rows: RowTotals = self.space.rows.lock().0.iter().copied().sum();
        let hot: RowTotals = self.hot_rows().into_iter().sum();
        let cold = || self.cold.groups().iter().map(ColdGroup::rows);
        let cold_bytes = cold().map(|it| it.file_bytes()).sum();
        StoreSizes {
            database_bytes: own + self.shared_bytes().unwrap_or(0) + cold_bytes,
            cold_bytes,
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

    fn scratch_file(&self) -> io::Result<File> {
        self.reserve.scratch_file()
    }

    fn admits_entries(&self, bytes: usize) -> bool {
        let (bytes, admitted) = (bytes as u64, &self.space.admitted_entries);
        let take = |left: u64| left.checked_sub(bytes);
        if admitted.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok() {
            return true;
        }
        // Above this floor, the deletions that free a full disk get through. A shared database has its own floor.
        let floor = |disk: Disk| (disk.margin() / 4).max(disk.last_bytes() + bytes);
        let is_full = |disk: Disk| self.reserve.free_for_entries(disk) < floor(disk);
        // The rest of an installation needs the space that it was admitted for.
        let is_promised = || self.space.snapshot.lock().1.keys > 0 && self.snapshot_budget() == 0;
        let has_space = !(self.reserve.disk().is_ok_and(is_full) || is_promised())
            || self.has_shared_database();
        admitted.store(if has_space { ENTRIES_PER_CHECK } else { 0 }, Ordering::Relaxed);
        has_space
    }

    fn try_begin_write(&self) -> Option<WriteSlot> {
        if self.space.is_freezing.load(Ordering::Acquire) {
            return None;
        }
        let writes = self.space.writes.lock();
        let running = Arc::strong_count(&writes) as u64 - 1;
        // If the disk cannot be measured, the write finds out whether it works.
        let Ok(disk) = self.reserve.disk() else { return Some(Arc::clone(&writes)) };
        let must_wait = match running {
            0 => self.must_wait(disk),
            _ => self.writable_bytes(disk) < disk.margin() * (running + 1),
        };
        // The reserve of a shared database is for its page table, and its writes wait at their own floor.
        if !must_wait && disk.free < disk.margin() && !self.has_shared_database() {
            // If this fails and the space is too small, the write reports that.
            let _ = self.reserve.lend_for_rows();
        }
        (!must_wait).then(|| Arc::clone(&writes))
    }

    fn may_delete_chunks(&self) -> bool {
        let disk = self.has_shared_database().then(|| self.reserve.disk().ok()).flatten();
        disk.is_none_or(|disk| Some(disk.free) >= self.deletion_floor(disk))
    }

    fn resize_reserve(&self, kept_free: &dyn Fn(u64) -> u64, is_short: bool) -> io::Result<()> {
        let (disk, own) = (self.reserve.disk()?, self.usages(Sharing::OneShard));
        let cold = self.cold.groups();
        let copies = own.iter().map(|(_, it)| it.needed_bytes());
        let copy = copies.chain(cold.iter().map(ColdGroup::merge_bytes)).max().unwrap_or(0);
        let cold_files = || cold.iter().map(|it| it.rows().file_bytes());
        // The file of a received snapshot is about as large as the cold files of its group.
        let snapshot = cold_files().max().unwrap_or(0);
        // If another program fills the disk, the reserve is also needed for a start and for the first deletions.
        let files = own.iter().map(|(_, it)| it.file_bytes).chain(cold_files()).sum();
        let wanted = copy.max(snapshot) + (disk.start_bytes() + disk.margin()).min(files);
        let page_table = self.shared_bytes().unwrap_or(0) / PAGE_TABLE_FRACTION;
        let needed_free = self.deletion_floor(disk).unwrap_or(0) + disk.margin() / 2;
        let needed_free = if is_short { needed_free } else { 0 };
        let (lent, _) = *self.space.snapshot.lock();
        let wanted = wanted.max(page_table).saturating_sub(lent);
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
        let urgency =
            if self.writable_bytes(disk) < disk.margin() { Urgency::Full } else { urgency };
        match self.merge_cold_files(urgency) {
            Merged::TooLittle => Ok(true),
            merged => Ok(self.compact_database(urgency, disk)? || merged == Merged::Step),
        }
    }

    fn compact_if_full(&self) -> io::Result<bool> {
        let disk = self.reserve.disk().ok().filter(|it| self.writable_bytes(*it) < it.margin());
        let Some((disk, mut folders)) = disk.zip(self.folders.try_lock()) else { return Ok(false) };
        let Some(shard) = self.best_shard(Urgency::Full, disk) else {
            return Ok(self.merge_cold_files(Urgency::Full) != Merged::Nothing);
        };
        self.compact_own(&mut folders, shard, false).map(|()| true)
    }

    fn compact_all(&self) -> io::Result<()> {
        let mut usages = self.usages(Sharing::OneShard);
        // Each compaction makes room for the next one.
        usages.sort_by_key(|(_, usage)| usage.needed_bytes());
        let mut folders = self.folders.lock();
        usages
            .into_iter()
            .try_for_each(|(shard, _)| self.compact_own(&mut folders, shard, true))?;
        self.split(&mut folders, true)?;
        drop(folders);
        self.merge_all_cold_files()
    }

    fn has_shared_database(&self) -> bool {
        let mut sharings = self.shards.iter().map(|shard| shard.with_database(|it| Ok(it.sharing)));
        sharings.any(|sharing| matches!(sharing, Ok(Sharing::AllShards)))
    }

    fn allow_split(&self) {
        self.space.may_split.store(true, Ordering::Release);
    }

    fn obstacle(&self) -> Option<String> {
        let shared = self.usages(Sharing::AllShards);
        if !shared.is_empty() && !self.space.may_split.load(Ordering::Acquire) {
            return Some("not all nodes are upgraded and reachable: finish the upgrade".to_owned());
        }
        let disk = self.reserve.disk().ok()?;
        let (needed, available) = match shared.is_empty() {
            true => (
                self.usages(Sharing::OneShard).iter().map(|it| it.1.needed_bytes()).max()?,
                self.available_bytes(disk),
            ),
            false => self.split_space(disk),
        };
        (needed > available).then(|| {
            format!(
                "a copy of the rows needs {} MiB, and {} MiB are available: purge more instances, or make the disk \
                 larger",
                needed.div_ceil(1 << 20),
                available >> 20
            )
        })
    }

    fn deletion_obstacle(&self) -> Option<String> {
        // A running copy returns its space soon, and writes wait for it.
        let may_refuse = self.has_shared_database() && !self.folders.is_locked();
        let disk = may_refuse.then(|| self.reserve.disk().ok())??;
        (disk.free < self.deletion_floor(disk)?).then(|| {
            format!(
                "only {} MiB of its disk are free, and a deletion enlarges a database that an older version has \
                 created; make the disk larger, or restore a backup into an empty data folder",
                disk.free >> 20
            )
        })
    }

    fn stop(&self) {
        self.is_stopping.store(true, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_split_that_barely_fits_waits_until_the_rows_stop_shrinking() {
        let (space, start) = (SpaceState::new(1), Instant::now());
        let waits = |(second, needed)| {
            space.should_delay_split(needed, 100, start + Duration::from_secs(second))
        };
        assert_eq!([(0, 100), (2, 90), (4, 80), (6, 80)].map(waits), [true; 4]);
        assert_eq!([(7, 80), (8, 90), (9, 85)].map(waits), [false; 3], "the purge has ended");
        assert_eq!([(10, 70), (11, 50)].map(waits), [true, false], "the space is ample");
    }
}
