//! Copies the rows of one shard into a new database while the old database is in use.
//!
//! The rows are copied in key order. Keys that are written during the copy are recorded, and copied again in several
//! rounds. When few recorded keys are left, writes are blocked until the last keys are copied and the new database
//! replaces the old one. A crash before this moment loses only the copy, because the old database is still current.
//!
//! The rows of some tables go to [cold files](crate::store::cold) instead. These become current together with the new database.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::RwLockWriteGuard;
use sled::IVec;

use super::database::Database;
use super::directories::Directories;
use super::table::Table;
use super::tree::Row;
use super::usage::copy_bytes;
use super::{Shard, SledEngine, close_if_unused};
use crate::store::cold::{MakeRoom, Move};
use crate::store::space::RowTotals;
use crate::store::{KeySpace, closed};

/// Number of rows that are copied between two checks of the free disk space.
pub(super) const ROWS_PER_STEP: usize = 256;
/// For smaller rows, a second write of the key needs more space than it saves.
const LARGE_ROW_BYTES: usize = 512;
/// When at most this number of changed keys is left, the last round begins. Writes are blocked during this round.
const FINAL_KEYS: usize = 5_000;
/// During the first copy, changed keys are recorded in memory. If there are more than this number, their rows are
/// copied at once, to limit the memory.
const CHANGED_KEYS_LIMIT: usize = 50_000;
/// If too many changed keys are left after this number of rounds, the compaction fails.
const MAX_ROUNDS: usize = 20;

/// The options of one compaction.
#[derive(Clone, Copy)]
pub(super) struct CopyOptions {
    /// The compaction fails if the copy becomes larger than this, plus the growth of the original meanwhile.
    pub(super) max_bytes: u64,
    /// If true, the compaction sleeps half of the time, so that other work can continue.
    pub(super) is_slow: bool,
    /// If false, no row goes to the cold files.
    pub(super) moves_rows: bool,
    /// The copy omits these rows.
    pub(super) dropped: Option<KeySpace>,
}

/// Sleeps as long as a piece of work has taken, so that other work can continue.
pub(super) fn pause_after(started: Instant) {
    std::thread::sleep(started.elapsed().min(Duration::from_secs(1)));
}

/// The write lock of a shard. No row can change while it is held.
type BlockedShard<'a> = RwLockWriteGuard<'a, Option<Arc<Database>>>;

/// The cold side of a copy, for each group of the shard.
type Moves<'a> = BTreeMap<KeySpace, Move<'a>>;

/// A complete copy that is not current yet.
pub(super) struct ShardCopy<'a> {
    pub(super) database: Database,
    current: BlockedShard<'a>,
    moves: Moves<'a>,
}

/// A running copy.
struct Compaction<'a, 'b> {
    engine: &'a SledEngine,
    shard: &'a Shard,
    old: &'b Database,
    new: &'b Database,
    moves: Moves<'a>,
    options: CopyOptions,
    /// Size of the old database at the beginning.
    old_bytes: u64,
    /// Size of the new database at the last check.
    bytes: u64,
    /// The rows that the first round has copied so far.
    copied: RowTotals,
}

impl SledEngine {
    /// Replaces the database of a shard with a copy. The inner result is an error if the shard has kept its database.
    ///
    /// # Errors
    /// After an outer error, the engine must not be used any more.
    pub(super) fn compact_shard(
        &self,
        directories: &mut Directories,
        number: usize,
        options: CopyOptions,
    ) -> io::Result<io::Result<()>> {
        let shard = &self.shards[number];
        let make_room = |bytes| self.make_room_for_copy(bytes);
        let copied = self.copy_shard(directories, number, options, &make_room);
        *shard.changed.lock() = None;
        let result = match copied {
            Ok(ShardCopy { database, mut current, moves }) => {
                // If the switch fails, it is unknown which database is current. So the shard has none until then.
                let old = current.take();
                moves.values().for_each(Move::keep_files);
                directories.finish(number)?;
                moves.into_values().for_each(|it| it.publish(directories.current(number)));
                *current = Some(Arc::new(database));
                drop(current);
                close_if_unused(old);
                Ok(())
            }
            Err(error) => Err(error),
        };
        if let Err(error) = directories.remove_unused() {
            tracing::warn!(%error, "cannot delete an old database; the next start tries again");
        }
        Ok(result)
    }

    /// Takes the growth of a copy from the reserve. So the free disk space, which decides about new work, stays.
    pub(super) fn make_room_for_copy(&self, bytes: u64) -> io::Result<()> {
        if self.is_stopping.load(Ordering::Acquire) {
            return Err(closed());
        }
        self.reserve.lend(bytes)
    }

    pub(super) fn copy_shard<'a>(
        &'a self,
        directories: &Directories,
        number: usize,
        options: CopyOptions,
        make_room: MakeRoom<'a>,
    ) -> io::Result<ShardCopy<'a>> {
        let shard = &self.shards[number];
        self.reserve.lend(0)?;
        let directory = directories.begin(number)?;
        let new = shard.open_database(&directory)?;
        let begin_move = |space: &KeySpace| {
            let moving = self.cold.group(*space)?.begin_move(make_room);
            Some((*space, if options.moves_rows { moving } else { moving.without_rows() }))
        };
        let moves = shard.spaces.iter().filter_map(begin_move).collect();
        *shard.changed.lock() = Some(BTreeSet::new());
        // Writes that began earlier may not be recorded. The write lock waits until they have ended.
        let old = shard.database.write().clone().ok_or_else(closed)?;
        let copied = RowTotals::default();
        let compaction = Compaction {
            engine: self,
            shard,
            old: &old,
            new: &new,
            moves,
            options,
            old_bytes: old.size(),
            bytes: 0,
            copied,
        };
        match compaction.run(&directory) {
            Ok((current, moves)) => Ok(ShardCopy { database: new, current, moves }),
            Err(error) => {
                new.close();
                Err(error)
            }
        }
    }
}

impl<'a> Compaction<'a, '_> {
    /// `directory` is the directory of the new database.
    fn run(mut self, directory: &Path) -> io::Result<(BlockedShard<'a>, Moves<'a>)> {
        for space in &self.shard.spaces {
            if Some(*space) != self.options.dropped {
                self.copy_all(*space)?;
            }
        }
        self.moves.values_mut().try_for_each(|it| it.store(directory))?;
        let mut rounds = 0;
        while self.copy_changed()? > FINAL_KEYS {
            rounds += 1;
            if rounds > MAX_ROUNDS {
                return Err(io::Error::other("rows change faster than the node can copy them"));
            }
        }
        let current = self.shard.database.write();
        self.copy_changed()?;
        Ok((current, self.moves))
    }

    fn copy_all(&mut self, space: KeySpace) -> io::Result<()> {
        let (from, to) = (self.old.table(space)?, self.new.table(space)?);
        let mut start = Vec::new();
        loop {
            let started = Instant::now();
            let rows: Vec<_> =
                from.rows(&start, None).take(ROWS_PER_STEP).collect::<Result<_, _>>()?;
            let Some((last, _)) = rows.last() else { return Ok(()) };
            start = [&last[..], &[0]].concat();
            let rows = self.move_rows(space, rows)?;
            self.append(to, rows)?;
            self.check_space()?;
            if self.shard.changed.lock().as_ref().map_or(0, BTreeSet::len) > CHANGED_KEYS_LIMIT {
                self.copy_changed()?;
            }
            if self.options.is_slow {
                pause_after(started);
            }
        }
    }

    /// Returns the rows that stay in the database.
    fn move_rows(&mut self, space: KeySpace, rows: Vec<Row>) -> io::Result<Vec<Row>> {
        let Some(moving) = self.moves.get_mut(&space) else { return Ok(rows) };
        let mut hot = Vec::new();
        for (key, value) in rows {
            if !moving.take(&key, &value)? {
                hot.push((key, value));
            }
        }
        Ok(hot)
    }

    /// sled writes a page again at each split, so a copy can have almost three times the size of its rows. The reserve has
    /// room only for the estimate. A copy above it therefore writes the keys first, and the pages split without their values.
    ///
    /// Other copies do not, because such a page needs one read for each row.
    fn append(&mut self, to: &Table, rows: Vec<Row>) -> io::Result<()> {
        let bytes: usize = rows.iter().map(|(key, value)| key.len() + value.len()).sum();
        if self.bytes > copy_bytes(self.copied) && bytes > rows.len() * LARGE_ROW_BYTES {
            rows.iter().try_for_each(|(key, _)| to.set(key, Some(IVec::default())))?;
        }
        self.copied.keys += rows.len() as u64;
        self.copied.bytes += bytes as u64;
        rows.into_iter().try_for_each(|(key, value)| to.set(&key, Some(value)))
    }

    /// Copies the keys that have changed since the last call, and syncs the new database. Returns the number of keys.
    fn copy_changed(&mut self) -> io::Result<usize> {
        let changed = self.shard.changed.lock().as_mut().map(std::mem::take).unwrap_or_default();
        for (count, (space, key)) in changed.iter().enumerate() {
            if count % ROWS_PER_STEP == 0 {
                self.check_space()?;
            }
            let mut value = self.old.table(*space)?.get(key)?;
            if let Some(moving) = self.moves.get(space) {
                value = moving.changed_value(key, value);
            }
            self.new.table(*space)?.set(key, value)?;
        }
        self.new.count_write();
        self.new.sync()?;
        Ok(changed.len())
    }

    fn check_space(&mut self) -> io::Result<()> {
        let before = std::mem::replace(&mut self.bytes, self.new.size());
        let excess = self.bytes.saturating_sub(self.options.max_bytes);
        if excess > 0 && excess > self.old.size().saturating_sub(self.old_bytes) {
            let text = "the copy is larger than the original";
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, text));
        }
        self.engine.make_room_for_copy(self.bytes.saturating_sub(before))
    }
}
