//! Turns events into row changes. This module takes no decisions.

mod counts;
mod entities;
pub(super) mod listing;
mod removal;
mod request_keys;
mod tasks;

use std::ops::ControlFlow;

use bytes::Bytes;

use super::Event;
use super::state::long_keys::lock_request_key;
use super::state::tables::{
    CHILDREN, CLOSED_HUBS, COUNT_CURSOR, DELETED_HUBS, DUE_SCHEDULES, DUE_TIMERS, ENTITY_QUEUES,
    ENTITY_STATES, HUBS, INBOX, INSTANCES, JOBS, KEPT_EVENTS, LAST_HUB, LOCK_REQUESTS, OUTBOX,
    RUNNING_JOBS, SCHEDULES, TIMERS, TOMBSTONES,
};
use super::state::{
    FORMAT, HistoryRows, InstanceKey, JobState, QueueRecord, QueuedRequest, ScheduleRecord,
    encode_chunk,
};
use super::view::{Changes, Overlay, View};

/// Adds the row changes of one event to `changes`. Changes of later events replace those of earlier events.
pub(crate) fn evolve(view: &dyn View, event: &Event, changes: &mut Changes) {
    match event {
        Event::HubCreated { name, hub } => {
            HUBS.put(changes, name, hub);
            LAST_HUB.put_raw(changes, (), Bytes::copy_from_slice(&hub.id.to_be_bytes()));
        }
        Event::RetentionSet { name, hub } => HUBS.put(changes, name, hub),
        Event::GenerationDiscarded { at, generation, later } => {
            removal::remove_generation(view, at, *generation, *later, changes);
        }
        Event::InstanceRemoved { at, generation, later } => {
            removal::remove_instance(view, at, *generation, *later, changes);
        }
        Event::LeftoverSwept { tombstone, keys, done } => {
            delete(keys, changes);
            if *done {
                TOMBSTONES.delete(changes, (&tombstone.at, tombstone.generation));
            }
        }
        Event::HubDeleted { hub } => {
            HUBS.delete(changes, &hub.name);
            DELETED_HUBS.put(changes, hub.id, hub);
        }
        Event::HubClosed { hub } => CLOSED_HUBS.put(changes, hub, &()),
        Event::HubForgotten { id } => DELETED_HUBS.delete(changes, id),
        Event::InstanceWritten { at, record } => listing::write_record(view, at, record, changes),
        Event::EventReceived { at, position, event } => {
            INBOX.put_raw(changes, (at, position), event.clone());
        }
        Event::EventTaken { at, position } => INBOX.delete(changes, (at, position)),
        Event::EventKept { at, number, event } => {
            KEPT_EVENTS.put_raw(changes, (at, number), event.clone());
        }
        Event::HistoryAppended { at, generation, first, events } => {
            let key = HistoryRows::of(at, *generation).key(*first);
            changes.insert(key, Some(encode_chunk(events)));
        }
        Event::HistoryMerged { at, generation } => merge_history(view, at, *generation, changes),
        Event::TaskOpened { item, task } | Event::DeliveryLost { item, task } => {
            tasks::write(item, task, changes);
        }
        Event::TaskClosed { item } => tasks::delete(view, item, changes),
        Event::TimerArmed { item, timer } => {
            TIMERS.put(changes, item, timer);
            DUE_TIMERS.put(changes, (timer.due, item), &());
        }
        Event::TimerCleared { item, due } => {
            TIMERS.delete(changes, item);
            DUE_TIMERS.delete(changes, (due, item));
        }
        Event::ChildWritten { item, child } => CHILDREN.put(changes, item, child),
        Event::MessageSent { position, message } => OUTBOX.put(changes, position, message),
        Event::EntityWritten { at, record } => entities::write(at, record, changes),
        Event::EntityRemoved { at } => entities::remove(view, at, changes),
        Event::EntityStateWritten { at, state: None } => ENTITY_STATES.delete(changes, at),
        Event::EntityStateWritten { at, state: Some(state) } => {
            let text = Bytes::copy_from_slice(state.as_str().as_bytes());
            ENTITY_STATES.put_raw(changes, at, text);
        }
        Event::WaitBegan { at, queue_position, waiting } => {
            if let QueuedRequest::Lock(request) = waiting.as_ref() {
                let key = lock_request_key(at, &request.owner);
                LOCK_REQUESTS.put(changes, key, &queue_position.1);
            }
            let row = QueueRecord { format: FORMAT, request: Some(waiting.as_ref().clone()) };
            ENTITY_QUEUES.put(changes, (at, queue_position), &row);
        }
        Event::WaitEnded { at, queue_position, owner } => {
            ENTITY_QUEUES.delete(changes, (at, queue_position));
            if let Some(owner) = owner {
                LOCK_REQUESTS.delete(changes, lock_request_key(at, owner));
            }
        }
        Event::KeyWritten { at, id, record } => request_keys::write(view, at, id, record, changes),
        Event::KeyExpired { at, id, expires } => {
            request_keys::delete(view, at, id, *expires, changes)
        }
        Event::AnswerDelivered { at, id, expires } => {
            request_keys::mark_delivered(view, at, id, *expires, changes)
        }
        Event::InstancesCounted { instances, cursor } => {
            for (hub, status, name) in instances {
                counts::add(view, *hub, name, &[(*status, 1)], changes);
            }
            COUNT_CURSOR.put(changes, (), cursor);
        }
        Event::JobWritten { job } => {
            let key = (job.spec.filter.hub, job.number);
            JOBS.put(changes, key, job);
            match job.state() {
                JobState::Running => RUNNING_JOBS.put(changes, key, &()),
                _ => RUNNING_JOBS.delete(changes, key),
            }
        }
        Event::ChangedByJob { at, number } => {
            if let Some(mut record) = INSTANCES.get(&Overlay::new(view, changes), at) {
                record.note_job(*number);
                INSTANCES.put(changes, at, &record);
            }
        }
        Event::ScheduleWritten { at, record } => {
            write_schedule(view, at, record.as_deref(), changes)
        }
        Event::RowWritten { key, row } => drop(changes.insert(key.clone(), row.clone())),
        Event::RowsDeleted { keys } => delete(keys, changes),
    }
}

fn write_schedule(
    view: &dyn View,
    at: &InstanceKey,
    record: Option<&ScheduleRecord>,
    changes: &mut Changes,
) {
    if let Some(due) = SCHEDULES.get(view, at).and_then(|old| old.due) {
        DUE_SCHEDULES.delete(changes, (due, at));
    }
    let Some(record) = record else { return SCHEDULES.delete(changes, at) };
    SCHEDULES.put(changes, at, record);
    if let Some(due) = record.due {
        DUE_SCHEDULES.put(changes, (due, at), &());
    }
}

fn merge_history(view: &dyn View, at: &InstanceKey, generation: u64, changes: &mut Changes) {
    let (mut keys, mut merged) = (Vec::new(), Vec::new());
    let history = HistoryRows::of(at, generation);
    history.visit(&Overlay::new(view, changes), 0..u32::MAX, |first, row| {
        keys.push((history.key(first), None));
        merged.extend_from_slice(row);
        ControlFlow::Continue(())
    });
    changes.extend(keys);
    changes.insert(history.key(0), Some(merged.into()));
}

fn delete(keys: &[Vec<u8>], changes: &mut Changes) {
    changes.extend(keys.iter().map(|key| (key.clone(), None)));
}
