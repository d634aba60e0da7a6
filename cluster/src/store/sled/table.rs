//! The rows of one key space in a sled database.

use std::io;
use std::sync::OnceLock;

use sled::{Db, IVec, Tree};

use super::frozen::{Block, FrozenTree, read_blocks};
use super::tree::{Row, get, range, to_io};
use crate::store::{KeySpace, WriteBatch};

pub(super) struct Table {
    tree: Tree,
    /// Once this is set, all reads and writes use it.
    frozen: OnceLock<FrozenTree>,
}

impl Table {
    pub(super) fn open(db: &Db, space: KeySpace) -> io::Result<Self> {
        let name = match space {
            // Formats 1 and 2 store the Raft logs in this tree.
            KeySpace::Log => "raft".to_owned(),
            KeySpace::State(group) => format!("sm/{group}"),
        };
        let table = Self { tree: db.open_tree(name).map_err(to_io)?, frozen: OnceLock::new() };
        if db.tree_names().iter().any(|name| **name == table.name_of_changes()) {
            table.freeze(db, table.read_blocks()?)?;
        }
        Ok(table)
    }

    pub(super) fn is_frozen(&self) -> bool {
        self.frozen.get().is_some()
    }

    pub(super) fn read_blocks(&self) -> io::Result<Vec<Block>> {
        read_blocks(&self.tree)
    }

    /// Makes the tree read-only, also after a restart. No write may run, and none may have run since the
    /// `blocks` were read.
    pub(super) fn freeze(&self, db: &Db, blocks: Vec<Block>) -> io::Result<()> {
        let changes = db.open_tree(self.name_of_changes()).map_err(to_io)?;
        let frozen = FrozenTree::open(self.tree.clone(), blocks, changes)?;
        self.frozen.get_or_init(|| frozen);
        Ok(())
    }

    pub(super) fn get(&self, key: &[u8]) -> io::Result<Option<IVec>> {
        match self.frozen.get() {
            Some(frozen) => frozen.get(key),
            None => get(&self.tree, key),
        }
    }

    /// Returns the rows from the key `from` to the key before `to`, in key order.
    pub(super) fn rows<'a>(
        &'a self,
        from: &'a [u8],
        to: Option<&'a [u8]>,
    ) -> Box<dyn Iterator<Item = io::Result<Row>> + 'a> {
        match self.frozen.get() {
            Some(frozen) => Box::new(frozen.rows(from, to)),
            None => Box::new(range(&self.tree, from, to)),
        }
    }

    /// Writes a batch atomically.
    pub(super) fn write(&self, batch: &WriteBatch) -> io::Result<()> {
        if let Some(frozen) = self.frozen.get() {
            return frozen.write(batch);
        }
        let mut writes = sled::Batch::default();
        for (key, value) in batch {
            match value {
                Some(value) => writes.insert(&key[..], &value[..]),
                None => writes.remove(&key[..]),
            }
        }
        self.tree.apply_batch(writes).map_err(to_io)
    }

    /// Writes or deletes one row of a table that is not frozen. Unlike a batch, this does not block the reads of the
    /// process: sled has one lock for all its databases.
    pub(super) fn set(&self, key: &[u8], value: Option<IVec>) -> io::Result<()> {
        debug_assert!(!self.is_frozen());
        match value {
            Some(value) => self.tree.insert(key, value).map(drop).map_err(to_io),
            None => self.tree.remove(key).map(drop).map_err(to_io),
        }
    }

    fn name_of_changes(&self) -> Vec<u8> {
        [b"changes/", &self.tree.name()[..]].concat()
    }
}
