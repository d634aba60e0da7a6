//! Cold rows: the large tables of a group, in immutable sorted files below its *hot rows* in the database.
//!
//! Say that a node keeps ten million orders. sled needs memory for each key, and reads all rows at each start. So a compaction
//! *moves* the rows of the large tables into files, and the new database omits them. Each write still goes to the database, where
//! it hides the cold row with its key. A deletion leaves a *tombstone*, which is an empty value.
//!
//! ```text
//! database   hot rows and tombstones
//! run 0      [a..k] [m..z]            the newest move
//! run 1      [a..c] [d..p] [q..z]     older moves, merged
//! ```
//!
//! The *manifest* lists the files. It lies in the directory of the database, so a move and its new database become current in
//! one step.
//!
//! - [`file`]: one sorted file. No other module uses `lsm-tree`;
//! - [`runs`]: the cold rows of a group at one moment;
//! - [`manifest`]: stores the list of the files;
//! - [`group`]: the current cold rows of a group, and the right to change them;
//! - [`moves`]: adds a run;
//! - [`merges`]: combines runs, and drops dead rows;
//! - [`scan`] and [`dead_ranges`]: read hot and cold rows together;
//! - [`damage`]: finds damaged files, and saves what is readable;
//! - [`lost`]: keeps the files that it drops.

mod damage;
mod dead_ranges;
mod file;
mod group;
mod lost;
mod manifest;
mod merges;
mod moves;
mod runs;
mod scan;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use self::file::FileCache;
pub(crate) use self::group::ColdGroup;
pub(crate) use self::moves::Move;
pub(crate) use self::runs::ColdRows;
use super::{KeySpace, keys};

/// Name of the directory with the cold files. It has one directory for each group.
pub(crate) const COLD_DIRECTORY: &str = "cold";

/// The default of [`ColdOptions::move_bytes`].
pub(crate) const MOVE_BYTES: u64 = 32 << 20;

/// The default of [`ColdOptions::open_files`].
pub(crate) const OPEN_FILES: usize = 256;

/// While a restore fills all groups at once, their rows wait in this much memory.
const LOAD_BYTES: u64 = 128 << 20;

/// Is called before the cold files grow by this number of bytes. An error ends the work.
pub(crate) type MakeRoom<'a> = &'a dyn Fn(u64) -> io::Result<()>;

/// Says which rows move, and when.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ColdOptions {
    /// The first bytes of the keys that move.
    pub(crate) tables: &'static [u8],
    /// Growth of a database after which its rows move. The sizes of files and blocks follow from it.
    pub(crate) move_bytes: u64,
    /// Number of files that the node keeps open.
    pub(crate) open_files: usize,
}

impl Default for ColdOptions {
    fn default() -> Self {
        Self { tables: &[], move_bytes: MOVE_BYTES, open_files: OPEN_FILES }
    }
}

impl ColdOptions {
    /// Size of the keys and values in a full file.
    fn file_bytes(self) -> u64 {
        self.move_bytes / 2
    }

    /// Bytes of deleted rows after which a reader lets writers pass. By default, these are at least 256 rows, which is enough for
    /// the next scan to [jump over them](dead_ranges).
    pub(crate) fn scan_bytes(self) -> u64 {
        self.move_bytes / 32
    }
}

/// The cold rows of all groups of a node.
pub(crate) struct ColdTier {
    /// The metadata group has few rows, so the list begins with group 1.
    groups: Vec<ColdGroup>,
    shared: Arc<Shared>,
}

struct Shared {
    options: ColdOptions,
    cache: Arc<FileCache>,
    /// Memory for the loaded rows of one group.
    load_bytes: u64,
    /// False while a rollback must find all rows in the database.
    may_move: AtomicBool,
    is_closed: AtomicBool,
}

impl ColdTier {
    /// Opens the files in `directory`. `databases` has the directory of each group's database, beginning with group 1.
    ///
    /// Damaged files cause no error here, because they concern only one replica. See [`ColdGroup::begin_check`].
    pub(crate) fn open(
        directory: &Path,
        databases: Vec<PathBuf>,
        options: ColdOptions,
        cache_bytes: u64,
    ) -> io::Result<Self> {
        let shared = Arc::new(Shared {
            options,
            cache: Arc::new(FileCache::new(cache_bytes, options.open_files)),
            load_bytes: options.file_bytes().min(LOAD_BYTES / databases.len().max(1) as u64),
            may_move: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
        });
        let open = |(number, database): (u32, PathBuf)| {
            ColdGroup::open(
                number,
                directory.join(number.to_string()),
                database,
                Arc::clone(&shared),
            )
        };
        let groups = (1..).zip(databases).map(open).collect::<io::Result<_>>()?;
        Ok(Self { groups, shared })
    }

    pub(crate) fn group(&self, space: KeySpace) -> Option<&ColdGroup> {
        let KeySpace::State(number) = space else { return None };
        self.groups.get(number.checked_sub(1)? as usize)
    }

    pub(crate) fn groups(&self) -> &[ColdGroup] {
        &self.groups
    }

    pub(crate) fn options(&self) -> ColdOptions {
        self.shared.options
    }

    /// Lets rows move. The format of the data directory must keep out the versions that know no cold files.
    pub(crate) fn allow_moves(&self) {
        self.shared.may_move.store(true, Ordering::SeqCst);
    }

    /// Whether a stored key would move.
    pub(crate) fn moves(&self, key: &[u8]) -> bool {
        self.shared.moves(key)
    }

    /// Waits for the running changes, and refuses further ones.
    pub(crate) fn close(&self) {
        self.shared.is_closed.store(true, Ordering::Release);
        self.groups.iter().for_each(|group| drop(group.change()));
    }
}

impl Shared {
    fn moved_tables(&self) -> &'static [u8] {
        if self.may_move.load(Ordering::SeqCst) { self.options.tables } else { &[] }
    }

    fn moves(&self, key: &[u8]) -> bool {
        table_of(key).is_some_and(|table| self.moved_tables().contains(&table))
    }
}

/// The table of a row or of a chunk, by its stored key.
fn table_of(key: &[u8]) -> Option<u8> {
    match key {
        [keys::ROW | keys::ROW_CHUNK, table, ..] => Some(*table),
        _ => None,
    }
}
