//! Checks that a partition contains exactly the index rows and histories that its instances and entities require.

use std::collections::BTreeSet;

use super::partition::Rows;
use crate::event::EventCategory;
use crate::evolve::listing::{index_rows, run_rows};
use crate::state::keys::Raw;
use crate::state::tables::{
    COMPENSATIONS, CONTENDED_ENTITIES, DUE_ENDS, ENTITIES, ENTITIES_BY_CHANGE, HELD_INSTANCES,
    HISTORY_BY_GENERATION, HISTORY_BY_INSTANCE, INBOX, INSTANCES, INSTANCES_BY_CREATION,
    INSTANCES_BY_END, INSTANCES_BY_TERM, RETRIES, RUNS_BY_END, TASKS, TERM_INDEX, TIMERS,
    TOMBSTONES,
};
use crate::state::terms::term_rows;
use crate::state::{Backlog, IndexedRetry, TimerKind};
use crate::time::seconds;
use crate::{InstanceKey, read};

/// Checks the index rows of all instances and entities in a partition.
pub(crate) fn check_index(rows: &Rows) {
    let instances = INSTANCES.with(()).rows(rows).into_iter();
    let expected: BTreeSet<_> =
        instances.flat_map(|(at, record)| index_rows(&at, &record).collect::<Vec<_>>()).collect();
    let indexes = [
        INSTANCES_BY_CREATION.with(()).range,
        INSTANCES_BY_END.with(()).range,
        DUE_ENDS.with(()).range,
        COMPENSATIONS.with(()).range,
        HELD_INSTANCES.with(()).range,
    ];
    let stored =
        indexes.into_iter().flat_map(|index| rows.range(index)).map(|(key, _)| key.clone());
    assert_eq!(stored.collect::<BTreeSet<_>>(), expected, "index rows of instances");
    check_entity_index(rows);
    check_search_index(rows);
    check_histories(rows);
    check_backlogs(rows);
    check_retries(rows);
    let instances = INSTANCES.with(()).rows(rows);
    let runs: BTreeSet<_> =
        instances.iter().flat_map(|(at, record)| run_rows(at, record)).collect();
    assert!(rows.range(RUNS_BY_END.with(()).range).map(|(key, _)| key).eq(&runs), "index of runs");
}

/// The index has exactly the retried activities, each pause has its activity, and no retry outlives the code's interest (S23).
pub(crate) fn check_retries(rows: &Rows) {
    let mut expected = Vec::new();
    for (item, task) in TASKS.with(()).rows(rows) {
        let Some(retry) = &task.retry else { continue };
        expected.push((
            retry.index_key(&item),
            IndexedRetry { number: item.number, name: task.name.clone() },
        ));
        // The sweeper has not reached the rows of a deleted task hub yet.
        if read::hub_closed(rows, item.at.hub) {
            continue;
        }
        let record = read::active(rows, &item.at, item.generation);
        let record = record.unwrap_or_else(|| panic!("{item:?} has outlived its generation"));
        assert!(record.steps().pending() > 0, "{item:?} is no pending step");
        assert_eq!(task.is_cancelled, record.is_cancelling(), "{item:?}");
        if read::is_in_backoff(rows, &item, &task) {
            assert!(!record.is_cancelling(), "the cancel waits for the pause of {item:?}");
            assert!(
                item.first_number() >= record.retries().ended_below(),
                "{item:?} has outlived a timer"
            );
        }
    }
    expected.sort_by(|a, b| a.0.cmp(&b.0));
    assert_eq!(RETRIES.with(()).rows(rows), expected, "index of retries");
    for (item, timer) in TIMERS.with(()).rows(rows) {
        if timer.kind() == TimerKind::Retry && !read::hub_closed(rows, item.at.hub) {
            let end_of_pause = read::task(rows, &item).map(|task| task.scheduled);
            assert_eq!(end_of_pause, Some(timer.due), "the pause of {item:?}");
        }
    }
}

/// The counters of each backlog match its rows, and its first row is an external event.
fn check_backlogs(rows: &Rows) {
    for (at, record) in INSTANCES.with(()).rows(rows) {
        let (mut backlog, mut raised) = (Backlog::default(), 0);
        for ((_, position), Raw(event)) in INBOX.with(&at).rows(rows) {
            let is_external = EventCategory::of(&event) == EventCategory::Raised;
            raised += u32::from(is_external);
            if position.is_in_backlog() && is_external {
                backlog.add(&event);
            }
            assert!(!position.is_in_backlog() || backlog.events > 0, "{at:?}");
        }
        assert_eq!(record.events().in_backlog(), backlog.events, "{at:?}");
        if let Some(stored) = record.events().backlog() {
            assert_eq!(
                (stored.bytes, record.events().unprocessed()),
                (backlog.bytes, raised),
                "{at:?}"
            );
        }
    }
}

/// No row is outdated. A row may be missing only for an instance that the first scan has not reached.
fn check_search_index(rows: &Rows) {
    let stored = rows.range(INSTANCES_BY_TERM.with(()).range);
    let mut stored: BTreeSet<_> = stored.map(|(key, _)| key).collect();
    if let Some(index) = TERM_INDEX.get(rows, ()) {
        for (at, record) in INSTANCES.with(()).rows(rows) {
            let may_lack = index.through.as_ref().is_some_and(|through| at > *through);
            for key in term_rows(&at, &record) {
                assert!(stored.remove(&key) || may_lack, "terms of {at:?}");
            }
        }
    }
    assert_eq!(stored, BTreeSet::new(), "rows of the search index without an instance");
}

/// Each history that a record lists is complete. Each other one has a tombstone.
fn check_histories(rows: &Rows) {
    let mut unlisted = stored_histories(rows);
    for (at, record) in INSTANCES.with(()).rows(rows) {
        let replaced = record.earlier().all();
        let earlier = replaced.iter().map(|it| (it.generation, it.history_events));
        for (generation, events) in
            earlier.chain([(record.generation(), record.history().events())])
        {
            let stored = read::events(rows, &at, generation, events).len();
            assert_eq!(stored, events as usize, "generation {generation} of {at:?}");
            unlisted.remove(&(at.clone(), generation));
        }
    }
    unlisted.retain(|(at, _)| TOMBSTONES.with(at).is_empty(rows));
    assert_eq!(unlisted, BTreeSet::new(), "histories that nothing deletes");
}

/// Returns the instance and the generation of each history, in both layouts.
pub(crate) fn stored_histories(rows: &Rows) -> BTreeSet<(InstanceKey, u64)> {
    let by_instance = HISTORY_BY_INSTANCE.with(()).keys(rows).into_iter().map(|it| (it.0, it.1));
    let by_generation =
        HISTORY_BY_GENERATION.with(()).keys(rows).into_iter().map(|it| (it.1, it.0));
    by_instance.chain(by_generation).collect()
}

/// Checks the index rows of entities. Each entity has one row in the index by time. It has a row in another index while
/// it is locked or has waiting lock requests.
pub(crate) fn check_entity_index(rows: &Rows) {
    let entities = ENTITIES.with(()).rows(rows).into_iter();
    let expected: BTreeSet<_> = entities
        .flat_map(|(at, record)| {
            let changed = ENTITIES_BY_CHANGE.key((at.hub, seconds(record.modified), &at.instance));
            let is_locked = record.lock.is_some() || record.lock_requests > 0;
            [Some(changed), is_locked.then(|| CONTENDED_ENTITIES.key(&at))]
        })
        .flatten()
        .collect();
    let indexes = [ENTITIES_BY_CHANGE.with(()).range, CONTENDED_ENTITIES.with(()).range];
    let stored = indexes.into_iter().flat_map(|index| rows.range(index));
    let stored: BTreeSet<_> = stored.map(|(key, _)| key.clone()).collect();
    assert_eq!(stored, expected, "index rows of entities");
}
