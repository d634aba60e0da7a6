//! The rows of one key space in a sled database.

use std::io;

use parking_lot::RwLock;
use sled::{Db, IVec, Tree};

use super::tree::{Row, get, range, to_io};
use crate::store::{KeySpace, WriteBatch};

/// sled has one lock for all databases of the process. A batch needs it alone, and each read waits behind a waiting batch. So a
/// batch that waited there for a slow sync would stop all reads. It waits at this lock instead, which syncs and other writes share.
pub(super) static BATCH_GATE: RwLock<()> = RwLock::new(());

#[derive(Clone)]
pub(super) struct Table(Tree);

impl Table {
    pub(super) fn open(db: &Db, space: KeySpace) -> io::Result<Self> {
        let name = match space {
            // Formats 1 and 2 store the Raft logs in this tree.
            KeySpace::Log => "raft".to_owned(),
            KeySpace::State(group) => format!("sm/{group}"),
        };
        db.open_tree(name).map(Self).map_err(to_io)
    }

    pub(super) fn name(&self) -> IVec {
        self.0.name()
    }

    pub(super) fn get(&self, key: &[u8]) -> io::Result<Option<IVec>> {
        get(&self.0, key)
    }

    /// Returns the rows from the key `from` to the key before `to`, in key order.
    pub(super) fn rows(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> impl Iterator<Item = io::Result<Row>> + use<> {
        range(&self.0, from, to)
    }

    /// Writes a batch atomically.
    pub(super) fn write(&self, batch: &WriteBatch) -> io::Result<()> {
        let mut writes = sled::Batch::default();
        for (key, value) in batch {
            match value {
                Some(value) => writes.insert(&key[..], &value[..]),
                None => writes.remove(&key[..]),
            }
        }
        let _gate = BATCH_GATE.write();
        self.0.apply_batch(writes).map_err(to_io)
    }

    /// Writes or deletes one row. Unlike a batch, this does not block the reads of the process.
    pub(super) fn set(&self, key: &[u8], value: Option<IVec>) -> io::Result<()> {
        // sled waits for a sync if the write pushes an unsynced page out of the cache.
        let _gate = BATCH_GATE.read();
        match value {
            Some(value) => self.0.insert(key, value).map(drop).map_err(to_io),
            None => self.0.remove(key).map(drop).map_err(to_io),
        }
    }
}
