//! The databases of the state rows.
//!
//! sled seldom returns free space to the disk. So the node copies the rows into a new database when much of a file is
//! unused. The rows are divided into shards by their group, and each shard has its own database. A copy then needs
//! space for one shard only.
//!
//! - [`database`]: one open sled database;
//! - [`blobs`]: syncs the files of large pages;
//! - [`table`]: the rows of one key space in a database;
//! - [`tree`]: reads a sled tree;
//! - [`directories`]: the directories of the databases, and which of them are current;
//! - [`usage`]: decides when a shard is compacted;
//! - [`compaction`]: copies the rows of a shard into a new database;
//! - [`deletions`]: moves only the deletions of a shard to its cold files;
//! - [`upkeep`]: chooses and runs the next of these steps;
//! - [`cold_space`]: runs the merges of the cold files;
//! - [`space`]: keeps the disk from filling up;
//! - [`shared`]: splits the shared database of format 3 and older.

mod blobs;
mod cold_space;
mod compaction;
mod database;
mod deletions;
pub(crate) mod directories;
mod shared;
mod snapshot_space;
mod space;
mod table;
#[cfg(test)]
mod tests;
mod tree;
mod upkeep;
mod usage;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};

use self::database::Database;
use self::directories::{Directories, shard_count, shard_of};
pub(crate) use self::directories::{LOG_ENDS, STARTS, missing_file};
pub(crate) use self::shared::{MissingSpace, SharedDatabase};
use self::space::SpaceState;
use self::table::Table;
use super::cold::{COLD_DIRECTORY, ColdTier};
use super::disk::{DATABASE_DIRECTORY, DatabaseOptions};
use super::reserve::Reserve;
use super::slow_reads::lock_for_reading;
use super::space::DiskSpace;
use super::{KeySpace, KeyValueEngine, RowVisitor, WriteBatch, check_limits, closed, keys};

/// A [`KeyValueEngine`] that stores its rows in sled.
pub(crate) struct SledEngine {
    shards: Vec<Shard>,
    cold: ColdTier,
    /// A compaction holds this lock.
    directories: Mutex<Directories>,
    reserve: Reserve,
    space: SpaceState,
    /// True if the node is stopping. A running compaction then ends.
    is_stopping: AtomicBool,
}

struct Shard {
    spaces: Vec<KeySpace>,
    cache_bytes: u64,
    /// `None` after the engine was closed. A compaction takes the write lock to replace the database.
    database: RwLock<Option<Arc<Database>>>,
    /// Keys that were written since the running compaction began. `None` if no compaction runs.
    changed: Mutex<Option<BTreeSet<(KeySpace, Vec<u8>)>>>,
}

/// The key spaces in one shard of a node with this number of groups.
fn spaces_of(shard: usize, groups: u32) -> Vec<KeySpace> {
    let all = std::iter::once(KeySpace::Log).chain((0..groups).map(KeySpace::State));
    all.filter(|space| space.shard() == shard).collect()
}

impl SledEngine {
    /// Opens or creates the databases in a data directory.
    pub(crate) fn open(data: &Path, options: DatabaseOptions) -> io::Result<Self> {
        let directories = Directories::open(&data.join(DATABASE_DIRECTORY), options.groups)?;
        if directories.shared().is_some() {
            return Err(io::Error::other("the shared database must be split first"));
        }
        let (groups, cold_directory) = (options.groups, data.join(COLD_DIRECTORY));
        // The databases and the cold files get half of the cache each.
        let cache_bytes = options.cache_bytes / 2;
        let count = shard_count(groups);
        let open_shard = |number: usize| {
            // The metadata group has few rows.
            let cache_share = if number == 0 { 32 } else { count as u64 - 1 };
            let (spaces, cache_bytes) = (spaces_of(number, groups), cache_bytes / cache_share);
            let database = Database::open(&directories.current(number), &spaces, cache_bytes)?;
            let database = RwLock::new(Some(Arc::new(database)));
            Ok(Shard { spaces, cache_bytes, database, changed: Mutex::default() })
        };
        // The first database initializes sled's global state, for which other threads would wait in a busy loop.
        let first = open_shard(0)?;
        // The others open side by side, because sled reads everything that was written since the previous start.
        let shards = std::thread::scope(|scope| {
            let open_shard = &open_shard;
            let threads: Vec<_> =
                (1..count).map(|it| scope.spawn(move || open_shard(it))).collect();
            let panicked = |_| Err(io::Error::other("sled panicked while it opened the database"));
            let opened = threads.into_iter().map(|thread| thread.join().unwrap_or_else(panicked));
            std::iter::once(Ok(first)).chain(opened).collect::<io::Result<Vec<_>>>()
        })?;
        let databases = (1..groups).map(|group| directories.current(shard_of(group))).collect();
        let cold = ColdTier::open(&cold_directory, databases, options.cold, cache_bytes)?;
        directories.remove_unused()?;
        Ok(Self {
            shards,
            cold,
            directories: Mutex::new(directories),
            reserve: Reserve::new(data),
            space: SpaceState::new(groups),
            is_stopping: AtomicBool::new(false),
        })
    }

    fn shard(&self, space: KeySpace) -> io::Result<&Shard> {
        let shard = self.shards.get(space.shard());
        shard.ok_or_else(|| io::Error::other(format!("{space:?} does not exist in this database")))
    }
}

impl Shard {
    fn open_database(&self, directory: &Path) -> io::Result<Database> {
        Database::open(directory, &self.spaces, self.cache_bytes)
    }

    fn with_database<T>(&self, f: impl FnOnce(&Database) -> io::Result<T>) -> io::Result<T> {
        f(lock_for_reading(&self.database).as_deref().ok_or_else(closed)?)
    }
}

impl KeySpace {
    fn shard(self) -> usize {
        match self {
            KeySpace::Log => 0,
            KeySpace::State(group) => shard_of(group),
        }
    }
}

impl KeyValueEngine for SledEngine {
    fn get(&self, space: KeySpace, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.shard(space)?.with_database(|database| {
            let value = database.table(space)?.get(key)?;
            match self.cold.group(space) {
                Some(cold) => cold.rows().get_under(key, value.as_deref()),
                None => Ok(value.map(|value| Bytes::copy_from_slice(&value))),
            }
        })
    }

    fn scan(
        &self,
        space: KeySpace,
        from: &[u8],
        to: &[u8],
        visit: RowVisitor<'_>,
    ) -> io::Result<()> {
        self.scan_part(space, from, to, u64::MAX, visit).map(drop)
    }

    fn scan_part(
        &self,
        space: KeySpace,
        from: &[u8],
        to: &[u8],
        budget: u64,
        visit: RowVisitor<'_>,
    ) -> io::Result<Option<Vec<u8>>> {
        if from >= to {
            return Ok(None);
        }
        // The function `visit` may read from the engine, so the lock is released before the scan.
        let (table, scan) = self.shard(space)?.with_database(|database| {
            let scan = self.cold.group(space).and_then(|cold| cold.begin_scan(from, to, budget));
            Ok((database.table(space)?.clone(), scan))
        })?;
        match scan {
            Some(scan) => scan
                .run(from, |scan, from| scan.visit_from(from, table.rows(from, Some(to)), visit)),
            None => scan_table(&table, from, to, visit).map(|()| None),
        }
    }

    fn scan_hot(&self, space: KeySpace, visit: RowVisitor<'_>) -> io::Result<()> {
        let table = self.shard(space)?.with_database(|database| database.table(space).cloned())?;
        scan_table(&table, &[], keys::STATE_END, visit)
    }

    fn write(&self, space: KeySpace, mut batch: WriteBatch) -> io::Result<()> {
        check_limits(&batch)?;
        let shard = self.shard(space)?;
        shard.with_database(|database| {
            let table = database.table(space)?;
            match self.cold.group(space) {
                Some(cold) => cold.write_above(&mut batch, |batch| table.write(batch))?,
                None => table.write(&batch)?,
            }
            database.count_write();
            free_replaced_pages(batch.len());
            // The keys are recorded after the write. So when a running compaction copies a recorded key, it reads the
            // new value.
            if let Some(changed) = shard.changed.lock().as_mut() {
                changed.extend(batch.into_iter().map(|(key, _)| (space, key)));
            }
            Ok(())
        })
    }

    fn sync(&self) -> io::Result<()> {
        self.shards.iter().try_for_each(|shard| shard.with_database(Database::sync))
    }

    fn file_of(&self, space: KeySpace) -> Option<PathBuf> {
        self.shard(space).ok()?.with_database(|database| Ok(database.file_of_rows())).ok()
    }

    fn disk_space(&self) -> Option<&dyn DiskSpace> {
        Some(self)
    }

    fn cold_tier(&self) -> Option<&ColdTier> {
        Some(&self.cold)
    }

    fn is_volatile(&self) -> bool {
        false
    }

    fn close(&self) {
        self.is_stopping.store(true, Ordering::Release);
        // A running compaction holds this lock, and ends soon.
        let _directories = self.directories.lock();
        self.cold.close();
        for shard in &self.shards {
            // The close waits for running scans, and these may read from the shard. So its lock must be free by then.
            let database = shard.database.write().take();
            close_if_unused(database);
        }
    }
}

fn scan_table(table: &Table, from: &[u8], to: &[u8], visit: RowVisitor<'_>) -> io::Result<()> {
    for row in table.rows(from, Some(to)) {
        let (key, value) = row?;
        if visit(&key, &value)?.is_break() {
            break;
        }
    }
    Ok(())
}

/// Closes the database of a shard, unless a running copy still reads it.
fn close_if_unused(database: Option<Arc<Database>>) {
    database.and_then(Arc::into_inner).into_iter().for_each(Database::close);
}

/// Frees the memory of the pages that a batch with this number of rows has replaced.
///
/// sled frees such pages a few at a time, at a rate that depends on the number of calls. A batch counts as one call. So
/// without this function, a restore of 2 GB needed 14 GB of memory.
fn free_replaced_pages(rows: usize) {
    // Each call frees up to 512 objects.
    (0..rows / 128).for_each(|_| sled::crossbeam_pin().flush());
}
