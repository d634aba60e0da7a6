//! Lists of orchestrations (contract sections 2.9 and 2.10).
//!
//! The engine returns a list in slices, so that a query does not block a busy partition. Usually a slice reads about as
//! many index rows as it returns orchestrations. An orchestration keeps its position as long as it is in the list.
//! Therefore a client that reads all pages receives each orchestration once.
//!
//! - [`time_scan`] reads the indexes by time, also with the newest orchestrations first;
//! - [`term_search`] finds names and tags in the search index;
//! - [`patterns`] and [`custom_status`] compare texts;
//! - [`notes`] reads what a row shows to people.

mod custom_status;
mod notes;
mod patterns;
mod term_search;
mod time_scan;

use std::collections::BTreeMap;

use durahub_proto::wire::{self, OrchestrationStatus};

use self::term_search::{IndexedCondition, SORTED_MAX, sorted_by_id, sparsest};
use self::time_scan::{Candidates, Search};
use super::instance::{cause_chain, excerpt, failure_chain, head, short_error_type, state_of};
use super::query::ListInstances;
use super::retrying::{RetriedStep, is_at_step, retried_step};
use crate::state::keys::{Rows, TextPrefix};
use crate::state::tables::{INSTANCES, INSTANCES_BY_CREATION, INSTANCES_BY_END, ListIndex};
use crate::state::{InstanceKey, InstanceRecord, ListCursor, is_terminal};
use crate::view::{MeteredView, View, continue_if};

pub(super) use notes::listed_excerpt;
pub use notes::{END_CAUSES, ListNotes};
pub use patterns::{TextCondition, TextField, TextPattern};
pub use term_search::search_index_percent;

/// Maximum number of instance records that a slice reads. A list by time reads these records only if its filter tests
/// a field that the index does not contain.
const RECORDS_MAX: usize = 128;

/// Order of a list of orchestrations. The numbers of the variants never change, because page tokens and queries of
/// other nodes contain them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum ListOrder {
    /// By time of creation, then by id.
    Created = 1,
    /// Only ended orchestrations, by time of completion, then by id.
    Ended = 2,
    /// By id. Only a list in this order can be filtered by an id prefix.
    Id = 3,
}

/// Conditions for a list of orchestrations. An orchestration must meet all of them (R2.73, R2.81).
#[derive(Clone, PartialEq, prost::Message)]
pub struct ListFilter {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
    /// Order of the list. It also determines the meaning of `from` and `before`: the time of completion for
    /// [`ListOrder::Ended`], otherwise the time of creation.
    #[prost(enumeration = "ListOrder", required, tag = "2")]
    pub order: i32,
    /// Lists only orchestrations with one of these statuses. An empty list means all statuses.
    #[prost(enumeration = "OrchestrationStatus", repeated, tag = "3")]
    pub statuses: Vec<i32>,
    /// Lists only orchestrations that were created or ended at this time or later, in nanoseconds since the Unix epoch.
    /// `order` determines which of the two times counts.
    #[prost(int64, optional, tag = "4")]
    pub from: Option<i64>,
    /// Lists only orchestrations that were created or ended before this time, in nanoseconds since the Unix epoch.
    /// `order` determines which of the two times counts.
    #[prost(int64, optional, tag = "5")]
    pub before: Option<i64>,
    /// Prefix of the instance ids. Only a list that is ordered by id supports it.
    #[prost(string, tag = "6")]
    pub prefix: String,
    /// Lists only orchestrations whose orchestrator has this name. Empty means all names.
    #[prost(string, tag = "7")]
    pub name: String,
    /// Lists only orchestrations that have all of these tags with these values. Empty means no condition.
    #[prost(btree_map = "string, string", tag = "8")]
    pub tags: BTreeMap<String, String>,
    /// Lists only child orchestrations of the instance with this id. Empty means no condition.
    #[prost(string, tag = "9")]
    pub parent: String,
    /// Lists only orchestrations whose last update was before this time, in nanoseconds since the Unix epoch.
    #[prost(int64, optional, tag = "10")]
    pub updated_before: Option<i64>,
    /// Lists only orchestrations with one of these ids, which must be sorted. Only a list by id supports them.
    #[prost(string, repeated, tag = "11")]
    pub ids: Vec<String>,
    /// Lists only orchestrations with this version. The empty text also matches an unset version.
    #[prost(string, optional, tag = "12")]
    pub version: Option<String>,
    /// Lists only orchestrations that have failed with this error type. The type may omit its module.
    #[prost(string, optional, tag = "13")]
    pub error_type: Option<String>,
    /// True lists only orchestrations without a parent. False lists only child orchestrations.
    #[prost(bool, optional, tag = "14")]
    pub is_root: Option<bool>,
    /// Range for the time to which `from` and `before` do not apply: the time of creation for [`ListOrder::Ended`],
    /// otherwise the time of completion.
    #[prost(message, optional, tag = "15")]
    pub other_time: Option<TimeRange>,
    /// Omits orchestrations that were created, or have ended, at this time or later. In nanoseconds since the Unix
    /// epoch.
    #[prost(int64, optional, tag = "16")]
    pub as_of: Option<i64>,
    /// True lists only held orchestrations, false only the others.
    #[prost(bool, optional, tag = "17")]
    pub is_held: Option<bool>,
    /// Conditions with alternatives or patterns.
    #[prost(message, repeated, tag = "18")]
    pub texts: Vec<TextCondition>,
    /// Lists only orchestrations whose [`InstanceRecord::last_job`] is one of these.
    #[prost(uint32, repeated, tag = "19")]
    pub jobs: Vec<u32>,
    /// True lists only orchestrations that are retrying a step, false only the others. With true, the conditions about errors
    /// test the error of this step.
    #[prost(bool, optional, tag = "20")]
    pub is_retrying: Option<bool>,
    /// Whether the conditions about errors also test all inner errors.
    #[prost(bool, tag = "21")]
    pub tests_inner_errors: bool,
    /// Lists only orchestrations with one of these `END_CAUSES`.
    #[prost(string, repeated, tag = "22")]
    pub causes: Vec<String>,
    /// Lists only orchestrations that are at a step with such a name. `is_retrying` then tests only these steps.
    #[prost(message, repeated, tag = "23")]
    pub steps: Vec<TextPattern>,
    /// True lists only the handlers that a person must repair or waive, false only the other orchestrations.
    #[prost(message, optional, tag = "24")]
    pub is_due: Option<bool>,
    /// True lists only handlers, false only the other orchestrations. The child of a handler is no handler.
    // For an optional `bool`, prost would add a public method.
    #[prost(message, optional, tag = "25")]
    pub is_handler: Option<bool>,
}

/// A range of times in nanoseconds since the Unix epoch. An unset field is no limit.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct TimeRange {
    /// The first time in the range.
    #[prost(int64, optional, tag = "1")]
    pub from: Option<i64>,
    /// The first time after the range.
    #[prost(int64, optional, tag = "2")]
    pub before: Option<i64>,
}

impl TimeRange {
    fn contains(self, time: Option<i64>) -> bool {
        time.is_some_and(|time| {
            self.from.is_none_or(|from| time >= from)
                && self.before.is_none_or(|before| time < before)
        })
    }
}

/// A part of a list of orchestrations.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ListSlice {
    /// The orchestrations of this slice, in order. Each cursor contains an instance id and its position in the list.
    #[prost(message, repeated, tag = "1")]
    pub cursors: Vec<ListCursor>,
    /// The next slice begins after this cursor. `None` if the list has no further orchestrations.
    #[prost(message, optional, tag = "2")]
    pub reached: Option<ListCursor>,
    /// Number of rows that the query has read.
    #[prost(uint64, tag = "3")]
    pub rows: u64,
    /// Whether the newest orchestrations come first.
    #[prost(bool, tag = "4")]
    pub newest_first: bool,
}

impl ListFilter {
    /// Whether this version knows all values in the filter. A filter from a newer version can contain other values.
    pub(super) fn is_known(&self) -> bool {
        ListOrder::is_valid(self.order)
            && self.statuses.iter().all(|status| OrchestrationStatus::is_valid(*status))
            && self.texts.iter().all(|text| TextField::is_valid(text.field))
    }

    pub(super) fn includes_status(&self, status: OrchestrationStatus) -> bool {
        (self.statuses.is_empty() || self.statuses.contains(&status.into()))
            && (self.order() != ListOrder::Ended || is_terminal(status))
    }

    /// Whether an orchestration currently meets the conditions. Jobs replicate the result, so the meaning of a
    /// condition must never change.
    ///
    /// For example, `status:failed error:TimeoutError` reads the error of failed orchestrations only, because the conditions that need
    /// no further row come first.
    pub(crate) fn matches(
        &self,
        view: &dyn View,
        at: &InstanceKey,
        record: &InstanceRecord,
    ) -> bool {
        self.includes_times(record)
            && self.includes_id(at)
            && self.includes_origin(record)
            && self.includes_state(record)
            && self.is_due.is_none_or(|it| it == super::needs_person(view, at.hub, record))
            && self.includes_texts(view, at, record)
            && self.includes_steps(view, at, record)
    }

    fn includes_times(&self, record: &InstanceRecord) -> bool {
        // `from` and `before` refer to the time by which the list is sorted.
        let (time, other_time) = match self.order() {
            ListOrder::Ended => (record.completed(), Some(record.created())),
            ListOrder::Created | ListOrder::Id => (Some(record.created()), record.completed()),
        };
        TimeRange { from: self.from, before: self.before }.contains(time)
            && self.other_time.is_none_or(|range| range.contains(other_time))
            && self
                .as_of
                .is_none_or(|as_of| record.completed().unwrap_or_else(|| record.created()) < as_of)
            && self.updated_before.is_none_or(|before| record.updated() < before)
    }

    fn includes_id(&self, at: &InstanceKey) -> bool {
        let is_listed = self.ids.is_empty() || self.ids.contains(&at.instance);
        is_listed && !at.is_entity() && at.instance.starts_with(&self.prefix)
    }

    /// Tests what the start of the orchestration has set.
    fn includes_origin(&self, record: &InstanceRecord) -> bool {
        (self.name.is_empty() || self.name == record.name())
            && self.tags.iter().all(|(key, value)| record.tags().get(key) == Some(value))
            && (self.parent.is_empty() || record.parent_instance() == Some(self.parent.as_str()))
            && self.version.as_ref().is_none_or(|version| version == record.filter_version())
            && self.is_root.is_none_or(|is_root| is_root == record.parent().is_none())
            && self.is_handler.is_none_or(|is_handler| is_handler == record.is_handler())
    }

    fn includes_state(&self, record: &InstanceRecord) -> bool {
        self.includes_status(record.status())
            && self.is_held.is_none_or(|is_held| is_held == record.is_held())
            && (self.jobs.is_empty() || self.jobs.contains(&record.last_job()))
            && self.includes_cause(notes::end_cause(record))
    }

    fn includes_texts(&self, view: &dyn View, at: &InstanceKey, record: &InstanceRecord) -> bool {
        // Users name an error type with or without its namespace.
        let has_error = |wanted: &String| {
            self.errors(view, at, record, false).pop().is_some_and(|it| {
                it.error_type == excerpt(wanted) || short_error_type(&it.error_type) == wanted
            })
        };
        let errors = || self.errors(view, at, record, self.tests_inner_errors);
        self.error_type.as_ref().is_none_or(has_error)
            && self.texts.iter().all(|text| text.matches(at, record, errors))
    }

    fn includes_steps(&self, view: &dyn View, at: &InstanceKey, record: &InstanceRecord) -> bool {
        self.is_retrying.is_none_or(|it| it == self.retried_step(view, at, record).is_some())
            && (self.steps.is_empty() || is_at_step(view, at, record, |it| self.includes_step(it)))
    }

    fn includes_cause(&self, cause: Option<&str>) -> bool {
        self.causes.is_empty() || self.causes.iter().any(|it| Some(it.as_str()) == cause)
    }

    fn includes_step(&self, name: &str) -> bool {
        self.steps.is_empty() || self.steps.iter().any(|it| it.matches(name))
    }

    fn retried_step(
        &self,
        view: &dyn View,
        at: &InstanceKey,
        record: &InstanceRecord,
    ) -> Option<RetriedStep> {
        retried_step(view, at, record, |name| self.includes_step(name))
    }

    /// Returns the beginnings of the error that the conditions test, and of the errors that it wraps.
    fn errors(
        &self,
        view: &dyn View,
        at: &InstanceKey,
        record: &InstanceRecord,
        has_inner_errors: bool,
    ) -> Vec<wire::TaskFailureDetails> {
        if self.is_retrying != Some(true) {
            return failure_chain(view, at, record, has_inner_errors);
        }
        let failure = self.retried_step(view, at, record).map(|it| it.failure);
        cause_chain(failure.into_iter(), has_inner_errors)
    }

    /// Whether the filter tests a field that only the instance record has.
    fn needs_record(&self) -> bool {
        !self.name.is_empty()
            || !self.tags.is_empty()
            || !self.parent.is_empty()
            || self.updated_before.is_some()
            || !self.ids.is_empty()
            || self.version.is_some()
            || self.error_type.is_some()
            || self.is_root.is_some()
            || self.other_time.is_some()
            || self.as_of.is_some()
            || self.is_held.is_some()
            || !self.texts.is_empty()
            || !self.jobs.is_empty()
            || self.is_retrying.is_some()
            || !self.causes.is_empty()
            || !self.steps.is_empty()
            || self.is_due.is_some()
            || self.is_handler.is_some()
    }

    /// Position of an orchestration in this list.
    fn cursor(&self, at: &InstanceKey, record: &InstanceRecord) -> ListCursor {
        let time = match self.order() {
            ListOrder::Created => record.created(),
            ListOrder::Ended => record.completed().unwrap_or_default(),
            ListOrder::Id => 0,
        };
        ListCursor { time, instance: at.instance.clone() }
    }
}

/// Returns the next part of a list after the cursor `after`, with at most `limit` orchestrations.
pub fn list(
    view: &dyn View,
    list: &ListFilter,
    after: Option<&ListCursor>,
    limit: usize,
) -> ListSlice {
    read_slice(view, Search { list, after, newest_first: false }, limit)
}

impl ListInstances {
    pub(super) fn answer(&self, view: &dyn View) -> ListSlice {
        let newest_first = self.newest_first && self.list.order() != ListOrder::Id;
        let search = Search { list: &self.list, after: self.after.as_ref(), newest_first };
        read_slice(view, search, self.limit as usize)
    }
}

/// Returns the state of the orchestration at `cursor`. Returns `None` if the orchestration has moved or left the list
/// since the cursor was read.
pub(super) fn listed_state(
    view: &dyn View,
    list: &ListFilter,
    cursor: &ListCursor,
    payloads: bool,
) -> Option<wire::OrchestrationState> {
    let (at, record) = listed_record(view, list, cursor)?;
    Some(state_of(view, &at, record, payloads))
}

/// Returns the record of an orchestration if it meets the conditions of the list and has this position in the list.
pub(crate) fn listed_record(
    view: &dyn View,
    list: &ListFilter,
    cursor: &ListCursor,
) -> Option<(InstanceKey, InstanceRecord)> {
    let at = InstanceKey::new(list.hub, cursor.instance.clone());
    let record = head(view, &at)?;
    let is_listed = list.matches(view, &at, &record) && list.cursor(&at, &record) == *cursor;
    is_listed.then_some((at, record))
}

fn read_slice(view: &dyn View, search: Search<'_>, limit: usize) -> ListSlice {
    let list = search.list;
    let mut slice = ListSlice { newest_first: search.newest_first, ..Default::default() };
    let conditions = IndexedCondition::all_of(view, list);
    let Some(mut candidates) = choose_candidates(view, search, &conditions, &mut slice.rows) else {
        // Each slice can read `SORTED_MAX` index rows before it falls back to the records. Longer slices do that less often.
        let records =
            limit.saturating_mul(4).max(if conditions.is_empty() { 0 } else { SORTED_MAX });
        return by_id(view, search, limit, records);
    };
    let mut records = 0;
    let view = &MeteredView::new(view);
    while slice.cursors.len() < limit && records < RECORDS_MAX && !view.is_exhausted() {
        slice.reached = candidates.pop(view, &mut slice.rows);
        let Some(cursor) = &slice.reached else { break };
        if list.needs_record() {
            records += 1;
            slice.rows += 1;
            if listed_record(view, list, cursor).is_none() {
                continue;
            }
        }
        slice.cursors.push(cursor.clone());
    }
    slice
}

/// Chooses the index for a slice. `None` if a list by id must read the records themselves.
fn choose_candidates(
    view: &dyn View,
    search: Search<'_>,
    conditions: &[IndexedCondition],
    rows: &mut u64,
) -> Option<Candidates> {
    let list = search.list;
    let index = match list.order() {
        ListOrder::Created => &INSTANCES_BY_CREATION,
        ListOrder::Ended => &INSTANCES_BY_END,
        ListOrder::Id if conditions.is_empty() || !list.ids.is_empty() => return None,
        ListOrder::Id => return sorted_by_id(view, search, conditions, rows),
    };
    if conditions.is_empty() {
        return Some(by_status(index, search));
    }
    let statuses = (!list.statuses.is_empty()).then(|| by_status(index, search));
    let terms = conditions.iter().map(|it| it.scan(search));
    sparsest(view, search, statuses.into_iter().chain(terms), rows)
}

fn by_status(index: &ListIndex, search: Search<'_>) -> Candidates {
    use OrchestrationStatus::{Completed, Failed, Pending, Running, Suspended, Terminated};
    let statuses = [Pending, Running, Suspended, Completed, Failed, Terminated];
    let statuses = statuses.into_iter().filter(|status| search.list.includes_status(*status));
    Candidates::scan(search, statuses.map(|status| index.key((search.list.hub, status as u32))))
}

fn records_after(
    list: &ListFilter,
    after: Option<&ListCursor>,
) -> Rows<InstanceKey, InstanceRecord> {
    let rows = INSTANCES.with((list.hub, TextPrefix(&list.prefix)));
    rows.after(after.map(|after| (list.hub, &after.instance)))
}

/// Lists orchestrations by id. The instance records serve as the index, so a query also reads records that do not match
/// the conditions. The slice ends early when the query has read this number of `records`.
fn by_id(
    view: &dyn View,
    Search { list, after, .. }: Search<'_>,
    limit: usize,
    records: usize,
) -> ListSlice {
    let mut slice = ListSlice::default();
    if !list.ids.is_empty() {
        let cursors = list.ids.iter().map(|id| ListCursor { time: 0, instance: id.clone() });
        let unread = cursors.filter(|cursor| Some(cursor) > after).inspect(|_| slice.rows += 1);
        slice.cursors = unread
            .filter(|cursor| listed_record(view, list, cursor).is_some())
            .take(limit)
            .collect();
        let is_full = slice.cursors.len() == limit;
        slice.reached = if is_full { slice.cursors.last().cloned() } else { None };
        return slice;
    }
    let view = &MeteredView::new(view);
    records_after(list, after).visit(view, |at, record| {
        slice.rows += 1;
        let cursor = list.cursor(&at, &record);
        if list.matches(view, &at, &record) {
            slice.cursors.push(cursor.clone());
        }
        let is_full =
            slice.cursors.len() >= limit || slice.rows >= records as u64 || view.is_exhausted();
        slice.reached = is_full.then_some(cursor);
        continue_if(!is_full)
    });
    slice
}

#[cfg(test)]
mod tests;
