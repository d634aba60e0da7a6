//! Script commands for entities.

use durahub_proto::wire;
use durahub_proto::wire::operation_action::OperationActionType;
use durahub_proto::wire::operation_result::ResultType;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use durahub_proto::wire::send_entity_message_action::EntityMessageType as Message;

use super::arguments::{Arguments, parse_time};
use super::show::{show_brief, show_entity, show_entity_state};
use super::{HUB, ScriptPartition, ScriptResult};
use crate::Command;
use crate::command::{CompleteBatch, FailBatch, SignalEntity};
use crate::event::failure;
use crate::read::{self, BatchBudget};
use crate::tests::builders::key;

const BUDGET: BatchBudget = BatchBudget { operations: 3, operation_bytes: 1 << 20, bytes: 4 << 20 };

impl ScriptPartition {
    pub(crate) fn run_entity_command(
        &mut self,
        command: &str,
        args: &mut Arguments,
    ) -> ScriptResult<String> {
        let entity = args.next()?;
        match command {
            "signal" => {
                let request = wire::SignalEntityRequest {
                    instance_id: entity,
                    name: args.next()?,
                    input: args.text("input"),
                    request_id: args.value("request").unwrap_or_default(),
                    scheduled_time: args.time("at")?,
                    ..Default::default()
                };
                Ok(self.propose(Command::SignalEntity(SignalEntity { hub: HUB, request })))
            }
            "take-batch" => {
                let bytes = args.number("bytes")?.unwrap_or(BUDGET.bytes);
                Ok(self.take_batch(&entity, bytes))
            }
            "commit-batch" => self.commit_batch(&entity, args),
            "batch" => {
                Ok(self.take_batch(&entity, BUDGET.bytes) + &self.commit_batch(&entity, args)?)
            }
            "fail-batch" => {
                let batch = self.batches.get(&entity).ok_or("no batch was taken")?.clone();
                let reason = args.value("reason").unwrap_or_default();
                Ok(self.propose(Command::FailBatch(FailBatch {
                    batch,
                    reason,
                    records_failed_signals: true,
                })))
            }
            "entity" => Ok(show_entity(&self.partition.rows, &key(&entity))),
            other => Err(format!("unknown command {other}").into()),
        }
    }

    /// Gives the next batch of an entity to a worker. Returns the batch as text.
    fn take_batch(&mut self, entity: &str, bytes: usize) -> String {
        let (id, shown) = match read::batch(
            &self.partition.rows,
            &key(entity),
            BatchBudget { bytes, ..BUDGET },
        ) {
            None => return "no batch\n".into(),
            Some(Err(too_large)) => (too_large.id, "too large for a worker\n".into()),
            Some(Ok(batch)) => {
                let operations: Vec<String> = batch.operations.iter().map(show_brief).collect();
                let state = show_entity_state(&batch.state);
                (batch.id, format!("{state} | {}\n", operations.join(", ")))
            }
        };
        self.batches.insert(entity.to_owned(), id);
        shown
    }

    /// Commits the response of a worker to an entity batch. The arguments are:
    ///
    /// - `ok=result` or `fail=message` for each operation. The result `none` means an unset result.
    /// - `state=text` for the new state. Without this argument, the batch deletes the state.
    /// - `error=message` if the whole batch has failed.
    /// - `signal=instance/operation/input/time` and `start=name/instance/input/time` for the actions of the operations.
    fn commit_batch(&mut self, entity: &str, args: &Arguments) -> ScriptResult<String> {
        let batch = self.batches.get(entity).ok_or("no batch was taken")?.clone();
        let mut response = CompleteBatch { batch, id_length: 100, ..Default::default() };
        for (kind, value) in &args.values {
            let text = Some(value.as_str()).filter(|text| *text != "none").map(Into::into);
            let mut parts = value.split('/').map(str::to_owned);
            let mut next = || parts.next().filter(|part| !part.is_empty());
            match kind.as_str() {
                "ok" => {
                    let success =
                        wire::OperationResultSuccess { result: text, ..Default::default() };
                    response.results.push(result(ResultType::Success(success)));
                }
                "fail" => {
                    let failure_details = Some(failure("Oops", value.clone()));
                    let failed =
                        wire::OperationResultFailure { failure_details, ..Default::default() };
                    response.results.push(result(ResultType::Failure(failed)));
                }
                "state" => response.state = text,
                "error" => response.failure = Some(failure("Oops", value.clone())),
                "signal" => {
                    let signal = wire::SendSignalAction {
                        instance_id: next().unwrap_or_default(),
                        name: next().unwrap_or_default(),
                        input: next().map(Into::into),
                        scheduled_time: next().map(|at| parse_time(&at)).transpose()?,
                        ..Default::default()
                    };
                    response.actions.push(action(OperationActionType::SendSignal(signal)));
                }
                "start" => {
                    let start = wire::StartNewOrchestrationAction {
                        name: next().unwrap_or_default(),
                        instance_id: next().unwrap_or_default(),
                        input: next().map(Into::into),
                        scheduled_time: next().map(|at| parse_time(&at)).transpose()?,
                        ..Default::default()
                    };
                    let start = OperationActionType::StartNewOrchestration(start);
                    response.actions.push(action(start));
                }
                other => return Err(format!("unknown argument {other}").into()),
            }
        }
        Ok(self.propose(Command::CompleteBatch(response)))
    }
}

fn result(result: ResultType) -> wire::OperationResult {
    wire::OperationResult { result_type: Some(result) }
}

fn action(action: OperationActionType) -> wire::OperationAction {
    wire::OperationAction { id: 0, operation_action_type: Some(action) }
}

/// Parses an orchestration's action that concerns entities. The caller has already read the id of the action, which is
/// the first field:
///
/// ```text
/// call=1/entity/operation/request/input  signal=2/entity/operation/input/time
/// lock=3/section/entity/entity  unlock=4/section/entity
/// ```
///
/// `entity=5` creates an action whose type is unset.
pub(crate) fn parse_entity_action(
    kind: &str,
    next: &mut dyn FnMut() -> Option<String>,
) -> ScriptResult<Action> {
    let message = match kind {
        "entity" => return Ok(Action::SendEntityMessage(wire::SendEntityMessageAction::default())),
        "call" => Message::EntityOperationCalled(wire::EntityOperationCalledEvent {
            target_instance_id: next().map(Into::into),
            operation: next().ok_or("no operation")?,
            request_id: next().ok_or("no request id")?,
            input: next().map(Into::into),
            ..Default::default()
        }),
        "signal" => Message::EntityOperationSignaled(wire::EntityOperationSignaledEvent {
            target_instance_id: next().map(Into::into),
            operation: next().ok_or("no operation")?,
            input: next().map(Into::into),
            scheduled_time: next().map(|at| parse_time(&at)).transpose()?,
            request_id: "00000000-0000-4000-8000-000000000001".into(),
            ..Default::default()
        }),
        "lock" => Message::EntityLockRequested(wire::EntityLockRequestedEvent {
            critical_section_id: next().ok_or("no section")?,
            lock_set: std::iter::from_fn(next).collect(),
            ..Default::default()
        }),
        "unlock" => Message::EntityUnlockSent(wire::EntityUnlockSentEvent {
            critical_section_id: next().ok_or("no section")?,
            target_instance_id: next().map(Into::into),
            parent_instance_id: None,
        }),
        other => return Err(format!("unknown action {other}").into()),
    };
    let entity_message_type = Some(message);
    Ok(Action::SendEntityMessage(wire::SendEntityMessageAction { entity_message_type }))
}
