//! Adds a run: with the rows that a compaction moves out of the database, or with those of a snapshot.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use super::group::{Change, ColdGroup, RunWriter};
use super::runs::{ColdRows, Run};
use super::{MakeRoom, manifest, table_of};
use crate::store::space::Urgency;

/// The cold side of a compaction. Nothing changes until the new database is current, and [`Move::publish`] is called.
pub(crate) struct Move<'a> {
    change: Change<'a>,
    /// False if the files are unchecked or damaged. All rows then stay where they are.
    is_active: bool,
    tables: &'static [u8],
    old: Arc<ColdRows>,
    new: ColdRows,
    writer: RunWriter<'a>,
}

impl ColdGroup {
    pub(crate) fn begin_move<'a>(&'a self, make_room: MakeRoom<'a>) -> Move<'a> {
        let change = self.change();
        // In this order, no row moves after `stop_moves` has seen a group without cold rows.
        let tables = self.shared.moved_tables();
        let (is_active, old) = (self.may_change(), self.rows());
        let new = match is_active && old.runs.is_empty() {
            true => ColdRows::default(),
            false => ColdRows::clone(&old),
        };
        Move { change, is_active, tables, old, new, writer: RunWriter::new(self, make_room) }
    }

    /// Begins a move that takes no rows, and so needs no new database. It ends with [`Move::commit`]. Returns `None` if it
    /// could change nothing.
    pub(crate) fn begin_deletions<'a>(&'a self, make_room: MakeRoom<'a>) -> Option<Move<'a>> {
        let moving = self.begin_move(make_room).without_rows();
        (moving.is_active && !moving.old.runs.is_empty()).then_some(moving)
    }

    /// How many bytes of rows a caller of [`ColdGroup::add_new_rows`] should collect.
    pub(crate) fn load_bytes(&self) -> u64 {
        self.shared.load_bytes
    }

    /// Stores rows and chunks whose keys exist neither here nor in the database. They are durable at once.
    pub(crate) fn add_new_rows(
        &self,
        mut rows: Vec<(Vec<u8>, Vec<u8>)>,
        make_room: MakeRoom<'_>,
    ) -> io::Result<()> {
        rows.sort_unstable();
        let change = self.change();
        let (mut new, mut writer) =
            (ColdRows::clone(&self.rows()), RunWriter::new(self, make_room));
        for (key, value) in rows {
            new.add_live(&key, &value);
            writer.add(&key, &value)?;
        }
        new.add_run(&mut writer)?;
        change.commit(new)?;
        self.dead_ranges.forget_all();
        drop(change);
        // A restore has no task that merges.
        while self.merge_step(Urgency::Busy, make_room) {}
        Ok(())
    }
}

impl Move<'_> {
    /// Leaves all rows in the database. The cold rows that they hide still die.
    pub(crate) fn without_rows(self) -> Self {
        Self { tables: &[], ..self }
    }

    /// Receives each entry of the old database in key order. Returns true if the new database must omit it.
    pub(crate) fn take(&mut self, key: &[u8], value: &[u8]) -> io::Result<bool> {
        let moves = table_of(key).is_some_and(|table| self.tables.contains(&table));
        if !self.is_active || !(moves || self.old.has_table_of(key)) {
            return Ok(false);
        }
        // A row that stays in the database still makes the cold row with its key useless.
        let cold_value = if moves { value } else { &[] };
        let old = self.old.get(key)?;
        if old.as_deref().unwrap_or_default() != cold_value {
            if let Some(old) = old {
                self.new.live.remove(key, &old);
                self.new.first_death.get_or_insert_with(unix_seconds);
            }
            if !cold_value.is_empty() {
                self.new.add_live(key, cold_value);
            }
            self.writer.add(key, cold_value)?;
        }
        Ok(moves || value.is_empty())
    }

    /// The first stored key at or after `from` that can hide a cold row.
    pub(crate) fn next_cold_key(&self, from: &[u8]) -> Option<Vec<u8>> {
        self.old.next_cold_key(from)
    }

    /// Adds the run below the current database, in which the taken entries must be durable. Returns the size of the rows that
    /// have died.
    pub(crate) fn commit(mut self) -> io::Result<u64> {
        let dead_bytes = self.old.live.bytes.saturating_sub(self.new.live.bytes);
        if dead_bytes > 0 {
            self.new.add_run(&mut self.writer)?;
            self.change.commit(self.new)?;
        }
        Ok(dead_bytes)
    }

    /// Translates the entry of a key that has changed during the move, from the old database to the new one.
    ///
    /// Say that a row has moved, and is deleted a moment later. The old database has nothing to hide, but the new one has.
    pub(crate) fn changed_value<V: AsRef<[u8]> + Default>(
        &self,
        key: &[u8],
        value: Option<V>,
    ) -> Option<V> {
        let value = value.filter(|value| !self.old.is_tombstone(key, value.as_ref()));
        value.or_else(|| self.new.has_table_of(key).then(V::default))
    }

    /// Syncs the new files, and writes the manifest of the new database.
    pub(crate) fn store(&mut self, database: &Path) -> io::Result<()> {
        self.new.add_run(&mut self.writer)?;
        manifest::write(database, self.change.group.number, &self.new)
    }

    /// Must be called before the new database can become current. The new files then outlive an error.
    pub(crate) fn keep_files(&self) {
        self.new.files().for_each(|file| file.set_listed(true));
    }

    /// Makes the new rows current. The caller excludes all readers and writers of the database.
    pub(crate) fn publish(mut self, database: PathBuf) {
        *self.change.database = database;
        self.change.publish(self.new);
    }
}

impl ColdRows {
    fn add_live(&mut self, key: &[u8], value: &[u8]) {
        self.live.add(key, value);
        self.tables.extend(table_of(key));
    }

    fn add_run(&mut self, writer: &mut RunWriter<'_>) -> io::Result<()> {
        let files = writer.finish()?;
        if !files.is_empty() {
            self.runs.insert(0, Run { files, ..Run::default() });
        }
        Ok(())
    }
}

pub(super) fn unix_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}
