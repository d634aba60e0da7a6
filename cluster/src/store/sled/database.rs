//! One open sled database.
//!
//! sled's `flush` waits until its buffers are written, and the package `durahub-real-sync` makes each such write
//! durable. [`Database::sync`] also syncs a second descriptor of the file. Linux reports a failed write once per
//! descriptor, and one of sled's threads could take this report from another.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use durahub_real_sync::BeforeSync;
use parking_lot::Mutex;
use sled::{Db, Tree};

use super::blobs::Blobs;
use super::directories::ROWS;
use super::table::{BATCH_GATE, Table};
use super::tree::to_io;
use crate::store::files::{self, sync_dir};
use crate::store::{KeySpace, damaged, with_remedy};
use crate::{host, platform};

pub(super) struct Database {
    db: Db,
    tables: BTreeMap<KeySpace, Table>,
    directory: PathBuf,
    file: File,
    blobs: Arc<Blobs>,
    /// sled also syncs by itself, and then overwrites the pages that a blob has replaced.
    _before_sync: BeforeSync,
    /// Number of finished writes.
    writes: AtomicU64,
    /// Number of durable writes, or the first failure. After a failure, a sync could succeed without the data.
    synced: Mutex<io::Result<u64>>,
}

impl Database {
    /// Opens or creates a database in `directory`, and syncs it.
    pub(super) fn open(
        directory: &Path,
        spaces: &[KeySpace],
        cache_bytes: u64,
    ) -> io::Result<Self> {
        // Windows cannot lock a file that is open only for appends.
        let file = files::open(
            &directory.join(ROWS),
            File::options().create(true).read(true).append(true),
        )?;
        let blobs = Arc::new(Blobs::of(directory));
        let _before_sync = BeforeSync::new(&file, {
            let blobs = blobs.clone();
            move || blobs.sync()
        })?;
        // A killed process may have left unsynced writes. sled will overwrite the pages that they have replaced.
        blobs.sync()?;
        file.sync_data()?;
        let db = match open_sled(directory, cache_bytes) {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                remove_derived_files(directory)?;
                tracing::warn!(
                    path = %directory.display(),
                    %error,
                    "the database does not open, so the node builds its page table again"
                );
                open_sled(directory, cache_bytes)?
            }
            opened => opened?,
        };
        let open_table = |space: &KeySpace| Ok((*space, Table::open(&db, *space)?));
        let tables = spaces.iter().map(open_table).collect::<io::Result<_>>()?;
        flush_sled(&db)?;
        file.sync_all()?;
        sync_dir(directory)?;
        directory.parent().map_or(Ok(()), sync_dir)?;
        let (writes, synced) = (AtomicU64::new(0), Mutex::new(Ok(0)));
        let directory = directory.to_owned();
        Ok(Self { db, tables, directory, file, blobs, _before_sync, writes, synced })
    }

    pub(super) fn table(&self, space: KeySpace) -> io::Result<&Table> {
        let table = self.tables.get(&space);
        table.ok_or_else(|| io::Error::other(format!("{space:?} does not exist in this database")))
    }

    /// Returns a tree that is no table, without creating it.
    pub(super) fn existing_tree(&self, name: &[u8]) -> io::Result<Option<Tree>> {
        let exists = self.db.tree_names().iter().any(|it| it == name);
        exists.then(|| self.db.open_tree(name).map_err(to_io)).transpose()
    }

    /// Must be called after each write to a table. Otherwise the next sync may do nothing.
    pub(super) fn count_write(&self) {
        self.writes.fetch_add(1, Ordering::Release);
    }

    /// Makes all earlier writes durable.
    pub(super) fn sync(&self) -> io::Result<()> {
        let writes = self.writes.load(Ordering::Acquire);
        let mut synced = self.synced.lock();
        if synced.as_ref().is_ok_and(|synced| *synced < writes) {
            *synced = self.flush().map(|()| writes);
        }
        synced.as_ref().map(drop).map_err(|error| io::Error::new(error.kind(), error.to_string()))
    }

    fn flush(&self) -> io::Result<()> {
        let flushed_bytes = flush_sled(&self.db)?;
        if flushed_bytes > 0 && !durahub_real_sync::is_in_effect() {
            return Err(io::Error::other(
                "this build of the binary does not sync the database, because the linker has ignored the package \
                 durahub-real-sync",
            ));
        }
        self.blobs.sync().and_then(|()| host::sync_data(&self.file)).map_err(with_remedy)
    }

    pub(super) fn file_of_rows(&self) -> PathBuf {
        self.directory.join(ROWS)
    }

    /// Size of the files in bytes. Blobs do not count: sled keeps replaced ones, but a copy would have as many.
    pub(super) fn size(&self) -> u64 {
        let files = fs::read_dir(&self.directory).into_iter().flatten();
        // On Windows, the entry of a directory has an old size while the file is open.
        let files = files.filter_map(|file| fs::metadata(file.ok()?.path()).ok());
        files.filter(fs::Metadata::is_file).map(|file| file.len()).sum()
    }

    /// Closes the database. When this method returns, the directory can be opened again.
    pub(super) fn close(self) {
        let Self { db, tables, file, .. } = self;
        // sled syncs a database when it is dropped.
        let gate = BATCH_GATE.read();
        drop((db, tables));
        drop(gate);
        // Scans and background jobs of sled can keep the database and its file lock for a short time. Therefore this
        // method waits for the file lock. Otherwise the next process that opens the directory would fail.
        if let Err(error) = file.lock() {
            tracing::warn!(%error, "cannot check whether sled has released the database file");
        }
    }
}

/// Returns the number of written bytes.
fn flush_sled(db: &Db) -> io::Result<usize> {
    let _gate = BATCH_GATE.read();
    db.flush().map_err(to_io)
}

fn open_sled(directory: &Path, cache_bytes: u64) -> io::Result<Db> {
    // A compaction frees the space, so sled needs no thread of its own.
    let config =
        sled::Config::new().path(directory).cache_capacity(cache_bytes).flush_every_ms(None);
    // For some kinds of corrupt data, sled panics instead of returning an error.
    platform::when_released(directory, || match catch_unwind(AssertUnwindSafe(|| config.open())) {
        // sled reports a damaged file `conf` in this way.
        Ok(Err(sled::Error::Unsupported(text))) => Err(damaged(text)),
        Ok(result) => result.map_err(to_io),
        Err(_) => Err(damaged("sled panicked while it opened the database")),
    })
}

/// Deletes sled's settings and the snapshots of its page table. sled writes both again from the file of the rows.
fn remove_derived_files(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_name().to_str().is_some_and(|it| it == "conf" || it.starts_with("snap.")) {
            platform::remove_file(entry.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const STATE: KeySpace = KeySpace::State(0);

    fn open(directory: &Path) -> Database {
        Database::open(directory, &[STATE], 16 << 20).unwrap()
    }

    fn put(database: &Database, key: u32) {
        database.table(STATE).unwrap().set(&key.to_be_bytes(), Some(vec![7; 4096].into())).unwrap();
        database.count_write();
    }

    /// The test uses many databases at once. They share the few background threads of sled, so sled keeps the files of
    /// a closed database open for longer.
    #[test]
    #[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
    fn closed_database_opens_again_at_once() {
        std::thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| {
                    let dir = tempfile::tempdir().unwrap();
                    for round in 0..50_u32 {
                        let database = open(dir.path());
                        (0..200).for_each(|key| put(&database, key));
                        if round % 2 == 0 {
                            database.sync().unwrap();
                        }
                        database.close();
                    }
                });
            }
        });
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn reads_go_on_while_a_batch_waits_for_a_sync() {
        use crate::wait::received;

        let dir = tempfile::tempdir().unwrap();
        let mut database = open(dir.path());
        put(&database, 1);
        let (begun, has_begun) = std::sync::mpsc::channel();
        let disk = Arc::new(Mutex::new(()));
        let slow_sync = BeforeSync::new(&database.file, {
            let disk = Arc::clone(&disk);
            move || {
                let _ = begun.send(());
                drop(disk.lock());
                Ok(())
            }
        });
        drop(std::mem::replace(&mut database._before_sync, slow_sync.unwrap()));
        let table = database.table(STATE).unwrap();
        std::thread::scope(|scope| {
            let _busy_disk = disk.lock();
            scope.spawn(|| database.sync().unwrap());
            received("the sync has begun", &has_begun);
            scope.spawn(|| table.write(&vec![(vec![2], None)]).unwrap());
            // Nothing shows when the batch has reached its lock.
            std::thread::sleep(std::time::Duration::from_millis(100));
            let (done, is_done) = std::sync::mpsc::channel();
            scope.spawn(move || done.send(table.get(&1_u32.to_be_bytes()).unwrap()));
            assert!(received("the read has ended", &is_done).is_some());
        });
    }

    #[test]
    #[cfg(unix)]
    fn failed_sync_is_never_repeated() {
        let dir = tempfile::tempdir().unwrap();
        let mut database = open(dir.path());
        put(&database, 1);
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
        let database = open(dir.path());
        put(&database, 1);
        database.sync().unwrap();
        database.close();
        fs::write(dir.path().join("snap.0000000000000FFF.generating"), b"half").unwrap();
        assert_eq!(open(dir.path()).table(STATE).unwrap().rows(&[], None).count(), 1);
    }
}
