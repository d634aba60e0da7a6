//! Reads task hubs. Only the metadata group stores their records.

use std::collections::BTreeMap;

use crate::state::tables::{CLOSED_HUBS, DELETED_HUBS, FROZEN_HUBS, HUBS, INSTANCES};
use crate::state::{DeletedHubRecord, HubRecord};
use crate::view::View;

/// Returns the record of a task hub.
pub fn hub(view: &dyn View, name: &str) -> Option<HubRecord> {
    HUBS.get(view, name)
}

/// Returns the records of all task hubs by name.
pub fn hubs(view: &dyn View) -> BTreeMap<String, HubRecord> {
    HUBS.with(()).rows(view).into_iter().collect()
}

/// Returns the deleted task hubs whose rows may still exist in some partitions.
pub fn deleted_hubs(view: &dyn View) -> Vec<DeletedHubRecord> {
    DELETED_HUBS.with(()).values(view)
}

/// Whether a task hub has orchestrations in this partition.
pub fn has_instances(view: &dyn View, hub: u32) -> bool {
    !INSTANCES.with(hub).is_empty(view)
}

/// Whether this partition rejects new instances of a task hub because the task hub was deleted.
pub(crate) fn hub_closed(view: &dyn View, hub: u32) -> bool {
    CLOSED_HUBS.contains(view, hub)
}

/// Whether a task hub is frozen in this group.
pub fn hub_frozen(view: &dyn View, hub: u32) -> bool {
    FROZEN_HUBS.contains(view, hub)
}

/// Returns the task hubs that are frozen in this group.
pub fn frozen_hubs(view: &dyn View) -> Vec<u32> {
    FROZEN_HUBS.with(()).keys(view)
}
