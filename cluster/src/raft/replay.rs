//! Applies archived log entries to the snapshot of one group, without Raft. All functions block the calling thread.

use std::io;
use std::sync::Arc;

use durahub_proto::peer::CommittedEntry;

use super::applier::Applier;
use super::batch::Batch;
use super::codec;
use crate::machine::AnyMachine;
use crate::store::state::overlay::Overlay;
use crate::store::state::rows::StateRows;
use crate::store::state::snapshot::{SnapshotBody, SnapshotReader};

/// The changes of this many entries collect in memory.
const CHUNK_ENTRIES: usize = 256;

/// The rows of a group during a replay.
pub(crate) struct ReplayedGroup {
    pub(crate) rows: Arc<StateRows>,
    applier: Applier,
    /// Index of the last applied entry.
    index: u64,
}

impl ReplayedGroup {
    /// Loads a snapshot with its reserved rows. Without them, a proposal that is twice in the log would count twice.
    pub(crate) fn load(rows: StateRows, snapshot: &SnapshotBody) -> io::Result<Self> {
        let mut reader = SnapshotReader::open(snapshot)?;
        rows.replace(reader.header.applied.to_vec(), || reader.next_row())?;
        let applier = Applier::load(&rows)?;
        let index = applier.applied.last.map_or(0, |last| last.index());
        Ok(Self { rows: Arc::new(rows), applier, index })
    }

    /// Applies the entries that the rows do not contain yet.
    pub(crate) fn apply(
        &mut self,
        machine: &dyn AnyMachine,
        entries: &[CommittedEntry],
    ) -> io::Result<()> {
        let known = entries.partition_point(|entry| entry.index <= self.index);
        for chunk in entries[known..].chunks(CHUNK_ENTRIES) {
            let changes = self.rows.read(|base| {
                let mut overlay = Overlay::new(base);
                let mut commands = machine.begin_commands();
                for entry in chunk {
                    self.index += 1;
                    if entry.index != self.index {
                        return Err(io::Error::other(format!("entry {} is missing", self.index)));
                    }
                    if !entry.batch.is_empty() {
                        let batch = Batch::read(entry.batch.clone())?;
                        self.applier.apply_batch(
                            entry.index,
                            &batch,
                            &mut overlay,
                            &mut *commands,
                        )?;
                    }
                }
                Ok(overlay.into_changes())
            })?;
            self.rows.write(changes, codec::encode(&self.applier.applied)?);
            if self.rows.is_buffer_full() {
                self.rows.flush_buffer()?;
            }
        }
        Ok(())
    }

    pub(crate) fn state_hash(&self) -> u64 {
        self.applier.chain.current()
    }
}
