//! Storage engine in memory, for tests, simulations and `--ephemeral`. Its data is lost when the process ends.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::ops::Bound;

use bytes::Bytes;
use parking_lot::RwLock;

use super::{KeySpace, KeyValueEngine, RowVisitor, WriteBatch, check_limits, closed};

type Rows = BTreeMap<Vec<u8>, Bytes>;

/// A [`KeyValueEngine`] that keeps its rows in ordered maps.
pub(crate) struct MemoryEngine {
    /// The rows of each key space. `None` after the engine was closed.
    spaces: RwLock<Option<HashMap<KeySpace, Rows>>>,
}

impl Default for MemoryEngine {
    fn default() -> Self {
        Self { spaces: RwLock::new(Some(HashMap::new())) }
    }
}

impl MemoryEngine {
    /// Calls `read` with the rows of a key space. Returns the default value if the key space has no rows.
    fn read<T: Default>(&self, space: KeySpace, read: impl FnOnce(&Rows) -> T) -> io::Result<T> {
        let spaces = self.spaces.read();
        Ok(spaces.as_ref().ok_or_else(closed)?.get(&space).map(read).unwrap_or_default())
    }
}

impl KeyValueEngine for MemoryEngine {
    fn get(&self, space: KeySpace, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.read(space, |rows| rows.get(key).cloned())
    }

    fn scan(
        &self,
        space: KeySpace,
        from: &[u8],
        to: &[u8],
        visit: RowVisitor<'_>,
    ) -> io::Result<()> {
        if from >= to {
            return Ok(());
        }
        // The function `visit` may read from the engine. To avoid a deadlock, the scan copies some rows and releases
        // the lock before it calls `visit`.
        let mut from = Bound::Included(from.to_vec());
        // Most scans end after one row, so the first pages are small.
        let mut page_rows = 1;
        loop {
            let page: Vec<(Vec<u8>, Bytes)> = self.read(space, |rows| {
                let range = (from.as_ref().map(Vec::as_slice), Bound::Excluded(to));
                let rows = rows.range::<[u8], _>(range).take(page_rows);
                rows.map(|(key, value)| (key.clone(), value.clone())).collect()
            })?;
            for (key, value) in &page {
                if visit(key, value)?.is_break() {
                    return Ok(());
                }
            }
            let Some((last, _)) = page.into_iter().last() else { return Ok(()) };
            from = Bound::Excluded(last);
            page_rows = (page_rows * 4).min(256);
        }
    }

    fn write(&self, space: KeySpace, batch: WriteBatch) -> io::Result<()> {
        check_limits(&batch)?;
        let mut spaces = self.spaces.write();
        let rows = spaces.as_mut().ok_or_else(closed)?.entry(space).or_default();
        for (key, value) in batch {
            match value {
                Some(value) => rows.insert(key, Bytes::from(value)),
                None => rows.remove(&key),
            };
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.spaces.read().as_ref().map(|_| ()).ok_or_else(closed)
    }

    fn is_volatile(&self) -> bool {
        true
    }

    fn close(&self) {
        *self.spaces.write() = None;
    }
}
