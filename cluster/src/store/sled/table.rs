//! The rows of one key space in a sled database.

use std::io;

use sled::{Db, IVec, Tree};

use super::tree::{Row, get, range, to_io};
use crate::store::{KeySpace, WriteBatch};

pub(super) type Rows<'a> = Box<dyn Iterator<Item = io::Result<Row>> + 'a>;

pub(super) trait Table: Send + Sync {
    fn get(&self, key: &[u8]) -> io::Result<Option<IVec>>;

    /// Returns the rows from the key `from` to the key before `to`, in key order.
    fn rows<'a>(&'a self, from: &'a [u8], to: Option<&'a [u8]>) -> Rows<'a>;

    /// Writes a batch atomically.
    fn write(&self, batch: &WriteBatch) -> io::Result<()>;

    /// Writes or deletes one row.
    fn set(&self, key: &[u8], value: Option<IVec>) -> io::Result<()> {
        self.write(&vec![(key.to_vec(), value.map(|value| value.to_vec()))])
    }
}

/// A table that has its rows in one sled tree.
pub(super) struct TreeTable(pub(super) Tree);

impl TreeTable {
    pub(super) fn open(db: &Db, space: KeySpace) -> io::Result<Self> {
        let name = match space {
            // Formats 1 and 2 store the Raft logs in this tree.
            KeySpace::Log => "raft".to_owned(),
            KeySpace::State(group) => format!("sm/{group}"),
        };
        db.open_tree(name).map(Self).map_err(to_io)
    }
}

impl Table for TreeTable {
    fn get(&self, key: &[u8]) -> io::Result<Option<IVec>> {
        get(&self.0, key)
    }

    fn rows<'a>(&'a self, from: &'a [u8], to: Option<&'a [u8]>) -> Rows<'a> {
        Box::new(range(&self.0, from, to))
    }

    fn write(&self, batch: &WriteBatch) -> io::Result<()> {
        let mut writes = sled::Batch::default();
        for (key, value) in batch {
            match value {
                Some(value) => writes.insert(&key[..], &value[..]),
                None => writes.remove(&key[..]),
            }
        }
        self.0.apply_batch(writes).map_err(to_io)
    }

    /// Unlike a batch, this does not block the reads of the process: sled has one lock for all its databases.
    fn set(&self, key: &[u8], value: Option<IVec>) -> io::Result<()> {
        match value {
            Some(value) => self.0.insert(key, value).map(drop).map_err(to_io),
            None => self.0.remove(key).map(drop).map_err(to_io),
        }
    }
}
