//! Deletes all rows of an instance or of a generation, or marks them with a tombstone for later deletion.

use super::{counts, listing};
use crate::read;
use crate::state::keys::KeyRange;
use crate::state::tables::{INSTANCES, TOMBSTONES};
use crate::state::{InstanceKey, Tombstone};
use crate::view::{Changes, View};

/// Deletes the record and the index rows of an instance. The inbox of the instance must already be empty. If `later` is
/// `true`, a tombstone marks the other rows, and the sweeper deletes them later. Otherwise they are deleted now.
pub(super) fn remove_instance(
    view: &dyn View,
    at: &InstanceKey,
    generation: u64,
    later: bool,
    changes: &mut Changes,
) {
    let old = listing::delete_index_rows(view, at, changes);
    counts::replace(view, at, old.as_ref(), None, changes);
    listing::replace_parent_and_hold(view, at, old.as_ref(), None, changes);
    INSTANCES.delete(changes, at);
    if later {
        store_tombstone(&Tombstone { at: at.clone(), generation, whole: true }, changes);
    } else {
        delete_rows(view, &read::generation_ranges(at, 0, generation), changes);
    }
}

/// Deletes the history, tasks, timers and children that a generation had before this command. If `later` is `true`, a
/// tombstone marks the history, and the sweeper deletes it later. Tasks that this command has scheduled remain. Workers
/// still execute them, but their results are dropped (R4.26).
pub(super) fn remove_generation(
    view: &dyn View,
    at: &InstanceKey,
    generation: u64,
    later: bool,
    changes: &mut Changes,
) {
    let ranges = read::generation_ranges(at, generation, generation);
    if later {
        store_tombstone(&Tombstone { at: at.clone(), generation, whole: false }, changes);
        delete_rows(view, &ranges[1..], changes);
    } else {
        delete_rows(view, &ranges, changes);
    }
}

fn store_tombstone(tombstone: &Tombstone, changes: &mut Changes) {
    let whole = vec![tombstone.whole.into()].into();
    TOMBSTONES.put_raw(changes, (&tombstone.at, tombstone.generation), whole);
}

fn delete_rows(view: &dyn View, ranges: &[KeyRange], changes: &mut Changes) {
    let rows = read::deletable_rows(view, ranges, usize::MAX, usize::MAX).keys;
    changes.extend(rows.into_iter().map(|key| (key, None)));
}
