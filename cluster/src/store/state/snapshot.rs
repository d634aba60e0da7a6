//! Snapshot format: the whole state of a group as one stream with checksums. A replica that is too far behind receives
//! a snapshot instead of log entries.
//!
//! ```text
//! header   "DHSNAP" version:u8 0  cluster:16 group:u32 applied length:u32  applied record  crc:u32
//! block    length:u32 crc:u32, then rows: key length:u32 value length:u32 key value     (any number)
//! footer   0:u32 rows:u64 crc of everything before it:u32
//! ```
//!
//! Numbers are little-endian. Each crc is a CRC-32. A snapshot contains every row as a whole, even if the store splits
//! the row into chunks. A reader must verify the whole stream before it uses any row, so that an incomplete or changed
//! snapshot is never installed.

use std::collections::VecDeque;
use std::io::{self, Cursor, Read};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::{Buf as _, Bytes};

use super::dump::Dump;
use super::rows::StateRows;
use super::snapshot_file;

const MAGIC: &[u8; 6] = b"DHSNAP";
const VERSION: u8 = 1;
const BLOCK_BYTES: usize = 64 << 10;
/// Maximum length in bytes of a block that a reader accepts. A block can exceed [`BLOCK_BYTES`] if it contains a large
/// row.
const BLOCK_LIMIT: usize = 256 << 20;

/// Function that opens a snapshot. The bytes of the snapshot are produced while they are read.
type SnapshotOpener = Arc<dyn Fn() -> io::Result<Box<dyn Read + Send>> + Send + Sync>;

/// The bytes of a snapshot.
#[derive(Clone)]
pub enum SnapshotBody {
    /// The snapshot is in a file.
    File(PathBuf),
    /// The snapshot is in memory.
    Memory(Bytes),
    /// The snapshot is produced from the rows of the group while it is read. It contains the rows as they were when it
    /// was opened.
    Live(SnapshotOpener),
}

impl std::fmt::Debug for SnapshotBody {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::File(path) => write!(f, "{}", path.display()),
            Self::Memory(bytes) => write!(f, "{} bytes", bytes.len()),
            Self::Live(_) => f.write_str("live rows"),
        }
    }
}

impl SnapshotBody {
    pub(crate) fn live(cluster: [u8; 16], group: u32, rows: Arc<StateRows>) -> Self {
        Self::Live(Arc::new(move || {
            let stream = SnapshotStream::new(cluster, group, rows.dump()?);
            Ok(Box::new(stream) as Box<dyn Read + Send>)
        }))
    }

    /// Opens the snapshot for reading. Reads block the calling thread. Repeat a read that fails with `Interrupted`.
    pub fn open(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(match self {
            Self::File(path) => snapshot_file::open(path)?,
            Self::Memory(bytes) => Box::new(Cursor::new(bytes.clone())),
            Self::Live(open) => open()?,
        })
    }
}

/// Header of a snapshot: its cluster, its group, and the applied record, which contains the log position of the rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SnapshotHeader {
    pub(crate) cluster: [u8; 16],
    pub(crate) group: u32,
    pub(crate) applied: Bytes,
}

/// Produces the bytes of a snapshot from a [`Dump`] while they are read.
///
/// A long dump can pass gigabytes of new rows without a result. Its reads fail with `Interrupted` meanwhile, so that the caller
/// can tell the receiver that the snapshot goes on.
pub(crate) struct SnapshotStream {
    dump: Dump,
    /// Bytes that were produced and not read yet.
    out: VecDeque<u8>,
    /// Checksum of all produced bytes.
    crc: crc32fast::Hasher,
    rows: u64,
    ended: bool,
}

impl SnapshotStream {
    /// Creates the stream and produces the header, which contains the log position of the dumped rows.
    pub(crate) fn new(cluster: [u8; 16], group: u32, dump: Dump) -> Self {
        let applied = dump.applied().clone();
        let crc = crc32fast::Hasher::new();
        let mut stream = Self { dump, out: VecDeque::new(), crc, rows: 0, ended: false };
        stream.put(MAGIC);
        stream.put(&[VERSION, 0]);
        stream.put(&cluster);
        stream.put(&group.to_le_bytes());
        stream.put(&(applied.len() as u32).to_le_bytes());
        stream.put(&applied);
        stream.put_checksum();
        stream
    }

    fn put(&mut self, bytes: &[u8]) {
        self.crc.update(bytes);
        self.out.extend(bytes);
    }

    /// Adds the checksum of all bytes that were produced so far.
    fn put_checksum(&mut self) {
        self.put(&self.crc.clone().finalize().to_le_bytes());
    }

    /// Produces the next block of rows, or the footer after the last block.
    fn produce(&mut self) -> io::Result<()> {
        let Some(rows) = self.dump.next(BLOCK_BYTES)? else {
            self.put(&0_u32.to_le_bytes());
            self.put(&self.rows.to_le_bytes());
            self.put_checksum();
            self.ended = true;
            return Ok(());
        };
        if rows.is_empty() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        self.rows += rows.len() as u64;
        let mut block = Vec::with_capacity(BLOCK_BYTES * 2);
        for (key, value) in rows {
            block.extend_from_slice(&(key.len() as u32).to_le_bytes());
            block.extend_from_slice(&(value.len() as u32).to_le_bytes());
            block.extend_from_slice(&key);
            block.extend_from_slice(&value);
        }
        self.put(&(block.len() as u32).to_le_bytes());
        self.put(&crc32fast::hash(&block).to_le_bytes());
        self.put(&block);
        Ok(())
    }
}

impl Read for SnapshotStream {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.out.is_empty() && !self.ended {
            self.produce()?;
        }
        self.out.read(into)
    }
}

/// Reads a snapshot to its end and checks all checksums. Returns its header.
pub(crate) fn verify(body: &SnapshotBody) -> io::Result<SnapshotHeader> {
    let mut reader = SnapshotReader::open(body)?;
    while reader.next_row()?.is_some() {}
    Ok(reader.header)
}

/// Reads the header of a snapshot. Does not check the rows.
pub(crate) fn header(body: &SnapshotBody) -> io::Result<SnapshotHeader> {
    Ok(SnapshotReader::open(body)?.header)
}

/// Reads the rows of a snapshot and checks their checksums.
pub(crate) struct SnapshotReader<R = Box<dyn Read + Send>> {
    input: R,
    /// Checksum of everything that was read.
    crc: crc32fast::Hasher,
    pub(crate) header: SnapshotHeader,
    /// Rows of the current block that were not returned yet.
    block: Bytes,
    rows: u64,
    last_key: Option<Bytes>,
}

impl SnapshotReader {
    pub(crate) fn open(body: &SnapshotBody) -> io::Result<Self> {
        Self::new(body.open()?)
    }
}

impl<R: Read> SnapshotReader<R> {
    pub(crate) fn new(input: R) -> io::Result<Self> {
        let header = SnapshotHeader { cluster: [0; 16], group: 0, applied: Bytes::new() };
        let crc = crc32fast::Hasher::new();
        let mut reader = Self { input, crc, header, block: Bytes::new(), rows: 0, last_key: None };
        let [magic @ .., version, _] = reader.read::<8>()?;
        if magic != *MAGIC {
            return Err(invalid("the data is not a snapshot"));
        }
        if version != VERSION {
            return Err(invalid(
                "the snapshot has an unknown format version: a newer version of durahub wrote it",
            ));
        }
        let cluster = reader.read()?;
        let group = u32::from_le_bytes(reader.read()?);
        let length = u32::from_le_bytes(reader.read()?) as usize;
        if length > BLOCK_BYTES {
            return Err(invalid("the header of the snapshot is corrupt"));
        }
        let applied = reader.read_bytes(length)?;
        if !reader.read_checksum()? {
            return Err(invalid("the header of the snapshot is corrupt"));
        }
        reader.header = SnapshotHeader { cluster, group, applied };
        Ok(reader)
    }

    /// Returns the next row in key order. `None` means that all rows were read and that the footer is correct. After
    /// `None`, the function must not be called again.
    pub(crate) fn next_row(&mut self) -> io::Result<Option<(Vec<u8>, Bytes)>> {
        if self.block.is_empty() && !self.read_block()? {
            return Ok(None);
        }
        let mut length = || self.block.try_get_u32_le().map_err(|_| corrupt_block());
        let (key, value) = (length()? as usize, length()? as usize);
        if self.block.len() < key + value {
            return Err(corrupt_block());
        }
        self.rows += 1;
        let key = self.block.split_to(key);
        // A repeated key would make the installed rows differ from their checksum.
        if self.last_key.replace(key.clone()).is_some_and(|last| last >= key) {
            return Err(invalid("the rows of the snapshot are not in order"));
        }
        Ok(Some((key.to_vec(), self.block.split_to(value))))
    }

    /// Reads the next block of rows. Returns false after the last block, if the footer is correct.
    fn read_block(&mut self) -> io::Result<bool> {
        let length = u32::from_le_bytes(self.read()?) as usize;
        if length == 0 {
            let rows = u64::from_le_bytes(self.read()?);
            if !self.read_checksum()? || rows != self.rows {
                return Err(invalid("the snapshot is incomplete or corrupt"));
            }
            return Ok(false);
        }
        if length > BLOCK_LIMIT {
            return Err(corrupt_block());
        }
        let crc = u32::from_le_bytes(self.read()?);
        self.block = self.read_bytes(length)?;
        if crc32fast::hash(&self.block) != crc {
            return Err(corrupt_block());
        }
        Ok(true)
    }

    fn read<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.input.read_exact(&mut bytes)?;
        self.crc.update(&bytes);
        Ok(bytes)
    }

    fn read_bytes(&mut self, length: usize) -> io::Result<Bytes> {
        // The buffer grows with the received bytes, so that a wrong length cannot reserve much memory.
        let mut bytes = Vec::with_capacity(length.min(BLOCK_BYTES * 2));
        (&mut self.input).take(length as u64).read_to_end(&mut bytes)?;
        if bytes.len() != length {
            return Err(invalid("the snapshot is incomplete"));
        }
        self.crc.update(&bytes);
        Ok(Bytes::from(bytes))
    }

    /// Reads a checksum. Returns whether it matches all bytes that were read before.
    fn read_checksum(&mut self) -> io::Result<bool> {
        let expected = self.crc.clone().finalize();
        Ok(u32::from_le_bytes(self.read()?) == expected)
    }
}

fn corrupt_block() -> io::Error {
    invalid("a block of the snapshot is corrupt")
}

pub(crate) fn invalid(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}
