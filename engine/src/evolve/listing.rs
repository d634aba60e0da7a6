//! Writes instance records together with their index rows.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::state::long_keys::{child_key, held_key};
use crate::state::tables::{
    CHILD_INDEX, CHILDREN_BY_PARENT, COMPENSATIONS, DUE_ENDS, HELD_COUNTS, HELD_INSTANCES,
    INSTANCES, INSTANCES_BY_CREATION, INSTANCES_BY_END, RUNS_BY_END, TERM_INDEX,
};
use crate::state::terms::term_rows;
use crate::state::{InstanceKey, InstanceRecord};
use crate::view::{Changes, Overlay, View};

/// Writes the record of an instance. The index rows change only if the record is new, or its status or its hold has
/// changed.
pub(super) fn write_record(
    view: &dyn View,
    at: &InstanceKey,
    record: &InstanceRecord,
    changes: &mut Changes,
) {
    if record.is_indexed() {
        return INSTANCES.put(changes, at, record);
    }
    // The engine must read the old record to find the old index rows. Status changes are rare, so this read costs
    // little.
    let old = delete_index_rows(view, at, changes);
    super::counts::replace(view, at, old.as_ref(), Some(record), changes);
    replace_parent_and_hold(view, at, old.as_ref(), Some(record), changes);
    replace_terms(view, at, old.as_ref(), Some(record), changes);
    replace_runs(at, old.as_ref(), Some(record), changes);
    changes.extend(index_rows(at, record).map(|key| (key, Some(Bytes::new()))));
    let mut record = record.clone();
    record.mark_indexed();
    changes.insert(INSTANCES.key(at), Some(record.into_row()));
}

/// Updates the search index for an orchestration whose record `new` replaces `old`. Writes only the rows that differ. If the
/// others are missing, `IndexTerms` has not reached the orchestration yet, and will add them.
pub(super) fn replace_terms(
    view: &dyn View,
    at: &InstanceKey,
    old: Option<&InstanceRecord>,
    new: Option<&InstanceRecord>,
    changes: &mut Changes,
) {
    let [before, after] =
        [old, new].map(|it| it.map(|it| (it.created(), it.completed(), it.name(), it.tags())));
    if before == after || !TERM_INDEX.contains(view, ()) {
        return;
    }
    let mut obsolete = old.map(|old| term_rows(at, old)).unwrap_or_default();
    for key in new.into_iter().flat_map(|new| term_rows(at, new)) {
        if !obsolete.remove(&key) {
            changes.insert(key, Some(Bytes::new()));
        }
    }
    changes.extend(obsolete.into_iter().map(|key| (key, None)));
}

/// Like [`replace_terms`], for the index of earlier runs.
pub(super) fn replace_runs(
    at: &InstanceKey,
    old: Option<&InstanceRecord>,
    new: Option<&InstanceRecord>,
    changes: &mut Changes,
) {
    let [before, after] = [old, new].map(|it| it.map(|it| run_rows(at, it)).unwrap_or_default());
    changes.extend(before.difference(&after).map(|key| (key.clone(), None)));
    changes.extend(after.difference(&before).map(|key| (key.clone(), Some(Bytes::new()))));
}

pub(crate) fn run_rows(at: &InstanceKey, record: &InstanceRecord) -> BTreeSet<Vec<u8>> {
    let runs = record.earlier().runs();
    runs.map(|run| RUNS_BY_END.key((at.hub, run.status as u32, run.ended, &at.instance))).collect()
}

/// Updates the index by parent and the number of held orchestrations, for an orchestration whose record `new` replaces
/// `old`.
pub(super) fn replace_parent_and_hold(
    view: &dyn View,
    at: &InstanceKey,
    old: Option<&InstanceRecord>,
    new: Option<&InstanceRecord>,
    changes: &mut Changes,
) {
    let [old_parent, parent] = [old, new].map(|record| record?.parent_instance());
    if old_parent != parent && CHILD_INDEX.contains(view, ()) {
        if let Some(parent) = old_parent {
            CHILDREN_BY_PARENT.delete(changes, child_key(parent, at));
        }
        if let Some(parent) = parent {
            CHILDREN_BY_PARENT.put(changes, child_key(parent, at), &());
        }
    }
    let [was_held, is_held] = [old, new].map(|it| u64::from(it.is_some_and(|it| it.is_held())));
    if was_held != is_held {
        let count = HELD_COUNTS.get(&Overlay::new(view, changes), at.hub).unwrap_or(0);
        match (count + is_held).saturating_sub(was_held) {
            0 => HELD_COUNTS.delete(changes, at.hub),
            count => HELD_COUNTS.put(changes, at.hub, &count),
        }
    }
}

/// Deletes the index rows of an instance. To find them, this function reads the instance record. If the same command
/// has already changed the record, the function uses the changed one. Returns this record.
pub(super) fn delete_index_rows(
    view: &dyn View,
    at: &InstanceKey,
    changes: &mut Changes,
) -> Option<InstanceRecord> {
    let old = INSTANCES.get(&Overlay::new(view, changes), at)?;
    changes.extend(index_rows(at, &old).map(|key| (key, None)));
    Some(old)
}

/// Returns the keys of an instance in the indexes for lists, due ends, compensations and holds. Returns no keys for an entity.
pub(crate) fn index_rows(
    at: &InstanceKey,
    record: &InstanceRecord,
) -> impl Iterator<Item = Vec<u8>> {
    let prefix = (at.hub, record.status() as u32);
    let created = INSTANCES_BY_CREATION.key((prefix, record.created(), &at.instance));
    let ended = if record.is_terminal() { record.completed() } else { None };
    let ended = ended.map(|time| INSTANCES_BY_END.key((prefix, time, &at.instance)));
    let due = record.end_due().map(|time| DUE_ENDS.key((at.hub, time, &at.instance)));
    let compensation =
        record.postponed_end().map(|it| COMPENSATIONS.key((at.hub, it.since, &at.instance)));
    let held = held_key(at, record).map(|key| HELD_INSTANCES.key(key));
    let is_listed = !at.is_entity();
    [Some(created), ended, due, compensation, held].into_iter().flatten().filter(move |_| is_listed)
}
