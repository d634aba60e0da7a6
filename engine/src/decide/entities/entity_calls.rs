//! Entity operations and critical sections of an orchestration (contract sections 5.3 and 5.5). In a critical section,
//! an orchestration owns the locks of several entities.
//!
//! The instance record contains the critical section until the orchestration leaves it. The command that ends the
//! generation also sends the messages that release the locks, so no lock outlives its owner (invariant S10).
//!
//! An orchestration has at most one critical section, and every critical section locks its entities in the order of
//! their ids. Therefore two orchestrations cannot deadlock (R5.36).

use std::collections::BTreeSet;

use bytes::Bytes;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use durahub_proto::wire::send_entity_message_action::EntityMessageType as Message;
use durahub_proto::{Text, wire};
use prost_types::Timestamp;

use super::signal_entity::signal_operation;
use crate::command::Feature;
use crate::decide::Plan;
use crate::decide::instances::actions::SortedActions;
use crate::decide::instances::sizes::IdLimit;
use crate::decide::instances::turn::TurnCommit;
use crate::event::{NO_ID, event_type, history};
use crate::read;
use crate::state::message::{
    MessageBody, OperationMessage, OperationResultMessage, ReleaseMessage,
};
use crate::state::{
    CriticalSection, GenerationRef, InstanceKey, InstanceRecord, LockOwner, LockRequest, Operation,
    entity_id, is_entity,
};
use crate::time::nanos;

/// Puts the result of an entity operation into the inbox of its caller. The result is dropped if another generation
/// has begun (R5.18), unless a repair has left the call open.
pub(crate) fn receive_operation_result(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    ended: OperationResultMessage,
) {
    let OperationResultMessage { generation, request_id, output, failure } = ended;
    let waits = |record: &InstanceRecord| {
        (record.steps().calls_since().unwrap_or_else(|| record.generation())..=record.generation())
            .contains(&generation)
    };
    if let Some(mut record) = read::head(plan.view, at).filter(waits) {
        if let Some(cancel) = record.open_cancel() {
            cancel.open_calls = cancel.open_calls.saturating_sub(1);
            plan.write(at, record.clone());
        }
        let event = history(NO_ID, plan.stamp.now, result_event(request_id, output, failure));
        plan.receive_result(at, record, event);
    }
}

fn result_event(
    request_id: String,
    output: Option<Text>,
    failure: Option<wire::TaskFailureDetails>,
) -> EventType {
    match failure {
        Some(failure) => EventType::EntityOperationFailed(wire::EntityOperationFailedEvent {
            request_id,
            failure_details: Some(failure),
        }),
        None => EventType::EntityOperationCompleted(wire::EntityOperationCompletedEvent {
            request_id,
            output,
        }),
    }
}

/// Tells an orchestration that it now holds all locks of its critical section. The grant is ignored if the
/// orchestration has already left the section, because leaving it releases the locks.
pub(crate) fn receive_lock_grant(plan: &mut Plan<'_>, at: &InstanceKey, owner: LockOwner) {
    let Some(mut record) = read::head(plan.view, at) else { return };
    if record.generation() != owner.orchestration.generation {
        return;
    }
    let Some(section) = record.steps_mut().critical_section_mut() else { return };
    if section.lock_owner(owner.orchestration.clone()) != owner || section.granted {
        return;
    }
    section.granted = true;
    let granted = wire::EntityLockGrantedEvent { critical_section_id: owner.section };
    plan.add_event(at, &mut record, EventType::EntityLockGranted(granted));
    plan.write(at, record);
}

/// Checks the entity actions of a turn before any action is executed.
///
/// # Errors
///
/// Returns an error if an action cannot be executed. The error text names the action.
pub(crate) fn check(
    record: &InstanceRecord,
    sorted: SortedActions,
    id_limit: IdLimit,
) -> Result<SortedActions, String> {
    let mut section = record.steps().critical_section().cloned();
    for (id, action) in &sorted.actions {
        match action {
            // Some workers send entity operations as external events. This server does not support them (R5.35).
            Action::SendEvent(action) => {
                let target = action.instance.as_ref().map_or("", |it| it.instance_id.as_str());
                if is_entity(target) {
                    return Err(format!(
                        "action {id}: sendEvent to the entity {target}; this server takes entity operations as \
                         sendEntityMessage only, which workers of the scheduler's own packages send"
                    ));
                }
            }
            Action::SendEntityMessage(action) => {
                check_message(&mut section, action, id_limit)
                    .map_err(|problem| format!("action {id}: {problem}"))?;
            }
            _ => {}
        }
    }
    Ok(sorted)
}

fn check_message(
    section: &mut Option<CriticalSection>,
    action: &wire::SendEntityMessageAction,
    id_limit: IdLimit,
) -> Result<(), String> {
    let target = |name: &str, id: Option<&Text>| {
        let id = id.map_or("", Text::as_str);
        check_id(id, id_limit).map_err(|problem| format!("{name}: {problem}"))
    };
    match &action.entity_message_type {
        Some(Message::EntityOperationSignaled(signal)) => {
            target("entityOperationSignaled", signal.target_instance_id.as_ref())
        }
        Some(Message::EntityOperationCalled(call)) => {
            target("entityOperationCalled", call.target_instance_id.as_ref())
        }
        Some(Message::EntityLockRequested(request)) => {
            if let Some(section) = section {
                return Err(format!(
                    "entityLockRequested: this orchestration is in critical section {} already; leave it before \
                     locking other entities",
                    section.id
                ));
            }
            if request.lock_set.is_empty() {
                return Err("entityLockRequested: the lockSet is empty".to_owned());
            }
            for entity in &request.lock_set {
                check_id(entity, id_limit).map_err(|it| format!("entityLockRequested: {it}"))?;
            }
            *section = Some(requested_section(request, 0));
            Ok(())
        }
        Some(Message::EntityUnlockSent(unlock)) => {
            apply_unlock(section, unlock);
            Ok(())
        }
        None => Err("sendEntityMessage is of a kind that this server does not know".to_owned()),
    }
}

fn check_id(id: &str, limit: IdLimit) -> Result<(), String> {
    let Some(stored) = entity_id(id) else {
        return Err(format!("{id:?} does not name an entity; the form is @name@key"));
    };
    // A letter can have more bytes in lower case.
    if let Some(excess) = limit.excess(id).or_else(|| limit.excess_bytes(&stored)) {
        return Err(format!("the length of an entity's id is {excess}; choose a shorter key"));
    }
    Ok(())
}

fn requested_section(request: &wire::EntityLockRequestedEvent, index: u32) -> CriticalSection {
    // The `BTreeSet` sorts the entity ids. The order that the worker sent is ignored, because orchestrations that lock
    // entities in different orders could deadlock.
    let set: BTreeSet<String> = request.lock_set.iter().filter_map(|id| entity_id(id)).collect();
    CriticalSection {
        id: request.critical_section_id.clone(),
        set: set.into_iter().collect(),
        granted: false,
        request: index,
    }
}

/// Updates `section` for an unlock action, and returns the part of the section that the caller must release.
///
/// Normally this part is only the unlocked entity. If the locks have not been granted yet, it is the whole section.
/// Returns `None` if the action names another section, or an entity that is not in `section` (R5.33).
fn apply_unlock(
    section: &mut Option<CriticalSection>,
    unlock: &wire::EntityUnlockSentEvent,
) -> Option<CriticalSection> {
    let target = entity_id(unlock.target_instance_id.as_ref()?.as_str())?;
    let own = section.as_mut().filter(|own| own.id == unlock.critical_section_id)?;
    let index = own.set.iter().position(|entity| *entity == target)?;
    if !own.granted {
        return section.take();
    }
    let released = CriticalSection {
        id: own.id.clone(),
        set: vec![own.set.remove(index)],
        granted: true,
        request: own.request,
    };
    if own.set.is_empty() {
        *section = None;
    }
    Some(released)
}

impl TurnCommit {
    /// Executes an entity action that [`check`] has accepted.
    pub(crate) fn send_entity_message(
        &mut self,
        plan: &mut Plan<'_>,
        id: i32,
        action: wire::SendEntityMessageAction,
    ) {
        let Some(message) = action.entity_message_type else { return };
        let sender = GenerationRef::new(&self.at, self.record.generation());
        // The history must contain the event exactly as the worker sent it (R4.25).
        let event = match message {
            Message::EntityOperationSignaled(signal) => {
                let operation = signal_operation(signal.clone(), self.now, Some(sender));
                let (target, due) = (&signal.target_instance_id, &signal.scheduled_time);
                self.send_operation(plan, target, due, operation);
                EventType::EntityOperationSignaled(signal)
            }
            Message::EntityOperationCalled(call) => {
                if plan.has(Feature::Backlogs) {
                    self.record.steps_mut().call_sent();
                }
                if let Some(failure) = self.withheld_failure(id) {
                    let failed = result_event(call.request_id.clone(), None, Some(failure));
                    self.results.push(history(NO_ID, self.now, failed));
                } else {
                    let operation = self.call_operation(&call, sender);
                    let (target, due) = (&call.target_instance_id, &call.scheduled_time);
                    self.send_operation(plan, target, due, operation);
                }
                EventType::EntityOperationCalled(call)
            }
            Message::EntityLockRequested(request) => {
                let index = self.record.history().events() + self.appended.len() as u32;
                let section = requested_section(&request, index);
                let owner = section.lock_owner(sender);
                if let Some(first) = section.set.first() {
                    let lock = LockRequest { owner, set: section.set.clone(), index: 0, since: 0 };
                    plan.send(self.at.hub, first, MessageBody::Lock(lock));
                }
                *self.record.steps_mut().critical_section_mut() = Some(section);
                EventType::EntityLockRequested(request)
            }
            Message::EntityUnlockSent(unlock) => {
                if let Some(released) =
                    apply_unlock(self.record.steps_mut().critical_section_mut(), &unlock)
                {
                    plan.release_section(&self.at, sender.generation, released);
                }
                EventType::EntityUnlockSent(unlock)
            }
        };
        self.appended.push(history(id, self.now, event));
    }

    fn send_operation(
        &self,
        plan: &mut Plan<'_>,
        target: &Option<Text>,
        due: &Option<Timestamp>,
        operation: Operation,
    ) {
        if let Some(target) = target.as_ref().and_then(|target| entity_id(target.as_str())) {
            let message = OperationMessage { operation, due: due.as_ref().map(nanos) };
            plan.send(self.at.hub, target, MessageBody::Operation(message));
        }
    }

    /// Creates the operation for a call. The server adds the ids of the calling orchestration, because some workers do
    /// not send them (R3.39).
    fn call_operation(
        &self,
        call: &wire::EntityOperationCalledEvent,
        sender: GenerationRef,
    ) -> Operation {
        let request_id = call.request_id.clone();
        let call = wire::EntityOperationCalledEvent {
            parent_instance_id: Some(self.at.instance.as_str().into()),
            parent_execution_id: Some(self.record.execution_id().into()),
            ..call.clone()
        };
        let event = history(NO_ID, self.now, EventType::EntityOperationCalled(call));
        Operation { event, request_id, sender: Some(sender), is_call: true, key_id: None }
    }
}

impl Plan<'_> {
    /// Releases the locks of a generation that ends, and withdraws its lock request (R5.31, R5.32).
    pub(crate) fn release_locks(&mut self, at: &InstanceKey, record: &mut InstanceRecord) {
        #[cfg(feature = "testing")]
        if durahub_proto::mistakes::Mistake::ReleaseNoLock.is_on() {
            return;
        }
        if let Some(section) = record.steps_mut().critical_section_mut().take() {
            self.release_section(at, record.generation(), section);
        }
    }

    fn release_section(&mut self, at: &InstanceKey, generation: u64, section: CriticalSection) {
        let owner = section.lock_owner(GenerationRef::new(at, generation));
        let CriticalSection { set, granted, .. } = section;
        let mut entities = set.iter().cloned();
        if !granted && let Some(first) = entities.next() {
            // The lock request is still on its way from entity to entity. This release message follows the same route
            // to catch up with it. An unavailable partition can hold the message up, so the loop below also sends a
            // direct release to the other entities.
            let release = ReleaseMessage { owner: owner.clone(), set: set.clone(), index: 0 };
            self.send(at.hub, first, MessageBody::Release(release));
        }
        for entity in entities {
            let release = ReleaseMessage { owner: owner.clone(), set: Vec::new(), index: 0 };
            self.send(at.hub, entity, MessageBody::Release(release));
        }
    }
}

/// Whether a history ends inside a critical section whose locks were granted (R2.65).
pub(crate) fn ends_in_critical_section(events: impl IntoIterator<Item = Bytes>) -> bool {
    let mut open: Option<(String, BTreeSet<String>, bool)> = None;
    for event in events {
        match event_type(&event) {
            Some(EventType::EntityLockRequested(it)) => {
                let set = it.lock_set.iter().filter_map(|id| entity_id(id)).collect();
                open = Some((it.critical_section_id.clone(), set, false));
            }
            Some(EventType::EntityLockGranted(it)) => {
                if let Some((id, _, granted)) = &mut open {
                    *granted |= *id == it.critical_section_id;
                }
            }
            Some(EventType::EntityUnlockSent(it)) => {
                let target = it.target_instance_id.as_ref().and_then(|id| entity_id(id.as_str()));
                if let (Some((id, set, _)), Some(target)) = (&mut open, target)
                    && *id == it.critical_section_id
                {
                    set.remove(&target);
                }
            }
            _ => {}
        }
    }
    open.is_some_and(|(_, set, granted)| granted && !set.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::failure;

    #[test]
    fn entities_are_always_locked_in_the_same_order() {
        let set = |ids: &[&str]| {
            let lock_set = ids.iter().map(|id| (*id).to_owned()).collect();
            requested_section(&wire::EntityLockRequestedEvent { lock_set, ..Default::default() }, 1)
                .set
        };
        assert_eq!(set(&["@B@x", "@a@y", "@b@x", "@a@y"]), ["@a@y", "@b@x"]);
        assert_eq!(set(&["@a@y", "@b@x"]), set(&["@b@x", "@A@y"]));
    }

    #[test]
    fn failure_details_say_which_call_failed() {
        let failed = result_event("r1".into(), None, Some(failure("Oops", "no")));
        assert!(matches!(failed, EventType::EntityOperationFailed(it) if it.request_id == "r1"));
    }
}
