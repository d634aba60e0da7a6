//! A read-only sled tree, and a second tree with the new rows and the deletions.
//!
//! Each deletion enlarges a sled file, and a full disk has no space to copy a shared database. But the rows of a frozen
//! tree have fixed positions, so a deletion stores only a position of one or two bytes. A purge can then continue until
//! a copy of the remaining rows fits on the disk.
//!
//! Keys of the tree with the changes:
//!
//! ```text
//! 'D' n:u64     the nth record of deleted positions
//! 'R' key       a row that was written later. It hides a frozen row with this key
//! ```

use std::io;
use std::iter;
use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::Mutex;
use prost::Message as _;
use sled::{IVec, Tree};

use crate::store::sled::tree::{Row, get, range, to_io};
use crate::store::{WriteBatch, corrupt};

const DELETED: u8 = b'D';
const ROW: u8 = b'R';
/// A search for the position of a key reads up to this number of rows.
const BLOCK_ROWS: usize = u32::BITS as usize;
/// A record with this number of positions stays below the limit of a value.
const RECORD_POSITIONS: usize = 512;

/// Deleted positions in ascending order. Each one is stored as the difference to the one before.
#[derive(prost::Message)]
struct Record {
    #[prost(uint64, repeated, tag = "1")]
    differences: Vec<u64>,
}

/// Consecutive rows of the frozen tree.
pub(super) struct Block {
    first_key: Box<[u8]>,
    /// Has a set bit for each row that is not deleted.
    live: AtomicU32,
}

pub(super) struct FrozenTree {
    tree: Tree,
    blocks: Vec<Block>,
    changes: Tree,
    /// A write holds this lock, so that a crash leaves no gap in the numbers of the records.
    next_record: Mutex<u64>,
}

/// Reads all keys of a tree. The result holds until the tree changes.
pub(super) fn read_blocks(tree: &Tree) -> io::Result<Vec<Block>> {
    let mut blocks: Vec<Block> = Vec::new();
    for (position, row) in range(tree, &[], None).enumerate() {
        let (key, _) = row?;
        if position % BLOCK_ROWS == 0 {
            blocks.push(Block { first_key: key[..].into(), live: AtomicU32::new(0) });
        }
        *blocks[position / BLOCK_ROWS].live.get_mut() |= bit(position);
    }
    Ok(blocks)
}

impl FrozenTree {
    pub(super) fn open(tree: Tree, blocks: Vec<Block>, changes: Tree) -> io::Result<Self> {
        let mut frozen = Self { tree, blocks, changes, next_record: Mutex::new(0) };
        for row in range(&frozen.changes, &[DELETED], Some(&[DELETED + 1])) {
            let (_, record) = row?;
            let record = Record::decode(&record[..]);
            let mut position = 0_usize;
            for difference in record.map_err(|_| corrupt("record of deleted rows"))?.differences {
                position = position.saturating_add(difference as usize);
                frozen.mark_deleted(position);
            }
            *frozen.next_record.get_mut() += 1;
        }
        Ok(frozen)
    }

    pub(super) fn get(&self, key: &[u8]) -> io::Result<Option<IVec>> {
        match get(&self.changes, &row_key(key))? {
            Some(value) => Ok(Some(value)),
            None => Ok(self.find(key)?.map(|(_, (_, value))| value)),
        }
    }

    /// Returns the rows from the key `from` to the key before `to`, in key order.
    pub(super) fn rows<'a>(
        &'a self,
        from: &'a [u8],
        to: Option<&'a [u8]>,
    ) -> impl Iterator<Item = io::Result<Row>> + 'a {
        let changed = range(&self.changes, &row_key(from), to.map(row_key).as_deref());
        let changed = changed.map(|row| row.map(|(key, value)| (IVec::from(&key[1..]), value)));
        let (mut changed, mut frozen) = (changed.peekable(), self.live_rows(from, to).peekable());
        iter::from_fn(move || {
            loop {
                match (changed.peek(), frozen.peek()) {
                    (None, _) | (_, Some(Err(_))) => {}
                    (Some(Ok((new, _))), Some(Ok((_, (old, _))))) if old < new => {}
                    (Some(Ok((new, _))), Some(Ok((_, (old, _))))) if old == new => {
                        frozen.next();
                        return changed.next();
                    }
                    _ => return changed.next(),
                }
                // A deletion during this scan may have removed the change that hid the frozen row.
                match frozen.next()? {
                    Ok((position, _)) if !self.is_live(position) => {}
                    found => return Some(found.map(|(_, row)| row)),
                }
            }
        })
    }

    /// Writes a batch atomically.
    pub(super) fn write(&self, batch: &WriteBatch) -> io::Result<()> {
        let mut next_record = self.next_record.lock();
        let (mut writes, mut positions) = (sled::Batch::default(), Vec::new());
        for (key, value) in batch {
            match value {
                Some(value) => writes.insert(row_key(key), &value[..]),
                None => {
                    writes.remove(row_key(key));
                    positions.extend(self.find(key)?.map(|(position, _)| position));
                }
            }
        }
        positions.sort_unstable();
        for positions in positions.chunks(RECORD_POSITIONS) {
            let before = iter::once(&0).chain(positions);
            let differences = positions.iter().zip(before).map(|(it, before)| (it - before) as u64);
            let record = Record { differences: differences.collect() };
            let key = [&[DELETED], &next_record.to_be_bytes()[..]].concat();
            writes.insert(key, record.encode_to_vec());
            *next_record += 1;
        }
        // In the other order, a reader could see a frozen row that a deleted change had hidden.
        positions.into_iter().for_each(|position| self.mark_deleted(position));
        self.changes.apply_batch(writes).map_err(to_io)
    }

    /// Ignores a position behind the last row. The checksum of the replica reports lost rows.
    fn mark_deleted(&self, position: usize) {
        if let Some(block) = self.blocks.get(position / BLOCK_ROWS) {
            block.live.fetch_and(!bit(position), Ordering::SeqCst);
        }
    }

    fn is_live(&self, position: usize) -> bool {
        self.blocks[position / BLOCK_ROWS].live.load(Ordering::SeqCst) & bit(position) != 0
    }

    fn find(&self, key: &[u8]) -> io::Result<Option<(usize, Row)>> {
        self.live_rows(key, Some(&[key, &[0]].concat())).next().transpose()
    }

    /// Like [`FrozenTree::rows`], but returns only frozen rows, each with its position.
    fn live_rows<'a>(
        &'a self,
        from: &'a [u8],
        to: Option<&'a [u8]>,
    ) -> impl Iterator<Item = io::Result<(usize, Row)>> + 'a {
        let first = self.blocks.partition_point(|it| *it.first_key <= *from).saturating_sub(1);
        let end = self.blocks.partition_point(|it| to.is_none_or(|to| *it.first_key < *to));
        let blocks = (first..end).map(|it| (it, self.blocks[it].live.load(Ordering::SeqCst)));
        blocks.filter(|(_, live)| *live != 0).flat_map(move |(block, live)| {
            let rows = range(&self.tree, &self.blocks[block].first_key, to).take(BLOCK_ROWS);
            let rows = rows.zip(block * BLOCK_ROWS..).map(|(row, position)| Ok((position, row?)));
            rows.filter(move |found| match found {
                Ok((position, (key, _))) => live & bit(*position) != 0 && **key >= *from,
                Err(_) => true,
            })
        })
    }
}

fn bit(position: usize) -> u32 {
    1 << (position % BLOCK_ROWS)
}

fn row_key(key: &[u8]) -> Vec<u8> {
    [&[ROW], key].concat()
}
