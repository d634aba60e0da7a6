//! The shared database of format 3 and older, which has the rows of all shards.
//!
//! The node *splits* it: a compaction gives each shard its own database. But the disk may be too full for that, or an older version may
//! still need the directory. Until then, a [`SledEngine`] runs on the shared database, with other rules for the disk space.
//!
//! - [`split`]: the split, and the preparation of a purge that makes room for it;
//! - [`space`]: keeps the disk from filling up;
//! - [`table`] and [`frozen`]: delete rows with almost no disk space.

mod frozen;
mod space;
mod split;
mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Instant;

use bytes::Bytes;
use parking_lot::Mutex;

use self::split::SplitState;
use self::table::SharedTable;
use super::database::{Database, Sharing, Tables};
use super::directories::Directories;
use super::{SledEngine, database_cache_bytes, spaces};
use crate::store::cold::ColdTier;
use crate::store::disk::DatabaseOptions;
use crate::store::space::DiskSpace;
use crate::store::{KeySpace, KeyValueEngine, RowVisitor, WriteBatch};

/// The engine of a directory that had a shared database at the start of the node.
pub(super) struct SharedEngine {
    engine: SledEngine,
    /// These references are weak, because a table keeps its database open.
    tables: BTreeMap<KeySpace, Weak<SharedTable>>,
    split: SplitState,
    /// Time and free bytes of the last write on an almost full disk.
    last_write: Mutex<Option<(Instant, u64)>>,
}

impl SharedEngine {
    /// `shared` is the directory of the shared database.
    pub(super) fn open(
        data: &Path,
        options: DatabaseOptions,
        directories: Directories,
        shared: &Path,
    ) -> io::Result<Self> {
        let (cache_bytes, mut tables) = (database_cache_bytes(data, options), BTreeMap::new());
        let database = Database::open_with(shared, cache_bytes, Sharing::AllShards, |db| {
            let mut opened = Tables::new();
            for space in spaces(options.groups) {
                let table = Arc::new(SharedTable::open(db, space)?);
                tables.insert(space, Arc::downgrade(&table));
                opened.insert(space, table);
            }
            Ok(opened)
        })?;
        let engine =
            SledEngine::with_directories(data, options, directories, Some(&Arc::new(database)))?;
        Ok(Self { engine, tables, split: SplitState::default(), last_write: Mutex::default() })
    }

    /// The numbers of the shards that still use the shared database.
    fn shared_shards(&self) -> Vec<usize> {
        let is_shared = |shard: &usize| {
            let sharing = self.engine.shards[*shard].with_database(|it| Ok(it.sharing));
            matches!(sharing, Ok(Sharing::AllShards))
        };
        (0..self.engine.shards.len()).filter(is_shared).collect()
    }

    /// The size of the shared database. `None` after the split.
    fn shared_bytes(&self) -> Option<u64> {
        self.engine.shards.iter().find_map(|shard| shard.file_bytes_if(Sharing::AllShards))
    }
}

impl KeyValueEngine for SharedEngine {
    fn get(&self, space: KeySpace, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.engine.get(space, key)
    }

    fn scan(
        &self,
        space: KeySpace,
        from: &[u8],
        to: &[u8],
        visit: RowVisitor<'_>,
    ) -> io::Result<()> {
        self.engine.scan(space, from, to, visit)
    }

    fn scan_part(
        &self,
        space: KeySpace,
        from: &[u8],
        to: &[u8],
        budget: u64,
        visit: RowVisitor<'_>,
    ) -> io::Result<Option<Vec<u8>>> {
        self.engine.scan_part(space, from, to, budget, visit)
    }

    fn scan_hot(&self, space: KeySpace, visit: RowVisitor<'_>) -> io::Result<()> {
        self.engine.scan_hot(space, visit)
    }

    fn write(&self, space: KeySpace, batch: WriteBatch) -> io::Result<()> {
        self.engine.write(space, batch)
    }

    fn sync(&self) -> io::Result<()> {
        self.engine.sync()
    }

    fn file_of(&self, space: KeySpace) -> Option<PathBuf> {
        self.engine.file_of(space)
    }

    fn disk_space(&self) -> Option<&dyn DiskSpace> {
        if self.has_shared_database() { Some(self) } else { self.engine.disk_space() }
    }

    fn cold_tier(&self) -> Option<&ColdTier> {
        self.engine.cold_tier()
    }

    fn is_volatile(&self) -> bool {
        false
    }

    fn close(&self) {
        self.engine.close();
    }
}
