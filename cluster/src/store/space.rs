//! The interface with which a node keeps its disk from filling up.
//!
//! A deletion first enlarges the database, and only a compaction frees the space. Three rules make deletions safe on an
//! almost full disk:
//!
//! - The [`reserve`](super::reserve) holds the space for one compaction.
//! - Each write to the database has a limited size.
//! - A write waits if the disk is almost full and a compaction can free space. If none can, it uses the reserve.
//!
//! A follower also refuses snapshots and log entries that its disk cannot hold ([`SnapshotSpace`]).

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use super::KeyValueEngine;
use crate::host::spawn_blocking;

/// Pause between two attempts to begin a write.
const WAIT_PAUSE: Duration = Duration::from_millis(10);

/// Number and size of stored keys with their values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RowTotals {
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
}

impl std::iter::Sum for RowTotals {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        let add = |a: Self, b: Self| Self { keys: a.keys + b.keys, bytes: a.bytes + b.bytes };
        all.fold(Self::default(), add)
    }
}

/// The rows of a received snapshot, by the place where they will be stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SnapshotRows {
    pub(crate) hot: RowTotals,
    pub(crate) cold_bytes: u64,
}

/// The disk space of the rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StoreSizes {
    /// Size of the files that contain the rows.
    pub(crate) database_bytes: u64,
    /// The part of `database_bytes` that is in cold files.
    pub(crate) cold_bytes: u64,
    /// Size of the entries in the cold files that a merge would drop.
    pub(crate) dead_bytes: u64,
    /// Size of the live rows.
    pub(crate) row_bytes: u64,
    pub(crate) reserve_bytes: u64,
    /// Estimated memory that the rows need beside the cache.
    pub(crate) memory_bytes: u64,
}

/// The state of a node, which decides how much space a compaction must free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Urgency {
    /// A compaction would compete with other work.
    Busy,
    /// The rows do not change.
    Idle,
    /// The node is short of disk space.
    Short,
    /// Writes wait for disk space.
    Full,
}

/// The right to write one batch. The writer drops it after the write.
pub(crate) type WriteSlot = Arc<()>;

/// The disk space of an engine. All methods may block the calling thread.
pub(crate) trait DiskSpace: SnapshotSpace + Send + Sync {
    /// Informs the engine about the stored rows of a group. The engine does not count them itself.
    fn set_rows(&self, group: u32, rows: RowTotals);

    /// Informs the engine about the rows that a start has found in the database, and that no move would take.
    fn add_staying_rows(&self, group: u32, rows: RowTotals);

    /// While memory is tight, rows move to the cold files sooner.
    fn set_memory_tight(&self, is_tight: bool);

    fn sizes(&self) -> StoreSizes;

    /// Size of the file system. `None` if it cannot be measured.
    fn disk_bytes(&self) -> Option<u64>;

    /// Bytes that background work may use, so that the node still accepts new work. 0 before the reserve has its size.
    fn spare_bytes(&self) -> u64;

    /// See [`Reserve::shortfall`](super::reserve::Reserve::shortfall).
    fn reserve_shortfall(&self) -> u64;

    /// Creates a file without a name. Its space is free again when it is dropped, or when the process ends.
    fn scratch_file(&self) -> io::Result<File>;

    /// Whether a follower has the space for log entries of this size.
    fn admits_entries(&self, bytes: usize) -> bool;

    /// Returns `None` if a write must wait.
    fn try_begin_write(&self) -> Option<WriteSlot>;

    /// Adapts the reserve to the rows. See [`Reserve::resize`](super::reserve::Reserve::resize).
    fn resize_reserve(&self, kept_free: &dyn Fn(u64) -> u64, is_short: bool) -> io::Result<()>;

    /// Compacts the part of the database that frees the most space, and continues a merge of cold files. Returns false if
    /// neither is worthwhile. Other threads can read and write meanwhile.
    ///
    /// # Errors
    /// After an error, the engine must not be used any more.
    fn compact(&self, urgency: Urgency) -> io::Result<bool>;

    /// Like [`DiskSpace::compact`], but only if writes wait for space and no other compaction runs.
    fn compact_if_full(&self) -> io::Result<bool>;

    /// Like [`DiskSpace::compact`], but compacts everything, however little space that frees. The inner result is an error if a
    /// file can still contain deleted rows.
    fn compact_all(&self) -> io::Result<io::Result<()>>;

    /// Returns the reason why the engine cannot compact all rows now, and the remedy.
    fn obstacle(&self) -> Option<String>;

    /// Ends a running compaction and all waits for one, because the node stops.
    fn stop(&self);
}

/// The disk space for the snapshot that a node receives. There is at most one at a time.
pub(crate) trait SnapshotSpace {
    /// Bytes that the snapshot may still use, for its file and its rows. They include the reserve.
    fn snapshot_budget(&self) -> u64;

    /// The largest growth of the database while `rows` replace the rows of a group.
    fn replacement_bytes(&self, group: u32, rows: SnapshotRows) -> u64;

    /// Takes space from the reserve. So the free space, which decides about new work, stays.
    fn lend(&self, bytes: u64);

    /// Records the size of the snapshot's file, and its rows. The file counts as a part of the reserve.
    fn set_snapshot(&self, file_bytes: u64, rows: RowTotals);

    /// Drops the rows of a group if the disk cannot hold them beside those of the snapshot. A deletion would first enlarge
    /// the database. Nothing may write these rows meanwhile.
    ///
    /// # Errors
    /// After an error, the engine must not be used any more.
    fn make_room(&self, group: u32) -> io::Result<()>;
}

/// Waits until the disk has space for one batch of rows. The caller must hold no lock that async code takes.
///
/// It compacts the database itself, because no other task does this while the node starts.
pub(crate) async fn begin_write(engine: &Arc<dyn KeyValueEngine>) -> io::Result<WriteSlot> {
    loop {
        if let Some(slot) = try_begin_write(&**engine) {
            return Ok(slot);
        }
        let engine = Arc::clone(engine);
        if !spawn_blocking(move || compact_if_full(&*engine)).await?? {
            tokio::time::sleep(WAIT_PAUSE).await;
        }
    }
}

/// Like [`begin_write`], but blocks the calling thread.
pub(crate) fn begin_write_blocking(engine: &dyn KeyValueEngine) -> io::Result<WriteSlot> {
    loop {
        if let Some(slot) = try_begin_write(engine) {
            return Ok(slot);
        }
        if !compact_if_full(engine)? {
            std::thread::sleep(WAIT_PAUSE);
        }
    }
}

fn compact_if_full(engine: &dyn KeyValueEngine) -> io::Result<bool> {
    engine.disk_space().map_or(Ok(false), DiskSpace::compact_if_full)
}

fn try_begin_write(engine: &dyn KeyValueEngine) -> Option<WriteSlot> {
    engine.disk_space().map_or_else(|| Some(WriteSlot::default()), DiskSpace::try_begin_write)
}
