//! Reads sled trees, and converts the errors of sled.
//!
//! sled's cache learns of a page only when one of its 256 queues has collected 64 accesses. A scan accesses each page once.
//! So each database could hold 16,384 pages beyond its cache, which is up to 1 GiB. The functions here access a page again
//! for each KiB that they read. The queues then stand for about 16 MiB. Read trees only through these functions.

use std::io;

use sled::{IVec, Tree};

use crate::store::{damaged, with_remedy};

/// A read accesses its page once more for each such number of bytes.
const BYTES_PER_ACCESS: usize = 1024;
/// Approximate memory of a row in a page, without the bytes of its key and its value.
const ROW_OVERHEAD_BYTES: usize = 128;

/// A key and its value.
pub(super) type Row = (IVec, IVec);

pub(super) fn get(tree: &Tree, key: &[u8]) -> io::Result<Option<IVec>> {
    let value = tree.get(key).map_err(to_io)?;
    if let Some(value) = &value {
        inform_cache(tree, key, row_memory(key, value))?;
    }
    Ok(value)
}

/// Returns the rows from the key `from` to the key before `to`, in key order.
pub(super) fn range(
    tree: &Tree,
    from: &[u8],
    to: Option<&[u8]>,
) -> impl Iterator<Item = io::Result<Row>> + use<> {
    let rows = to.map_or_else(|| tree.range(from..), |to| tree.range(from..to));
    let (tree, mut uncounted) = (tree.clone(), 0);
    rows.map(move |row| {
        let (key, value) = row.map_err(to_io)?;
        uncounted = inform_cache(&tree, &key, uncounted + row_memory(&key, &value))?;
        Ok((key, value))
    })
}

fn row_memory(key: &[u8], value: &[u8]) -> usize {
    ROW_OVERHEAD_BYTES + key.len() + value.len()
}

/// Accesses the page of `key` in proportion to `bytes`. Returns the bytes that were too few for another access.
fn inform_cache(tree: &Tree, key: &[u8], bytes: usize) -> io::Result<usize> {
    for _ in 0..bytes / BYTES_PER_ACCESS {
        tree.contains_key(key).map_err(to_io)?;
    }
    Ok(bytes % BYTES_PER_ACCESS)
}

pub(super) fn to_io(error: sled::Error) -> io::Error {
    match error {
        sled::Error::Io(error) => with_remedy(error),
        sled::Error::Corruption { .. } => damaged("a page of the database is corrupt"),
        other => io::Error::other(other.to_string()),
    }
}
