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
//! A value that is longer than [`INLINE_LIMIT`] is stored in chunks. The chunks have their own key range, so that scans
//! over rows stay ordered. Old chunks are deleted in the same batch that replaces or deletes their row.
//!
//! Each batch also contains the new checksum of all stored keys. At the start of a replica, [`StateRows::verify`] reads
//! all rows and compares them with this checksum.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock, RwLockUpgradableReadGuard};
use prost::Message;

use super::checksum::Checksum;
use super::dump::{Dump, Dumps};
use super::erase::erase_rows;
use super::overlay::scan_under;
use super::read_cache::ReadCache;
use crate::machine::{Changes, NO_ROWS, Rows};
use crate::store::{
    FaultHook, KeySpace, KeyValueEngine, VALUE_LIMIT, WriteBatch, closed, corrupt, damaged, keys,
    push_chunks, read_chunks, run_with_timeout,
};

const INLINE: u8 = 0;
const CHUNKED: u8 = 1;
const COMPRESSED: u8 = 2;

/// Shorter values are not worth a compression.
const MIN_COMPRESSED_BYTES: usize = 192;

/// Maximum length in bytes of a value that is stored without chunks.
pub(crate) const INLINE_LIMIT: usize = VALUE_LIMIT - 1;

/// The buffered changes are written to the engine when they affect this number of rows.
const BUFFER_ROWS: usize = 2048;
/// The buffered changes are written to the engine when they have this size in bytes.
const BUFFER_BYTES: usize = 1 << 20;
/// The buffered changes are written to the engine after this number of writes. This limits the work after a restart if
/// the same few rows change often.
const BUFFER_WRITES: usize = 1024;

/// The state rows of one group.
pub(crate) struct StateRows {
    engine: Arc<dyn KeyValueEngine>,
    space: KeySpace,
    /// `None` if the replica was removed from this node. Then reads return no rows, and writes are ignored.
    buffer: RwLock<Option<WriteBuffer>>,
    /// True while [`StateRows::replace`] runs, which can take minutes, and after it has failed.
    is_replacing: AtomicBool,
    /// The running dumps of the rows. The lock is held while the stored rows change or a dump reads them. Code that
    /// needs both locks must lock `buffer` first.
    pub(super) dumps: Mutex<Dumps>,
    /// Checksum of the stored rows and their chunks. Unlike the checksum on disk, it excludes the applied record.
    checksum: Mutex<Checksum>,
    fault: FaultHook,
}

/// Changed rows that are not yet written to the engine.
#[derive(Default)]
struct WriteBuffer {
    changes: Changes,
    /// The newest applied record, which contains the log position of the changed rows.
    applied: Option<Vec<u8>>,
    /// Size of all changes, in bytes. If a row is written twice, both values count.
    bytes: usize,
    writes: usize,
    read_cache: Mutex<ReadCache>,
}

impl WriteBuffer {
    fn may_be_stored(&self, key: &[u8]) -> bool {
        self.read_cache.lock().get(key) != Some(None)
    }

    fn is_full(&self) -> bool {
        self.changes.len() >= BUFFER_ROWS
            || self.bytes >= BUFFER_BYTES
            || self.writes >= BUFFER_WRITES
    }
}

impl StateRows {
    pub(crate) fn new(engine: Arc<dyn KeyValueEngine>, group: u32, fault: FaultHook) -> Self {
        let (buffer, space) = (RwLock::new(Some(WriteBuffer::default())), KeySpace::State(group));
        Self {
            engine,
            space,
            buffer,
            is_replacing: AtomicBool::new(false),
            dumps: Mutex::default(),
            checksum: Mutex::default(),
            fault,
        }
    }

    /// Reads all stored rows and compares them with their checksum. If the engine contains rows, this method must be
    /// called before the first write.
    ///
    /// Older versions write no checksum, and do not update an existing one. If an older version may have written the
    /// rows, `has_checksum` is false. Then the rows are accepted, and get a new checksum.
    ///
    /// # Errors
    /// The rows are damaged, or cannot be read.
    pub(crate) fn verify(&self, has_checksum: bool) -> io::Result<()> {
        let (mut found, mut stored, mut applied) = (Checksum::default(), None, None);
        self.engine.scan(self.space, &[], keys::STATE_END, &mut |key, value| {
            match key {
                keys::APPLIED => applied = Some(value.to_vec()),
                keys::CHECKSUM => {
                    stored = Some(Checksum::decode(value).map_err(|_| corrupt("checksum"))?);
                }
                _ => found.add(key, value),
            }
            Ok(ControlFlow::Continue(()))
        })?;
        *self.checksum.lock() = found;
        if let Some(applied) = &applied {
            found.add(keys::APPLIED, applied);
        }
        if found == stored.unwrap_or_default() {
            return Ok(());
        }
        if has_checksum {
            return Err(damaged(match stored {
                None => "the checksum of its records is missing".to_owned(),
                Some(Checksum { keys, .. }) if keys == found.keys => {
                    format!("some of its {keys} records have wrong values")
                }
                Some(Checksum { keys, .. }) => {
                    format!("it has {} records instead of {keys}", found.keys)
                }
            }));
        }
        let row = (keys::CHECKSUM.to_vec(), Some(found.encode_to_vec()));
        self.engine.write(self.space, vec![row])
    }

    /// Calls `f` with a consistent view of the rows. Writers wait until `f` returns. `f` must not start another read,
    /// because a waiting writer would cause a deadlock. If the replica was removed, `f` gets no rows.
    pub(crate) fn read<T>(&self, f: impl FnOnce(&dyn Rows) -> T) -> T {
        match &*self.buffer.read() {
            Some(buffer) => f(&BufferedRows { rows: self, buffer }),
            None => f(NO_ROWS),
        }
    }

    /// Like [`StateRows::read`], but returns `None` if the replica was removed, or while it installs a snapshot. Readers
    /// that waited for the installation could block all threads of the runtime.
    pub(crate) fn read_if_present<T>(&self, f: impl FnOnce(&dyn Rows) -> T) -> Option<T> {
        while !self.is_replacing.load(Ordering::Acquire) {
            if let Some(buffer) = self.buffer.try_read_for(Duration::from_millis(10)) {
                return buffer.as_ref().map(|buffer| f(&BufferedRows { rows: self, buffer }));
            }
        }
        None
    }

    /// Ends all access to the rows before they are deleted. Waits for running reads and writes. Later writes are
    /// ignored.
    pub(crate) fn mark_deleted(&self) {
        *self.buffer.write() = None;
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
        let Some(buffer) = &mut *self.buffer.write() else { return };
        for (key, value) in changes {
            buffer.bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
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
        self.buffer.read().as_ref().is_some_and(WriteBuffer::is_full)
    }

    /// Runs [`StateRows::flush_buffer`] on a thread that may block. Reports an error as a storage fault.
    pub(crate) async fn flush_buffer_in_background(self: &Arc<Self>) -> io::Result<()> {
        let rows = Arc::clone(self);
        let result = run_with_timeout(move || rows.flush_buffer()).await?;
        result.inspect_err(|error| self.report_unless_closed("write", error))
    }

    /// Writes all buffered changes to the engine, in one atomic batch. Other threads can read the rows during this
    /// time.
    pub(crate) fn flush_buffer(&self) -> io::Result<()> {
        let buffer = self.buffer.upgradable_read();
        if let Some(open) = &*buffer {
            self.store_changes(open)?;
            *RwLockUpgradableReadGuard::upgrade(buffer) = Some(WriteBuffer::default());
        }
        Ok(())
    }

    fn store_changes(&self, buffer: &WriteBuffer) -> io::Result<()> {
        let Some(applied) = buffer.applied.clone() else { return Ok(()) };
        let mut dumps = self.dumps.lock();
        if !dumps.is_empty() {
            for key in buffer.changes.keys() {
                dumps.save_old_value(key, || self.get_stored(key))?;
            }
        }
        let mut batch = WriteBatch::with_capacity(buffer.changes.len() + 2);
        let mut checksum = *self.checksum.lock();
        for (key, value) in &buffer.changes {
            let old = match buffer.may_be_stored(key) {
                true => self.engine.get(self.space, &keys::row(key))?,
                false => None,
            };
            self.push_change(&mut batch, &mut checksum, key, old, value.as_ref())?;
        }
        self.write_with_applied(batch, checksum, applied)
    }

    /// Adds the change of one row to the batch, and updates the checksum. Also adds the deletions of old chunks that the
    /// new value does not replace.
    fn push_change(
        &self,
        batch: &mut WriteBatch,
        checksum: &mut Checksum,
        key: &[u8],
        old: Option<Bytes>,
        value: Option<&Bytes>,
    ) -> io::Result<()> {
        if old.is_none() && value.is_none() {
            // The row never reached the engine, so there is nothing to delete.
            return Ok(());
        }
        let start = batch.len();
        let chunks = push_row(batch, key, value);
        checksum.add_written(&batch[start..]);
        let Some(old) = old else { return Ok(()) };
        checksum.remove(&keys::row(key), &old);
        let old_chunks =
            chunked_length(&old)?.map_or(0, |length| length.div_ceil(VALUE_LIMIT as u32));
        for n in 0..old_chunks {
            let chunk = keys::row_chunk(key, n);
            let old = self.engine.get(self.space, &chunk)?.ok_or_else(|| corrupt("chunk"))?;
            checksum.remove(&chunk, &old);
            if n >= chunks {
                batch.push((chunk, None));
            }
        }
        Ok(())
    }

    /// Writes a batch together with the applied record and the new checksum. `checksum` covers the rows after this
    /// write, without the applied record.
    fn write_with_applied(
        &self,
        mut batch: WriteBatch,
        checksum: Checksum,
        applied: Vec<u8>,
    ) -> io::Result<()> {
        let mut with_applied = checksum;
        with_applied.add(keys::APPLIED, &applied);
        batch.push((keys::APPLIED.to_vec(), Some(applied)));
        batch.push((keys::CHECKSUM.to_vec(), Some(with_applied.encode_to_vec())));
        self.engine.write(self.space, batch)?;
        *self.checksum.lock() = checksum;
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
        let mut dump = Dump::begin(Arc::clone(self), applied);
        dump.add_changes(open.changes.clone());
        Ok(dump)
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
        erase_rows(self.engine.as_ref(), self.space)?;
        let (mut batch, mut checksum) = (WriteBatch::new(), Checksum::default());
        let mut bytes = 0;
        while let Some((key, value)) = next()? {
            bytes += key.len() + value.len();
            push_row(&mut batch, &key, Some(&value));
            if bytes > LOAD_BYTES || batch.len() >= BUFFER_ROWS {
                checksum.add_written(&batch);
                self.engine.write(self.space, std::mem::take(&mut batch))?;
                self.engine.sync_rows()?;
                bytes = 0;
            }
        }
        checksum.add_written(&batch);
        self.write_with_applied(batch, checksum, applied)
    }

    fn get_stored(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        let Some(stored) = self.engine.get(self.space, &keys::row(key))? else { return Ok(None) };
        match stored.first() {
            Some(&INLINE) => Ok(Some(stored.slice(1..))),
            _ => self.unpack(key, &stored).map(Some),
        }
    }

    /// Reads a row that is compressed or stored in chunks. `stored` is the value under the key of the row.
    fn unpack(&self, key: &[u8], stored: &[u8]) -> io::Result<Bytes> {
        if let [COMPRESSED, low, high, block @ ..] = stored {
            let value =
                lz4_flex::block::decompress(block, u16::from_le_bytes([*low, *high]).into());
            return value.map(Bytes::from).map_err(|_| corrupt("row"));
        }
        let length = chunked_length(stored)?.ok_or_else(|| corrupt("row"))?;
        read_chunks(&*self.engine, self.space, length, |n| keys::row_chunk(key, n))
    }

    /// Scans the rows in the engine and ignores buffered changes. `from` and `to` are engine keys, with their prefix.
    pub(super) fn scan_stored(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> io::Result<()> {
        self.engine.scan(self.space, from, to, &mut |key, stored| {
            self.visit_stored(&key[1..], stored, visit)
        })
    }

    fn visit_stored(
        &self,
        key: &[u8],
        stored: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> io::Result<ControlFlow<()>> {
        Ok(match stored {
            [INLINE, value @ ..] => visit(key, value),
            _ => visit(key, &self.unpack(key, stored)?),
        })
    }

    fn report_unless_closed(&self, verb: &str, error: &io::Error) {
        if error.kind() != io::ErrorKind::BrokenPipe {
            self.fault.report(&format!("cannot {verb} state rows: {error}"));
        }
    }

    /// Reports a read error as a storage fault, because a state machine cannot handle read errors. If the engine is
    /// closed, returns no rows and reports no fault.
    fn report_fault<T: Default>(&self, result: io::Result<T>) -> T {
        result.inspect_err(|error| self.report_unless_closed("read", error)).unwrap_or_default()
    }
}

/// Returns the length of a row that is stored in chunks. Returns `None` if the row is stored without chunks. `stored` is
/// the value under the key of the row.
fn chunked_length(stored: &[u8]) -> io::Result<Option<u32>> {
    match stored {
        [INLINE | COMPRESSED, ..] => Ok(None),
        [CHUNKED, length @ ..] => {
            let length = length.try_into().map_err(|_| corrupt("row"))?;
            Ok(Some(u32::from_le_bytes(length)))
        }
        _ => Err(corrupt("row")),
    }
}

/// Adds a row and its chunks to the batch. If `value` is `None`, adds the deletion of the row. Returns the number of
/// chunks.
fn push_row(batch: &mut WriteBatch, key: &[u8], value: Option<&Bytes>) -> u32 {
    let (stored, chunks) = match value {
        None => (None, 0),
        Some(value) if value.len() <= INLINE_LIMIT => (Some(pack_inline(value)), 0),
        Some(value) => {
            push_chunks(batch, value, |n| keys::row_chunk(key, n));
            let length = (value.len() as u32).to_le_bytes();
            (Some([&[CHUNKED], &length[..]].concat()), value.len().div_ceil(VALUE_LIMIT) as u32)
        }
    };
    batch.push((keys::row(key), stored));
    chunks
}

/// Encodes a value that needs no chunks. The value is compressed if that saves an eighth of its size.
fn pack_inline(value: &[u8]) -> Vec<u8> {
    if value.len() >= MIN_COMPRESSED_BYTES {
        let block = lz4_flex::block::compress(value);
        if block.len() <= value.len() / 8 * 7 {
            return [&[COMPRESSED][..], &(value.len() as u16).to_le_bytes(), &block].concat();
        }
    }
    [&[INLINE], value].concat()
}

/// A view of the stored rows, merged with the buffered changes.
struct BufferedRows<'a> {
    rows: &'a StateRows,
    buffer: &'a WriteBuffer,
}

impl BufferedRows<'_> {
    /// Scans the rows in the engine, unless an earlier scan has shown that the range is empty.
    fn scan_stored(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> io::Result<()> {
        let (rows, read_cache) = (self.rows, &self.buffer.read_cache);
        if read_cache.lock().end_of_empty_range(from).is_some_and(|end| to <= end) {
            return Ok(());
        }
        // The scan looks one row beyond `to`, because that row ends the empty range.
        let mut first = None;
        rows.engine.scan(
            rows.space,
            &keys::row(from),
            &[keys::ROW_CHUNK],
            &mut |key, stored| {
                let key = &key[1..];
                first.get_or_insert_with(|| key.to_vec());
                if key >= to {
                    return Ok(ControlFlow::Break(()));
                }
                // The buffer replaces this row, and a concurrent flush may be deleting its chunks.
                if stored.first() == Some(&CHUNKED) && self.buffer.changes.contains_key(key) {
                    return Ok(ControlFlow::Continue(()));
                }
                rows.visit_stored(key, stored, visit)
            },
        )?;
        let end = first.as_deref().unwrap_or(&[0xff]);
        if to <= end {
            read_cache.lock().add_empty_range(from, end);
        }
        Ok(())
    }
}

impl Rows for BufferedRows<'_> {
    fn get(&self, key: &[u8]) -> Option<Bytes> {
        let WriteBuffer { changes, read_cache, .. } = self.buffer;
        if let Some(value) = changes.get(key).cloned().or_else(|| read_cache.lock().get(key)) {
            return value;
        }
        self.rows.report_fault(self.rows.get_stored(key).inspect(|value| {
            if value.as_ref().is_none_or(|value| value.len() <= INLINE_LIMIT) {
                read_cache.lock().add_value(key, value.clone());
            }
        }))
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>) {
        scan_under(&self.buffer.changes, from, to, visit, |visit| {
            self.rows.report_fault(self.scan_stored(from, to, visit));
        });
    }
}
