//! The current cold rows of one group, and the right to change them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::{fs, io};

use parking_lot::{Mutex, MutexGuard, RwLock};

use super::dead_ranges::DeadRanges;
use super::file::{ColdFile, FileName, FileRecord, FileWriter};
use super::runs::ColdRows;
use super::{MakeRoom, Shared, manifest, table_of};
use crate::platform;
use crate::store::backoff::Backoff;
use crate::store::files::sync_dir;
use crate::store::{closed, is_damaged};

/// A writer asks for disk space after this many bytes, or after a quarter of a file if that is less.
const ROOM_STEP_BYTES: u64 = 256 << 10;

pub(crate) struct ColdGroup {
    pub(super) number: u32,
    pub(super) directory: PathBuf,
    pub(super) shared: Arc<Shared>,
    rows: RwLock<Arc<ColdRows>>,
    /// The directory of the database, which has the manifest. Each [`Change`] holds this lock.
    database: Mutex<PathBuf>,
    next_id: AtomicU64,
    /// True once the rows have matched their checksum. Until then, the manifest could be wrong, so no file is written or deleted.
    pub(super) is_checked: AtomicBool,
    /// Damage that belongs to no single file.
    pub(super) damage: Mutex<Option<String>>,
    pub(super) dead_ranges: DeadRanges,
    pub(super) failed_merges: Mutex<Backoff>,
    /// True from the request of an operator until the merge of all runs begins.
    pub(super) must_merge_all: AtomicBool,
}

impl ColdGroup {
    pub(super) fn open(
        number: u32,
        directory: PathBuf,
        database: PathBuf,
        shared: Arc<Shared>,
    ) -> io::Result<Self> {
        let group = Self {
            number,
            directory,
            shared,
            rows: RwLock::default(),
            database: Mutex::new(database),
            next_id: AtomicU64::new(0),
            is_checked: AtomicBool::new(false),
            damage: Mutex::default(),
            dead_ranges: DeadRanges::default(),
            failed_merges: Mutex::default(),
            must_merge_all: AtomicBool::new(false),
        };
        let open = |record: FileRecord| ColdFile::open(group.file_name(record.id, true), record);
        match manifest::read(&group.database.lock(), number, open) {
            Ok(rows) => *group.rows.write() = Arc::new(rows),
            Err(error) if is_damaged(&error) => *group.damage.lock() = Some(error.to_string()),
            Err(error) => return Err(error),
        }
        let mut ids: BTreeSet<u64> = group.paths()?.iter().filter_map(|it| id_of(it)).collect();
        ids.extend(group.rows().files().map(|file| file.record.id));
        group.next_id.store(ids.last().map_or(1, |last| last + 1), Ordering::Relaxed);
        Ok(group)
    }

    pub(crate) fn number(&self) -> u32 {
        self.number
    }

    /// The current rows. A reader of the database must get both under the lock that a move holds for its switch.
    pub(crate) fn rows(&self) -> Arc<ColdRows> {
        Arc::clone(&self.rows.read())
    }

    /// Whether the group has cold rows, or can get some.
    pub(crate) fn is_in_use(&self) -> bool {
        !self.shared.moved_tables().is_empty() || self.has_rows()
    }

    /// Whether the group has cold rows, or tombstones for them.
    pub(crate) fn has_rows(&self) -> bool {
        !self.rows.read().tables.is_empty()
    }

    /// Whether a stored key would move.
    pub(crate) fn moves(&self, key: &[u8]) -> bool {
        self.shared.moves(key)
    }

    /// Like [`ColdGroup::moves`], for the key that the state machine has given to a row.
    pub(crate) fn moves_row(&self, key: &[u8]) -> bool {
        key.first().is_some_and(|table| self.shared.moved_tables().contains(table))
    }

    /// Like [`ColdGroup::moves`], but already before all nodes know the format.
    pub(crate) fn will_move(&self, key: &[u8]) -> bool {
        table_of(key).is_some_and(|table| self.shared.options.tables.contains(&table))
    }

    /// Deletes all cold rows. The tombstones in the database then look like rows, so the caller must delete its keys too, and
    /// repeat both after a crash. No row moves until the caller has finished, and calls [`ColdGroup::end_check`].
    pub(crate) fn erase(&self) -> io::Result<()> {
        let Some(change) = self.stop_moves() else { return Ok(()) };
        change.commit(ColdRows::default())?;
        self.dead_ranges.forget_all();
        *self.damage.lock() = None;
        change.remove_unlisted_files()
    }

    /// Lets no further move or merge begin, and waits for a running one.
    pub(super) fn stop_moves(&self) -> Option<Change<'_>> {
        self.is_checked.store(false, Ordering::SeqCst);
        self.change_if_used()
    }

    /// Each compaction holds a [`Change`], and can take minutes. A group without cold rows need not wait for it.
    pub(super) fn change_if_used(&self) -> Option<Change<'_>> {
        (self.is_in_use() || self.has_had_files()).then(|| self.change())
    }

    /// Whether the group has ever had a cold file. Either the directory or the manifest can be lost.
    pub(crate) fn has_had_files(&self) -> bool {
        self.directory.exists() || self.has_rows() || self.damage.lock().is_some()
    }

    /// Waits until no other change runs.
    pub(super) fn change(&self) -> Change<'_> {
        Change { group: self, database: self.database.lock() }
    }

    /// All files in the directory of the group.
    pub(super) fn paths(&self) -> io::Result<Vec<PathBuf>> {
        match fs::read_dir(&self.directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            entries => entries?.map(|entry| Ok(entry?.path())).collect(),
        }
    }

    fn file_name(&self, id: u64, is_listed: bool) -> FileName {
        FileName {
            group: self.number,
            id,
            path: self.directory.join(id.to_string()),
            cache: Arc::clone(&self.shared.cache),
            is_listed: AtomicBool::new(is_listed),
        }
    }
}

/// The id in the name of a cold file, or of its mark.
pub(super) fn id_of(path: &Path) -> Option<u64> {
    path.file_stem()?.to_str()?.parse().ok()
}

/// The right to change the cold rows of a group.
pub(super) struct Change<'a> {
    pub(super) group: &'a ColdGroup,
    pub(super) database: MutexGuard<'a, PathBuf>,
}

impl Change<'_> {
    /// Stores and publishes new rows for the current database. After an error, the files of both remain until the next start.
    pub(super) fn commit(&self, rows: ColdRows) -> io::Result<()> {
        if self.group.shared.is_closed.load(Ordering::Acquire) {
            return Err(closed());
        }
        rows.files().for_each(|file| file.set_listed(true));
        manifest::write(&self.database, self.group.number, &rows)?;
        drop(self.publish(rows));
        Ok(())
    }

    /// Returns the previous rows. Their replaced files are deleted when the last reader drops them.
    pub(super) fn publish(&self, rows: ColdRows) -> Arc<ColdRows> {
        let listed: BTreeSet<u64> = rows.files().map(|file| file.record.id).collect();
        let old = std::mem::replace(&mut *self.group.rows.write(), Arc::new(rows));
        old.files().for_each(|file| file.set_listed(listed.contains(&file.record.id)));
        old
    }

    /// The marks, and the files that the rows do not use.
    pub(super) fn unlisted_files(&self) -> io::Result<Vec<PathBuf>> {
        let rows = self.group.rows();
        let listed: BTreeSet<&Path> = rows.files().map(|file| file.path()).collect();
        let mut paths = self.group.paths()?;
        paths.retain(|path| id_of(path).is_some() && !listed.contains(path.as_path()));
        Ok(paths)
    }

    /// Deletes all marks, and the files that an interrupted change has left.
    pub(super) fn remove_unlisted_files(&self) -> io::Result<()> {
        for path in self.unlisted_files()? {
            // A file that remains only takes space.
            let _ = platform::remove_file(path);
        }
        Ok(())
    }
}

/// Writes sorted entries into as many files as they need.
pub(super) struct RunWriter<'a> {
    group: &'a ColdGroup,
    make_room: MakeRoom<'a>,
    /// Bytes for which [`RunWriter::make_room`] has already made room.
    room: u64,
    current: Option<FileWriter>,
    files: Vec<Arc<ColdFile>>,
    /// Size of all added keys and values.
    pub(super) added_bytes: u64,
}

impl<'a> RunWriter<'a> {
    /// The caller must hold the [`Change`] of the group.
    pub(super) fn new(group: &'a ColdGroup, make_room: MakeRoom<'a>) -> Self {
        Self { group, make_room, room: 0, current: None, files: Vec::new(), added_bytes: 0 }
    }

    /// Adds an entry. The keys must ascend.
    pub(super) fn add(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        let full_bytes = self.group.shared.options.file_bytes();
        if self.current.as_ref().is_some_and(|it| ends_before(it.record(), key, full_bytes)) {
            self.end_file()?;
        }
        self.added_bytes += (key.len() + value.len()) as u64;
        if self.added_bytes > self.room {
            let bytes = (self.added_bytes - self.room).max(ROOM_STEP_BYTES.min(full_bytes / 4));
            (self.make_room)(bytes)?;
            self.room += bytes;
        }
        let file = match &mut self.current {
            Some(file) => file,
            none => none.insert(create_file(self.group, full_bytes)?),
        };
        file.add(key, value)
    }

    /// Adds an existing file. Its keys must follow those that were added.
    pub(super) fn add_file(&mut self, file: &Arc<ColdFile>) -> io::Result<()> {
        self.end_file()?;
        self.files.push(Arc::clone(file));
        Ok(())
    }

    /// Returns the files, which are synced.
    pub(super) fn finish(&mut self) -> io::Result<Vec<Arc<ColdFile>>> {
        self.end_file()?;
        Ok(std::mem::take(&mut self.files))
    }

    fn end_file(&mut self) -> io::Result<()> {
        let Some(file) = self.current.take() else { return Ok(()) };
        self.files.push(Arc::new(file.finish()?));
        // The library also syncs the directory, but not on Windows.
        sync_dir(&self.group.directory)
    }
}

/// Histories arrive in the order of their keys, so a merge can keep a file that has nothing else. A file that is large enough
/// for this therefore ends with its table.
fn ends_before(file: &FileRecord, key: &[u8], full_bytes: u64) -> bool {
    let is_next_table = file.last_key.get(..2) != key.get(..2);
    file.sum.bytes >= full_bytes || (is_next_table && is_worth_keeping(file, full_bytes))
}

pub(super) fn is_worth_keeping(file: &FileRecord, full_bytes: u64) -> bool {
    file.sum.bytes >= full_bytes / 4
}

fn create_file(group: &ColdGroup, full_bytes: u64) -> io::Result<FileWriter> {
    // An earlier attempt may have created the directories without their syncs.
    if group.rows().files().next().is_none() {
        fs::create_dir_all(&group.directory)?;
        let parents = group.directory.ancestors().skip(1).take(2);
        parents.filter(|it| !it.as_os_str().is_empty()).try_for_each(sync_dir)?;
    }
    let id = group.next_id.fetch_add(1, Ordering::Relaxed);
    FileWriter::create(group.file_name(id, false), full_bytes)
}
