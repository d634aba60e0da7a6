//! Admits the snapshots that a node receives: one at a time, and only if the disk can hold them.
//!
//! A node that has been away needs a snapshot of each partition, and all leaders send at once. A refused leader tries again.
//! The node checks and measures a snapshot while it arrives. If the snapshot does not fit, the node still reads it to its end,
//! so that it can say how much space it needs.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Write as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::machine::GroupId;
use crate::store::KeyValueEngine;
use crate::store::space::{DiskSpace, RowTotals, SnapshotRows};
use crate::store::state::packing::add_stored_size;
use crate::store::state::snapshot::{SnapshotBody, SnapshotReader};
use crate::store::state::snapshot_file::{BLOCK_BYTES, MAGIC, compress_block};

/// A snapshot waits this long for its turn. Each new attempt costs the leader a connection and some megabytes.
const TURN_WAIT: Duration = Duration::from_secs(30);
/// A refusal for lack of space comes after this time, so that the leader does not try again in a busy loop.
const REFUSAL_PAUSE: Duration = Duration::from_secs(5);
/// A snapshot that did not fit is refused unread for this time, or until there is space for it. It may have become smaller.
const REFUSAL_TIME: Duration = Duration::from_secs(60);

/// The snapshots of all groups of one node.
pub(crate) struct SnapshotAdmission {
    engine: Arc<dyn KeyValueEngine>,
    turn: Arc<Semaphore>,
    refused: Mutex<BTreeMap<GroupId, Refused>>,
}

/// A snapshot that did not fit.
#[derive(Clone, Copy)]
struct Refused {
    time: Instant,
    file_bytes: u64,
    rows: SnapshotRows,
}

impl SnapshotAdmission {
    pub(crate) fn new(engine: Arc<dyn KeyValueEngine>) -> Arc<Self> {
        Arc::new(Self { engine, turn: Arc::new(Semaphore::new(1)), refused: Mutex::default() })
    }

    /// Waits for the turn of a snapshot. Without `path`, the snapshot stays in memory.
    pub(crate) async fn begin(
        self: &Arc<Self>,
        group: GroupId,
        path: Option<PathBuf>,
    ) -> io::Result<IncomingSnapshot> {
        let refused = self.refused.lock().get(&group).copied();
        if let Some((space, refused)) = self.engine.disk_space().zip(refused)
            && refused.time.elapsed() < REFUSAL_TIME
            && refused.file_bytes + space.replacement_bytes(group.0, refused.rows)
                > space.snapshot_budget()
        {
            tokio::time::sleep(REFUSAL_PAUSE).await;
            return Err(self.shortage(space));
        }
        let turn = tokio::time::timeout(TURN_WAIT, Arc::clone(&self.turn).acquire_owned()).await;
        let Ok(Ok(turn)) = turn else {
            return Err(io::Error::other("the node is installing another snapshot"));
        };
        Ok(IncomingSnapshot { admission: Arc::clone(self), _turn: turn, group, path })
    }

    /// Says how much space the node lacks for all refused snapshots.
    fn shortage(&self, space: &dyn DiskSpace) -> io::Error {
        let refused = self.refused.lock();
        let rows: u64 =
            refused.iter().map(|(group, it)| space.replacement_bytes(group.0, it.rows)).sum();
        let needed = rows + refused.values().map(|it| it.file_bytes).max().unwrap_or(0);
        let missing = needed.saturating_sub(space.snapshot_budget()).div_ceil(1 << 20).max(1);
        let text = format!(
            "the node needs about {missing} MiB more disk space to catch up: make its disk larger, or purge instances"
        );
        io::Error::new(io::ErrorKind::StorageFull, text)
    }
}

/// The right to receive one snapshot. Keep it until the snapshot is installed.
pub struct IncomingSnapshot {
    admission: Arc<SnapshotAdmission>,
    _turn: OwnedSemaphorePermit,
    group: GroupId,
    path: Option<PathBuf>,
}

impl IncomingSnapshot {
    /// Stores the snapshot. Blocks the calling thread.
    ///
    /// # Errors
    /// If the snapshot is incomplete or corrupt, or if the disk cannot hold it. No file remains then.
    pub fn receive(&self, source: &mut dyn Read) -> io::Result<SnapshotBody> {
        let Some(path) = &self.path else {
            let mut bytes = Vec::new();
            source.read_to_end(&mut bytes)?;
            return Ok(SnapshotBody::Memory(bytes.into()));
        };
        let stored = File::create(path).and_then(|file| self.store(source, file));
        if stored.is_err() {
            let _ = fs::remove_file(path);
        }
        stored.map(|()| SnapshotBody::File(path.clone()))
    }

    fn store(&self, source: &mut dyn Read, file: File) -> io::Result<()> {
        let (admission, engine) = (&self.admission, &*self.admission.engine);
        let mut copy = FileCopy {
            source,
            space: engine.disk_space(),
            file: Some(file),
            block: Vec::new(),
            bytes: 0,
        };
        copy.write(MAGIC)?;
        let rows = measure_rows(engine, &mut copy)?;
        // The transport checks its own checksum at the end of the stream.
        io::copy(&mut copy, &mut io::sink())?;
        copy.write_block()?;
        copy.file.as_ref().map_or(Ok(()), crate::host::sync_all)?;

        let Some(space) = copy.space else { return Ok(()) };
        if copy.file.is_some()
            && space.replacement_bytes(self.group.0, rows) <= space.snapshot_budget()
        {
            admission.refused.lock().remove(&self.group);
            space.set_snapshot(copy.bytes, rows.hot);
            return Ok(());
        }
        // The file must not count against the budget in the message.
        copy.discard()?;
        let refused = Refused { time: Instant::now(), file_bytes: copy.bytes, rows };
        admission.refused.lock().insert(self.group, refused);
        let error = admission.shortage(space);
        tracing::warn!(partition = self.group.0, "refused a snapshot; {error}");
        Err(error)
    }
}

impl Drop for IncomingSnapshot {
    fn drop(&mut self) {
        self.admission.engine.disk_space().inspect(|it| it.set_snapshot(0, RowTotals::default()));
    }
}

/// Checks a snapshot, and returns the size that its rows will have on the disk.
pub(super) fn measure_rows(
    engine: &dyn KeyValueEngine,
    snapshot: impl Read,
) -> io::Result<SnapshotRows> {
    let mut reader = SnapshotReader::new(snapshot)?;
    let mut rows = SnapshotRows::default();
    while let Some((key, value)) = reader.next_row()? {
        add_stored_size(engine, &key, &value, &mut rows);
    }
    Ok(rows)
}

/// Writes everything that is read from `source` to a file.
struct FileCopy<'a> {
    source: &'a mut dyn Read,
    space: Option<&'a dyn DiskSpace>,
    /// `None` after the file has exceeded the budget.
    file: Option<File>,
    block: Vec<u8>,
    /// The size that the file has, or would have.
    bytes: u64,
}

impl FileCopy<'_> {
    fn write_block(&mut self) -> io::Result<()> {
        match std::mem::take(&mut self.block) {
            block if block.is_empty() => Ok(()),
            block => self.write(&compress_block(&block)),
        }
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let length = bytes.len() as u64;
        self.bytes += length;
        if let Some(space) = self.space
            && self.file.is_some()
        {
            if space.snapshot_budget() < length {
                return self.discard();
            }
            space.set_snapshot(self.bytes, RowTotals::default());
            space.lend(length);
        }
        self.file.as_mut().map_or(Ok(()), |file| file.write_all(bytes))
    }

    fn discard(&mut self) -> io::Result<()> {
        self.space.inspect(|space| space.set_snapshot(0, RowTotals::default()));
        self.file.take().map_or(Ok(()), |file| file.set_len(0))
    }
}

impl Read for FileCopy<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let limit = into.len().min(BLOCK_BYTES - self.block.len());
        let length = self.source.read(&mut into[..limit])?;
        self.block.extend_from_slice(&into[..length]);
        if self.block.len() == BLOCK_BYTES {
            self.write_block()?;
        }
        Ok(length)
    }
}
