//! Finds rows to delete: tombstoned rows, and rows of deleted generations and task hubs.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::state::keys::{KeyRange, Table, Value};
use crate::state::tables::{
    CHILDREN, CONTENDED_ENTITIES, DUE_TIMERS, ENTITIES, ENTITIES_BY_CHANGE, ENTITY_QUEUES,
    ENTITY_STATES, EVICTABLE_KEYS, EXPIRING_KEYS, HISTORY_BY_INSTANCE, KEY_USAGE, REQUEST_IDS,
    REQUEST_KEYS, RETRIES, TASKS, TIMERS, TOMBSTONES,
};
use crate::state::{ActionKey, HistoryRows, InstanceKey, TaskRecord, TimerRecord, Tombstone};
use crate::view::{View, continue_if};

/// Returns the first `limit` tombstones. A tombstone marks rows for deletion.
pub(crate) fn tombstones(view: &dyn View, limit: usize) -> Vec<Tombstone> {
    let rows = TOMBSTONES.with(()).limit(limit).rows(view).into_iter();
    rows.map(|((at, generation), record)| Tombstone { at, generation, whole: record.whole })
        .collect()
}

/// Whether the sweeper has rows to delete.
pub fn sweep_due(view: &dyn View) -> bool {
    !TOMBSTONES.with(()).is_empty(view)
}

/// Rows to delete.
pub(crate) struct DeletableRows {
    pub(crate) keys: Vec<Vec<u8>>,
    /// Total size of the values of these rows, in bytes.
    pub(crate) bytes: usize,
    /// Whether the key ranges contain no further rows.
    pub(crate) done: bool,
}

/// Returns the keys of the rows in several key ranges, so that the caller can delete them. The result ends when it has
/// about `rows` keys, or when the values of these rows have about `bytes` bytes.
///
/// Each timer has two rows: its record, and a row in the index by due time. The key ranges contain only the record, but
/// the result contains both keys. The same holds for a retried activity.
pub(crate) fn deletable_rows(
    view: &dyn View,
    ranges: &[KeyRange],
    rows: usize,
    bytes: usize,
) -> DeletableRows {
    let mut found = DeletableRows { keys: Vec::new(), bytes: 0, done: true };
    for KeyRange { start, end } in ranges {
        if !found.done {
            break;
        }
        view.scan(start, end, &mut |key, value| {
            found.done = found.keys.len() < rows && found.bytes < bytes;
            if found.done {
                found.bytes += value.len();
                if let Some(item) = TIMERS.parse(key) {
                    let timer = TimerRecord::from_row(Bytes::copy_from_slice(value));
                    found.keys.push(DUE_TIMERS.key((timer.due, item)));
                }
                if let Some(item) = TASKS.parse(key).filter(ActionKey::is_later_attempt) {
                    let task = TaskRecord::from_row(Bytes::copy_from_slice(value));
                    found.keys.extend(task.retry.map(|it| RETRIES.key(it.index_key(&item))));
                }
                found.keys.push(key.to_vec());
            }
            continue_if(found.done)
        });
    }
    found
}

/// Returns the key ranges of the activities, timers and children of the generations `first` to `last`.
pub(crate) fn action_ranges(at: &InstanceKey, first: u64, last: u64) -> [KeyRange; 3] {
    [
        range(&TASKS, at, first, last),
        range(&TIMERS, at, first, last),
        range(&CHILDREN, at, first, last),
    ]
}

/// Returns the key ranges of all generations up to `last`. `histories` lists those that are keyed by generation.
pub(crate) fn instance_ranges(
    at: &InstanceKey,
    last: u64,
    histories: &BTreeSet<u64>,
) -> Vec<KeyRange> {
    let mut ranges = vec![range(&HISTORY_BY_INSTANCE, at, 0, last)];
    ranges.extend(histories.iter().map(|it| HistoryRows::of(at, *it).range()));
    ranges.extend(action_ranges(at, 0, last));
    ranges
}

fn range<K, V>(table: &Table<K, V>, at: &InstanceKey, first: u64, last: u64) -> KeyRange {
    table.with(at).from((at, first)).through((at, last)).range
}

/// Returns rows that a tombstone marks. `rows` and `bytes` limit them as in [`deletable_rows`].
pub(crate) fn tombstone_rows(
    view: &dyn View,
    tombstone: &Tombstone,
    rows: usize,
    bytes: usize,
) -> DeletableRows {
    let (at, last) = (&tombstone.at, tombstone.generation);
    let histories = TOMBSTONES.get(view, (at, last)).map(|it| it.histories).unwrap_or_default();
    if tombstone.whole {
        return deletable_rows(view, &instance_ranges(at, last, &histories), rows, bytes);
    }
    // The histories of the earlier executions stay.
    let record = super::head(view, at).unwrap_or_default();
    let unlisted = &histories - &record.stored_generations().collect();
    let mut marked: Vec<_> = unlisted.iter().map(|it| HistoryRows::of(at, *it).range()).collect();
    let mut first = 0;
    let replaced = record.earlier().all();
    let kept = replaced.iter().map(|it| it.generation).filter(|it| *it <= last);
    for generation in kept.chain([last + 1]) {
        if first < generation {
            marked.push(range(&HISTORY_BY_INSTANCE, at, first, generation - 1));
        }
        first = generation + 1;
    }
    deletable_rows(view, &marked, rows, bytes)
}

/// Returns the key ranges of all entity rows, idempotency keys and timers of a task hub. The caller must delete the orchestrations
/// first. Then the remaining timers belong to entities or to the task hub itself.
pub(crate) fn entity_ranges(hub: u32) -> [KeyRange; 11] {
    [
        ENTITIES.with(hub).range,
        ENTITY_STATES.with(hub).range,
        ENTITIES_BY_CHANGE.with(hub).range,
        REQUEST_IDS.with(hub).range,
        CONTENDED_ENTITIES.with(hub).range,
        ENTITY_QUEUES.with(hub).range,
        REQUEST_KEYS.with(hub).range,
        EXPIRING_KEYS.with(hub).range,
        EVICTABLE_KEYS.with(hub).range,
        KEY_USAGE.with(hub).range,
        TIMERS.with(hub).range,
    ]
}
