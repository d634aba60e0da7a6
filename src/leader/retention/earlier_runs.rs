//! Deletes the runs that a next run has replaced. Each has the retention time of its own status, from its own end.

use durahub_cluster::AdmissionClass::Deletion;
use durahub_cluster::Error;
use durahub_proto::wire::OrchestrationStatus;

use super::pace::Pace;
use super::read_local;
use crate::engine::command::ExpireRuns;
use crate::engine::{Command, HubId, Reply, decode_answer, read};
use crate::partition::leads;
use crate::partition::state_machine::Partition;

/// Returns the end of the oldest run that remains. The index has rows only when all nodes know the command.
pub(super) async fn expire(
    partition: &Partition,
    hub: HubId,
    status: OrchestrationStatus,
    ended_before: i64,
    pace: &mut Pace,
) -> Result<Option<i64>, Error> {
    let command =
        Command::ExpireRuns(ExpireRuns { hub, status: status.into(), ended_before }).into_bytes();
    loop {
        let oldest = read_local(partition, move |view| read::oldest_run(view, hub, status)).await?;
        if oldest.is_none_or(|end| end >= ended_before) || !leads(partition) {
            return Ok(oldest);
        }
        let commands = (0..pace.next_step().await)
            .map(|_| partition.propose_if_admitted(command.clone(), Deletion));
        let replies = futures::future::try_join_all(commands).await?;
        let has_deleted =
            |reply| matches!(decode_answer(reply), Some(Ok(Reply::Purged { count: 1.. })));
        if !replies.into_iter().any(has_deleted) {
            return Ok(oldest);
        }
    }
}
