//! Finds the candidates of a list in the search index.
//!
//! The index is not always the best source. If all orchestrations have `region=eu` and few have failed, the index by status
//! has fewer candidates for `tag:region=eu status:failed`. So each slice looks at the next few rows of each source, and chooses
//! one. The choice never changes the result, because the caller checks the record of each candidate.

use std::collections::BTreeSet;

use super::time_scan::{Candidates, SCAN_ROWS, Search, sort_key};
use super::{
    ListFilter, ListOrder, TextCondition, TextField, TextPattern, listed_record, records_after,
};
use crate::state::ListCursor;
use crate::state::tables::{HUB_COUNTS, INSTANCES_BY_TERM, TERM_INDEX};
use crate::state::terms::{ANY, CREATED, ENDED, MANY_TAGS, name_term, tag_term};
use crate::view::{View, continue_if};

/// The index is sorted by time. For a list by id, a slice sorts the candidates, if there are at most this many.
pub(super) const SORTED_MAX: usize = 512;
/// This many successive index rows cost about as much as one record, and count as one row of a slice.
const ROWS_PER_RECORD: usize = 32;

/// Returns how much of the search index is built, from 0 to 100 percent. It is 100 only for a complete index.
pub fn search_index_percent(view: &dyn View) -> u8 {
    match TERM_INDEX.get(view, ()) {
        None => 0,
        Some(index) if index.through.is_none() => 100,
        Some(index) => {
            let counts = HUB_COUNTS.with(()).values(view);
            let total: u64 = counts.iter().map(|it| it.sum(|_| true)).sum();
            (index.scanned * 100).checked_div(total).unwrap_or(0).min(99) as u8
        }
    }
}

/// A condition of a filter that the index can answer.
pub(super) struct IndexedCondition {
    condition: TextCondition,
    /// Each match has one of these terms.
    terms: BTreeSet<String>,
}

impl IndexedCondition {
    /// Returns none while the index is incomplete.
    pub(super) fn all_of(view: &dyn View, list: &ListFilter) -> Vec<IndexedCondition> {
        let exact = |field: TextField, tag: &str, text: &str| TextCondition {
            field: field.into(),
            tag: tag.to_owned(),
            patterns: vec![TextPattern { parts: vec![text.to_owned()], ignores_case: false }],
        };
        let name = (!list.name.is_empty()).then(|| exact(TextField::Name, "", &list.name));
        let tags = list.tags.iter().map(|(key, value)| exact(TextField::Tag, key, value));
        let all = tags.chain(name).chain(list.texts.iter().cloned());
        let is_complete = || TERM_INDEX.get(view, ()).is_some_and(|it| it.through.is_none());
        let conditions: Vec<_> = all.filter_map(IndexedCondition::new).collect();
        if !conditions.is_empty() && is_complete() { conditions } else { Vec::new() }
    }

    fn new(condition: TextCondition) -> Option<IndexedCondition> {
        let mut terms = BTreeSet::from([ANY.to_owned()]);
        for pattern in &condition.patterns {
            match (condition.field(), &pattern.parts[..]) {
                (TextField::Name, [name]) => terms.extend([name_term(name)]),
                (TextField::Tag, [value]) if !pattern.ignores_case => {
                    terms.extend([tag_term(&condition.tag, value), MANY_TAGS.to_owned()]);
                }
                _ => return None,
            }
        }
        Some(IndexedCondition { condition, terms })
    }

    /// Returns the candidates for a list by time.
    pub(super) fn scan(&self, search: Search<'_>) -> Candidates {
        let kind = if search.list.order() == ListOrder::Ended { ENDED } else { CREATED };
        let prefix = |term| INSTANCES_BY_TERM.key((search.list.hub, term, kind));
        Candidates::scan(search, self.terms.iter().map(prefix))
    }

    /// Returns the ids of all candidates. `None` if they are too many.
    fn ids(&self, view: &dyn View, hub: u32, rows: &mut u64) -> Option<BTreeSet<String>> {
        let mut ids = Vec::new();
        for term in &self.terms {
            let left = SORTED_MAX - ids.len();
            let keys = INSTANCES_BY_TERM.with((hub, term, CREATED)).limit(left + 1).keys(view);
            *rows += keys.len().div_ceil(ROWS_PER_RECORD) as u64;
            if keys.len() > left {
                return None;
            }
            ids.extend(keys.into_iter().map(|(.., cursor)| cursor.instance));
        }
        Some(ids.into_iter().collect())
    }
}

/// Returns the source whose next few candidates reach furthest into the list. The search for it ends early at a source that
/// has only a few left, or that begins with two matches.
pub(super) fn sparsest(
    view: &dyn View,
    search: Search<'_>,
    sources: impl Iterator<Item = Candidates>,
    rows: &mut u64,
) -> Option<Candidates> {
    let mut reaches = Vec::new();
    for mut source in sources {
        let next = source.peek(view, SCAN_ROWS, rows);
        let is_match = |cursor| listed_record(view, search.list, cursor).is_some();
        if next.len() < SCAN_ROWS || next[..2].iter().all(is_match) {
            return Some(source);
        }
        reaches.push((sort_key(&next[SCAN_ROWS - 1], search.newest_first).0, source));
    }
    reaches.into_iter().max_by_key(|(time, _)| *time).map(|(_, source)| source)
}

/// Returns the candidates for a list by id, if a condition is rare. A condition that one of the next few records meets is
/// probably common, and not worth a look into the index.
pub(super) fn sorted_by_id(
    view: &dyn View,
    Search { list, after, .. }: Search<'_>,
    conditions: &[IndexedCondition],
    rows: &mut u64,
) -> Option<Candidates> {
    let mut rare: Vec<_> = conditions.iter().collect();
    let mut sampled = 0;
    records_after(list, after).visit(view, |at, record| {
        sampled += 1;
        rare.retain(|it| !it.condition.matches(&at, &record, Vec::new));
        continue_if(!rare.is_empty() && sampled < SCAN_ROWS)
    });
    let ids =
        rare.into_iter().filter_map(|it| it.ids(view, list.hub, rows)).min_by_key(BTreeSet::len)?;
    let cursors = ids.into_iter().map(|instance| ListCursor { time: 0, instance });
    let unread = cursors.filter(|it| it.instance.starts_with(&list.prefix) && Some(it) > after);
    Some(Candidates::sorted(unread.collect()))
}
