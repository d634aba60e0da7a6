//! Recognizes repeated requests by their idempotency keys, and deletes the keys after their expiry (R10.9).
//!
//! Each task hub has one timer in a partition. It is due when the next key expires.

use crate::command::{Keyed, RequestKey};
use crate::decide::Plan;
use crate::reply::{self, CommandResult, Rejection, Reply};
use crate::state::tables::{EVICTABLE_KEYS, EXPIRING_KEYS, REQUEST_KEYS, TIMERS};
use crate::state::{ActionKey, FORMAT, InstanceKey, KeyKind, KeyRecord, TimerKind, TimerRecord};
use crate::view::continue_if;
use crate::{Effect, Event, View};

/// The timer is due at a multiple of this many nanoseconds, so that one command deletes many keys.
const DELETION_INTERVAL: i64 = 1_000_000_000;
/// Maximum number of keys that one command deletes.
const DELETED_KEYS: usize = 512;
/// Distinguishes this timer from those for the request ids of signals.
pub(crate) const TIMER_NUMBER: u64 = 1;

impl RequestKey {
    /// Returns the record of a request that has no answer yet.
    pub(crate) fn record(&self) -> KeyRecord {
        KeyRecord {
            format: FORMAT,
            fingerprint: self.fingerprint.clone(),
            value_hash: self.value_hash.clone(),
            lifetime: self.lifetime,
            kind: self.kind,
            ..Default::default()
        }
    }

    /// Returns the id and the record of an earlier request with this key.
    pub(crate) fn find(&self, view: &dyn View, at: &InstanceKey) -> Option<(String, KeyRecord)> {
        let other_id = Some(&self.other_id).filter(|id| !id.is_empty());
        let mut ids = std::iter::once(&self.id).chain(other_id);
        ids.find_map(|id| REQUEST_KEYS.get(view, (at, id)).map(|record| (id.clone(), record)))
    }

    fn has_content_of(&self, earlier: &KeyRecord) -> bool {
        self.fingerprint == earlier.fingerprint
            || (!self.value_hash.is_empty() && self.value_hash == earlier.value_hash)
    }
}

impl Plan<'_> {
    /// Returns the id and the record of the earlier request with this key. `None` means that the key is new, and has room.
    pub(crate) fn earlier_request(
        &mut self,
        at: &InstanceKey,
        key: &RequestKey,
    ) -> Result<Option<(String, KeyRecord)>, Rejection> {
        self.check_hub(at.hub)?;
        match key.find(self.view, at) {
            Some((id, earlier)) if key.has_content_of(&earlier) => Ok(Some((id, earlier))),
            Some(_) => Err(Rejection::KeyReused { instance: at.instance.clone() }),
            None => self.make_room(at.hub, key).map(|()| None),
        }
    }

    /// Stores the answer of a request. The lifetime of its key begins now.
    pub(crate) fn store_answer(&mut self, at: &InstanceKey, id: String, mut record: KeyRecord) {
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

pub(crate) fn apply_once(plan: &mut Plan<'_>, command: Keyed) -> CommandResult {
    let Keyed { at, key, change } = command;
    let change = change.ok_or(Rejection::UndecodableCommand)?;
    let is_start = key.kind == KeyKind::Start as i32;
    match plan.earlier_request(&at, &key) {
        Ok(Some(_)) if is_start => Ok(Reply::Repeated { id: at.instance }),
        Ok(Some((_, earlier))) => {
            reply::decode(earlier.reply).ok_or(Rejection::UndecodableCommand)?
        }
        Ok(None) => {
            let result = Ok(crate::decide::decide(plan, change)?);
            let record = KeyRecord { reply: reply::encode(&result), ..key.record() };
            plan.store_answer(&at, key.id, record);
            result
        }
        Err(Rejection::TooManyKeys | Rejection::KeysTooLarge) => {
            plan.emit(is_start.then_some(Effect::KeyEvicted { hub: at.hub, kind: KeyKind::Start }));
            crate::decide::decide(plan, change)
        }
        Err(rejection) => Err(rejection),
    }
}

/// Returns the timer of a task hub whose next key expires at the time `expires`.
pub(crate) fn expiry_timer(hub: u32, expires: i64) -> (ActionKey, TimerRecord) {
    let item = ActionKey { at: InstanceKey::new(hub, ""), generation: 0, number: TIMER_NUMBER };
    let due = (expires / DELETION_INTERVAL + 1).saturating_mul(DELETION_INTERVAL);
    (item, TimerRecord::new(TimerKind::Forget, due))
}

/// Deletes expired keys of a task hub, and sets the timer for the next ones.
pub(crate) fn delete_expired(plan: &mut Plan<'_>, hub: u32) {
    let fixed = EXPIRING_KEYS.with(hub).limit(DELETED_KEYS + 1).keys(plan.view);
    let mut oldest: Vec<_> =
        fixed.into_iter().map(|(_, expires, instance, id)| (expires, instance, id)).collect();
    for kind in KeyKind::EVICTABLE {
        let keys = EVICTABLE_KEYS.with((hub, kind as u8)).limit(DELETED_KEYS + 1);
        keys.visit(plan.view, |(_, expires, instance, id), _| {
            oldest.push((expires, instance, id));
            continue_if(expires <= plan.stamp.now)
        });
    }
    oldest.sort_by_key(|(expires, ..)| *expires);
    for (deleted, (expires, instance, id)) in oldest.into_iter().enumerate() {
        if deleted == DELETED_KEYS || expires > plan.stamp.now {
            let (item, timer) = expiry_timer(hub, expires);
            return plan.store_timer(item, timer);
        }
        plan.push(Event::KeyExpired { at: InstanceKey::new(hub, instance), id, expires });
    }
}
