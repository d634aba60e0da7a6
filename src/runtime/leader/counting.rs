//! Starts the stored counts and the index of children, and adds the orchestrations that an older version has stored.

use std::time::Duration;

use durahub_engine::command::{CountInstances, IndexChildren};
use durahub_engine::{Command, View, read};
use tokio::time::Instant;

use crate::partition::state_machine::VersionGate as _;
use crate::partition::state_machine::{EngineView, Partition};

/// Pause after a failed command.
const REPEAT_PAUSE: Duration = Duration::from_millis(250);

/// Returns when both include all orchestrations of the partition. `partitions` is the number of all partitions.
pub(super) async fn run(partition: Partition, partitions: u32) {
    let (count, index) = (
        Command::CountInstances(CountInstances {}),
        Command::IndexChildren(IndexChildren { partitions }),
    );
    tokio::join!(
        scan(&partition, count, read::counts_are_complete),
        scan(&partition, index, read::children_are_indexed),
    );
}

async fn scan(partition: &Partition, command: Command, is_done: fn(&dyn View) -> bool) {
    let command = partition.encode_upkeep(command);
    while !partition.read_stale(|rows| is_done(&EngineView(rows))) {
        let began = Instant::now();
        let is_applied = partition.propose(command.clone()).await.is_ok();
        // The pause after a command leaves most of the time to other commands.
        tokio::time::sleep(if is_applied { began.elapsed() * 3 } else { REPEAT_PAUSE }).await;
    }
}
