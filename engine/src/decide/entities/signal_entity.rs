//! `SignalEntity` puts an operation of a client into the queue of an entity. No caller waits for the result (R2.99).
//! A repeated request has no effect (R5.14).

use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::{self};

use super::entity_queue::{EntityUpdate, delay};
use crate::command::SignalEntity;
use crate::decide::Plan;
use crate::decide::instances::start::new_execution_id;
use crate::event::{NO_ID, history};
use crate::reply::{CommandResult, Reply};
use crate::state::long_keys::request_id_key;
use crate::state::tables::{REQUEST_IDS, TIMERS};
use crate::state::{ActionKey, GenerationRef, InstanceKey, Operation, TimerKind, TimerRecord};
use crate::time::nanos;
use crate::{Event, read};

/// Length of a deduplication period, in nanoseconds. The request id of a signal is remembered for the period in which
/// it arrives and for the next one.
const PERIOD: i64 = 150_000_000_000;
/// Maximum number of request ids that one timer deletes.
const DELETED_REQUEST_IDS: usize = 512;
/// Pause between two rounds of deleting expired request ids, in nanoseconds.
const DELETION_PAUSE: i64 = 10_000_000;

pub(crate) fn signal_entity(plan: &mut Plan<'_>, command: SignalEntity) -> CommandResult {
    let wire::SignalEntityRequest {
        instance_id,
        name,
        input,
        request_id,
        scheduled_time,
        note,
        ..
    } = command.request;
    let at = InstanceKey::new(command.hub, instance_id);
    plan.check_hub(at.hub)?;
    // A repeated request succeeds even if the queue of the entity is full, because the first request has already added
    // the operation.
    if !store_request_id(plan, &at, &request_id) {
        return Ok(Reply::Done);
    }
    let mut entity = EntityUpdate::load(plan, &at);
    entity.check_room(plan)?;
    let signal = wire::EntityOperationSignaledEvent {
        request_id: match request_id.is_empty() {
            true => new_request_id(plan.stamp.seed, 0),
            false => request_id,
        },
        operation: name,
        scheduled_time,
        input,
        target_instance_id: Some(at.instance.as_str().into()),
        note,
    };
    let operation = signal_operation(signal, plan.stamp.now, None);
    match scheduled_time.as_ref().map(nanos).filter(|due| *due > plan.clock) {
        Some(due) => delay(plan, &at, operation, due),
        None => {
            entity.enqueue(plan, operation);
            entity.finish(plan);
        }
    }
    Ok(Reply::Done)
}

/// Stores the id of a request. Returns `false` if an earlier request had the same id.
fn store_request_id(plan: &mut Plan<'_>, at: &InstanceKey, id: &str) -> bool {
    if id.is_empty() {
        return true;
    }
    let period = u32::try_from(plan.stamp.now.max(0) / PERIOD).unwrap_or(u32::MAX);
    let is_known = |period: u32| REQUEST_IDS.contains(plan.view, request_id_key(at, period, id));
    if is_known(period) || is_known(period.saturating_sub(1)) {
        return false;
    }
    plan.put(&REQUEST_IDS, request_id_key(at, period, id), &());
    let (item, timer) = request_ids_timer(at.hub, period);
    if !TIMERS.contains(plan.view, &item) {
        plan.store_timer(item, timer);
    }
    true
}

/// Returns the timer that deletes the request ids of one time period. The timer belongs to the task hub and not to an
/// instance.
pub(crate) fn request_ids_timer(hub: u32, period: u32) -> (ActionKey, TimerRecord) {
    let item = ActionKey { at: InstanceKey::new(hub, ""), generation: period.into(), number: 0 };
    (item, TimerRecord::new(TimerKind::Forget, (i64::from(period) + 2).saturating_mul(PERIOD)))
}

/// Deletes request ids of an old period. If there are too many for one command, stores a timer that deletes the rest.
pub(crate) fn delete_request_ids(plan: &mut Plan<'_>, item: &ActionKey) {
    let period = u32::try_from(item.generation).unwrap_or(u32::MAX);
    let range = REQUEST_IDS.with((item.at.hub, period)).range;
    let keys = read::deletable_rows(plan.view, &[range], DELETED_REQUEST_IDS, usize::MAX).keys;
    if keys.len() == DELETED_REQUEST_IDS {
        let due = plan.stamp.now.saturating_add(DELETION_PAUSE);
        plan.store_timer(item.clone(), TimerRecord::new(TimerKind::Forget, due));
    }
    plan.push(Event::RowsDeleted { keys });
}

/// Creates the operation for a signal.
pub(crate) fn signal_operation(
    signal: wire::EntityOperationSignaledEvent,
    now: i64,
    sender: Option<GenerationRef>,
) -> Operation {
    let request_id = signal.request_id.clone();
    let event = history(NO_ID, now, EventType::EntityOperationSignaled(signal));
    Operation { event, request_id, sender, is_call: false, key_id: None }
}

/// Creates a request id. It is a UUID, because one SDK requires this format (R3.40).
pub(crate) fn new_request_id(seed: u64, index: u64) -> String {
    let hex = new_execution_id(seed.wrapping_add(index.wrapping_mul(0xa076_1d64_78bd_642f)));
    let part = |from, to| hex.get(from..to).unwrap_or_default();
    // The id has the format of a random UUID: version 4, variant 1.
    format!("{}-{}-4{}-8{}-{}", part(0, 8), part(8, 12), part(13, 16), part(17, 20), part(20, 32))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_ids_are_uuids_and_differ() {
        let ids: std::collections::BTreeSet<String> = (0..100)
            .flat_map(|seed| (0..10).map(move |index| new_request_id(seed, index)))
            .collect();
        assert_eq!(ids.len(), 1000);
        for id in ids {
            let lengths: Vec<usize> = id.split('-').map(str::len).collect();
            assert_eq!(lengths, [8, 4, 4, 4, 12], "{id}");
            assert!(id.chars().all(|c| c == '-' || c.is_ascii_hexdigit()), "{id}");
            assert_eq!((&id[14..15], &id[19..20]), ("4", "8"), "{id}");
        }
    }
}
