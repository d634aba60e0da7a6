//! One immutable file with sorted entries, in the table format of `lsm-tree`.
//!
//! The library compresses the blocks, and gives each one a checksum. It also writes an index and a Bloom filter. Its tree is not
//! used (docs/internals/decisions.md, "Cold rows").

use std::fs::File;
use std::io;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use lsm_tree::checksum::ChecksummedWriter;
use lsm_tree::table::filter::standard_bloom::Builder as BloomFilter;
use lsm_tree::table::{Scanner, Writer};
use lsm_tree::{Cache, CompressionType, DescriptorTable, InternalValue, SeqNo, Table, ValueType};
use parking_lot::Mutex;

use crate::platform::{self, FileExt as _};
use crate::store::running_reads::record_progress;
use crate::store::state::checksum::RowSum;
use crate::store::{damaged, is_damaged, with_remedy};

/// Size of a block before its compression. Larger blocks save little more space, and slow down each read.
const BLOCK_BYTES: u64 = 16 << 10;
/// The end of a file says where its parts are. The library trusts the lengths there, so the node checks these bytes first.
const END_BYTES: u64 = 512;
/// A check looks up one in so many keys, to test the index and the filter.
const KEYS_PER_LOOKUP: u64 = 256;
/// The error number of a sector that a disk cannot read.
const EIO: i32 = 5;

/// A key or a value. It shares the memory of its block.
pub(super) type Slice = lsm_tree::Slice;

/// A row, a chunk or a tombstone.
pub(super) struct Entry {
    pub(super) key: Slice,
    /// Empty for a tombstone.
    pub(super) value: Slice,
}

impl From<InternalValue> for Entry {
    fn from(found: InternalValue) -> Self {
        Self { key: found.key.user_key, value: found.value }
    }
}

/// What the manifest says about a file.
#[derive(Clone, prost::Message)]
pub(super) struct FileRecord {
    /// Also the name of the file.
    #[prost(uint64, tag = "1")]
    pub(super) id: u64,
    #[prost(uint64, tag = "2")]
    pub(super) file_bytes: u64,
    #[prost(bytes, tag = "3")]
    pub(super) first_key: Vec<u8>,
    #[prost(bytes, tag = "4")]
    pub(super) last_key: Vec<u8>,
    /// Covers all entries, also the tombstones.
    #[prost(message, required, tag = "5")]
    pub(super) sum: RowSum,
    #[prost(uint64, tag = "6")]
    pub(super) tombstones: u64,
    /// The lower half of the XXH3-128 of the whole file.
    #[prost(fixed64, tag = "7")]
    hash: u64,
    /// CRC-32 of the last [`END_BYTES`].
    #[prost(fixed32, tag = "8")]
    end_crc: u32,
}

/// The blocks and the open files of all groups.
pub(super) struct FileCache {
    blocks: Arc<Cache>,
    open_files: Arc<DescriptorTable>,
}

impl FileCache {
    pub(super) fn new(bytes: u64, open_files: usize) -> Self {
        let open_files = Arc::new(DescriptorTable::new(open_files));
        Self { blocks: Arc::new(Cache::with_capacity_bytes(bytes)), open_files }
    }
}

/// The place of a file. The cache knows a file by its group and its id, so a process must never use an id twice.
pub(super) struct FileName {
    pub(super) group: u32,
    pub(super) id: u64,
    pub(super) path: PathBuf,
    pub(super) cache: Arc<FileCache>,
    /// True while a manifest may list the file. Otherwise, the file is deleted when this value is dropped.
    pub(super) is_listed: AtomicBool,
}

impl Drop for FileName {
    fn drop(&mut self) {
        self.cache.open_files.remove_for_table(&(u64::from(self.group), self.id).into());
        if !self.is_listed.load(Ordering::Acquire) {
            // The next start deletes a file that remains.
            let _ = platform::remove_file(&self.path);
        }
    }
}

pub(super) struct ColdFile {
    pub(super) record: FileRecord,
    /// `None` if the file was damaged when it was opened.
    table: Option<Table>,
    /// The first damage that a read has met since the file has passed a check.
    damage: Mutex<Option<String>>,
    /// When this process has last tried to read the whole file.
    pub(super) checked: Mutex<Option<Instant>>,
    name: FileName,
}

impl ColdFile {
    /// Opens a file. If it is missing or damaged, [`ColdFile::damage`] says so, and all reads fail.
    pub(super) fn open(name: FileName, record: FileRecord) -> io::Result<Self> {
        let (damage, checked) = (Mutex::default(), Mutex::default());
        let mut file = Self { record, table: None, damage, checked, name };
        match file.open_table().map_err(|error| file.note(error)) {
            Ok(table) => file.table = Some(table),
            Err(error) if is_damaged(&error) => {}
            Err(error) => return Err(error),
        }
        Ok(file)
    }

    fn open_table(&self) -> io::Result<Table> {
        let FileName { group, path, cache, .. } = &self.name;
        let (file_bytes, end_crc) = read_end(path)?;
        if file_bytes != self.record.file_bytes {
            let expected = self.record.file_bytes;
            return Err(damaged(format!("it has {file_bytes} bytes instead of {expected}")));
        }
        if end_crc != self.record.end_crc {
            return Err(damaged("its end has changed"));
        }
        // The library only keeps this checksum for its tree.
        let checksum = lsm_tree::Checksum::from_raw(0);
        let tree = u64::from(*group);
        platform::when_released(path, || {
            let (blocks, open_files) = (cache.blocks.clone(), Some(cache.open_files.clone()));
            Table::recover(path.clone(), checksum, 0, tree, blocks, open_files, false, false)
                .map_err(to_io)
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.name.path
    }

    pub(super) fn set_listed(&self, is_listed: bool) {
        self.name.is_listed.store(is_listed, Ordering::Release);
    }

    pub(super) fn damage(&self) -> Option<String> {
        self.damage.lock().clone()
    }

    /// Memory that the open file needs beside the cache: the top of its index and of its filter.
    pub(super) fn memory_bytes(&self) -> u64 {
        1024 + self.record.file_bytes / 4096
    }

    /// Returns the value of a key, which is empty for a tombstone.
    pub(super) fn get(&self, key: &[u8]) -> io::Result<Option<Slice>> {
        let (table, hash) = (self.table()?, BloomFilter::get_hash(key));
        // The library opens the file again if it has closed it for another one.
        let read = || table.get(key, SeqNo::MAX, hash).map_err(to_io);
        let found = platform::when_released(self.path(), read);
        Ok(found.map_err(|error| self.note(error))?.map(|entry| entry.value))
    }

    /// Returns the entries from the key `from` to the key before `to`.
    pub(super) fn entries(
        &self,
        from: Slice,
        to: Slice,
    ) -> Box<dyn Iterator<Item = io::Result<Entry>> + '_> {
        let entries = match self.table() {
            Ok(table) => table.range((Bound::Included(from), Bound::Excluded(to))),
            Err(error) => return Box::new(std::iter::once(Err(error))),
        };
        // A scan can pass many dead entries between two rows.
        let entries = entries.inspect(|_| record_progress());
        Box::new(entries.map(|entry| entry.map(Entry::from).map_err(|it| self.note(to_io(it)))))
    }

    /// Reads the whole file, and compares its bytes and its entries with the record. A file that passes counts as intact,
    /// because a disk can return one wrong read.
    pub(super) fn check(&self) -> io::Result<()> {
        let compared = self.table().and_then(|table| self.compare_with_record(table));
        *self.checked.lock() = Some(Instant::now());
        compared.map_err(|error| self.note(error))?;
        if self.damage.lock().take().is_some() {
            tracing::warn!(
                path = %self.path().display(),
                "a damaged cold file has passed a full check, and counts as intact again; check the disk"
            );
        }
        Ok(())
    }

    fn compare_with_record(&self, table: &Table) -> io::Result<()> {
        let mut hasher = ChecksummedWriter::new(io::sink());
        let mut bytes = io::BufReader::with_capacity(256 << 10, open_for_reading(self.path())?);
        io::copy(&mut bytes, &mut hasher)?;
        if hasher.checksum().into_u128() as u64 != self.record.hash {
            return Err(damaged("its bytes have changed"));
        }
        let mut sum = RowSum::default();
        for entry in table.iter() {
            let Entry { key, value } = entry.map_err(to_io)?.into();
            if sum.checksum.keys % KEYS_PER_LOOKUP == 0 && self.get(&key)?.as_ref() != Some(&value)
            {
                return Err(damaged("its index does not find a row"));
            }
            sum.add(&key, &value);
        }
        if sum == self.record.sum { Ok(()) } else { Err(damaged("its rows have changed")) }
    }

    /// Returns the entries before the first damaged block, and those after the last one.
    pub(super) fn readable_entries(&self) -> (Vec<Entry>, Vec<Entry>) {
        // This reader needs no index. It fails at the first block that has no entries.
        let scanner = Scanner::new(self.path(), usize::MAX, CompressionType::Lz4, 0);
        let entries = scanner.into_iter().flatten().map_while(Result::ok).map(Entry::from);
        let mut before: Vec<Entry> = entries.collect();
        // The disk may have put another file in its place.
        if before.first().is_some_and(|first| *first.key != *self.record.first_key) {
            before.clear();
        }
        let is_new = |entry: &Entry| before.last().is_none_or(|last| last.key < entry.key);
        let backwards = self.table.iter().flat_map(|table| table.iter().rev());
        let backwards = backwards.map_while(Result::ok).map(Entry::from);
        let mut after: Vec<Entry> = backwards.take_while(is_new).collect();
        after.reverse();
        (before, after)
    }

    fn table(&self) -> io::Result<&Table> {
        self.table.as_ref().ok_or_else(|| damaged(self.damage().unwrap_or_default()))
    }

    /// Remembers an error that means damage. Other errors, such as too many open files, may pass.
    fn note(&self, error: io::Error) -> io::Error {
        use io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
        let is_unreadable = cfg!(unix) && error.raw_os_error() == Some(EIO);
        if !is_unreadable && !matches!(error.kind(), InvalidData | NotFound | UnexpectedEof) {
            return error;
        }
        let path = self.path().display();
        let describe = || match error.kind() {
            NotFound => format!("the file {path} is missing (put it back if you have it)"),
            _ => format!("the file {path} is damaged ({error})"),
        };
        damaged(self.damage.lock().get_or_insert_with(describe).clone())
    }
}

/// A file that is being written. It is deleted if this value is dropped.
pub(super) struct FileWriter {
    writer: Writer,
    record: FileRecord,
    name: FileName,
}

impl FileWriter {
    /// `full_bytes` is the size of the entries that the file will have at most.
    pub(super) fn create(name: FileName, full_bytes: u64) -> io::Result<Self> {
        let writer = Writer::new(name.path.clone(), name.id, 0)
            .map_err(to_io)?
            .use_data_block_size(BLOCK_BYTES.min(full_bytes / 4) as u32)
            .use_data_block_compression(CompressionType::Lz4)
            .use_partitioned_index()
            .use_partitioned_filter();
        Ok(Self { writer, record: FileRecord { id: name.id, ..Default::default() }, name })
    }

    pub(super) fn record(&self) -> &FileRecord {
        &self.record
    }

    /// Adds an entry. The keys must ascend.
    pub(super) fn add(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        let record = &mut self.record;
        if record.sum.checksum.keys == 0 {
            record.first_key = key.to_vec();
        } else if *key <= *record.last_key {
            return Err(io::Error::other("the rows of a cold file are not in order"));
        }
        key.clone_into(&mut record.last_key);
        record.sum.add(key, value);
        record.tombstones += u64::from(value.is_empty());
        let entry = InternalValue::from_components(key, value, 0, ValueType::Value);
        self.writer.write(entry).map_err(to_io)
    }

    /// Syncs the file. Then reads it again, because it will soon be the only copy of its rows.
    pub(super) fn finish(self) -> io::Result<ColdFile> {
        let Self { writer, mut record, name } = self;
        let (_, hash) = writer.finish().map_err(to_io)?.ok_or(io::ErrorKind::UnexpectedEof)?;
        // A simulated disk does not see the sync of the library.
        #[cfg(feature = "testing")]
        if crate::testing::simulated_host().is_some()
            && !crate::testing::Mistake::SkipColdFileSync.is_on()
        {
            crate::host::sync_all(&File::open(&name.path)?)?;
        }
        record.hash = hash.into_u128() as u64;
        (record.file_bytes, record.end_crc) = read_end(&name.path)?;
        let file = ColdFile::open(name, record)?;
        file.check()?;
        Ok(file)
    }
}

fn open_for_reading(path: &Path) -> io::Result<File> {
    platform::when_released(path, || File::open(path))
}

/// Returns the size of a file, and the CRC-32 of its end.
fn read_end(path: &Path) -> io::Result<(u64, u32)> {
    let file = open_for_reading(path)?;
    let file_bytes = file.metadata()?.len();
    let mut end = vec![0; END_BYTES.min(file_bytes) as usize];
    file.read_exact_at(&mut end, file_bytes.saturating_sub(END_BYTES))?;
    Ok((file_bytes, crc32fast::hash(&end)))
}

fn to_io(error: lsm_tree::Error) -> io::Error {
    match error {
        lsm_tree::Error::Io(error) => with_remedy(error),
        _ => damaged("a block does not match its checksum"),
    }
}
