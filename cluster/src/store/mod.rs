//! Storage of a node. `sled/` is the only directory that uses sled.
//!
//! Each node has one [`KeyValueEngine`], an ordered key-value store on disk or in memory. One key space contains the
//! Raft logs of all groups. Each group also has a key space for its state rows. The engine on [`disk`] stores the logs
//! in [`segments`] and the rows in [`sled`], from where the large tables can move to [`cold`] files. These modules use the
//! engine:
//!
//! - [`log`]: the Raft log of one group, and the flusher that syncs the logs of all groups together (group commit);
//! - [`state`]: the state rows of one group, their snapshots and their deletion;
//! - [`replica_record`]: whether a node has a replica of a group, and the state of this replica;
//! - [`keys`]: all stored keys;
//! - [`slow_reads`]: lets other tasks run while a reader waits for the disk;
//! - [`stall`]: tells a stuck disk from a slow one;
//! - [`space`] and [`reserve`]: keep the disk from filling up;
//! - [`backoff`]: delays the next attempt of a failed move or merge.
//!
//! The engine has no flush timer, no asynchronous flush and no transactions. Values are limited to [`VALUE_LIMIT`]
//! bytes, because sled 0.34 writes larger leaves into separate files, each of which needs its own sync.

mod backoff;
pub(crate) mod cold;
#[cfg(test)]
mod conformance;
pub(crate) mod disk;
pub(crate) mod files;
#[cfg(feature = "testing")]
mod journal;
pub(crate) mod keys;
pub(crate) mod log;
pub(crate) mod memory;
pub(crate) mod recent_times;
pub(crate) mod replica_record;
pub(crate) mod reserve;
pub(crate) mod running_reads;
pub(crate) mod segments;
pub(crate) mod sled;
mod slow_reads;
pub(crate) mod space;
pub(crate) mod stall;
pub(crate) mod state;

use std::io;
use std::ops::{ControlFlow, Range};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Bytes, BytesMut};

/// Maximum length of a value in bytes. Callers split longer values into several keys.
pub(crate) const VALUE_LIMIT: usize = 4096;

/// Maximum length of a key in bytes: an id of 2 KiB, the other fields of its row, and the number of a chunk.
pub(crate) const KEY_LIMIT: usize = 2048 + 80;

/// A separate set of keys in the engine. All keys of one batch belong to the same key space.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum KeySpace {
    /// Log records, votes and log positions of all Raft groups.
    Log,
    /// State rows of one group.
    State(u32),
}

/// Keys to write (`Some`) and to delete (`None`).
pub(crate) type WriteBatch = Vec<(Vec<u8>, Option<Vec<u8>>)>;

/// A function that receives each key and value of a scan. The scan ends when the function returns `Break` or an error.
pub(crate) type RowVisitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> io::Result<ControlFlow<()>>;

/// An ordered key-value store. All methods block the calling thread. Only a sync makes writes durable.
pub(crate) trait KeyValueEngine: Send + Sync + 'static {
    /// Returns the value of one key.
    fn get(&self, space: KeySpace, key: &[u8]) -> io::Result<Option<Bytes>>;

    /// Visits all keys with `from <= key < to` in ascending order.
    fn scan(
        &self,
        space: KeySpace,
        from: &[u8],
        to: &[u8],
        visit: RowVisitor<'_>,
    ) -> io::Result<()>;

    /// Like [`KeyValueEngine::scan`], but pauses when it has passed about `budget` bytes among [`cold`] rows, and then returns the
    /// key at which to continue. `visit` cannot limit this work, because it does not see the deleted rows.
    fn scan_part(
        &self,
        space: KeySpace,
        from: &[u8],
        to: &[u8],
        _budget: u64,
        visit: RowVisitor<'_>,
    ) -> io::Result<Option<Vec<u8>>> {
        self.scan(space, from, to, visit).map(|()| None)
    }

    /// Visits all keys of a group that are in the database, and the tombstones of its [`cold`] rows.
    fn scan_hot(&self, space: KeySpace, visit: RowVisitor<'_>) -> io::Result<()> {
        self.scan(space, &[], keys::STATE_END, visit)
    }

    /// Writes a batch atomically: after a crash, either all of its changes are present or none.
    ///
    /// Concurrent readers may see a part of the batch. Callers that need a consistent view must use a lock of their
    /// own.
    fn write(&self, space: KeySpace, batch: WriteBatch) -> io::Result<()>;

    /// Returns the first keys of a range, at most `limit` keys.
    fn keys(
        &self,
        space: KeySpace,
        range: &Range<Vec<u8>>,
        limit: usize,
    ) -> io::Result<Vec<Vec<u8>>> {
        let mut keys = Vec::new();
        self.scan(space, &range.start, &range.end, &mut |key, _| {
            keys.push(key.to_vec());
            Ok(if keys.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
        Ok(keys)
    }

    /// Makes all earlier writes to [`KeySpace::Log`] durable. They survive a power failure.
    fn sync(&self) -> io::Result<()>;

    /// Makes all earlier writes to the state rows durable.
    fn sync_rows(&self) -> io::Result<()> {
        self.sync()
    }

    /// A number that grows while the disk makes progress.
    fn finished_syncs(&self) -> u64 {
        0
    }

    /// The file over which the state rows of a group are scattered.
    fn file_of(&self, _space: KeySpace) -> Option<PathBuf> {
        None
    }

    /// Size of the files of the Raft logs, in bytes.
    fn log_bytes(&self) -> u64 {
        0
    }

    /// Makes the next syncs replace all files of the Raft logs, one at a time, so that no deleted value remains in them.
    fn replace_log_files(&self) {}

    /// Whether further syncs are needed for [`KeyValueEngine::replace_log_files`].
    fn is_replacing_log_files(&self) -> bool {
        false
    }

    /// The disk space of the rows. `None` if the engine does not manage any.
    fn disk_space(&self) -> Option<&dyn space::DiskSpace> {
        None
    }

    /// The cold rows of all groups. `None` if the engine cannot have any.
    fn cold_tier(&self) -> Option<&cold::ColdTier> {
        None
    }

    /// The cold rows of one group. `get`, `scan` and `write` include them.
    fn cold(&self, space: KeySpace) -> Option<&cold::ColdGroup> {
        self.cold_tier()?.group(space)
    }

    /// True if the engine loses its data when the process ends. Such an engine needs no disk syncs.
    fn is_volatile(&self) -> bool;

    /// Closes the files of the engine. When this method returns, another engine can open them. All later calls fail.
    fn close(&self);
}

/// Returns an error if a key or value exceeds its limit. sled stores 16 rows in one page, and a page above 128 KiB
/// needs a file of its own.
pub(crate) fn check_limits(batch: &WriteBatch) -> io::Result<()> {
    for (key, value) in batch {
        let value = value.as_ref().map_or(0, Vec::len);
        for (what, length, limit) in [("key", key.len(), KEY_LIMIT), ("value", value, VALUE_LIMIT)]
        {
            if length > limit {
                let text = format!("the {what} has {length} bytes, the limit is {limit}");
                return Err(io::Error::other(text));
            }
        }
    }
    Ok(())
}

/// Splits a value that is longer than [`VALUE_LIMIT`] into numbered chunks and adds them to `batch`. `key` returns the
/// key for a chunk number.
pub(crate) fn push_chunks(batch: &mut WriteBatch, value: &[u8], key: impl Fn(u32) -> Vec<u8>) {
    let chunks = (0..).zip(value.chunks(VALUE_LIMIT));
    batch.extend(chunks.map(|(number, chunk)| (key(number), Some(chunk.to_vec()))));
}

/// Reads a value of `length` bytes that [`push_chunks`] has written.
pub(crate) fn read_chunks(
    engine: &dyn KeyValueEngine,
    space: KeySpace,
    length: u32,
    key: impl Fn(u32) -> Vec<u8>,
) -> io::Result<Bytes> {
    let length = length as usize;
    // A damaged length must not reserve much memory.
    let mut value = BytesMut::with_capacity(length.min(8 << 20));
    for number in 0..length.div_ceil(VALUE_LIMIT) as u32 {
        let chunk = engine.get(space, &key(number))?;
        value.extend_from_slice(&chunk.ok_or_else(|| corrupt("chunk"))?);
    }
    if value.len() == length { Ok(value.freeze()) } else { Err(corrupt("chunk")) }
}

/// Returns a batch that deletes the first keys of a range, at most `limit` keys.
pub(crate) fn delete_keys(
    engine: &dyn KeyValueEngine,
    space: KeySpace,
    range: &Range<Vec<u8>>,
    limit: usize,
) -> io::Result<WriteBatch> {
    Ok(engine.keys(space, range, limit)?.into_iter().map(|key| (key, None)).collect())
}

/// Reason why stored data cannot be used: the database file has lost or changed data that the node has written.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Damage(String);

/// The error for damaged data. `text` is a part of a sentence that names the damage.
pub(crate) fn damaged(text: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, Damage(text.into()))
}

/// The error for stored data that cannot be decoded.
pub(crate) fn corrupt(what: &str) -> io::Error {
    damaged(format!("a stored {what} is corrupt"))
}

/// True if an error means that the stored data is damaged. Another replica may still have the data.
pub(crate) fn is_damaged(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|reason| reason.is::<Damage>())
}

/// The error that a closed engine returns.
pub(crate) fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the store is closed")
}

/// True if a write failed because the disk or a quota is full.
pub(crate) fn is_full(error: &io::Error) -> bool {
    use io::ErrorKind::{FileTooLarge, QuotaExceeded, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded | FileTooLarge)
}

/// Adds the remedy to the error of a full disk. The error of the operating system does not tell the operator what to do.
fn with_remedy(error: io::Error) -> io::Error {
    let remedy = "free disk space for the data directory and start the node again; no acknowledged work is lost";
    if is_full(&error) {
        io::Error::new(error.kind(), format!("{}: {remedy}", error.kind()))
    } else {
        error
    }
}

/// A function that is called when the disk fails or stored data is corrupt. The node cannot continue after such a
/// storage fault.
///
/// The default function ends the process. The supervisor (systemd, Kubernetes) starts the process again, and the node
/// recovers from the data on disk. Tests use a function that records the fault.
#[derive(Clone)]
pub struct FaultHook(Arc<dyn Fn(&str) + Send + Sync>);

/// Exit code of a process that ended because of a storage fault (`EX_IOERR`).
pub(crate) const FAULT_EXIT_CODE: i32 = 74;

impl FaultHook {
    /// Creates a hook from a function. The function receives one sentence that describes the fault.
    pub fn new(hook: impl Fn(&str) + Send + Sync + 'static) -> Self {
        Self(Arc::new(hook))
    }

    /// Creates a hook that logs the first fault and then calls `exit` with [`FAULT_EXIT_CODE`]. `exit` must end the
    /// process.
    pub fn with_exit(exit: impl Fn(i32) + Send + Sync + 'static) -> Self {
        let is_exiting = AtomicBool::new(false);
        Self::new(move |message| {
            // One fault usually causes errors in several threads. Only the first thread logs the fault; the other
            // threads wait for the end of the process.
            while is_exiting.swap(true, Ordering::AcqRel) {
                std::thread::park();
            }
            tracing::error!("storage fault, the process exits: {message}");
            exit(FAULT_EXIT_CODE);
        })
    }

    pub(crate) fn report(&self, message: &str) {
        (self.0)(message);
    }
}

impl Default for FaultHook {
    fn default() -> Self {
        Self::with_exit(|code| std::process::exit(code))
    }
}

impl std::fmt::Debug for FaultHook {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("FaultHook")
    }
}
