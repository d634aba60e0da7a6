//! Recognizes repeated requests by their idempotency keys, and deletes the keys after their expiry (R10.9).
//!
//! Each task hub has one timer in a partition. It is due when the next key expires.

use super::Plan;
use crate::command::{Keyed, RequestKey};
use crate::reply::{self, CommandResult, Rejection};
use crate::sizes::InstanceSizes;
use crate::state::tables::{EXPIRING_KEYS, KEY_USAGE, REQUEST_KEYS, TIMERS};
use crate::state::{ActionKey, FORMAT, InstanceKey, KeyRecord, TimerKind, TimerRecord};
use crate::{Event, read};

/// The timer is due at a multiple of this many nanoseconds, so that one command deletes many keys.
const DELETION_INTERVAL: i64 = 1_000_000_000;
/// Maximum number of keys that one command deletes.
const DELETED_KEYS: usize = 512;
/// Distinguishes this timer from those for the request ids of signals.
pub(super) const TIMER_NUMBER: u64 = 1;

impl RequestKey {
    /// Returns the record of a request that has no answer yet.
    pub(super) fn record(&self) -> KeyRecord {
        let (fingerprint, lifetime) = (self.fingerprint.clone(), self.lifetime);
        KeyRecord { format: FORMAT, fingerprint, lifetime, ..Default::default() }
    }
}

impl Plan<'_> {
    /// Returns the record of the earlier request with this key. `None` means that the key is new, and has room.
    pub(super) fn earlier_request(
        &self,
        at: &InstanceKey,
        key: &RequestKey,
    ) -> Result<Option<KeyRecord>, Rejection> {
        if read::hub_closed(self.view, at.hub) {
            return Err(Rejection::HubDeleted);
        }
        if let Some(record) = REQUEST_KEYS.get(self.view, (at, &key.id)) {
            return match record.fingerprint == key.fingerprint {
                true => Ok(Some(record)),
                false => Err(Rejection::KeyReused { instance: at.instance.clone() }),
            };
        }
        let usage = KEY_USAGE.get(self.view, at.hub).unwrap_or_default();
        if InstanceSizes::exceeds(key.max_keys, usage.keys + 1) {
            return Err(Rejection::TooManyKeys);
        }
        if InstanceSizes::exceeds(key.max_bytes, usage.bytes + 1) {
            return Err(Rejection::KeysTooLarge);
        }
        Ok(None)
    }

    /// Stores the answer of a request. The lifetime of its key begins now.
    pub(super) fn store_answer(&mut self, at: &InstanceKey, id: String, mut record: KeyRecord) {
        let expires = self.stamp.now.saturating_add(record.lifetime);
        record.expires = Some(expires);
        self.push(Event::KeyWritten { at: at.clone(), id, record: Box::new(record) });

        let (item, timer) = expiry_timer(at.hub, expires);
        let set_by_this_command = self.events.iter().rev().find_map(|event| match event {
            Event::TimerArmed { item: armed, timer } if *armed == item => Some(timer.due),
            _ => None,
        });
        match set_by_this_command.or_else(|| Some(TIMERS.get(self.view, &item)?.due)) {
            Some(due) if due <= timer.due => return,
            Some(due) => self.push(Event::TimerCleared { item: item.clone(), due }),
            None => {}
        }
        self.store_timer(item, timer);
    }
}

pub(super) fn apply_once(plan: &mut Plan<'_>, command: Keyed) -> CommandResult {
    let Keyed { at, key, change } = command;
    let change = change.ok_or(Rejection::UnknownCommand)?;
    match plan.earlier_request(&at, &key) {
        Ok(Some(earlier)) => reply::decode(earlier.reply).ok_or(Rejection::UnknownCommand)?,
        Ok(None) => {
            let result = Ok(super::decide(plan, change)?);
            let record = KeyRecord { reply: reply::encode(&result), ..key.record() };
            plan.store_answer(&at, key.id, record);
            result
        }
        Err(Rejection::TooManyKeys | Rejection::KeysTooLarge) => super::decide(plan, change),
        Err(rejection) => Err(rejection),
    }
}

/// Returns the timer of a task hub whose next key expires at the time `expires`.
pub(crate) fn expiry_timer(hub: u32, expires: i64) -> (ActionKey, TimerRecord) {
    let item = ActionKey { at: InstanceKey::new(hub, ""), generation: 0, number: TIMER_NUMBER };
    let due = (expires / DELETION_INTERVAL + 1).saturating_mul(DELETION_INTERVAL);
    let kind = TimerKind::Forget.into();
    (item, TimerRecord { format: FORMAT, kind, due, ..Default::default() })
}

/// Deletes expired keys of a task hub, and sets the timer for the next ones.
pub(super) fn delete_expired(plan: &mut Plan<'_>, hub: u32) {
    let oldest = EXPIRING_KEYS.with(hub).limit(DELETED_KEYS + 1).keys(plan.view);
    for (deleted, (_, expires, instance, id)) in oldest.into_iter().enumerate() {
        if deleted == DELETED_KEYS || expires > plan.stamp.now {
            let (item, timer) = expiry_timer(hub, expires);
            return plan.store_timer(item, timer);
        }
        plan.push(Event::KeyExpired { at: InstanceKey::new(hub, instance), id, expires });
    }
}
