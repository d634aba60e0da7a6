//! The cold rows of one group at one moment. A reader keeps this value, and with it the files, while newer ones replace it.
//!
//! A *run* is a list of files whose keys do not overlap. If several runs have a key, the newest one counts. The entries that it
//! hides are *dead*, and so are all tombstones.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use super::file::{ColdFile, Entry, Slice};
use super::table_of;
use crate::store::keys;
use crate::store::state::checksum::RowSum;

#[derive(Clone, Default)]
pub(crate) struct ColdRows {
    /// The newest run is first.
    pub(super) runs: Vec<Run>,
    /// The tables that may have cold rows, or tombstones in the database.
    pub(super) tables: BTreeSet<u8>,
    /// The rows that no newer run hides. The database may hide some of them.
    pub(super) live: RowSum,
    /// When the first row has died since the last merge of all runs, in seconds since the Unix epoch.
    pub(super) first_death: Option<u64>,
}

#[derive(Clone, Default)]
pub(super) struct Run {
    pub(super) files: Vec<Arc<ColdFile>>,
    /// A merge has taken the entries below this key.
    pub(super) from: Vec<u8>,
    /// Set while this run receives the result of a merge.
    pub(super) merge: Option<Merge>,
}

/// An unfinished merge. Its inputs are the runs directly above its result.
#[derive(Clone, Copy, prost::Message)]
pub(super) struct Merge {
    #[prost(uint32, tag = "1")]
    pub(super) inputs: u32,
    /// The sum that the result must have. It is known only if the merge covers all runs.
    #[prost(message, optional, tag = "2")]
    pub(super) expected: Option<RowSum>,
}

impl ColdRows {
    /// Whether the table of a stored key has cold rows. Its deletions then need tombstones.
    pub(crate) fn has_table_of(&self, key: &[u8]) -> bool {
        table_of(key).is_some_and(|table| self.tables.contains(&table))
    }

    /// Whether an entry of the database is a tombstone.
    pub(crate) fn is_tombstone(&self, key: &[u8], value: &[u8]) -> bool {
        value.is_empty() && self.has_table_of(key)
    }

    /// The first stored key at or after `from` that can be cold.
    pub(crate) fn next_cold_key(&self, from: &[u8]) -> Option<Vec<u8>> {
        if self.has_table_of(from) {
            return Some(from.to_vec());
        }
        let of_kind = |kind| self.tables.iter().map(move |table| [kind, *table]);
        let mut starts = of_kind(keys::ROW).chain(of_kind(keys::ROW_CHUNK));
        starts.find(|start| start[..] >= *from).map(Vec::from)
    }

    /// Returns the value of a stored key. Ignores the database.
    pub(crate) fn get(&self, key: &[u8]) -> io::Result<Option<Slice>> {
        if self.has_table_of(key) {
            for file in self.runs.iter().filter_map(|run| run.file_with(key)) {
                if let Some(value) = file.get(key)? {
                    return Ok(Some(value).filter(|it| !it.is_empty()));
                }
            }
        }
        Ok(None)
    }

    pub(crate) fn live(&self) -> RowSum {
        self.live
    }

    pub(crate) fn run_count(&self) -> usize {
        self.runs.len()
    }

    pub(crate) fn file_bytes(&self) -> u64 {
        self.files().map(|file| file.record.file_bytes).sum()
    }

    /// Memory that the files need beside the cache.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.files().map(|file| file.memory_bytes()).sum()
    }

    pub(crate) fn dead_bytes(&self) -> u64 {
        self.runs.iter().map(Run::entry_bytes).sum::<u64>().saturating_sub(self.live.bytes)
    }

    pub(super) fn files(&self) -> impl Iterator<Item = &Arc<ColdFile>> {
        self.runs.iter().flat_map(|run| &run.files)
    }
}

impl Run {
    /// Size of the keys and values.
    pub(super) fn entry_bytes(&self) -> u64 {
        self.files.iter().map(|file| file.record.sum.bytes).sum()
    }

    fn files_from(&self, key: &[u8]) -> &[Arc<ColdFile>] {
        &self.files[self.files.partition_point(|file| *file.record.last_key < *key)..]
    }

    fn file_with(&self, key: &[u8]) -> Option<&Arc<ColdFile>> {
        let file = self.files_from(key).first()?;
        (*self.from <= *key && *file.record.first_key <= *key).then_some(file)
    }

    fn entries<'a>(&'a self, from: &[u8], to: &[u8]) -> RunEntries<'a> {
        let from = from.max(&self.from);
        let files = if from < to { self.files_from(from) } else { &[] };
        let files = &files[..files.partition_point(|file| *file.record.first_key < *to)];
        let (from, to) = (Slice::from(from), Slice::from(to));
        Box::new(files.iter().flat_map(move |file| {
            file.entries(from.clone(), to.clone()).map(move |entry| Ok((entry?, file)))
        }))
    }
}

type RunEntries<'a> = Box<dyn Iterator<Item = io::Result<(Entry, &'a Arc<ColdFile>)>> + 'a>;

/// The first unread entry of a run.
struct Head<'a> {
    entry: Entry,
    file: &'a Arc<ColdFile>,
    rest: RunEntries<'a>,
}

/// Reads several runs in key order. It returns the newest entry of each key, which can be a tombstone.
pub(super) struct MergedEntries<'a> {
    /// In the order of the runs.
    heads: Vec<Head<'a>>,
    /// The key of the last returned entry. The runs pass it only at the next read, because the next block may be damaged.
    returned: Option<Slice>,
    /// Size of the entries that were passed, including the hidden ones.
    pub(super) passed_bytes: u64,
}

impl<'a> MergedEntries<'a> {
    /// Reads from the key `from` to the key before `to`.
    pub(super) fn new(runs: &'a [Run], from: &[u8], to: &[u8]) -> io::Result<Self> {
        let mut heads = Vec::with_capacity(runs.len());
        for mut rest in runs.iter().map(|run| run.entries(from, to)) {
            if let Some((entry, file)) = rest.next().transpose()? {
                heads.push(Head { entry, file, rest });
            }
        }
        Ok(Self { heads, returned: None, passed_bytes: 0 })
    }

    pub(super) fn next(&mut self) -> io::Result<Option<Entry>> {
        if let Some(key) = self.returned.take() {
            self.pass(&key)?;
        }
        let Some(Head { entry, .. }) = self.first_head() else { return Ok(None) };
        let entry = Entry { key: entry.key.clone(), value: entry.value.clone() };
        self.returned = Some(entry.key.clone());
        Ok(Some(entry))
    }

    /// The file that begins with the last returned entry, if no other run has a key in its range.
    pub(super) fn lone_file(&self) -> Option<&'a Arc<ColdFile>> {
        let Head { entry, file, .. } = self.first_head()?;
        let overlaps = |head: &&Head<'_>| *head.entry.key <= *file.record.last_key;
        let is_lone = || self.heads.iter().filter(overlaps).count() == 1;
        (*entry.key == *file.record.first_key && is_lone()).then_some(file)
    }

    /// Of equal keys, `min_by_key` returns the first one, which is the newest.
    fn first_head(&self) -> Option<&Head<'a>> {
        self.heads.iter().min_by_key(|head| &*head.entry.key)
    }

    fn pass(&mut self, key: &[u8]) -> io::Result<()> {
        for index in (0..self.heads.len()).rev() {
            let head = &mut self.heads[index];
            if *head.entry.key == *key {
                self.passed_bytes += (key.len() + head.entry.value.len()) as u64;
                match head.rest.next().transpose()? {
                    Some((entry, file)) => (head.entry, head.file) = (entry, file),
                    None => drop(self.heads.remove(index)),
                }
            }
        }
        Ok(())
    }
}
