//! A consistent copy of a group's rows, read in pieces while the group applies further commands.
//!
//! A dump returns the rows as they were when it began, in key order. If a row changes before the dump has read it, its
//! old value is saved first, and the dump returns the saved value. Writers wait for a dump only while it reads one
//! piece.
//!
//! If the disk has no space for the saved values, the dump fails. The writers continue.
//!
//! A start does not read the cold rows. So a dump of a group with such rows checks their sum, and fails instead of ending if it is wrong.

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

use super::checksum::Checksum;
use super::old_values::OldValues;
use super::rows::StateRows;
use super::scratch::no_space;
use crate::machine::Changes;
use crate::store::{KEY_LIMIT, damaged, keys};

/// Progress and saved values of one dump.
struct ActiveDump {
    /// Lowest key that the dump has not read yet.
    next: Vec<u8>,
    /// Values that the dump returns instead of the stored ones: buffered changes from before the dump, and the old
    /// values of rows that have changed since.
    saved: OldValues,
    sum: Option<RunningSum>,
}

/// Compares the stored rows and chunks with their checksum, while they change.
struct RunningSum {
    /// The lowest stored key that is not summed up yet.
    next: Vec<u8>,
    /// The checksum of the keys from `next` on.
    rest: Checksum,
}

impl RunningSum {
    fn pass(&mut self, key: &[u8], value: &[u8]) {
        if *key >= *self.next {
            self.rest.remove(key, value);
            key.clone_into(&mut self.next);
            self.next.push(0);
        }
    }

    /// Records that the scan has found no further row before this key. A row that appears there later is not a part of the rest.
    fn skip_to(&mut self, key: &[u8]) {
        if *key > *self.next {
            key.clone_into(&mut self.next);
        }
    }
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

    /// Whether a dump needs [`Dumps::add_differences`].
    pub(super) fn has_sums(&self) -> bool {
        self.0.values().flatten().any(|dump| dump.sum.is_some())
    }

    /// Must be called after stored keys have changed. Each comes with the change of the checksum.
    pub(super) fn add_differences(&mut self, differences: &[(Vec<u8>, Checksum)]) {
        for sum in self.0.values_mut().flatten().filter_map(|dump| dump.sum.as_mut()) {
            for (_, difference) in differences.iter().filter(|(key, _)| *key >= sum.next) {
                sum.rest += *difference;
            }
        }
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
    /// dumped rows. With a `checksum`, the dump compares the stored rows with it.
    pub(crate) fn begin(rows: Arc<StateRows>, applied: Bytes, checksum: Option<Checksum>) -> Self {
        let id = {
            let Dumps(dumps) = &mut *rows.dumps.lock();
            let id = dumps.last_key_value().map_or(0, |(last, _)| last + 1);
            let saved = OldValues::new(Arc::clone(&rows.engine));
            let sum = checksum.map(|rest| RunningSum { next: vec![keys::ROW], rest });
            dumps.insert(id, Ok(ActiveDump { next: Vec::new(), saved, sum }));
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
    /// Deleted rows, and those that were created after the dump began, count towards `bytes`, because writers wait during the
    /// read. So a piece can be empty. The pieces that only check the sum are empty too.
    pub(crate) fn next(&mut self, bytes: usize) -> io::Result<Option<BTreeMap<Vec<u8>, Bytes>>> {
        let mut dumps = self.rows.dumps.lock();
        let dump = dumps.active(self.id)?;
        let (mut piece, mut size, mut last) = (BTreeMap::new(), 0, None);
        let from = keys::row(&dump.next);
        let StateRows { engine, space, .. } = &*self.rows;
        let to = &[keys::ROW_CHUNK];
        let pause = engine.scan_part(*space, &from, to, bytes as u64, &mut |key, stored| {
            dump.sum.iter_mut().for_each(|sum| sum.pass(key, stored));
            self.rows.visit_stored(&key[1..], stored, &mut |key, value| {
                piece.insert(key.to_vec(), Bytes::copy_from_slice(value));
                size += key.len() + value.len();
                if size < bytes {
                    return ControlFlow::Continue(());
                }
                last = Some(key.to_vec());
                ControlFlow::Break(())
            })
        })?;
        if let (None, Some(sum)) = (&last, &mut dump.sum) {
            sum.skip_to(pause.as_deref().unwrap_or(to));
        }
        let next = last.map(|last| keys::next(&last)).or_else(|| Some(pause?[1..].to_vec()));
        if next.is_none() && piece.is_empty() && dump.saved.first_key().is_none() {
            dump.next = vec![0xff; KEY_LIMIT + 1];
            let has_ended =
                dump.sum.as_mut().map_or(Ok(true), |sum| self.sum_chunks(sum, bytes))?;
            return Ok((!has_ended).then_some(piece));
        }
        dump.next = next.unwrap_or_else(|| vec![0xff; KEY_LIMIT + 1]);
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

    /// Adds about `bytes` of chunks to the sum. After the last one, checks the sum and returns true.
    fn sum_chunks(&self, sum: &mut RunningSum, bytes: usize) -> io::Result<bool> {
        let StateRows { engine, space, .. } = &*self.rows;
        let (from, mut size) = (sum.next.clone(), 0);
        let pause =
            engine.scan_part(*space, &from, keys::STATE_END, bytes as u64, &mut |key, chunk| {
                sum.pass(key, chunk);
                size += key.len() + chunk.len();
                Ok(if size < bytes { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
            })?;
        if let Some(key) = pause {
            sum.skip_to(&key);
            return Ok(false);
        }
        if size < bytes && sum.rest != Checksum::default() {
            let reason = "its records do not match their checksum";
            engine.cold(*space).inspect(|cold| cold.report_damage(reason));
            return Err(damaged(format!("the replica is damaged: {reason}")));
        }
        Ok(size < bytes)
    }
}

impl Drop for Dump {
    fn drop(&mut self) {
        self.rows.dumps.lock().0.remove(&self.id);
    }
}
