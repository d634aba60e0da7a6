//! Writes instance records together with their index rows.

use bytes::Bytes;

use crate::state::tables::{INSTANCES, INSTANCES_BY_CREATION, INSTANCES_BY_END};
use crate::state::{InstanceKey, InstanceRecord};
use crate::view::{Changes, Overlay, View};

/// Writes the record of an instance. The index rows change only if the status has changed.
pub(super) fn write_record(
    view: &dyn View,
    at: &InstanceKey,
    record: &InstanceRecord,
    changes: &mut Changes,
) {
    if record.indexed_status == Some(record.status) {
        return INSTANCES.put(changes, at, record);
    }
    // The engine must read the old record to find the old index rows. Status changes are rare, so this read costs
    // little.
    let old = delete_index_rows(view, at, changes);
    super::counts::replace(view, at, old.as_ref(), Some(record), changes);
    changes.extend(index_rows(at, record).map(|key| (key, Some(Bytes::new()))));
    let record = InstanceRecord { indexed_status: Some(record.status), ..record.clone() };
    INSTANCES.put(changes, at, &record);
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

/// Returns the keys of an instance in the indexes for lists of orchestrations. Returns no keys for an entity.
pub(crate) fn index_rows(
    at: &InstanceKey,
    record: &InstanceRecord,
) -> impl Iterator<Item = Vec<u8>> {
    let prefix = (at.hub, record.status() as u32);
    let created = INSTANCES_BY_CREATION.key((prefix, record.created, &at.instance));
    let ended = record.completed.filter(|_| record.is_terminal());
    let ended = ended.map(|time| INSTANCES_BY_END.key((prefix, time, &at.instance)));
    let is_listed = !at.is_entity();
    std::iter::once(created).chain(ended).filter(move |_| is_listed)
}
