//! `CallEntity` puts an operation of a client into the queue of an entity. The record of its key gets the answer.

use durahub_proto::wire::history_event::EventType;
use durahub_proto::{Text, wire};

use super::entity_queue::EntityUpdate;
use super::signal_entity::new_request_id;
use crate::command::CallEntity;
use crate::decide::Plan;
use crate::event::{NO_ID, history};
use crate::reply::{CommandResult, Reply};
use crate::state::tables::REQUEST_KEYS;
use crate::state::{CLIENT_CALLER, InstanceKey, KeyRecord, Operation};
use crate::{Effect, Event};

pub(crate) fn call_entity(plan: &mut Plan<'_>, command: CallEntity) -> CommandResult {
    let CallEntity { hub, instance, operation, input, key } = command;
    let at = InstanceKey::new(hub, instance);
    if let Some((id, _)) = plan.earlier_request(&at, &key)? {
        return Ok(if id == key.id { Reply::Done } else { Reply::Repeated { id } });
    }
    let mut entity = EntityUpdate::load(plan, &at);
    entity.check_room(plan)?;
    let request_id = new_request_id(plan.stamp.seed, 0);
    let call = wire::EntityOperationCalledEvent {
        request_id: request_id.clone(),
        operation,
        input,
        target_instance_id: Some(at.instance.as_str().into()),
        // The SDKs need a caller with both ids (R3.39).
        parent_instance_id: Some(CLIENT_CALLER.into()),
        parent_execution_id: Some(key.id.as_str().into()),
        ..Default::default()
    };
    let event = history(NO_ID, plan.stamp.now, EventType::EntityOperationCalled(call));
    let key_id = Some(key.id.clone());
    entity.enqueue(plan, Operation { event, request_id, sender: None, is_call: true, key_id });
    entity.finish(plan);
    plan.push(Event::KeyWritten { at, record: Box::new(key.record()), id: key.id });
    Ok(Reply::Done)
}

/// Stores the result of an operation that a client has called.
pub(crate) fn answer_client(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    id: String,
    output: Option<Text>,
    failure: Option<wire::TaskFailureDetails>,
) {
    // The deletion of a task hub can reach a key before it reaches the queue of its entity.
    let Some(record) = REQUEST_KEYS.get(plan.view, (at, &id)) else { return };
    plan.store_answer(at, id.clone(), KeyRecord { output, failure, ..record });
    plan.emit(Effect::CallAnswered { at: at.clone(), id });
}
