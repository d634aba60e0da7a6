//! Checks that a partition contains exactly the index rows that its instances and entities require.

use std::collections::BTreeSet;

use super::partition::Rows;
use crate::evolve::listing::index_rows;
use crate::state::tables::{
    CONTENDED_ENTITIES, ENTITIES, ENTITIES_BY_CHANGE, INSTANCES, INSTANCES_BY_CREATION,
    INSTANCES_BY_END,
};
use crate::time::seconds;

/// Checks the index rows of all instances and entities in a partition.
pub(crate) fn check_index(rows: &Rows) {
    let instances = INSTANCES.with(()).rows(rows).into_iter();
    let expected: BTreeSet<_> =
        instances.flat_map(|(at, record)| index_rows(&at, &record).collect::<Vec<_>>()).collect();
    let indexes = [INSTANCES_BY_CREATION.with(()).range, INSTANCES_BY_END.with(()).range];
    let stored =
        indexes.into_iter().flat_map(|index| rows.range(index)).map(|(key, _)| key.clone());
    assert_eq!(stored.collect::<BTreeSet<_>>(), expected, "index rows of instances");
    check_entity_index(rows);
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
