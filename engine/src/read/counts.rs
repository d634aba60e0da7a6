//! Reads the stored numbers of orchestrations.

use std::collections::BTreeMap;

use super::{ListFilter, TextCondition, TextField};
use crate::state::tables::{COUNT_CURSOR, HELD_COUNTS, HUB_COUNTS, NAME_COUNTS};
use crate::state::{CountsRecord, SHORTENED, counted_name};
use crate::view::View;

/// Maximum number of names in a response.
pub const COUNTED_NAMES_MAX: usize = 250;
/// Maximum number of names that a count compares with its filter.
const COMPARED_NAMES_MAX: usize = 4096;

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

/// Requests the number of orchestrations in a list from the stored counts.
#[derive(Clone, PartialEq, prost::Message)]
pub struct CountByName {
    /// The conditions. They concern only the name and the status.
    #[prost(message, required, tag = "1")]
    pub(crate) list: ListFilter,
}

/// Response to [`CountByName`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct CountByNameAnswer {
    /// Unset if the counts are incomplete, or if the task hub has too many or too long names.
    #[prost(uint64, optional, tag = "1")]
    pub count: Option<u64>,
}

impl CountByName {
    /// Returns `None` if the list has other conditions than name and status.
    pub fn of(list: &ListFilter) -> Option<CountByName> {
        let ListFilter { hub, order, statuses, name, mut texts, .. } = list.clone();
        texts.retain(|it| it.field() == TextField::Name);
        let counted = ListFilter { hub, order, statuses, name, texts, ..Default::default() };
        (counted == *list).then_some(CountByName { list: counted })
    }

    pub(super) fn answer(&self, view: &dyn View) -> CountByNameAnswer {
        let list = &self.list;
        let rows = match list.name.as_str() {
            "" => NAME_COUNTS.with(list.hub),
            name => NAME_COUNTS.with((list.hub, &*counted_name(name))),
        };
        let mut names = rows.limit(COMPARED_NAMES_MAX + 1).rows(view);
        let is_inexact = names.iter().any(|((_, name), _)| name.ends_with(SHORTENED));
        if is_inexact || names.len() > COMPARED_NAMES_MAX || !counts_are_complete(view) {
            return CountByNameAnswer { count: None };
        }
        for TextCondition { patterns, .. } in &list.texts {
            names.retain(|((_, name), _)| patterns.iter().any(|it| it.matches(name)));
        }
        let counts = names.iter().map(|(_, counts)| counts.sum(|it| list.includes_status(it)));
        CountByNameAnswer { count: Some(counts.sum()) }
    }
}
