//! Writes idempotency keys together with their index by expiry and their usage.

use crate::state::tables::{EXPIRING_KEYS, KEY_USAGE, REQUEST_KEYS};
use crate::state::{InstanceKey, KeyRecord, KeyUsage};
use crate::view::{Changes, Overlay, View};

/// Stores a new key, or adds the answer to a key that had none.
pub(super) fn write(
    view: &dyn View,
    at: &InstanceKey,
    id: &str,
    record: &KeyRecord,
    changes: &mut Changes,
) {
    let size = record.size(&at.instance, id);
    let old_size = REQUEST_KEYS.get(view, (at, id)).map(|old| old.size(&at.instance, id));
    update_usage(view, at.hub, changes, |usage| {
        usage.keys += u64::from(old_size.is_none());
        usage.bytes = (usage.bytes + size).saturating_sub(old_size.unwrap_or(0));
    });
    REQUEST_KEYS.put(changes, (at, id), record);
    if let Some(expires) = record.expires {
        EXPIRING_KEYS.put(changes, (at.hub, expires, &at.instance, id), &size);
    }
}

pub(super) fn delete(
    view: &dyn View,
    at: &InstanceKey,
    id: &str,
    expires: i64,
    changes: &mut Changes,
) {
    let index_key = (at.hub, expires, &at.instance, id);
    let size = EXPIRING_KEYS.get(view, index_key).unwrap_or(0);
    update_usage(view, at.hub, changes, |usage| {
        usage.keys = usage.keys.saturating_sub(1);
        usage.bytes = usage.bytes.saturating_sub(size);
    });
    REQUEST_KEYS.delete(changes, (at, id));
    EXPIRING_KEYS.delete(changes, index_key);
}

fn update_usage(view: &dyn View, hub: u32, changes: &mut Changes, update: impl Fn(&mut KeyUsage)) {
    let mut usage = KEY_USAGE.get(&Overlay::new(view, changes), hub).unwrap_or_default();
    update(&mut usage);
    match usage.keys {
        0 => KEY_USAGE.delete(changes, hub),
        _ => KEY_USAGE.put(changes, hub, &usage),
    }
}
