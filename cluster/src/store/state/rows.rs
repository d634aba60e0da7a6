//! The state rows of one group, and the applied record, which contains the log position of these rows.
//!
//! Changes first collect in a [`WriteBuffer`] in memory. Later they are written to the engine together with the applied
//! record, in one atomic batch. Many rows are deleted or changed again soon, so most changes never reach the engine.
//!
//! A crash loses no change, because the log contains every command. After a restart, the group applies the commands
//! after the stored applied record again. The buffer is limited in rows, bytes and writes, so that a restart does not
//! take long.
//!
//! The engine writes batches atomically to disk, but a concurrent reader could see a part of a batch. Readers of this
//! module still see consistent rows, because the changes stay in the buffer until the batch is written.
//!
//! Each batch also contains the new checksum of all stored keys. At the start of a replica, [`StateRows::verify`] reads
//! all rows and compares them with this checksum.

use std::cell::{Cell, OnceCell};
use std::collections::BTreeSet;
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock, RwLockUpgradableReadGuard};

use super::dump::{Dump, Dumps};
use super::erase::erase_rows;
use super::packing::{INLINE, unpack};
use super::progress::CheckProgress;
use super::read_cache::ReadCache;
use super::stored::StoredRows;
use super::verify::verify;
use super::view::{BufferedRows, ScanBudget};
use crate::host::block_in_place;
use crate::machine::{Changes, NO_ROWS, Rows};
use crate::store::cold::ColdGroup;
use crate::store::slow_reads::{lock_for_reading, lock_for_writing};
use crate::store::space::{begin_write, begin_write_blocking};
use crate::store::stall::run_unless_stuck;
use crate::store::{FaultHook, KeySpace, KeyValueEngine, closed, keys};

/// The buffered changes are written to the engine when they affect this number of rows.
const BUFFER_ROWS: usize = 2048;
/// The buffered changes are written to the engine when they have this size in bytes.
const BUFFER_BYTES: usize = 1 << 20;
/// The buffered changes are written to the engine after this number of writes. This limits the work after a restart if
/// the same few rows change often.
const BUFFER_WRITES: usize = 1024;
/// The buffered changes are written to the engine when they delete this number of rows that may be in cold files. For the checksum,
/// the flush reads each of them, which can take a millisecond on a cloud disk, and the group applies no command meanwhile.
const BUFFER_COLD_DELETIONS: usize = 384;

/// Code that must not wait for an installation waits this long for the lock of the buffer.
const LOCK_WAIT: Duration = Duration::from_millis(10);

/// The state rows of one group.
pub(crate) struct StateRows {
    pub(super) engine: Arc<dyn KeyValueEngine>,
    group: u32,
    pub(super) space: KeySpace,
    /// `None` if the replica was removed from this node. Then reads return no rows, and writes are ignored.
    buffer: RwLock<Option<WriteBuffer>>,
    /// A flush in the background holds this lock. The group awaits it before it applies entries. If it waited for `buffer`
    /// instead, it would block a thread of the runtime, and so would each reader behind it.
    pub(crate) flushing: tokio::sync::Mutex<()>,
    /// True while [`StateRows::replace`] runs, which can take minutes, and after it has failed.
    is_replacing: AtomicBool,
    /// The running dumps of the rows. The lock is held while the stored rows change or a dump reads them. Code that
    /// needs several locks must take them in the order `buffer`, `stored`, `dumps`.
    pub(super) dumps: Mutex<Dumps>,
    stored: Mutex<StoredRows>,
    fault: FaultHook,
    progress: Arc<CheckProgress>,
}

/// Changed rows that are not yet written to the engine.
#[derive(Default)]
pub(super) struct WriteBuffer {
    pub(super) changes: Changes,
    /// The newest applied record, which contains the log position of the changed rows.
    applied: Option<Vec<u8>>,
    /// Size of all changes, in bytes. If a row is written twice, both values count.
    bytes: usize,
    writes: usize,
    cold_deletions: usize,
    pub(super) read_cache: Mutex<ReadCache>,
}

impl WriteBuffer {
    fn may_be_stored(&self, key: &[u8]) -> bool {
        self.read_cache.lock().get(key) != Some(None)
    }

    fn is_full(&self) -> bool {
        self.changes.len() >= BUFFER_ROWS
            || self.bytes >= BUFFER_BYTES
            || self.writes >= BUFFER_WRITES
            || self.cold_deletions >= BUFFER_COLD_DELETIONS
    }
}

impl StateRows {
    pub(crate) fn new(engine: Arc<dyn KeyValueEngine>, group: u32, fault: FaultHook) -> Self {
        let (buffer, space) = (RwLock::new(Some(WriteBuffer::default())), KeySpace::State(group));
        Self {
            engine,
            group,
            space,
            buffer,
            flushing: tokio::sync::Mutex::default(),
            is_replacing: AtomicBool::new(false),
            dumps: Mutex::default(),
            stored: Mutex::new(StoredRows::empty(group)),
            fault,
            progress: Arc::default(),
        }
    }

    /// Makes [`StateRows::verify`] report its progress.
    pub(crate) fn with_progress(self, progress: Arc<CheckProgress>) -> Self {
        Self { progress, ..self }
    }

    /// Compares the stored rows with their checksum. If the engine contains rows, this method must be
    /// called before the first write.
    ///
    /// Older versions write no checksum, and do not update an existing one. If an older version may have written the
    /// rows, `has_checksum` is false. Then the rows are accepted, and get a new checksum.
    ///
    /// # Errors
    /// The rows are damaged, or cannot be read.
    pub(crate) fn verify(&self, has_checksum: bool) -> io::Result<()> {
        *self.stored.lock() = verify(&*self.engine, self.group, has_checksum, &self.progress)?;
        Ok(())
    }

    /// Calls `f` with a consistent view of the rows. Writers wait until `f` returns. `f` must not start another read,
    /// because a waiting writer would cause a deadlock. If the replica was removed, `f` gets no rows.
    pub(crate) fn read<T>(&self, f: impl FnOnce(&dyn Rows) -> T) -> T {
        match &*lock_for_reading(&self.buffer) {
            Some(buffer) => {
                f(&BufferedRows { rows: self, buffer, has_met_damage: None, budget: None })
            }
            None => f(NO_ROWS),
        }
    }

    /// Like [`StateRows::read`], but returns `None` if the replica was removed, or while it installs a snapshot. Readers
    /// that waited for the installation could block all threads of the runtime.
    pub(crate) fn read_if_present<T>(&self, f: impl FnOnce(&dyn Rows) -> T) -> Option<T> {
        self.read_unless_replacing(None, None, f)
    }

    /// Like [`StateRows::read_if_present`], but also returns `None` if `f` needs a damaged cold file. That is no fault, because
    /// the replica can still serve all other rows.
    pub(crate) fn read_if_intact<T>(&self, f: impl FnOnce(&dyn Rows) -> T) -> Option<T> {
        self.attempt_read(None, f)
    }

    /// Like [`StateRows::read_if_intact`], but writers do not wait while `f` reads past many deleted rows.
    ///
    /// Say that a list begins with a million purged instances. The scan gives up after some of them, the result of `f` is dropped,
    /// and writers get their turn. The next attempt jumps over the rows that were passed. So only one call of `f` counts, and
    /// it sees the rows of one moment.
    pub(crate) fn read_in_attempts<T>(&self, f: impl Fn(&dyn Rows) -> T) -> Option<T> {
        let usual_bytes = self.engine.cold_tier().map_or(u64::MAX, |it| it.options().scan_bytes());
        let (mut bytes, mut reached) = (usual_bytes, BTreeSet::new());
        loop {
            let budget = ScanBudget { bytes, spent_at: OnceCell::new() };
            let result = self.attempt_read(Some(&budget), &f)?;
            let Some(key) = budget.spent_at.into_inner() else { return Some(result) };
            // A concurrent write can make the engine forget the passed rows. The read must end nevertheless.
            bytes = if reached.insert(key) { usual_bytes } else { bytes.saturating_mul(2) };
        }
    }

    fn attempt_read<T>(
        &self,
        budget: Option<&ScanBudget>,
        f: impl FnOnce(&dyn Rows) -> T,
    ) -> Option<T> {
        let has_met_damage = Cell::new(false);
        let result = self.read_unless_replacing(Some(&has_met_damage), budget, f);
        result.filter(|_| !has_met_damage.get())
    }

    fn read_unless_replacing<T>(
        &self,
        has_met_damage: Option<&Cell<bool>>,
        budget: Option<&ScanBudget>,
        f: impl FnOnce(&dyn Rows) -> T,
    ) -> Option<T> {
        let try_lock = || self.buffer.try_read_for(LOCK_WAIT);
        while !self.is_replacing.load(Ordering::Acquire) {
            if let Some(buffer) = try_lock().or_else(|| block_in_place(try_lock)) {
                return Some(f(&BufferedRows {
                    rows: self,
                    buffer: buffer.as_ref()?,
                    has_met_damage,
                    budget,
                }));
            }
        }
        None
    }

    /// Describes the damage that was found in the cold rows since the start.
    pub(crate) fn cold_damage(&self) -> Option<String> {
        self.engine.cold(self.space)?.damage()
    }

    /// Ends all access to the rows before they are deleted. Waits for running reads and writes. Later writes are
    /// ignored.
    pub(crate) fn mark_deleted(&self) {
        *self.buffer.write() = None;
        *self.stored.lock() = StoredRows::empty(self.group);
        self.dumps.lock().fail_all();
    }

    /// Returns the newest applied record, which contains the position of the last applied log entry.
    pub(crate) fn applied(&self) -> io::Result<Option<Bytes>> {
        match self.buffer.read().as_ref().and_then(|buffer| buffer.applied.as_ref()) {
            Some(applied) => Ok(Some(Bytes::copy_from_slice(applied))),
            None => self.engine.get(self.space, keys::APPLIED),
        }
    }

    /// Adds changed rows to the buffer, together with the applied record, which contains the log position of these
    /// rows. After a crash, either both are present or none.
    pub(crate) fn write(&self, changes: Changes, applied: Vec<u8>) {
        // After the removal of a replica, one of its tasks may still apply commands. Their changes are ignored.
        let Some(buffer) = &mut *lock_for_writing(&self.buffer) else { return };
        let cold = self.engine.cold(self.space);
        for (key, value) in changes {
            buffer.bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
            // A row that was written a moment ago is not cold.
            if value.is_none()
                && cold.is_some_and(|it| it.moves_row(&key))
                && !buffer.changes.contains_key(&key)
            {
                buffer.cold_deletions += 1;
            }
            match value.is_some() || buffer.may_be_stored(&key) {
                true => buffer.changes.insert(key, value),
                false => buffer.changes.remove(&key),
            };
        }
        buffer.writes += 1;
        buffer.applied = Some(applied);
    }

    /// Whether the writer must flush the buffer before its next write.
    pub(crate) fn is_buffer_full(&self) -> bool {
        lock_for_reading(&self.buffer).as_ref().is_some_and(WriteBuffer::is_full)
    }

    /// Whether the buffer contains changes. Returns false instead of waiting for a lock.
    pub(crate) fn has_buffered_changes(&self) -> bool {
        let buffer = self.buffer.try_read();
        buffer.is_some_and(|it| it.as_ref().is_some_and(|buffer| !buffer.changes.is_empty()))
    }

    /// Whether further flushes would delete chunks of old rows. Returns false instead of waiting for a lock.
    pub(crate) fn has_surplus_chunks(&self) -> bool {
        self.stored.try_lock().is_some_and(|stored| stored.has_surplus())
    }

    /// Waits for disk space, and runs [`StateRows::flush_buffer`] on a thread that may block. Reports an error as a
    /// storage fault.
    pub(crate) async fn flush_buffer_in_background(self: &Arc<Self>) -> io::Result<()> {
        loop {
            let permit = begin_write(&self.engine).await;
            let permit = permit.inspect_err(|error| self.report_unless_closed("write", error))?;
            let flushing = self.flushing.lock().await;
            let rows = Arc::clone(self);
            // An installation holds the lock while it waits for a permit, and an almost full disk has only one.
            let flush = move || {
                let buffer = rows.buffer.try_upgradable_read_for(LOCK_WAIT);
                buffer.map(|buffer| rows.flush_locked(buffer)).transpose()
            };
            if let Some(result) = run_unless_stuck(&*self.engine, flush).await?.transpose() {
                return result.inspect_err(|error| self.report_unless_closed("write", error));
            }
            drop((permit, flushing));
            tokio::time::sleep(LOCK_WAIT).await;
        }
    }

    /// Writes all buffered changes to the engine, in one atomic batch. Other threads can read the rows during this
    /// time.
    pub(crate) fn flush_buffer(&self) -> io::Result<()> {
        self.flush_locked(self.buffer.upgradable_read())
    }

    fn flush_locked(
        &self,
        buffer: RwLockUpgradableReadGuard<'_, Option<WriteBuffer>>,
    ) -> io::Result<()> {
        if let Some(open) = &*buffer {
            self.store_changes(open)?;
            *RwLockUpgradableReadGuard::upgrade(buffer) = Some(WriteBuffer::default());
        }
        Ok(())
    }

    fn store_changes(&self, buffer: &WriteBuffer) -> io::Result<()> {
        let (engine, mut stored) = (&*self.engine, self.stored.lock());
        let applied = match &buffer.applied {
            Some(applied) => Some(applied.clone()),
            None if stored.has_surplus() => engine.get(self.space, keys::APPLIED)?.map(Vec::from),
            None => return Ok(()),
        };
        let mut dumps = self.dumps.lock();
        if !dumps.is_empty() {
            for key in buffer.changes.keys() {
                dumps.save_old_value(key, || self.get_stored(key))?;
            }
        }
        stored.differences = dumps.has_sums().then(Vec::new);
        for (key, value) in &buffer.changes {
            let old = match buffer.may_be_stored(key) {
                true => engine.get(self.space, &keys::row(key))?,
                false => None,
            };
            stored.change(engine, key, old, value.as_ref())?;
        }
        stored.write(engine, applied)?;
        dumps.add_differences(&stored.differences.take().unwrap_or_default());
        Ok(())
    }

    /// Begins a dump of the current rows. Writes nothing, so the group waits only for a moment.
    pub(crate) fn dump(self: &Arc<Self>) -> io::Result<Dump> {
        let buffer = self.buffer.read();
        let open = buffer.as_ref().ok_or_else(closed)?;
        let applied = match &open.applied {
            Some(applied) => Some(Bytes::copy_from_slice(applied)),
            None => self.engine.get(self.space, keys::APPLIED)?,
        };
        let applied =
            applied.ok_or_else(|| io::Error::other("the group has not applied any entry yet"))?;
        let stored = self.stored.lock();
        let has_cold_rows = self.engine.cold(self.space).is_some_and(ColdGroup::is_in_use);
        let checksum = has_cold_rows.then(|| stored.checksum_of_rows());
        let mut dump = Dump::begin(Arc::clone(self), applied, checksum);
        drop(stored);
        dump.add_changes(&open.changes)?;
        Ok(dump)
    }

    /// Ends the dumps that use much disk space. Does nothing instead of waiting long for a lock.
    pub(crate) fn free_space_of_dumps(&self) {
        if let Some(mut dumps) = self.dumps.try_lock_for(LOCK_WAIT) {
            dumps.fail_those_with_files();
        }
    }

    /// Replaces all rows with the rows that `next` returns, until `next` returns `None`.
    ///
    /// The replacement is not atomic. Therefore the caller first stores an install marker, and the next start repeats
    /// an interrupted replacement. The applied record is written together with the last rows.
    pub(crate) fn replace(
        &self,
        applied: Vec<u8>,
        next: impl FnMut() -> io::Result<Option<(Vec<u8>, Bytes)>>,
    ) -> io::Result<()> {
        self.is_replacing.store(true, Ordering::Release);
        self.erase_and_load(applied, next)?;
        self.is_replacing.store(false, Ordering::Release);
        Ok(())
    }

    fn erase_and_load(
        &self,
        applied: Vec<u8>,
        mut next: impl FnMut() -> io::Result<Option<(Vec<u8>, Bytes)>>,
    ) -> io::Result<()> {
        const LOAD_BYTES: usize = 1 << 20;
        let mut buffer = self.buffer.write();
        *buffer.as_mut().ok_or_else(closed)? = WriteBuffer::default();
        self.dumps.lock().fail_all();
        let (engine, mut stored) = (&*self.engine, self.stored.lock());
        erase_rows(engine, self.group)?;
        *stored = StoredRows::empty(self.group);
        let mut bytes = 0;
        while let Some((key, value)) = next()? {
            bytes += key.len() + value.len();
            stored.change(engine, &key, None, Some(&value))?;
            if bytes > LOAD_BYTES || stored.batch_keys() >= BUFFER_ROWS {
                write_loaded(engine, &mut stored, bytes)?;
                bytes = 0;
            }
        }
        stored.load_cold_rows(engine, true)?;
        stored.write(engine, Some(applied))
    }

    /// Writes rows whose keys do not exist yet. Only for a restore, before the first read. The next flush stores their
    /// checksum.
    pub(crate) fn add_new_rows(&self, rows: Vec<(Vec<u8>, Bytes)>) -> io::Result<()> {
        let (engine, mut stored, mut bytes) = (&*self.engine, self.stored.lock(), 0);
        for (key, value) in rows {
            bytes += key.len() + value.len();
            stored.change(engine, &key, None, Some(&value))?;
        }
        write_loaded(engine, &mut stored, bytes)
    }

    /// Must be called after the last [`StateRows::add_new_rows`].
    pub(crate) fn finish_new_rows(&self) -> io::Result<()> {
        self.stored.lock().load_cold_rows(&*self.engine, true)
    }

    pub(super) fn get_stored(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        let Some(stored) = self.engine.get(self.space, &keys::row(key))? else { return Ok(None) };
        match stored.first() {
            Some(&INLINE) => Ok(Some(stored.slice(1..))),
            _ => unpack(&*self.engine, self.space, key, &stored).map(Some),
        }
    }

    /// Visits a row. `stored` is the value under its key.
    pub(super) fn visit_stored(
        &self,
        key: &[u8],
        stored: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> io::Result<ControlFlow<()>> {
        Ok(match stored {
            [INLINE, value @ ..] => visit(key, value),
            _ => visit(key, &unpack(&*self.engine, self.space, key, stored)?),
        })
    }

    pub(super) fn report_unless_closed(&self, verb: &str, error: &io::Error) {
        if error.kind() == io::ErrorKind::BrokenPipe {
            return;
        }
        if let Some(Err(error)) = self.engine.cold(self.space).map(ColdGroup::mark_damaged_files) {
            tracing::warn!(partition = self.group, %error, "cannot mark a damaged file for the next start");
        }
        self.fault.report(&format!("cannot {verb} state rows: {error}"));
    }
}

/// Writes a batch of loaded rows with this number of bytes, when the disk has room for it.
fn write_loaded(
    engine: &dyn KeyValueEngine,
    stored: &mut StoredRows,
    bytes: usize,
) -> io::Result<()> {
    engine.disk_space().inspect(|space| space.lend(bytes as u64));
    // This can wait for a compaction, so other writes must not wait for the permit meanwhile.
    stored.load_cold_rows(engine, false)?;
    let _permit = begin_write_blocking(engine)?;
    stored.write(engine, None)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;
    use crate::store::disk::DiskEngine;
    use crate::wait::{until, within};

    /// An almost full disk allows one write at a time, so the installation needs the permit of the flush.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_flush_that_waits_for_an_installation_returns_its_permit() {
        let directory = tempfile::tempdir().unwrap();
        let engine: Arc<dyn KeyValueEngine> = Arc::new(DiskEngine::for_test(directory.path()));
        let rows = Arc::new(StateRows::new(Arc::clone(&engine), 1, FaultHook::default()));
        let (runtime, (done, installed)) =
            (tokio::runtime::Handle::current(), tokio::sync::oneshot::channel());
        std::thread::spawn(move || {
            let (_entered, mut flush) = (runtime.enter(), None);
            let result = rows.replace(vec![1], || {
                let rows = Arc::clone(&rows);
                let mut begun = Box::pin(async move { rows.flush_buffer_in_background().await });
                assert!((&mut begun).now_or_never().is_none());
                flush = Some(runtime.spawn(begun));
                // The engine and this permit have one reference each.
                let permit = || engine.disk_space().unwrap().try_begin_write().unwrap();
                runtime.block_on(until("no other permit exists", async || {
                    Arc::strong_count(&permit()) == 2
                }));
                Ok(None)
            });
            done.send((result, flush.unwrap()))
        });
        let (result, flush) = within("the installation ends", installed).await.unwrap();
        result.unwrap();
        within("the flush ends", flush).await.unwrap().unwrap();
    }
}
