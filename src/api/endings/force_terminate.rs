//! `SkipGracefulOrchestrationTerminations` terminates orchestrations at once, without a worker (R2.98).

use std::collections::BTreeSet;

use durahub_engine::command::ForceTerminate;
use durahub_engine::{Command, HubId, Reply};
use durahub_proto::wire;
use tonic::Status;

use crate::Api;

/// Maximum number of ids in one request (R2.88, R2.98).
pub(crate) const BATCH_IDS: usize = 500;
/// Maximum number of orchestrations that one command terminates. The number is small, because the command also deletes
/// the inbox events, timers and open activities of these orchestrations.
const COMMAND_IDS: usize = 32;

impl Api {
    pub async fn force_terminate(
        &self,
        hub: HubId,
        request: wire::SkipGracefulOrchestrationTerminationsRequest,
    ) -> Result<wire::SkipGracefulOrchestrationTerminationsResponse, Status> {
        let ids = request.instance_batch.unwrap_or_default().instance_ids;
        check_id_count("instanceBatch.instanceIds", &ids)?;
        self.check_payload("reason", request.reason.as_ref())?;
        let mut remaining = BTreeSet::new();
        for (partition, ids) in self.group_by_partition(hub, ids.iter().cloned(), |id| id) {
            for ids in ids.chunks(COMMAND_IDS) {
                let reason = request.reason.clone();
                let command =
                    ForceTerminate { hub, instances: ids.to_vec(), reason, generation: None };
                match crate::propose(&partition, Command::ForceTerminate(command)).await? {
                    Reply::NotTerminated { instances } => remaining.extend(instances),
                    other => return Err(Status::internal(format!("unexpected reply: {other:?}"))),
                }
            }
        }
        let ended = ids.len() - remaining.len();
        let hub = self.0.dispatch.hub_name(hub);
        tracing::info!(
            %hub,
            ended,
            left = remaining.len(),
            "instances terminated without a worker"
        );
        let unterminated = ids.into_iter().filter(|id| remaining.remove(id)).collect();
        Ok(wire::SkipGracefulOrchestrationTerminationsResponse {
            unterminated_instance_ids: unterminated,
        })
    }
}

/// Rejects a request with more ids than the protocol allows.
pub(crate) fn check_id_count(field: &str, ids: &[String]) -> Result<(), Status> {
    if ids.len() > BATCH_IDS {
        return Err(Status::invalid_argument(format!(
            "{field}: {} ids exceed the limit of {BATCH_IDS}; send several requests",
            ids.len()
        )));
    }
    Ok(())
}
