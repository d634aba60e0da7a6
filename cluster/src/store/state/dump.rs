//! A consistent copy of a group's rows, read in pieces while the group applies further commands.
//!
//! A dump returns the rows as they were when it began, in key order. If a row changes before the dump has read it, its
//! old value is saved first, and the dump returns the saved value. Writers wait for a dump only while it reads one
//! piece.
//!
//! If the disk has no space for the saved values, the dump fails. The writers continue.

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

use super::old_values::OldValues;
use super::rows::StateRows;
use super::scratch::no_space;
use crate::machine::Changes;
use crate::store::{KEY_LIMIT, keys};

/// Progress and saved values of one dump.
struct ActiveDump {
    /// Lowest key that the dump has not read yet.
    next: Vec<u8>,
    /// Values that the dump returns instead of the stored ones: buffered changes from before the dump, and the old
    /// values of rows that have changed since.
    saved: OldValues,
}

/// All running dumps of a group, by id. If a dump has failed, the map contains the reason instead of the dump.
#[derive(Default)]
pub(crate) struct Dumps(BTreeMap<u64, io::Result<ActiveDump>>);

impl Dumps {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Saves the old value of a row for the dumps that have not read the row yet. Must be called before the row `key`
    /// changes. `old` reads the row from the store.
    pub(crate) fn save_old_value(
        &mut self,
        key: &[u8],
        old: impl Fn() -> io::Result<Option<Bytes>>,
    ) -> io::Result<()> {
        for dump in self.0.values_mut() {
            let Ok(active) = dump else { continue };
            if key < active.next.as_slice() || active.saved.is_recent(key) {
                continue;
            }
            let saved = active.saved.save(key, old()?.as_deref());
            if let Err(error) = saved.and_then(|()| active.saved.write_run_if_due()) {
                *dump = Err(error);
            }
        }
        Ok(())
    }

    /// Ends all dumps with an error. Must be called before all rows are replaced.
    pub(crate) fn fail_all(&mut self) {
        for dump in self.0.values_mut() {
            *dump = Err(io::Error::other("all rows were replaced during the snapshot"));
        }
    }

    /// Ends the dumps that use much disk space.
    pub(super) fn fail_those_with_files(&mut self) {
        for dump in self.0.values_mut() {
            if dump.as_ref().is_ok_and(|it| it.saved.scratch.has_large_file()) {
                *dump = Err(no_space());
            }
        }
    }

    fn active(&mut self, id: u64) -> io::Result<&mut ActiveDump> {
        let dump = self.0.get_mut(&id).ok_or_else(|| io::Error::other("the dump has ended"))?;
        dump.as_mut().map_err(|error| io::Error::other(error.to_string()))
    }
}

/// Handle of a running dump. The dump ends when the handle is dropped.
pub(crate) struct Dump {
    rows: Arc<StateRows>,
    id: u64,
    applied: Bytes,
}

impl Dump {
    /// Begins a dump of the stored rows. `applied` is the applied record, which contains the log position of the
    /// dumped rows.
    pub(crate) fn begin(rows: Arc<StateRows>, applied: Bytes) -> Self {
        let id = {
            let Dumps(dumps) = &mut *rows.dumps.lock();
            let id = dumps.last_key_value().map_or(0, |(last, _)| last + 1);
            let saved = OldValues::new(Arc::clone(&rows.engine));
            dumps.insert(id, Ok(ActiveDump { next: Vec::new(), saved }));
            id
        };
        Self { rows, id, applied }
    }

    /// Makes the dump return these values instead of the stored ones. Must be called before the first read.
    pub(crate) fn add_changes(&mut self, changes: &Changes) -> io::Result<()> {
        let mut dumps = self.rows.dumps.lock();
        let saved = &mut dumps.active(self.id)?.saved;
        changes.iter().try_for_each(|(key, value)| saved.save(key, value.as_deref()))
    }

    /// Sets how many bytes of saved values may stay in memory if the disk has no space for them.
    pub(crate) fn set_memory_limit(&mut self, bytes: usize) {
        if let Ok(dump) = self.rows.dumps.lock().active(self.id) {
            dump.saved.scratch.memory_limit = bytes;
        }
    }

    /// The applied record, which contains the log position of the dumped rows.
    pub(crate) fn applied(&self) -> &Bytes {
        &self.applied
    }

    /// Returns the next rows, about `bytes` bytes, or `None` after the last row.
    ///
    /// A piece is empty if all its rows were created after the dump began. They count towards `bytes`, because writers wait
    /// during the read.
    pub(crate) fn next(&mut self, bytes: usize) -> io::Result<Option<BTreeMap<Vec<u8>, Bytes>>> {
        let mut dumps = self.rows.dumps.lock();
        let dump = dumps.active(self.id)?;
        let (mut piece, mut size, mut last) = (BTreeMap::new(), 0, None);
        let from = keys::row(&dump.next);
        self.rows.scan_stored(&from, &[keys::ROW_CHUNK], &mut |key, value| {
            piece.insert(key.to_vec(), Bytes::copy_from_slice(value));
            size += key.len() + value.len();
            if size < bytes {
                return ControlFlow::Continue(());
            }
            last = Some(key.to_vec());
            ControlFlow::Break(())
        })?;
        if piece.is_empty() && dump.saved.first_key().is_none() {
            return Ok(None);
        }
        dump.next = last.map_or_else(|| vec![0xff; KEY_LIMIT + 1], |last| keys::next(&last));
        let mut saved_size = 0;
        while let Some(key) = dump.saved.first_key().filter(|it| **it < dump.next).cloned() {
            // After a purge, any number of saved rows can lie between two stored ones.
            if saved_size >= bytes {
                piece.split_off(&key);
                dump.next = key;
                break;
            }
            let old = dump.saved.take(&key)?;
            saved_size += key.len() + old.as_ref().map_or(0, Bytes::len);
            match old {
                Some(old) => piece.insert(key, old),
                None => piece.remove(&key),
            };
        }
        Ok(Some(piece))
    }
}

impl Drop for Dump {
    fn drop(&mut self) {
        self.rows.dumps.lock().0.remove(&self.id);
    }
}
