//! Deletes all rows of an instance or of a generation, or marks them with a tombstone for later deletion.

use std::collections::BTreeSet;

use super::{counts, listing};
use crate::read;
use crate::state::history::is_keyed_by_generation;
use crate::state::keys::KeyRange;
use crate::state::tables::{INSTANCES, TOMBSTONES};
use crate::state::tombstone::TombstoneRecord;
use crate::state::{HistoryRows, InstanceKey, InstanceRecord};
use crate::view::{Changes, Overlay, View};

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
    listing::replace_terms(view, at, old.as_ref(), None, changes);
    listing::replace_runs(at, old.as_ref(), None, changes);
    INSTANCES.delete(changes, at);
    let histories = histories_by_generation(old.as_ref(), generation);
    if later {
        store_tombstone(view, at, generation, TombstoneRecord { whole: true, histories }, changes);
    } else {
        delete_rows(view, &read::instance_ranges(at, generation, &histories), changes);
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
    delete_rows(view, &read::action_ranges(at, generation, generation), changes);
    if later {
        let old = INSTANCES.get(&Overlay::new(view, changes), at);
        let histories = histories_by_generation(old.as_ref(), generation);
        store_tombstone(view, at, generation, TombstoneRecord { whole: false, histories }, changes);
    } else {
        delete_rows(view, &[HistoryRows::of(at, generation).range()], changes);
    }
}

/// Returns [`TombstoneRecord::histories`] for a generation and for the earlier executions of its record.
fn histories_by_generation(record: Option<&InstanceRecord>, generation: u64) -> BTreeSet<u64> {
    let stored = record.into_iter().flat_map(InstanceRecord::stored_generations);
    stored.chain([generation]).filter(|it| is_keyed_by_generation(*it)).collect()
}

fn store_tombstone(
    view: &dyn View,
    at: &InstanceKey,
    generation: u64,
    mut record: TombstoneRecord,
    changes: &mut Changes,
) {
    // The messages of one delivery can begin two generations with the same number.
    let replaced = TOMBSTONES.get(&Overlay::new(view, changes), (at, generation));
    record.histories.extend(replaced.into_iter().flat_map(|it| it.histories));
    TOMBSTONES.put(changes, (at, generation), &record);
}

fn delete_rows(view: &dyn View, ranges: &[KeyRange], changes: &mut Changes) {
    let rows = read::deletable_rows(view, ranges, usize::MAX, usize::MAX).keys;
    changes.extend(rows.into_iter().map(|key| (key, None)));
}
