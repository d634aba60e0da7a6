//! `CompleteBatch` commits an entity batch. `FailBatch` fails all operations of an entity batch (contract section
//! 3.12).
//!
//! The engine rejects a batch if the state or the first operations in the queue have changed since the worker received
//! them. One command sends the results to the callers, stores the new state, and executes the actions of the operations
//! (R3.75). Operations without a result stay in the queue.

use durahub_proto::wire::TaskFailureDetails;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::operation_action::OperationActionType as Action;
use durahub_proto::wire::operation_result::ResultType;
use durahub_proto::{Text, wire};

use super::call_entity::answer_client;
use super::entity_queue::EntityUpdate;
use super::signal_entity::{new_request_id, signal_operation};
use crate::command::{BatchId, CompleteBatch, FailBatch};
use crate::decide::Plan;
use crate::decide::instances::start::new_execution_id;
use crate::event::{event_type, failure};
use crate::reply::{CommandResult, Rejection, Reply};
use crate::runs::{EndedRuns, error_of};
use crate::state::message::{MessageBody, OperationMessage, OperationResultMessage, StartMessage};
use crate::state::{FailedSignals, InstanceKey, Operation, QueuePosition, entity_id, is_entity};
use crate::time::nanos;
use crate::{Effect, Event, read};

/// The operations of a batch fail after this many consecutive attempts without any result (R3.73).
const ATTEMPTS: u32 = 10;
/// Number of characters that an entity keeps of each text of a failed signal. Each batch writes them again.
const FAILURE_TEXT_LENGTH: usize = 300;

/// Commits an entity batch.
pub(crate) fn complete_batch(plan: &mut Plan<'_>, command: CompleteBatch) -> CommandResult {
    let (mut entity, operations) = load_batch(plan, &command.batch)?;
    let CompleteBatch { results, actions, state, failure: problem, id_length, .. } = command;
    let records_signals = command.records_failed_signals;
    let done = results.len().min(operations.len());
    if done == 0 {
        let error = problem.as_ref().map(error_of).unwrap_or_default();
        plan.emit(EndedRuns::of_entity(
            &entity.at,
            operations.len(),
            vec![error; operations.len()],
        ));
        return Ok(keep_for_retry(plan, entity, operations, problem, records_signals));
    }
    let mut errors = Vec::new();
    for ((queue_position, operation), result) in operations.into_iter().zip(results) {
        entity.remove_operation(plan, queue_position);
        let (output, failure) = operation_result(result);
        if let Some(failure) = &failure {
            count_failed_signal(plan, &mut entity, &operation, failure, records_signals);
            errors.push(error_of(failure));
        }
        plan.send_result_to_caller(&entity.at, operation, output, failure);
    }
    plan.emit(EndedRuns::of_entity(&entity.at, done, errors));
    entity.record.version = plan.stamp.sequence;
    entity.record.modified = plan.stamp.now;
    entity.record.failures = u32::from(problem.is_some());
    entity.record.has_state = state.is_some();
    plan.push(Event::EntityStateWritten { at: entity.at.clone(), state });
    for (index, action) in (0_u64..).zip(actions) {
        if let Some(action) = action.operation_action_type {
            // An action with an invalid id must not fail the batch (R5.26).
            if let Err(reason) = execute_action(plan, &entity, index, action, id_length) {
                plan.emit(Effect::EntityActionDropped { at: entity.at.clone(), reason });
            }
        }
    }
    entity.finish(plan);
    Ok(if problem.is_some() { Reply::BatchFailed } else { Reply::Done })
}

/// Fails all operations of an entity batch.
pub(crate) fn fail_batch(plan: &mut Plan<'_>, command: FailBatch) -> CommandResult {
    let (entity, operations) = load_batch(plan, &command.batch)?;
    let details = failure("DurahubEntityFailure", command.reason);
    let errors = vec![error_of(&details); operations.len()];
    plan.emit(EndedRuns::of_entity(&entity.at, errors.len(), errors));
    fail_operations(plan, entity, operations, &details, command.records_failed_signals);
    Ok(Reply::Done)
}

fn load_batch(
    plan: &Plan<'_>,
    id: &BatchId,
) -> Result<(EntityUpdate, Vec<(QueuePosition, Operation)>), Rejection> {
    let entity = EntityUpdate::load(plan, &id.at());
    let operations =
        read::operations_of(plan.view, &entity.record, id).ok_or(Rejection::StaleBatch)?;
    Ok((entity, operations))
}

/// Handles a batch without any result. Its operations stay in the queue for another attempt. After the last attempt
/// they fail.
fn keep_for_retry(
    plan: &mut Plan<'_>,
    mut entity: EntityUpdate,
    operations: Vec<(QueuePosition, Operation)>,
    problem: Option<TaskFailureDetails>,
    records_signals: bool,
) -> Reply {
    entity.record.failures = entity.record.failures.saturating_add(1);
    if entity.record.failures < ATTEMPTS {
        entity.finish(plan);
        return Reply::BatchFailed;
    }
    let details = problem.unwrap_or_else(|| {
        let text =
            format!("the worker gave no results for this operation, {ATTEMPTS} times in a row");
        failure("DurahubEntityFailure", text)
    });
    fail_operations(plan, entity, operations, &details, records_signals);
    Reply::Done
}

fn fail_operations(
    plan: &mut Plan<'_>,
    mut entity: EntityUpdate,
    operations: Vec<(QueuePosition, Operation)>,
    details: &TaskFailureDetails,
    records_signals: bool,
) {
    for (queue_position, operation) in operations {
        entity.remove_operation(plan, queue_position);
        count_failed_signal(plan, &mut entity, &operation, details, records_signals);
        plan.send_result_to_caller(&entity.at, operation, None, Some(details.clone()));
    }
    entity.record.failures = 0;
    // Workers may still execute older batches of this entity. The engine will reject these batches, because the entity
    // now has a new version.
    entity.record.version = plan.stamp.sequence;
    entity.finish(plan);
}

/// Does nothing if the failed operation is a call.
fn count_failed_signal(
    plan: &mut Plan<'_>,
    entity: &mut EntityUpdate,
    operation: &Operation,
    details: &TaskFailureDetails,
    is_recorded: bool,
) {
    let Some(EventType::EntityOperationSignaled(signal)) = event_type(&operation.event) else {
        return;
    };
    plan.emit(Effect::SignalFailed { hub: entity.at.hub });
    if is_recorded {
        let signals = &mut entity.record.failed_signals;
        *signals = Some(Box::new(FailedSignals {
            count: signals.as_ref().map_or(0, |it| it.count) + 1,
            time: plan.stamp.now,
            operation: stored_part(&signal.operation),
            error_type: stored_part(&details.error_type),
            error_message: stored_part(&details.error_message),
        }));
    }
}

fn stored_part(text: &str) -> String {
    text.chars().take(FAILURE_TEXT_LENGTH).collect()
}

fn operation_result(result: wire::OperationResult) -> (Option<Text>, Option<TaskFailureDetails>) {
    let no_details =
        || failure("EntityOperationFailed", "the operation failed and gave no details");
    match result.result_type {
        Some(ResultType::Success(success)) => (success.result, None),
        Some(ResultType::Failure(it)) => {
            (None, Some(it.failure_details.unwrap_or_else(no_details)))
        }
        None => (None, Some(failure("EntityOperationFailed", "the worker gave an empty result"))),
    }
}

fn execute_action(
    plan: &mut Plan<'_>,
    entity: &EntityUpdate,
    index: u64,
    action: Action,
    id_length: u32,
) -> Result<(), String> {
    let hub = entity.at.hub;
    let id_limit = plan.id_limit(id_length, true);
    match action {
        Action::SendSignal(action) => {
            let target = entity_id(&action.instance_id)
                .ok_or("the target of a signal is not an entity; use the form @name@key")?;
            if let Some(excess) = plan.entity_id_limit(id_limit).excess(&target) {
                return Err(format!("the target of a signal has {excess}; choose a shorter key"));
            }
            let due = action.scheduled_time.as_ref().map(nanos);
            let signal = wire::EntityOperationSignaledEvent {
                request_id: new_request_id(plan.stamp.seed, index),
                operation: action.name,
                scheduled_time: action.scheduled_time,
                input: action.input,
                target_instance_id: Some(action.instance_id.as_str().into()),
                note: action.note,
            };
            let operation = signal_operation(signal, plan.stamp.now, None);
            plan.send(hub, target, MessageBody::Operation(OperationMessage { operation, due }));
        }
        Action::StartNewOrchestration(action) => {
            let instance = match action.instance_id.is_empty() {
                true => new_execution_id(plan.stamp.seed ^ (index + 1).rotate_left(32)),
                false => action.instance_id,
            };
            if let Some(excess) = id_limit.excess(&instance) {
                return Err(format!("the id of a start has {excess}; choose a shorter id"));
            }
            if is_entity(&instance) {
                return Err("the id of a start has the form @name@key; choose another id".into());
            }
            let request = wire::CreateInstanceRequest {
                name: action.name,
                version: action.version,
                input: action.input,
                scheduled_start_timestamp: action.scheduled_time,
                tags: action.tags,
                parent_trace_context: action.parent_trace_context,
                ..Default::default()
            };
            // The entity does not wait for the end of the orchestration that it starts (R5.24). If the instance id is
            // in use, the start has no effect (R5.25).
            plan.send(
                hub,
                instance,
                MessageBody::Start(StartMessage { request, ..Default::default() }),
            );
        }
    }
    Ok(())
}

impl Plan<'_> {
    /// Sends the result of an operation to its caller. A signal has no caller (R5.19).
    pub(crate) fn send_result_to_caller(
        &mut self,
        entity: &InstanceKey,
        operation: Operation,
        output: Option<Text>,
        failure: Option<TaskFailureDetails>,
    ) {
        let Operation { request_id, sender, is_call, key_id, .. } = operation;
        if let Some(id) = key_id {
            return answer_client(self, entity, id, output, failure);
        }
        if !is_call {
            return;
        }
        let Some(caller) = sender else { return };
        let ended =
            OperationResultMessage { generation: caller.generation, request_id, output, failure };
        self.send(entity.hub, caller.instance, MessageBody::OperationEnded(ended));
    }
}
