//! Writes and deletes entity records together with their index rows.

use crate::read;
use crate::state::tables::{CONTENDED_ENTITIES, ENTITIES, ENTITIES_BY_CHANGE};
use crate::state::{EntityRecord, InstanceKey};
use crate::time::seconds;
use crate::view::{Changes, View};

/// Writes the record of an entity and updates its index rows. `ENTITIES_BY_CHANGE` uses whole seconds, so a busy entity
/// moves in that index at most once per second.
pub(super) fn write(at: &InstanceKey, record: &EntityRecord, changes: &mut Changes) {
    let second = seconds(record.modified);
    if record.indexed_second != Some(second) {
        delete_index_row(at, record, changes);
        ENTITIES_BY_CHANGE.put(changes, (at.hub, second, &at.instance), &());
    }
    let contended = record.is_contended();
    match (record.indexed_as_contended, contended) {
        (false, true) => CONTENDED_ENTITIES.put(changes, at, &()),
        (true, false) => CONTENDED_ENTITIES.delete(changes, at),
        _ => {}
    }
    let record = EntityRecord {
        indexed_second: Some(second),
        indexed_as_contended: contended,
        ..record.clone()
    };
    ENTITIES.put(changes, at, &record);
}

/// Deletes the record of an entity and its index rows.
pub(super) fn remove(view: &dyn View, at: &InstanceKey, changes: &mut Changes) {
    if let Some(record) = read::entity(view, at) {
        delete_index_row(at, &record, changes);
        if record.indexed_as_contended {
            CONTENDED_ENTITIES.delete(changes, at);
        }
    }
    ENTITIES.delete(changes, at);
}

fn delete_index_row(at: &InstanceKey, record: &EntityRecord, changes: &mut Changes) {
    if let Some(second) = record.indexed_second {
        ENTITIES_BY_CHANGE.delete(changes, (at.hub, second, &at.instance));
    }
}
