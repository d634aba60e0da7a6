//! A consistent copy of a group's rows, read in pieces while the group applies further commands.
//!
//! A dump returns the rows as they were when it began, in key order. If a row changes before the dump has read it, its
//! old value is saved first, and the dump returns the saved value. Writers wait for a dump only while it reads one
//! piece.
//!
//! The saved values are limited in size. If a dump exceeds this limit, it fails, and the caller must begin a new dump.

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

use super::rows::StateRows;
use crate::machine::Changes;
use crate::store::{KEY_LIMIT, keys};

/// Default limit for the saved values of one dump, in bytes.
const SAVED_LIMIT: usize = 256 << 20;

/// Approximate memory of a saved value, in bytes.
fn saved_size(key: &[u8], value: Option<&Bytes>) -> usize {
    96 + key.len() + value.map_or(0, Bytes::len)
}

/// Progress and saved values of one dump.
#[derive(Default)]
struct ActiveDump {
    /// Lowest key that the dump has not read yet.
    next: Vec<u8>,
    /// Values that the dump returns instead of the stored ones: buffered changes from before the dump, and the old
    /// values of rows that have changed since.
    saved: Changes,
    saved_bytes: usize,
    saved_limit: usize,
}

impl ActiveDump {
    fn save(&mut self, key: Vec<u8>, value: Option<Bytes>) {
        if let Some(replaced) = self.saved.get(&key) {
            self.saved_bytes -= saved_size(&key, replaced.as_ref());
        }
        self.saved_bytes += saved_size(&key, value.as_ref());
        self.saved.insert(key, value);
    }
}

/// All running dumps of a group, by id. If a dump has failed, the map contains the reason instead of the dump.
#[derive(Default)]
pub(crate) struct Dumps(BTreeMap<u64, Result<ActiveDump, &'static str>>);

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
            if key < active.next.as_slice() || active.saved.contains_key(key) {
                continue;
            }
            active.save(key.to_vec(), old()?);
            if active.saved_bytes > active.saved_limit {
                *dump = Err("too many rows have changed since the snapshot began");
            }
        }
        Ok(())
    }

    /// Ends all dumps with an error. Must be called before all rows are replaced.
    pub(crate) fn fail_all(&mut self) {
        self.0
            .values_mut()
            .for_each(|dump| *dump = Err("all rows were replaced during the snapshot"));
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
            dumps.insert(id, Ok(ActiveDump { saved_limit: SAVED_LIMIT, ..ActiveDump::default() }));
            id
        };
        Self { rows, id, applied }
    }

    /// Makes the dump return these values instead of the stored ones. Must be called before the first read.
    pub(crate) fn add_changes(&mut self, changes: Changes) {
        if let Some(Ok(dump)) = self.rows.dumps.lock().0.get_mut(&self.id) {
            changes.into_iter().for_each(|(key, value)| dump.save(key, value));
        }
    }

    /// Sets the limit for the saved values, in bytes.
    pub(crate) fn set_memory_limit(&mut self, bytes: usize) {
        if let Some(Ok(dump)) = self.rows.dumps.lock().0.get_mut(&self.id) {
            dump.saved_limit = bytes;
        }
    }

    /// The applied record, which contains the log position of the dumped rows.
    pub(crate) fn applied(&self) -> &Bytes {
        &self.applied
    }

    /// Returns the next rows in key order, about `bytes` bytes. An empty result means that the dump has returned all
    /// rows.
    pub(crate) fn next(&mut self, bytes: usize) -> io::Result<Vec<(Vec<u8>, Bytes)>> {
        loop {
            let (piece, has_ended) = self.next_piece(bytes)?;
            // An empty piece does not mean the end: all rows of the piece may have been created after the dump began.
            // Then the next piece is read.
            if has_ended || !piece.is_empty() {
                return Ok(piece.into_iter().collect());
            }
        }
    }

    /// Reads the next stored rows, about `bytes` bytes. Returns the rows that belong to the dump, and whether the dump
    /// has reached the end. Rows that were created after the dump began are left out of the result. They count towards
    /// `bytes`, because writers wait during the read.
    fn next_piece(&mut self, bytes: usize) -> io::Result<(BTreeMap<Vec<u8>, Bytes>, bool)> {
        let Dumps(dumps) = &mut *self.rows.dumps.lock();
        let dump = dumps.get_mut(&self.id).ok_or_else(|| io::Error::other("the dump has ended"))?;
        let dump = dump.as_mut().map_err(|reason| io::Error::other(*reason))?;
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
        let has_ended = last.is_none();
        dump.next = last.map_or_else(|| vec![0xff; KEY_LIMIT + 1], |last| keys::next(&last));
        let later = dump.saved.split_off(&dump.next);
        for (key, old) in std::mem::replace(&mut dump.saved, later) {
            dump.saved_bytes -= saved_size(&key, old.as_ref());
            match old {
                Some(old) => piece.insert(key, old),
                None => piece.remove(&key),
            };
        }
        Ok((piece, has_ended))
    }
}

impl Drop for Dump {
    fn drop(&mut self) {
        self.rows.dumps.lock().0.remove(&self.id);
    }
}
