//! Writes idempotency keys together with their index by expiry and their usage.

use crate::state::keys::Value as _;
use crate::state::tables::{EVICTABLE_KEYS, EXPIRING_KEYS, KEY_USAGE, REQUEST_KEYS};
use crate::state::{InstanceKey, KeyKind, KeyRecord, KeyUsage};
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
    let Some(expires) = record.expires else { return };
    let key = (expires, &at.instance, id);
    match KeyKind::try_from(record.kind) {
        Ok(kind @ (KeyKind::Start | KeyKind::Extended)) => {
            EVICTABLE_KEYS.put(changes, (at.hub, kind as u8, key), &size)
        }
        _ => EXPIRING_KEYS.put(changes, (at.hub, key), &size),
    }
}

/// Moves an answer into the index of evictable keys. Its record can be large, and stays as it is.
pub(super) fn mark_delivered(
    view: &dyn View,
    at: &InstanceKey,
    id: &str,
    expires: i64,
    changes: &mut Changes,
) {
    let key = (expires, &at.instance, id);
    if let Some(size) = EXPIRING_KEYS.get(view, (at.hub, key)) {
        EXPIRING_KEYS.delete(changes, (at.hub, key));
        EVICTABLE_KEYS.put(changes, (at.hub, KeyKind::Generated as u8, key), &size);
    }
}

pub(super) fn delete(
    view: &dyn View,
    at: &InstanceKey,
    id: &str,
    expires: i64,
    changes: &mut Changes,
) {
    let key = (expires, &at.instance, id);
    let evictable = KeyKind::EVICTABLE.map(|kind| EVICTABLE_KEYS.key((at.hub, kind as u8, key)));
    let mut index_keys = std::iter::once(EXPIRING_KEYS.key((at.hub, key))).chain(evictable);
    let Some((row, index_key)) = index_keys.find_map(|key| Some((view.get(&key)?, key))) else {
        return;
    };
    let size = u64::from_row(row);
    update_usage(view, at.hub, changes, |usage| {
        usage.keys = usage.keys.saturating_sub(1);
        usage.bytes = usage.bytes.saturating_sub(size);
    });
    REQUEST_KEYS.delete(changes, (at, id));
    changes.insert(index_key, None);
}

fn update_usage(view: &dyn View, hub: u32, changes: &mut Changes, update: impl Fn(&mut KeyUsage)) {
    let mut usage = KEY_USAGE.get(&Overlay::new(view, changes), hub).unwrap_or_default();
    update(&mut usage);
    match usage.keys {
        0 => KEY_USAGE.delete(changes, hub),
        _ => KEY_USAGE.put(changes, hub, &usage),
    }
}
