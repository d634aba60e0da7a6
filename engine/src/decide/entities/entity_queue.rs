//! Changes the queue and the lock of an entity.
//!
//! Each command that changes an entity ends with [`EntityUpdate::finish`]. This function grants the lock if a lock
//! request is first in the queue, tells the leader if operations are ready to run, and deletes an entity that is no
//! longer needed. So no operation and no lock request waits longer than necessary (R5.42).

use crate::decide::Plan;
use crate::reply::Rejection;
use crate::sizes::InstanceSizes;
use crate::state::long_keys::lock_request_key;
use crate::state::message::{MessageBody, OperationMessage, ReleaseMessage};
use crate::state::tables::LOCK_REQUESTS;
use crate::state::{
    ActionKey, EntityRecord, FORMAT, GenerationRef, InstanceKey, Lock, LockOwner, LockRequest,
    Operation, Position, QueueLane, QueuePosition, QueuedRequest, TimerKind, TimerRecord,
};
use crate::view::{Changes, Overlay};
use crate::{Effect, Event, evolve, read};

/// Handles a message that contains an operation.
pub(crate) fn receive_operation(plan: &mut Plan<'_>, at: &InstanceKey, message: OperationMessage) {
    match message.due {
        Some(due) if due > plan.clock => delay(plan, at, message.operation, due),
        _ => {
            let mut entity = EntityUpdate::load(plan, at);
            let sender = message.operation.sender.clone();
            entity.enqueue(plan, message.operation);
            if let Some(sender) = sender {
                entity.move_own_lock_request_behind(plan, &sender);
            }
            entity.finish(plan);
        }
    }
}

/// Stores a delayed operation. At the time `due`, a timer puts the operation into the queue of the entity (R5.16).
pub(crate) fn delay(plan: &mut Plan<'_>, at: &InstanceKey, operation: Operation, due: i64) {
    let position = plan.next_position();
    // A timer key needs a generation and a number, but entities have no generations. The two numbers of a `Position`
    // take their place and make the key unique.
    let item =
        ActionKey { at: at.clone(), generation: position.sequence, number: position.sub.into() };
    let timer =
        TimerRecord { operation: Some(operation), ..TimerRecord::new(TimerKind::Signal, due) };
    plan.store_timer(item, timer);
}

/// Handles a message that contains a lock request.
pub(crate) fn receive_lock_request(plan: &mut Plan<'_>, at: &InstanceKey, request: LockRequest) {
    let mut entity = EntityUpdate::load(plan, at);
    entity.request_lock(plan, request);
    entity.finish(plan);
}

/// Handles a message that releases a lock or withdraws a lock request.
pub(crate) fn receive_release(plan: &mut Plan<'_>, at: &InstanceKey, release: ReleaseMessage) {
    let ReleaseMessage { owner, set, index } = release;
    let mut entity = EntityUpdate::load(plan, at);
    let has_waited = entity.withdraw(plan, &owner);
    entity.unlock(&owner);
    entity.finish(plan);
    // A lock request locks its entities one after the other. If the request was still queued at this entity, the
    // remaining entities are not locked and need no release.
    if has_waited {
        return;
    }
    let request = LockRequest { owner, set, index, since: 0 };
    if let Some((next, LockRequest { owner, set, index, .. })) = request.next() {
        plan.send(at.hub, next, MessageBody::Release(ReleaseMessage { owner, set, index }));
    }
}

/// An entity and its uncommitted changes.
pub(crate) struct EntityUpdate {
    pub(crate) at: InstanceKey,
    pub(crate) record: EntityRecord,
    /// Whether the partition already stores a record of the entity.
    is_stored: bool,
}

impl EntityUpdate {
    pub(crate) fn load(plan: &Plan<'_>, at: &InstanceKey) -> EntityUpdate {
        let stored = read::entity(plan.view, at);
        let is_stored = stored.is_some();
        // A deleted entity may have had the same id. Starting at the sequence number of this command gives the new
        // entity a higher version, so late batches of the deleted entity are rejected.
        let new = || EntityRecord {
            format: FORMAT,
            version: plan.stamp.sequence,
            modified: plan.stamp.now,
            ..Default::default()
        };
        EntityUpdate { at: at.clone(), record: stored.unwrap_or_else(new), is_stored }
    }

    /// Fails if the queue has no room for the operation of a client.
    pub(crate) fn check_room(&self, plan: &Plan<'_>) -> Result<(), Rejection> {
        let limit = plan.limits.waiting_events;
        if InstanceSizes::exceeds(limit, u64::from(self.record.backlog()) + 1) {
            return Err(Rejection::QueueFull { instance: self.at.instance.clone(), limit });
        }
        Ok(())
    }

    /// Adds an operation to the queue of the entity. An operation of the lock owner goes into the priority lane, which
    /// is executed first (R5.30).
    pub(crate) fn enqueue(&mut self, plan: &mut Plan<'_>, operation: Operation) {
        let owner = self.record.lock.as_ref().map(|lock| &lock.owner.orchestration);
        let lane = match (&operation.sender, owner) {
            (Some(sender), Some(owner)) if sender == owner => QueueLane::Priority,
            _ => QueueLane::Main,
        };
        match lane {
            QueueLane::Priority => self.record.priority_operations += 1,
            QueueLane::Main => self.record.main_operations += 1,
        }
        self.add(plan, lane, QueuedRequest::Operation(operation));
    }

    fn request_lock(&mut self, plan: &mut Plan<'_>, mut request: LockRequest) {
        request.since = plan.stamp.now;
        self.record.lock_requests += 1;
        self.add(plan, QueueLane::Main, QueuedRequest::Lock(request));
    }

    /// Moves the waiting lock request of `sender`, if any, to the end of the queue. This keeps the requests of an
    /// orchestration in the order in which it sent them (R5.12).
    ///
    /// A lock request travels via other entities, so it can overtake an operation that was sent earlier. If the lock
    /// request stayed in front, that operation would run only after the critical section.
    fn move_own_lock_request_behind(&mut self, plan: &mut Plan<'_>, sender: &GenerationRef) {
        if self.record.lock_requests == 0 {
            return;
        }
        if let Some((position, request)) = read::lock_request_of(plan.view, &self.at, sender) {
            self.remove_lock_request(plan, position, &request.owner);
            self.record.lock_requests += 1;
            self.add(plan, QueueLane::Main, QueuedRequest::Lock(request));
        }
    }

    fn add(&self, plan: &mut Plan<'_>, lane: QueueLane, waiting: QueuedRequest) {
        let (at, queue_position) = (self.at.clone(), (lane, plan.next_position()));
        plan.push(Event::WaitBegan { at, queue_position, waiting: Box::new(waiting) });
    }

    /// Deletes the state. The result of a running batch no longer counts, because it stems from this state.
    pub(crate) fn delete_state(&mut self, plan: &mut Plan<'_>) {
        self.record.has_state = false;
        self.record.version = plan.stamp.sequence;
        self.record.modified = plan.stamp.now;
        plan.push(Event::EntityStateWritten { at: self.at.clone(), state: None });
    }

    /// Removes an operation from the queue, because it was executed or has failed.
    pub(crate) fn remove_operation(&mut self, plan: &mut Plan<'_>, queue_position: QueuePosition) {
        match queue_position.0 {
            QueueLane::Priority => self.record.priority_operations -= 1,
            QueueLane::Main => self.record.main_operations -= 1,
        }
        plan.push(Event::WaitEnded { at: self.at.clone(), queue_position, owner: None });
    }

    /// Removes the lock request of `owner` from the queue. Returns whether the queue contained the lock request.
    fn withdraw(&mut self, plan: &mut Plan<'_>, owner: &LockOwner) -> bool {
        let position = LOCK_REQUESTS.get(plan.view, lock_request_key(&self.at, owner));
        if let Some(position) = position {
            self.remove_lock_request(plan, position, owner);
        }
        position.is_some()
    }

    fn remove_lock_request(&mut self, plan: &mut Plan<'_>, position: Position, owner: &LockOwner) {
        self.record.lock_requests -= 1;
        let owner = Some(Box::new(owner.clone()));
        plan.push(Event::WaitEnded {
            at: self.at.clone(),
            queue_position: (QueueLane::Main, position),
            owner,
        });
    }

    /// Releases the lock if `owner` owns it (R5.33).
    fn unlock(&mut self, owner: &LockOwner) {
        if self.record.lock.as_ref().is_some_and(|lock| lock.owner == *owner) {
            self.record.lock = None;
        }
    }

    /// Completes the update: grants the lock if possible, writes the entity record, and tells the leader if operations
    /// are ready to run.
    pub(crate) fn finish(mut self, plan: &mut Plan<'_>) {
        if self.record.lock.is_none()
            && self.record.priority_operations == 0
            && self.record.lock_requests > 0
        {
            self.grant_first(plan);
        }
        let EntityUpdate { at, record, is_stored } = self;
        if record.is_empty() {
            if is_stored {
                plan.push(Event::EntityRemoved { at });
            }
            return;
        }
        plan.emit(Effect::entity_ready(&at, &record));
        plan.push(Event::EntityWritten { at, record: Box::new(record) });
    }

    /// Grants the lock if a lock request is first in the main lane of the queue.
    fn grant_first(&mut self, plan: &mut Plan<'_>) {
        // `plan.view` shows the queue before this command, so overlay the changes that the command has made.
        let mut changes = Changes::new();
        for event in &plan.events {
            if let Event::WaitBegan { at, .. } | Event::WaitEnded { at, .. } = event
                && *at == self.at
            {
                evolve::evolve(plan.view, event, &mut changes);
            }
        }
        let first = read::first_in_main(&Overlay::new(plan.view, &changes), &self.at);
        let Some((position, QueuedRequest::Lock(request))) = first else { return };
        let owner = request.owner.clone();
        self.remove_lock_request(plan, position, &owner);
        self.record.lock = Some(Lock { owner: owner.clone(), since: plan.stamp.now });
        let (to, body) = match request.next() {
            Some((next, request)) => (next, MessageBody::Lock(request)),
            None => (owner.orchestration.instance.clone(), MessageBody::LockGranted(owner)),
        };
        plan.send(self.at.hub, to, body);
    }
}

impl GenerationRef {
    /// Creates a reference to a generation of the orchestration `at`.
    pub(crate) fn new(at: &InstanceKey, generation: u64) -> GenerationRef {
        GenerationRef { instance: at.instance.clone(), generation }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::tests::counting_partition::deliver_message;

    fn owner(instance: &str) -> LockOwner {
        let owner = GenerationRef { instance: instance.into(), generation: 1 };
        LockOwner { orchestration: owner, section: "s".into(), request: 1 }
    }

    fn lock(instance: &str) -> MessageBody {
        let set = vec!["@a@0".into(), "@a@1".into()];
        MessageBody::Lock(LockRequest {
            owner: owner(instance),
            set,
            index: 1,
            ..Default::default()
        })
    }

    fn operation(instance: &str, id: &str) -> MessageBody {
        let operation = Operation {
            request_id: id.into(),
            sender: Some(owner(instance).orchestration),
            ..Default::default()
        };
        MessageBody::Operation(OperationMessage { operation, due: None })
    }

    /// R5.12: An orchestration sends an operation and then a lock request. The lock request can arrive first, because
    /// it visits other entities on its way. The entity must still execute the operation first.
    #[test]
    fn an_operation_is_executed_before_a_later_lock_request_that_overtook_it() {
        let at = InstanceKey::new(1, "@a@1");
        let mut rows = BTreeMap::new();
        deliver_message(&mut rows, 1, "@a@1", lock("o1"));
        deliver_message(&mut rows, 2, "@a@1", lock("o2"));
        deliver_message(&mut rows, 3, "@a@1", lock("o3"));
        deliver_message(&mut rows, 4, "@a@1", operation("o2", "first"));
        let shown = |rows: &BTreeMap<Vec<u8>, bytes::Bytes>| {
            let show = |(_, waiting)| match waiting {
                QueuedRequest::Operation(operation) => operation.request_id,
                QueuedRequest::Lock(request) => request.owner.orchestration.instance,
            };
            read::queue(rows, &at).into_iter().map(show).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(shown(&rows), "o3 first o2");
        let release = |instance: &str| {
            let owner = owner(instance);
            MessageBody::Release(ReleaseMessage { owner, set: Vec::new(), index: 0 })
        };
        deliver_message(&mut rows, 5, "@a@1", release("o1"));
        deliver_message(&mut rows, 6, "@a@1", release("o3"));
        let record = read::entity(&rows, &at).expect("is there");
        assert_eq!(
            (record.lock, record.main_operations, record.lock_requests),
            (None, 1, 1),
            "it may run"
        );
        assert_eq!(shown(&rows), "first o2");
    }
}
