//! The database of the state rows. Each node has one sled database.
//!
//! sled's own `flush` writes its buffer to the file but does not sync the disk. Therefore [`SledEngine::sync`] also
//! calls `fdatasync` on the database file. sled does not expose its file descriptor, so the engine opens the file a
//! second time. A sync covers the whole file, so the second descriptor is sufficient. sled's own flush timer is off.
//!
//! After a restart, sled does not reuse the free space in its file. Therefore the node sometimes copies all rows into a
//! new database, which replaces the old one.
//!
//! - [`compaction`]: copies the rows into a new database;
//! - [`databases`]: the folders of the databases, and which database is current.

pub(crate) mod compaction;
pub(crate) mod databases;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use sled::{Db, Tree};

use self::databases::DatabaseFolders;
pub(crate) use self::databases::{LOG_ENDS, STARTS, missing_file};
use super::files::sync_dir;
use super::{KeySpace, KeyValueEngine, RowVisitor, WriteBatch, check_limits, closed, damaged};

/// Older versions stored the Raft logs in this tree.
const LOG_TREE: &str = "raft";

/// A [`KeyValueEngine`] that stores its rows in a sled database.
pub(crate) struct SledEngine {
    open: RwLock<Option<OpenDatabase>>,
    groups: u32,
    cache_bytes: u64,
    databases: Mutex<DatabaseFolders>,
    /// Keys that were written since the running compaction began. `None` if no compaction runs.
    changed: Mutex<Option<BTreeSet<(KeySpace, Vec<u8>)>>>,
    /// Bytes written since the size of the rows was last measured.
    written: AtomicU64,
    /// Time when the size of the rows was last measured.
    last_measured: Mutex<Instant>,
    /// True if the engine is closing. A running compaction then stops.
    closing: AtomicBool,
}

struct OpenDatabase {
    db: Db,
    /// One sled tree for each key space. [`KeySpace::index`] returns the position of the tree.
    trees: Vec<Tree>,
    file: File,
    /// Linux reports a failed write to one sync only. So syncs hold this lock, and all syncs after a failure fail too.
    has_sync_failed: Mutex<bool>,
}

impl SledEngine {
    /// Opens or creates the database in the folder `path`, for the groups `0..groups`.
    pub(crate) fn open(path: &Path, groups: u32, cache_bytes: u64) -> io::Result<Self> {
        let databases = DatabaseFolders::open(path)?;
        let open = OpenDatabase::new(&databases.current(), groups, cache_bytes)?;
        open.sync_all(&databases.current())?;
        Ok(Self {
            open: RwLock::new(Some(open)),
            groups,
            cache_bytes,
            databases: Mutex::new(databases),
            changed: Mutex::new(None),
            // The first compaction check must measure the size of the rows, because sled cannot reuse the free space
            // from before the start. This high value causes the measurement.
            written: AtomicU64::new(u64::MAX >> 1),
            last_measured: Mutex::new(Instant::now()),
            closing: AtomicBool::new(false),
        })
    }

    fn with_open<T>(&self, f: impl FnOnce(&OpenDatabase) -> io::Result<T>) -> io::Result<T> {
        let open = self.open.read();
        f(open.as_ref().ok_or_else(closed)?)
    }
}

impl OpenDatabase {
    /// Opens or creates one sled database.
    ///
    /// If the process was killed, sled may have left an incomplete snapshot of its page table. The data is complete,
    /// but sled cannot open the database. In that case this function removes the incomplete snapshot and tries once
    /// more.
    fn new(path: &Path, groups: u32, cache_bytes: u64) -> io::Result<Self> {
        let db = match open_db(path, cache_bytes) {
            Ok(db) => db,
            Err(first) => {
                if !remove_unfinished_snapshots(path)? {
                    return Err(first);
                }
                tracing::warn!(
                    path = %path.display(),
                    error = %first,
                    "removed an incomplete page table snapshot, opening the database again"
                );
                open_db(path, cache_bytes)?
            }
        };
        let names =
            [LOG_TREE.to_owned()].into_iter().chain((0..groups).map(|id| format!("sm/{id}")));
        let trees = names.map(|name| db.open_tree(name).map_err(to_io));
        let trees = trees.collect::<io::Result<Vec<_>>>()?;
        let file = File::open(path.join("db"))?;
        Ok(Self { db, trees, file, has_sync_failed: Mutex::new(false) })
    }

    /// Syncs the database file and the folders that contain it.
    fn sync_all(&self, path: &Path) -> io::Result<()> {
        self.db.flush().map_err(to_io)?;
        self.file.sync_all()?;
        sync_dir(path)?;
        path.parent().map_or(Ok(()), sync_dir)
    }

    /// Makes all earlier writes durable.
    fn sync(&self) -> io::Result<()> {
        self.db.flush().map_err(to_io)?;
        let mut has_failed = self.has_sync_failed.lock();
        if *has_failed {
            return Err(io::Error::other("an earlier sync of the database has failed"));
        }
        self.file.sync_data().inspect_err(|_| *has_failed = true)
    }

    /// Closes the database. When this method returns, the folder can be opened again.
    fn close(self) {
        let Self { db, trees, file, .. } = self;
        drop((db, trees));
        // Scans and background jobs of sled can keep the database and its file lock for a short time. Therefore this
        // method waits for the file lock. Otherwise the next process that opens the folder would fail.
        if let Err(error) = file.lock() {
            tracing::warn!(%error, "cannot check whether sled has released the database file");
        }
    }

    fn tree(&self, space: KeySpace) -> io::Result<&Tree> {
        let tree = self.trees.get(space.index());
        tree.ok_or_else(|| io::Error::other(format!("{space:?} does not exist in this database")))
    }
}

impl KeySpace {
    /// Position of the sled tree that contains this key space.
    fn index(self) -> usize {
        match self {
            KeySpace::Log => 0,
            KeySpace::State(group) => group as usize + 1,
        }
    }
}

impl KeyValueEngine for SledEngine {
    fn get(&self, space: KeySpace, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.with_open(|open| {
            let value = open.tree(space)?.get(key).map_err(to_io)?;
            Ok(value.map(|value| Bytes::copy_from_slice(&value)))
        })
    }

    fn scan(
        &self,
        space: KeySpace,
        from: &[u8],
        to: &[u8],
        visit: RowVisitor<'_>,
    ) -> io::Result<()> {
        if from >= to {
            return Ok(());
        }
        // The function `visit` may read from the engine, so the lock is released before the scan.
        let tree = self.with_open(|open| Ok(open.tree(space)?.clone()))?;
        for item in tree.range(from..to) {
            let (key, value) = item.map_err(to_io)?;
            if visit(&key, &value)?.is_break() {
                break;
            }
        }
        Ok(())
    }

    fn write(&self, space: KeySpace, batch: WriteBatch) -> io::Result<()> {
        check_limits(&batch)?;
        let mut writes = sled::Batch::default();
        for (key, value) in &batch {
            match value {
                Some(value) => writes.insert(&key[..], &value[..]),
                None => writes.remove(&key[..]),
            }
        }
        let bytes = batch.iter().map(|(key, value)| row_bytes(key, value.as_deref())).sum();
        self.written.fetch_add(bytes, Ordering::Relaxed);
        self.with_open(|open| {
            open.tree(space)?.apply_batch(writes).map_err(to_io)?;
            free_replaced_pages(batch.len());
            // The keys are recorded after the write. So when a running compaction copies a recorded key, it reads the
            // new value.
            if let Some(changed) = self.changed.lock().as_mut() {
                changed.extend(batch.into_iter().map(|(key, _)| (space, key)));
            }
            Ok(())
        })
    }

    fn sync(&self) -> io::Result<()> {
        self.with_open(OpenDatabase::sync)
    }

    fn size_on_disk(&self) -> u64 {
        self.with_open(|open| open.db.size_on_disk().map_err(to_io)).unwrap_or(0)
    }

    fn is_volatile(&self) -> bool {
        false
    }

    fn compact(&self, disk_is_short: bool) -> io::Result<()> {
        let interval = compaction::MEASURE_INTERVAL_WHILE_DISK_IS_SHORT;
        self.compact_above(compaction::MIN_FILE_BYTES, disk_is_short.then_some(interval)).map(drop)
    }

    fn close(&self) {
        self.closing.store(true, Ordering::Release);
        // A running compaction holds this lock. The compaction stops soon, because `closing` is set.
        let _databases = self.databases.lock();
        if let Some(open) = self.open.write().take() {
            open.close();
        }
    }
}

/// Frees the memory of the pages that a batch with this number of rows has replaced.
///
/// sled frees such pages a few at a time, at a rate that depends on the number of calls. A batch counts as one call. So
/// without this function, a restore of 2 GB needed 14 GB of memory.
fn free_replaced_pages(rows: usize) {
    // Each call frees up to 512 objects.
    (0..rows / 128).for_each(|_| sled::crossbeam_pin().flush());
}

/// Size of a row in bytes: key and value.
fn row_bytes(key: &[u8], value: Option<&[u8]>) -> u64 {
    (key.len() + value.map_or(0, <[u8]>::len)) as u64
}

fn open_db(path: &Path, cache_bytes: u64) -> io::Result<Db> {
    let config = sled::Config::new().path(path).cache_capacity(cache_bytes).flush_every_ms(None);
    // For some kinds of corrupt data, sled panics instead of returning an error.
    match catch_unwind(AssertUnwindSafe(|| config.open())) {
        Ok(result) => result.map_err(to_io),
        Err(_) => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "sled panicked while it opened the database",
        )),
    }
}

/// Removes incomplete snapshots of sled's page table. Returns true if there was one.
fn remove_unfinished_snapshots(path: &Path) -> io::Result<bool> {
    let mut removed = false;
    for entry in fs::read_dir(path)? {
        let file: PathBuf = entry?.path();
        if file.extension().is_some_and(|extension| extension == "generating") {
            fs::remove_file(&file)?;
            removed = true;
        }
    }
    Ok(removed)
}

fn to_io(error: sled::Error) -> io::Error {
    match error {
        sled::Error::Io(error) => super::with_remedy(error),
        sled::Error::Corruption { .. } => damaged("a page of the database is corrupt"),
        other => io::Error::other(other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The test uses many databases at once. They share the few background threads of sled, so sled keeps the files of
    /// a closed database open for longer.
    #[test]
    fn closed_database_opens_again_at_once() {
        std::thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| {
                    let dir = tempfile::tempdir().unwrap();
                    for round in 0..50_u32 {
                        let engine = SledEngine::open(dir.path(), 1, 16 << 20).unwrap();
                        let row = |row: u32| (row.to_be_bytes().to_vec(), Some(vec![7; 4096]));
                        engine.write(KeySpace::State(0), (0..200).map(row).collect()).unwrap();
                        if round % 2 == 0 {
                            engine.sync().unwrap();
                        }
                        engine.close();
                    }
                });
            }
        });
    }

    #[test]
    fn failed_sync_is_never_repeated() {
        let dir = tempfile::tempdir().unwrap();
        let mut database = OpenDatabase::new(dir.path(), 1, 16 << 20).unwrap();
        // A pipe cannot be synced.
        let pipe = File::from(std::os::fd::OwnedFd::from(io::pipe().unwrap().0));
        let file = std::mem::replace(&mut database.file, pipe);
        database.sync().unwrap_err();
        database.file = file;
        database.sync().unwrap_err();
    }

    #[test]
    fn unfinished_page_table_snapshot_does_not_block_opening() {
        let dir = tempfile::tempdir().unwrap();
        let engine = SledEngine::open(dir.path(), 1, 16 << 20).unwrap();
        let path = engine.databases.lock().current();
        engine.write(KeySpace::State(0), vec![(b"k".to_vec(), Some(b"v".to_vec()))]).unwrap();
        engine.sync().unwrap();
        engine.close();
        drop(engine);

        fs::write(path.join("snap.0000000000000FFF.generating"), b"half").unwrap();
        assert!(remove_unfinished_snapshots(&path).unwrap());
        assert!(!remove_unfinished_snapshots(&path).unwrap());
        let engine = SledEngine::open(dir.path(), 1, 16 << 20).unwrap();
        assert_eq!(engine.get(KeySpace::State(0), b"k").unwrap().as_deref(), Some(&b"v"[..]));
    }
}
