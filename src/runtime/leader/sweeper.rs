//! The sweeper deletes the rows that tombstones mark.
//!
//! The purge of an instance stores a tombstone if the instance has too many rows for one command. When an instance
//! begins a new generation, for example with continue-as-new, a tombstone can also mark the long history of the old
//! generation. The sweeper runs on the leader of the partition. All its state is in the rows, so the next leader can
//! continue its work. It proposes one small command at a time and pauses after each one, so that other commands are not
//! delayed.

use std::sync::Arc;
use std::time::Duration;

use durahub_engine::command::Sweep;
use durahub_engine::{Command, read};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::partition::state_machine::VersionGate as _;
use crate::partition::state_machine::{EngineView, Partition};

/// Pause after an error, and maximum pause after a command.
const PAUSE: Duration = Duration::from_millis(500);

/// Deletes the rows of purged instances until the future is dropped. `new_tombstone` is notified when the partition
/// contains a new tombstone.
pub(crate) async fn run(partition: Partition, new_tombstone: Arc<Notify>) {
    loop {
        while partition.read_stale(|rows| read::sweep_due(&EngineView(rows))) {
            let began = Instant::now();
            let command = partition.encode_upkeep(Command::Sweep(Sweep {}));
            if let Err(error) = partition.propose(command).await {
                let partition = partition.id();
                tracing::debug!(
                    %partition,
                    %error,
                    "cannot delete the rows of purged instances now"
                );
                tokio::time::sleep(PAUSE).await;
            }
            tokio::time::sleep(began.elapsed().min(PAUSE)).await;
        }
        new_tombstone.notified().await;
    }
}
