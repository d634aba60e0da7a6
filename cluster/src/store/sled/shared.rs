//! Splits the shared database of format 3 and older, which has the rows of all shards. A start does this before it serves.
//!
//! Each shard gets its own database, as in a compaction. An interrupted split goes on with the shards that have none.
//!
//! On a full disk, releases up to 0.1.3 have *frozen* the trees of this database. The tree `changes/NAME` then has all that came later:
//!
//! ```text
//! 'D' n:u64     the nth record with the positions of deleted rows
//! 'R' key       a row that was written later. It hides a frozen row with this key
//! ```

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::time::Instant;

use prost::Message as _;

use super::database::Database;
use super::directories::{Directories, shard_count};
use super::spaces_of;
use super::tree::{Row, range};
use super::usage::copy_bytes;
use crate::store::disk::{DATABASE_DIRECTORY, DatabaseOptions};
use crate::store::reserve::Reserve;
use crate::store::space::RowTotals;
use crate::store::{KeySpace, corrupt};

const DELETED: u8 = b'D';
const ROW: u8 = b'R';

/// Deleted positions in ascending order. Each one is stored as the difference to the one before.
#[derive(prost::Message)]
struct DeletedRows {
    #[prost(uint64, repeated, tag = "1")]
    differences: Vec<u64>,
}

/// The copy does not fit on the disk.
#[derive(Debug, thiserror::Error)]
#[error("{mib} MiB of disk space are missing")]
pub(crate) struct MissingSpace {
    pub(crate) mib: u64,
}

/// A shared database whose copy fits on the disk.
pub(crate) struct SharedDatabase {
    database: Database,
    directories: Directories,
    reserve: Reserve,
    options: DatabaseOptions,
}

impl SharedDatabase {
    /// Returns `None` if each shard has its own database.
    ///
    /// # Errors
    /// With [`MissingSpace`], if the copy does not fit. No row has changed then.
    pub(crate) fn open(data: &Path, options: DatabaseOptions) -> io::Result<Option<Self>> {
        // The simulation has no sled.
        #[cfg(feature = "testing")]
        if crate::testing::simulated_host().is_some() {
            return Ok(None);
        }
        let directories = Directories::open(&data.join(DATABASE_DIRECTORY), options.groups)?;
        let Some(directory) = directories.shared() else { return Ok(None) };
        let spaces = Vec::from_iter(
            (0..shard_count(options.groups)).flat_map(|it| spaces_of(it, options.groups)),
        );
        let database = Database::open(&directory, &spaces, options.cache_bytes / 2)?;
        let shared = Self { database, directories, reserve: Reserve::new(data), options };
        shared.directories.remove_unused()?;
        match shared.missing_bytes()? {
            0 => Ok(Some(shared)),
            bytes => {
                shared.database.close();
                Err(io::Error::other(MissingSpace { mib: bytes.div_ceil(1 << 20) }))
            }
        }
    }

    /// Gives each shard its own database, and deletes the shared one. Older versions must not open the directory any more.
    pub(crate) fn split(mut self) -> io::Result<()> {
        let started = Instant::now();
        self.reserve.lend(self.reserve.bytes())?;
        for shard in self.open_shards() {
            self.copy_shard(shard)?;
        }
        self.database.close();
        self.directories.remove_unused()?;
        tracing::info!(took = ?started.elapsed(), "split the database into shards");
        Ok(())
    }

    /// The shards that have no database of their own.
    fn open_shards(&self) -> Vec<usize> {
        (0..shard_count(self.options.groups))
            .filter(|it| self.directories.own(*it).is_none())
            .collect()
    }

    fn missing_bytes(&self) -> io::Result<u64> {
        let disk = self.reserve.disk()?;
        // An interrupted split may have used this room, and must still go on.
        let is_first = self.open_shards().len() == shard_count(self.options.groups);
        let mut needed = if is_first { disk.start_bytes() } else { 0 };
        for shard in self.open_shards() {
            let mut rows = RowTotals::default();
            self.visit_rows(shard, |_, (key, value)| {
                rows.keys += 1;
                rows.bytes += (key.len() + value.len()) as u64;
                Ok(())
            })?;
            needed += copy_bytes(rows);
        }
        Ok(needed.saturating_sub(disk.free + self.reserve.bytes()))
    }

    fn copy_shard(&mut self, shard: usize) -> io::Result<()> {
        let spaces = spaces_of(shard, self.options.groups);
        let copy =
            Database::open(&self.directories.begin(shard)?, &spaces, self.options.cache_bytes / 2)?;
        self.visit_rows(shard, |space, (key, value)| copy.table(space)?.set(&key, Some(value)))?;
        copy.count_write();
        copy.sync()?;
        copy.close();
        self.directories.finish(shard)
    }

    /// A row that has changed since its tree was frozen comes a second time, with its new value.
    fn visit_rows(
        &self,
        shard: usize,
        mut visit: impl FnMut(KeySpace, Row) -> io::Result<()>,
    ) -> io::Result<()> {
        for space in spaces_of(shard, self.options.groups) {
            let table = self.database.table(space)?;
            let changes =
                self.database.existing_tree(&[b"changes/", &table.name()[..]].concat())?;
            let changed =
                |kind: u8| changes.iter().flat_map(move |it| range(it, &[kind], Some(&[kind + 1])));
            let deleted = deleted_positions(changed(DELETED))?;
            for (position, row) in (0..).zip(table.rows(&[], None)) {
                let row = row?;
                if !deleted.contains(&position) {
                    visit(space, row)?;
                }
            }
            for row in changed(ROW) {
                let (key, value) = row?;
                visit(space, (key[1..].into(), value))?;
            }
        }
        Ok(())
    }
}

fn deleted_positions(records: impl Iterator<Item = io::Result<Row>>) -> io::Result<BTreeSet<u64>> {
    let mut positions = BTreeSet::new();
    for row in records {
        let record =
            DeletedRows::decode(&row?.1[..]).map_err(|_| corrupt("record of deleted rows"))?;
        let mut position = 0_u64;
        for difference in record.differences {
            position = position.saturating_add(difference);
            positions.insert(position);
        }
    }
    Ok(positions)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::KeyValueEngine as _;
    use crate::store::sled::SledEngine;

    #[test]
    fn a_split_that_ends_at_any_step_goes_on_at_the_next_start() {
        let (options, row) = (DatabaseOptions::for_test(3), |group: u32| vec![group as u8; 9]);
        for finished_shards in 0..=3 {
            let data = tempfile::tempdir().unwrap();
            std::fs::create_dir_all(data.path().join("sled/1")).unwrap();
            let open = || SharedDatabase::open(data.path(), options).unwrap();
            let mut shared = open().unwrap();
            for group in 0..3 {
                let table = shared.database.table(KeySpace::State(group)).unwrap();
                table.set(b"key", Some(row(group).into())).unwrap();
            }
            shared.database.count_write();
            shared.database.sync().unwrap();
            (0..finished_shards).for_each(|shard| shared.copy_shard(shard).unwrap());
            if finished_shards < 3 {
                let unfinished = shared.directories.begin(finished_shards).unwrap();
                std::fs::write(unfinished.join("db"), "half").unwrap();
            }
            shared.database.close();

            open().into_iter().for_each(|shared| shared.split().unwrap());
            let engine = SledEngine::open(data.path(), options).unwrap();
            for group in 0..3 {
                assert_eq!(
                    engine.get(KeySpace::State(group), b"key").unwrap().unwrap(),
                    row(group)
                );
            }
            assert!(!data.path().join("sled/1").exists());
        }
    }
}
