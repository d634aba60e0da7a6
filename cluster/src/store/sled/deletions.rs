//! Moves only the deletions of a shard to its cold files.
//!
//! Say that a partition has a backlog of a gigabyte, and an operator purges its finished instances. A compaction would have to copy
//! the whole backlog, and the copy may not fit on the disk. So the node adds a run with a tombstone for each cold row that the
//! database hides, and leaves the database as it is. A merge then frees the space.

use std::io;
use std::time::Instant;

use super::compaction::{ROWS_PER_STEP, pause_after};
use super::database::Database;
use super::directories::Directories;
use super::{Shard, SledEngine};
use crate::store::cold::Move;
use crate::store::{KeySpace, keys};

impl SledEngine {
    /// Returns the size of the cold rows that have died. The lock of the directories keeps a compaction from replacing the database.
    pub(super) fn move_deletions(
        &self,
        _directories: &Directories,
        shard: usize,
        is_slow: bool,
    ) -> io::Result<u64> {
        let shard = &self.shards[shard];
        let make_room = |bytes| self.make_room_for_copy(bytes);
        let mut dead_bytes = 0;
        for space in &shard.spaces {
            let cold = self.cold.group(*space);
            let Some(mut moving) = cold.and_then(|it| it.begin_deletions(&make_room)) else {
                continue;
            };
            self.take_hiding_entries(shard, *space, &mut moving, is_slow)?;
            // If a crash took one of these entries back, its cold row would count again. The lock waits for running writes.
            drop(shard.database.write());
            shard.with_database(Database::sync)?;
            dead_bytes += moving.commit()?;
        }
        Ok(dead_bytes)
    }

    fn take_hiding_entries(
        &self,
        shard: &Shard,
        space: KeySpace,
        moving: &mut Move<'_>,
        is_slow: bool,
    ) -> io::Result<()> {
        let table = shard.with_database(|database| database.table(space).cloned())?;
        let mut from = Vec::new();
        while let Some(start) = moving.next_cold_key(&from) {
            let started = Instant::now();
            // This fails if the node stops.
            self.make_room_for_copy(0)?;
            let rows: Vec<_> =
                table.rows(&start, None).take(ROWS_PER_STEP).collect::<Result<_, _>>()?;
            let Some((last, _)) = rows.last() else { break };
            from = keys::next(last);
            for (key, value) in &rows {
                moving.take(key, value)?;
            }
            if is_slow {
                pause_after(started);
            }
        }
        Ok(())
    }
}
