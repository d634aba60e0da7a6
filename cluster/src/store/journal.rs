//! The database of a simulated node. It replaces sled, whose threads no seed can control.
//!
//! The journal gives the same promises as sled: a batch is atomic, a sync makes all batches durable, and a crash loses
//! only the newest batches. The rows are in memory, and a file contains all batches in order.
//!
//! The cold rows are the real ones. Instead of a compaction, a sync moves them: one batch deletes the rows, and names a new directory
//! with their manifest.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use bytes::{Buf as _, BufMut as _, Bytes};
use parking_lot::Mutex;

use super::cold::{COLD_DIRECTORY, ColdGroup, ColdTier};
use super::disk::{DATABASE_DIRECTORY, DatabaseOptions};
use super::files::sync_dir;
use super::memory::MemoryEngine;
use super::sled::directories::ROWS;
use super::space::Urgency;
use super::{KeySpace, KeyValueEngine, RowVisitor, WriteBatch, keys};
use crate::host;

/// Like sled, the journal writes a full buffer without a sync. The size is in bytes.
const BUFFER_BYTES: usize = 4 << 10;

/// The key with the number of a group's moves. It follows all keys that the group can see.
const MOVES: &[u8] = keys::STATE_END;

/// One write. The file contains its length, its CRC-32 and its encoding.
#[derive(prost::Message)]
struct Record {
    /// `None` for [`KeySpace::Log`].
    #[prost(uint32, optional, tag = "1")]
    group: Option<u32>,
    #[prost(message, repeated, tag = "2")]
    changes: Vec<Change>,
}

#[derive(prost::Message)]
struct Change {
    #[prost(bytes, tag = "1")]
    key: Vec<u8>,
    #[prost(bytes, optional, tag = "2")]
    value: Option<Vec<u8>>,
}

pub(crate) struct JournalEngine {
    rows: MemoryEngine,
    file: File,
    buffer: Mutex<Vec<u8>>,
    directory: PathBuf,
    cold: Option<ColdTier>,
}

impl JournalEngine {
    pub(crate) fn open(data: &Path, options: DatabaseOptions) -> io::Result<Self> {
        let path = data.join(DATABASE_DIRECTORY);
        // One file has the rows of all groups, like a shared database.
        let directory = path.join("1");
        fs::create_dir_all(&directory)?;
        let file = File::options().create(true).append(true).open(directory.join(ROWS))?;
        let (rows, buffer) = (MemoryEngine::default(), Mutex::default());
        let mut journal = Self { rows, file, buffer, directory: directory.clone(), cold: None };
        let stored = fs::read(directory.join(ROWS))?;
        let mut rest = &stored[..];
        while let Some((Record { group, changes }, after)) = read_record(rest) {
            let batch = changes.into_iter().map(|change| (change.key, change.value)).collect();
            journal.rows.write(group.map_or(KeySpace::Log, KeySpace::State), batch)?;
            rest = after;
        }
        // Windows cannot shorten a file that is open only for appends.
        let writable = File::options().write(true).open(directory.join(ROWS))?;
        writable.set_len((stored.len() - rest.len()) as u64)?;
        // A start refuses an empty database file.
        journal.write(KeySpace::State(0), WriteBatch::new())?;
        journal.sync()?;
        sync_dir(&directory)?;
        sync_dir(&path)?;
        if !options.cold.tables.is_empty() {
            let current = |group| Ok(journal.manifest_directory(group, journal.moves(group)?));
            let databases: Vec<PathBuf> =
                (1..options.groups).map(current).collect::<io::Result<_>>()?;
            for database in &databases {
                fs::create_dir_all(database)?;
                sync_dir(database)?;
            }
            sync_dir(&directory)?;
            let directory = data.join(COLD_DIRECTORY);
            journal.cold =
                Some(ColdTier::open(&directory, databases, options.cold, options.cache_bytes)?);
        }
        Ok(journal)
    }

    fn moves(&self, group: u32) -> io::Result<u32> {
        Ok(self.rows.get(KeySpace::State(group), MOVES)?.map_or(0, |mut bytes| bytes.get_u32()))
    }

    fn manifest_directory(&self, group: u32, moves: u32) -> PathBuf {
        self.directory.join(format!("group-{group}.{moves}"))
    }

    fn hot_rows(
        &self,
        space: KeySpace,
        from: &[u8],
        to: &[u8],
    ) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let mut rows = Vec::new();
        self.rows.scan(space, from, to, &mut |key, value| {
            rows.push((key.to_vec(), value.to_vec()));
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(rows)
    }

    fn move_rows_if_due(&self, cold: &ColdGroup, move_bytes: u64) -> io::Result<()> {
        let (group, space) = (cold.number(), KeySpace::State(cold.number()));
        let rows = self.hot_rows(space, &[], keys::STATE_END)?;
        let movable = rows.iter().filter(|(key, _)| cold.moves(key));
        if movable.map(|(key, value)| (key.len() + value.len()) as u64).sum::<u64>() < move_bytes {
            return Ok(());
        }
        let (mut moving, moves) = (cold.begin_move(&|_| Ok(())), self.moves(group)? + 1);
        let mut batch = vec![(MOVES.to_vec(), Some(moves.to_be_bytes().to_vec()))];
        for (key, value) in rows {
            if moving.take(&key, &value)? {
                batch.push((key, None));
            }
        }
        let directory = self.manifest_directory(group, moves);
        fs::create_dir_all(&directory)?;
        sync_dir(&self.directory)?;
        moving.store(&directory)?;
        moving.keep_files();
        self.append(space, batch)?;
        moving.publish(directory);
        self.sync_file()?;
        fs::remove_dir_all(self.manifest_directory(group, moves - 1))
    }

    fn sync_file(&self) -> io::Result<()> {
        self.rows.sync()?;
        (&self.file).write_all(&std::mem::take(&mut *self.buffer.lock()))?;
        host::sync_data(&self.file)
    }

    fn append(&self, space: KeySpace, batch: WriteBatch) -> io::Result<()> {
        self.rows.write(space, batch.clone())?;
        let group = if let KeySpace::State(group) = space { Some(group) } else { None };
        let changes = batch.into_iter().map(|(key, value)| Change { key, value }).collect();
        let record = prost::Message::encode_to_vec(&Record { group, changes });
        if record.is_empty() {
            return Ok(());
        }
        let mut buffer = self.buffer.lock();
        buffer.put_u32(record.len() as u32);
        buffer.put_u32(crc32fast::hash(&record));
        buffer.extend(record);
        if buffer.len() > BUFFER_BYTES {
            (&self.file).write_all(&std::mem::take(&mut *buffer))?;
        }
        Ok(())
    }
}

/// Returns the first record and the bytes after it. `None` if the record is torn.
fn read_record(mut bytes: &[u8]) -> Option<(Record, &[u8])> {
    let (length, crc) = (bytes.try_get_u32().ok()?, bytes.try_get_u32().ok()?);
    let (record, rest) = bytes.split_at_checked(length as usize)?;
    let is_intact = length > 0 && crc32fast::hash(record) == crc;
    if !is_intact {
        return None;
    }
    Some((prost::Message::decode(record).ok()?, rest))
}

impl KeyValueEngine for JournalEngine {
    fn get(&self, space: KeySpace, key: &[u8]) -> io::Result<Option<Bytes>> {
        let hot = self.rows.get(space, key)?;
        match self.cold(space) {
            Some(cold) => cold.rows().get_under(key, hot.as_deref()),
            None => Ok(hot),
        }
    }

    fn scan(
        &self,
        space: KeySpace,
        from: &[u8],
        to: &[u8],
        visit: RowVisitor<'_>,
    ) -> io::Result<()> {
        self.scan_part(space, from, to, u64::MAX, visit).map(drop)
    }

    fn scan_part(
        &self,
        space: KeySpace,
        from: &[u8],
        to: &[u8],
        budget: u64,
        visit: RowVisitor<'_>,
    ) -> io::Result<Option<Vec<u8>>> {
        let Some(scan) = self.cold(space).and_then(|cold| cold.begin_scan(from, to, budget)) else {
            return self.rows.scan_part(space, from, to, budget, visit);
        };
        scan.run(from, |scan, from| {
            scan.visit_from(from, self.hot_rows(space, from, to)?.into_iter().map(Ok), visit)
        })
    }

    fn scan_hot(&self, space: KeySpace, visit: RowVisitor<'_>) -> io::Result<()> {
        self.rows.scan(space, &[], keys::STATE_END, visit)
    }

    fn write(&self, space: KeySpace, mut batch: WriteBatch) -> io::Result<()> {
        match self.cold(space) {
            Some(cold) => cold.write_above(&mut batch, |batch| self.append(space, batch.clone())),
            None => self.append(space, batch),
        }
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_file()?;
        let Some(tier) = &self.cold else { return Ok(()) };
        for cold in tier.groups() {
            self.move_rows_if_due(cold, tier.options().move_bytes)?;
            cold.merge_step(Urgency::Busy, &|_| Ok(()));
        }
        Ok(())
    }

    fn cold_tier(&self) -> Option<&ColdTier> {
        self.cold.as_ref()
    }

    fn is_volatile(&self) -> bool {
        false
    }

    fn close(&self) {
        self.cold.iter().for_each(ColdTier::close);
        self.rows.close();
    }
}
