//! Makes room for a new idempotency key: a partition evicts less important keys before it refuses one.

use crate::command::{DeliveredAnswer, Feature, MarkDelivered, RequestKey};
use crate::decide::Plan;
use crate::reply::{CommandResult, Rejection, Reply};
use crate::sizes::InstanceSizes;
use crate::state::tables::{EVICTABLE_KEYS, KEY_USAGE};
use crate::state::{InstanceKey, KeyKind, KeyUsage};
use crate::view::continue_if;
use crate::{Effect, Event};

/// Maximum number of keys that one command evicts. If more are needed, the new key is accepted, and the next one continues.
const EVICTED_KEYS: usize = 512;

impl Plan<'_> {
    /// Evicts the oldest keys of each kind until `key` has room. A rejection evicts nothing.
    pub(crate) fn make_room(&mut self, hub: u32, key: &RequestKey) -> Result<(), Rejection> {
        let mut usage = KEY_USAGE.get(self.view, hub).unwrap_or_default();
        let mut room = check_room(key, usage);
        if !self.has(Feature::KeyKinds) {
            return room;
        }
        let mut evicted = Vec::new();
        for kind in KeyKind::EVICTABLE {
            // A start needs its key less than an event does.
            let is_more_important = kind == KeyKind::Extended && key.kind == KeyKind::Start as i32;
            if room.is_ok() || is_more_important {
                break;
            }
            let prefix = (hub, kind as u8);
            let mut keys = EVICTABLE_KEYS.with(prefix);
            if kind == KeyKind::Extended {
                keys = keys.through((prefix, self.stamp.now.saturating_add(KeyKind::EXTRA_TIME)));
            }
            keys.visit(self.view, |(_, expires, instance, id), size| {
                let at = InstanceKey::new(hub, instance);
                evicted.push((kind, Event::KeyExpired { at, id, expires }));
                usage.keys = usage.keys.saturating_sub(1);
                usage.bytes = usage.bytes.saturating_sub(size);
                room = if evicted.len() < EVICTED_KEYS { check_room(key, usage) } else { Ok(()) };
                continue_if(room.is_err())
            });
        }
        room?;
        for (kind, event) in evicted {
            self.push(event);
            self.emit(Effect::KeyEvicted { hub, kind });
        }
        Ok(())
    }
}

fn check_room(key: &RequestKey, usage: KeyUsage) -> Result<(), Rejection> {
    if InstanceSizes::exceeds(key.max_keys, usage.keys + 1) {
        return Err(Rejection::TooManyKeys);
    }
    if InstanceSizes::exceeds(key.max_bytes, usage.bytes + 1) {
        return Err(Rejection::KeysTooLarge);
    }
    Ok(())
}

pub(crate) fn mark_delivered(plan: &mut Plan<'_>, command: MarkDelivered) -> CommandResult {
    for DeliveredAnswer { at, id, expires } in command.answers {
        plan.push(Event::AnswerDelivered { at, id, expires });
    }
    Ok(Reply::Done)
}
