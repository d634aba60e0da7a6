//! Reads sled trees, and converts the errors of sled.

use std::io;

use sled::{IVec, Tree};

use crate::store::{damaged, with_remedy};

/// A key and its value.
pub(super) type Row = (IVec, IVec);

/// Returns the rows from the key `from` to the key before `to`, in key order.
pub(super) fn range(
    tree: &Tree,
    from: &[u8],
    to: Option<&[u8]>,
) -> impl Iterator<Item = io::Result<Row>> + use<> {
    let rows = to.map_or_else(|| tree.range(from..), |to| tree.range(from..to));
    rows.map(|row| row.map_err(to_io))
}

pub(super) fn to_io(error: sled::Error) -> io::Error {
    match error {
        sled::Error::Io(error) => with_remedy(error),
        sled::Error::Corruption { .. } => damaged("a page of the database is corrupt"),
        other => io::Error::other(other.to_string()),
    }
}
