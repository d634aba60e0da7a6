//! Starts the stored counts of a partition, and adds the orchestrations that an older version has stored.

use std::time::Duration;

use tokio::time::Instant;

use crate::engine::command::{CountInstances, Feature};
use crate::engine::{Command, read};
use crate::partition::state_machine::{EngineView, Partition, VersionGate as _};

/// Pause after a failed command, and while a node of an older version is in the cluster.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Returns when the counts include all orchestrations of the partition.
pub(super) async fn run(partition: Partition) {
    while !partition.read_stale(|rows| read::counts_are_complete(&EngineView(rows))) {
        let (began, command) =
            (Instant::now(), Command::CountInstances(CountInstances {}).into_bytes());
        let is_applied =
            partition.supports(Feature::Counts) && partition.propose(command).await.is_ok();
        // The pause after a command leaves most of the time to other commands.
        tokio::time::sleep(if is_applied { began.elapsed() * 3 } else { RETRY_PAUSE }).await;
    }
}
