//! Reads the stored numbers of orchestrations.

use std::collections::BTreeMap;

use crate::state::CountsRecord;
use crate::state::tables::{COUNT_CURSOR, HELD_COUNTS, HUB_COUNTS, NAME_COUNTS};
use crate::view::View;

/// Maximum number of names in a response.
pub const COUNTED_NAMES_MAX: usize = 250;

/// Whether the stored counts include all orchestrations of the partition.
pub fn counts_are_complete(view: &dyn View) -> bool {
    COUNT_CURSOR.get(view, ()).is_some_and(|cursor| cursor.through.is_none())
}

/// Returns the number of held orchestrations for each task hub that has some.
pub fn held_counts(view: &dyn View) -> Vec<(u32, u64)> {
    HELD_COUNTS.with(()).rows(view)
}

/// Requests the numbers of the orchestrations of a task hub.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct GetCounts {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
}

/// Response to [`GetCounts`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct CountsAnswer {
    /// Counts for all names together.
    #[prost(message, required, tag = "1")]
    pub total: CountsRecord,
    /// Counts for the first names, in alphabetical order.
    #[prost(btree_map = "string, message", tag = "2")]
    pub names: BTreeMap<String, CountsRecord>,
    /// Whether the counts include all orchestrations.
    #[prost(bool, tag = "3")]
    pub is_complete: bool,
    /// Number of held orchestrations.
    #[prost(uint64, tag = "4")]
    pub held: u64,
}

impl GetCounts {
    pub(super) fn answer(&self, view: &dyn View) -> CountsAnswer {
        let names = NAME_COUNTS.with(self.hub).limit(COUNTED_NAMES_MAX).rows(view).into_iter();
        CountsAnswer {
            total: HUB_COUNTS.get(view, self.hub).unwrap_or_default(),
            held: HELD_COUNTS.get(view, self.hub).unwrap_or(0),
            names: names.map(|((_, name), counts)| (name, counts)).collect(),
            // A new partition can answer before its first `CountInstances`. An empty task hub has nothing to count.
            is_complete: counts_are_complete(view) || !super::has_instances(view, self.hub),
        }
    }
}
