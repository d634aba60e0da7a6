//! A table of the shared database, which can be [frozen](super::frozen).

use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use sled::{Db, IVec};

use super::frozen::{FrozenTree, read_blocks};
use crate::store::sled::table::{Rows, Table, TreeTable};
use crate::store::sled::tree::to_io;
use crate::store::{KeySpace, WriteBatch};

pub(super) struct SharedTable {
    db: Db,
    plain: TreeTable,
    /// Once this is set, all reads and writes use it.
    frozen: OnceLock<FrozenTree>,
    /// Number of finished writes.
    writes: AtomicU64,
}

impl SharedTable {
    pub(super) fn open(db: &Db, space: KeySpace) -> io::Result<Self> {
        let table = Self {
            db: db.clone(),
            plain: TreeTable::open(db, space)?,
            frozen: OnceLock::new(),
            writes: AtomicU64::new(0),
        };
        if db.tree_names().iter().any(|name| **name == table.name_of_changes()) {
            table.try_freeze(|| ())?;
        }
        Ok(table)
    }

    pub(super) fn is_frozen(&self) -> bool {
        self.frozen.get().is_some()
    }

    /// Makes the tree read-only, also after a restart, unless a write interferes. The result of `block_writes` must exclude all
    /// writes to the table.
    pub(super) fn try_freeze<Guard>(&self, block_writes: impl FnOnce() -> Guard) -> io::Result<()> {
        let writes = self.writes.load(Ordering::Acquire);
        let blocks = read_blocks(&self.plain.0)?;
        let _blocked = block_writes();
        if self.writes.load(Ordering::Acquire) == writes {
            let changes = self.db.open_tree(self.name_of_changes()).map_err(to_io)?;
            let frozen = FrozenTree::open(self.plain.0.clone(), blocks, changes)?;
            self.frozen.get_or_init(|| frozen);
        }
        Ok(())
    }

    fn name_of_changes(&self) -> Vec<u8> {
        [b"changes/", &self.plain.0.name()[..]].concat()
    }
}

impl Table for SharedTable {
    fn get(&self, key: &[u8]) -> io::Result<Option<IVec>> {
        match self.frozen.get() {
            Some(frozen) => frozen.get(key),
            None => self.plain.get(key),
        }
    }

    fn rows<'a>(&'a self, from: &'a [u8], to: Option<&'a [u8]>) -> Rows<'a> {
        match self.frozen.get() {
            Some(frozen) => Box::new(frozen.rows(from, to)),
            None => self.plain.rows(from, to),
        }
    }

    fn write(&self, batch: &WriteBatch) -> io::Result<()> {
        match self.frozen.get() {
            Some(frozen) => frozen.write(batch)?,
            None => self.plain.write(batch)?,
        }
        self.writes.fetch_add(1, Ordering::Release);
        Ok(())
    }
}
