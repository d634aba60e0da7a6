//! The parts of a restore that moves rows between groups. Only the application knows where a row belongs.
//!
//! The application reads the old rows from [`MergedRows`], and writes the new ones to [`NewGroups`].

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::SnapshotBody;
use super::restore::{Restore, next_program_row};
use crate::hash::mix;
use crate::machine::{Changes, Rows, Stamp};
use crate::raft::batch::Batch;
use crate::raft::restored_state;
use crate::store::state::rows::StateRows;
use crate::store::state::snapshot::SnapshotReader;
use crate::store::{FaultHook, KeySpace};

/// Memory for the rows that wait for their batch, for all groups together.
const WAITING_BYTES: usize = 8 << 20;
/// A batch has at most this number of rows.
const BATCH_ROWS: usize = 2048;

/// The rows of several snapshots in the order of their keys. The database loads ordered rows much faster than others.
pub struct MergedRows {
    readers: Vec<(u32, SnapshotReader)>,
    /// The next row of each snapshot: its key, the index of its reader, and its value.
    heads: BinaryHeap<Reverse<(Vec<u8>, usize, Bytes)>>,
}

impl MergedRows {
    /// Opens snapshots. Each comes with the number of its group.
    pub fn open(snapshots: &[(u32, SnapshotBody)]) -> io::Result<MergedRows> {
        let mut rows = MergedRows { readers: Vec::new(), heads: BinaryHeap::new() };
        for (index, (group, snapshot)) in snapshots.iter().enumerate() {
            rows.readers.push((*group, SnapshotReader::open(snapshot)?));
            rows.read_head(index)?;
        }
        Ok(rows)
    }

    /// Returns the group, the key and the value of the next row.
    pub fn next_row(&mut self) -> io::Result<Option<(u32, Vec<u8>, Bytes)>> {
        let Some(Reverse((key, index, value))) = self.heads.pop() else { return Ok(None) };
        self.read_head(index)?;
        Ok(Some((self.readers[index].0, key, value)))
    }

    fn read_head(&mut self, index: usize) -> io::Result<()> {
        let row = next_program_row(&mut self.readers[index].1)?;
        self.heads.extend(row.map(|(key, value)| Reverse((key, index, value))));
        Ok(())
    }
}

/// Fills all groups of a restore at the same time. It replaces [`Restore::load_group`].
pub struct NewGroups<'a> {
    restore: &'a Restore,
    groups: Vec<NewGroup>,
}

struct NewGroup {
    rows: StateRows,
    waiting: Vec<(Vec<u8>, Bytes)>,
    waiting_bytes: usize,
}

impl NewGroup {
    fn write_batch(&mut self) -> io::Result<()> {
        self.waiting_bytes = 0;
        self.rows.add_new_rows(std::mem::take(&mut self.waiting))
    }
}

impl<'a> NewGroups<'a> {
    /// Begins with empty groups.
    pub fn new(restore: &'a Restore) -> NewGroups<'a> {
        let group = |group| NewGroup {
            rows: StateRows::new(Arc::clone(&restore.engine), group, FaultHook::default()),
            waiting: Vec::new(),
            waiting_bytes: 0,
        };
        NewGroups { restore, groups: (0..=restore.point.partitions).map(group).collect() }
    }

    /// Adds a row. The group must not have a row with this key.
    pub fn add_row(&mut self, group: u32, key: Vec<u8>, value: Bytes) -> io::Result<()> {
        let limit = WAITING_BYTES / self.groups.len();
        let group = &mut self.groups[group as usize];
        group.waiting_bytes += key.len() + value.len();
        // The value is a part of a larger block, which would otherwise stay in memory.
        group.waiting.push((key, Bytes::copy_from_slice(&value)));
        if group.waiting_bytes >= limit || group.waiting.len() >= BATCH_ROWS {
            group.write_batch()?;
        }
        Ok(())
    }

    /// Stores the last rows. Then it calls `next_changes` for each group until the result is `None`, and writes the changes
    /// as if they came from commands. Their stamps are the same on all nodes.
    pub fn finish(
        self,
        mut next_changes: impl FnMut(u32, &dyn Rows, Stamp) -> Option<Changes>,
    ) -> io::Result<()> {
        let Restore { point, members, engine, .. } = self.restore;
        for (number, mut group) in (0..).zip(self.groups) {
            group.write_batch()?;
            group.rows.finish_new_rows()?;
            for index in point.log_index.. {
                let seed = mix(mix(point.backup_id as u64 ^ u64::from(number)) ^ index);
                let stamp = Batch { seed, ..Batch::default() }.stamp(index + 1, 0, point.time);
                let changes = group.rows.read(|rows| next_changes(number, rows, stamp));
                let is_last = changes.is_none();
                let (applied, log) = restored_state(number, members, index + 1, point.time)?;
                group.rows.write(changes.unwrap_or_default(), applied);
                if is_last || group.rows.is_buffer_full() {
                    group.rows.flush_buffer()?;
                }
                if is_last {
                    engine.write(KeySpace::Log, log)?;
                    break;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::restore::RestorePoint;
    use crate::{NodeConfig, Storage};

    #[test]
    fn new_groups_merge_their_cold_files() {
        let directory = tempfile::tempdir().unwrap();
        let storage = Storage::Directory(directory.path().into());
        let mut config = NodeConfig::new(1, storage, 1, Arc::new(|| (1, 2)));
        (config.options.cold_tables, config.options.cold_move_bytes) = (b"c", 64 << 10);
        let point = RestorePoint { backup_id: 1, partitions: 1, log_index: 1, time: 1 };
        let restore = Restore::begin(directory.path(), &config, point).unwrap();
        let mut groups = NewGroups::new(&restore);
        for number in 0..10 * BATCH_ROWS {
            groups.add_row(1, format!("c{number:06}").into(), Bytes::from("value")).unwrap();
        }
        let runs = restore.engine.cold(KeySpace::State(1)).unwrap().rows().run_count();
        assert!((1..=4).contains(&runs), "{runs} runs");
    }
}
