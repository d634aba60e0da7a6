//! The interface with which a node keeps its disk from filling up.
//!
//! A deletion first enlarges the database, and only a compaction frees the space. Three rules make deletions safe on an
//! almost full disk:
//!
//! - The [`reserve`](super::reserve) holds the space for one compaction.
//! - Each write to the database has a limited size.
//! - A write waits if the disk is almost full and a compaction can free space.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use super::KeyValueEngine;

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

/// The disk space of the rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StoreSizes {
    /// Size of the files that contain the rows.
    pub(crate) database_bytes: u64,
    /// Size of the live rows.
    pub(crate) row_bytes: u64,
    pub(crate) reserve_bytes: u64,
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
pub(crate) trait DiskSpace: Send + Sync {
    /// Informs the engine about the stored rows of a group. The engine does not count them itself.
    fn set_rows(&self, group: u32, rows: RowTotals);

    fn sizes(&self) -> StoreSizes;

    /// Returns `None` if a write must wait.
    fn try_begin_write(&self) -> Option<WriteSlot>;

    /// Returns false if the deletion of surplus chunks would fill the disk.
    fn may_delete_chunks(&self) -> bool;

    /// Adapts the reserve to the rows. See [`Reserve::resize`](super::reserve::Reserve::resize).
    fn resize_reserve(&self, kept_free: &dyn Fn(u64) -> u64, is_short: bool) -> io::Result<()>;

    /// Compacts the part of the database that frees the most space. Returns false if no compaction is worthwhile. Other
    /// threads can read and write meanwhile.
    ///
    /// # Errors
    /// After an error, the engine must not be used any more.
    fn compact(&self, urgency: Urgency) -> io::Result<bool>;

    /// Like [`DiskSpace::compact`], but compacts everything, however little space that frees.
    fn compact_all(&self) -> io::Result<()>;

    /// Whether rows are in the layout of format 3 and older.
    fn has_shared_database(&self) -> bool;

    /// Allows a compaction to replace the shared database. Older versions cannot open the folder afterwards.
    fn allow_split(&self);

    /// Returns the reason why the engine cannot compact all rows now, and the remedy.
    fn obstacle(&self) -> Option<String>;

    /// Returns the reason why further deletions would fill the disk, and the remedy.
    fn deletion_obstacle(&self) -> Option<String>;

    /// Ends a running compaction and all waits for one, because the node stops.
    fn stop(&self);
}

/// Waits until the disk has space for one batch of rows. The caller must hold no lock that async code takes.
pub(crate) async fn begin_write(engine: &dyn KeyValueEngine) -> WriteSlot {
    loop {
        match try_begin_write(engine) {
            Some(slot) => return slot,
            None => tokio::time::sleep(WAIT_PAUSE).await,
        }
    }
}

/// Like [`begin_write`], but blocks the calling thread.
pub(crate) fn begin_write_blocking(engine: &dyn KeyValueEngine) -> WriteSlot {
    loop {
        match try_begin_write(engine) {
            Some(slot) => return slot,
            None => std::thread::sleep(WAIT_PAUSE),
        }
    }
}

fn try_begin_write(engine: &dyn KeyValueEngine) -> Option<WriteSlot> {
    engine.disk_space().map_or_else(|| Some(WriteSlot::default()), DiskSpace::try_begin_write)
}
