//! Keeps the numbers of orchestrations by task hub, name and status.

use durahub_proto::wire::OrchestrationStatus;

use crate::state::keys::{Table, WriteKey};
use crate::state::tables::{COUNT_CURSOR, HUB_COUNTS, NAME_COUNTS};
use crate::state::{CountsRecord, InstanceKey, InstanceRecord, counted_name};
use crate::view::{Changes, Overlay, View};

/// Updates the counts for an orchestration whose record `new` replaces `old`. Skips an orchestration that the scan of
/// `CountInstances` has not reached, because that scan will count it.
pub(super) fn replace(
    view: &dyn View,
    at: &InstanceKey,
    old: Option<&InstanceRecord>,
    new: Option<&InstanceRecord>,
    changes: &mut Changes,
) {
    if at.is_entity() || !COUNT_CURSOR.get(view, ()).is_some_and(|cursor| cursor.covers(at)) {
        return;
    }
    if let (Some(old), Some(new)) = (old, new)
        && old.name() == new.name()
    {
        return add(view, at.hub, new.name(), &[(old.status(), -1), (new.status(), 1)], changes);
    }
    for (record, change) in [(old, -1), (new, 1)] {
        if let Some(record) = record {
            add(view, at.hub, record.name(), &[(record.status(), change)], changes);
        }
    }
}

/// Adds `deltas` to the counts of a task hub and of one name in this task hub.
pub(super) fn add(
    view: &dyn View,
    hub: u32,
    name: &str,
    deltas: &[(OrchestrationStatus, i64)],
    changes: &mut Changes,
) {
    add_to_row(view, &HUB_COUNTS, hub, deltas, changes);
    add_to_row(view, &NAME_COUNTS, (hub, &*counted_name(name)), deltas, changes);
}

fn add_to_row<K>(
    view: &dyn View,
    table: &Table<K, CountsRecord>,
    key: impl WriteKey,
    deltas: &[(OrchestrationStatus, i64)],
    changes: &mut Changes,
) {
    let mut counts = table.get(&Overlay::new(view, changes), &key).unwrap_or_default();
    deltas.iter().for_each(|(status, change)| counts.add(*status, *change));
    // A purge must leave no row (invariant S11).
    match counts == CountsRecord::default() {
        true => table.delete(changes, key),
        false => table.put(changes, key, &counts),
    }
}
