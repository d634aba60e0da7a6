//! The storage engine on disk: the Raft logs are in a [`SegmentLog`], and the state rows are in sled.

use std::io;
use std::ops::{ControlFlow, Range};
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::cold::{ColdOptions, ColdTier};
use super::segments::{SEGMENT_BYTES, SegmentLog};
use super::space::DiskSpace;
use super::state::erase::erase_range;
use super::{KeySpace, KeyValueEngine, RowVisitor, WriteBatch, keys, with_remedy};

/// Name of the directory that contains the database.
pub(crate) const DATABASE_DIRECTORY: &str = "sled";
/// Name of the directory that contains the Raft logs.
pub(crate) const LOG_DIRECTORY: &str = "log";

/// The copy of an old log syncs after this number of keys, to limit its memory.
const KEYS_PER_SYNC: usize = 1024;

/// The settings of a database.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DatabaseOptions {
    /// Number of groups, with the metadata group.
    pub(crate) groups: u32,
    pub(crate) cache_bytes: u64,
    pub(crate) cold: ColdOptions,
}

impl DatabaseOptions {
    #[cfg(test)]
    pub(crate) fn for_test(groups: u32) -> Self {
        Self { groups, cache_bytes: 8 << 20, cold: ColdOptions::default() }
    }
}

/// A [`KeyValueEngine`] that stores its data in the data directory of a node.
pub(crate) struct DiskEngine {
    log: SegmentLog,
    database: Box<dyn KeyValueEngine>,
}

impl DiskEngine {
    /// Creates the log files of a data directory. Older versions stored the Raft logs in the database, so this function
    /// copies those logs. The database keeps them until [`DiskEngine::delete_old_log`], so a start can repeat the copy.
    pub(crate) fn create(directory: &Path, options: DatabaseOptions) -> io::Result<Self> {
        let database = open_database(directory, options)?;
        let log = SegmentLog::create(&directory.join(LOG_DIRECTORY), segment_bytes())?;
        let mut copied = 0;
        database.scan(KeySpace::Log, &[], keys::LOG_END, &mut |key, value| {
            log.write(vec![(key.to_vec(), Some(value.to_vec()))])?;
            copied += 1;
            if copied % KEYS_PER_SYNC == 0 {
                log.sync()?;
            }
            Ok(ControlFlow::Continue(()))
        })?;
        log.sync()?;
        if copied > 0 {
            tracing::info!(
                records = copied,
                "moved the Raft log from the database into its own files"
            );
        }
        Ok(Self { log, database })
    }

    /// Opens a data directory that has log files.
    pub(crate) fn open(directory: &Path, options: DatabaseOptions) -> io::Result<Self> {
        let log = SegmentLog::open(&directory.join(LOG_DIRECTORY))?;
        Ok(Self { log, database: open_database(directory, options)? })
    }

    /// Deletes the Raft logs that an older version has left in the database.
    pub(crate) fn delete_old_log(&self) -> io::Result<()> {
        erase_range(&*self.database, KeySpace::Log, Vec::new()..keys::LOG_END.to_vec(), &|_| true)
            .map(drop)
    }

    /// Opens the engine of a test, which has three groups.
    #[cfg(test)]
    pub(crate) fn for_test(directory: &Path) -> Self {
        let open = if directory.join(LOG_DIRECTORY).exists() { Self::open } else { Self::create };
        open(directory, DatabaseOptions::for_test(3)).unwrap()
    }
}

fn open_database(
    directory: &Path,
    options: DatabaseOptions,
) -> io::Result<Box<dyn KeyValueEngine>> {
    #[cfg(feature = "testing")]
    if crate::testing::simulated_host().is_some() {
        return Ok(Box::new(super::journal::JournalEngine::open(directory, options)?));
    }
    Ok(Box::new(super::sled::SledEngine::open(directory, options)?))
}

fn segment_bytes() -> usize {
    // With small segments, a short simulation creates and deletes many of them.
    #[cfg(feature = "testing")]
    if crate::testing::simulated_host().is_some() {
        return 16 << 10;
    }
    SEGMENT_BYTES
}

impl KeyValueEngine for DiskEngine {
    fn get(&self, space: KeySpace, key: &[u8]) -> io::Result<Option<Bytes>> {
        match space {
            KeySpace::Log => self.log.get(key),
            KeySpace::State(_) => self.database.get(space, key),
        }
    }

    fn scan(
        &self,
        space: KeySpace,
        from: &[u8],
        to: &[u8],
        visit: RowVisitor<'_>,
    ) -> io::Result<()> {
        match space {
            KeySpace::Log => self.log.scan(from, to, visit),
            KeySpace::State(_) => self.database.scan(space, from, to, visit),
        }
    }

    fn scan_part(
        &self,
        space: KeySpace,
        from: &[u8],
        to: &[u8],
        budget: u64,
        visit: RowVisitor<'_>,
    ) -> io::Result<Option<Vec<u8>>> {
        match space {
            KeySpace::Log => self.log.scan(from, to, visit).map(|()| None),
            KeySpace::State(_) => self.database.scan_part(space, from, to, budget, visit),
        }
    }

    fn scan_hot(&self, space: KeySpace, visit: RowVisitor<'_>) -> io::Result<()> {
        self.database.scan_hot(space, visit)
    }

    fn keys(
        &self,
        space: KeySpace,
        range: &Range<Vec<u8>>,
        limit: usize,
    ) -> io::Result<Vec<Vec<u8>>> {
        match space {
            KeySpace::Log => self.log.keys(&range.start, &range.end, limit),
            KeySpace::State(_) => self.database.keys(space, range, limit),
        }
    }

    fn write(&self, space: KeySpace, batch: WriteBatch) -> io::Result<()> {
        match space {
            KeySpace::Log => self.log.write(batch),
            KeySpace::State(_) => self.database.write(space, batch),
        }
    }

    fn sync(&self) -> io::Result<()> {
        self.log.sync().map_err(with_remedy)
    }

    fn sync_rows(&self) -> io::Result<()> {
        self.database.sync()
    }

    fn finished_syncs(&self) -> u64 {
        crate::host::finished_syncs()
    }

    fn file_of(&self, space: KeySpace) -> Option<PathBuf> {
        self.database.file_of(space)
    }

    fn log_bytes(&self) -> u64 {
        self.log.size_on_disk().unwrap_or(0)
    }

    fn replace_log_files(&self) {
        self.log.replace_segments();
    }

    fn is_replacing_log_files(&self) -> bool {
        self.log.is_replacing_segments()
    }

    fn disk_space(&self) -> Option<&dyn DiskSpace> {
        self.database.disk_space()
    }

    fn cold_tier(&self) -> Option<&ColdTier> {
        self.database.cold_tier()
    }

    fn is_volatile(&self) -> bool {
        false
    }

    fn close(&self) {
        self.log.close();
        self.database.close();
    }
}
