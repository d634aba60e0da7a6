//! Tombstones mark rows that were too many to delete in one command.

use super::InstanceKey;

/// Marks the rows of an instance for deletion by the sweeper.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tombstone {
    /// The instance.
    pub at: InstanceKey,
    /// The tombstone marks the rows of this generation and of all earlier ones.
    pub generation: u64,
    /// Whether the instance itself is deleted. If not, the tombstone marks only history rows, because workers may still
    /// execute activities of the old generation (R4.26).
    pub whole: bool,
}
