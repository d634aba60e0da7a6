//! Handles the results of entity operations that are too large.
//!
//! Such a call fails, so it must not change its entity. Only a batch of one operation shows which changes are its own, and
//! [`bad_results`](super::bad_results) splits a larger one. Nobody reads the result of a signal, so a signal still counts.

use durahub_cluster::Error;
use durahub_engine::command::BatchId;
use durahub_engine::read;
use durahub_proto::wire;
use durahub_proto::wire::operation_result::ResultType;

use crate::partition::state_machine::{EngineView, Partition};
use crate::policy::message_sizes::{MessageSizes, too_large};

/// Removes the large results of signals, and fails a single call. The large result of any other call remains.
pub(super) async fn replace(
    partition: &Partition,
    limits: &MessageSizes,
    batch: &BatchId,
    result: &mut wire::EntityBatchResult,
) -> Result<(), Error> {
    let before = partition.read(|rows| {
        let view = EngineView(rows);
        Some((read::calls_in(&view, batch)?, read::entity_state(&view, &batch.at())))
    });
    let Some((calls, old_state)) = before.await? else { return Ok(()) };
    for (outcome, is_call) in result.results.iter_mut().zip(calls) {
        let Err(problem) = limits.check_result(outcome) else { continue };
        if !is_call {
            outcome.result_type = Some(ResultType::Success(Default::default()));
        } else if batch.count == 1 {
            let failure_details =
                Some(too_large(format!("{problem}; the operation has not changed the entity")));
            let failed = wire::OperationResultFailure { failure_details, ..Default::default() };
            outcome.result_type = Some(ResultType::Failure(failed));
            result.entity_state.clone_from(&old_state);
            result.actions.clear();
        }
    }
    Ok(())
}
