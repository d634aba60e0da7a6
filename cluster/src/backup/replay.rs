//! The part of a restore that applies an archived log to the snapshots of a backup. All functions block the calling thread.

use std::num::NonZero;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::{fs, io, thread};

use durahub_proto::peer::CommittedEntry;
use parking_lot::Mutex;

use super::SnapshotBody;
use super::restore::Restore;
use crate::machine::{AnyMachine, Changes, StateMachine};
use crate::metadata::RESERVED;
use crate::raft::replay::ReplayedGroup;
use crate::raft::restored_state;
use crate::store::disk::{DatabaseOptions, DiskEngine};
use crate::store::state::rows::StateRows;
use crate::store::{FaultHook, KeySpace, KeyValueEngine};

/// A running replay.
pub struct Replay {
    engine: Arc<dyn KeyValueEngine>,
    machine: Arc<dyn AnyMachine>,
    groups: Vec<ReplayedGroup>,
    is_temporary: bool,
}

impl Replay {
    /// Begins a replay in the database of the restore. It ends with [`Replay::finish_in_place`].
    pub fn in_place(restore: &Restore, machine: impl StateMachine) -> Replay {
        let engine = Arc::clone(&restore.engine);
        Replay { engine, machine: Arc::new(machine), groups: Vec::new(), is_temporary: false }
    }

    /// Begins a replay in a temporary database, for a restore that rearranges the rows of [`Replay::snapshots`].
    pub fn beside(
        restore: &Restore,
        partitions: u32,
        machine: impl StateMachine,
    ) -> io::Result<Replay> {
        let directory = restore.temporary_file().with_extension("replay");
        // An interrupted restore leaves its temporary files.
        if directory.exists() {
            crate::platform::remove_dir_all(&directory)?;
        }
        fs::create_dir(&directory)?;
        let options = DatabaseOptions { groups: partitions + 1, ..restore.database };
        let engine = Arc::new(DiskEngine::create(&directory, options)?);
        engine.cold_tier().inspect(|cold| cold.allow_moves());
        Ok(Replay { engine, machine: Arc::new(machine), groups: Vec::new(), is_temporary: true })
    }

    /// Loads the snapshot of the next group, beginning with group 0.
    pub fn load_group(&mut self, snapshot: &SnapshotBody) -> io::Result<()> {
        let number = self.groups.len() as u32;
        let rows = StateRows::new(Arc::clone(&self.engine), number, FaultHook::default());
        self.groups.push(ReplayedGroup::load(rows, snapshot)?);
        Ok(())
    }

    /// Applies the next entries of each group, on all cores. Skips those that the snapshots contain.
    pub fn apply(&mut self, entries: &[Vec<CommittedEntry>]) -> io::Result<()> {
        let threads = thread::available_parallelism().map_or(1, NonZero::get).min(entries.len());
        let waiting = Mutex::new(self.groups.iter_mut().zip(entries));
        let work = || {
            std::iter::from_fn(|| waiting.lock().next())
                .try_for_each(|(group, entries)| group.apply(&*self.machine, entries))
        };
        thread::scope(|scope| {
            let threads: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
            let panicked = |_| Err(io::Error::other("the state machine panicked"));
            threads.into_iter().try_for_each(|thread| thread.join().unwrap_or_else(panicked))
        })
    }

    /// The hash of each group's state, as in `ExportPosition`.
    pub fn state_hashes(&self) -> Vec<u64> {
        self.groups.iter().map(ReplayedGroup::state_hash).collect()
    }

    /// The current rows of each group, with its number. They are readable until the replay is dropped.
    pub fn snapshots(&self) -> Vec<(u32, SnapshotBody)> {
        let snapshot = |(number, group): (u32, &ReplayedGroup)| {
            (number, SnapshotBody::live([0; 16], number, Arc::clone(&group.rows)))
        };
        (0..).zip(&self.groups).map(snapshot).collect()
    }

    /// Leaves the groups as [`Restore::load_group`] does: without the reserved rows, and with the new members.
    pub fn finish_in_place(self, restore: &Restore) -> io::Result<()> {
        let Restore { point, members, .. } = restore;
        for (number, ReplayedGroup { rows, .. }) in (0..).zip(&self.groups) {
            let mut deletions = Changes::new();
            rows.read(|rows| {
                rows.scan(&[RESERVED], &[RESERVED, u8::MAX], &mut |key, _| {
                    deletions.insert(key.to_vec(), None);
                    ControlFlow::Continue(())
                });
            });
            let (applied, log) = restored_state(number, members, point.log_index, point.time)?;
            rows.write(deletions, applied);
            rows.flush_buffer()?;
            self.engine.write(KeySpace::Log, log)?;
        }
        Ok(())
    }
}

impl Drop for Replay {
    fn drop(&mut self) {
        if self.is_temporary {
            self.engine.close();
        }
    }
}
