//! Tombstones mark rows that were too many to delete in one command.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::InstanceKey;
use super::keys::Value;

/// Marks the rows of an instance for deletion by the sweeper.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tombstone {
    /// The instance.
    pub(crate) at: InstanceKey,
    /// The tombstone marks the rows of this generation and of all earlier ones.
    pub(crate) generation: u64,
    /// Whether the instance itself is deleted. If not, the tombstone marks only history rows, because workers may still
    /// execute activities of the old generation (R4.26).
    pub(crate) whole: bool,
}

/// The value of a tombstone's row: one byte for `whole`, then eight bytes for each generation.
pub(crate) struct TombstoneRecord {
    /// See [`Tombstone::whole`].
    pub(crate) whole: bool,
    /// The marked histories that are keyed by generation. No key range can find them, because the histories of other
    /// instances lie between them.
    pub(crate) histories: BTreeSet<u64>,
}

impl Value for TombstoneRecord {
    fn from_row(row: Bytes) -> TombstoneRecord {
        let (whole, rest) = row.split_first().expect("a stored tombstone is valid");
        let histories = rest.as_chunks().0.iter().map(|it| u64::from_be_bytes(*it)).collect();
        TombstoneRecord { whole: *whole == 1, histories }
    }

    fn to_row(&self) -> Bytes {
        let histories = self.histories.iter().flat_map(|it| it.to_be_bytes());
        std::iter::once(u8::from(self.whole)).chain(histories).collect()
    }
}
