//! Deletes the runs that a new start or a next run has replaced. Each has the retention time of its own status, from its own end.

use durahub_cluster::Error;
use durahub_engine::command::ExpireRuns;
use durahub_engine::{Command, Reply, decode_answer, read};

use super::pace::Pace;
use super::{RetentionTask, Rule, read_local};
use crate::partition::leads;
use crate::partition::state_machine::Partition;
use crate::partition::state_machine::VersionGate as _;

impl RetentionTask {
    /// Returns the end of the oldest run that remains.
    pub(super) async fn expire_runs(
        &self,
        partition: &Partition,
        rule: Rule<'_>,
        ended_before: i64,
        pace: &mut Pace,
    ) -> Result<Option<i64>, Error> {
        let Rule { hub, status, .. } = rule;
        let command = Command::ExpireRuns(ExpireRuns { hub, status: status.into(), ended_before });
        let command = partition.encode_upkeep(command);
        loop {
            let oldest =
                read_local(partition, move |view| read::oldest_run(view, hub, status)).await?;
            if oldest.is_none_or(|end| end >= ended_before) || !leads(partition) {
                return Ok(oldest);
            }
            let count = pace.next_step().await;
            if !self.still_applies(rule).await? {
                return Ok(None);
            }
            let commands = (0..count).map(|_| partition.propose(command.clone()));
            let replies = futures::future::try_join_all(commands).await?;
            let has_deleted =
                |reply| matches!(decode_answer(reply), Some(Ok(Reply::Purged { count: 1.. })));
            if !replies.into_iter().any(has_deleted) {
                return Ok(oldest);
            }
        }
    }
}
